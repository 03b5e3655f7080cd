//! Decides whether a batch is split or stays whole. A *batch* is a request that `split` can divide into *elements*,
//! each of which becomes a hook. Requests, releases from quarantine and resends all pass through here.
//!
//! A batch stays whole if the node could never store one of its elements, or all of them together. A *large batch* has
//! more than 10,000 elements, or expands to more than 100 times its size. Its elements take seconds and much room, so
//! it also stays whole if the memory, the store or the tenant's quota is short at this moment. A large batch that
//! arrives in a request also stays whole if splitting it might miss the request's deadline, because the sender would
//! then only send it again.
//!
//! A node splits one large batch at a time, and that batch has the *turn*. Two batches therefore cannot count on the
//! same free room, and the other cores keep serving. A large batch takes no part of `BatchMemory`, the core's budget
//! for decompressing ordinary batches, so none of those waits for it.
//!
//! Runs on the core that has the batch.

use std::sync::Arc;
use std::time::Duration;

use ankusa_config::split::Split;
use ankusa_limits::budget::{Amount, Lease};
use ankusa_ring::lock;
use ankusa_routing::dedupe::is_gzip;
use ankusa_routing::{Piece, Shortage, SplitError, SplitLimits};
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_wal::{Disk, Verification, planted};
use bytes::Bytes;
use futures_lite::FutureExt as _;

use super::room::{Room, fits};
use crate::ingest::pipeline::Ingest;
use crate::ingest::pipeline::accept::NotStored;
use crate::ingest::sources::Source;

/// How often a waiting batch asks for the turn. Polling needs no message between cores.
const TURN_INTERVAL: Duration = Duration::from_millis(5);

/// Where a batch comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::ingest) enum Origin {
    /// A request whose sender waits for the response.
    Request {
        started_us: u64,
        is_kept_in_outage: bool,
    },
    Quarantine,
    /// A replay or a resend of a batch that was stored whole. Its elements are not written to the intake log.
    Resend,
}

/// A batch that is not split yet.
pub(in crate::ingest) struct Whole<'a> {
    pub(in crate::ingest) origin: Origin,
    pub(in crate::ingest) source: &'a Source,
    pub(in crate::ingest) rule: &'a Split,
    pub(in crate::ingest) verification: Verification,
    pub(in crate::ingest) content_encoding: Option<&'a [u8]>,
    pub(in crate::ingest) method: &'a [u8],
    /// The path and the query, without the source's credential.
    pub(in crate::ingest) target: &'a [u8],
    pub(in crate::ingest) body: &'a Bytes,
    /// The size of the headers that each element gets.
    pub(in crate::ingest) head_bytes: usize,
}

/// The elements of a batch that has passed every check.
pub(in crate::ingest) struct Divided {
    /// The body of each element. If the last one has a `flaw`, it holds the invalid lines.
    pub(in crate::ingest) pieces: Vec<Piece>,
    /// The number of hooks, and their approximate size.
    pub(super) size: Amount,
    pub(in crate::ingest) hold: Hold,
}

/// What a batch must keep until its elements are committed.
pub(in crate::ingest) enum Hold {
    Ordinary { _memory: ankusa_routing::Reserved },
    Large { _turn: Lease, _body: Lease },
}

pub(in crate::ingest) enum NotDivided {
    /// The batch is to be stored, or sent, as one hook.
    Whole(SplitError),
    /// The request has this result instead.
    Answered(NotStored),
}

impl<E: Into<SplitError>> From<E> for NotDivided {
    fn from(error: E) -> NotDivided {
        NotDivided::Whole(error.into())
    }
}

impl<D: Disk> Ingest<D> {
    /// Splits a batch, and checks that its elements can be stored. Calls `on_large` before a large batch asks for the
    /// turn.
    pub(in crate::ingest) async fn divide(
        &self,
        whole: &Whole<'_>,
        on_large: impl AsyncFnOnce() -> Result<(), NotDivided>,
    ) -> Result<Divided, NotDivided> {
        if whole.verification == Verification::Flagged {
            return Err(SplitError::Flagged.into());
        }
        let body_bytes_max = self.body_bytes_max(whole.source);
        let ordinary = SplitLimits::REQUEST.of_request(body_bytes_max, whole.content_encoding);
        let large = match whole.origin {
            Origin::Resend => {
                SplitLimits::REPLAY.of_request(body_bytes_max, whole.content_encoding)
            }
            _ => ordinary.for_large_batch(
                whole
                    .source
                    .routing()
                    .is_some_and(|own| own.group_by.is_some()),
            ),
        };
        let room = self.services.batch_room.as_ref();
        let split = self.split_ordinary(whole, ordinary);
        let divided = match (split.or(self.refuse_when_late(whole)).await, room) {
            (Err(NotDivided::Whole(error)), Some(room))
                if ordinary.is_stricter_than(large, &error) =>
            {
                on_large().await?;
                // Boxed, so that its state does not enlarge the future of every other batch.
                Box::pin(self.split_large(whole, room, large)).await?
            }
            (divided, _) => divided?,
        };
        if let Some(room) = room {
            room.check_elements(&divided.pieces, whole.origin != Origin::Resend)?;
            self.check_room(whole, room, &divided)?;
        }
        Ok(divided)
    }

    async fn split_ordinary(
        &self,
        whole: &Whole<'_>,
        limits: SplitLimits,
    ) -> Result<Divided, NotDivided> {
        let memory = &self.services.batch_memory;
        let pause = || ankusa_routing::yield_if_due(&*self.host);
        let (pieces, _memory) =
            match ankusa_routing::split_within(memory, whole.rule, whole.body, limits, pause).await
            {
                Err(SplitError::Empty | SplitError::NoLine)
                    if !crate::ingest::element::has_event_in_head(
                        whole.source,
                        whole.method,
                        whole.target,
                    ) =>
                {
                    (Vec::new(), None)
                }
                found => found?,
            };
        Ok(measured(whole, pieces, limits, Hold::Ordinary { _memory })?)
    }

