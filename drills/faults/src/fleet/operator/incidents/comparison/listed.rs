//! The intended differences from the previous release. Each quotes the changelog.

use super::counts::{Difference, Measure};
use super::scenario::Scenario;

struct Listed {
    measure: Measure,
    /// The increase that is intended in a scenario. The rest must be within the usual margin.
    increase: fn(&Scenario) -> u64,
    note: &'static str,
}

const LISTED: &[Listed] = &[];

pub(super) fn note(difference: &Difference, scenario: &Scenario) -> Option<&'static str> {
    let explains = |listed: &&Listed| {
        listed.measure == difference.measure
            && difference.is_explained_by((listed.increase)(scenario))
    };
    LISTED.iter().find(explains).map(|listed| listed.note)
}
