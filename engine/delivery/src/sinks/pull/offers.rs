//! The messages that the cores have read for the waiting receivers of one queue. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ankusa_wal::{HookId, Seq, ShardId};
use bytes::Bytes;
use futures_channel::oneshot;

use crate::dispatch::queue::lease::Grant;

/// How long an offer waits after its receiver has left.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Offer {
    pub shard: ShardId,
    pub seq: Seq,
    pub id: HookId,
    /// Whether a replay has stored this copy of the hook.
    pub is_replayed: bool,
    pub received_at_ms: u64,
    pub attempt: u32,
    pub key: Option<Vec<u8>>,
    pub body: Bytes,
}

#[derive(Default)]
pub struct Offers {
    waiting: VecDeque<(Offer, oneshot::Sender<Grant>, Instant)>,
    /// The messages that waiting receivers ask for.
    pub(super) wanted: usize,
    is_closed: bool,
}

impl Offers {
    pub(super) fn count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn add(&mut self, offer: Offer, now: Instant) -> oneshot::Receiver<Grant> {
        let (reply, grant) = oneshot::channel();
        if !self.is_closed {
            self.waiting.push_back((offer, reply, now + OFFER_TIMEOUT));
        }
        grant
    }

    /// Leases the oldest offer.
    pub(super) fn take(&mut self, grant: impl FnOnce() -> Grant) -> Option<Offer> {
        let (offer, reply, _) = self.waiting.pop_front()?;
        reply.send(grant()).ok().map(|()| offer)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.waiting.retain(|(.., until)| *until > now);
    }

    /// Withdraws all present and future offers.
    pub fn close(&mut self) {
        self.is_closed = true;
        self.waiting.clear();
    }
}