    /// Completes at the deadline of a request whose body is gzip, because it may have to wait for memory to decompress.
    /// Never completes otherwise.
    async fn refuse_when_late(&self, whole: &Whole<'_>) -> Result<Divided, NotDivided> {
        let (Origin::Request { started_us, .. }, true) = (whole.origin, is_gzip(whole.body)) else {
            return std::future::pending().await;
        };
        let waited = Duration::from_micros(self.host.mono_us().saturating_sub(started_us));
        let left = self.services.request_deadline.saturating_sub(waited);
        self.host.sleep(left).await;
        Err(NotDivided::Answered(NotStored::Unavailable(
            Outcome::Overload,
        )))
    }

    /// Waits for the node's turn, and splits the batch within the free memory.
    async fn split_large(
        &self,
        whole: &Whole<'_>,
        room: &Room,
        limits: SplitLimits,
    ) -> Result<Divided, SplitError> {
        let shared = &room.shared;
        let mut _body = Lease::new(Arc::clone(&shared.bodies));
        let size = Amount::new(1, whole.body.len() as u64);
        // A waiting request keeps its body in the HTTP server's limited memory, so the total size of such bodies is
        // limited. Batches of other origins do not use that memory.
        if matches!(whole.origin, Origin::Request { .. })
            && !(fits(&shared.bodies, size) && _body.take(size))
        {
            return Err(Shortage::Queue.into());
        }
        let mut _turn = Lease::new(Arc::clone(&shared.turn));
        while !_turn.take(Amount::new(1, 0)) {
            if self.left_us(whole.origin) == Some(0) {
                return Err(Shortage::Time.into());
            }
            self.host.sleep(TURN_INTERVAL).await;
        }
        let lowered = limits.within_memory(room.free_memory_bytes());
        let pause = || ankusa_routing::yield_if_due(&*self.host);
        let pieces = match ankusa_routing::split(whole.rule, whole.body, lowered, pause).await {
            Err(error) if lowered.is_stricter_than(limits, &error) => Err(Shortage::Memory.into()),
            result => result,
        }?;
        measured(whole, pieces, limits, Hold::Large { _turn, _body })
    }

    fn check_room(
        &self,
        whole: &Whole<'_>,
        room: &Room,
        divided: &Divided,
    ) -> Result<(), Shortage> {
        let size = divided.size;
        if matches!(divided.hold, Hold::Ordinary { .. }) {
            // An ordinary batch stays whole only if even an empty store could not hold its elements. If the store or
            // the quota is merely full now, the batch is refused later like any hook, and its sender retries.
            return room
                .can_ever_hold(size)
                .then_some(())
                .ok_or(Shortage::Store);
        }
        if planted!(LargeBatchIgnoresRoom) {
            return Ok(());
        }
        if !room.has_reserve_beside(size) {
            return Err(Shortage::Store);
        }
        // An ordinary batch may exceed its tenant's quota. A large one must not, because the tenant's next requests
        // would be refused until most of it is delivered.
        let limiter = self.services.limiter.as_ref();
        let backlog = limiter.and_then(|limiter| limiter.backlog(whole.source));
        if backlog.is_some_and(|backlog| !fits(backlog.budget(), size)) {
            return Err(Shortage::Quota);
        }
        if let Origin::Request {
            is_kept_in_outage: true,
            ..
        } = whole.origin
            && !room.can_keep(size)
        {
            return Err(Shortage::Pending);
        }
        let needed_us = lock(&room.shared.estimate).time_us(size, self.host.mono_us());
        match self.left_us(whole.origin) {
            Some(left_us) if left_us < needed_us => Err(Shortage::Time),
            _ => Ok(()),
        }
    }

    /// How long a request may spend waiting for the turn and being split: half of its deadline. The other half
    /// covers a wrong estimate.
    pub(super) fn allowed_us(&self) -> u64 {
        self.services.request_deadline.as_micros() as u64 / 2
    }

    /// How much of `allowed_us` is left. `None` unless the batch is a request, because only a request has a
    /// deadline.
    pub(super) fn left_us(&self, origin: Origin) -> Option<u64> {
        let Origin::Request { started_us, .. } = origin else {
            return None;
        };
        Some((started_us + self.allowed_us()).saturating_sub(self.host.mono_us()))
    }

    /// The body limit of the source and its tenant.
    fn body_bytes_max(&self, source: &Source) -> u64 {
        let of_source = source
            .endpoint
            .body_bytes_max(self.limits.get().body_bytes_max);
        let of_tenant = self
            .services
            .limiter
            .as_ref()
            .and_then(|own| own.body_bytes_max(source));
        of_source.min(of_tenant.unwrap_or(u64::MAX))
    }
}

/// Adds up the number and the size of the elements. Fails if their headers together would exceed their limit.
fn measured(
    whole: &Whole<'_>,
    pieces: Vec<Piece>,
    limits: SplitLimits,
    hold: Hold,
) -> Result<Divided, SplitError> {
    let head_bytes = whole.head_bytes.saturating_mul(pieces.len());
    if head_bytes > limits.head_bytes {
        return Err(SplitError::LargeHead);
    }
    let own_bytes = pieces
        .iter()
        .map(|piece| piece.body.len() + piece.context.len());
    let bytes = head_bytes + own_bytes.sum::<usize>();
    Ok(Divided {
        size: Amount::new(pieces.len() as u64, bytes as u64),
        pieces,
        hold,
    })
}
