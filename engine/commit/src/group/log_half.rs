//! The interface between a shard's group commit and the intake log.
//!
//! A hook's commit has two *halves*: the write to the WAL, and the publish to the log. The commit task passes
//! records in and polls for their results. The implementation publishes the records, carries those with a missing
//! half, and computes the watermark and the offset. Runs on the shard's core.

use std::task::{Context, Poll};

use ankusa_intake::{Class, Failure, PermanentAbout, SinksOf, write_sinks};
use ankusa_wal::{HookId, LogOffset, Record, Seq, SinkNo, State};

use super::{Carried, InFlight, LogOutcome, Open, OutageShare};
use crate::claims::{Attached, CarriedClaim};

/// The log half of a shard's commit in `dual` mode.
pub trait LogHalf {
    /// Decides whether to accept a hook, before anything is written for it. `bytes` is an upper bound on its
    /// record size, and `exact` computes the exact size of its *envelope*, the encoded request that is published.
    fn admit(&self, bytes: usize, exact: &dyn Fn() -> usize) -> Result<Admitted, IntakeRefusal>;

    /// Admits a hook that the breaker has refused, to be carried without a first publish. This is for
    /// `on_intake_down: keep`.
    fn admit_to_carry(&self, bytes: usize, share: OutageShare) -> Result<Admitted, IntakeRefusal>;

    /// Reverses the admission of a hook that could not be queued.
    fn unadmit(&self, bytes: usize, admitted: Admitted);

    /// Gives back to the limits of `intake.pending` what admitted hooks have used, once they have their result and
    /// are not carried.
    fn free(&self, records: u64, bytes: u64);

    /// Starts one publish attempt for each record. Every attempt gets a result from
    /// [`LogHalf::poll_answer`].
    ///
    /// The records total at most `bytes`. They are copied into `copied`, which may already hold a prefix of them.
    /// `incarnation` is a number that each restore of the store increases. Returns the known end of the log. None
    /// of these records can be stored below it.
    ///
    /// Each record names the sinks of its hook, so that a replacement host with an outdated configuration does not skip one.
    fn publish(
        &self,
        incarnation: u32,
        bytes: usize,
        copied: Vec<u8>,
        records: &mut dyn Iterator<Item = (Seq, &[u8])>,
        sinks: SinksOf<'_>,
    ) -> LogOffset;

    /// Polls for the next publish result.
    fn poll_answer(&self, cx: &mut Context<'_>) -> Poll<LogAnswer>;

    /// Reports that the commit task has handled a result. `in_flight` is set if a group was waiting for it.
    fn answered(&self, answer: &LogAnswer, in_flight: Option<InFlight>);

    /// Takes over a record with a missing half, to retry that half until it succeeds.
    fn carry(&self, carried: &Carried<'_>);

    /// Attaches a carried hook's claim to its record, to be promoted when both halves are complete.
    fn hold(&self, id: HookId, held: CarriedClaim) -> Attached;

    /// The watermark and offset records to write with the next group, where they have advanced.
    /// `open` gives the bounds from the groups in flight.
    fn marks(&self, state: &State, open: Open, next_seq: Seq) -> [Option<Record>; 2];
}

/// Appends the names of `sinks` to `out`, in the form that an intake record has.
pub(crate) fn name_sinks(state: &State, sinks: impl Iterator<Item = SinkNo>, out: &mut Vec<u8>) {
    let names = sinks.filter_map(|sink| state.names().get(sink));
    write_sinks(out, names.map(|name| &*name.name));
}

/// Proof that [`LogHalf::admit`] accepted a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// The hook's publish is the one test of the log that a half-open breaker allows.
    pub is_probe: bool,
}

/// The result of one publish attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogAnswer {
    /// The seq of the published hook.
    pub seq: Seq,
    /// `Ok` if the log confirmed the record.
    pub result: Result<(), Failure>,
    /// This is a confirmation of an attempt that was already reported as timed out.
    pub is_late: bool,
}

impl LogAnswer {
    pub(super) fn outcome(&self) -> LogOutcome {
        let own = Class::Permanent(PermanentAbout::Record);
        match self.result {
            Ok(()) => LogOutcome::Confirmed,
            Err(failure) => LogOutcome::Failed {
                is_own: failure.class == own,
            },
        }
    }
}

/// Why a hook was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotTaken {
    /// The commit queue or the limit of live hooks is full.
    Queue,
    /// Admission to the intake log failed. Nothing was written.
    Intake(IntakeRefusal),
}

/// Why a hook is not admitted to the intake log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntakeRefusal {
    /// The log is failing, its settings are unsafe, or another process has taken over the node ID.
    Breaker,
    /// Too many hooks lack one of their copies.
    Backlog,
    /// The hook exceeds the size limit of a record.
    RecordTooLarge,
}

impl IntakeRefusal {
    /// The reason's name in metrics.
    pub fn word(self) -> &'static str {
        match self {
            IntakeRefusal::Breaker => "breaker",
            IntakeRefusal::Backlog => "backlog",
            IntakeRefusal::RecordTooLarge => "record_too_large",
        }
    }
}
