//! The command line: arguments, commands and exit codes. Runs on the main thread and may block.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

mod admin_client;
#[cfg(test)]
mod advised_commands;
mod args;
mod backup_commands;
mod config_commands;
mod doctor;
mod env_file;
mod examples;
mod groups;
mod init;
mod joined_names;
mod listen;
mod operator;
mod output;
mod pipe;
mod progress;
mod recover_command;
#[cfg(test)]
mod reference_lists;
mod reload_command;
mod remote;
mod restore_command;
mod scope;
mod send;
mod service;
mod table;
mod take_over;
#[cfg(test)]
mod tests;
mod wal_commands;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ankusa_config::{Env, Loaded};
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::error::ContextKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches};

use self::args::{Cli, Command};
use self::operator::{console, dlq, hook, node, quarantine, replay, report, sink, source, status};

/// Runs a node until it stops. It first logs the lines of advice about its configuration.
pub type Serve = fn(advice: &[String], ankusa_config::Config) -> Exit;

/// Parses the arguments and runs the command.
pub fn run(args: impl IntoIterator<Item = OsString>, serve: Serve) -> Exit {
    // Do not lock stdout, because a running node writes to it from many threads.
    let mut out = pipe::Pipe::new(io::stdout());
    let mut args: Vec<OsString> = args.into_iter().collect();
    let parsed = joined_names::parse(&mut args).and_then(|matches| {
        if let Some(exit) = env_file::apply(&matches, &args) {
            return Ok(Ok(exit));
        }
        scope::read_option(&matches);
        let env = remote::environment(&matches)?;
        if let Some(exit) = service::enter(&matches, &args, &env) {
            return Ok(Ok(exit));
        }
        Ok(command(
            Cli::from_arg_matches(&matches)?,
            &matches,
            env,
            serve,
            &mut out,
        ))
    });
    let done = match parsed {
        Ok(done) => done.and_then(|exit| out.finish().map(|()| exit)),
        Err(error) => {
            let _ = error.print();
            if error
                .get(ContextKind::InvalidSubcommand)
                .is_some_and(|word| word.to_string() == "replay")
            {
                eprintln!("To resend dead letters, use `ankusa replay start`.");
            }
            // clap reports `--help` and `--version` as errors too, but prints them to stdout.
            return if error.use_stderr() {
                Exit::Usage
            } else {
                Exit::Ok
            };
        }
    };
    match done {
        Ok(exit) => scope::finish(exit),
        // The reader of an endless command has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
        Err(error) => {
            eprintln!("ankusa: {error}");
            Exit::Failure
        }
    }
}

fn parser() -> clap::Command {
    let all = scope::add_option(Cli::command());
    let all = remote::add_options(all);
    let with_file = |command: clap::Command| command.arg(config_commands::file_arg());
    let all = examples::add(all.arg(env_file::arg()), "")
        .mut_subcommand("serve", with_file)
        .mut_subcommand("print-config", with_file)
        .mut_subcommand("check-config", |check| {
            with_file(check).arg(config_commands::strict_arg())
        });
    groups::add(groups::add_headings(all))
}

