//! Claims the dedupe keys of a window of elements, and queues the elements in their order.
//!
//! An *element* is one hook of a *batch*, a request that `split` has divided, and a *window* is the elements that
//! are submitted together. A *claim* reserves a dedupe key during the commit. A *mismatch* has the key of another
//! hook, but another body or URL, and is stored as a dead letter under a key of its own.
//!
//! A claim can take a round trip to another core and one to Redis, so the keys of a window are claimed together.
//! Two rules keep that fast and free of deadlocks:
//!
//! - A batch claims each key once. A later element with that key is compared with the first, and waits for nothing.
//! - A batch never waits for a key while it holds the claim of an element that is not queued yet, or two batches could
//!   wait for each other. It therefore first asks without waiting. If a key is *busy*, because another request is
//!   committing it, the batch frees the keys after it, queues the elements before it, and only then waits.
//!
//! Runs on the core that received the request.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use ankusa_commit::claims::{Claim, ClaimStore, FreeOnDrop, KeyHash};
use ankusa_routing::yield_if_due;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_wal::{Disk, HookId};
use foldhash::fast::RandomState;
use futures_util::future::join_all;

use crate::ingest::pipeline::Ingest;
use crate::ingest::pipeline::accept::{NewHook, NotStored, Submitted};
use crate::ingest::pipeline::admission::Admission;
use crate::ingest::pipeline::bare_key::IfBusy;
use crate::ingest::pipeline::mismatch::{Difference, Mismatch};
use crate::ingest::pipeline::prepare::Prepared;
use crate::ingest::urls::UrlCheck;

/// How many claims are sent to other cores at once. Far more would fill their inboxes, and other requests would get 503.
const MESSAGES_MAX: usize = 256;
const CONGESTION_INTERVAL: Duration = Duration::from_millis(1);
/// How long a batch gives one on another node to free the bare keys that both have asked for.
const RELEASE_TIME: Duration = Duration::from_millis(10);
const PENDING: NotStored = NotStored::Unavailable(Outcome::DedupePending);

/// An element that is ready for its claim.
pub(super) struct Candidate {
    /// The element's index in its window.
    pub(super) position: usize,
    pub(super) hook: NewHook,
    pub(super) prepared: Prepared,
    /// The checksum of the element's body, with all 32 bits. The hook's ID has room for only 12 or 24 of them.
    pub(super) fingerprint: u32,
    /// Set once the element has turned out to be a mismatch, and has been given the key of one.
    pub(super) mismatch: Option<Mismatch>,
}

/// The elements that were submitted together.
#[derive(Default)]
pub(super) struct Window {
    /// In the order of the elements. `None` for those that were not tried, because the batch has ended.
    pub(super) results: Vec<Option<Result<Submitted, NotStored>>>,
    /// Whether a refusal keeps the later elements from being submitted.
    pub(super) ends_batch: bool,
}

/// The hook that has a key.
#[derive(Clone, Copy)]
struct Holder {
    id: HookId,
    /// The checksum of the hook's body. It is known only if the hook is an element of this batch.
    fingerprint: Option<u32>,
}

/// The hook that has each key that a batch has asked for, or the reason why the claim has failed.
#[derive(Default)]
pub(super) struct Holders(HashMap<KeyHash, Result<Holder, NotStored>, RandomState>);

/// A claim that this node has granted, and that Redis has not been asked for. Dropping it frees the key.
struct NodeClaim<'a>(&'a dyn ClaimStore, Claim);

impl NodeClaim<'_> {
    fn into_claim(self) -> Claim {
        std::mem::ManuallyDrop::new(self).1
    }
}

impl Drop for NodeClaim<'_> {
    fn drop(&mut self) {
        self.0.release_on_node(self.1);
    }
}

/// How far the claim of a candidate has come.
enum State<'a> {
    /// The candidate has no key, an earlier element has the same one, or the key has not been asked for yet.
    Unasked,
    Busy,
    OnNode(NodeClaim<'a>),
    Granted(FreeOnDrop<'a>),
    Refused(NotStored),
    /// The hook with this ID has the same event, but came with another query.
    OtherQuery(HookId),
}

struct Entry<'a> {
    candidate: Candidate,
    state: State<'a>,
}

impl Entry<'_> {
    fn new(candidate: Candidate) -> Self {
        Entry {
            candidate,
            state: State::Unasked,
        }
    }

    /// Frees its bare key if it has claimed that, and forgets the result of the claim.
    fn release_bare_key(&mut self) {
        self.state = State::Unasked;
        if let Some(tags) = &mut self.candidate.hook.tags {
            tags.bare_key = None;
        }
    }

    /// Whether its claim was refused because another request is committing the key.
    fn is_pending(&self) -> bool {
        matches!(
            self.state,
            State::Refused(NotStored::Unavailable(Outcome::DedupePending))
        )
    }
}

