//! The offers and leases of one pull queue. Pure: the caller supplies the time and the receipts.
//!
//! An attempt offers its message, a receive turns the offer into a lease, and the end of the lease
//! is the outcome of the attempt. Nothing is stored, so after a crash the hook is offered again.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ankusa_wal::HookId;
use bytes::Bytes;
use futures_channel::oneshot;

use crate::config::sink_types::pull::LEASE_MAX;

/// How long an offer waits after its receiver has left.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// A random number that names a lease.
pub(crate) type Receipt = u128;

#[derive(Clone)]
pub(crate) struct Offer {
    pub(crate) id: HookId,
    pub(crate) received_at_ms: u64,
    pub(crate) attempt: u32,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) body: Bytes,
}

/// How a lease has ended. If the sender is dropped instead, the attempt does not count.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum End {
    Deleted,
    Expired,
    Returned,
}

#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub(crate) enum LeaseError {
    #[error(
        "The receipt handle is not that of a current lease in this queue. Unless the message was deleted, it will be offered again."
    )]
    Unknown,
    #[error("A lease must end within 12 hours of the receive.")]
    TooLong,
}

struct Lease {
    reply: oneshot::Sender<End>,
    bytes: u64,
    since: Instant,
    until: Instant,
}

#[derive(Default)]
pub(crate) struct Leases {
    offers: VecDeque<(Offer, oneshot::Sender<End>, Instant)>,
    leases: BTreeMap<Receipt, Lease>,
    /// The messages that waiting receivers ask for.
    pub(super) wanted: usize,
    pub(super) leased_bytes: u64,
    is_closed: bool,
}

impl Leases {
    pub(crate) fn offered(&self) -> usize {
        self.offers.len()
    }

    pub(crate) fn leased(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn offer(&mut self, offer: Offer, now: Instant) -> oneshot::Receiver<End> {
        let (reply, end) = oneshot::channel();
        if !self.is_closed {
            self.offers.push_back((offer, reply, now + OFFER_TIMEOUT));
        }
        end
    }

    /// Leases the oldest offer.
    pub(super) fn lease(
        &mut self,
        receipt: Receipt,
        length: Duration,
        now: Instant,
    ) -> Option<Offer> {
        let (offer, reply, _) = self.offers.pop_front()?;
        let bytes = offer.body.len() as u64;
        self.leased_bytes += bytes;
        self.leases.insert(
            receipt,
            Lease {
                reply,
                bytes,
                since: now,
                until: now + length,
            },
        );
        Some(offer)
    }

    pub(crate) fn delete(&mut self, receipt: Receipt) -> Result<(), LeaseError> {
        self.end(receipt, End::Deleted)
    }

    /// Lets the lease end `length` from now.
    pub(crate) fn change(
        &mut self,
        receipt: Receipt,
        length: Duration,
        now: Instant,
    ) -> Result<(), LeaseError> {
        if length.is_zero() {
            return self.end(receipt, End::Returned);
        }
        let lease = self.leases.get_mut(&receipt).ok_or(LeaseError::Unknown)?;
        if now + length > lease.since + LEASE_MAX {
            return Err(LeaseError::TooLong);
        }
        lease.until = now + length;
        Ok(())
    }

    fn end(&mut self, receipt: Receipt, end: End) -> Result<(), LeaseError> {
        let lease = self.leases.remove(&receipt).ok_or(LeaseError::Unknown)?;
        self.leased_bytes -= lease.bytes;
        lease.reply.send(end).map_err(|_| LeaseError::Unknown)
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.offers.retain(|(.., until)| *until > now);
        for (_, lease) in self.leases.extract_if(.., |_, lease| lease.until <= now) {
            self.leased_bytes -= lease.bytes;
            let _ = lease.reply.send(End::Expired);
        }
    }

    /// Ends all present and future attempts without counting them.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.offers.clear();
        self.leases.clear();
        self.leased_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_delete_within_the_lease_delivers() {
        let (mut leases, start, second) =
            (Leases::default(), Instant::now(), Duration::from_secs(1));
        let offer = Offer {
            id: HookId([1; 16]),
            received_at_ms: 0,
            attempt: 1,
            key: None,
            body: Bytes::new(),
        };
        let ends = [(); 5].map(|()| leases.offer(offer.clone(), start));
        for receipt in 0..4 {
            assert!(leases.lease(receipt, second * 5, start).is_some());
        }
        let now = start + second * 4;
        assert_eq!(leases.change(1, LEASE_MAX, now), Err(LeaseError::TooLong));
        for (receipt, seconds) in [(0, 2), (2, 0), (3, 60)] {
            assert_eq!(leases.change(receipt, second * seconds, now), Ok(()));
        }
        leases.expire(now + second);
        assert_eq!((leases.offered(), leases.leased()), (0, 2));
        assert_eq!(
            [0, 0, 1, 2, 9].map(|receipt| leases.delete(receipt).is_ok()),
            [true, false, false, false, false]
        );
        leases.close();
        assert!(leases.offer(offer, now).try_recv().is_err());
        let ended = |end| Some(Some(end));
        assert_eq!(
            ends.map(|mut end| end.try_recv().ok()),
            [
                ended(End::Deleted),
                ended(End::Expired),
                ended(End::Returned),
                None,
                None
            ]
        );
    }
}
