//! Compares the node's Kafka adapter with Kafka's producer benchmark, tuned to 1 MB batches. Both write to
//! one partition on real brokers with `acks=all`, in alternating rounds.
//!
//! The adapter's records have a key and headers, and the tool's have only a value. The tool therefore runs
//! again with values enlarged by that difference, to compare the clients at equal record sizes.

use std::time::Instant;

use anyhow::Context as _;
use serde_json::json;

use super::rig::{Brokers, Topic};
use super::{IntakeArgs, adapter};
use crate::hostfacts::busy_mark;
use crate::report::{Figure, Report, number, text};

const RATIO_MIN: f64 = 1.0;

/// Runs the part.
pub fn run(args: &IntakeArgs, brokers: &Brokers, report: &mut Report) -> anyhow::Result<()> {
    for &bytes in &args.records {
        let records = (args.volume / bytes.max(1)).max(1000) as u64;
        let warmup = records / 4;
        let as_long = bytes + adapter::head_bytes();
        let (mut tool, mut ours, mut longer) = (Vec::new(), Vec::new(), Vec::new());
        for round in 1..=args.bench.rounds as usize {
            // Use a new topic for each round, so that a growing log does not affect later rounds.
            let topic = brokers.topic(&format!("producer-{bytes}-{round}"), 1)?;
            let mut one = |subject: &str,
                           rates: &mut Vec<f64>,
                           rate: &dyn Fn() -> anyhow::Result<f64>|
             -> anyhow::Result<()> {
                let (mark, begun) = (busy_mark(), Instant::now());
                let rate = rate()?;
                let idle = mark.idle_since();
                report.row(vec![
                    ("subject", text(format!("{subject} {bytes}"))),
                    ("round", json!(round)),
                    ("acked_per_s", number(rate)),
                    ("window_s", number(begun.elapsed().as_secs_f64())),
                    ("idle", number(idle)),
                ]);
                report.idles.push(idle);
                rates.push(rate);
                Ok(())
            };
            one("producer tool", &mut tool, &|| {
                tool_rate(brokers, &topic, bytes, warmup, records)
            })?;
            one("adapter", &mut ours, &|| {
                adapter::rate(&topic.name, bytes, warmup, records)
            })?;
            one(
                "producer tool, as long as the adapter's,",
                &mut longer,
                &|| tool_rate(brokers, &topic, as_long, warmup, records),
            )?;
        }
        let over = |tool: &[f64]| -> Vec<f64> {
            ours.iter().zip(tool).map(|(o, t)| o / t.max(1.0)).collect()
        };
        let name = |what: &str| format!("{what} at {bytes} bytes");
        report.add(name("producer tool"), "1/s", &tool);
        report.add(name("adapter"), "1/s", &ours);
        let ratio = Figure::new(name("adapter over producer tool"), "", &over(&tool));
        report.at_least(ratio, RATIO_MIN);
        let name = format!("the same at {as_long} bytes with key and headers, both");
        report.add(name, "", &over(&longer));
    }
    Ok(())
}

/// Runs Kafka's tool and returns the rate that it reports, excluding the warm-up.
fn tool_rate(
    brokers: &Brokers,
    topic: &Topic<'_>,
    bytes: usize,
    warmup: u64,
    records: u64,
) -> anyhow::Result<f64> {
    let said = brokers.call(&[
        "perf",
        "--topic",
        &topic.name,
        "--record-size",
        &bytes.to_string(),
        "--num-records",
        &(warmup + records).to_string(),
        "--warmup-records",
        &warmup.to_string(),
        "--throughput",
        "-1",
        "--command-property",
        "acks=all",
        "batch.size=1000000",
        "linger.ms=5",
        "buffer.memory=67108864",
        "compression.type=none",
    ])?;
    steady_rate(&said).with_context(|| format!("output of the producer tool:\n{said}"))
}

/// The rate in the tool's last summary line.
fn steady_rate(said: &str) -> Option<f64> {
    let line = said.lines().rfind(|line| line.contains(" records/sec"))?;
    let before = line.split(" records/sec").next()?;
    before.rsplit(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_summary_line_is_taken() {
        let said = "100 records sent, 20.0 records/sec (0.02 MB/sec), 1.0 ms avg latency.\n\
                    500000 records sent, 70000.5 records/sec (68.36 MB/sec), 9.0 ms avg latency\n\
                    400000 steady state records sent, 75,x\n\
                    400000 steady state records sent, 75123.4 records/sec (73.36 MB/sec), 8 ms\n\n";
        assert_eq!(steady_rate(said), Some(75123.4));
        assert_eq!(steady_rate("nothing"), None);
    }
}
