//! Collects the *gaps* that one core has noticed: the periods in which an event may have been missed.
//!
//! A request that is dropped at a limit has no known source, and may be from a stranger. It becomes a gap only if the
//! same address also sends verified requests. To find that out, the core keeps the addresses of dropped requests and
//! those of verified requests.
//!
//! Runs on the request's core, where a lock is not needed. `ankusa_health::gaps` collects the result every second.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_runtime::gaps::{Cause, Gap, Gaps, Record};
use ankusa_runtime::names::SourceId;

/// The limit on each set of client addresses. Further clients count as strangers.
pub const CLIENTS_MAX: usize = 4096;

/// The clients of requests that were dropped at a limit, and of verified requests.
#[derive(Default)]
pub struct Clients {
    /// The clients of dropped requests, each with the time of its first one.
    pub dropped: BTreeMap<IpAddr, u64>,
    /// The clients of verified requests. They are collected only while the node has dropped requests.
    pub verified: BTreeSet<IpAddr>,
}

/// The gaps that one core has noticed and not yet passed to the node's record.
#[derive(Default)]
pub struct CoreGaps {
    pub(super) node: Arc<Gaps>,
    new: RefCell<Record>,
    /// The addresses from which the collector learns whether a dropped request came from a provider.
    pub clients: RefCell<Clients>,
}

impl CoreGaps {
    /// Creates an empty collection, which [`CoreGaps::flush`] moves into `node`.
    pub fn of(node: &Arc<Gaps>) -> CoreGaps {
        CoreGaps {
            node: Arc::clone(node),
            ..CoreGaps::default()
        }
    }

    pub(super) fn add(&self, source: &SourceId, gap: Gap) {
        self.new.borrow_mut().add(Some(source.as_deref()), gap);
    }

    pub(super) fn dropped(&self, client: IpAddr, is_client_verified: bool, now_ms: u64) {
        if is_client_verified {
            return self
                .new
                .borrow_mut()
                .add(None, Gap::of_request(Cause::Dropped, now_ms));
        }
        let dropped = &mut self.clients.borrow_mut().dropped;
        if dropped.len() < CLIENTS_MAX {
            dropped.entry(client.to_canonical()).or_insert(now_ms);
        }
        self.node.has_drops.store(true, Relaxed);
    }

    #[inline]
    pub(super) fn verified(&self, client: IpAddr) {
        if self.node.has_drops.load(Relaxed) {
            let verified = &mut self.clients.borrow_mut().verified;
            if verified.len() < CLIENTS_MAX {
                verified.insert(client.to_canonical());
            }
        }
    }

    /// Moves the new gaps into the node's record.
    pub fn flush(&self) {
        let new = self.new.take();
        if new.has_news {
            self.node.record().add_all(new);
        }
    }
}
