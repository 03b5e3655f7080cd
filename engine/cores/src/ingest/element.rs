//! Makes a hook of one part of a split request: its ID, its dedupe key and its headers.
//!
//! A *batch* is a request that the source's `split` divides into *elements*. The invalid lines of a batch become one
//! further hook, the *rest*. A batch that is not divided is stored *whole*. A *fingerprint* is a checksum of a body
//! that is kept in the hook's ID, and tells a retry from another event with the same dedupe key.
//!
//! An element's ID is derived from the ID of its request, its position and its fingerprint. New requests, releases
//! from quarantine and replays all make their elements here, so they agree on IDs and keys. Runs on the core that has
//! the batch.

use ankusa_config::split::Split;
use ankusa_routing::Piece;
use ankusa_routing::dedupe::{DedupeKey, KeyPlan, MissingKey};
use ankusa_runtime::element_id;
use ankusa_syntax::{
    BATCH_CONTEXT, BATCH_ID, BATCH_ITEM, BATCH_SINGLE, CLOUD_EVENT, CLOUD_EVENT_BATCH, Lookup,
    TEST_MARK, describes_body,
};
use ankusa_wal::format::{envelope, mismatch};
use ankusa_wal::{Envelope, Headers, HookDraft, HookExtra, HookId, Host, Seq};
use bytes::Bytes;

use super::urls::Url;
use super::{Source, fingerprint};
use crate::ingest::pipeline::batch::{Divided, Hold, NotDivided, Origin, Whole};

/// One part of a split request, with its position in that request. It becomes a hook of its own.
pub struct Element {
    request: HookId,
    /// The id of the request, as text.
    pub(super) batch: [u8; 36],
    /// The position of this element in its batch, counted from 1.
    number: usize,
    /// The number of elements in the batch, not counting the hook for its invalid lines.
    count: usize,
    /// The number of hooks that the batch becomes, including the one for its invalid lines.
    hooks: usize,
    piece: Piece,
}

impl Element {
    /// The elements of a request.
    pub fn all(request: HookId, pieces: Vec<Piece>) -> impl Iterator<Item = Element> {
        let mut batch = [0; 36];
        let count = pieces.iter().filter(|piece| piece.flaw.is_none()).count();
        let hooks = pieces.len();
        request.write_text(&mut batch);
        pieces
            .into_iter()
            .zip(1..)
            .map(move |(piece, number)| Element {
                request,
                batch,
                number,
                count,
                hooks,
                piece,
            })
    }

    /// The body of the element's hook.
    pub fn body(&self) -> &Bytes {
        &self.piece.body
    }

    /// If this is the rest of a batch, returns why its lines are invalid. The rest gets an ID like that of an element,
    /// so erasing the request also erases it. It gets none of an element's headers, so other code treats it as a batch
    /// that was stored whole.
    pub fn flaw(&self) -> Option<&ankusa_routing::SplitError> {
        self.piece.flaw.as_deref()
    }

    /// An upper bound on what its headers add to a record.
    pub(super) fn record_bytes(&self) -> usize {
        200 + self.piece.context.len()
    }

    pub(super) async fn fingerprint(&self, rule: &Split, host: &dyn Host) -> u32 {
        let hash = self.hash(rule, host).await;
        let bytes = hash.as_ref().map_or(&self.body()[..], DedupeKey::as_bytes);
        fingerprint::of(host, bytes).await
    }

    pub(super) fn id(&self, fingerprint: u32) -> HookId {
        element_id::derive(self.request, self.number - 1, self.hooks, fingerprint)
    }

    /// Returns the element's dedupe key. `extracted` is the key that the source's `dedupe` has found in it. If
    /// there is none and the rule allows it, the hash of the body is used.
    pub(super) async fn key(
        &self,
        extracted: Result<DedupeKey, MissingKey>,
        rule: &Split,
        host: &dyn Host,
    ) -> Result<DedupeKey, MissingKey> {
        let (key, has_hash) = match extracted {
            Err(_) if rule.key.falls_back => (hash_of(self.body(), rule, host).await?, true),
            extracted => (extracted?, rule.key.has_hash),
        };
        if !(has_hash && self.piece.has_own_context) {
            return Ok(key);
        }
        // The *context* is the data that the element takes from the objects around it in the batch. Equal bodies with
        // different contexts are different events, so a key that hashes the body must also hash the context.
        let context = hash_of(&self.piece.context, rule, host).await?;
        DedupeKey::of_bytes(&[key.as_bytes(), b":", context.as_bytes()].concat())
            .ok_or(MissingKey::Empty)
    }

