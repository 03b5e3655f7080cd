//! Checks that each directory of `dispatch` imports only those below it. Test files are exempt.

use std::fs;
use std::path::{Path, PathBuf};

/// From the lowest to the highest. The last may import everything.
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
    let dispatch = src().join("dispatch");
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
        "use crate::dispatch::retry::verdict::Verdict;",
        "use crate::dispatch::Verdict;",
        "use super::super::{Cause, pace::Pacer};",
    ] {
        assert_eq!(dispatch_violations(line, 1, 2), [line]);
    }
}