fn command(
    cli: Cli,
    matches: &ArgMatches,
    env: Env,
    serve: Serve,
    out: &mut impl Write,
) -> io::Result<Exit> {
    let named = match cli.command {
        Command::Serve | Command::CheckConfig { .. } | Command::PrintConfig { .. } => matches
            .subcommand()
            .and_then(|(_, args)| args.get_one::<PathBuf>("FILE")),
        _ => None,
    };
    let file = config_commands::file_of(named.or(cli.config.as_ref()), &env);
    let loaded = || load_or_exit(file.as_deref(), &env);
    let parts =
        |parts: &[&str]| ankusa_config::load_parts(file.as_deref(), &env, parts).map_err(refuse);
    let admin = || ankusa_config::client::load(file.as_deref(), &env).map_err(refuse);
    match cli.command {
        Command::Status(args) => operator::run(admin(), out, status::run, &args),
        Command::Console => operator::run(admin(), out, |cx, ()| console::run(cx), ()),
        Command::Report(args) => operator::run(admin(), out, report::run, args),
        Command::Init(args) => {
            let named = matches.get_one::<PathBuf>("config");
            init::run(named.map(PathBuf::as_path), &args, out)
        }
        Command::Config(command) => Ok(init::exit(init::config_command::run(
            file.as_deref(),
            &command,
            out,
        ))),
        Command::Rehearse(args) => Ok(init::exit(init::rehearse::run(file.as_deref(), &args, out))),
        Command::TakeOver => match load_or_exit(file.as_deref(), &env).and_then(prepare_offline) {
            Ok(loaded) => take_over::run(loaded.config, out),
            Err(exit) => Ok(exit),
        },
        Command::Reload(args) => reload_command::run(file.as_deref(), &env, &args, out),
        Command::Listen(args) => listen::run(file.as_deref(), &env, args, out),
        Command::Dlq(command) => operator::run(admin(), out, dlq::run, command),
        Command::Sink(command) => {
            let config = match command {
                sink::SinkCommand::Test(_) => {
                    ankusa_config::load_for_preview(file.as_deref(), &env).map_err(refuse)
                }
                sink::SinkCommand::Schema => {
                    ankusa_config::load_parts(None, &Env::default(), &[]).map_err(refuse)
                }
                _ => admin(),
            };
            operator::run(config, out, sink::run, command)
        }
        Command::Source(command) => {
            use source::SourceCommand::{Add, Change, Delete};
            let config = match command {
                // These can edit the file's sources.
                Add(_) | Change(_) | Delete(_) => parts(&["admin"]),
                _ => admin(),
            };
            operator::run(config, out, source::run, command)
        }
        Command::Quarantine(command) => operator::run(admin(), out, quarantine::run, command),
        Command::Node(command) => operator::run(admin(), out, node::run, command),
        Command::Send(args) => {
            match parts(&args.parts().iter().map(String::as_str).collect::<Vec<_>>()) {
                Ok(config) => send::run(&config, || admin().ok(), &args, out),
                Err(exit) => Ok(exit),
            }
        }
        Command::Doctor { json } => match load_with_hint(file.as_deref(), &env) {
            Ok(loaded) => doctor::run(loaded, json, out),
            Err(exit) => Ok(exit),
        },
        Command::Serve => Ok(match load_with_hint(file.as_deref(), &env) {
            Ok(loaded) => serve(&loaded.advice_lines(), loaded.config),
            Err(exit) => exit,
        }),
        Command::Wal { command } => {
            let found = match command.named_dir() {
                Some(dir) => Ok((dir.clone(), None)),
                None => parts(&["node.data_dir", "node.io_backend"])
                    .map(|config| (config.node.data_dir.clone(), Some(config))),
            };
            match found {
                Ok((dir, config)) => wal_commands::wal(&dir, config.as_ref(), &command, out),
                Err(exit) => Ok(exit),
            }
        }
        Command::Hook { command } => operator::run(admin(), out, hook::run, command),
        Command::Replay { command } => operator::run(admin(), out, replay::run, command),
        Command::Backup { command } => {
            match backup_commands::parts(&command).map_or_else(admin, parts) {
                Ok(config) => backup_commands::backup(&config, &command, out),
                Err(exit) => Ok(exit),
            }
        }
        Command::Restore {
            from,
            manifest,
            resume,
            json,
        } => match loaded().and_then(prepare_offline) {
            Ok(loaded) => {
                let result =
                    restore_command::restore(&loaded.config, from, manifest, resume, json, out);
                backup_commands::exit(&loaded.config, result)
            }
            Err(exit) => Ok(exit),
        },
        Command::Recover(args) => match loaded().and_then(prepare_offline) {
            Ok(loaded) => recover_command::recover(loaded.config, args, out),
            Err(exit) => Ok(exit),
        },
        Command::CheckConfig { json } => {
            let args = matches.subcommand_matches("check-config");
            let strict = args.is_some_and(|args| args.get_flag("strict"));
            config_commands::check(file.as_deref(), &env, json, strict, out)
        }
        Command::PrintConfig { json } => config_commands::print(file.as_deref(), &env, json, out),
        Command::ConfigSchema => config_commands::schema(out),
        Command::ConfigReference => config_commands::reference(out),
        Command::Version => {
            writeln!(out, "ankusa {}", env!("CARGO_PKG_VERSION")).map(|()| Exit::Ok)
        }
        Command::Man { dir } => {
            std::fs::create_dir_all(&dir)?;
            clap_mangen::generate_to(parser(), dir).map(|()| Exit::Ok)
        }
        Command::Completions { shell } => {
            // Generate into memory, because the generator panics on a write error.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut parser(), "ankusa", &mut script);
            out.write_all(&script).map(|()| Exit::Ok)
        }
    }
}

/// Loads the configuration for a command that requires one. Prints problems to standard error. The caller
/// prints the warnings.
///
/// # Errors
/// The exit code for an invalid configuration.
pub(crate) fn load_or_exit(file: Option<&Path>, env: &Env) -> Result<Loaded, Exit> {
    ankusa_config::load(file, env).map_err(refuse)
}

fn load_with_hint(file: Option<&Path>, env: &Env) -> Result<Loaded, Exit> {
    let mut loaded = load_or_exit(file, env)?;
    loaded.warnings.extend(config_commands::ignored_file(file));
    Ok(loaded)
}

/// For a command that opens the store in place of the node.
fn prepare_offline(mut loaded: Loaded) -> Result<Loaded, Exit> {
    let fail = |error: &dyn std::error::Error| {
        eprintln!("ankusa: {error}");
        Exit::Failure
    };
    ankusa_operations::tryout::check(&loaded.config).map_err(|error| fail(&error))?;
    ankusa_operations::hidden_store::check(&loaded.config).map_err(|error| fail(&error))?;
    loaded.config.fit_data_volume();
    Ok(loaded)
}

fn refuse(error: ankusa_config::ConfigError) -> Exit {
    eprintln!("{error}");
    Exit::Config
}
