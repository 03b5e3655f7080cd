//! The verifier of one source, and the verification of one request.
//!
//! Pure; runs on the request's core. Keys are prepared once, when the source is built. A *plan* says where a
//! scheme's signature is and what it covers. The *candidates* are the signatures that a request offers.
//!
//! The signature header is checked first, then the timestamp, then the hash. A request with an unreadable
//! signature or a timestamp outside the tolerance therefore causes no hashing of its body.

use std::rc::Rc;

use ankusa_config::Secret;
use ankusa_runtime::hasher::{self, Hasher};
use ankusa_syntax::{Lookup, decode_base64};
use aws_lc_rs::{constant_time, digest, hmac};
use ed25519_dalek::{Signature, StreamVerifier, VerifyingKey};

use super::encoding::SIGNATURE_BYTES_MAX;
use super::header::{CANDIDATES_MAX, ED25519_CANDIDATES_MAX, Wanted, required};
use super::plan::{Plan, Reading};
use super::{Reason, Verified};

/// Bytes hashed between two chances to yield, summed over all secrets and signatures. This takes about a
/// third of a millisecond.
const SLICE_BYTES: usize = 256 * 1024;

/// Decides whether a request comes from the holder of a source's secret.
pub struct Verifier {
    pub(super) scheme: &'static str,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    /// Accept everything: the source has `verify: none`.
    Open,
    /// Refuse everything: the secret is not usable, or the scheme needs the entire request.
    Refusing,
    /// Refuse everything, like `Refusing`, because the module `jwt` verifies these requests. The token is in this
    /// header.
    Jwt {
        header: Box<str>,
    },
    Signed {
        plans: Vec<Plan>,
        keys: Keys,
    },
    Bearer {
        header: Box<str>,
        /// The authentication scheme that precedes the token. May be empty.
        word: Box<[u8]>,
        tokens: Vec<digest::Digest>,
    },
    Basic {
        credentials: Vec<digest::Digest>,
    },
}

pub(super) enum Keys {
    Hmac(HmacKeys),
    Ed25519(Vec<VerifyingKey>),
}

pub(super) struct HmacKeys {
    pub(super) keys: Vec<hmac::Key>,
    /// The secrets of `keys`, for the core's `Hasher`, which hashes the bodies of several requests together. Empty
    /// unless the hash function is SHA-256.
    pub(super) batch_secrets: Vec<Secret>,
}

impl Keys {
    fn wanted(&self) -> Wanted {
        match self {
            Keys::Hmac(HmacKeys { keys, .. }) => Wanted {
                bytes: keys.first().map_or(0, |k| k.algorithm().tag_len()),
                count_max: CANDIDATES_MAX,
            },
            Keys::Ed25519(_) => Wanted {
                bytes: SIGNATURE_BYTES_MAX,
                count_max: ED25519_CANDIDATES_MAX,
            },
        }
    }

    fn begin(&self, reading: Reading) -> Result<Check, Reason> {
        Ok(Check(match self {
            Keys::Hmac(HmacKeys { keys, .. }) => {
                let mut contexts: Vec<_> = keys.iter().map(hmac::Context::with_key).collect();
                contexts.iter_mut().for_each(|c| c.update(&reading.before));
                State::Hmac { contexts, reading }
            }
            Keys::Ed25519(keys) => {
                let mut streams = Vec::new();
                for (secret_index, key) in keys.iter().enumerate() {
                    let signatures = reading.candidates.iter();
                    // Skip candidates that are not well-formed signatures; they cannot match.
                    let signatures = signatures.filter_map(|s| Signature::from_slice(s).ok());
                    for mut stream in signatures.filter_map(|s| key.verify_stream(&s).ok()) {
                        stream.update(&reading.before);
                        streams.push((secret_index, stream));
                        // The signed bytes before the body are hashed without yielding, once for each stream, so limit
                        // their total. The signed headers of real providers are far shorter.
                        if reading.before.len() * streams.len() > SLICE_BYTES {
                            return Err(Reason::MalformedSignature);
                        }
                    }
                }
                State::Ed25519 {
                    streams,
                    reading,
                    matched: None,
                }
            }
        }))
    }
}