/// What is to be done with a candidate.
enum Fate<'a> {
    Store(Option<FreeOnDrop<'a>>),
    /// The candidate is a mismatch, and must now claim a key of its own.
    ClaimAgain(Mismatch),
    /// The candidate is a mismatch for which the node has no room. That does not stop the later elements.
    NoRoom(NotStored),
    /// The candidate is not stored, and this is its result.
    Answer(NotStored),
}

/// Whether this result of one element keeps the later ones from being submitted.
fn ends_batch(why: NotStored, is_kept_in_outage: bool) -> bool {
    match why {
        // Under `on_intake_down: keep`, the provider is not expected to retry. The later elements must then be
        // stored even if this one's key belongs to a *carried* hook, whose commit is incomplete.
        NotStored::Carried(_) => !is_kept_in_outage,
        NotStored::Unavailable(_) | NotStored::Limited(_) => true,
        NotStored::Duplicate(_) | NotStored::Kept(_) | NotStored::Unwanted => false,
    }
}

impl<D: Disk> Ingest<D> {
    /// Claims the keys of `candidates` and queues them for their commit. Mismatches are queued after the others,
    /// which changes no order of delivery, because they are not delivered.
    pub(super) async fn submit_window(
        &self,
        candidates: Vec<Candidate>,
        holders: &mut Holders,
        admission: &Admission,
    ) -> Window {
        let mut window = Window {
            results: Vec::from_iter(candidates.iter().map(|_| None)),
            ends_batch: false,
        };
        let mut entries = VecDeque::from_iter(candidates.into_iter().map(Entry::new));
        self.claim_bare_keys(entries.make_contiguous(), holders)
            .await;
        while !entries.is_empty() {
            let all = entries.make_contiguous();
            let ready = self.claim_until_busy(all, holders).await;
            assert!(ready > 0, "the first key is awaited");
            self.confirm(&mut all[..ready]).await;
            for _ in 0..ready {
                yield_if_due(&*self.host).await;
                let entry = entries.pop_front().expect("it was counted as ready");
                let mut candidate = entry.candidate;
                let position = candidate.position;
                let is_kept_in_outage = candidate.hook.is_kept_in_outage();
                let result = match self.fate(&mut candidate, entry.state, holders) {
                    Fate::Store(claim) => self.store(candidate, claim, admission).await,
                    Fate::ClaimAgain(mismatch) => {
                        let Candidate { hook, prepared, .. } = &mut candidate;
                        let dedupe = prepared.dedupe.as_mut().expect("a mismatch has a key");
                        self.rekey(hook, dedupe, mismatch).await;
                        candidate.mismatch = Some(mismatch);
                        entries.push_back(Entry::new(candidate));
                        continue;
                    }
                    Fate::NoRoom(why) => {
                        window.results[position] = Some(Err(why));
                        continue;
                    }
                    Fate::Answer(why) => Err(why),
                };
                window.ends_batch =
                    (result.as_ref()).is_err_and(|why| ends_batch(*why, is_kept_in_outage));
                window.results[position] = Some(result);
                if window.ends_batch {
                    return window;
                }
            }
        }
        window
    }

