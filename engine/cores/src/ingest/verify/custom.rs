//! Verifies a request under a [`CustomVerify`] section: builds the signed message from the URL, the
//! headers and fields of the body, and checks it with HMAC, Ed25519, ECDSA or RSA.
//!
//! The cheap checks come first: a request with an unreadable signature, an old timestamp or another
//! audience causes no hashing and no download. Runs on a shard core and yields while it hashes.

use std::rc::Rc;

use ankusa_config::scheme::{Proof, Scheme, SchemeKeys};
use ankusa_config::signatures::hmac_algorithm;
use ankusa_config::{CustomVerify, HmacHash, Secret, SignatureEncoding};
use ankusa_routing::yield_if_due;
use ankusa_runtime::hasher::{self, Digests, Hasher};
use ankusa_syntax::template::{Field, Part, listed_headers};
use ankusa_syntax::{JsonScan, PublicKey, Scalar, ScanStep, document};
use ankusa_wal::Host;
use aws_lc_rs::signature::{self, ParsedPublicKey, VerificationAlgorithm};
use aws_lc_rs::{constant_time, digest, hmac};
use serde_json::Value;
use smallvec::SmallVec;

use super::check::{position, sha256};
use super::encoding::decode_base64;
use super::header::{
    CANDIDATES_MAX, ED25519_CANDIDATES_MAX, check_window, parse_seconds, parse_timestamp,
};
use super::plan::Layout;
use super::{Reason, Verified};
use crate::ingest::endpoint::Endpoint;
use crate::ingest::fields::{Fields, Text, replace, scalar, split};
use crate::ingest::screen::Rejection;

/// Bytes hashed between two chances to yield.
const SLICE_BYTES: usize = 64 * 1024;

/// The longest field with signatures.
const SIGNATURE_FIELD_BYTES_MAX: usize = 8 * 1024;

/// Verifies a request that was received at `now_s`.
pub(in crate::ingest) async fn verify(
    config: &CustomVerify,
    endpoint: &Endpoint,
    fields: &Fields<'_>,
    now_s: u64,
    host: Option<&dyn Host>,
    hasher: Option<&Rc<Hasher>>,
) -> Result<Verified, Rejection> {
    if let Proof::Jwt(jwt) = &config.proof {
        return super::jwt::verify(jwt, endpoint, fields, now_s, host).await;
    }
    if config.names_form_field() {
        fields.read_form(host).await?;
    }
    let scope = |element| Scope {
        config,
        endpoint,
        fields,
        element,
        now_s,
        host,
        // The hasher gathers the work of several requests. The elements of one `for_each` array come one after
        // another, so each would wait for it separately.
        hasher: hasher.filter(|_| config.for_each.is_none()),
    };
    let Some(path) = &config.for_each else {
        return scope(None).verify().await;
    };
    let elements = document::find(fields.json()?, path).and_then(Value::as_array);
    // Each element has its own signature, and all must pass. An empty array has no signature, so it fails.
    let mut result = Err(Reason::MissingSignature.into());
    for element in elements.into_iter().flatten() {
        if let Some(host) = host {
            yield_if_due(host).await;
        }
        result = Ok(scope(Some(element)).verify().await?);
    }
    result
}

/// The index of the token that equals `value`, compared in constant time.
pub(in crate::ingest) fn match_token(
    tokens: &[Secret],
    from: &Field,
    value: &[u8],
) -> Result<usize, Reason> {
    let known: Vec<_> = tokens
        .iter()
        .map(|token| sha256(&[token.expose()]))
        .collect();
    position(&known, &sha256(&[value])).or_else(|reason| match from {
        // A base64 token that was pasted into a URL without escaping: its `+` was decoded as a space.
        Field::Query(_) => position(&known, &sha256(&[&replace(value, b' ', b'+')])),
        _ => Err(reason),
    })
}

/// What is being verified: a request, or one element of its `for_each` array.
struct Scope<'a> {
    config: &'a CustomVerify,
    endpoint: &'a Endpoint,
    fields: &'a Fields<'a>,
    element: Option<&'a Value>,
    now_s: u64,
    host: Option<&'a dyn Host>,
    hasher: Option<&'a Rc<Hasher>>,
}

impl<'a> Scope<'a> {
    async fn verify(&self) -> Result<Verified, Rejection> {
        if let Proof::Token(from) = &self.config.proof {
            let secret_index = match_token(&self.config.secrets, from, &self.require(from)?)?;
            return Ok(Verified {
                signed: true,
                secret_index,
                timestamp_s: None,
            });
        }
        // Report the failure of the scheme that the request uses, not that of the others.
        let mut reason = Reason::MissingSignature;
        for scheme in self.config.schemes() {
            match self.verify_scheme(scheme).await {
                Err(Rejection::Invalid(Reason::MissingSignature)) => {}
                Err(Rejection::Invalid(Reason::BadScheme))
                    if reason != Reason::MissingSignature => {}
                Err(Rejection::Invalid(other)) => reason = other,
                result => return result,
            }
        }
        Err(reason.into())
    }

