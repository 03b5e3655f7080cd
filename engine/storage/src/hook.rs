//! A hook as the caller sees it, and as the group commit does.

use std::cell::Cell;
use std::rc::Rc;

use ankusa_commit::claims::{Claim, ClaimStore, Committing};
use ankusa_commit::group::{Item, StoredState, Verdict};
use ankusa_wal::{HookDraft, HookExtra, HookId, Host, Seq, Verification};
use bytes::Bytes;
use futures_channel::oneshot;

use crate::Error;
use crate::storage::{SOURCE, Shared, TENANT};

/// An upper bound on the size of a record without its key and body.
pub(crate) const RECORD_FIXED_BYTES: usize = 512;

/// The bytes to keep, and the key by which a retry is recognized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// From one byte to [`Hook::KEY_BYTES_MAX`]. Without a key, every commit stores a new hook.
    pub key: Option<Bytes>,
    /// At most [`Hook::BODY_BYTES_MAX`].
    pub body: Bytes,
}

impl Hook {
    /// The size limit of a key, 1 KiB.
    pub const KEY_BYTES_MAX: usize = 1 << 10;
    /// The size limit of a body, 1 MiB.
    pub const BODY_BYTES_MAX: usize = 1 << 20;

    /// A hook without a key.
    pub fn new(body: impl Into<Bytes>) -> Hook {
        Hook {
            key: None,
            body: body.into(),
        }
    }

    /// Sets [`Hook::key`].
    pub fn with_key(self, key: impl Into<Bytes>) -> Hook {
        Hook {
            key: Some(key.into()),
            ..self
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.key.as_ref().is_some_and(Bytes::is_empty) {
            return Err(Error::EmptyKey);
        }
        let check = |part, bytes, max| match bytes <= max {
            true => Ok(()),
            false => Err(Error::TooLarge { part, bytes, max }),
        };
        check("key", self.key_bytes(), Hook::KEY_BYTES_MAX)?;
        check("body", self.body.len(), Hook::BODY_BYTES_MAX)
    }

    fn key_bytes(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len)
    }
}

/// The result of a successful commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The hook's ID, which stays the same after a recovery. For a retry, it is that of the first hook.
    /// IDs do not sort in the order of their commits.
    pub id: HookId,
    /// Whether the key was known, so that nothing was stored.
    pub is_retry: bool,
}

/// A UUID of version 7.
pub(crate) fn new_id(host: &dyn Host) -> HookId {
    let [high, low] = [host.random() & 0xfff, host.random() >> 2].map(u128::from);
    let id = u128::from(host.wall_ms()) << 80 | 7 << 76 | high << 64 | 2 << 62 | low;
    HookId(id.to_be_bytes())
}

/// A hook between its claim and the end of its commit.
pub(crate) struct Submitted {
    pub(crate) shared: Rc<Shared>,
    pub(crate) hook: Hook,
    pub(crate) id: HookId,
    pub(crate) received_at_ms: u64,
    pub(crate) claim: Option<Claim>,
    pub(crate) verdict: Cell<Option<oneshot::Sender<Verdict>>>,
}

impl Item for Submitted {
    fn draft(&self, f: &mut dyn FnMut(&HookDraft<'_>)) {
        f(&HookDraft {
            id: self.id,
            received_at_ms: self.received_at_ms,
            tenant: TENANT,
            source: SOURCE,
            method: b"POST",
            target: b"/",
            headers: &[] as &[(&[u8], &[u8]); 0],
            content_type: b"",
            body: &self.hook.body,
            dedupe_key: self.hook.key.as_deref(),
            dedupe_ttl_s: self.claim.map_or(0, |_| self.shared.key_ttl_s),
            verification: Verification::None,
            client: ([0; 4], 0).into(),
            extra: HookExtra {
                sinks: &[self.shared.sink],
                dedupe_hash: self.claim.map(|claim| claim.key.0),
                archive: false,
                log: self.shared.log.is_some(),
            },
        });
    }

    fn record_bytes(&self) -> usize {
        RECORD_FIXED_BYTES + self.hook.key_bytes() + self.hook.body.len()
    }

    fn settle(&self, _seq: Seq, verdict: Verdict, stored: StoredState) {
        let shared = &*self.shared;
        if let Some(claim) = self.claim {
            let committing = Committing {
                claims: &*shared.claims,
                log: shared.log.as_deref(),
                claim,
                ttl_s: shared.key_ttl_s,
            };
            committing.settle(stored, shared.now_s());
        }
        self.abandon(verdict);
    }

    fn cut(&self) {
        if let Some(claim) = self.claim {
            ClaimStore::release(&*self.shared.claims, claim);
        }
    }

    fn abandon(&self, verdict: Verdict) {
        if let Some(sender) = self.verdict.take() {
            // The caller may have stopped waiting.
            let _ = sender.send(verdict);
        }
    }
}
