//! Recognizes a retry of an event that an earlier release has stored under another dedupe key.
//!
//! Some releases have changed the key of a preset. Suppose that an event arrives before the upgrade, and its retry after it.
//! The retry has a new key, so the node also looks up the old one.
//!
//! A lookup is a claim that is freed at once. It therefore works with and without fleet dedupe, waits for a hook that
//! is still being committed, and does not match a hook that its node has lost. Runs on the request's core.

use ankusa_commit::claims::KeyHash;
use ankusa_config::PreviousKey;
use ankusa_routing::dedupe::KeyPlan;
use ankusa_syntax::Lookup;
use ankusa_wal::Disk;

use super::Ingest;
use super::accept::{NewHook, NotStored};
use crate::ingest::fingerprint;
use crate::ingest::urls::Url;

impl NewHook {
    /// Whether an earlier release may have stored this event under another key. That is impossible if the key includes
    /// the URL, or if the hook holds the invalid lines of a split request, because the old keys
    /// covered neither.
    pub(super) fn may_have_legacy_key(&self) -> bool {
        let source = &self.source;
        (source.previous_key.is_some() || self.was_stored_whole())
            && !self.is_keyless()
            && self.tags.as_ref().is_none_or(|tags| tags.rest.is_none())
            && Url::of(source, self.request.head().target())
                .part_of_key(source)
                .is_empty()
    }

    /// Whether the hash of the request's body must be looked up as an old key. Release 0.4.0 did not split a request
    /// that is a single object, and stored it under that key.
    fn was_stored_whole(&self) -> bool {
        self.source.dedupe.is_some() && self.single().is_some()
    }
}

impl<D: Disk> Ingest<D> {
    /// Calls [`Ingest::check_previous_key`] for each key that an earlier release may have used.
    pub(super) async fn check_legacy_keys(
        &self,
        hook: &NewHook,
        current: Option<KeyHash>,
    ) -> Result<(), NotStored> {
        if let Some(previous) = &hook.source.previous_key {
            self.check_previous_key(hook, previous, current).await?;
        }
        if hook.was_stored_whole() {
            let previous = PreviousKey {
                key: KeyPlan::BodySha256,
                needs_same_body: false,
            };
            self.check_previous_key(hook, &previous, current).await?;
        }
        Ok(())
    }

    /// Fails with `Duplicate` if a hook holds the previous key, and with another error if the lookup fails. `current`
    /// is the key that the hook has claimed.
    async fn check_previous_key(
        &self,
        hook: &NewHook,
        previous: &PreviousKey<KeyPlan>,
        current: Option<KeyHash>,
    ) -> Result<(), NotStored> {
        let head = hook.request.head();
        let headers = |name: &str| Lookup::of(name, head.headers());
        let key =
            previous
                .key
                .extract(headers, hook.single().unwrap_or(&hook.request.body), || {
                    ankusa_routing::yield_if_due(&*self.host)
                });
        let dedupe = key.await.ok().map(|key| self.hashed(&hook.source, key, 0));
        if let Some(dedupe) = dedupe.filter(|old| current != Some(old.hash)) {
            // Claims in Redis are tracked by hook ID, so the lookup needs an ID of its own.
            let id = self.minter.mint(self.host.wall_ms(), self.host.random());
            match self.claim(&hook.source, &dedupe, id, hook.started_us).await {
                Ok(unused) => self.claims.release(unused),
                // In two cases, a match is not a duplicate. A hook that finds its own ID is being released from quarantine
                // again, and the first copy may have been lost. And with `needs_same_body`, different events could share
                // the old key, so the checksums of their bodies must agree too.
                Err(NotStored::Duplicate(original))
                    if original == hook.id
                        || previous.needs_same_body && !fingerprint::agree(original, hook.id) => {}
                Err(not_stored) => return Err(not_stored),
            }
        }
        Ok(())
    }
}