    /// Returns the hash of the body without the fields of `dedupe.except`, or `None` if the fingerprint covers the
    /// entire body.
    pub(super) async fn hash(&self, rule: &Split, host: &dyn Host) -> Option<DedupeKey> {
        let hash = rule
            .key
            .is_fingerprint_hashed
            .then(|| hash_of(self.body(), rule, host))?;
        hash.await.ok()
    }

    /// A dedupe key that only this element of this request has.
    pub(super) fn key_of_position(&self) -> Option<DedupeKey> {
        DedupeKey::of_bytes(
            &[
                &self.batch[..],
                b"/",
                itoa::Buffer::new().format(self.number).as_bytes(),
            ]
            .concat(),
        )
    }

    /// Visits the headers that link the element to its request.
    pub fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        if self.flaw().is_some() {
            return;
        }
        let mut item = smallvec::SmallVec::<u8, 16>::new();
        item.extend_from_slice_copy(itoa::Buffer::new().format(self.number).as_bytes());
        item.push(b'/');
        item.extend_from_slice_copy(itoa::Buffer::new().format(self.count).as_bytes());
        each(BATCH_ID, &self.batch);
        each(BATCH_ITEM, &item);
        if self.piece.is_single {
            each(BATCH_SINGLE, b"true");
        }
        if !self.piece.context.is_empty() {
            each(BATCH_CONTEXT, &self.piece.context);
        }
    }
}

/// Whether the method, the sub-path or the query of a request can be an event, so that a batch without elements still
/// needs a hook. `target` lacks the source's credential.
pub(super) fn has_event_in_head(source: &Source, method: &[u8], target: &[u8]) -> bool {
    let has_sub_path = || match source.endpoint.sub_path(&String::from_utf8_lossy(target)) {
        Some(sub_path) => !sub_path.is_empty(),
        // The source's path has changed since the hook was stored.
        None => source.endpoint.config.sub_paths,
    };
    method != b"POST" || target.contains(&b'?') || has_sub_path()
}

/// The media type of an element, given that of its request.
pub fn content_type(of_request: &[u8], rule: &Split) -> &'static [u8] {
    let media_type = super::fields::split(of_request, b';').0.trim_ascii();
    let is = |other: &str| media_type.eq_ignore_ascii_case(other.as_bytes());
    if is(CLOUD_EVENT_BATCH) && rule.keeps_envelope {
        return CLOUD_EVENT_BATCH.as_bytes();
    }
    // An item of an array inside an event is not an event.
    let is_event = rule.keeps_envelope || rule.paths.iter().all(|path| path.segments.is_empty());
    match is_event && (is(CLOUD_EVENT) || is(CLOUD_EVENT_BATCH)) {
        true => CLOUD_EVENT.as_bytes(),
        false => b"application/json",
    }
}

/// Returns the plan for the dedupe key of a whole batch or a rest, which hashes the body. The plan `of_elements` must
/// not be used, because it could yield the key of a single element. Another batch, or a corrected line, that has this
/// key would then be dropped as a duplicate.
///
/// The parts of `of_elements` that read headers are kept. For example, if a header names the shop, equal bodies from
/// two shops hold different events.
pub(super) fn key_of_whole(of_elements: &KeyPlan) -> KeyPlan {
    let hash = KeyPlan::BodySha256;
    match of_elements {
        KeyPlan::Parts(parts) if parts.iter().any(KeyPlan::reads_headers) => {
            let from_headers = parts.iter().filter(|part| part.reads_headers());
            KeyPlan::Parts(from_headers.cloned().chain([hash]).collect())
        }
        _ => hash,
    }
}

async fn hash_of(json: &[u8], rule: &Split, host: &dyn Host) -> Result<DedupeKey, MissingKey> {
    let plan = KeyPlan::body_sha256(rule.key.except.clone());
    // Boxed, so that its state does not enlarge the future of every other request.
    Box::pin(plan.extract(
        |_| Lookup::Absent,
        json,
        || ankusa_routing::yield_if_due(host),
    ))
    .await
}

/// Whether the fingerprints in the two IDs show that the new hook `id` has another body than `original`. Only 12 bits
/// of an element's fingerprint are compared if the other bits may hold its group or its position. The result is false
/// if the fingerprints were computed over different parts of the body.
pub(super) fn bodies_differ(source: &Source, original: HookId, id: HookId) -> bool {
    let Some(rule) = source.split().filter(|_| element_id::is_derived(id)) else {
        return fingerprint::differ(original, id);
    };
    let has_bucket = source.routing().is_some_and(|own| own.group_by.is_some());
    let has_wide_index = [original, id]
        .into_iter()
        .any(element_id::may_have_wide_index);
    let mask = match has_bucket || has_wide_index {
        true => 0xFFF,
        false => u32::MAX,
    };
    (element_id::is_derived(original) || !rule.key.is_fingerprint_hashed)
        && (element_id::fingerprint(original) ^ element_id::fingerprint(id)) & mask != 0
}