    async fn verify_scheme(&self, scheme: &'a Scheme) -> Result<Verified, Rejection> {
        let values = scheme
            .signature_from
            .iter()
            .filter_map(|field| self.get(field).transpose());
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let first = values.first().ok_or(Reason::MissingSignature)?;
        let layout = Layout::new(&scheme.parse, &scheme.sig_prefix, true);
        let signatures = decode_signatures(scheme, &layout, &values)?;

        let (mut timestamp, mut timestamp_s) = (Text::default(), None);
        if let Some(tolerance_s) = scheme.tolerance_s {
            timestamp = match &scheme.timestamp_from {
                Some(field) => self.timestamp(scheme, field).await?,
                None if scheme.is_positional => split(first, b',').0.trim_ascii().into(),
                None => layout
                    .timestamp(first, scheme.timestamp_key.as_deref())?
                    .into(),
            };
            let parse = if scheme.seconds_only {
                parse_seconds
            } else {
                parse_timestamp
            };
            let seconds = *timestamp_s.insert(parse(&timestamp)?);
            check_window(seconds, self.now_s, tolerance_s)?;
        }
        if let Some(field) = &scheme.audience_from {
            let value = self.require(field)?;
            if !scheme.audience.iter().any(|own| own.as_bytes() == &*value) {
                return Err(Reason::NoMatch.into());
            }
        }

        let mut message = self.message(scheme, &timestamp).await?;
        let downloaded;
        let keys = match &scheme.keys {
            SchemeKeys::Secrets => None,
            SchemeKeys::Public(keys) => Some(&keys[..]),
            SchemeKeys::Certificate { from, urls } => {
                let url = self.require(from)?;
                downloaded = [self
                    .endpoint
                    .certificates
                    .key(&url, urls, self.fields.head.peer().ip(), self.now_s)
                    .await?];
                Some(&downloaded[..])
            }
        };
        let urls = match scheme.signed.iter().any(Part::reads_url) {
            true => self.endpoint.signed_urls(&self.fields.head),
            false => vec![String::new()],
        };
        for url in urls {
            for (piece, part) in message
                .iter_mut()
                .zip(&scheme.signed)
                .filter(|(_, part)| part.reads_url())
            {
                *piece = part.of_url(&url).into_bytes().into();
            }
            for &hash in scheme.hashes {
                let matched = match keys {
                    None => self.match_hmac(hash, &message, &signatures).await,
                    Some(keys) => self.match_public(keys, hash, &message, &signatures).await,
                };
                if let Some(secret_index) = matched {
                    return Ok(Verified {
                        signed: true,
                        secret_index,
                        timestamp_s,
                    });
                }
            }
        }
        Err(Reason::NoMatch.into())
    }

