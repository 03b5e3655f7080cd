//! Jobs that move many hooks to or from a distant bucket.

pub(super) mod backup;
mod bucket;
pub(super) mod resend;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Instant;

use ankusa_harness::node::CONFIG_FILE;
use anyhow::{Result, ensure};

use super::ratio;
use super::rig::{Rig, Setup};
use crate::child::NodePlan;
use crate::report::Report;

/// The subjects, with the segment size of `init`. Their helper threads may use any CPU.
fn setups(rig: &Rig<'_>) -> Vec<Setup> {
    let mut setups = rig.setups();
    for setup in &mut setups {
        setup.plan.is_floating = true;
        setup
            .plan
            .env
            .push(("ANKUSA_WAL_SEGMENT_BYTES".into(), "32MiB".into()));
    }
    setups
}

struct Finished {
    seconds: f64,
    output: String,
}

/// Runs a command of the node's program with its configuration.
fn command(plan: &NodePlan, words: &str) -> Result<Finished> {
    let began = Instant::now();
    let output = Command::new(&plan.program)
        .args(words.split(' '))
        .arg("--config")
        .arg(plan.dir.join(CONFIG_FILE))
        .envs(plan.env.iter().cloned())
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "`{words}` failed: {}",
        errors.trim()
    );
    Ok(Finished {
        seconds: began.elapsed().as_secs_f64(),
        output: String::from_utf8_lossy(&output.stdout).into_owned(),
    })
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Quantity {
    name: String,
    unit: &'static str,
}

/// The value of each round, by quantity and subject.
#[derive(Default)]
struct Results(BTreeMap<Quantity, BTreeMap<String, Vec<f64>>>);

impl Results {
    fn add(&mut self, name: &str, unit: &'static str, subject: &str, value: f64) {
        let quantity = Quantity {
            name: name.to_owned(),
            unit,
        };
        let subjects = self.0.entry(quantity).or_default();
        subjects.entry(subject.to_owned()).or_default().push(value);
    }

    fn write(self, report: &mut Report) {
        for (Quantity { name, unit }, subjects) in self.0 {
            for (subject, rounds) in &subjects {
                report.add(format!("{name}: {subject}"), unit, rounds);
            }
            if let Some((own, baseline)) = subjects.get("ankusa").zip(subjects.get("baseline")) {
                report.figure(ratio(format!("{name}: over baseline"), own, baseline));
            }
        }
    }
}
