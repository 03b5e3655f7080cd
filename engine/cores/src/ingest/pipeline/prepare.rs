//! Decides what a hook needs before its dedupe key is *claimed*, or reserved: the headers that are stored, its
//! sinks, and that key.
//!
//! The key depends on how the hook has come: from a provider, as an *element* of a request that `split` has
//! divided, from quarantine, or as a test. That is resolved here, once, so that the later steps only claim and
//! queue. Runs on the request's core.

use ankusa_commit::claims::{KeyHash, dedupe_hash};
use ankusa_routing::Decision;
use ankusa_routing::dedupe::DedupeKey;
use ankusa_runtime::element_id;
use ankusa_syntax::{Lookup, TEST_AGENT};
use ankusa_wal::Disk;
use ankusa_wal::hook::Verification;

use super::Ingest;
use super::accept::NewHook;
use crate::ingest::element::key_of_whole;
use crate::ingest::item::{Dedupe, HeaderSet};
use crate::ingest::sources::Source;
use crate::ingest::urls::{self, Url, UrlCheck};

const QUARANTINE_KEY_TTL_S: u32 = 72 * 3600;

/// What the source's settings have decided about a hook.
pub(super) struct Prepared {
    /// The headers that are stored with the hook.
    pub(super) kept: HeaderSet,
    /// The result of the source's filters.
    pub(super) decision: Option<Decision>,
    /// The key to claim. `None` if the hook is stored without one.
    pub(super) dedupe: Option<Dedupe>,
}

impl<D: Disk> Ingest<D> {
    pub(super) async fn prepare(&self, hook: &mut NewHook) -> Prepared {
        let kept = HeaderSet::kept(&hook.request, &hook.source);
        let decision = self.group_and_filter(hook, kept).await;
        self.note_signature(hook);
        let dedupe = match hook.is_keyless() {
            true => {
                hook.note_event_sinks(decision.as_ref());
                None
            }
            false => (self.dedupe_key(hook).await).or_else(|| self.quarantine_key(hook)),
        };
        Prepared {
            kept,
            decision,
            dedupe,
        }
    }

    /// Records that the hook's stored signature is right for its body and the source's key. A sink that signs in
    /// the provider's format would compute the same signature, so its delivery need not hash the body again.
    fn note_signature(&self, hook: &NewHook) {
        if let Some(key) = &hook.source.signature_key
            && let Some(keys) = self.services.hashed_keys.as_ref()
            && hook.verification == Verification::Verified
            && !hook.is_from_quarantine
            && hook.source.test.is_none()
            && hook.source.split().is_none()
        {
            keys.insert(hook.id, key.expose());
        }
    }

    /// Extracts the key that the source's `dedupe` names. `None` if the source has none, or the request lacks it.
    pub(super) async fn dedupe_key(&self, hook: &NewHook) -> Option<Dedupe> {
        let (request, source) = (&hook.request, &hook.source);
        let (plan, ttl_s) = source.dedupe.as_ref()?;
        // If a source has `split` but this hook is no element, it is a request that could not be split, or the invalid
        // lines of one. Its key must come from the hash of its body. The source's own plan could yield the key of a
        // single element, and that element would be dropped as a duplicate when it arrives again.
        let is_whole = source.split().is_some() && hook.element().is_none();
        let of_whole = is_whole.then(|| key_of_whole(plan));
        let plan = of_whole.as_ref().unwrap_or(plan);
        let head = request.head();
        let headers = |name: &str| Lookup::of(name, head.headers());
        let query = source.endpoint.query_as_body(request);
        let body = query.as_deref().unwrap_or(&request.body);
        // The core's hasher saves time by hashing the bodies of several ready tasks together. The elements of a batch
        // come one after another, so each would wait for the hasher without sharing its work.
        let hasher = (self.services.hasher.as_ref()).filter(|_| hook.element().is_none());
        let mut key = plan
            .extract_with(headers, body, hasher, || {
                ankusa_routing::yield_if_due(&*self.host)
            })
            .await;
        if head.method() != b"POST" {
            // The same body at another URL is another event, as in `PUT /users/1` and `PUT /users/2`.
            if query.is_none() && hook.element().is_none() && plan.hashes_body() {
                let target = source.endpoint.stored_target(head.target());
                let extend = |key: DedupeKey| {
                    DedupeKey::of_bytes(
                        &[key.as_bytes(), b":", head.method(), &target[..]].concat(),
                    )
                };
                key = key
                    .and_then(|key| extend(key).ok_or(ankusa_routing::dedupe::MissingKey::Empty));
            }
        } else if let (Some(keys), Ok(key)) = (self.services.hashed_keys.as_ref(), &key) {
            keys.note(hook.id, plan, key);
        }
        if let Some((element, rule)) = hook.element().zip(source.split()) {
            key = element.key(key, rule, &*self.host).await;
        }
        let counts = &source.counts.keys;
        // Record for `status` whether the key was found. A found key is skipped while the counts are healthy, because
        // it would not change them. Test hooks do not count, because `ankusa send` always includes the key, which says
        // nothing about the real sender.
        if (key.is_err() || !counts.is_healthy()) && !is_whole && source.test.is_none() {
            match &key {
                Ok(_) if head.header("user-agent") == Some(TEST_AGENT.as_bytes()) => {}
                Ok(_) => counts.note_found(),
                Err(reason) => counts.note_missing(
                    element_id::fingerprint(hook.id),
                    self.host.wall_ms(),
                    reason,
                ),
            }
        }
        let key = key.inspect_err(|reason| self.observer.key_missing(source.index, *reason));
        let key = key.ok()?;
        urls::watch_for_retries(hook, &key);
        let url = Url::of(source, head.target());
        Some(Dedupe {
            url: url.check(source, &key),
            ..self.hashed(source, url.scope(key, source), *ttl_s)
        })
    }

    /// The key of an element from quarantine that has no key of its own. If the release from quarantine is interrupted,
    /// it starts again at the first element of the batch. A key that names the element's position keeps it from being
    /// stored twice.
    fn quarantine_key(&self, hook: &NewHook) -> Option<Dedupe> {
        let tags = hook.tags.as_ref().filter(|_| hook.is_from_quarantine)?;
        // `rest` is the hook that holds the invalid lines of a split request.
        let element = tags.element.as_ref().or(tags.rest.as_deref())?;
        Some(self.hashed(
            &hook.source,
            element.key_of_position()?,
            QUARANTINE_KEY_TTL_S,
        ))
    }

    /// Hashes a key for its claim. A test hook from the admin API gets a separate key, so that it cannot make the
    /// provider's event a duplicate.
    pub(super) fn hashed(&self, source: &Source, key: DedupeKey, ttl_s: u32) -> Dedupe {
        let key = match source.test {
            Some(_) => crate::ingest::test_hook::separate_key(key),
            None => key,
        };
        Dedupe {
            hash: self.hash_of(source, &key),
            key,
            ttl_s,
            url: UrlCheck::None,
        }
    }

    pub(super) fn hash_of(&self, source: &Source, key: &DedupeKey) -> KeyHash {
        KeyHash(dedupe_hash(
            &self.hash_key,
            &source.tenant,
            &source.name,
            key.as_bytes(),
        ))
    }
}
