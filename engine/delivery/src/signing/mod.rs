//! Signs a request as its provider would, from the same description of the scheme that the verifier uses. It serves
//! `ankusa send` and sinks with `sign_as: provider`. Does no I/O.

mod dialect;
mod draft;
mod schemes;

use std::borrow::Cow;
use std::rc::Rc;

use ankusa_wal::Host;
use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;
use smallvec::SmallVec;

pub use self::draft::{Draft, FORM_TYPE};
pub use self::schemes::{Schemes, expects_form, header_names};
pub(crate) use self::schemes::{fields, header_list};
use ankusa_config::jwt::JwtConfig;
use ankusa_config::scheme::{Proof, Scheme};
use ankusa_config::signatures::hmac_algorithm;
use ankusa_config::{CustomVerify, HmacHash, Secret, SignatureParse, VerifyConfig};
use ankusa_runtime::hasher::{self, Digest, Digests, Hasher};
use ankusa_syntax::template::{Field, Part, listed_headers};
use ankusa_syntax::{JsonPath, document, target};

use self::schemes::{TWINS, has_twins, is_in};

/// Bytes hashed between two chances to yield.
const SLICE_BYTES: usize = 64 << 10;
const JWT_LIFETIME_S: u64 = 300;

#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error(
        "this source has no shared secret to sign with. If it uses public keys, only the provider can send a test event"
    )]
    NoSecret,
    #[error("this source reads fields of the body, so the body must be {0}")]
    BodyShape(&'static str),
}

impl SignError {
    const STRUCTURE: SignError = SignError::BodyShape("JSON in the provider's structure");
}

pub struct Signer<'a> {
    pub schemes: Option<&'a Schemes>,
    /// Decoded. Only the first is used, unless the scheme has a list of signatures.
    pub keys: &'a [Secret],
    /// The HMAC-SHA256 of the body with the only key, if it is known and the scheme signs nothing else.
    pub body_hmac: Option<[u8; 32]>,
    pub method: &'a str,
    /// The URL to sign, without the query of the draft.
    pub url: &'a str,
    pub now_ms: u64,
    /// The value of signed headers that the draft lacks, such as a message id.
    pub filler: &'a str,
    /// Long work yields to it.
    pub host: Option<&'a dyn Host>,
    pub hasher: Option<&'a Rc<Hasher>>,
}

pub(crate) async fn pause(host: Option<&dyn Host>) {
    if let Some(host) = host {
        ankusa_routing::yield_if_due(host).await;
    }
}

