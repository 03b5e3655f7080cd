//! Checks that each top-level module of the engine imports only from the layers below it, and the same for
//! the directories of `delivery/dispatch`.
//!
//! Test files are exempt: a test may assemble higher layers around the code that it tests.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

/// From the lowest to the highest.
const LAYERS: [&str; 21] = [
    "platform",
    "syntax",
    "expression",
    "config",
    "dedupe",
    "routing",
    "commit",
    "ingest",
    "delivery",
    "shard",
    "cores",
    "health",
    "jobs",
    "host_loss",
    "records",
    "fleet",
    "pull",
    "operations",
    "admin",
    "node",
    "cli",
];

/// The directories of `delivery/dispatch`, likewise. The last may import everything.
const DISPATCH: [&str; 8] = [
    "outcome",
    "pace",
    "health",
    "retry",
    "queue",
    "scheduler",
    "store",
    "driver",
];

fn src() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

fn source_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    paths
        .filter(|path| path.file_stem().unwrap() != "tests")
        .flat_map(|path| {
            if path.is_dir() {
                source_files(&path)
            } else {
                vec![path]
            }
        })
        .filter(|path| path.extension().is_some_and(|e| e == "rs"))
        .collect()
}

/// The lines of a file in `LAYERS[layer]` that name anything else at the crate root than that layer,
/// a lower one or a macro. `depth` is the number of `super::` that lead from the file to the root.
fn violations(text: &str, layer: usize, depth: usize) -> Vec<&str> {
    let starts_with = |path: &str, names: &[&str]| {
        let first = path
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .next();
        names.contains(&first.unwrap())
    };
    let is_allowed =
        |path: &str| starts_with(path, &LAYERS[..=layer]) || starts_with(path, &["log_limited"]);
    let to_root = "super::".repeat(depth);
    // Only the line after this attribute may name the simulation.
    let is_for_simulation =
        |before: &str, line: &str| before == "#[cfg(test)]" && line.contains("crate::simulation::");
    (std::iter::once("").chain(text.lines()).zip(text.lines()))
        .filter(|(before, line)| !is_for_simulation(before, line))
        .map(|(_, line)| line)
        .filter(|line| !line.trim_start().starts_with("//"))
        .filter(|line| {
            !line.split("crate::").skip(1).all(is_allowed)
                || (line.split(&to_root).skip(1))
                    .any(|path| starts_with(path, &LAYERS[layer + 1..]))
        })
        .collect()
}

#[test]
fn no_module_imports_a_higher_layer() {
    let mut found = Vec::new();
    for (layer, name) in LAYERS.iter().enumerate() {
        for file in source_files(&src().join(name)) {
            let relative = file.strip_prefix(src()).unwrap();
            let depth = relative.iter().count() - usize::from(file.ends_with("mod.rs"));
            for line in violations(&fs::read_to_string(&file).unwrap(), layer, depth) {
                found.push(format!("{}: {}", relative.display(), line.trim()));
            }
        }
    }
    assert!(
        found.is_empty(),
        "imports of a higher layer:\n{}",
        found.join("\n")
    );
}

#[test]
fn every_top_level_module_is_a_layer_and_says_what_it_may_import() {
    for entry in fs::read_dir(src()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if ["lib.rs", "main.rs", "simulation"].contains(&name.as_str()) {
            continue;
        }
        assert!(LAYERS.contains(&name.as_str()), "{name} is not a layer");
        let text = fs::read_to_string(src().join(&name).join("mod.rs")).unwrap();
        assert!(
            text.contains("//! May import:"),
            "{name} has no import rule"
        );
    }
}

#[test]
fn the_check_finds_each_spelling_of_an_upward_import() {
    let config = 3;
    for line in [
        "use crate::node::serve;",
        "use crate::{node, syntax};",
        "use crate::sinks::Sink;",
        "use super::super::admin::Admin;",
        "let x = crate::syntax::f(crate::cli::run());",
    ] {
        assert_eq!(violations(line, config, 2), [line]);
    }
    assert!(violations("use crate::syntax::Lookup;\n// crate::node", config, 2).is_empty());
}

/// The lines of a file in `DISPATCH[layer]` that name anything in `dispatch` other than that directory or a lower
/// one. That includes the names which `dispatch` exports again. `depth` is the number of `super::` that lead there.
fn dispatch_violations(text: &str, layer: usize, depth: usize) -> Vec<&str> {
    let is_allowed = |path: &str| {
        let (first, _) = path.split_once("::").unwrap_or_default();
        DISPATCH[..=layer].contains(&first)
    };
    let is_violation = |line: &&str| {
        ["dispatch::".into(), "super::".repeat(depth)]
            .iter()
            .any(|prefix: &String| !line.split(prefix).skip(1).all(is_allowed))
    };
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    (product.lines())
        .filter(|line| !line.trim_start().starts_with("//"))
        .filter(is_violation)
        .collect()
}

#[test]
fn the_directories_of_dispatch_import_in_one_direction() {
    let dispatch = src().join("delivery/dispatch");
    let mut found = Vec::new();
    for file in source_files(&dispatch) {
        let relative = file.strip_prefix(&dispatch).unwrap();
        let first = relative.iter().next().unwrap();
        if first == "mod.rs" || first == DISPATCH[DISPATCH.len() - 1] {
            continue;
        }
        let layer = DISPATCH.iter().position(|name| first == *name);
        let layer = layer.unwrap_or_else(|| panic!("{} is in no layer", relative.display()));
        let depth = relative.iter().count() - usize::from(file.ends_with("mod.rs"));
        for line in dispatch_violations(&fs::read_to_string(&file).unwrap(), layer, depth) {
            found.push(format!("{}: {}", relative.display(), line.trim()));
        }
    }
    assert!(found.is_empty(), "upward imports:\n{}", found.join("\n"));
    for line in [
        "use crate::delivery::dispatch::retry::verdict::Verdict;",
        "use crate::delivery::dispatch::Verdict;",
        "use super::super::{Cause, pace::Pacer};",
    ] {
        assert_eq!(dispatch_violations(line, 1, 2), [line]);
    }
}
