//! The state that the connections of one core share: the clock, the buffers, the gauges and the table of open
//! connections. Only that core uses it, and no `RefCell` borrow outlasts a poll.
//!
//! A connection has no timer of its own. It records the deadline of its phase in its `Slot`, and the *sweep*, which
//! runs periodically, signals those that are late. The *account* enforces the limits on memory and connections, and
//! *drops* connections or requests to make room for others.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;

use super::account::{Account, Activity, Resource, ResourceGuard, ResourceUse};
use super::buffers::Buffers;
use super::clock::Clock;
use super::group::Member;
use super::head::salvage;
use super::limits::SWEEP_MS;
use super::table::Table;
use super::{Gauges, Handler, Head, Limits, Refusal, Transport};
use crate::listen::Accepted;

/// Size of the slab, the receive buffer that a core's connections share. Each read fills its front and splits
/// those bytes off. The slab is reused or freed when the last request in it is dropped.
const SLAB_BYTES: usize = 64 * 1024;
/// The next slab is started when fewer bytes than this remain.
const SLAB_LEFT_MIN: usize = 16 * 1024;
/// How long an idle connection keeps the allocation for a request's state, in case another request follows.
const EXPECTING_MS: u64 = 200;
/// How long a stopping server waits for a client to close after its last response.
const STOPPING_DRAIN_MS: u64 = 500;
/// How long a stopping server waits for the rest of a request. A slower client has to retry.
const STOPPING_RECEIVE_MS: u64 = 5_000;

pub(super) struct ServerState {
    pub(super) limits: Limits,
    pub(super) transport: Transport,
    /// This server's entry in the `ServerGroup`, through which the cores of a port hand connections to each other.
    pub(super) member: Option<Arc<Member>>,
    /// Whether a connection may stay open after a response.
    pub(super) keep_alive: Cell<bool>,
    pub(super) clock: Clock,
    pub(super) gauges: Arc<Gauges>,
    slab: RefCell<BytesMut>,
    pub(super) buffers: RefCell<Buffers>,
    /// Scratch buffer for encoding responses. Its content is valid only within one poll.
    pub(super) out: RefCell<Vec<u8>>,
    slots: RefCell<Table<Rc<Slot>>>,
    pub(super) account: Rc<Account>,
    stopping: Cell<bool>,
    /// Once the server is stopping, the deadline for receiving the rest of any request.
    pub(super) received_until_ms: Cell<u64>,
    open: Cell<usize>,
    /// The accept loop, waiting for a connection to end.
    accepting: Cell<Option<Waker>>,
    /// The task that stops the server, waiting for the last connection to end.
    stopper: Cell<Option<Waker>>,
}

/// The state of a connection, which selects its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No byte of the next request has arrived.
    Idle,
    /// The request line and the headers are arriving.
    Head,
    Body,
    /// The handler is running. This phase has no timeout.
    Handling,
    Writing,
    /// The last response is sent. Incoming data is discarded, so that closing does not reset the connection.
    Draining,
}

/// A signal from the server to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    None,
    /// The deadline of the current phase has passed.
    Expired,
    /// Close the connection if it is waiting for the client. An HTTP/2 connection sends GOAWAY first.
    Close,
    /// The account has dropped the connection or its request.
    Dropped,
}

/// One connection in the table.
pub(super) struct Slot {
    opened_ms: u64,
    phase: Cell<Phase>,
    deadline_ms: Cell<u64>,
    body_start_ms: Cell<u64>,
    body_bytes: Cell<u64>,
    signal: Cell<Signal>,
    /// While the connection is idle but keeps the allocation for a request's state: the time at which to free it.
    rest_at_ms: Cell<Option<u64>>,
    hold: Rc<ResourceUse>,
    /// The head of a request has arrived on this connection.
    pub(super) has_request: Cell<bool>,
}

impl Slot {
    #[inline]
    pub(super) fn signal(&self) -> Signal {
        match self.hold.is_dropped() {
            true => Signal::Dropped,
            false => self.signal.get(),
        }
    }

    /// Stores the waker for the next signal.
    pub(super) fn park(&self, cx: &Context<'_>) {
        self.hold.park(cx);
    }

