//! Dedupe claims: which hook holds a key, and how a retry with the same key is answered.
//!
//! A claim is *pending* during its hook's commit. It is then either *promoted*, so that retries get the
//! hook's id until the key expires, or *freed*, which makes the key available. The caller must promote a claim only
//! after the hook is durable everywhere that the mode requires. This module guarantees that no two hooks hold
//! one key at the same time.
//!
//! Pure; the caller passes the time. Each core has one `Claims` for the keys that hash to it, and only that core uses
//! it. Other cores send it messages. This state is only in memory: the shards store the keys with their hooks, and load
//! them into it at startup. A *row* is one promoted key with its hook and its expiry.

mod carried;
mod fleet;
pub(crate) mod hash;
mod loader;
mod router;
mod settle;
pub(crate) mod store;
mod table;
#[cfg(test)]
mod tests;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use ankusa_wal::HookId;

pub use carried::{Attached, CarriedClaim};
pub use fleet::{FleetAnswer, FleetAsked, FleetClaims, FleetKey};
pub use hash::dedupe_hash;
pub(crate) use loader::StoredKey;
pub use router::{Claim, ClaimMessage, ClaimRouter, Claimed};
pub use settle::Committing;
pub use store::{Asked, ClaimStore, FreeOnDrop};
pub(crate) use table::KeyTable;

/// 128-bit keyed hash of (tenant, source, key).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub [u8; 16]);

impl KeyHash {
    /// The core that owns this key in memory, of `cores`.
    pub fn owner(self, cores: usize) -> usize {
        let mut low = [0u8; 8];
        low.copy_from_slice(&self.0[..8]);
        (u64::from_le_bytes(low) % cores.max(1) as u64) as usize
    }

    fn table_hash(self) -> u64 {
        let mut high = [0u8; 8];
        high.copy_from_slice(&self.0[8..]);
        u64::from_le_bytes(high)
    }
}

/// Hashes of the names of a tenant and a source. They decide only which key is evicted from a full table, so a
/// collision merely makes two sources count as one. The tag is sent to a key's core in the high bits of
/// [`Ticket::number`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SourceTag(u32);

impl SourceTag {
    const UNKNOWN: SourceTag = SourceTag(0);
    const SHIFT: u32 = 32;

    fn of(names: [&[u8]; 2]) -> SourceTag {
        use std::hash::BuildHasher;
        let [tenant, source] =
            names.map(|name| foldhash::quality::FixedState::default().hash_one(name) as u16);
        SourceTag(u32::from(tenant.max(1)) << 16 | u32::from(source))
    }

    fn tenant(self) -> u32 {
        self.0 >> 16
    }

    fn in_ticket(ticket: Ticket) -> SourceTag {
        SourceTag((ticket.number >> Self::SHIFT) as u32)
    }

    fn ticket_number(self, request: u64) -> u64 {
        (u64::from(self.0) << Self::SHIFT) | (request % (1 << Self::SHIFT))
    }
}

/// Identifies a waiting claim request: a core, and a number that is unique among that core's open requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The requesting core.
    pub core: u16,
    /// The number of the request on that core.
    pub number: u64,
}

/// The answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The hook now holds the key. The caller must commit it, then promote or free the claim.
    Granted,
    /// The key is held by this fully committed hook.
    Duplicate(HookId),
    /// This hook has the key, but lacks its copy on the disk or in the intake log. A retry must be neither acknowledged
    /// nor stored.
    Carried(HookId),
    /// The key is pending, and the request may not wait for it, usually because too many do.
    Crowded,
}

/// An answer and its recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The request that is answered.
    pub to: Ticket,
    /// The hook for which the key was claimed.
    pub id: HookId,
    /// The answer.
    pub answer: Answer,
}

/// Limit on requests that wait for one pending key. Further requests get [`Answer::Crowded`].
pub(crate) const WAITERS_MAX: usize = 1024;

