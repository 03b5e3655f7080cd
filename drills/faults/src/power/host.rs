//! Loop devices, file systems and mounts, with guards that release them even after an error, SIGINT or
//! SIGTERM. Needs root.
//!
//! Each guard undoes one step when it is dropped. Declare the guards so that the file system is dropped
//! first, then the loop device, and then its backing file.

use std::ffi::CString;
use std::fmt;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// A file system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsKind {
    /// ext4.
    Ext4,
    /// xfs.
    Xfs,
}

impl FsKind {
    /// The file systems that a `--fs` value selects: `ext4`, `xfs` or `both`.
    pub fn named(name: &str) -> &'static [FsKind] {
        match name {
            "ext4" => &[FsKind::Ext4],
            "xfs" => &[FsKind::Xfs],
            _ => &[FsKind::Ext4, FsKind::Xfs],
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            FsKind::Ext4 => "ext4",
            FsKind::Xfs => "xfs",
        }
    }

    fn mkfs(self) -> &'static [&'static str] {
        match self {
            FsKind::Ext4 => &[
                "mkfs.ext4",
                "-q",
                "-F",
                "-E",
                "nodiscard,lazy_itable_init=0,lazy_journal_init=0",
                "-J",
                "size=16",
                // The default for a small device has four times as many inodes to fill with zeros.
                "-i",
                "16384",
            ],
            FsKind::Xfs => &["mkfs.xfs", "-q", "-f", "-K"],
        }
    }

    fn package(self) -> &'static str {
        match self {
            FsKind::Ext4 => "e2fsprogs",
            FsKind::Xfs => "xfsprogs",
        }
    }

    fn options(self) -> &'static str {
        match self {
            FsKind::Ext4 => "errors=remount-ro",
            FsKind::Xfs => "nouuid",
        }
    }
}

/// The process-wide interrupt flag.
static INSTALLED: OnceLock<Interrupt> = OnceLock::new();

/// Set by SIGINT and SIGTERM.
#[derive(Clone)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Installs handlers for SIGINT and SIGTERM, once per process.
    pub fn install() -> Result<Interrupt> {
        if let Some(installed) = INSTALLED.get() {
            return Ok(installed.clone());
        }
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [libc::SIGINT, libc::SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&flag))?;
        }
        Ok(INSTALLED.get_or_init(|| Interrupt(flag)).clone())
    }

    /// Like [`Interrupt::check`], on the process-wide flag.
    pub fn check_installed() -> Result<()> {
        INSTALLED.get().map_or(Ok(()), Interrupt::check)
    }

    /// Fails once a signal has arrived. Every wait calls it, so that the drill returns and its guards run.
    pub fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        Ok(())
    }
}

/// The exit code of a drill that this host cannot run.
pub const HOST_LACKS: u8 = 3;

/// The error for a host that lacks something the drill needs.
#[derive(Debug)]
pub struct HostLacks(pub(crate) String);

impl fmt::Display for HostLacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this host lacks: {}", self.0)
    }
}

impl std::error::Error for HostLacks {}

/// A drill's requirements. A drill that needs devices also needs root.
#[derive(Clone, Debug, Default)]
pub struct Needs {
    /// Device files, each with the kernel module that provides it.
    pub devices: Vec<(&'static str, &'static str)>,
    /// Commands, each with the Debian package that provides it.
    pub commands: Vec<(&'static str, &'static str)>,
}

/// Checks that the host has FUSE, loop devices and the tools of the file systems.
pub fn require(kinds: &[FsKind], install: bool) -> Result<()> {
    let mut needs = Needs::file_systems(kinds);
    needs.devices.push(("/dev/fuse", "fuse"));
    needs.check(install)
}

impl Needs {
    /// Loop devices and the tools of the file systems.
    pub fn file_systems(kinds: &[FsKind]) -> Needs {
        let tools = kinds.iter().map(|kind| (kind.mkfs()[0], kind.package()));
        Needs {
            devices: vec![("/dev/loop-control", "loop")],
            commands: tools.chain([("losetup", "mount")]).collect(),
        }
    }

    /// Fails with a list of what the host lacks. With `install`, first installs missing packages.
    pub fn check(&self, install: bool) -> Result<()> {
        let mut missing = Vec::new();
        if !self.devices.is_empty() && !is_root() {
            missing.push("root (mounts and loop devices)".to_owned());
        }
        for (device, module) in &self.devices {
            if !Path::new(device).exists() {
                let _ = Command::new("modprobe").arg(module).output();
            }
            if !Path::new(device).exists() {
                missing.push(format!("{device} (kernel module {module})"));
            }
        }
        if !Path::new("/dev/shm").is_dir() {
            missing.push("/dev/shm".to_owned());
        }
        let lacking = |(command, _): &&(&str, &str)| !has_command(command);
        let packages: Vec<&str> = self.commands.iter().filter(lacking).map(|c| c.1).collect();
        if install && missing.is_empty() && !packages.is_empty() {
            apt_install(&packages)?;
        }
        for (command, package) in self.commands.iter().filter(lacking) {
            missing.push(format!("{command} (package {package}; use --install)"));
        }
        if missing.is_empty() {
            return Ok(());
        }
        Err(HostLacks(missing.join(", ")).into())
    }
}

/// Whether this process runs as root.
pub fn is_root() -> bool {
    #[expect(unsafe_code, reason = "std does not say which user this is")]
    // SAFETY: geteuid takes nothing and cannot fail.
    let user = unsafe { libc::geteuid() };
    user == 0
}

