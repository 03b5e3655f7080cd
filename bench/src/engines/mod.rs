//! `engines`: the storage engine beside the raw device, RocksDB and fjall.
//!
//! Each subject has one writer, which commits a group of hooks, waits for its sync, and repeats. The same commit deletes
//! the oldest hooks, so that [`workload::LIVE_HOOKS`] remain. The bodies are random, and nothing is compressed. Each round
//! starts with an empty directory. No thread is pinned, so the peers' background threads can use the other CPUs.
//!
//! The raw device only writes and syncs the bodies of a group, rounded up to whole blocks. It has the node's I/O path.
//!
//! The peers need the feature `engine-peers`, and a build through `bench/with-rocksdb`.

#[cfg(feature = "engine-peers")]
mod peers;
mod subjects;
mod workload;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::json;

use crate::args::{BenchArgs, fresh_dir, parse_size};
use crate::hostfacts;
use crate::report::Report;
use workload::{Case, Measured};

/// Options of `engines`.
#[derive(Args, Clone, Debug)]
pub(crate) struct EnginesArgs {
    #[command(flatten)]
    bench: BenchArgs,
    /// Directory for the stores, on the disk to be measured; emptied first
    #[arg(long, default_value = "bench-data", value_name = "DIR")]
    data: PathBuf,
    /// Bytes of a hook; comma-separated values are measured in turn
    #[arg(long, default_value = "1000,10000", value_delimiter = ',', value_name = "BYTES", value_parser = parse_size)]
    bodies: Vec<usize>,
    /// Hooks that share a sync; comma-separated values are measured in turn
    #[arg(long, default_value = "1,25", value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u16).range(1..=100))]
    groups: Vec<u16>,
}

struct Subject {
    name: &'static str,
    measure: fn(&Path, Case) -> Result<Measured>,
}

/// The engine comes first, because the ratios divide its rate by that of each other subject.
const SUBJECTS: &[Subject] = &[
    Subject {
        name: "ankusa",
        measure: subjects::engine,
    },
    Subject {
        name: "raw device",
        measure: subjects::raw_device,
    },
    #[cfg(feature = "engine-peers")]
    Subject {
        name: "RocksDB",
        measure: peers::rocksdb,
    },
    #[cfg(feature = "engine-peers")]
    Subject {
        name: "fjall",
        measure: peers::fjall,
    },
];

/// Runs the command.
pub(crate) fn run(args: &EnginesArgs) -> Result<()> {
    let dir = fresh_dir(&args.data)?;
    let settings = json!({
        "body_bytes": args.bodies, "hooks_per_group": args.groups, "sync": crate::args::sync_mode(None, &dir).name(),
        "rounds": args.bench.rounds, "duration_s": args.bench.duration.as_secs_f64(),
    });
    let mut report = Report::new("engines", hostfacts::gather(Some(&dir)), settings);
    for &body_bytes in &args.bodies {
        for &hooks in &args.groups {
            let case = Case {
                body_bytes,
                hooks_per_group: hooks.into(),
                duration: args.bench.duration,
            };
            compare(&mut report, &dir.join("subject"), case, args.bench.rounds)?;
        }
    }
    std::fs::remove_dir_all(&dir)?;
    Ok(report.finish(&args.bench.out_dir("engines"))?)
}

fn compare(report: &mut Report, dir: &Path, case: Case, rounds: u32) -> Result<()> {
    let mut by_subject = vec![Vec::new(); SUBJECTS.len()];
    for _ in 0..rounds {
        for (subject, results) in SUBJECTS.iter().zip(&mut by_subject) {
            std::fs::create_dir(dir)?;
            let measured = (subject.measure)(dir, case);
            results.push(measured.with_context(|| format!("measuring {}", subject.name))?);
            std::fs::remove_dir_all(dir)?;
            // The next subject must not pay for this one's deletions.
            std::fs::File::open(dir.with_file_name(""))?.sync_all()?;
        }
    }
    let title = format!(
        "{} bytes, {} per sync",
        case.body_bytes, case.hooks_per_group
    );
    for (at, (subject, results)) in SUBJECTS.iter().zip(&by_subject).enumerate() {
        let name = |what| format!("{title}, {}: {what}", subject.name);
        let each = |value: fn(&Measured) -> f64| Vec::from_iter(results.iter().map(value));
        report.add(name("rate"), "1/s", &each(|round| round.hooks_per_s));
        report.add(name("CPU"), "us/hook", &each(|round| round.cpu_us_per_hook));
        let written = each(|round| round.bytes_written_per_byte);
        report.add(name("bytes written per byte"), "", &written);
        let mut latency = crate::load::new_histogram();
        for round in results {
            latency.add(&round.latency)?;
        }
        let p99_ms = latency.value_at_quantile(0.99) as f64 / 1e6;
        report.add(name("p99 of all rounds"), "ms", &[p99_ms]);
        if at > 0 {
            let pairs = by_subject[0].iter().zip(results);
            let ratios = pairs.map(|(own, other)| own.hooks_per_s / other.hooks_per_s);
            let name = format!("{title}, {} over {}", SUBJECTS[0].name, subject.name);
            report.add(name, "", &Vec::from_iter(ratios));
        }
    }
    Ok(())
}
