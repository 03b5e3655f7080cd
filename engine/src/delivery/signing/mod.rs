//! Signs a request as its provider would, from the same description of the scheme that the verifier uses. It serves
//! `ankusa send` and sinks with `sign_as: provider`. Does no I/O.

mod dialect;
mod draft;

use std::borrow::Cow;

use ankusa_wal::Host;
use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;

pub(crate) use self::draft::{Draft, FORM_TYPE};
use crate::config::jwt::JwtConfig;
use crate::config::scheme::{Proof, Scheme, SchemeKeys};
use crate::config::{
    CustomVerify, HmacHash, Secret, SignatureParse, SignatureScheme, SignedPart, VerifyConfig,
};
use crate::ingest::verify::{hmac_algorithm, hmac_scheme};
use crate::syntax::template::{Field, Part, listed_headers};
use crate::syntax::{JsonPath, document, target};

/// Bytes hashed between two chances to yield.
const SLICE_BYTES: usize = 64 << 10;
/// The headers of Standard Webhooks, each with its older name. Libraries read one or the other.
const TWINS: [[&str; 2]; 3] = [
    ["webhook-id", "svix-id"],
    ["webhook-timestamp", "svix-timestamp"],
    ["webhook-signature", "svix-signature"],
];
const JWT_LIFETIME_S: u64 = 300;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SignError {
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

pub(crate) struct Signer<'a> {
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
}

pub(crate) async fn pause(host: Option<&dyn Host>) {
    if let Some(host) = host {
        crate::routing::yield_if_due(host).await;
    }
}

/// The HMAC scheme that the source verifies.
fn scheme_of(verify: &VerifyConfig) -> Option<Scheme> {
    match verify {
        VerifyConfig::Custom(custom) => custom
            .schemes()
            .iter()
            .find(|scheme| scheme.keys == SchemeKeys::Secrets)
            .cloned(),
        _ => hmac_scheme(verify).map(|(scheme, hash)| generalize(scheme, hash)),
    }
}

fn companions(scheme: &Scheme) -> impl Iterator<Item = &dialect::Companion> {
    (dialect::COMPANIONS.iter()).filter(|companion| is_in(scheme, companion.of))
}

fn is_in(scheme: &Scheme, header: &str) -> bool {
    matches!(&scheme.signature_from[..], [Field::Header(name)] if name == header)
}

fn has_twins(scheme: &Scheme) -> bool {
    is_in(scheme, "webhook-signature")
        && matches!(scheme.parse, SignatureParse::SpaceVersions { .. })
}

/// The fields that hold a signature or are covered by it.
pub(crate) fn fields(verify: &VerifyConfig) -> Vec<Field> {
    let mut fields = Vec::new();
    if let Some(scheme) = scheme_of(verify) {
        let mut others = Vec::from_iter(companions(&scheme).map(|companion| companion.header));
        others.extend(scheme.header_list());
        if is_in(&scheme, dialect::HUBSPOT_V3) {
            others.extend([dialect::HUBSPOT_OLD, dialect::HUBSPOT_OLD_VERSION]);
        } else if is_in(&scheme, dialect::LINEAR) {
            others.push(dialect::LINEAR_TIME);
        }
        fields.extend(others.into_iter().map(|name| Field::Header(name.into())));
        let twins = TWINS.iter().filter(|_| has_twins(&scheme));
        fields.extend(twins.map(|names| Field::Header(names[1].into())));
        fields.extend(
            scheme
                .signature_from
                .into_iter()
                .chain(scheme.timestamp_from),
        );
        fields.extend(scheme.signed.into_iter().filter_map(|part| match part {
            Part::Field(field) | Part::Lower(field) => Some(field),
            _ => None,
        }));
    }
    fields
}

/// Every header that signing reads or sets.
pub(crate) fn header_names(verify: &VerifyConfig) -> Vec<String> {
    let names = fields(verify).into_iter().filter_map(|field| match field {
        Field::Header(name) => Some(name),
        _ => None,
    });
    names
        .chain(verify.signature_headers())
        .chain(verify.token_header().map(String::from))
        .collect()
}

/// The header that lists further signed headers.
pub(crate) fn header_list(verify: &VerifyConfig) -> Option<String> {
    scheme_of(verify)?.header_list().map(String::from)
}