    /// Runs `work`. Drops it and returns `None` if the connection times out or is told to close.
    pub(super) async fn until_signal<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        poll_fn(|cx| {
            if self.signal() != Signal::None {
                return Poll::Ready(None);
            }
            self.park(cx);
            work.as_mut().poll(cx).map(Some)
        })
        .await
    }

    pub(super) fn note_body_bytes(&self, n: usize) {
        self.body_bytes.set(self.body_bytes.get() + n as u64);
        self.hold.note_progress();
    }

    fn send_signal(&self, signal: Signal) {
        self.signal.set(signal);
        self.hold.wake();
    }

    fn is_late(&self, now_ms: u64, limits: &Limits) -> bool {
        if self.phase.get() == Phase::Handling || self.signal.get() == Signal::Expired {
            return false;
        }
        if now_ms >= self.deadline_ms.get() {
            return true;
        }
        let body_ms = now_ms.saturating_sub(self.body_start_ms.get());
        self.phase.get() == Phase::Body && limits.is_too_slow(self.body_bytes.get(), body_ms)
    }
}

impl ServerState {
    pub(super) fn new(
        limits: Limits,
        transport: Transport,
        handler: Rc<impl Handler>,
    ) -> ServerState {
        let gauges = Arc::<Gauges>::default();
        let totals = transport
            .group
            .as_ref()
            .map(|group| Arc::clone(&group.totals));
        let observer = Box::new(move |cause, client, is_verified| {
            handler.unserved(cause, client, is_verified)
        });
        ServerState {
            account: Account::new(
                totals.unwrap_or_default(),
                &limits,
                Arc::clone(&gauges),
                observer,
            ),
            limits,
            member: transport.group.as_ref().map(|group| group.join()),
            transport,
            keep_alive: Cell::new(true),
            clock: Clock::new(),
            gauges,
            slab: RefCell::new(BytesMut::new()),
            buffers: RefCell::default(),
            out: RefCell::new(Vec::with_capacity(4096)),
            slots: RefCell::default(),
            stopping: Cell::new(false),
            received_until_ms: Cell::new(u64::MAX),
            open: Cell::new(0),
            accepting: Cell::new(None),
            stopper: Cell::new(None),
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Returns a new connection unless it was handed to another server of the group.
    pub(super) fn assign(&self, stream: Accepted) -> Option<Accepted> {
        match (&self.transport.group, &self.member) {
            (Some(group), Some(own)) => group.assign(own, stream, self.limits.connections_max),
            _ => Some(stream),
        }
    }

    /// The client address of a request. Headers are read only if the peer is a trusted proxy.
    #[inline]
    pub(super) fn client(&self, head: &Head<'_>) -> SocketAddr {
        let trusted = &self.transport.trusted_proxies;
        match trusted.contains(head.peer().ip()) {
            true => trusted.client(head.peer(), head.headers()),
            false => head.peer(),
        }
    }

    /// Calls `read` on the shared slab and splits off the bytes received.
    pub(super) fn read_slab<E>(
        &self,
        read: impl FnOnce(&mut [u8]) -> Poll<Result<usize, E>>,
    ) -> Poll<Result<BytesMut, E>> {
        let mut slab = self.slab();
        read(&mut slab).map_ok(|n| slab.split_to(n))
    }

    /// Calls `read` on the shared slab and discards the bytes received.
    pub(super) fn read_away<E>(
        &self,
        read: impl FnOnce(&mut [u8]) -> Poll<Result<usize, E>>,
    ) -> Poll<Result<usize, E>> {
        read(&mut self.slab())
    }

    /// The slab, with at least [`SLAB_LEFT_MIN`] bytes.
    fn slab(&self) -> RefMut<'_, BytesMut> {
        let mut slab = self.slab.borrow_mut();
        if slab.len() < SLAB_LEFT_MIN {
            // Drop the old slab first. If no request still uses it, the pool can then return the same memory.
            drop(std::mem::take(&mut *slab));
            *slab = self.buffers.borrow_mut().take(SLAB_BYTES);
            slab.resize(SLAB_BYTES, 0);
        }
        slab
    }

    /// Adds a connection to the table.
    pub(super) fn open(self: &Rc<Self>, peer: IpAddr) -> Entry {
        let held = ResourceGuard::connection(&self.account, peer);
        let slot = Rc::new(Slot {
            opened_ms: self.clock.now_ms(),
            phase: Cell::new(Phase::Idle),
            deadline_ms: Cell::new(self.clock.now_ms() + self.limits.first_byte_ms),
            body_start_ms: Cell::new(0),
            body_bytes: Cell::new(0),
            signal: Cell::new(Signal::None),
            rest_at_ms: Cell::new(None),
            has_request: Cell::new(false),
            hold: Rc::clone(&held),
        });
        let at = self.slots.borrow_mut().insert(Rc::clone(&slot));
        self.open.set(self.open.get() + 1);
        self.gauges.connections_open.add(1);
        self.gauges.connections_accepted.add(1);
        Entry {
            core: Rc::clone(self),
            slot,
            at,
            held,
        }
    }

    /// Updates the clock and signals every connection whose deadline has passed. Also wakes the accept loop,
    /// because a connection that was busy may now be evictable.
    pub(super) fn sweep(&self) {
        // Limit the step of the account's clock. If a busy core was slow to come back to its connections, their clients
        // must not count as stalled.
        self.account.advance(self.clock.tick().min(2 * SWEEP_MS));
        let now_ms = self.clock.now_ms();
        self.buffers.borrow_mut().trim(now_ms);
        for slot in self.slots.borrow().values() {
            if slot.is_late(now_ms, &self.limits) {
                slot.send_signal(Signal::Expired);
            } else if slot.rest_at_ms.get().is_some_and(|at_ms| at_ms <= now_ms) {
                slot.rest_at_ms.set(None);
                slot.hold.wake();
            }
        }
        if let Some(waker) = self.accepting.take() {
            waker.wake();
        }
    }

    /// Whether a connection is still being handed over, or is younger than `age_ms` and has not had its
    /// last response.
    pub(super) fn has_new_connection(&self, age_ms: u64) -> bool {
        let is_new = |slot: &Rc<Slot>| {
            slot.phase.get() != Phase::Draining && self.clock.now_ms() < slot.opened_ms + age_ms
        };
        let assigned = self.member.as_deref().map_or(0, Member::connections);
        assigned > self.open.get() || self.slots.borrow().values().any(is_new)
    }

    /// The connections that have been open since `time_ms` or longer.
    pub(super) fn open_since(&self, time_ms: u64) -> usize {
        let slots = self.slots.borrow();
        let open = slots.values();
        open.filter(|slot| slot.opened_ms <= time_ms).count()
    }

    /// Starts shutdown: idle connections close, and no new request is started.
    pub(super) fn begin_stop(&self) {
        self.stopping.set(true);
        if let Some(member) = &self.member {
            member.leave();
        }
        self.keep_alive.set(false);
        let drained_ms = self.clock.now_ms() + STOPPING_DRAIN_MS;
        let received_ms = self.clock.now_ms() + STOPPING_RECEIVE_MS;
        self.received_until_ms.set(received_ms);
        for slot in self.slots.borrow().values() {
            match slot.phase.get() {
                Phase::Idle | Phase::Handling => slot.send_signal(Signal::Close),
                Phase::Draining => slot.deadline_ms.set(slot.deadline_ms.get().min(drained_ms)),
                Phase::Head | Phase::Body => {
                    slot.deadline_ms
                        .set(slot.deadline_ms.get().min(received_ms));
                }
                Phase::Writing => {}
            }
        }
        if let Some(waker) = self.accepting.take() {
            waker.wake();
        }
    }

    /// Ready when another connection may be opened or the server stops. Called with an accepted
    /// connection. At the limit, it closes others or waits for them.
    pub(super) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        // If the port's servers balance their connections, `Member::connections` already includes the new one.
        let with_new = self
            .member
            .as_deref()
            .map_or(self.open.get() + 1, Member::connections);
        if with_new <= self.limits.connections_max || self.stopping.get() {
            return Poll::Ready(());
        }
        self.evict();
        self.accepting.set(Some(cx.waker().clone()));
        Poll::Pending
    }