/// Whether a request may wait for a pending key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queueing {
    Allowed,
    Never,
}

#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    id: HookId,
}

#[derive(Debug)]
struct Pending {
    holder: HookId,
    source: SourceTag,
    /// The disk write or the publish has failed, and the node is retrying it. Requests get [`Answer::Carried`].
    carried: bool,
    waiters: VecDeque<Waiter>,
}

/// The claims that one core owns.
#[derive(Debug)]
pub(crate) struct Claims {
    rows: KeyTable,
    pending: HashMap<KeyHash, Pending, foldhash::fast::RandomState>,
}

impl Claims {
    /// Creates an empty table for at most `keys_max` promoted keys. At the limit, each new key evicts an old one.
    pub(crate) fn new(keys_max: usize) -> Claims {
        Claims {
            rows: KeyTable::new(keys_max),
            pending: HashMap::default(),
        }
    }

    /// Claims `key` for the hook `id`. Returns `None` if the key is pending. The answer then comes later, as
    /// a [`Reply`] from [`Claims::promote`], [`Claims::release`] or [`Claims::carry`].
    #[cfg(test)]
    pub(crate) fn claim(
        &mut self,
        key: KeyHash,
        id: HookId,
        ticket: Ticket,
        now_s: u32,
    ) -> Option<Answer> {
        self.claim_with(Queueing::Allowed, key, id, ticket, now_s)
    }

    fn claim_with(
        &mut self,
        queueing: Queueing,
        key: KeyHash,
        id: HookId,
        ticket: Ticket,
        now_s: u32,
    ) -> Option<Answer> {
        if let Some(pending) = self.pending.get_mut(&key) {
            if pending.carried {
                return Some(Answer::Carried(pending.holder));
            }
            if queueing == Queueing::Never || pending.waiters.len() >= WAITERS_MAX {
                return Some(Answer::Crowded);
            }
            pending.waiters.push_back(Waiter { ticket, id });
            return None;
        }
        self.claim_unless_pending(SourceTag::in_ticket(ticket), key, id, now_s)
    }

    /// Like [`Claims::claim`], but does not queue the request if the key is pending.
    fn claim_unless_pending(
        &mut self,
        source: SourceTag,
        key: KeyHash,
        id: HookId,
        now_s: u32,
    ) -> Option<Answer> {
        let Entry::Vacant(vacant) = self.pending.entry(key) else {
            return None;
        };
        if let Some(original) = self.rows.get(key, now_s) {
            return Some(Answer::Duplicate(original));
        }
        vacant.insert(Pending {
            holder: id,
            source,
            carried: false,
            waiters: VecDeque::new(),
        });
        Some(Answer::Granted)
    }

    /// Promotes the claim of the fully committed hook `id`: retries are its duplicates until `expiry_s`. If another
    /// hook now holds the key, nothing changes, so a hook that completes after giving up its key never takes it back.
    /// Returns whether `id` holds the key.
    pub(crate) fn promote(
        &mut self,
        key: KeyHash,
        id: HookId,
        expiry_s: u32,
        now_s: u32,
        out: &mut Vec<Reply>,
    ) -> bool {
        let mut source = SourceTag::UNKNOWN;
        match self.pending.get(&key) {
            Some(pending) if pending.holder != id => return false,
            Some(_) => {
                if let Some(pending) = self.pending.remove(&key) {
                    source = pending.source;
                    out.extend(pending.waiters.iter().map(|w| Reply {
                        to: w.ticket,
                        id: w.id,
                        answer: Answer::Duplicate(id),
                    }));
                }
            }
            // No claim is pending, for example because the hook was published again. Keep an existing row, because its
            // expiry dates from the acknowledgement and is more accurate.
            None => {
                if let Some(held) = self.rows.get(key, now_s) {
                    return held == id;
                }
            }
        }
        self.rows.insert_for(source, key, id, expiry_s, now_s);
        true
    }