impl Verifier {
    /// The name of the scheme, as in `verify.type`.
    pub fn scheme(&self) -> &'static str {
        self.scheme
    }

    /// The lower-case name of the header that carries the secret itself. That header must never be stored or
    /// forwarded.
    pub(crate) fn credential_header(&self) -> Option<&str> {
        match &self.kind {
            Kind::Bearer { header, .. } | Kind::Jwt { header } => Some(header),
            Kind::Basic { .. } => Some("authorization"),
            Kind::Open | Kind::Refusing | Kind::Signed { .. } => None,
        }
    }

    /// Runs all checks that do not need the body. `now_s` is the time of receipt, also when a quarantined
    /// hook is verified again later.
    pub fn begin<'h>(
        &self,
        headers: impl Fn(&str) -> Lookup<'h>,
        now_s: u64,
    ) -> Result<Check, Reason> {
        let passed = |signed, secret_index| {
            Ok(Check(State::Passed(Verified {
                signed,
                secret_index,
                timestamp_s: None,
            })))
        };
        match &self.kind {
            Kind::Open => passed(false, 0),
            Kind::Refusing | Kind::Jwt { .. } => Err(Reason::BadSecret),
            Kind::Bearer {
                header,
                word,
                tokens,
            } => {
                let token = credentials(required(headers(header))?, word)?;
                passed(true, position(tokens, &sha256(&[token]))?)
            }
            Kind::Basic { credentials: known } => {
                let encoded = credentials(required(headers("authorization"))?, b"basic")?;
                let pair = decode_base64(encoded).ok_or(Reason::MalformedSignature)?;
                passed(true, position(known, &sha256(&[&pair]))?)
            }
            Kind::Signed { plans, keys } => keys.begin(read(plans, keys, headers, now_s)?),
        }
    }

    /// Like [`Verifier::begin`], without an allocation. Returns `None` unless the scheme is an HMAC and
    /// the body is short enough to be hashed without yielding.
    pub(crate) fn begin_short<'a, 'h>(
        &'a self,
        headers: impl Fn(&str) -> Lookup<'h>,
        body: &'a [u8],
        now_s: u64,
    ) -> Result<Option<ShortCheck<'a>>, Reason> {
        match &self.kind {
            Kind::Signed {
                plans,
                keys: keys @ Keys::Hmac(hmac),
            } if body.len() * hmac.keys.len() <= SLICE_BYTES => Ok(Some(ShortCheck {
                hmac,
                reading: read(plans, keys, headers, now_s)?,
                body,
            })),
            _ => Ok(None),
        }
    }

    /// Verifies a whole body without yielding, for short bodies and work outside the request path.
    pub fn verify<'h>(
        &self,
        headers: impl Fn(&str) -> Lookup<'h>,
        body: &[u8],
        now_s: u64,
    ) -> Result<Verified, Reason> {
        if let Some(check) = self.begin_short(&headers, body, now_s)? {
            return check.finish();
        }
        let mut check = self.begin(headers, now_s)?;
        check.update(body);
        check.finish()
    }
}

/// A short request whose headers have passed their checks.
pub(crate) struct ShortCheck<'a> {
    hmac: &'a HmacKeys,
    reading: Reading,
    body: &'a [u8],
}

impl ShortCheck<'_> {
    /// Computes and compares the signatures like [`ShortCheck::finish`]. If that is faster, `hasher` hashes the
    /// body together with those of other requests.
    pub(crate) async fn finish_with(
        &self,
        hasher: Option<&Rc<Hasher>>,
    ) -> Result<Verified, Reason> {
        let secrets = self.hmac.batch_secrets.iter().map(Secret::expose);
        match hasher::join_hmacs(hasher, secrets, &self.signed()).await {
            Some(tags) => self.compare(tags.iter()),
            None => self.finish(),
        }
    }

    fn finish(&self) -> Result<Verified, Reason> {
        self.compare(self.hmac.keys.iter().map(|key| {
            let mut context = hmac::Context::with_key(key);
            for part in self.signed() {
                if !part.is_empty() {
                    context.update(part);
                }
            }
            context.sign()
        }))
    }

    fn signed(&self) -> [&[u8]; 3] {
        [&self.reading.before, self.body, &self.reading.after]
    }

    fn compare(&self, tags: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<Verified, Reason> {
        Ok(Verified {
            signed: true,
            secret_index: matching_tag(tags, &self.reading).ok_or(Reason::NoMatch)?,
            timestamp_s: self.reading.timestamp_s,
        })
    }
}

/// The verification of one request in progress. Pass it the body in order, then call [`Check::finish`].
///
/// Dropping it has no effect.
pub struct Check(State);

enum State {
    Passed(Verified),
    Hmac {
        contexts: Vec<hmac::Context>,
        reading: Reading,
    },
    /// One stream per pair of key and signature, because Ed25519 hashes both with the message.
    Ed25519 {
        streams: Vec<(usize, StreamVerifier)>,
        reading: Reading,
        matched: Option<usize>,
    },
}