    fn evict(&self) {
        let slots = self.slots.borrow();
        let holds = slots.iter().map(|(index, slot)| (index, &slot.hold));
        for index in self.account.connections_to_close(holds) {
            let slot = slots.get(index);
            if slot.signal() == Signal::None {
                self.gauges.connections_evicted.add(1);
            }
            match slot.phase.get() {
                // A provider's next request may be in transit, and is then still served.
                Phase::Idle if slot.hold.is_verified() => slot.send_signal(Signal::Close),
                _ => slot.hold.drop_for(Resource::Connections),
            }
        }
    }

    /// Ready when no connection is open.
    pub(super) fn poll_empty(&self, cx: &Context<'_>) -> Poll<()> {
        if self.open.get() == 0 {
            return Poll::Ready(());
        }
        self.stopper.set(Some(cx.waker().clone()));
        Poll::Pending
    }

    pub(super) fn count_refusal(&self, refusal: Refusal) {
        let gauges = &self.gauges;
        match refusal {
            Refusal::Malformed(_) => gauges.refused_malformed.add(1),
            Refusal::HeadTooLarge => gauges.refused_head_too_large.add(1),
            Refusal::BodyTooLarge { .. } => gauges.refused_body_too_large.add(1),
            Refusal::Timeout => gauges.refused_timeout.add(1),
            Refusal::Overload => gauges.refused_overload.add(1),
            Refusal::BodyCut => gauges.bodies_cut.add(1),
        }
    }

