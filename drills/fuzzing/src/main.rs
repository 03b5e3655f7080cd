//! The fuzzer binary, started by `drills/fuzzing/fuzz`. `ANKUSA_FUZZ_TARGET` selects the target.
#![no_main]

use std::sync::OnceLock;

use ankusa_fuzzing::{TARGETS, Target, find};
use libfuzzer_sys::fuzz_target;

static TARGET: OnceLock<&'static Target> = OnceLock::new();

/// The target that the environment names.
fn named() -> &'static Target {
    let name = std::env::var("ANKUSA_FUZZ_TARGET").unwrap_or_default();
    find(&name).unwrap_or_else(|| {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!("ANKUSA_FUZZ_TARGET must be one of {}", names.join(", "));
        std::process::exit(2)
    })
}

fuzz_target!(|input: &[u8]| {
    (TARGET.get_or_init(named).check)(input);
});