    /// Frees the claim of the hook `id`, which was stored nowhere, and grants the key to the first waiter.
    /// Does nothing if `id` does not hold the key.
    pub(crate) fn release(&mut self, key: KeyHash, id: HookId, out: &mut Vec<Reply>) {
        let Some(pending) = self.pending.get_mut(&key) else {
            return;
        };
        if pending.holder != id {
            return;
        }
        match pending.waiters.pop_front() {
            Some(next) => {
                pending.holder = next.id;
                pending.carried = false;
                out.push(Reply {
                    to: next.ticket,
                    id: next.id,
                    answer: Answer::Granted,
                });
            }
            None => {
                self.pending.remove(&key);
            }
        }
    }

    /// Frees the key of the hook `id`, whether pending or promoted, because the hook is not known to be fully
    /// committed. Does nothing if another hook holds the key.
    pub(crate) fn give_up(&mut self, key: KeyHash, id: HookId, now_s: u32, out: &mut Vec<Reply>) {
        if self.rows.get(key, now_s) == Some(id) {
            self.rows.remove(key);
        }
        self.release(key, id, out);
    }

    /// Marks the claim of `id` as carried: retries get [`Answer::Carried`] until it is promoted or freed. If `id` has a
    /// promoted key, that becomes pending again. This happens when a hook that was read from the store at startup is
    /// not confirmed by the intake log, or when the intake log has lost the hook.
    pub(crate) fn carry(&mut self, key: KeyHash, id: HookId, out: &mut Vec<Reply>) {
        if self.rows.get(key, 0) == Some(id) {
            self.rows.remove(key);
            self.pending.entry(key).or_insert(Pending {
                holder: id,
                source: SourceTag::UNKNOWN,
                carried: true,
                waiters: VecDeque::new(),
            });
        }
        let Some(pending) = self.pending.get_mut(&key) else {
            return;
        };
        if pending.holder != id {
            return;
        }
        pending.carried = true;
        out.extend(pending.waiters.drain(..).map(|w| Reply {
            to: w.ticket,
            id: w.id,
            answer: Answer::Carried(id),
        }));
    }

    /// Removes a waiter whose request timed out. If a grant is already in transit, the requesting core must
    /// free it on arrival.
    pub(crate) fn cancel(&mut self, key: KeyHash, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(&key) {
            pending.waiters.retain(|w| w.ticket != ticket);
        }
    }

    /// Loads a durable row at startup. If two rows have the same key, the newer hook wins (ids increase with
    /// time). The older hook must have given up its claim, or the newer one would not have been accepted. If
    /// the older hook won and gave up again during this startup, it would remove the key of an acknowledged
    /// hook.
    ///
    /// An expiry of 0 records that a repair of the store has taken the key from this hook, so the key is removed.
    pub(crate) fn restore(&mut self, key: KeyHash, id: HookId, expiry_s: u32, now_s: u32) {
        if expiry_s == 0 && self.rows.get(key, now_s) == Some(id) {
            self.rows.remove(key);
        }
        let is_newer = self.rows.get(key, now_s).is_none_or(|held| held < id);
        if expiry_s > now_s && is_newer {
            self.rows.insert(key, id, expiry_s, now_s);
        }
    }

    /// Removes expired keys, checking at most `rows_max` rows.
    pub(crate) fn sweep(&mut self, now_s: u32, rows_max: usize) {
        self.rows.sweep(now_s, rows_max);
    }

    /// The number of promoted keys, including expired ones that are not yet swept.
    pub(crate) fn key_count(&self) -> usize {
        self.rows.len()
    }

    /// The number of keys evicted at `keys_max`. An eviction can cause a duplicate, but never loses a hook.
    pub(crate) fn evicted_count(&self) -> u64 {
        self.rows.evicted_count()
    }

    /// The number of pending claims.
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Bytes held by promoted keys.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes()
    }
}
