//! Feeds hooks that are durable here and not known to be in the log to the reconciler: at boot
//! those above the watermark, all of them when the log lost what it held.
//!
//! The watermark stands still while hooks are fed; then each fed one that is not confirmed holds it.
//! A window bounds what is fed at a time, and admission's ceilings hold for it as for any other. One
//! that the log refuses for good gives its place back at once (`shard_log/aside.rs`); and where others
//! have all the room one hook goes without a place, so that this always ends. Runs on the shard core.

use std::collections::BTreeSet;
use std::time::Duration;

use ankusa_wal::record::Watermark;
use ankusa_wal::state::Holds;
use ankusa_wal::{Disk, Envelope, HookId, LogOffset, ReadError, Seq};
use bytes::Bytes;

use super::pending::Kept;
use super::shard_log::Fed;
use super::work::Work;
use crate::dedupe::claims::{Claim, Held, KeyHash};
use crate::dedupe::dedupe_hash;

/// Hooks that are fed and not confirmed, at most.
const WINDOW: usize = 1024;

/// How often it is looked whether there is room again.
const LOOK: Duration = Duration::from_millis(2);

/// How often it is said how far it is.
const SAY_US: u64 = 10_000_000;

/// Of the time between two looks, so much counts as waiting for the log.
const LISTENED_MAX_US: u64 = 100_000;

/// Attempts to read a hook.
const READS: u32 = 3;

/// Of those that were refused before, so many may be refused once more at a time.
const REFUSED_MAX: u64 = 64;

/// What was fed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Republished {
    /// Hooks published again, the refused ones included.
    pub records: u64,
    /// Of them refused by the log for good: they are stuck, and tried again every minute.
    pub refused: u64,
    /// Hooks that could not be read: they stay above the watermark for good, as exceptions.
    pub unreadable: u64,
    /// The log said nothing of any hook for as long as it was given: the rest is still to be fed.
    pub is_given_up: bool,
}

/// What is fed, and for how long.
pub(crate) struct Order<'a> {
    /// Only seqs below it: what is handed out later is published by its own group.
    pub(crate) limit: Seq,
    /// The epoch in which the log was read.
    pub(crate) read_in: u64,
    /// Whether the log was seen to have it then.
    pub(crate) seen: &'a dyn Fn(Seq) -> bool,
    /// A log that answers for no hook for so long is not waited for.
    pub(crate) patience: Option<Duration>,
}

struct Feed<'a, D: Disk> {
    work: &'a Work<D>,
    /// Only seqs below it: what is handed out later is published by its own group.
    limit: Seq,
    mark: Watermark,
    seen: &'a dyn Fn(Seq) -> bool,
    open: BTreeSet<Seq>,
    fed: Republished,
    patience_us: u64,
    /// For how long the log answered for none, and when that was last looked at.
    silent_us: u64,
    looked_us: u64,
    said_us: u64,
}

/// Feeds every live hook below the limit that the watermark does not cover and of which `seen` does
/// not say that the log has it; completes when each of them is confirmed, or refused for good.
/// From then on the watermark moves. What was confirmed and `seen` was so in `read_in`: when the log went
/// back since, every live hook is fed.
pub(crate) async fn feed<D: Disk>(work: &Work<D>, order: Order<'_>) -> Republished {
    let epoch = work.log.core().node().epoch();
    let is_same = epoch == order.read_in;
    let seen = &|seq| is_same && (order.seen)(seq);
    let mark = match is_same {
        true => work.store().state().meta().watermark.clone(),
        false => Watermark::default(),
    };
    let mut feed = Feed::new(work, order.limit, mark, seen);
    feed.patience_us = order
        .patience
        .map_or(u64::MAX, |time| time.as_micros() as u64);
    let mut from = 0;
    while !feed.is_over() {
        let next = feed.next(&mut from);
        match next {
            Ok(Some((seq, id))) => feed.one(seq, id).await,
            Ok(None) => {
                work.log.watermark_may_move(epoch);
                break;
            }
            Err(()) => {}
        }
        if work.host.must_yield() {
            work.host.yield_now().await;
        }
    }
    feed.drain(1).await;
    feed.fed.is_given_up = !feed.open.is_empty() && !work.log.is_closed();
    feed.fed
}

/// Feeds again what the log refused for good when it was fed, one after the other: some of them, where it
/// refuses them still.
pub(crate) async fn feed_aside<D: Disk>(work: &Work<D>) {
    let mut feed = Feed::new(work, Seq(0), Watermark::default(), &|_| false);
    let mut from = work.log.aside_from();
    while !feed.is_over() && feed.fed.refused < REFUSED_MAX {
        let Some(seq) = work.log.next_aside(from) else {
            from = Seq(0);
            break;
        };
        from = Seq(seq.0 + 1);
        let id = {
            let state = work.store().state();
            let hook = state.slot_of_seq(seq).and_then(|slot| state.hook(slot));
            hook.map(|hook| hook.id)
        };
        match id {
            Some(id) => feed.one(seq, id).await,
            None => work.log.note_gone(seq),
        }
        feed.drain(1).await;
        if work.host.must_yield() {
            work.host.yield_now().await;
        }
    }
    work.log.rest_aside(from);
}