    /// Calls [`Handler::unreadable`] for the request at the start of `bytes`.
    #[cold]
    pub(super) fn report_unreadable(
        &self,
        handler: &impl Handler,
        bytes: &[u8],
        peer: SocketAddr,
        refusal: Refusal,
    ) {
        // The handler learns of these two through `body_too_large` and `unserved`.
        if !matches!(refusal, Refusal::BodyTooLarge { .. } | Refusal::Overload)
            && let Some(parsed) = salvage(bytes)
        {
            let client = self.client(&Head::new(bytes, &parsed, peer));
            handler.unreadable(&Head::new(bytes, &parsed, client), refusal);
        }
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.get()
    }
}

/// A connection's entry in the table. Dropping it releases all that the connection holds.
pub(super) struct Entry {
    core: Rc<ServerState>,
    pub(super) slot: Rc<Slot>,
    at: usize,
    /// What the account has counted for this connection.
    pub(super) held: ResourceGuard,
}

impl Entry {
    pub(super) fn core(&self) -> &Rc<ServerState> {
        &self.core
    }

    pub(super) fn enter(&self, phase: Phase) {
        let limits = &self.core.limits;
        let now_ms = self.core.clock.now_ms();
        let allowed_ms = match phase {
            Phase::Idle => limits.idle_ms,
            Phase::Head => limits.head_ms,
            Phase::Body => limits.body_ms,
            Phase::Handling => 0,
            Phase::Writing => limits.write_ms,
            Phase::Draining if self.core.stopping.get() => limits.drain_ms.min(STOPPING_DRAIN_MS),
            Phase::Draining => limits.drain_ms,
        };
        self.slot.phase.set(phase);
        self.slot.signal.set(Signal::None);
        let until_ms = match phase {
            Phase::Head | Phase::Body => self.core.received_until_ms.get(),
            _ => u64::MAX,
        };
        self.slot.deadline_ms.set(until_ms.min(now_ms + allowed_ms));
        // The activity tells the account what to drop first: `Idle`, then `Head`, `Transfer` and `Handling`. A
        // connection is verified if one of its requests has passed verification.
        self.held.begin(match phase {
            Phase::Idle | Phase::Draining => Activity::Idle,
            Phase::Head => Activity::Head,
            Phase::Writing if self.held.is_verified() => Activity::Handling,
            Phase::Body | Phase::Writing => Activity::Transfer,
            Phase::Handling => Activity::Handling,
        });
        if phase == Phase::Body {
            self.slot.body_start_ms.set(now_ms);
            self.slot.body_bytes.set(0);
        }
    }

    /// Starts or ends a short wait for the next request, during which the connection keeps the allocation for a
    /// request's state.
    pub(super) fn set_expecting(&self, is_expecting: bool) {
        let at_ms = self.core.clock.now_ms() + EXPECTING_MS;
        self.slot.rest_at_ms.set(is_expecting.then_some(at_ms));
    }

    /// Becomes false when the wait has lasted [`EXPECTING_MS`]. The sweep then wakes the connection.
    pub(super) fn is_expecting(&self) -> bool {
        self.slot.rest_at_ms.get().is_some()
    }

    /// Enters the idle phase with the shorter timeout for a new connection's first byte.
    pub(super) fn enter_first(&self) {
        self.enter(Phase::Idle);
        self.held.begin(Activity::Head);
        let first_ms = self.core.clock.now_ms() + self.core.limits.first_byte_ms;
        self.slot.deadline_ms.set(first_ms);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.core.slots.borrow_mut().remove(self.at);
        self.core.open.set(self.core.open.get() - 1);
        if let Some(member) = &self.core.member {
            member.connection_ended();
        }
        self.core.gauges.connections_open.sub(1);
        if let Some(waker) = self.core.accepting.take() {
            waker.wake();
        }
        if self.core.open.get() == 0
            && let Some(waker) = self.core.stopper.take()
        {
            waker.wake();
        }
    }
}
