//! The queue of a pull sink, where the attempts of the cores meet the receivers of the pull port.
//! It holds only the messages that a receiver has asked for; the backlog stays in the store.

mod clock;
mod offers;
mod request;
mod usage;

pub use clock::Clock;
pub use offers::{Offer, Offers};
pub use request::{CONTENT_TYPE, signed};
pub use usage::{Activity, idle_time};

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use ankusa_ring::lock;
use ankusa_runtime::names::SinkId;
use futures_lite::future::or;
use futures_util::FutureExt;
use tokio::sync::Notify;

use self::usage::Usage;
use crate::dispatch::queue::lease::{Grant, Summary};
use crate::dispatch::{AttemptCause, AttemptOutcome, Demand, Report};

/// How long a receive waits for more messages after the first.
const FILL_TIME: Duration = Duration::from_millis(1);
/// How long a short poll waits for the cores to read hooks that are due.
const READ_TIME: Duration = Duration::from_millis(100);

/// The queues of a node. A queue exists while a core or a request uses it.
#[derive(Default)]
pub struct Queues {
    pub clock: Clock,
    by_name: Mutex<BTreeMap<SinkId, Weak<Queue>>>,
}

impl Queues {
    pub fn get(&self, name: SinkId) -> Arc<Queue> {
        let mut all = lock(&self.by_name);
        super::registry::shared(all.entry(name.clone()).or_default(), || {
            Queue::new(name, self.clock.clone())
        })
    }

    pub fn all(&self) -> Vec<Arc<Queue>> {
        let mut all = lock(&self.by_name);
        all.retain(|_, queue| queue.strong_count() > 0);
        all.values().filter_map(Weak::upgrade).collect()
    }
}

pub struct Queue {
    pub name: SinkId,
    clock: Clock,
    pub demand: Arc<Demand>,
    pub usage: Mutex<Usage>,
    offers: Mutex<Offers>,
    offered: Notify,
}

/// Withdraws the request of a receiver, also if its connection closes.
struct Wanted<'a>(&'a Queue, usize);

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.0.update(|offers| offers.wanted -= self.1);
    }
}

impl Queue {
    fn new(name: SinkId, clock: Clock) -> Queue {
        Queue {
            name,
            demand: Arc::default(),
            usage: Mutex::new(Usage::new(clock.now())),
            clock,
            offers: Mutex::default(),
            offered: Notify::new(),
        }
    }

    /// Applies `change`, and tells the schedulers and the receivers.
    pub fn update<T>(&self, change: impl FnOnce(&mut Offers) -> T) -> T {
        let mut offers = lock(&self.offers);
        let result = change(&mut offers);
        self.demand.set_limit(offers.wanted as u32);
        if offers.count() > 0 {
            self.offered.notify_one();
        }
        result
    }

    /// Ends the offers whose time has passed.
    pub fn sweep(&self, now: Instant) {
        let wanted = self.update(|offers| {
            offers.expire(now);
            offers.wanted
        });
        if wanted + self.demand.leased() > 0 {
            lock(&self.usage).note_use(now);
        }
    }

    /// Offers a message. If a consumer receives it, `report` has the lease. Runs on a shard core.
    pub(super) async fn attempt(&self, offer: Offer, report: &mut Report) -> AttemptOutcome {
        report.lease = self
            .update(|offers| offers.add(offer, self.clock.now()))
            .await
            .ok();
        AttemptOutcome::NotMade {
            cause: AttemptCause::Busy,
            again_ms: 1,
        }
    }

    /// Leases up to `count` messages, and waits up to `wait` for the first. The result can be empty
    /// sooner, if another receiver was faster. Runs on the thread of the pull port.
    ///
    /// # Cancel safety
    /// A dropped call has leased nothing.
    pub async fn receive(
        &self,
        count: usize,
        lease: Duration,
        wait: Duration,
        leases_max: usize,
    ) -> Vec<Offer> {
        let (now, offered) = (self.clock.now(), || lock(&self.offers).count());
        let room = || leases_max.saturating_sub(self.demand.received.count());
        let count = count.min(room());
        lock(&self.usage).note_receive(now, count == 0);
        if count == 0 {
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
        self.update(|offers| offers.wanted += count);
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
        let grant = || Grant {
            length_ms: lease.as_millis() as u64,
            token: self.demand.received.token(),
            summary: Summary::default(),
        };
        let leased = self.update(|offers| {
            offers.wanted -= std::mem::take(&mut wanted.1);
            Vec::from_iter((0..count.min(room())).filter_map(|_| offers.take(grant)))
        });
        if leased.is_empty() {
            self.demand.found_no_rows();
        }
        leased
    }
}
