//! The installed service. Under `sudo`, a command gets its variables and, if it opens its files, its user.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use ankusa_config::{DEFAULT_FILE, Env};
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::ArgMatches;

use super::env_file;

/// The name of the unit, its user and its group.
pub(super) const NAME: &str = "ankusa";
pub(super) const ENV_FILE: &str = "/etc/ankusa/ankusa.env";
pub(super) const HOME: &str = "/var/lib/ankusa";

/// As root, these would miss permission errors, or create files that the node cannot open.
const USER_COMMANDS: [&str; 6] = [
    "backup",
    "check-config",
    "doctor",
    "recover",
    "restore",
    "wal",
];

#[derive(Clone, Copy)]
pub(super) struct Service {
    uid: u32,
    pub(super) gid: u32,
}

impl Service {
    /// `None` unless the caller is root and `file` is the configuration of the service.
    pub(super) fn of(file: &Path) -> Option<Service> {
        let applies = rustix::process::geteuid().is_root()
            && std::path::absolute(file).is_ok_and(|file| file == Path::new(DEFAULT_FILE))
            && Path::new("/run/systemd/system").exists();
        if !applies {
            return None;
        }
        let id = |option: &str| -> Option<u32> {
            let output = Command::new("id").args([option, NAME]).output().ok()?;
            str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
        };
        Some(Service {
            uid: id("-u")?,
            gid: id("-g")?,
        })
    }

    /// Does what `StateDirectory=` does at a start.
    pub(super) fn create_home(self) -> io::Result<()> {
        if Path::new(HOME).exists() {
            return Ok(());
        }
        DirBuilder::new().mode(0o700).create(HOME)?;
        chown(HOME, Some(self.uid), Some(self.gid))
    }

    /// False if the operator runs the node as another user.
    fn owns_data(self, file: &Path, env: &Env) -> bool {
        ankusa_config::load_parts(Some(file), env, &["node.data_dir"]).is_ok_and(|config| {
            let dir = Path::new(HOME).join(&config.node.data_dir);
            fs::metadata(&dir).map_or(dir.starts_with(HOME), |found| found.uid() == self.uid)
        })
    }

    /// This program, run as the service user.
    pub(super) fn command(self) -> io::Result<Command> {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", NAME, "--regid", NAME, "--init-groups"]);
        command.arg(std::env::current_exe()?);
        Ok(command)
    }

    /// Returns only if it fails.
    fn exec(self, name: &str, file: &Path, args: &[OsString]) -> io::Result<()> {
        if matches!(name, "restore" | "recover") {
            self.create_home()?;
        }
        let mut command = self.command()?;
        if file.is_absolute() && Path::new(HOME).exists() {
            command.current_dir(HOME);
        }
        Err(env_file::exec_command(command, args))
    }
}

pub(super) fn systemctl(action: &str) -> io::Result<bool> {
    let status = Command::new("systemctl")
        .args(["--quiet", action, NAME])
        .status()?;
    Ok(status.success())
}

/// Replaces the process if the command needs the service's variables or user. The caller's own variables
/// take precedence. Returns the exit code of a failure.
pub(super) fn enter(matches: &ArgMatches, args: &[OsString], env: &Env) -> Option<Exit> {
    let (name, own) = matches.subcommand()?;
    if name == "serve" || env.client.url.is_some() {
        return None;
    }
    let action = own.subcommand();
    let innermost = action.map_or(own, |(_, matches)| matches);
    let path = |id: &str| Some(innermost.try_get_one::<PathBuf>(id).ok()??.as_path());
    let file = match name {
        "init" => own
            .get_flag("system")
            .then(|| PathBuf::from(DEFAULT_FILE))?,
        _ => ankusa_config::file_of(path("FILE").or(path("config")), env)?,
    };
    let service = Service::of(&file)?;
    let mut variables = ankusa_config::env_file::read(ENV_FILE.as_ref()).unwrap_or_else(|error| {
        if Path::new(ENV_FILE).exists() {
            eprintln!("warning: {ENV_FILE} is ignored: {error}");
        }
        Default::default()
    });
    variables.retain(|name, _| std::env::var_os(name).is_none());
    let opens_files = USER_COMMANDS.contains(&name)
        && !matches!(action, Some(("now", _)))
        && path("data_dir")
            .or(path("dir"))
            .is_none_or(|dir| dir == Path::new(HOME));
    if !variables.is_empty() {
        eprintln!(
            "ankusa: cannot apply {ENV_FILE}: {}",
            env_file::exec(args, variables)
        );
    } else if opens_files && service.owns_data(&file, env) {
        let error = service.exec(name, &file, args).err()?;
        eprintln!("ankusa: cannot change to the user {NAME} with setpriv: {error}");
    } else {
        return None;
    }
    Some(Exit::Failure)
}
