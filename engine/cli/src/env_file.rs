//! `--env-file`: runs a command with the variables that systemd gives the service.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ankusa_config::env_edits;
use ankusa_config::env_file::{ReadError, read};
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::{Arg, ArgMatches, value_parser};

const ID: &str = "env-file";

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
    let mut variables = read(file);
    if let (Ok(variables), None | Some("serve")) = (&mut variables, matches.subcommand_name()) {
        variables.extend(path_for_reloads(file).map(|path| (env_edits::VARIABLE.into(), path)));
    }
    let error = match variables {
        Ok(variables)
            if variables
                .iter()
                .all(|(name, value)| std::env::var_os(name) == Some(value.into())) =>
        {
            return None;
        }
        Ok(variables) => ReadError::Io(exec(args, variables)),
        Err(error) => error,
    };
    eprintln!("ankusa: --env-file {}: {error}", file.display());
    Some(Exit::Config)
}

/// `None` for a pipe or standard input.
fn path_for_reloads(file: &Path) -> Option<String> {
    let path = std::path::absolute(file)
        .ok()
        .filter(|path| path.is_file())?;
    path.into_os_string().into_string().ok()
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
