//! The queue of a pull sink, where the attempts of the cores meet the receivers of the pull port.
//! It holds only the messages that a receiver has asked for; the backlog stays in the store.

mod clock;
mod leases;
mod share;
mod usage;

pub(crate) use clock::Clock;
pub(crate) use leases::{LeaseError, Leases, Offer, Receipt};
pub(crate) use usage::{Activity, idle_time};

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_lite::future::or;
use futures_util::FutureExt;
use tokio::sync::Notify;

use self::leases::End;
use self::share::Share;
use self::usage::Usage;
use crate::delivery::dispatch::{Cause, Demand, Outcome, Report};
use crate::platform::system::lock;

/// How long a receive waits for more messages after the first.
const FILL_TIME: Duration = Duration::from_millis(1);
/// How long a short poll waits for the cores to read hooks that are due.
const READ_TIME: Duration = Duration::from_millis(100);

/// Tenant, source and sink.
pub(crate) type QueueName = [String; 3];

/// The queues of a node. A queue exists while a core or a request uses it.
#[derive(Default)]
pub(crate) struct Queues {
    pub(crate) clock: Clock,
    by_name: Mutex<BTreeMap<QueueName, Weak<Queue>>>,
    share: Arc<Mutex<Share>>,
}

impl Queues {
    /// Sets the node's limits on deliveries in flight.
    pub(crate) fn set_limits(&self, count: u64, bytes: u64) {
        lock(&self.share).limits = [count, bytes];
    }

    pub(crate) fn get(&self, name: QueueName) -> Arc<Queue> {
        let mut all = lock(&self.by_name);
        super::registry::shared(all.entry(name.clone()).or_default(), || {
            Queue::new(name, Arc::clone(&self.share), self.clock.clone())
        })
    }

    pub(crate) fn all(&self) -> Vec<Arc<Queue>> {
        let mut all = lock(&self.by_name);
        all.retain(|_, queue| queue.strong_count() > 0);
        all.values().filter_map(Weak::upgrade).collect()
    }
}

pub(crate) struct Queue {
    pub(crate) name: QueueName,
    clock: Clock,
    pub(crate) demand: Arc<Demand>,
    pub(crate) usage: Mutex<Usage>,
    leases: Mutex<Leases>,
    offered: Notify,
    share: Arc<Mutex<Share>>,
}

/// Withdraws the request of a receiver, also if its connection closes.
struct Wanted<'a>(&'a Queue, usize);

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.0.update(|leases| leases.wanted -= self.1);
    }
}

impl Queue {
    fn new(name: QueueName, share: Arc<Mutex<Share>>, clock: Clock) -> Queue {
        Queue {
            name,
            demand: Arc::default(),
            usage: Mutex::new(Usage::new(clock.now())),
            clock,
            leases: Mutex::default(),
            offered: Notify::new(),
            share,
        }
    }

    /// Applies `change`, and tells the schedulers and the receivers.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Leases) -> T) -> T {
        let mut leases = lock(&self.leases);
        let held = |leases: &Leases| [leases.leased() as u64, leases.leased_bytes];
        let (before, result, after) = (held(&leases), change(&mut leases), held(&leases));
        if before != after {
            lock(&self.share).change(&self.name[0], before, after);
        }
        self.demand
            .set_limit((leases.leased() + leases.wanted) as u32);
        if leases.offered() > 0 {
            self.offered.notify_one();
        }
        result
    }

    /// Ends the offers and leases whose time has passed.
    pub(crate) fn sweep(&self, now: Instant) {
        let is_in_use = self.update(|leases| {
            leases.expire(now);
            leases.leased() + leases.wanted > 0
        });
        if is_in_use {
            lock(&self.usage).note_use(now);
        }
    }

    /// Makes one attempt, which lasts until the end of the lease. Runs on a shard core.
    pub(super) async fn attempt(&self, offer: Offer, report: &mut Report) -> Outcome {
        let error = match self
            .update(|leases| leases.offer(offer, self.clock.now()))
            .await
        {
            Ok(End::Deleted) => return Outcome::Delivered,
            Ok(End::Expired) => "the lease expired before the consumer deleted the message",
            Ok(End::Returned) => "the consumer ended the lease without deleting the message",
            Err(_) => {
                return Outcome::NotMade {
                    cause: Cause::Busy,
                    again_ms: 1,
                };
            }
        };
        report.error = Some(error.into());
        Outcome::retry(Cause::Timeout)
    }

    /// Leases up to `count` messages, and waits up to `wait` for the first. The result can be empty
    /// sooner, if another receiver was faster. Runs on the thread of the pull port.
    ///
    /// # Cancel safety
    /// A dropped call has leased nothing.
    pub(crate) async fn receive(
        &self,
        count: usize,
        lease: Duration,
        wait: Duration,
    ) -> Vec<(Receipt, Offer)> {
        let (now, offered) = (self.clock.now(), || lock(&self.leases).offered());
        lock(&self.usage).note_use(now);
        let has_room = || lock(&self.share).has_room(&self.name[0]);
        if !has_room() {
            let ([tenant, source, sink], interval) = (&self.name, Duration::from_secs(60));
            crate::log_limited!(
                warn,
                interval,
                tenant,
                source,
                sink,
                "a consumer waits, because leases hold their share of dispatch.max_inflight or max_inflight_bytes"
            );
            self.clock.sleep(wait).await;
            return Vec::new();
        }
        let wait = if self.demand.may_have_rows() {
            wait.max(READ_TIME)
        } else {
            wait
        };
        if wait.is_zero() && offered() == 0 {
            return Vec::new();
        }
        self.update(|leases| leases.wanted += count);
        let (mut wanted, mut until) = (Wanted(self, count), now + wait);
        while offered() < count {
            if offered() > 0 {
                until = until.min(self.clock.now() + FILL_TIME);
            }
            let timeout = self.clock.sleep(self.clock.system().until(until));
            if or(
                self.offered.notified().map(|()| false),
                timeout.map(|()| true),
            )
            .await
            {
                break;
            }
        }
        let mut receipts = vec![[0; 16]; if has_room() { count } else { 0 }];
        self.clock.system().fill_random(receipts.as_flattened_mut());
        let (receipts, now) = (
            receipts.into_iter().map(Receipt::from_le_bytes),
            self.clock.now(),
        );
        let leased = self.update(|leases| {
            leases.wanted -= std::mem::take(&mut wanted.1);
            Vec::from_iter(
                receipts.map_while(|receipt| Some((receipt, leases.lease(receipt, lease, now)?))),
            )
        });
        if leased.is_empty() {
            self.demand.found_no_rows();
        }
        leased
    }
}