    /// If the request has a query that needs it, claims each element's *bare key*, the key that it would have without
    /// the query.
    ///
    /// IMPORTANT: while it waits for a busy key, it holds only keys with lower hashes, or two batches could wait for each
    /// other.
    async fn claim_bare_keys(&self, entries: &mut [Entry<'_>], holders: &Holders) {
        let mut asked = HashSet::<KeyHash, RandomState>::default();
        let mut wanted = Vec::from_iter(entries.iter_mut().filter(|entry| {
            (entry.candidate.prepared.dedupe.as_ref()).is_some_and(|dedupe| {
                matches!(dedupe.url, UrlCheck::BareKey(_))
                    && !holders.0.contains_key(&dedupe.hash)
                    && asked.insert(dedupe.hash)
            })
        }));
        wanted.sort_by_cached_key(|entry| {
            let Candidate { hook, prepared, .. } = &entry.candidate;
            Some(self.bare_key(hook, prepared.dedupe.as_ref()?)?.hash)
        });
        let mut left = &mut wanted[..];
        while let Some((first, later)) = left.split_first_mut() {
            self.claim_bare_key_of(first, IfBusy::Wait).await;
            // A claim does not wait for a key of another node. A batch there may be about to free it.
            if first.is_pending() {
                self.host.sleep(RELEASE_TIME).await;
                first.release_bare_key();
                self.claim_bare_key_of(first, IfBusy::Refuse).await;
            }
            // The batch will be refused, so it leaves the other keys to the request that has this one.
            if first.is_pending() {
                for entry in later {
                    entry.state = State::Refused(PENDING);
                }
                return;
            }
            for chunk in later.chunks_mut(MESSAGES_MAX) {
                self.until_uncongested().await;
                let claims = chunk.iter_mut();
                join_all(claims.map(|entry| self.claim_bare_key_of(entry, IfBusy::Refuse))).await;
            }
            let Some(busy) = later.iter().position(|entry| entry.is_pending()) else {
                return;
            };
            left = &mut later[busy..];
            left.iter_mut().for_each(|entry| entry.release_bare_key());
        }
    }

    async fn claim_bare_key_of(&self, Entry { candidate, state }: &mut Entry<'_>, if_busy: IfBusy) {
        let dedupe = (candidate.prepared.dedupe.as_ref()).expect("a bare key belongs to a key");
        match self
            .claim_bare_key(&mut candidate.hook, dedupe, if_busy)
            .await
        {
            Ok(None) => {}
            Ok(Some(mismatch)) => *state = State::OtherQuery(mismatch.original),
            Err(why) => *state = State::Refused(why),
        }
    }

    /// Claims the keys on this node, and returns the number of entries before the first busy key. Waits only for the
    /// key of the first entry. No later entry holds a claim afterwards.
    async fn claim_until_busy<'a>(&'a self, entries: &mut [Entry<'a>], holders: &Holders) -> usize {
        let mut asked = HashSet::<KeyHash, RandomState>::default();
        let mut ready = 0;
        for (number, chunk) in entries.chunks_mut(MESSAGES_MAX).enumerate() {
            self.until_uncongested().await;
            if number == 0 {
                self.wait_if_busy(&mut chunk[0]).await;
            }
            let mut remote = Vec::new();
            for Entry { candidate, state } in chunk.iter_mut() {
                let Some(dedupe) = &candidate.prepared.dedupe else {
                    continue;
                };
                let is_first = !holders.0.contains_key(&dedupe.hash) && asked.insert(dedupe.hash);
                if !is_first || !matches!(state, State::Unasked | State::Busy) {
                    continue;
                }
                let (names, claim) = candidate.hook.wanted_claim(dedupe);
                if let Some(claimed) = self.claims.try_claim(names, claim, self.now_s()) {
                    *state = self.state_of(self.granted(claimed));
                    continue;
                }
                let answer =
                    (self.claims).claim_if_free(names, claim, self.now_s(), self.host.mono_us());
                remote.push(async move {
                    let claimed = answer.await;
                    *state = claimed.map_or(State::Busy, |own| self.state_of(self.granted(own)));
                });
            }
            join_all(remote).await;
            let is_busy = |entry: &Entry<'_>| matches!(entry.state, State::Busy);
            let Some(busy) = chunk.iter().position(is_busy) else {
                ready += chunk.len();
                continue;
            };
            for later in &mut chunk[busy..] {
                if matches!(later.state, State::OnNode(_)) {
                    later.state = State::Unasked;
                }
            }
            ready += busy;
            break;
        }
        match ready {
            0 => Box::pin(self.claim_until_busy(entries, holders)).await,
            _ => ready,
        }
    }

    async fn wait_if_busy<'a>(&'a self, Entry { candidate, state }: &mut Entry<'a>) {
        if let (State::Busy, Some(dedupe)) = (&*state, &candidate.prepared.dedupe) {
            let (names, claim) = candidate.hook.wanted_claim(dedupe);
            let claimed = (self.claims).claim(names, claim, self.now_s(), self.host.mono_us());
            *state = self.state_of(self.granted(claimed.await));
        }
    }

    /// Waits, for at most the request deadline, while messages to other cores are backed up. A single request is
    /// refused in that case. A batch waits, because its own messages may be the cause.
    async fn until_uncongested(&self) {
        let end_us = self.host.mono_us() + self.services.request_deadline.as_micros() as u64;
        while (self.congested)() && self.host.mono_us() < end_us {
            self.host.sleep(CONGESTION_INTERVAL).await;
        }
    }

