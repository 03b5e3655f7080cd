//! The purposes for which `power-dm` records a history, and what each must show.

use ankusa_wal::SyncMode;
use ankusa_wal::mutations::Mutation;

/// Why a history is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trial {
    /// The node has no deliberate bug, and must lose nothing.
    Real,
    /// The bug leaves out the sync of the node's mode, so hooks must be missing.
    Control(Mutation),
    /// The bug leaves out the sync of the other mode. Nothing may be missing, which shows that the run does not
    /// depend on that sync.
    OtherMode(Mutation),
}

/// The bug that leaves out the sync of `mode`, and has no effect in the other mode.
pub(super) fn missing_sync(mode: SyncMode) -> Mutation {
    match mode {
        SyncMode::Fdatasync => Mutation::SkipSync,
        SyncMode::Dsync => Mutation::SkipDsync,
    }
}

impl Trial {
    pub(super) fn other_mode(mode: SyncMode) -> Trial {
        Trial::OtherMode(missing_sync(match mode {
            SyncMode::Fdatasync => SyncMode::Dsync,
            SyncMode::Dsync => SyncMode::Fdatasync,
        }))
    }

    pub(super) fn mutation(self) -> Option<Mutation> {
        match self {
            Trial::Real => None,
            Trial::Control(mutation) | Trial::OtherMode(mutation) => Some(mutation),
        }
    }

    /// Its name in the output. The report leaves the lines with "control" out of its totals.
    pub(super) fn title(self) -> String {
        match self {
            Trial::Real => "log-writes".to_owned(),
            Trial::Control(mutation) => format!("control {}", mutation.name()),
            Trial::OtherMode(mutation) => format!("the other mode's control {}", mutation.name()),
        }
    }

    /// Whether the history shows what it must, and the words that say so.
    pub(super) fn judge(self, finding: Finding) -> (bool, &'static str) {
        match (self, finding) {
            (Trial::Control(_), Finding::Violation) => (true, "caught"),
            (Trial::Control(_), _) => (false, "not seen in this history"),
            (_, Finding::Violation) => (false, "FAILED"),
            (_, Finding::Hollow) => (false, "NOTHING PROVEN"),
            (Trial::Real, Finding::Intact) => (true, "passed"),
            (Trial::OtherMode(_), Finding::Intact) => (true, "has no effect, as expected"),
        }
    }
}

/// What the check of a history has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Every disk image has all its acked hooks.
    Intact,
    /// A disk image lacks an acked hook, or has a wrong one.
    Violation,
    /// The history has no violation, but ends before the last ack.
    Hollow,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_needs_a_violation_and_the_other_trials_a_whole_history() {
        let findings = [Finding::Intact, Finding::Violation, Finding::Hollow];
        for mode in SyncMode::ALL {
            let (control, other) = (Trial::Control(missing_sync(mode)), Trial::other_mode(mode));
            assert_ne!(control.mutation(), other.mutation());
            let holds = |trial: Trial| findings.map(|finding| trial.judge(finding).0);
            assert_eq!(holds(control), [false, true, false]);
            assert_eq!(holds(other), [true, false, false]);
            assert_eq!(holds(Trial::Real), [true, false, false]);
        }
    }
}
