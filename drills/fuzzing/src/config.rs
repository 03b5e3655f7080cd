//! Fuzzes the configuration file.
//!
//! The input is the file's text. Some environment variables are set. Inputs with `${file:…}` are skipped.
//!
//! - Every error has a message, points inside the file, and reveals no variable's value.
//! - An error in one section is reported regardless of errors in other sections.
//! - An accepted configuration can be printed, and loading the output gives the same configuration.
//! - Loading twice gives the same result.

use std::path::Path;

use ankusa_config::{
    Config, ConfigError, Env, Fault, Loaded, Place, Problem, REDACTED, load_bytes,
};

/// The environment. Its values are distinctive, so that a leak into a message can be detected.
const VARIABLES: &[(&str, &str)] = &[
    ("ADMIN_TOKEN", "Zq7-token-of-the-admin-port"),
    ("SECRET", "Zq7-secret-that-signs-hooks"),
    ("WHSEC", "whsec_WnE3c2VjcmV0WnE3c2VjcmV0WnE3c2VjcmV0"),
    ("EMPTY", ""),
];

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    if input.windows(6).any(|window| window == b"{file:") {
        return;
    }
    let loaded = load(input);
    let compared = |loaded: Loaded| {
        (
            loaded.config.effective,
            loaded.config.sources,
            loaded.warnings,
        )
    };
    assert_eq!(
        loaded.clone().map(compared),
        load(input).map(compared),
        "loading twice"
    );
    match loaded {
        Ok(loaded) => check_print(&loaded),
        Err(error) => {
            check_problems(&error, input);
            check_sections(&error, input);
        }
    }
}

fn load(text: &[u8]) -> Result<Loaded, ConfigError> {
    load_bytes(text, Path::new("f"), &Env::of(VARIABLES))
}

fn check_problems(error: &ConfigError, input: &[u8]) {
    assert!(!error.problems.is_empty());
    let lines = input.iter().filter(|b| matches!(b, b'\n' | b'\r')).count() + 2;
    for problem in &error.problems {
        assert!(!problem.fault.to_string().is_empty());
        if let Place::File(at) = &problem.place {
            assert!(
                at.line <= lines,
                "{problem:?} is behind the end of the file"
            );
        }
    }
    let told = format!("{error}{}", error.to_json());
    if let Some((name, _)) = leaked(&told, input) {
        panic!("the value of {name} is in the problems: {told}");
    }
}

/// Finds a variable whose value is in the message `told` but not in the input.
fn leaked(told: &str, input: &[u8]) -> Option<&'static (&'static str, &'static str)> {
    let is_in = |value: &str| input.windows(value.len()).any(|w| w == value.as_bytes());
    let mut set = VARIABLES.iter().filter(|(_, value)| !value.is_empty());
    set.find(|(_, value)| told.contains(value) && !is_in(value))
}

/// Checks that the errors of each section, loaded alone, are also reported for the whole file.
fn check_sections(error: &ConfigError, input: &[u8]) {
    let is_syntax = |problem: &Problem| matches!(problem.fault, Fault::Syntax(_));
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    // Skip anchors and document markers, which span sections, and duplicate sections, of which only one is
    // read.
    let is_double = |problem: &Problem| matches!(problem.fault, Fault::DuplicateKey { .. });
    if error.problems.iter().any(|p| is_syntax(p) || is_double(p))
        || text.contains(['&', '*', '\r'])
        || text.contains("---")
    {
        return;
    }
    let sections = sections(text).into_iter();
    let alone: Vec<(usize, ConfigError)> = sections
        .filter_map(|(first_line, section)| Some((first_line, load(section.as_bytes()).err()?)))
        .collect();
    // A value that continues into the next section means that the split is invalid.
    let is_torn = |problem: &Problem| is_syntax(problem) || problem.path.is_empty();
    let mut all = alone.iter().flat_map(|(_, alone)| &alone.problems);
    if all.any(is_torn) || error.problems.iter().any(is_torn) {
        return;
    }
    for (first_line, alone) in alone {
        for problem in &alone.problems {
            // Rules across keys and missing keys depend on the other sections.
            let is_of_section = !matches!(problem.fault, Fault::Rule(_) | Fault::Missing(_));
            let at = match &problem.place {
                Place::File(at) => at.line + first_line,
                _ => continue,
            };
            let is_told = error.problems.iter().any(|told| {
                let line = match &told.place {
                    Place::File(at) => at.line,
                    _ => 0,
                };
                told.path == problem.path && line == at
            });
            assert!(
                !is_of_section || is_told,
                "not named beside the others: {problem:?}\n{error}"
            );
        }
    }
}

/// Splits the text at each key in the first column. Returns each section with its zero-based first line.
fn sections(text: &str) -> Vec<(usize, String)> {
    let mut out: Vec<(usize, String)> = Vec::new();
    for (number, line) in text.split_inclusive('\n').enumerate() {
        let begins = line.starts_with(|c: char| c.is_ascii_alphabetic());
        match out.last_mut().filter(|_| !begins) {
            Some((_, section)) => section.push_str(line),
            None => out.push((number, line.to_owned())),
        }
    }
    out
}

/// Checks that an accepted configuration prints and, unless something was redacted, loads back unchanged.
fn check_print(loaded: &Loaded) {
    let config = &loaded.config;
    let printed = config.to_yaml();
    let _ = (
        loaded.summary_json(),
        loaded.warning_lines(),
        config.to_json(),
    );
    assert!(Config::diff(config, config).is_empty());
    if printed.contains(REDACTED) || config.sources.iter().any(has_url) {
        return;
    }
    let again = load(printed.as_bytes());
    let again = again.unwrap_or_else(|error| panic!("{error}\nof the print\n{printed}"));
    let diff = Config::diff(config, &again.config);
    assert!(diff.is_empty(), "{diff:?} changed by printing\n{printed}");
}

/// Whether a source has an HTTP sink. Its URL is printed without the path, which may contain a token.
fn has_url(source: &ankusa_config::SourceConfig) -> bool {
    let is_http =
        |sink: &ankusa_config::SinkConfig| matches!(sink.kind, ankusa_config::SinkKind::Http(_));
    source.sinks.iter().any(is_http)
}