impl Signer<'_> {
    /// A timestamp or a signature that the draft already has is replaced by one in the same format.
    pub async fn sign(
        &self,
        verify: &VerifyConfig,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        let VerifyConfig::Custom(CustomVerify {
            for_each: Some(path),
            ..
        }) = verify
        else {
            return self.sign_one(verify, draft).await;
        };
        let span = draft.span(path).ok_or(SignError::STRUCTURE)?;
        let (body, mut signed) = (std::mem::take(&mut draft.body), vec![b'[']);
        let mut rest = body[span].strip_prefix(b"[").ok_or(SignError::STRUCTURE)?;
        while !rest.is_empty() {
            let mut values =
                serde_json::Deserializer::from_slice(rest).into_iter::<serde::de::IgnoredAny>();
            values
                .next()
                .and_then(Result::ok)
                .ok_or(SignError::STRUCTURE)?;
            let (element, after) = rest.split_at(values.byte_offset());
            draft.body = element.to_vec().into();
            self.sign_one(verify, draft).await?;
            let (separator, after) = after
                .trim_ascii_start()
                .split_first()
                .ok_or(SignError::STRUCTURE)?;
            signed.extend_from_slice(&draft.body);
            signed.push(*separator);
            rest = after;
            pause(self.host).await;
        }
        draft.body = body;
        draft.set_json(path, &signed)
    }

    /// Signs a request, or one element of its `for_each` array.
    async fn sign_one(
        &self,
        verify: &VerifyConfig,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        let secret = || self.keys.first().ok_or(SignError::NoSecret);
        match verify {
            VerifyConfig::None => Ok(()),
            VerifyConfig::Bearer { header, scheme, .. } => draft.set(
                &Field::Header(header.clone()),
                format!("{scheme} {}", secret()?.expose_str()).trim_start(),
            ),
            VerifyConfig::Basic { username, .. } => {
                let pair =
                    STANDARD.encode([username.as_bytes(), b":", secret()?.expose()].concat());
                draft.set(
                    &Field::Header("authorization".into()),
                    &format!("Basic {pair}"),
                )
            }
            VerifyConfig::Custom(CustomVerify {
                proof: Proof::Token(field),
                ..
            }) => draft.set(field, secret()?.expose_str()),
            VerifyConfig::Custom(CustomVerify {
                proof: Proof::Jwt(jwt),
                ..
            }) => self.sign_jwt(jwt, secret()?, draft).await,
            _ => {
                secret()?;
                let schemes = self.schemes.ok_or(SignError::NoSecret)?;
                self.sign_hmac(&schemes.verified, draft).await?;
                self.sign_companions(schemes, draft).await
            }
        }
    }

    /// Renews the headers that the node does not verify, but a handler may.
    async fn sign_companions(
        &self,
        schemes: &Schemes,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        for (companion, scheme) in &schemes.companions {
            if companion.is_always_sent || draft.headers.contains_key(companion.header) {
                self.sign_hmac(scheme, draft).await?;
            }
        }
        let scheme = &schemes.verified;
        if is_in(scheme, dialect::LINEAR) {
            (draft.headers).insert(dialect::LINEAR_TIME.into(), self.now_ms.to_string());
        } else if is_in(scheme, dialect::HUBSPOT_V3) {
            let mut context = digest::Context::new(&digest::SHA256);
            context.update(self.keys[0].expose());
            let version = draft.headers.entry(dialect::HUBSPOT_OLD_VERSION.into());
            if version.or_insert_with(|| "v1".into()) == "v2" {
                context.update(self.method.as_bytes());
                context.update(target::join(self.url, "", &draft.query).as_bytes());
            }
            self.feed(&draft.body, |slice| context.update(slice)).await;
            (draft.headers).insert(dialect::HUBSPOT_OLD.into(), hex::encode(context.finish()));
        }
        Ok(())
    }

    async fn sign_jwt(
        &self,
        jwt: &JwtConfig,
        secret: &Secret,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        let of_token = || {
            document::parse(
                &URL_SAFE_NO_PAD
                    .decode(draft.body.split(|byte| *byte == b'.').nth(1)?)
                    .ok()?,
            )
        };
        let mut claims = match jwt.is_body {
            true => draft.json().or_else(|error| of_token().ok_or(error))?,
            false => json!({}),
        };
        let members = claims
            .as_object_mut()
            .ok_or(SignError::BodyShape("a JSON object"))?;
        let sha256 = self.sha256(&draft.body).await;
        let sha256 = if dialect::has_base64_hash(&jwt.header) {
            STANDARD.encode(sha256)
        } else {
            hex::encode(sha256)
        };
        let hash = jwt
            .body_hash_claim
            .iter()
            .map(|name| (name.as_str(), sha256.clone()));
        let fixed = jwt
            .claims
            .iter()
            .map(|(name, value)| (name.as_str(), value.expose_str().into()));
        let listed = [("iss", &jwt.issuers), ("aud", &jwt.audiences)].into_iter();
        let listed = listed.filter_map(|(name, values)| Some((name, values.first()?.clone())));
        members.extend(
            hash.chain(fixed)
                .chain(listed)
                .map(|(name, text)| (name.into(), text.into())),
        );
        members.extend([
            ("iat".into(), (self.now_ms / 1000).into()),
            ("exp".into(), (self.now_ms / 1000 + JWT_LIFETIME_S).into()),
        ]);
        let header = jsonwebtoken::Header::new(*jwt.algorithms.first().ok_or(SignError::NoSecret)?);
        let key = jsonwebtoken::EncodingKey::from_secret(secret.expose())
            .map_err(|_| SignError::NoSecret)?;
        let token =
            jsonwebtoken::encode(&header, &claims, &key).map_err(|_| SignError::NoSecret)?;
        if jwt.is_body {
            draft.body = token.into_bytes().into();
            return Ok(());
        }
        draft.set(
            &Field::Header(jwt.header.clone()),
            format!("{} {token}", jwt.scheme).trim_start(),
        )
    }

    async fn sign_hmac(&self, scheme: &Scheme, draft: &mut Draft<'_>) -> Result<(), SignError> {
        // As in the verifier, the name of the signature selects the ID. One under the other name is not signed.
        if has_twins(scheme)
            && !draft.headers.contains_key("webhook-signature")
            && let Some(id) = draft.headers.remove("svix-id")
        {
            draft.headers.insert("webhook-id".into(), id);
        }
        let (from, old) = (
            scheme.timestamp_from.as_ref(),
            scheme
                .signature_from
                .iter()
                .find_map(|field| draft.get(field))
                .unwrap_or_default(),
        );
        let old_time = from
            .filter(|_| !has_twins(scheme))
            .and_then(|field| draft.get(field));
        let (mut time, mut entries) = (
            dialect::timestamp(from, old_time.as_deref(), self.now_ms),
            Vec::new(),
        );
        let (label, separator, keys) = match &scheme.parse {
            _ if scheme.is_positional => {
                let old_time = old.split_once(',').map(|(time, _)| time);
                time = dialect::timestamp(None, old_time, self.now_ms);
                entries.push(time.clone());
                (String::new(), ",", self.keys)
            }
            SignatureParse::Whole => (String::new(), "", &self.keys[..1]),
            SignatureParse::SpaceVersions { version } => (version.clone(), " ", self.keys),
            SignatureParse::CsvPairs { sig_key } => {
                let (separator, key, old_time) =
                    dialect::pairs(&old, sig_key, scheme.timestamp_key.as_deref());
                if from.is_none() && scheme.tolerance_s.is_some() {
                    time = dialect::timestamp(None, old_time, self.now_ms);
                    entries.push(format!("{key}={time}"));
                }
                (format!("{sig_key}="), separator, self.keys)
            }
        };
        self.add_signed_fields(scheme, &time, draft).await?;
        // With `sha1_or_sha256` the last is SHA-1, which providers send by default. It has at most 40 characters.
        let hash = if old.len() > scheme.sig_prefix.len() + 40 {
            scheme.hashes.first()
        } else {
            scheme.hashes.last()
        };
        let hash = hash.copied().unwrap_or(HmacHash::Sha256);
        let prefix = label + &scheme.sig_prefix;
        let old_signature = dialect::signature_after(&prefix, &old);
        let entry = |tag: &[u8]| {
            [
                prefix.as_str(),
                &dialect::encode(scheme, old_signature, tag),
            ]
            .concat()
        };
        if let (Some(tag), HmacHash::Sha256) = (&self.body_hmac, hash) {
            debug_assert!(matches!(
                (&scheme.signed[..], self.keys),
                ([Part::Body], [_])
            ));
            entries.push(entry(tag));
        } else {
            let mut pieces = Vec::new();
            for part in &scheme.signed {
                pieces.push(self.piece(part, scheme, &time, draft).await);
            }
            if hash == HmacHash::Sha256
                && scheme.signed.contains(&Part::Body)
                && let Some(tags) = self.hmacs_in_batch(keys, &pieces).await
            {
                entries.extend(tags.iter().map(|tag| entry(tag)));
            } else {
                for key in keys {
                    entries.push(entry(self.hmac(hash, key, &pieces).await.as_ref()));
                }
            }
        }
        for (at, field) in scheme.signature_from.iter().enumerate() {
            if at == 0 || draft.get(field).is_some() {
                draft.set(field, &entries.join(separator))?;
            }
        }
        for [name, twin] in TWINS.into_iter().filter(|_| has_twins(scheme)) {
            if let Some(value) = draft.headers.get(name).cloned() {
                draft.headers.insert(twin.into(), value);
            }
        }
        Ok(())
    }

    async fn hmacs_in_batch(&self, keys: &[Secret], pieces: &[Cow<'_, [u8]>]) -> Option<Digests> {
        let parts = SmallVec::<_, 8>::from_iter(pieces.iter().map(|piece| &piece[..]));
        hasher::join_hmacs(self.hasher, keys.iter().map(Secret::expose), &parts).await
    }

    async fn hmac(&self, hash: HmacHash, key: &Secret, pieces: &[Cow<'_, [u8]>]) -> hmac::Tag {
        let key = hmac::Key::new(hmac_algorithm(hash), key.expose());
        let mut context = hmac::Context::with_key(&key);
        for piece in pieces {
            self.feed(piece, |slice| context.update(slice)).await;
        }
        context.sign()
    }

    async fn feed(&self, bytes: &[u8], mut update: impl FnMut(&[u8])) {
        for slice in bytes.chunks(SLICE_BYTES) {
            update(slice);
            pause(self.host).await;
        }
    }

    async fn sha256(&self, bytes: &[u8]) -> Digest {
        if let Some(digests) = hasher::join_sha256(self.hasher, bytes).await {
            return digests[0];
        }
        let mut context = digest::Context::new(&digest::SHA256);
        self.feed(bytes, |slice| context.update(slice)).await;
        let mut sha256 = Digest::default();
        sha256.copy_from_slice(context.finish().as_ref());
        sha256
    }

    async fn add_signed_fields(
        &self,
        scheme: &Scheme,
        time: &str,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        match &scheme.timestamp_from {
            Some(Field::Json(path))
                if !time.contains('T')
                    && draft
                        .span(path)
                        .is_none_or(|old| draft.body[old.start] != b'"') =>
            {
                draft.set_json(path, time.as_bytes())?;
            }
            Some(field) => draft.set(field, time)?,
            None => {}
        }
        if let Some((field, audience)) = scheme.audience_from.as_ref().zip(scheme.audience.first())
        {
            draft.set_if_absent(field, audience)?;
        }
        if let Some(field) = scheme.body_hash_from.as_ref().filter(|field| {
            !(draft.is_form() || draft.body.is_empty()) || draft.get(field).is_some()
        }) {
            let sha256 = self.sha256(&draft.body).await;
            draft.set(field, &hex::encode(sha256))?;
        }
        if let Some(list) = scheme.header_list() {
            let mut names = listed_headers(draft.headers.get(list).map_or(list, String::as_str));
            names.retain(|name| name == list || draft.headers.contains_key(name));
            names.extend(scheme.listed_timestamp().map(String::from));
            draft
                .headers
                .insert(list.into(), Vec::from_iter(names).join(","));
        }
        for part in &scheme.signed {
            if let Part::Field(field @ Field::Header(_)) | Part::Lower(field @ Field::Header(_)) =
                part
            {
                draft.set_if_absent(field, self.filler)?;
            }
        }
        Ok(())
    }

    /// The bytes that one part of the template adds to the signed message.
    async fn piece<'d>(
        &self,
        part: &Part,
        scheme: &Scheme,
        time: &str,
        draft: &'d Draft<'_>,
    ) -> Cow<'d, [u8]> {
        let text = match part {
            Part::Body => return Cow::Borrowed(&draft.body[..]),
            Part::Literal(text) => text.clone(),
            Part::Field(field) => draft.get(field).unwrap_or_default(),
            Part::Lower(field) => draft.get(field).unwrap_or_default().to_ascii_lowercase(),
            Part::BodySha256 => hex::encode(self.sha256(&draft.body).await),
            Part::BodyCrc32 => {
                let mut crc = flate2::Crc::new();
                self.feed(&draft.body, |slice| crc.update(slice)).await;
                crc.sum().to_string()
            }
            Part::Form
                if scheme
                    .body_hash_from
                    .as_ref()
                    .is_none_or(|field| draft.get(field).is_none()) =>
            {
                let pairs: std::collections::BTreeSet<_> =
                    form_urlencoded::parse(&draft.body).collect();
                pairs
                    .into_iter()
                    .flat_map(|(name, value)| [name, value])
                    .collect()
            }
            Part::JsonLines(names) => {
                let value = |name: &String| draft.get(&Field::Json(JsonPath::new(&[name]).ok()?));
                names
                    .iter()
                    .filter_map(|name| Some(format!("{name}\n{}\n", value(name)?)))
                    .collect()
            }
            Part::Timestamp => time.into(),
            Part::Method => self.method.into(),
            Part::Url => dialect::url(
                target::join(self.url, "", &draft.query),
                &scheme.signature_from,
            ),
            Part::Path | Part::PathEscaped => {
                part.of_url(&target::join(self.url, "", &draft.query))
            }
            Part::Headers(list) => {
                let value = |name: &String| draft.headers.get(name).map_or("", String::as_str);
                let names = listed_headers(value(list));
                let pairs = names.iter().map(|name| format!("{name}:{}", value(name)));
                Vec::from_iter(pairs).join(";")
            }
            Part::Audience => scheme.audience.concat(),
            Part::Form | Part::Hmac(_) => String::new(),
        };
        text.into_bytes().into()
    }
}
