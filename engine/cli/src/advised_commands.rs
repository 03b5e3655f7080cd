//! Parses every command that a step of a problem can have.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use ankusa_harness::manual::in_repository;
use regex::Regex;

/// A value for each variable in the format of a command, and for each word that the operator replaces.
const SAMPLES: [(&str, &str); 10] = [
    ("{options}", "--tenant acme --source pay --sink app"),
    ("{source_options}", "--tenant acme --source pay"),
    ("{id}", "0000000000000001"),
    ("{hook}", "01900000-0000-7000-8000-000000000000"),
    ("{hours}", "2"),
    ("{from}", "2026-01-01T00:00:00Z"),
    ("{since}", "2026-01-01T00:00:00Z"),
    ("{before}", "2026-01-02T00:00:00.001Z"),
    ("URL", "https://app.example/hooks"),
    ("ID", "01900000-0000-7000-8000-000000000000"),
];

fn read_all(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .map(|entry| read_all(&entry.unwrap().path()))
            .collect(),
        Err(_) if path.extension().is_some_and(|end| end == "rs") => {
            std::fs::read_to_string(path).unwrap()
        }
        Err(_) => String::new(),
    }
}

#[test]
fn every_advised_command_is_complete() {
    let source = read_all(&in_repository("engine"));
    let step = Regex::new(r#"\.run\(\s*(?:\w+|(?:format!\()?\s*"[^"]*"\s*\)?),\s*(?:format!\(\s*)?"(?:sudo )?(ankusa [^"]*)""#).unwrap();
    let commands = Vec::from_iter(step.captures_iter(&source).map(|found| found[1].to_owned()));
    assert!(commands.len() > 60, "{commands:#?}");
    for mut command in commands {
        for (variable, value) in SAMPLES {
            command = command.replace(variable, value);
        }
        assert!(
            !command.contains(['{', '`']) && !command.contains("NAME"),
            "{command}"
        );
        let mut words = Vec::from_iter(command.split(' ').map(Into::into));
        if let Err(error) = super::joined_names::parse(&mut words) {
            panic!("{command}: {error}");
        }
    }
}
