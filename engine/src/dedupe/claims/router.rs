//! Routes one core's claims: its own keys are handled directly, and other keys by a message to their owner.
//!
//! Every granted claim is settled exactly once: promoted, released or carried. If a grant arrives after its
//! request has timed out, it is released here.
//!
//! Runs on a shard core. The caller supplies the send function and the time, so this module depends on
//! neither the mesh nor a clock.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use ankusa_wal::{HookId, mutations};

use super::loader::Loader;
use super::{Answer, Claims, KeyHash, Reply, SourceTag, StoredKey, Ticket};
use crate::dedupe::fleet::FleetClient;

/// Messages between cores about claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimMessage {
    /// Claims the key for the hook.
    Claim(KeyHash, HookId, Ticket),
    /// The answer to a claim, sent to the ticket's core.
    Answer(KeyHash, Reply),
    /// The request no longer waits for an answer.
    Cancel(KeyHash, Ticket),
    /// The hook is fully committed, and holds the key until this time in Unix seconds.
    Promote(KeyHash, HookId, u32),
    /// The hook was stored nowhere, so its claim is released.
    Release(KeyHash, HookId),
    /// The hook is no longer known to be fully committed, so its key is freed.
    GiveUp(KeyHash, HookId),
    /// One half of the hook's commit is missing.
    Carry(KeyHash, HookId),
    /// A durable row read at startup.
    Row(KeyHash, HookId, u32),
    /// The core with this number has sent all its rows.
    RowsDone(u16),
}

/// A granted claim, which must be settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The key.
    pub key: KeyHash,
    /// The hook that holds it.
    pub id: HookId,
}

/// The result of a claim request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// The claim is granted. Commit the hook, then settle the claim.
    Granted(Claim),
    /// A hook with this id was already committed with the key.
    Duplicate(HookId),
    /// One half of the original hook's commit is missing.
    Carried,
    /// Another node of the fleet is committing a hook with the key.
    Pending,
    /// Too many requests wait for the key.
    Crowded,
    /// No answer within the request's deadline.
    TimedOut,
}

struct PendingRequest {
    key: KeyHash,
    requested_us: u64,
    answer: Cell<Option<Answer>>,
    timed_out: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// The claims that one core owns, and its open requests to other cores.
pub struct ClaimRouter {
    core: u16,
    pub(super) cores: usize,
    claims: RefCell<Claims>,
    questions: RefCell<HashMap<u64, Rc<PendingRequest>, foldhash::fast::RandomState>>,
    next_number: Cell<u64>,
    rows_done: RefCell<Vec<bool>>,
    /// The task in [`ClaimRouter::wait_for_all_rows`].
    rows_waker: Cell<Option<Waker>>,
    /// Present while keys are restored at startup.
    loader: RefCell<Option<Loader>>,
    deadline_us: u64,
    ttl_max_s: Cell<u32>,
    pub(super) fleet: OnceCell<Rc<FleetClient>>,
    send: Box<dyn Fn(usize, ClaimMessage)>,
    /// Without it, each stored key is a message of its own.
    send_keys: Option<SendKeys>,
}

/// Calls [`ClaimRouter::receive_keys`] on another core, in order with the other messages.
type SendKeys = Box<dyn Fn(usize, Vec<StoredKey>)>;

impl ClaimRouter {
    /// Creates the router of `core` out of `cores`. `send` must deliver every message, in order.
    pub fn new(
        core: u16,
        cores: usize,
        keys_max: usize,
        deadline_us: u64,
        send: Box<dyn Fn(usize, ClaimMessage)>,
    ) -> ClaimRouter {
        ClaimRouter {
            core,
            cores,
            claims: RefCell::new(Claims::new(keys_max)),
            questions: RefCell::default(),
            next_number: Cell::new(0),
            rows_done: RefCell::new(vec![false; cores]),
            rows_waker: Cell::new(None),
            // Another core's rows can arrive before this core has opened its shards.
            loader: RefCell::new((cores > 1).then(Loader::mixed)),
            deadline_us,
            ttl_max_s: Cell::new(u32::MAX),
            fleet: OnceCell::new(),
            send,
            send_keys: None,
        }
    }

    pub(crate) fn with_send_keys(mut self, send_keys: SendKeys) -> ClaimRouter {
        self.send_keys = Some(send_keys);
        self
    }

    /// Enables fleet scope for the claims made through [`super::ClaimStore`].
    pub(crate) fn join_fleet(&self, client: Rc<FleetClient>) {
        assert!(self.fleet.set(client).is_ok(), "a core joins one fleet");
    }