/// A batch that was stored whole, split under the current settings of its source.
pub struct StoredBatch<'a> {
    hook: Envelope<'a>,
    source: &'a Source,
    rule: &'a Split,
    headers: Vec<(&'a [u8], &'a [u8])>,
    _hold: Hold,
}

impl<'a> StoredBatch<'a> {
    /// Splits a stored hook, and returns it with its parts. Returns `None` if the hook is an element, or still
    /// cannot be split.
    pub async fn split(
        hook: Envelope<'a>,
        source: &'a Source,
        ingest: &super::Ingest<impl ankusa_wal::Disk>,
    ) -> Option<(StoredBatch<'a>, Vec<Piece>)> {
        let rule = source.split()?;
        if hook.headers().any(|(name, _)| name == BATCH_ID) {
            return None;
        }
        let signatures = source.endpoint.config.verify.signature_headers();
        let headers = Vec::from_iter(
            hook.headers()
                .filter(|(name, _)| *name != mismatch::MARK && !describes_body(name, &signatures)),
        );
        let header_bytes = headers.iter().map(|(name, value)| name.len() + value.len());
        let encoding = hook
            .headers()
            .find(|(name, _)| name.eq_ignore_ascii_case(b"content-encoding"));
        let whole = Whole {
            origin: Origin::Resend,
            source,
            rule,
            verification: hook.verification,
            content_encoding: encoding.map(|(_, value)| value),
            method: hook.method,
            target: hook.target,
            body: &Bytes::copy_from_slice(hook.body),
            head_bytes: header_bytes.sum::<usize>() + hook.target.len(),
        };
        let Divided { pieces, hold, .. } = match ingest.divide(&whole, async || Ok(())).await {
            Ok(divided) => divided,
            Err(NotDivided::Whole(error @ ankusa_routing::SplitError::Shortage(_))) => {
                ingest.report_whole(hook.id, source, &error);
                return None;
            }
            Err(_) => return None,
        };
        let batch = StoredBatch {
            hook,
            source,
            rule,
            headers,
            _hold: hold,
        };
        Some((batch, pieces))
    }

    /// Encodes an element as a stored hook. It contains its dedupe key, from which the idempotency key is derived,
    /// but that key is not reserved, so it makes no other hook a duplicate.
    pub async fn envelope(&self, element: &Element, host: &dyn Host) -> Vec<u8> {
        let (hook, mut key) = (&self.hook, None);
        if let Some((plan, _)) = &self.source.dedupe {
            let headers = |name: &str| Lookup::of(name, self.headers.iter().copied());
            let pause = || ankusa_routing::yield_if_due(host);
            key = match element.flaw() {
                Some(_) => key_of_whole(plan)
                    .extract(headers, element.body(), pause)
                    .await
                    .ok(),
                None => {
                    let extracted = plan.extract(headers, element.body(), pause).await;
                    element.key(extracted, self.rule, host).await.ok()
                }
            };
            let url = Url::of(self.source, hook.target);
            key = key.map(|key| url.scope(key, self.source));
            // A *mismatch* is a hook that arrived with the key of another hook, but with another body or URL. Its
            // elements need keys of their own too. The key of a whole batch includes the hash of its body, so only the
            // URL can have differed, and the new key is derived from the URL.
            if hook.is_mismatch() {
                key = key.map(|key| key.of_mismatch(url.hash().as_bytes()));
            }
        }
        if self.headers.iter().any(|(name, _)| *name == TEST_MARK) {
            key = key.map(super::test_hook::separate_key);
        }
        let draft = HookDraft {
            id: element.id(element.fingerprint(self.rule, host).await),
            received_at_ms: hook.received_at_ms,
            tenant: hook.tenant,
            source: hook.source,
            method: hook.method,
            target: hook.target,
            headers: &ElementHeaders(self, element),
            content_type: match element.flaw() {
                Some(_) => hook.content_type,
                None => content_type(hook.content_type, self.rule),
            },
            body: element.body(),
            dedupe_key: key.as_ref().map(DedupeKey::as_bytes),
            dedupe_ttl_s: 0,
            verification: hook.verification,
            client: hook.client,
            extra: HookExtra::default(),
        };
        let mut bytes = vec![0; envelope::encoded_len(&draft)];
        envelope::encode(&draft, Seq(0), &mut bytes);
        bytes
    }
}

struct ElementHeaders<'a>(&'a StoredBatch<'a>, &'a Element);

impl Headers for ElementHeaders<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        self.0
            .headers
            .iter()
            .for_each(|(name, value)| each(name, value));
        self.1.visit(each);
    }
}
