//! Routes one core's dedupe claims. Each key has one *owner*, the core that its hash selects. The router handles this
//! core's keys directly, and sends a message for the others.
//!
//! Every granted claim must be *settled*, which means promoted or freed. It may be carried for a time before that. If a
//! grant arrives after its request has timed out, it is freed here.
//!
//! Suppose that core 2 asks core 5 for a key:
//!
//! 1. Core 5 grants the claim, and sends its answer.
//! 2. The request times out on core 2, which forgets it and sends a cancellation. That has no effect on core 5,
//!    because the request no longer waits there.
//! 3. The answer arrives and finds no request. Core 2 frees the claim, or the key would stay pending for ever.
//!
//! Each core has one router, and only that core uses it. The caller supplies the send function and the time, so this
//! module depends on neither the channels between cores nor a clock.

mod restore;
#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Poll, Waker};

use ankusa_wal::HookId;

use self::restore::SendKeys;
use super::FleetClaims;
use super::loader::Loader;
use super::{Answer, Claims, KeyHash, Queueing, Reply, SourceTag, Ticket};

/// Messages between cores about claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimMessage {
    /// Claims the key for the hook.
    Claim(KeyHash, HookId, Ticket),
    /// Like `Claim`, but answered with [`Answer::Crowded`] at once if it would have to wait.
    ClaimIfFree(KeyHash, HookId, Ticket),
    /// The answer to a claim, sent to the ticket's core.
    Answer(KeyHash, Reply),
    /// The request no longer waits for an answer.
    Cancel(KeyHash, Ticket),
    /// The hook is fully committed, and holds the key until this time in Unix seconds.
    Promote(KeyHash, HookId, u32),
    /// The hook was stored nowhere, so its claim is freed.
    Release(KeyHash, HookId),
    /// The hook is no longer known to be fully committed, so its key is freed.
    GiveUp(KeyHash, HookId),
    /// The hook lacks its copy on the disk or in the intake log, and the node is retrying that write.
    Carry(KeyHash, HookId),
    /// A *row*: a stored key that was read at startup, with its hook and its expiry in Unix seconds.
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
    /// This hook holds the key, and still lacks its copy on the disk or in the intake log.
    Carried(HookId),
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
    cores: usize,
    claims: RefCell<Claims>,
    requests: RefCell<HashMap<u64, Rc<PendingRequest>, foldhash::fast::RandomState>>,
    next_number: Cell<u64>,
    rows_done: RefCell<Vec<bool>>,
    /// The task in [`ClaimRouter::wait_for_all_rows`].
    rows_waker: Cell<Option<Waker>>,
    /// Collects the stored keys at startup, to index them in batches. `None` afterwards.
    loader: RefCell<Option<Loader>>,
    deadline_us: u64,
    ttl_max_s: Cell<u32>,
    pub(super) fleet: OnceCell<Rc<dyn FleetClaims>>,
    send: Box<dyn Fn(usize, ClaimMessage)>,
    /// Sends many stored keys in one message at startup. Without it, each is a message of its own.
    send_keys: Option<SendKeys>,
    /// The stored keys that this core has sent, and that their owners have not taken yet.
    keys_in_transit: Arc<AtomicUsize>,
}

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
            requests: RefCell::default(),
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
            keys_in_transit: Arc::default(),
        }
    }

    /// Enables fleet dedupe: the claims made through [`super::ClaimStore`] are then also made in Redis.
    pub fn join_fleet(&self, client: Rc<dyn FleetClaims>) {
        assert!(self.fleet.set(client).is_ok(), "a core joins one fleet");
    }

    /// Claims `key` for the hook `id`. If another claim is pending, waits until it is settled. Otherwise a
    /// key that this core owns is answered without suspending.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request. A grant that is in transit, or that arrived but was not yet
    /// returned, is freed.
    pub async fn claim(&self, key: KeyHash, id: HookId, now_s: u32, now_us: u64) -> Claimed {
        self.claim_as(
            SourceTag::UNKNOWN,
            Claim { key, id },
            Queueing::Allowed,
            now_s,
            now_us,
        )
        .await
    }

    /// Like `claim`, and tags the key with its source. A full table evicts the keys of its largest source first. The
    /// tag travels to the owner in the high bits of the request's number.
    pub(super) async fn claim_as(
        &self,
        source: SourceTag,
        Claim { key, id }: Claim,
        queueing: Queueing,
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
            let answer = (self.claims.borrow_mut()).claim_with(queueing, key, id, ticket, now_s);
            if let Some(answer) = answer {
                return claimed(answer, key, id);
            }
        } else {
            let message = match queueing {
                Queueing::Allowed => ClaimMessage::Claim(key, id, ticket),
                Queueing::Never => ClaimMessage::ClaimIfFree(key, id, ticket),
            };
            (self.send)(owner, message);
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
        let request = Rc::new(PendingRequest {
            key,
            requested_us: now_us,
            answer: Cell::new(None),
            timed_out: Cell::new(false),
            waker: RefCell::new(None),
        });
        self.requests
            .borrow_mut()
            .insert(ticket.number, Rc::clone(&request));
        let _cancel = CancelOnDrop {
            router: self,
            ticket,
            claim: Claim { key, id },
            request: Rc::clone(&request),
        };
        poll_fn(|cx| {
            if let Some(answer) = request.answer.take() {
                return Poll::Ready(claimed(answer, key, id));
            }
            if request.timed_out.get() {
                return Poll::Ready(Claimed::TimedOut);
            }
            *request.waker.borrow_mut() = Some(cx.waker().clone());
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

    /// Frees `claim`, whose hook was stored nowhere.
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
        if self.give_to_loader(message, now_s) {
            return;
        }
        let mut replies = Vec::new();
        let key = match message {
            ClaimMessage::RowsDone(core) => return self.note_rows_done(core),
            ClaimMessage::Answer(key, reply) => return self.answer(key, reply),
            ClaimMessage::Claim(key, id, ticket) | ClaimMessage::ClaimIfFree(key, id, ticket) => {
                let queueing = match message {
                    ClaimMessage::ClaimIfFree(..) => Queueing::Never,
                    _ => Queueing::Allowed,
                };
                let answer =
                    (self.claims.borrow_mut()).claim_with(queueing, key, id, ticket, now_s);
                replies.extend(answer.map(|answer| Reply {
                    to: ticket,
                    id,
                    answer,
                }));
                key
            }
            ClaimMessage::Cancel(key, ticket) => {
                self.claims.borrow_mut().cancel(key, ticket);
                key
            }
            ClaimMessage::Promote(key, id, expiry_s) => {
                let mut claims = self.claims.borrow_mut();
                claims.promote(key, id, expiry_s, now_s, &mut replies);
                key
            }
            ClaimMessage::Release(key, id) => {
                self.claims.borrow_mut().release(key, id, &mut replies);
                key
            }
            ClaimMessage::GiveUp(key, id) => {
                let mut claims = self.claims.borrow_mut();
                claims.give_up(key, id, now_s, &mut replies);
                key
            }
            ClaimMessage::Carry(key, id) => {
                self.claims.borrow_mut().carry(key, id, &mut replies);
                key
            }
            ClaimMessage::Row(key, id, expiry_s) => {
                self.claims.borrow_mut().restore(key, id, expiry_s, now_s);
                key
            }
        };
        for reply in replies {
            if reply.to.core == self.core {
                self.answer(key, reply);
            } else {
                (self.send)(usize::from(reply.to.core), ClaimMessage::Answer(key, reply));
            }
        }
    }

    /// During startup, stored keys are collected and indexed in batches. Returns true if the loader has taken
    /// `message`. Any message about a claim must see the keys so far, so the batch is then indexed first.
    #[inline]
    fn give_to_loader(&self, message: ClaimMessage, now_s: u32) -> bool {
        let Some(loader) = &mut *self.loader.borrow_mut() else {
            return false;
        };
        let mut claims = self.claims.borrow_mut();
        match message {
            ClaimMessage::Row(key, id, expiry_s) => {
                loader.push(&mut claims, (key, id, expiry_s), now_s);
                return true;
            }
            ClaimMessage::RowsDone(_) => {}
            _ => loader.flush(&mut claims),
        }
        false
    }

    /// `core` has sent all its stored keys. After the last core, the keys are indexed and claims may begin.
    fn note_rows_done(&self, core: u16) {
        if let Some(done) = self.rows_done.borrow_mut().get_mut(usize::from(core)) {
            *done = true;
        }
        if !self.has_all_rows() {
            return;
        }
        if let Some(mut loader) = self.loader.take() {
            let mut claims = self.claims.borrow_mut();
            loader.sort(&mut claims);
            claims.rows.shrink();
        }
        if let Some(waker) = self.rows_waker.take() {
            waker.wake();
        }
    }

    /// Passes an answer to the request of this core that waits for it.
    fn answer(&self, key: KeyHash, reply: Reply) {
        let request = self.requests.borrow_mut().remove(&reply.to.number);
        match request {
            Some(request) => {
                request.answer.set(Some(reply.answer));
                if let Some(waker) = request.waker.borrow_mut().take() {
                    waker.wake();
                }
            }
            None if reply.answer == Answer::Granted => self.release(Claim { key, id: reply.id }),
            None => {}
        }
    }

    /// Times out overdue requests and removes some expired keys. The core calls it periodically.
    pub fn sweep(&self, now_s: u32, now_us: u64) {
        let mut late: Vec<(u64, Rc<PendingRequest>)> = self
            .requests
            .borrow()
            .iter()
            .filter(|(_, q)| now_us.saturating_sub(q.requested_us) >= self.deadline_us)
            .map(|(number, q)| (*number, Rc::clone(q)))
            .collect();
        // The map has no order. Sort by number, so that each source's requests wake in the order in which they were
        // made.
        late.sort_unstable_by_key(|(number, _)| *number);
        for (_, request) in late {
            request.timed_out.set(true);
            if let Some(waker) = request.waker.borrow_mut().take() {
                waker.wake();
            }
        }
        self.claims.borrow_mut().sweep(now_s, 512);
    }

    /// The hook that holds `key`, if this core owns the key. Does not claim it.
    pub fn holder(&self, key: KeyHash, now_s: u32) -> Option<HookId> {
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
    pub fn oldest_and_evicted(&self) -> (Option<HookId>, Option<HookId>) {
        self.claims.borrow().rows.oldest_and_evicted()
    }

    fn cancel(&self, ticket: Ticket, key: KeyHash) {
        let open = self.requests.borrow_mut().remove(&ticket.number);
        if let Some(request) = open {
            debug_assert_eq!(request.key, key);
            self.settle(key, 0, ClaimMessage::Cancel(key, ticket));
        }
    }
}

/// Cancels a claim request when its future completes or is dropped.
struct CancelOnDrop<'a> {
    router: &'a ClaimRouter,
    ticket: Ticket,
    claim: Claim,
    request: Rc<PendingRequest>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if self.request.answer.get() == Some(Answer::Granted) {
            // The grant arrived, but the future was dropped before it could return it.
            self.router.release(self.claim);
        } else {
            self.router.cancel(self.ticket, self.claim.key);
        }
    }
}

fn claimed(answer: Answer, key: KeyHash, id: HookId) -> Claimed {
    match answer {
        Answer::Granted => Claimed::Granted(Claim { key, id }),
        Answer::Duplicate(original) => Claimed::Duplicate(original),
        Answer::Carried(holder) => Claimed::Carried(holder),
        Answer::Crowded => Claimed::Crowded,
    }
}