impl Check {
    /// How many body bytes to pass between two yields.
    pub fn chunk_bytes(&self) -> usize {
        match &self.0 {
            State::Hmac { contexts, .. } => SLICE_BYTES / contexts.len().max(1),
            State::Ed25519 { streams, .. } => SLICE_BYTES / streams.len().max(1),
            _ => SLICE_BYTES,
        }
    }

    /// Whether the result does not depend on the body, so that the caller need not pass it.
    pub(crate) fn is_decided(&self) -> bool {
        matches!(self.0, State::Passed(_))
    }

    /// Hashes the next bytes of the body, which must be exactly as received.
    pub fn update(&mut self, body: &[u8]) {
        match &mut self.0 {
            State::Passed(_) => {}
            State::Hmac { contexts, .. } => contexts.iter_mut().for_each(|c| c.update(body)),
            State::Ed25519 { streams, .. } => streams.iter_mut().for_each(|(_, s)| s.update(body)),
        }
    }

    /// Does one step of the work of [`Check::finish`], so that the caller can yield in between. Call it after
    /// the whole body was passed. Returns false if no work was left. Ed25519 needs a curve multiplication for
    /// each key and signature, and the sender chooses the number of signatures.
    pub fn step(&mut self) -> bool {
        let State::Ed25519 {
            streams,
            reading,
            matched,
        } = &mut self.0
        else {
            return false;
        };
        let Some((secret_index, mut stream)) = streams.pop().filter(|_| matched.is_none()) else {
            return false;
        };
        stream.update(&reading.after);
        if stream.finalize_and_verify().is_ok() {
            *matched = Some(secret_index);
        }
        true
    }

    /// Returns the result. The whole body must have been passed.
    pub fn finish(mut self) -> Result<Verified, Reason> {
        while self.step() {}
        let (matched, timestamp_s) = match self.0 {
            State::Passed(verified) => return Ok(verified),
            State::Hmac { contexts, reading } => {
                let tags = contexts.into_iter().map(|mut context| {
                    context.update(&reading.after);
                    context.sign()
                });
                (matching_tag(tags, &reading), reading.timestamp_s)
            }
            State::Ed25519 {
                reading, matched, ..
            } => (matched, reading.timestamp_s),
        };
        let secret_index = matched.ok_or(Reason::NoMatch)?;
        Ok(Verified {
            signed: true,
            secret_index,
            timestamp_s,
        })
    }
}

/// Reads a request with the first plan whose signature header it has.
fn read<'h>(
    plans: &[Plan],
    keys: &Keys,
    headers: impl Fn(&str) -> Lookup<'h>,
    now_s: u64,
) -> Result<Reading, Reason> {
    let present = |plan: &&Plan| headers(&plan.header) != Lookup::Absent;
    let plan = plans.iter().find(present).ok_or(Reason::MissingSignature)?;
    plan.read(keys.wanted(), headers, now_s)
}

/// The index of the first tag that equals a candidate. Compares all pairs, in constant time.
fn matching_tag(tags: impl Iterator<Item = impl AsRef<[u8]>>, reading: &Reading) -> Option<usize> {
    let mut matched = None;
    for (secret_index, tag) in tags.enumerate() {
        for candidate in reading.candidates.iter() {
            let equal = constant_time::verify_slices_are_equal(tag.as_ref(), candidate);
            matched = matched.or(equal.is_ok().then_some(secret_index));
        }
    }
    matched
}

/// Returns the credentials after the scheme name, or the whole value if `scheme` is empty.
pub(super) fn credentials<'h>(value: &'h [u8], scheme: &[u8]) -> Result<&'h [u8], Reason> {
    if scheme.is_empty() {
        return Ok(value);
    }
    let (word, rest) = value
        .split_at_checked(scheme.len())
        .ok_or(Reason::BadScheme)?;
    if !word.eq_ignore_ascii_case(scheme) || !(rest.is_empty() || rest.starts_with(b" ")) {
        return Err(Reason::BadScheme);
    }
    match rest.trim_ascii() {
        b"" => Err(Reason::MalformedSignature),
        token => Ok(token),
    }
}

/// Returns the index of the matching digest. Comparing digests instead of tokens keeps the timing from
/// revealing a token's content or length.
pub(super) fn position(known: &[digest::Digest], given: &digest::Digest) -> Result<usize, Reason> {
    let mut matched = None;
    for (index, digest) in known.iter().enumerate() {
        let equal = constant_time::verify_slices_are_equal(digest.as_ref(), given.as_ref());
        matched = matched.or(equal.is_ok().then_some(index));
    }
    matched.ok_or(Reason::NoMatch)
}

pub(super) fn sha256(parts: &[&[u8]]) -> digest::Digest {
    let mut context = digest::Context::new(&digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish()
}
