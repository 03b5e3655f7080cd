//! `--env-file`: runs a command with the variables that systemd gives the service.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Arg, ArgMatches, value_parser};

use crate::config::env_file::{BYTES_MAX, EnvFileError, parse};
use crate::platform::exit::Exit;

const ID: &str = "env-file";

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] EnvFileError),
}

/// It is not a field of the public `Cli`, so that code which builds that struct keeps compiling.
pub(super) fn arg() -> Arg {
    Arg::new(ID)
        .long(ID)
        .global(true)
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help("Set environment variables from a file in the format of systemd's EnvironmentFile; - reads standard input")
}

/// If the file changes any variable, replaces the process with one that has them all. Libraries such as
/// the S3 client read the environment themselves, and it cannot be changed safely in a running process.
/// Returns the exit code of a failure.
pub(super) fn apply(matches: &ArgMatches, args: &[OsString]) -> Option<Exit> {
    let file = matches.get_one::<PathBuf>(ID)?;
    let error = match read(file) {
        Ok(variables)
            if variables
                .iter()
                .all(|(name, value)| std::env::var_os(name) == Some(value.into())) =>
        {
            return None;
        }
        Ok(variables) => Error::Io(exec(args, variables)),
        Err(error) => error,
    };
    eprintln!("ankusa: --env-file {}: {error}", file.display());
    Some(Exit::Config)
}

pub(super) fn read(file: &Path) -> Result<BTreeMap<String, String>, Error> {
    let mut bytes = Vec::new();
    match file == Path::new("-") {
        true => io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes)?,
        false => File::open(file)?
            .take(BYTES_MAX + 1)
            .read_to_end(&mut bytes)?,
    };
    Ok(parse(&bytes)?.into_iter().collect())
}

/// Runs this program again with more variables. Returns only if it fails.
pub(super) fn exec(args: &[OsString], variables: BTreeMap<String, String>) -> io::Error {
    let mut command = match std::env::current_exe() {
        Ok(program) => Command::new(program),
        Err(error) => return error,
    };
    command
        .arg0(args.first().cloned().unwrap_or_default())
        .envs(variables);
    exec_command(command, args)
}

/// Appends this program's arguments. The option is left out, because a pipe cannot be read twice.
pub(super) fn exec_command(mut command: Command, args: &[OsString]) -> io::Error {
    let mut args = args.iter().skip(1);
    while let Some(arg) = args.next() {
        if arg == "--env-file" {
            args.next();
        } else if !arg.as_encoded_bytes().starts_with(b"--env-file=") {
            command.arg(arg);
        }
    }
    command.exec()
}
