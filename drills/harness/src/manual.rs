//! Reads the manual, so that tests can run its examples.

use std::path::Path;

/// A file of the manual, by its path in the repository. Unlike `include_str!`, an edit of it recompiles nothing.
pub fn page(path: &str) -> &'static str {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path);
    match std::fs::read_to_string(&file) {
        Ok(text) => text.leak(),
        Err(error) => panic!("cannot read {}: {error}", file.display()),
    }
}