    fn state_of(&self, claimed: Result<Claim, NotStored>) -> State<'_> {
        claimed.map_or_else(State::Refused, |claim| {
            State::OnNode(NodeClaim(&*self.claims, claim))
        })
    }

    /// Completes the claims that this node has granted, by making them in Redis.
    async fn confirm<'a>(&'a self, entries: &mut [Entry<'a>]) {
        let mut in_fleet = Vec::new();
        for Entry { candidate, state } in entries.iter_mut() {
            let Some(dedupe) = &candidate.prepared.dedupe else {
                continue;
            };
            let claim = match std::mem::replace(state, State::Unasked) {
                State::OnNode(claim) => claim.into_claim(),
                other => {
                    *state = other;
                    continue;
                }
            };
            let granted = |claim| State::Granted(FreeOnDrop(&*self.claims, claim));
            match self.claim_in_fleet(&candidate.hook.source, dedupe, claim) {
                Some(answer) => in_fleet.push(async move {
                    *state = answer.await.map_or_else(State::Refused, granted);
                }),
                None => *state = granted(claim),
            }
        }
        join_all(in_fleet).await;
    }

    /// Decides what to do with a candidate, from the result of its claim or of that of an earlier element with its
    /// key. Records the key's holder in `holders`.
    fn fate<'a>(
        &self,
        candidate: &mut Candidate,
        state: State<'a>,
        holders: &mut Holders,
    ) -> Fate<'a> {
        let hook = &mut candidate.hook;
        let Some(dedupe) = &candidate.prepared.dedupe else {
            return match state {
                State::Refused(why) => Fate::Answer(why),
                _ => Fate::Store(None),
            };
        };
        let fingerprint = Some(candidate.fingerprint);
        let holder = match state {
            State::Granted(claim) => {
                if let Some(mismatch) = candidate.mismatch
                    && let Err(why) = self.mark_mismatch(
                        hook,
                        dedupe,
                        mismatch,
                        candidate.prepared.decision.as_ref(),
                    )
                {
                    holders.0.insert(dedupe.hash, Err(why));
                    return Fate::NoRoom(why);
                }
                self.remember_url(hook, dedupe);
                let id = hook.id;
                (holders.0).insert(dedupe.hash, Ok(Holder { id, fingerprint }));
                return Fate::Store(Some(claim));
            }
            // Record the holder by its *alias*, a marked form of its ID which means that the event came with another
            // query. That makes this element, and the later ones with the same key, mismatches.
            State::OtherQuery(id) => Ok(Holder {
                id: ankusa_runtime::element_id::alias(id),
                fingerprint: None,
            }),
            State::Refused(NotStored::Duplicate(id)) => Ok(Holder {
                id,
                fingerprint: None,
            }),
            State::Refused(why) => Err(why),
            State::Unasked => holders.0[&dedupe.hash],
            State::Busy | State::OnNode(_) => {
                unreachable!("the claim of a ready entry is complete")
            }
        };
        holders.0.insert(dedupe.hash, holder);
        let holder = match holder {
            Ok(holder) => holder,
            Err(why @ NotStored::Unavailable(Outcome::StoreFull)) => return Fate::NoRoom(why),
            Err(why)
                if let Some(id) = hook.holder_to_compare(why)
                    && let Some(mismatch) =
                        self.mismatch_with(hook, dedupe, id, candidate.mismatch) =>
            {
                return Fate::ClaimAgain(mismatch);
            }
            Err(why) => return Fate::Answer(self.without_claim(hook, why)),
        };
        let mismatch = match (holder.fingerprint, candidate.mismatch) {
            (Some(first), None) => {
                let differs = first != candidate.fingerprint && hook.compares_bodies();
                differs.then_some(Mismatch {
                    original: holder.id,
                    difference: Difference::Body,
                })
            }
            (_, earlier) => self.mismatch_with(hook, dedupe, holder.id, earlier),
        };
        match mismatch {
            Some(mismatch) => Fate::ClaimAgain(mismatch),
            None => Fate::Answer(self.without_claim(hook, NotStored::Duplicate(holder.id))),
        }
    }

    async fn store(
        &self,
        mut candidate: Candidate,
        claim: Option<FreeOnDrop<'_>>,
        admission: &Admission,
    ) -> Result<Submitted, NotStored> {
        self.check_room_if_unwanted(&candidate.hook)?;
        let item = self.build_item(
            &mut candidate.hook,
            candidate.prepared.kept,
            candidate.prepared.decision.as_ref(),
            candidate.prepared.dedupe,
            claim.as_ref().map(|claim| claim.1),
        );
        let queued_us = self.host.mono_us();
        let reservation = self.enqueue_element(&item, admission).await?;
        // From here on the item keeps or frees the claim, so the guard must not free it.
        std::mem::forget(claim);
        Ok(Submitted {
            item,
            decision: candidate.prepared.decision,
            started_us: candidate.hook.started_us,
            queued_us,
            _reservation: reservation,
        })
    }
}
