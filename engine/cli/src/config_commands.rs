//! `check-config`, `print-config`, `config-schema` and `config-reference`.
//!
//! Results go to standard output. That includes the problems found by `check-config`, because they are its
//! result. `print-config` prints problems to standard error, except with `--json`. Runs offline.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ankusa_config::{CertificateError, Env, PemFiles, Place, Warning, descriptors};
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::{Arg, arg, value_parser};

// These arguments are not fields of the public `Command`, so that code which builds or matches its
// variants keeps compiling.
pub(super) fn file_arg() -> Arg {
    arg!([FILE] "The configuration file, in place of --config").value_parser(value_parser!(PathBuf))
}

pub(super) fn strict_arg() -> Arg {
    arg!(--strict "Exit with 78 if there is a warning; notes do not count")
}

/// The configuration file of a command. Says so if the working directory's file hides the installed one.
pub(super) fn file_of(flag: Option<&PathBuf>, env: &Env) -> Option<PathBuf> {
    // The token of a file that merely happens to be here must not go to another node.
    if flag.is_none() && env.client.url.is_some() {
        return None;
    }
    let file = ankusa_config::file_of(flag.map(PathBuf::as_path), env)?;
    let variable = std::env::var_os(ankusa_config::FILE_VARIABLE).filter(|name| !name.is_empty());
    if flag.is_none()
        && variable.is_none()
        && let Ok(installed) = Path::new(ankusa_config::DEFAULT_FILE).canonicalize()
        && file.canonicalize().is_ok_and(|file| file != installed)
    {
        eprintln!(
            "ankusa: using ./{}, not {}",
            file.display(),
            ankusa_config::DEFAULT_FILE
        );
    }
    Some(file)
}

/// A warning if the working directory has a configuration file that the try-out does not read.
pub(super) fn ignored_file(file: Option<&Path>) -> Option<Warning> {
    let name = "ankusa.yaml";
    (file.is_none() && Path::new(name).exists()).then(|| Warning {
        path: String::new(),
        place: Place::Default,
        text: format!("./{name} is ignored; pass `--config {name}` to use it"),
    })
}

/// Warnings about where the stores are on this host. Before the data directory exists, a volume may still
/// be mounted there, so its file system is not judged.
pub(super) fn placement_warnings(config: &ankusa_config::Config) -> Vec<Warning> {
    let mut placement = ankusa_backup::Placement::inspect(config);
    placement
        .unsafe_fs
        .take_if(|_| !config.node.data_dir.exists());
    let found = placement.problems(config).into_iter();
    found
        .map(|(key, problem)| Warning {
            path: key.into(),
            place: Place::Default,
            text: format!("{} {}", problem.message, problem.advice),
        })
        .collect()
}

/// Whether this is the node's user, and may not read the TLS files. A missing file may still appear.
fn is_denied_tls(config: &ankusa_config::Config) -> bool {
    let files = config.http.tls.as_ref().map(PemFiles::read);
    let dir = config.node.data_dir.metadata();
    matches!(files, Some(Err(CertificateError::Read(_, error))) if error.kind() == io::ErrorKind::PermissionDenied)
        && dir.is_ok_and(|dir| dir.uid() == rustix::process::geteuid().as_raw())
}

/// Checks a file, or the try-out configuration without one. With `strict`, a warning fails the check.
pub(super) fn check(
    file: Option<&Path>,
    env: &Env,
    json: bool,
    strict: bool,
    out: &mut impl Write,
) -> io::Result<Exit> {
    let loaded = ankusa_config::load(file, env).and_then(ankusa_config::Loaded::refuse_unsafe);
    let loaded = loaded.map(|mut loaded| {
        let missing = ankusa_config::files::missing(&loaded.config);
        loaded.warnings.extend(missing);
        loaded.notes.extend(placement_warnings(&loaded.config));
        loaded.warnings.extend(ignored_file(file));
        let backlogs = super::reload_command::backlog_warnings(&loaded.config);
        loaded.warnings.extend(backlogs);
        let shortage = descriptors::shortage_here(&loaded.config);
        loaded.warnings.extend(shortage.map(|text| Warning {
            path: "http.limits.connections".into(),
            place: Place::Default,
            text,
        }));
        loaded
    });
    let passes = loaded.as_ref().is_ok_and(|loaded| {
        loaded.warnings.is_empty() || !(strict || is_denied_tls(&loaded.config))
    });
    match loaded {
        Ok(loaded) if json => {
            let mut summary = loaded.summary_json();
            summary["ok"] = passes.into();
            writeln!(out, "{summary:#}")?;
        }
        Ok(loaded) => {
            for line in loaded.warning_lines() {
                writeln!(out, "warning: {line}")?;
            }
            for line in loaded.note_lines() {
                writeln!(out, "note: {line}")?;
            }
            for line in loaded.summary() {
                writeln!(out, "{line}")?;
            }
            // Not a warning, because a single node needs no fleet, and `--strict` would fail.
            if loaded.config.intake.is_some() && !loaded.config.sharing.is_shared {
                writeln!(
                    out,
                    "note: without fleet.shared, no other node notices the loss of this one; its hooks wait until you replace or rescue it"
                )?;
            }
            let verdict = match (passes, strict) {
                (true, _) => "ok",
                (false, true) => "failed: --strict allows no warnings",
                (false, false) => "failed: the node cannot read its TLS files",
            };
            writeln!(out, "{verdict}")?;
        }
        Err(error) if json => writeln!(out, "{:#}", error.to_json())?,
        Err(error) => writeln!(out, "{error}")?,
    }
    Ok(if passes { Exit::Ok } else { Exit::Config })
}

/// Prints the effective configuration.
pub(super) fn print(
    file: Option<&Path>,
    env: &Env,
    json: bool,
    out: &mut impl Write,
) -> io::Result<Exit> {
    match ankusa_config::load(file, env) {
        Ok(mut loaded) => {
            loaded.config.fit_sync_mode();
            if json {
                writeln!(out, "{:#}", loaded.config.to_json())
            } else {
                write!(out, "{}", loaded.config.to_yaml())
            }?;
            Ok(Exit::Ok)
        }
        Err(error) if json => {
            writeln!(out, "{:#}", error.to_json())?;
            Ok(Exit::Config)
        }
        Err(error) => {
            eprintln!("{error}");
            Ok(Exit::Config)
        }
    }
}

/// Prints the JSON Schema.
pub(super) fn schema(out: &mut impl Write) -> io::Result<Exit> {
    writeln!(out, "{:#}", ankusa_config::json_schema())?;
    Ok(Exit::Ok)
}

/// Prints the reference page.
pub(super) fn reference(out: &mut impl Write) -> io::Result<Exit> {
    write!(out, "{}", ankusa_config::reference())?;
    Ok(Exit::Ok)
}
