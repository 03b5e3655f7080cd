//! Frees the names of sinks that nothing uses, so that a shard does not run out of sink numbers.
//!
//! IMPORTANT: a freed number may go to a sink of another tenant. Anything that keeps a number must either
//! count as a user here, or forget the number in [`Shard::free_sink_names`].
//!
//! A shard's records refer to a sink by a 16-bit *number*, and its table of *names* maps the numbers to sinks. A
//! number is free only when no hook, source in memory or recent history event refers to it. Runs on the shard's core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ankusa_delivery::history::Event;
use ankusa_routing::yield_if_due;
use ankusa_wal::{Disk, SinkNo};

use super::Shard;

const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The event history on disk converts the sink number of an event to its name within this time. The number of a younger
/// event must therefore not be freed.
const HISTORY_DELAY_MS: u64 = 3_000;

/// A source in memory, which may still store hooks for its sinks.
struct User {
    sinks: Box<[SinkNo]>,
    is_alive: Box<dyn Fn() -> bool>,
}

/// The users of a shard's sink numbers, other than its hooks.
#[derive(Default)]
pub(super) struct SinkUsers {
    users: RefCell<Vec<User>>,
    /// The numbers that are about to be freed. One that is requested meanwhile is taken out.
    unused: RefCell<BTreeSet<SinkNo>>,
    is_freeing: Cell<bool>,
    holds: RefCell<Vec<Weak<()>>>,
}

impl SinkUsers {
    pub(super) fn requested(&self, sink: SinkNo) {
        self.unused.borrow_mut().remove(&sink);
    }
}

/// Ends a run of [`Shard::free_sink_names`], also if it is cancelled.
struct Freeing<'a>(&'a SinkUsers);

impl Drop for Freeing<'_> {
    fn drop(&mut self) {
        self.0.unused.take();
        self.0.is_freeing.set(false);
    }
}

impl<D: Disk> Shard<D> {
    /// Keeps the names of `sinks` while `is_alive` returns true.
    pub fn keep_sink_names(&self, sinks: &[SinkNo], is_alive: impl Fn() -> bool + 'static) {
        sinks
            .iter()
            .for_each(|sink| self.sink_users.requested(*sink));
        let mut users = self.sink_users.users.borrow_mut();
        if users.len() == users.capacity() {
            users.retain(|user| (user.is_alive)());
            let alive = users.len();
            users.reserve(alive);
        }
        users.push(User {
            sinks: sinks.into(),
            is_alive: Box::new(is_alive),
        });
    }

    /// Keeps every name that is in use now until the result is dropped. For work that looks up numbers and
    /// stores its hooks a moment later.
    pub fn hold_sink_names(&self) -> Rc<()> {
        let (hold, mut holds) = (Rc::new(()), self.sink_users.holds.borrow_mut());
        holds.retain(|other| other.strong_count() > 0);
        holds.push(Rc::downgrade(&hold));
        hold
    }

    /// Frees up to `count` names that are not in `kept` and have no user and no hook. Their numbers are
    /// reusable after [`Shard::reuse_sink_numbers`]. Frees none if the store cannot write.
    pub async fn free_sink_names(&self, count: usize, kept: Vec<SinkNo>) {
        let (users, host) = (&self.sink_users, &*self.listener.host);
        if users.is_freeing.replace(true) {
            return;
        }
        let _freeing = Freeing(users);
        users.unused.replace(self.sinks_without_user(kept));
        let (holds, end_us) = (
            users.holds.borrow().clone(),
            host.mono_us() + WAIT_TIMEOUT.as_micros() as u64,
        );
        while holds.iter().any(|hold| hold.strong_count() > 0) {
            if host.mono_us() > end_us {
                return;
            }
            host.sleep(POLL_INTERVAL).await;
        }
        // After this flush, the names are durable, and each hook of a finished request is either in the store or still
        // waiting for its copy in the WAL or the intake log. The sinks of the waiting hooks are marked as used below.
        if !self.commit.flush(WAIT_TIMEOUT).await {
            return;
        }
        for sink in self.log().iter().flat_map(|log| log.pending_sinks()) {
            users.requested(sink);
        }
        let recent_ms = host.wall_ms().saturating_sub(HISTORY_DELAY_MS);
        self.each_event(|event| {
            if event.at_ms >= recent_ms {
                users.requested(event.sink);
            }
        })
        .await;
        let (mut freed, next) = (0, || users.unused.borrow_mut().pop_first());
        while freed < count
            && let Some(sink) = next()
        {
            let has_rows = self.store.state().has_rows(sink);
            if !has_rows && self.dispatch.forget_sink(sink) {
                self.store.state_mut().free_name(sink);
                freed += 1;
            }
            yield_if_due(host).await;
        }
        tracing::info!(shard = %self.id, names = freed, "freed unused sink names");
    }

    /// Takes the checkpoints after which the numbers of freed names can be assigned again.
    pub async fn reuse_sink_numbers(&self) {
        // The history in memory identifies sinks by number, so it must forget the hooks whose events have a freed
        // number. Otherwise it would show them under the next sink that gets the number. The history on disk has the
        // names, and is not affected.
        let forget_events = async {
            let mut hooks = BTreeSet::new();
            self.each_event(|event| {
                if self.store.state().names().get(event.sink).is_none() {
                    hooks.insert(event.id);
                }
            })
            .await;
            if !hooks.is_empty() {
                self.dispatch
                    .history()
                    .borrow_mut()
                    .forget(&Vec::from_iter(hooks));
            }
        };
        if let Err(error) = self.store.reuse_sink_numbers(forget_events).await {
            tracing::warn!(shard = %self.id, %error, "checkpoint after freeing sink names failed");
        }
    }

    fn sinks_without_user(&self, kept: Vec<SinkNo>) -> BTreeSet<SinkNo> {
        let users = self.sink_users.users.borrow();
        let alive = users.iter().filter(|user| (user.is_alive)());
        let mut is_used = vec![false; 1 << u16::BITS];
        // History events without a sink have the number 0.
        for sink in alive
            .flat_map(|user| &user.sinks)
            .chain(&kept)
            .chain(&[SinkNo(0)])
        {
            is_used[usize::from(sink.0)] = true;
        }
        let state = self.store.state();
        let named = state.names().iter().map(|name| name.sink);
        named
            .filter(|sink| !is_used[usize::from(sink.0)] && !state.has_rows(*sink))
            .collect()
    }

    /// Visits the events of the history in memory.
    async fn each_event(&self, mut visit: impl FnMut(&Event)) {
        let chunks = self.dispatch.history().borrow().snapshot();
        for chunk in chunks.iter().flatten() {
            chunk.entries().for_each(|entry| visit(entry.event));
            yield_if_due(&*self.listener.host).await;
        }
    }
}
