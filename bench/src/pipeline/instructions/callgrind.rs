//! Runs a node under Callgrind, and reads its profile.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::child::NodePlan;

/// Takes the place of the node's program. Valgrind's files are named after it.
const WRAPPER: &str = r#"#!/bin/sh
exec valgrind --tool=callgrind --fair-sched=yes --compress-strings=no --compress-pos=no \
  --vgdb-prefix="$0" --callgrind-out-file="$0.out" "$COUNTED_PROGRAM" "$@"
"#;
const SHA: [&str; 4] = [
    "sha1_block",
    "sha256_block",
    "sha512_block",
    "ankusa_sha256::kernel",
];
const COPIES: [&str; 3] = ["__memcpy_", "__memmove_", "__memset_"];

/// Instructions by kind of function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) other: u64,
    pub(super) sha: u64,
    pub(super) copies: u64,
}

pub(super) struct Callgrind {
    wrapper: PathBuf,
}

impl Callgrind {
    /// Makes the plan start its node under Callgrind, on epoll.
    pub(super) fn wrap(plan: &mut NodePlan) -> Result<Callgrind> {
        let wrapper = plan.dir.join("callgrind");
        fs::create_dir_all(&plan.dir)?;
        fs::write(&wrapper, WRAPPER)?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        let program = std::mem::replace(&mut plan.program, wrapper.clone()).canonicalize()?;
        plan.env.extend([
            ("COUNTED_PROGRAM".into(), program.display().to_string()),
            ("ANKUSA_NODE_IO_BACKEND".into(), "epoll".into()),
        ]);
        Ok(Callgrind { wrapper })
    }

    /// Sends a monitor command, and waits until it is complete.
    pub(super) fn command(&self, command: &str) -> Result<()> {
        let prefix = format!("--vgdb-prefix={}", self.wrapper.display());
        let output = Command::new("vgdb").args([&prefix, command]).output();
        let output = output.context("running vgdb")?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "vgdb {command}: {message}");
        Ok(())
    }

    /// The instructions since the command `zero`.
    pub(super) fn finish(self) -> Result<Counts> {
        self.command("dump")?;
        let file = self.wrapper.with_extension("out.1");
        parse(&fs::read_to_string(file).context("reading the profile")?)
    }
}

/// Sums the functions' own costs, and checks the sum against the profile's last line.
fn parse(profile: &str) -> Result<Counts> {
    let mut counts = Counts::default();
    let mut current = &mut counts.other;
    let mut total = None;
    let mut lines = profile.lines();
    while let Some(line) = lines.next() {
        if let Some(function) = line.strip_prefix("fn=") {
            current = if SHA.iter().any(|name| function.contains(name)) {
                &mut counts.sha
            } else if COPIES.iter().any(|name| function.starts_with(name)) {
                &mut counts.copies
            } else {
                &mut counts.other
            };
        } else if line.starts_with("calls=") {
            // The next line repeats costs that are listed under the called functions.
            lines.next();
        } else if let Some(number) = line.strip_prefix("totals: ") {
            total = number.parse().ok();
        } else if line.starts_with(|first: char| first.is_ascii_digit()) {
            let cost = line.split_whitespace().nth(1).unwrap_or("0").parse::<u64>();
            *current += cost.with_context(|| format!("invalid profile line: {line}"))?;
        }
    }
    let sum = counts.other + counts.sha + counts.copies;
    ensure!(
        total == Some(sum),
        "the profile's costs differ from its total"
    );
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILE: &str = "events: Ir\nsummary: 4327\n\n\
        fn=verify\n12 20\ncfn=aws_lc_sha256_block_data_order_avx\ncalls=2 0\n13 4000\nfi=inlined.rs\n14 1\n15\n\n\
        fn=aws_lc_sha256_block_data_order_avx\n0 4000\n\n\
        fn=__memcpy_avx_unaligned_erms\n7 300\n\n\
        fn=verify'2\n12 6\n\ntotals: 4327\n";

    #[test]
    fn each_instruction_counts_once_for_its_own_function() {
        let expected = Counts {
            other: 27,
            sha: 4000,
            copies: 300,
        };
        assert_eq!(parse(PROFILE).ok(), Some(expected));
    }

    #[test]
    fn a_truncated_compressed_or_invalid_profile_is_an_error() {
        for (from, to) in [("totals: 4327", ""), ("14 1", "+1 1"), ("7 300", "7 x")] {
            assert!(parse(&PROFILE.replace(from, to)).is_err(), "{from}");
        }
    }
}