    /// Reads the timestamp. If it is the only field that the scheme needs from a JSON body, the body is scanned instead
    /// of parsed, so that the parser's limits on size and values do not apply.
    async fn timestamp(&self, scheme: &Scheme, field: &Field) -> Result<Text<'a>, Reason> {
        let mut scan = match field {
            Field::Json(path) if !scheme.parses_body() => JsonScan::new(path.clone()),
            _ => return self.require(field),
        };
        loop {
            match scan.scan_step(self.fields.body) {
                ScanStep::Pending => {
                    if let Some(host) = self.host {
                        yield_if_due(host).await;
                    }
                }
                ScanStep::Found(Scalar::Short(text)) => return Ok(text.into()),
                _ => return Err(Reason::MissingSignature),
            }
        }
    }

    /// The signed message, one piece for each part of the template. The pieces for the URL are left empty, because the
    /// caller tries several spellings of it.
    async fn message(&self, scheme: &'a Scheme, timestamp: &[u8]) -> Result<Vec<Text<'a>>, Reason> {
        let body_hash = scheme
            .body_hash_from
            .as_ref()
            .map_or(Ok(None), |field| self.get(field))?;
        if let Some(given) = &body_hash
            && !given.eq_ignore_ascii_case(&self.body_sha256().await)
        {
            return Err(Reason::NoMatch);
        }
        let mut message: Vec<Text<'a>> = Vec::new();
        for part in &scheme.signed {
            message.push(match part {
                Part::Literal(text) => text.as_bytes().into(),
                Part::Field(field @ Field::Header(_)) => self.require(field)?,
                Part::Field(field) => self.get(field)?.unwrap_or_default(),
                Part::Lower(field) => {
                    let value = match field {
                        Field::Header(_) => self.require(field)?,
                        _ => self.get(field)?.unwrap_or_default(),
                    };
                    value.to_ascii_lowercase().into()
                }
                Part::Body => self.fields.body.into(),
                Part::BodySha256 => self.body_sha256().await.into(),
                Part::BodyCrc32 => {
                    let mut crc = flate2::Crc::new();
                    self.feed(&[self.fields.body.into()], |bytes| crc.update(bytes))
                        .await;
                    crc.sum().to_string().into_bytes().into()
                }
                Part::Form if body_hash.is_none() => {
                    let mut text = Vec::with_capacity(self.fields.body.len());
                    for (name, value) in self.fields.read_form(self.host).await? {
                        let pair = [name, value].map(|part| Text::from(&part[..]));
                        self.feed(&pair, |bytes| text.extend_from_slice(bytes))
                            .await;
                    }
                    text.into()
                }
                Part::JsonLines(names) => json_lines(self.json()?, names)?.into(),
                Part::Timestamp => timestamp.to_vec().into(),
                Part::Method => self.fields.head.method().into(),
                Part::Audience => scheme.audience.concat().into_bytes().into(),
                Part::Headers(list) => self.listed(scheme, list)?.into(),
                Part::Form | Part::Url | Part::Path | Part::PathEscaped | Part::Hmac(_) => {
                    Text::default()
                }
            });
        }
        Ok(message)
    }

    /// Returns the value of the placeholder `{headers:LIST}`: the headers that the header `list` names, as
    /// `name:value` pairs joined with `;`.
    fn listed(&self, scheme: &Scheme, list: &str) -> Result<Vec<u8>, Reason> {
        let list = self.require(&Field::Header(list.into()))?;
        if list.len() > SIGNATURE_FIELD_BYTES_MAX {
            return Err(Reason::MalformedSignature);
        }
        let names = listed_headers(&String::from_utf8_lossy(&list));
        if scheme
            .listed_timestamp()
            .is_some_and(|name| !names.contains(name))
        {
            return Err(Reason::MalformedSignature);
        }
        let mut pairs = Vec::new();
        for name in names {
            let value = self.require(&Field::Header(name.clone()))?;
            pairs.push([name.as_bytes(), b":", &value].concat());
        }
        Ok(pairs.join(&b';'))
    }

    async fn match_hmac(
        &self,
        hash: HmacHash,
        message: &[Text<'_>],
        signatures: &[Vec<u8>],
    ) -> Option<usize> {
        for (index, secret) in self.config.secrets.iter().enumerate() {
            let is_given = |tag: &[u8]| {
                let is_equal = |given: &Vec<u8>| constant_time::verify_slices_are_equal(tag, given);
                signatures.iter().any(|given| is_equal(given).is_ok())
            };
            let has_matched = match self.hmac_in_batch(hash, secret, message).await {
                Some(tags) => is_given(&tags[0]),
                None => is_given(self.hmac(hash, secret, message).await.as_ref()),
            };
            if has_matched {
                return Some(index);
            }
        }
        None
    }

    async fn hmac_in_batch(
        &self,
        hash: HmacHash,
        secret: &Secret,
        message: &[Text<'_>],
    ) -> Option<Digests> {
        let hasher = self.hasher.filter(|_| hash == HmacHash::Sha256);
        let parts = SmallVec::<_, 8>::from_iter(message.iter().map(|piece| &piece[..]));
        hasher::join_hmacs(hasher, std::iter::once(secret.expose()), &parts).await
    }

    async fn hmac(&self, hash: HmacHash, secret: &Secret, message: &[Text<'_>]) -> hmac::Tag {
        let key = hmac::Key::new(hmac_algorithm(hash), secret.expose());
        let mut context = hmac::Context::with_key(&key);
        self.feed(message, |bytes| context.update(bytes)).await;
        context.sign()
    }

    async fn match_public(
        &self,
        keys: &[PublicKey],
        hash: HmacHash,
        message: &[Text<'_>],
        signatures: &[Vec<u8>],
    ) -> Option<usize> {
        for (index, key) in keys.iter().enumerate() {
            for given in signatures {
                if self.check_public(key, hash, message, given).await.is_some() {
                    return Some(index);
                }
            }
        }
        None
    }

    /// `Some` if `given` is a signature of `message` by `key`.
    async fn check_public(
        &self,
        key: &PublicKey,
        hash: HmacHash,
        message: &[Text<'_>],
        given: &[u8],
    ) -> Option<()> {
        let (der, algorithm): (_, &'static dyn VerificationAlgorithm) = match (key, hash) {
            (PublicKey::Ed25519(key), _) => {
                let mut stream = key.verify_stream(&given.try_into().ok()?).ok()?;
                self.feed(message, |bytes| stream.update(bytes)).await;
                return stream.finalize_and_verify().ok();
            }
            (PublicKey::P256(der), _) if given.len() == 64 => {
                (der, &signature::ECDSA_P256_SHA256_FIXED)
            }
            (PublicKey::P256(der), _) => (der, &signature::ECDSA_P256_SHA256_ASN1),
            (PublicKey::Rsa(der), HmacHash::Sha1) => (
                der,
                &signature::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
            ),
            (PublicKey::Rsa(der), HmacHash::Sha256) => {
                (der, &signature::RSA_PKCS1_2048_8192_SHA256)
            }
            (PublicKey::Rsa(der), HmacHash::Sha512) => {
                (der, &signature::RSA_PKCS1_2048_8192_SHA512)
            }
        };
        let digest = self.digest(hash, message).await;
        ParsedPublicKey::new(algorithm, der)
            .ok()?
            .verify_digest_sig(&digest, given)
            .ok()
    }

    async fn body_sha256(&self) -> Vec<u8> {
        if let Some(digests) = hasher::join_sha256(self.hasher, self.fields.body).await {
            return hex::encode(digests[0]).into_bytes();
        }
        hex::encode(
            self.digest(HmacHash::Sha256, &[self.fields.body.into()])
                .await,
        )
        .into_bytes()
    }

    async fn digest(&self, hash: HmacHash, message: &[Text<'_>]) -> digest::Digest {
        let mut context = digest::Context::new(hmac_algorithm(hash).digest_algorithm());
        self.feed(message, |bytes| context.update(bytes)).await;
        context.finish()
    }

    async fn feed(&self, message: &[Text<'_>], mut update: impl FnMut(&[u8])) {
        for slice in message.iter().flat_map(|piece| piece.chunks(SLICE_BYTES)) {
            if let Some(host) = self.host {
                yield_if_due(host).await;
            }
            update(slice);
        }
    }

    fn json(&self) -> Result<&'a Value, Reason> {
        self.element.map_or_else(|| self.fields.json(), Ok)
    }

    fn get(&self, field: &Field) -> Result<Option<Text<'a>>, Reason> {
        match field {
            Field::Json(path) => scalar(document::find(self.json()?, path)),
            _ => self.fields.get(field),
        }
    }

    fn require(&self, field: &Field) -> Result<Text<'a>, Reason> {
        self.get(field)?.ok_or(Reason::MissingSignature)
    }
}

/// Decodes the signatures in `values`; there is at least one.
fn decode_signatures(
    scheme: &Scheme,
    layout: &Layout,
    values: &[Text<'_>],
) -> Result<Vec<Vec<u8>>, Reason> {
    if values
        .iter()
        .any(|value| !(1..=SIGNATURE_FIELD_BYTES_MAX).contains(&value.len()))
    {
        return Err(Reason::MalformedSignature);
    }
    let entries = values.iter().flat_map(|value| {
        let fields = value.split(|byte| scheme.is_positional && *byte == b',');
        let signatures = fields.skip(scheme.is_positional.into());
        signatures.flat_map(|field| layout.entries(field))
    });
    let mut texts = entries
        .filter_map(|entry| entry.strip_prefix(&*layout.prefix))
        .peekable();
    texts.peek().ok_or(Reason::BadScheme)?;
    let decode = |text| match scheme.encoding {
        SignatureEncoding::Hex => hex::decode(text).ok(),
        SignatureEncoding::Base64 => decode_base64(text),
    };
    let signatures: Vec<_> = texts.filter_map(decode).collect();
    let count_max = match scheme.keys {
        SchemeKeys::Secrets => CANDIDATES_MAX,
        _ => ED25519_CANDIDATES_MAX,
    };
    match (1..=count_max).contains(&signatures.len()) {
        true => Ok(signatures),
        false => Err(Reason::MalformedSignature),
    }
}

fn json_lines(object: &Value, names: &[String]) -> Result<Vec<u8>, Reason> {
    let mut lines = Vec::new();
    for (index, name) in names.iter().enumerate() {
        let Some(value) = scalar(object.get(name))? else {
            continue;
        };
        // IMPORTANT: the signed message separates names and values with line breaks, so only the first value may
        // contain one. Otherwise a message that was signed for another audience could be split into different members
        // with the same signature.
        if index > 0 && value.contains(&b'\n') {
            return Err(Reason::MalformedSignature);
        }
        lines.extend([name.as_bytes(), b"\n", &value, b"\n"].concat());
    }
    Ok(lines)
}
