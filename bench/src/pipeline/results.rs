//! Collects values round by round, and reports them beside those of the baseline.

use std::collections::BTreeMap;

use super::ratio;
use super::rig::{BASELINE, OWN};
use crate::report::Report;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Quantity {
    name: String,
    unit: &'static str,
}

/// The value of each round, by quantity and subject.
#[derive(Default)]
pub(super) struct Results(BTreeMap<Quantity, BTreeMap<String, Vec<f64>>>);

impl Results {
    pub(super) fn add(&mut self, name: &str, unit: &'static str, subject: &str, value: f64) {
        let quantity = Quantity {
            name: name.to_owned(),
            unit,
        };
        let subjects = self.0.entry(quantity).or_default();
        subjects.entry(subject.to_owned()).or_default().push(value);
    }

    /// Adds the figures of each subject. A quantity also gets a ratio, unless the baseline has a round with zero.
    pub(super) fn write(self, report: &mut Report) {
        for (Quantity { name, unit }, subjects) in self.0 {
            for (subject, rounds) in &subjects {
                report.add(format!("{name}: {subject}"), unit, rounds);
            }
            if let Some((own, baseline)) = subjects.get(OWN).zip(subjects.get(BASELINE))
                && !baseline.contains(&0.0)
            {
                report.figure(ratio(format!("{name}: over baseline"), own, baseline));
            }
        }
    }
}