    /// Limits the remaining TTL of restored rows. A row that was written while the clock was ahead would
    /// otherwise hold its key too long.
    pub fn set_ttl_max(&self, ttl_max_s: u32) {
        self.ttl_max_s.set(ttl_max_s);
    }

    /// Claims `key` for the hook `id`. If another claim is pending, waits until it is settled. Otherwise a
    /// key that this core owns is answered without suspending.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request. A grant that is in transit, or that arrived but was not yet
    /// returned, is released.
    pub async fn claim(&self, key: KeyHash, id: HookId, now_s: u32, now_us: u64) -> Claimed {
        self.claim_as(SourceTag::UNKNOWN, key, id, now_s, now_us)
            .await
    }

    pub(super) async fn claim_as(
        &self,
        source: SourceTag,
        key: KeyHash,
        id: HookId,
        now_s: u32,
        now_us: u64,
    ) -> Claimed {
        let number = source.ticket_number(self.next_number.replace(self.next_number.get() + 1));
        let ticket = Ticket {
            core: self.core,
            number,
        };
        let owner = key.owner(self.cores);
        if owner == usize::from(self.core) {
            self.flush_restored();
            let answer = self.claims.borrow_mut().claim(key, id, ticket, now_s);
            if let Some(answer) = answer {
                return claimed(answer, key, id);
            }
        } else {
            (self.send)(owner, ClaimMessage::Claim(key, id, ticket));
        }
        self.wait(ticket, key, id, now_us).await
    }

    /// Claims a key that this core owns, unless another claim of it is pending.
    pub(super) fn claim_own(
        &self,
        source: SourceTag,
        key: KeyHash,
        id: HookId,
        now_s: u32,
    ) -> Option<Claimed> {
        if key.owner(self.cores) != usize::from(self.core) {
            return None;
        }
        self.flush_restored();
        let answer = self
            .claims
            .borrow_mut()
            .claim_unless_pending(source, key, id, now_s)?;
        Some(claimed(answer, key, id))
    }

    /// Looks up a key that this core owns, only to load its index entries into the CPU cache.
    pub(super) fn prefetch_own(&self, key: KeyHash) {
        if key.owner(self.cores) == usize::from(self.core) {
            std::hint::black_box(self.claims.borrow().rows.get(key, 0));
        }
    }

