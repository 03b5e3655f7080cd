//! A small tmpfs in a mount namespace of its own. It needs no privileges, and disappears with the drill.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

pub(super) struct Volume {
    /// Keeps the namespace until its input is closed.
    holder: Child,
    /// Runs the program in `$DRILL_BINARY` in the namespace.
    pub(super) launcher: PathBuf,
}

impl Volume {
    /// Returns `None` if the host forbids the mount.
    pub(super) fn mount(at: &Path, bytes: usize) -> Result<Option<Volume>> {
        fs::create_dir_all(at)?;
        let holder = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c"])
            .arg(format!(
                "mount -t tmpfs -o size={bytes},mode=700 tmpfs \"$0\" && echo && exec cat"
            ))
            .arg(at)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot run unshare")?;
        let mut volume = Volume {
            holder,
            launcher: at.with_extension("sh"),
        };
        let script = format!(
            "#!/bin/sh\nexec nsenter --target {} --user --mount --preserve-credentials \"$DRILL_BINARY\" \"$@\"\n",
            volume.holder.id()
        );
        fs::write(&volume.launcher, script)?;
        fs::set_permissions(&volume.launcher, fs::Permissions::from_mode(0o700))?;
        let output = volume
            .holder
            .stdout
            .as_mut()
            .context("unshare has no output")?;
        let is_mounted = output.read(&mut [0])? == 1;
        Ok(is_mounted.then_some(volume))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // This closes the input first.
        let _ = self.holder.wait();
    }
}
