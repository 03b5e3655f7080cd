//! Counts acknowledged, duplicate and refused requests for `ankusa report`.
//!
//! The WAL has no record of a duplicate or a refusal, so the pipeline adds them to the hourly counts of its shard. The
//! numbers of the counters are stored and must not change. Those below `tally::CALLER` belong to the store. Runs on the
//! request's core.

use ankusa_wal::Disk;
use ankusa_wal::state::tally;
use ankusa_wal::state::tally::Owner;

use super::Ingest;
use crate::ingest::item::IngestItem;
use crate::ingest::sources::Source;

/// Hooks whose commit was confirmed. The store counts the same hooks independently.
pub const ACKNOWLEDGED: u8 = tally::CALLER;
/// Hooks that were not stored, because a committed hook had their dedupe key.
pub const DUPLICATES: u8 = tally::CALLER + 1;
/// Refused requests to a known source. [`Sender`] divides them further.
pub const REFUSED: u8 = tally::CALLER + 2;
/// A bit for each minute of the hour in which a verified request was refused. The node does not write this counter. A
/// store can still have values that release 0.7.0 wrote, and the report shows those minutes as gaps.
pub const REFUSAL_MINUTES: u8 = tally::CALLER + 7;
/// The refused requests that were *stray*: they had nothing that their source expects in a hook, so no signature or
/// credential, no dedupe key and no event type.
pub const REFUSED_STRAY: u8 = tally::CALLER + 8;
/// The refused requests that `on_intake_down: keep` has stored nevertheless.
pub const REFUSED_KEPT: u8 = tally::CALLER + 9;
/// The stray requests that have expired in quarantine.
pub const EXPIRED_STRAY: u8 = tally::CALLER + 10;
/// The time that one bit of [`REFUSAL_MINUTES`] stands for.
pub const MINUTE_MS: u64 = 60_000;

/// What is known about the sender of a refused request. Each value but `Unchecked` is the number of a stored counter,
/// which is incremented together with `REFUSED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Sender {
    /// The request has passed verification, and was refused for another reason.
    Verified = tally::CALLER + 4,
    /// The request has not passed verification, and may be from the provider or from a stranger.
    Unverified = tally::CALLER + 5,
    /// The request lacks the signature that the provider always sends.
    Unsigned = tally::CALLER + 6,
    /// The node could not verify the request. It has no counter, so the report does not know whether an
    /// event was missed.
    Unchecked = u8::MAX,
}

/// A request that ended before its source was known. Each value is a stored counter of the shard.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Unverified {
    /// The HTTP server dropped it at a limit on connections or memory, or its handshake expired. A handshake is the
    /// PROXY protocol header or the TLS handshake before the first request.
    Dropped = 48,
    /// Its handshake has failed for another reason than a limit of the server.
    FailedHandshake = 49,
    /// A dropped request whose client had recently sent a verified one.
    DroppedOfVerifiedClient = 50,
}

impl<D: Disk> Ingest<D> {
    pub(super) fn count_acknowledged(&self, item: &IngestItem) {
        self.count_for_report(&item.source, tally::hour_of(item.id), ACKNOWLEDGED);
    }

    pub(super) fn count_duplicate(&self, source: &Source, id: ankusa_wal::HookId) {
        self.count_for_report(source, tally::hour_of(id), DUPLICATES);
    }

    pub(super) fn count_for_report(&self, source: &Source, hour: u32, counter: u8) {
        // The store can find a source faster by the number of one of its sinks than by its name. That shortcut is used
        // only for an acknowledged hook, because sink numbers are reused, and only a hook that was just stored proves
        // that the number still belongs to this source.
        let owner = match source.sinks.first() {
            Some(sink) if counter == ACKNOWLEDGED => Owner::SourceOf(*sink),
            _ => Owner::Source(&source.tenant, &source.name),
        };
        if let Some(commit) = self.commit.wal() {
            tally::add(&mut commit.store().state_mut(), owner, hour, counter);
        }
    }
}