    async fn wait(&self, ticket: Ticket, key: KeyHash, id: HookId, now_us: u64) -> Claimed {
        let question = Rc::new(PendingRequest {
            key,
            requested_us: now_us,
            answer: Cell::new(None),
            timed_out: Cell::new(false),
            waker: RefCell::new(None),
        });
        self.questions
            .borrow_mut()
            .insert(ticket.number, Rc::clone(&question));
        let _forget = Forget {
            router: self,
            ticket,
            claim: Claim { key, id },
            question: Rc::clone(&question),
        };
        poll_fn(|cx| {
            if let Some(answer) = question.answer.take() {
                return Poll::Ready(claimed(answer, key, id));
            }
            if question.timed_out.get() {
                return Poll::Ready(Claimed::TimedOut);
            }
            *question.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Promotes `claim`. Its hook must be durable everywhere that the mode requires.
    pub fn promote(&self, claim: Claim, expiry_s: u32, now_s: u32) {
        self.settle(
            claim.key,
            now_s,
            ClaimMessage::Promote(claim.key, claim.id, expiry_s),
        );
    }

    /// Releases `claim`, whose hook was stored nowhere.
    pub fn release(&self, claim: Claim) {
        self.settle(claim.key, 0, ClaimMessage::Release(claim.key, claim.id));
    }

    /// Frees the key of a hook that is not known to be fully committed and will not be soon.
    pub fn give_up(&self, claim: Claim, now_s: u32) {
        let message = ClaimMessage::GiveUp(claim.key, claim.id);
        self.settle(claim.key, now_s, message);
    }

    /// Marks `claim` as carried, because one half of its commit is missing, and answers its waiters.
    pub fn carry(&self, claim: Claim) {
        self.settle(claim.key, 0, ClaimMessage::Carry(claim.key, claim.id));
    }

    /// Passes a durable row read at startup to the core that owns its key.
    pub fn restore(&self, key: KeyHash, id: HookId, expiry_s: u32, now_s: u32) {
        let latest_s = now_s.saturating_add(self.ttl_max_s.get());
        let message = ClaimMessage::Row(key, id, expiry_s.min(latest_s));
        self.settle(key, now_s, message);
    }

    /// Like [`ClaimRouter::restore`] for each key, with one message to each core.
    pub(crate) fn restore_all(&self, keys: impl Iterator<Item = StoredKey>, now_s: u32) {
        let Some(send_keys) = &self.send_keys else {
            return keys.for_each(|(key, id, expiry_s)| self.restore(key, id, expiry_s, now_s));
        };
        let latest_s = now_s.saturating_add(self.ttl_max_s.get());
        let share = keys.size_hint().1.unwrap_or(0) / self.cores;
        let mut by_owner = Vec::new();
        by_owner.resize_with(self.cores, || Vec::with_capacity(share + share / 8));
        for (key, id, expiry_s) in keys {
            by_owner[key.owner(self.cores)].push((key, id, expiry_s.min(latest_s)));
        }
        for (owner, keys) in by_owner.into_iter().enumerate() {
            if owner == usize::from(self.core) {
                self.receive_keys(&keys, now_s);
            } else if !keys.is_empty() && !mutations::is("start_drops_keys_of_other_cores") {
                send_keys(owner, keys);
            }
        }
    }

    /// Takes stored keys that this core owns.
    pub(crate) fn receive_keys(&self, keys: &[StoredKey], now_s: u32) {
        if let Some(loader) = &mut *self.loader.borrow_mut() {
            let mut claims = self.claims.borrow_mut();
            return keys
                .iter()
                .for_each(|key| loader.push(&mut claims, *key, now_s));
        }
        for &(key, id, expiry_s) in keys {
            self.receive(ClaimMessage::Row(key, id, expiry_s), now_s);
        }
    }

    /// Prepares for about `keys` keys of one shard. From now until all cores have read their rows,
    /// restored keys are loaded in batches.
    pub(crate) fn begin_restore(&self, keys: usize) {
        // The keys of several cores get a new index at the end.
        if self.cores == 1 {
            self.claims.borrow_mut().rows.reserve(keys);
        }
        if !self.has_all_rows() {
            let mut loader = self.loader.borrow_mut();
            let has_other_shards = loader.is_some();
            let loader = loader.get_or_insert_default();
            if has_other_shards && !loader.is_mixed {
                loader.flush(&mut self.claims.borrow_mut());
                loader.is_mixed = true;
            }
        }
    }

    /// Ends the keys of one shard. Those of several cores are loaded together, when all are done.
    pub(crate) fn end_restore(&self) {
        if self.cores == 1 {
            self.flush_restored();
        }
    }

    /// Loads the restored keys that are still in a batch.
    pub(crate) fn flush_restored(&self) {
        if let Some(loader) = &mut *self.loader.borrow_mut() {
            loader.flush(&mut self.claims.borrow_mut());
        }
    }

    /// Tells every core, this one included, that this core has read all its rows.
    pub fn rows_done(&self) {
        for core in 0..self.cores {
            let message = ClaimMessage::RowsDone(self.core);
            if core == usize::from(self.core) {
                self.receive(message, 0);
            } else {
                (self.send)(core, message);
            }
        }
    }

    /// Whether every core has read all its rows. Before that, a claim could miss a duplicate.
    pub fn has_all_rows(&self) -> bool {
        self.rows_done.borrow().iter().all(|done| *done)
    }

    /// Completes when every core has read all its rows. Only one task may wait.
    pub(crate) async fn wait_for_all_rows(&self) {
        poll_fn(|cx| {
            if self.has_all_rows() {
                return Poll::Ready(());
            }
            self.rows_waker.set(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    fn settle(&self, key: KeyHash, now_s: u32, message: ClaimMessage) {
        let owner = key.owner(self.cores);
        if owner == usize::from(self.core) {
            self.receive(message, now_s);
        } else {
            (self.send)(owner, message);
        }
    }

    /// Handles a message from any core, including this one.
    pub fn receive(&self, message: ClaimMessage, now_s: u32) {
        let mut replies = Vec::new();
        let mut claims = self.claims.borrow_mut();
        if let Some(loader) = &mut *self.loader.borrow_mut() {
            match message {
                ClaimMessage::Row(key, id, expiry_s) => {
                    return loader.push(&mut claims, (key, id, expiry_s), now_s);
                }
                ClaimMessage::RowsDone(_) => {}
                _ => loader.flush(&mut claims),
            }
        }
        let key = match message {
            ClaimMessage::Claim(key, id, ticket) => {
                if let Some(answer) = claims.claim(key, id, ticket, now_s) {
                    replies.push(Reply {
                        to: ticket,
                        id,
                        answer,
                    });
                }
                key
            }
            ClaimMessage::Cancel(key, ticket) => {
                claims.cancel(key, ticket);
                key
            }
            ClaimMessage::Promote(key, id, expiry_s) => {
                claims.promote(key, id, expiry_s, now_s, &mut replies);
                key
            }
            ClaimMessage::Release(key, id) => {
                claims.release(key, id, &mut replies);
                key
            }
            ClaimMessage::GiveUp(key, id) => {
                claims.give_up(key, id, now_s, &mut replies);
                key
            }
            ClaimMessage::Carry(key, id) => {
                claims.carry(key, id, &mut replies);
                key
            }
            ClaimMessage::Row(key, id, expiry_s) => {
                claims.restore(key, id, expiry_s, now_s);
                key
            }
            ClaimMessage::RowsDone(core) => {
                if let Some(done) = self.rows_done.borrow_mut().get_mut(usize::from(core)) {
                    *done = true;
                }
                if self.has_all_rows()
                    && let Some(mut loader) = self.loader.take()
                {
                    loader.sort(&mut claims);
                    claims.rows.shrink();
                }
                drop(claims);
                if self.has_all_rows()
                    && let Some(waker) = self.rows_waker.take()
                {
                    waker.wake();
                }
                return;
            }
            ClaimMessage::Answer(key, reply) => {
                drop(claims);
                self.answer(key, reply);
                return;
            }
        };
        drop(claims);
        for reply in replies {
            if reply.to.core == self.core {
                self.answer(key, reply);
            } else {
                (self.send)(usize::from(reply.to.core), ClaimMessage::Answer(key, reply));
            }
        }
    }

    fn answer(&self, key: KeyHash, reply: Reply) {
        let question = self.questions.borrow_mut().remove(&reply.to.number);
        match question {
            Some(question) => {
                question.answer.set(Some(reply.answer));
                if let Some(waker) = question.waker.borrow_mut().take() {
                    waker.wake();
                }
            }
            None if reply.answer == Answer::Granted => self.release(Claim { key, id: reply.id }),
            None => {}
        }
    }

    /// Times out overdue requests and removes expired rows. Called on every sweep.
    pub fn sweep(&self, now_s: u32, now_us: u64) {
        let mut late: Vec<(u64, Rc<PendingRequest>)> = self
            .questions
            .borrow()
            .iter()
            .filter(|(_, q)| now_us.saturating_sub(q.requested_us) >= self.deadline_us)
            .map(|(number, q)| (*number, Rc::clone(q)))
            .collect();
        // Wake each tenant's requests in the order in which they were made.
        late.sort_unstable_by_key(|(number, _)| *number);
        for (_, question) in late {
            question.timed_out.set(true);
            if let Some(waker) = question.waker.borrow_mut().take() {
                waker.wake();
            }
        }
        self.claims.borrow_mut().sweep(now_s, 512);
    }

    /// The hook that holds `key`, if this core owns the key. Does not claim it.
    pub(crate) fn holder(&self, key: KeyHash, now_s: u32) -> Option<HookId> {
        self.flush_restored();
        let claims = self.claims.borrow();
        claims
            .rows
            .get(key, now_s)
            .or_else(|| Some(claims.pending.get(&key)?.holder))
    }

    /// Returns the numbers of promoted keys, pending claims and evicted keys, and the table's size in bytes.
    pub fn counts(&self) -> (usize, usize, u64, usize) {
        let claims = self.claims.borrow();
        (
            claims.key_count(),
            claims.pending_count(),
            claims.evicted_count(),
            claims.memory_bytes(),
        )
    }

    /// The hook of the oldest key, and the newest hook whose key was evicted before it expired.
    pub(crate) fn oldest_and_evicted(&self) -> (Option<HookId>, Option<HookId>) {
        self.claims.borrow().rows.oldest_and_evicted()
    }

    fn forget(&self, ticket: Ticket, key: KeyHash) {
        let open = self.questions.borrow_mut().remove(&ticket.number);
        if let Some(question) = open {
            debug_assert_eq!(question.key, key);
            self.settle(key, 0, ClaimMessage::Cancel(key, ticket));
        }
    }
}

/// Cancels a claim request when its future completes or is dropped.
struct Forget<'a> {
    router: &'a ClaimRouter,
    ticket: Ticket,
    claim: Claim,
    question: Rc<PendingRequest>,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if self.question.answer.get() == Some(Answer::Granted) {
            // The grant arrived, but the future was dropped before it could return it.
            self.router.release(self.claim);
        } else {
            self.router.forget(self.ticket, self.claim.key);
        }
    }
}

fn claimed(answer: Answer, key: KeyHash, id: HookId) -> Claimed {
    match answer {
        Answer::Granted => Claimed::Granted(Claim { key, id }),
        Answer::Duplicate(original) => Claimed::Duplicate(original),
        Answer::Carried => Claimed::Carried,
        Answer::Crowded => Claimed::Crowded,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use std::collections::VecDeque;
    use std::pin::pin;

    type Wire = Rc<RefCell<VecDeque<(usize, ClaimMessage)>>>;

    fn routers(cores: usize) -> (Vec<Rc<ClaimRouter>>, Wire) {
        let wire: Wire = Rc::default();
        let routers = (0..cores)
            .map(|core| {
                let wire = Rc::clone(&wire);
                let send = move |to, message| wire.borrow_mut().push_back((to, message));
                Rc::new(ClaimRouter::new(
                    core as u16,
                    cores,
                    100,
                    1000,
                    Box::new(send),
                ))
            })
            .collect();
        (routers, wire)
    }

    fn pump(routers: &[Rc<ClaimRouter>], wire: &Wire) {
        while let Some((to, message)) = { wire.borrow_mut().pop_front() } {
            routers[to].receive(message, 0);
        }
    }

    fn id(n: u8) -> HookId {
        HookId([n; 16])
    }

    /// A key that core 1 of 2 owns.
    const KEY: KeyHash = KeyHash([1; 16]);

    #[test]
    fn a_key_posted_at_once_to_both_cores_yields_one_grant_and_one_duplicate_with_its_id() {
        let (routers, wire) = routers(2);
        assert_eq!(KEY.owner(2), 1);
        block_on(async {
            let mut far = pin!(routers[0].claim(KEY, id(1), 0, 0));
            assert!(poll_once(far.as_mut()).await.is_none());
            pump(&routers, &wire);
            let mut near = pin!(routers[1].claim(KEY, id(2), 0, 0));
            assert!(
                poll_once(near.as_mut()).await.is_none(),
                "waits for the pending one"
            );
            let Some(Claimed::Granted(claim)) = poll_once(far.as_mut()).await else {
                panic!("granted")
            };
            routers[0].promote(claim, 100, 0);
            pump(&routers, &wire);
            assert_eq!(poll_once(near).await, Some(Claimed::Duplicate(id(1))));
        });
    }

    #[test]
    fn a_row_of_a_clock_that_was_ahead_holds_its_key_no_longer_than_any_other() {
        let (routers, _) = routers(1);
        routers[0].set_ttl_max(100);
        routers[0].restore(KEY, id(1), 1_000_000, 10);
        block_on(async {
            let held = routers[0].claim(KEY, id(2), 109, 0).await;
            assert_eq!(held, Claimed::Duplicate(id(1)));
            let free = routers[0].claim(KEY, id(2), 110, 0).await;
            assert!(matches!(free, Claimed::Granted(_)), "{free:?}");
        });
    }

    #[test]
    fn a_grant_that_comes_after_the_deadline_is_released() {
        let (routers, wire) = routers(2);
        block_on(async {
            let Claimed::Granted(first) = routers[1].claim(KEY, id(1), 0, 0).await else {
                panic!("granted")
            };
            let mut late = pin!(routers[0].claim(KEY, id(2), 0, 0));
            assert!(poll_once(late.as_mut()).await.is_none());
            pump(&routers, &wire);
            // The release and the timeout race.
            routers[1].release(first);
            routers[0].sweep(0, 1000);
            assert_eq!(poll_once(late).await, Some(Claimed::TimedOut));
            pump(&routers, &wire);
            assert_eq!(routers[1].counts().1, 0, "no claim leaks");
        });
    }

    #[test]
    fn a_dropped_question_leaks_no_claim() {
        let (routers, wire) = routers(2);
        block_on(async {
            {
                let mut gone = pin!(routers[0].claim(KEY, id(2), 0, 0));
                assert!(poll_once(gone.as_mut()).await.is_none());
            }
            pump(&routers, &wire);
            assert_eq!(routers[1].counts().1, 0);
        });
    }

    #[test]
    fn a_grant_that_its_request_never_hears_of_is_released() {
        let (routers, wire) = routers(2);
        block_on(async {
            let mut gone = pin!(routers[0].claim(KEY, id(2), 0, 0));
            assert!(poll_once(gone.as_mut()).await.is_none());
            pump(&routers, &wire);
        });
        pump(&routers, &wire);
        assert_eq!(routers[1].counts().1, 0);
    }

    #[test]
    fn a_key_in_an_unfinished_batch_is_found() {
        let restored = || {
            let router = routers(1).0.remove(0);
            router.begin_restore(1);
            router.restore(KEY, id(7), 100, 0);
            router
        };
        assert_eq!(restored().holder(KEY, 0), Some(id(7)));
        let found = block_on(restored().claim(KEY, id(8), 0, 0));
        assert_eq!(found, Claimed::Duplicate(id(7)));
    }

    #[test]
    fn the_newest_keys_survive_whichever_shard_loads_first() {
        let key = |n: u128| {
            KeyHash(
                n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
                    .to_be_bytes(),
            )
        };
        let id = |n: u128| HookId(n.to_be_bytes());
        // Below the limit of 100, above it, and so far above that loading must trim the table.
        for (cores, count) in [1, 2, 4]
            .into_iter()
            .flat_map(|n| [(n, 90), (n, 500), (n, 3_000)])
        {
            let (routers, wire) = routers(cores);
            let owner = &routers[cores - 1];
            let own: Vec<u128> = (1..)
                .filter(|n| key(*n).owner(cores) == cores - 1)
                .take(count + 50)
                .collect();
            for shard in 0..4 {
                let router = &routers[shard % cores];
                router.begin_restore(count / 4);
                for &n in own[..count].iter().skip(shard).step_by(4) {
                    router.restore(key(n), id(n), 100, 0);
                }
                pump(&routers, &wire);
            }
            routers.iter().for_each(|router| router.rows_done());
            pump(&routers, &wire);
            let held = || {
                Vec::from_iter(
                    own.iter()
                        .copied()
                        .filter(|n| owner.holder(key(*n), 0) == Some(id(*n))),
                )
            };
            let evicted = count.saturating_sub(100);
            assert_eq!(held(), own[evicted..count], "{cores} cores");
            assert_eq!(owner.counts().2, evicted as u64);
            for &n in &own[count..] {
                let Some(Claimed::Granted(claim)) =
                    owner.claim_own(SourceTag::of([b"acme", b"shop"]), key(n), id(n), 0)
                else {
                    panic!("granted")
                };
                owner.promote(claim, 100, 0);
            }
            assert_eq!(held(), own[count - 50..], "{cores} cores");
        }
    }

    #[test]
    fn the_keys_of_several_cores_are_indexed_at_the_end() {
        let (routers, wire) = routers(2);
        routers[1].begin_restore(1);
        routers[1].restore(KEY, id(7), 100, 0);
        routers[1].end_restore();
        routers[1].rows_done();
        assert_eq!(routers[1].claims.borrow().key_count(), 0);
        routers[0].rows_done();
        pump(&routers, &wire);
        assert_eq!(routers[1].claims.borrow().key_count(), 1);
    }

    #[test]
    fn only_the_last_core_wakes_a_task_that_waits_for_the_rows() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicU32, Ordering};

        #[derive(Default)]
        struct Wakes(AtomicU32);
        impl std::task::Wake for Wakes {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }

        let (routers, wire) = routers(3);
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let mut context = std::task::Context::from_waker(&waker);
        let mut waiting = std::pin::pin!(routers[0].wait_for_all_rows());
        for router in &routers {
            assert!(waiting.as_mut().poll(&mut context).is_pending());
            assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
            router.rows_done();
            pump(&routers, &wire);
        }
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(waiting.poll(&mut context).is_ready());
    }

    #[test]
    fn claims_wait_for_the_rows_of_every_core() {
        let (routers, wire) = routers(2);
        routers[0].restore(KEY, id(7), 100, 0);
        routers[0].rows_done();
        pump(&routers, &wire);
        assert!(!routers[1].has_all_rows());
        routers[1].rows_done();
        pump(&routers, &wire);
        assert!(routers[1].has_all_rows() && routers[0].has_all_rows());
        let found = block_on(routers[1].claim(KEY, id(8), 0, 0));
        assert_eq!(found, Claimed::Duplicate(id(7)));
    }
}