impl<'a, D: Disk> Feed<'a, D> {
    fn new(
        work: &'a Work<D>,
        limit: Seq,
        mark: Watermark,
        seen: &'a dyn Fn(Seq) -> bool,
    ) -> Feed<'a, D> {
        let now_us = work.log.now_us();
        Feed {
            work,
            limit,
            mark,
            seen,
            open: BTreeSet::new(),
            fed: Republished::default(),
            patience_us: u64::MAX,
            silent_us: 0,
            looked_us: now_us,
            said_us: now_us,
        }
    }

    /// Nobody waits any longer.
    fn is_over(&self) -> bool {
        self.work.log.is_closed() || (!self.open.is_empty() && self.silent_us > self.patience_us)
    }

    /// The next hook to feed. `Err`: a stretch was passed, go on.
    fn next(&self, from: &mut u32) -> Result<Option<(Seq, HookId)>, ()> {
        let state = self.work.store().state();
        let slot = match state.next_hook(*from) {
            Ok(Some(slot)) => slot,
            Ok(None) => return Ok(None),
            Err(next) => {
                *from = next;
                return Err(());
            }
        };
        *from = slot.0 + 1;
        let hook = state.hook(slot).ok_or(())?;
        // IMPORTANT: a recovery delivers every hook in the log, and this one failed verification.
        if hook.holds.has(Holds::QUARANTINE) {
            return Err(());
        }
        let is_confirmed =
            hook.seq <= self.mark.seq && self.mark.exceptions.binary_search(&hook.seq).is_err();
        if hook.seq >= self.limit || is_confirmed || (self.seen)(hook.seq) {
            return Err(());
        }
        Ok(Some((hook.seq, hook.id)))
    }

    async fn one(&mut self, seq: Seq, id: HookId) {
        let log = &self.work.log;
        for attempt in 1.. {
            match self.work.store().read(seq).await {
                Ok(hook) => {
                    let envelope = Bytes::copy_from_slice(&hook);
                    drop(hook);
                    self.put(seq, id, envelope).await;
                    return;
                }
                // Finished or undone meanwhile: it needs the log no more, or is carried.
                Err(ReadError::NotFound(_)) => {
                    log.note_gone(seq);
                    return;
                }
                Err(error) if attempt == READS => {
                    tracing::error!(
                        shard = %log.id(), %seq, %error,
                        "cannot read a stored hook to republish it; run `ankusa wal verify`"
                    );
                    log.note_unreadable(seq);
                    self.fed.unreadable += 1;
                    return;
                }
                Err(_) => self.work.host.sleep(LOOK).await,
            }
        }
    }

    async fn put(&mut self, seq: Seq, id: HookId, envelope: Bytes) {
        self.drain(WINDOW).await;
        let held = self.held(id, &envelope);
        let kept = Kept {
            id,
            envelope,
            sinks: Box::default(),
            dedupe_hash: held.map(|held| held.claim.key.0),
            archive: false,
            first_us: self.work.log.now_us(),
            floor: LogOffset(0),
            quota_bytes: 0,
        };
        // Others may have all the room, and for good: one goes without.
        while !self
            .work
            .log
            .feed(seq, kept.clone(), held, self.open.is_empty())
        {
            self.work.host.sleep(LOOK).await;
            self.look();
            if self.is_over() {
                return;
            }
        }
        if self.open.is_empty() {
            self.silent_us = 0;
        }
        self.open.insert(seq);
        self.fed.records += 1;
    }

    /// The claim that the hook's dedupe row stands for.
    fn held(&self, id: HookId, envelope: &[u8]) -> Option<Held> {
        let read = Envelope::parse(envelope).ok()?;
        let hash_key = &self.work.hash_key;
        let hash = dedupe_hash(hash_key, read.tenant, read.source, read.dedupe_key?);
        let key = KeyHash(hash);
        // A clock that was ahead then holds the key no longer than any other.
        let now_s = (self.work.host.steady_ms() / 1000) as u32;
        let received_s = now_s.min((read.received_at_ms / 1000) as u32);
        Some(Held {
            claim: Claim { key, id },
            expiry_s: received_s.saturating_add(read.dedupe_ttl_s),
        })
    }

    /// Forgets what is confirmed, counts what was refused for good, and says now and then how far it is.
    fn look(&mut self) {
        let (log, fed) = (&self.work.log, &mut self.fed);
        let before = self.open.len();
        self.open.retain(|seq| {
            let became = log.fed(*seq);
            fed.refused += u64::from(became == Fed::Refused);
            became == Fed::Open
        });
        let now_us = log.now_us();
        // A process that was stopped meanwhile has not listened.
        let since_us = now_us.saturating_sub(self.looked_us).min(LISTENED_MAX_US);
        self.looked_us = now_us;
        self.silent_us = match self.open.len() < before {
            true => 0,
            false => self.silent_us + since_us,
        };
        if now_us.saturating_sub(self.said_us) >= SAY_US {
            self.said_us = now_us;
            tracing::info!(
                shard = %log.id(), records = fed.records, refused = fed.refused, open = self.open.len(),
                "republishing unconfirmed hooks to the intake log"
            );
        }
    }

    /// Completes when fewer than `below` fed hooks are open, or nobody waits any longer.
    async fn drain(&mut self, below: usize) {
        while self.open.len() >= below && !self.is_over() {
            self.look();
            if self.open.len() >= below {
                self.work.host.sleep(LOOK).await;
            }
        }
    }
}