/// Whether the source's verification reads form fields.
pub(crate) fn expects_form(verify: &VerifyConfig) -> bool {
    let VerifyConfig::Custom(custom) = verify else {
        return false;
    };
    let reads_form = |scheme: &Scheme| {
        scheme.signed.iter().any(|part| {
            matches!(
                part,
                Part::Form | Part::Field(Field::Form(_)) | Part::Lower(Field::Form(_))
            )
        }) || matches!(scheme.timestamp_from, Some(Field::Form(_)))
    };
    matches!(custom.proof, Proof::Token(Field::Form(_))) || custom.schemes().iter().any(reads_form)
}

impl Signer<'_> {
    /// A timestamp or a signature that the draft already has is replaced by one in the same format.
    pub(crate) async fn sign(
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
                let scheme = scheme_of(verify).ok_or(SignError::NoSecret)?;
                self.sign_hmac(&scheme, draft).await?;
                self.sign_companions(&scheme, draft).await
            }
        }
    }

    /// Renews the headers that the node does not verify, but a handler may.
    async fn sign_companions(
        &self,
        scheme: &Scheme,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        for companion in companions(scheme) {
            if companion.is_always_sent || draft.headers.contains_key(companion.header) {
                let scheme = Scheme {
                    hashes: companion.hashes,
                    signature_from: vec![Field::Header(companion.header.into())],
                    sig_prefix: companion.prefix.into(),
                    ..scheme.clone()
                };
                self.sign_hmac(&scheme, draft).await?;
            }
        }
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
        let algorithm = hmac_algorithm(hash.copied().unwrap_or(HmacHash::Sha256));
        let prefix = format!("{label}{}", scheme.sig_prefix);
        let old_signature = match prefix.as_str() {
            "" => old.rsplit(',').next(),
            prefix => old
                .split_once(prefix)
                .and_then(|(_, rest)| rest.split([',', ';', ' ']).next()),
        };
        let encode = |tag: &[u8]| dialect::encode(scheme, old_signature.unwrap_or_default(), tag);
        for key in keys {
            if let (Some(tag), Some(HmacHash::Sha256)) = (&self.body_hmac, hash) {
                debug_assert!(matches!(
                    (&scheme.signed[..], self.keys),
                    ([Part::Body], [_])
                ));
                entries.push(format!("{prefix}{}", encode(tag)));
                continue;
            }
            let mut context = hmac::Context::with_key(&hmac::Key::new(algorithm, key.expose()));
            for part in &scheme.signed {
                let piece = self.piece(part, scheme, &time, draft).await;
                self.feed(&piece, |slice| context.update(slice)).await;
            }
            entries.push(format!("{prefix}{}", encode(context.sign().as_ref())));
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

    async fn feed(&self, bytes: &[u8], mut update: impl FnMut(&[u8])) {
        for slice in bytes.chunks(SLICE_BYTES) {
            update(slice);
            pause(self.host).await;
        }
    }

    async fn sha256(&self, bytes: &[u8]) -> digest::Digest {
        let mut context = digest::Context::new(&digest::SHA256);
        self.feed(bytes, |slice| context.update(slice)).await;
        context.finish()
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

/// Converts a header-only scheme to the general form.
fn generalize(scheme: SignatureScheme, hash: HmacHash) -> Scheme {
    let signed = scheme.signed.into_iter().map(|part| match part {
        SignedPart::Literal(text) => Part::Literal(text),
        SignedPart::Body => Part::Body,
        SignedPart::Header(name) => Part::Field(Field::Header(name)),
        SignedPart::Timestamp => Part::Timestamp,
    });
    Scheme {
        keys: SchemeKeys::Secrets,
        hashes: match hash {
            HmacHash::Sha1 => &[HmacHash::Sha1],
            HmacHash::Sha256 => &[HmacHash::Sha256],
            HmacHash::Sha512 => &[HmacHash::Sha512],
        },
        signature_from: vec![Field::Header(scheme.signature_header)],
        parse: scheme.parse,
        is_positional: false,
        is_url_safe: false,
        sig_prefix: scheme.sig_prefix,
        encoding: scheme.encoding,
        signed: signed.collect(),
        timestamp_from: scheme.timestamp_header.map(Field::Header),
        timestamp_key: None,
        seconds_only: true,
        tolerance_s: scheme.tolerance_seconds,
        audience: Vec::new(),
        audience_from: None,
        body_hash_from: None,
    }
}
