//! Accepts names as tables print them: `TENANT/SOURCE`, `SOURCE/SINK` and `TENANT/SOURCE/SINK`.
//!
//! The commands take each name separately. If the parser refuses a joined name, it is replaced with those options.

use std::ffi::OsString;

use ankusa_runtime::eprintln;
use clap::ArgMatches;
use clap::error::{ContextKind, ErrorKind};

use super::parser;

/// Parses the command line. Afterwards, `args` has the options that apply.
pub(super) fn parse(args: &mut Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    parser().try_get_matches_from(args.iter()).or_else(|error| {
        let Some(note) = separate(args, &error) else {
            return Err(error);
        };
        match parser().try_get_matches_from(args.iter()) {
            // The command lacks one of the options.
            Err(second) if second.kind() == ErrorKind::UnknownArgument => Err(error),
            parsed => {
                // Two names could also have been meant the other way.
                eprintln!("note: {note}");
                parsed
            }
        }
    })
}

/// Replaces the joined name that caused `error`, and says how it was read.
fn separate(args: &mut Vec<OsString>, error: &clap::Error) -> Option<String> {
    let usage = error.get(ContextKind::InvalidArg)?.to_string();
    let argument = usage.split(' ').next()?;
    let value = error.get(ContextKind::InvalidValue)?.to_string();
    let mut names = Vec::from_iter(value.split('/'));
    let has_tenant = args
        .iter()
        .any(|arg| arg.to_string_lossy().starts_with("--tenant"));
    let keys: &[&str] = match (argument, names.len()) {
        _ if !names.iter().all(|name| ankusa_config::is_name(name)) => return None,
        ("--source" | "[NAME]", 2) => &["tenant", "source"],
        ("--sink" | "[SOURCE/SINK]", 2) if has_tenant => &["source", "sink"],
        ("--sink" | "[SOURCE/SINK]", 2) => {
            names.insert(0, "default");
            &["tenant", "source", "sink"]
        }
        ("--source" | "[NAME]" | "--sink" | "[SOURCE/SINK]", 3) => &["tenant", "source", "sink"],
        _ => return None,
    };
    let options = Vec::from_iter(
        keys.iter()
            .zip(names)
            .map(|(key, name)| format!("--{key}={name}")),
    );
    let spellings = [
        vec![argument.into(), value.clone()],
        vec![format!("{argument}={value}")],
        vec![value.clone()],
    ];
    let range = spellings.iter().find_map(|words: &Vec<String>| {
        let words = Vec::from_iter(words.iter().map(OsString::from));
        let start = args.windows(words.len()).position(|given| given == words)?;
        Some(start..start + words.len())
    })?;
    args.splice(range, options.iter().map(OsString::from));
    Some(format!("{value} stands for {}", options.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn separated(line: &str) -> Option<String> {
        let mut args = Vec::from_iter(format!("ankusa {line}").split(' ').map(OsString::from));
        parse(&mut args).ok()?;
        Some(Vec::from_iter(args[3..].iter().map(|arg| arg.to_string_lossy())).join(" "))
    }

    #[test]
    fn joined_names_become_options() {
        for (line, expected) in [
            (
                "sink pause pay/app",
                "--tenant=default --source=pay --sink=app",
            ),
            (
                "sink retry acme/pay/app",
                "--tenant=acme --source=pay --sink=app",
            ),
            (
                "dlq list --sink=pay/app --tenant acme",
                "--source=pay --sink=app --tenant acme",
            ),
            ("source show acme/pay", "--tenant=acme --source=pay"),
            ("hook find a/b --source a/b", "a/b --tenant=a --source=b"),
        ] {
            assert_eq!(separated(line).as_deref(), Some(expected), "{line}");
        }
    }

    #[test]
    fn contradictory_and_incomplete_names_are_refused() {
        for line in [
            "dlq purge --source acme/pay --tenant other",
            "dlq purge --sink pay/",
            "sink pause a/b/c/d",
            "source delete acme/pay/app",
            "source add acme/pay --verify none",
        ] {
            assert_eq!(separated(line), None, "{line}");
        }
    }
}