/// Whether a command is in one of the standard system directories.
pub fn has_command(command: &str) -> bool {
    ["/usr/sbin", "/sbin", "/usr/bin", "/bin", "/usr/local/sbin"]
        .iter()
        .any(|dir| Path::new(dir).join(command).exists())
}

/// Installs Debian packages.
pub fn apt_install(packages: &[&str]) -> Result<()> {
    println!("installing {}", packages.join(" "));
    run(&["apt-get", "update", "-q"], &[])?;
    let mut command = vec!["apt-get", "install", "-y", "-q", "--no-install-recommends"];
    command.extend(packages);
    run(&command, &[]).map(|_| ())
}

/// Runs a system command and returns its standard output.
pub fn run(command: &[&str], more: &[&Path]) -> Result<String> {
    let output = system_command(command[0])
        .args(&command[1..])
        .args(more)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .output()
        .with_context(|| command[0].to_owned())?;
    if !output.status.success() {
        bail!(
            "{}: {}",
            command.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Builds a command whose `PATH` includes the sbin directories, which an ordinary user's may lack.
fn system_command(name: &str) -> Command {
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new(name);
    command.env("PATH", format!("{path}:/usr/sbin:/sbin"));
    command
}

/// Creates an empty file system.
pub fn make_fs(kind: FsKind, device: &Path) -> Result<()> {
    run(kind.mkfs(), &[device]).map(|_| ())
}

/// A loop device; detached when dropped.
pub struct LoopDevice {
    path: PathBuf,
}

impl LoopDevice {
    /// Attaches a loop device to `file`. With `direct` it bypasses the page cache, so that the backing file
    /// sees every write and flush.
    pub fn attach(file: &Path, direct: bool) -> Result<LoopDevice> {
        let direct = if direct {
            "--direct-io=on"
        } else {
            "--direct-io=off"
        };
        let path = run(&["losetup", direct, "--find", "--show"], &[file])?;
        Ok(LoopDevice { path: path.into() })
    }

    /// The device.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        if let Err(error) = run(&["losetup", "--detach"], &[&self.path]) {
            eprintln!("drill: {error:#}");
        }
    }
}

/// Repairs an unmounted device with `e2fsck`.
fn repair_ext4(device: &Path) -> Result<()> {
    let output = system_command("e2fsck").arg("-fy").arg(device).output()?;
    // Exit code 1 means that errors were corrected, and 4 or more that some were not.
    match output.status.code() {
        Some(0..=3) => Ok(()),
        _ => bail!(
            "e2fsck of {}: {}: {}",
            device.display(),
            output.status,
            String::from_utf8_lossy(&output.stdout).trim()
        ),
    }
}

/// A mounted file system; unmounted when dropped.
pub struct Mounted {
    dir: PathBuf,
}

impl Mounted {
    /// Creates `dir` and mounts `device` on it. If ext4 reports corruption, such as a superblock torn by a
    /// failing disk, runs `e2fsck` and retries, as an operator would.
    pub fn mount(kind: FsKind, device: &Path, dir: &Path) -> Result<Mounted> {
        match Mounted::mount_once(kind, device, dir) {
            Err(error) if kind == FsKind::Ext4 && is_damage(&error) => {
                println!("drill: {error:#}: checked with e2fsck");
                repair_ext4(device)?;
                Mounted::mount_once(kind, device, dir)
            }
            mounted => mounted,
        }
    }

    fn mount_once(kind: FsKind, device: &Path, dir: &Path) -> Result<Mounted> {
        fs::create_dir_all(dir)?;
        let source = c_path(device)?;
        let target = c_path(dir)?;
        let (fs, options) = (CString::new(kind.name())?, CString::new(kind.options())?);
        // Keep timestamp updates out of the journal, because the faults must hit WAL writes.
        let flags = libc::MS_NOATIME | libc::MS_LAZYTIME | libc::MS_NOSUID | libc::MS_NODEV;
        #[expect(unsafe_code, reason = "std mounts nothing")]
        // SAFETY: all four strings are NUL-terminated and outlive the call.
        let result = unsafe {
            libc::mount(
                source.as_ptr(),
                target.as_ptr(),
                fs.as_ptr(),
                flags,
                options.as_ptr().cast(),
            )
        };
        if result != 0 {
            let error = std::io::Error::last_os_error();
            let what = format!("mounting {} as {}", device.display(), kind.name());
            return Err(error).context(what);
        }
        let _ = fs::remove_dir(dir.join("lost+found"));
        Ok(Mounted { dir: dir.into() })
    }

    /// The mount point.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Whether a mount failed because of a bad checksum or other corruption.
fn is_damage(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref().and_then(std::io::Error::raw_os_error);
    matches!(code, Some(libc::EBADMSG | libc::EUCLEAN))
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let Ok(dir) = c_path(&self.dir) else {
            return;
        };
        for attempt in 0..100 {
            // The last attempt is a lazy unmount, which completes once the file system is unused.
            let flags = if attempt == 99 { libc::MNT_DETACH } else { 0 };
            #[expect(unsafe_code, reason = "std unmounts nothing")]
            // SAFETY: the string is NUL-terminated and outlives the call.
            let result = unsafe { libc::umount2(dir.as_ptr(), flags) };
            if result == 0 {
                // A mount namespace that was created meanwhile has a copy of the mount, so the next mount would
                // get the same failed file system. Removing the mount point unmounts every copy.
                let _ = fs::remove_dir(&self.dir);
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        eprintln!(
            "drill: {} is still mounted: {}",
            self.dir.display(),
            std::io::Error::last_os_error()
        );
    }
}

fn c_path(path: &Path) -> Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}
