//! Tries more and more cores until one number holds the target, or more would not help. No I/O.

use super::measurement::{Measurement, Target};
use super::verdict::{Doubt, Verdict, judge};

/// If no core was this busy, more cores would not remove the cause of a miss.
const BUSY_FOR_MORE_CORES: f64 = 0.5;

/// The last measurement of one number of cores.
pub(super) struct Trial {
    pub(super) measured: Measurement,
    pub(super) verdict: Verdict,
}

pub(super) struct Search {
    pub(super) target: Target,
    /// At least one, by number of cores.
    pub(super) trials: Vec<Trial>,
}

/// Calls `measure` with the indexes of the `choices` in turn. Without `may_give_up`, a failure never ends the search.
pub(super) fn run<E>(
    target: Target,
    choices: usize,
    may_give_up: bool,
    mut measure: impl FnMut(usize) -> Result<Measurement, E>,
) -> Result<Search, E> {
    assert!(choices > 0, "a search needs a number of cores");
    let mut trials = Vec::new();
    for index in 0..choices {
        let measured = measure(index)?;
        let verdict = judge(target, &measured);
        let trial = Trial { measured, verdict };
        let goes_on = match &trial.verdict {
            Verdict::Fail { .. } => trial.could_use_more_cores() || !may_give_up,
            // Each further core also brings another generator.
            Verdict::Unknown {
                doubt: Doubt::LoadSaturated { .. } | Doubt::GeneratorLate { .. },
                ..
            } => trial.could_use_more_cores(),
            Verdict::Pass { .. } | Verdict::Unknown { .. } => false,
        };
        trials.push(trial);
        if !goes_on {
            break;
        }
    }
    Ok(Search { target, trials })
}

impl Trial {
    pub(super) fn could_use_more_cores(&self) -> bool {
        self.measured.busiest_core() >= BUSY_FOR_MORE_CORES
    }
}

impl Search {
    /// The trial whose verdict is that of the report. A pass shows the fewest cores only if the trial before it has failed.
    pub(super) fn deciding(&self) -> &Trial {
        match &self.trials[..] {
            [
                ..,
                before @ Trial {
                    verdict: Verdict::Unknown { .. },
                    ..
                },
                Trial {
                    verdict: Verdict::Pass { .. },
                    ..
                },
            ] => before,
            [.., last] => last,
            [] => unreachable!("a search has a trial"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Outcome;
    use super::super::examples::search;

    /// The number of trials, and the outcome with its cores.
    fn result(names: &[&str], may_give_up: bool) -> (usize, Outcome, usize) {
        let search = search(names, may_give_up);
        let deciding = search.deciding();
        (
            search.trials.len(),
            (&deciding.verdict).into(),
            deciding.measured.cores,
        )
    }

    #[test]
    fn the_first_pass_ends_the_search() {
        assert_eq!(
            result(&["fail-cores", "pass", "pass"], true),
            (2, Outcome::Pass, 2)
        );
        assert_eq!(
            result(&["fail-cores", "fail-cores"], true),
            (2, Outcome::Fail, 2)
        );
    }

    #[test]
    fn idle_cores_get_no_company_unless_the_user_has_listed_it() {
        assert_eq!(
            result(&["fail-intake-log", "pass"], true),
            (1, Outcome::Fail, 1)
        );
        assert_eq!(
            result(&["fail-intake-log", "pass"], false),
            (2, Outcome::Pass, 2)
        );
    }

    #[test]
    fn a_pass_directly_after_an_unknown_does_not_show_the_fewest_cores() {
        assert_eq!(
            result(&["unknown-busy-host", "pass"], true),
            (1, Outcome::Unknown, 1)
        );
        assert_eq!(
            result(&["unknown-load-saturated", "pass"], true),
            (2, Outcome::Unknown, 1)
        );
        assert_eq!(
            result(&["unknown-load-saturated", "fail-cores", "pass"], true),
            (3, Outcome::Pass, 3)
        );
    }
}
