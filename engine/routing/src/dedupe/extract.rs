//! Extracts the dedupe key of a request, or reports why it has none.
//!
//! The key is stored with the hook. Replay and startup read the stored key and never extract it
//! again, so a configuration change does not alter existing keys. Pure; runs on a shard core.

use std::rc::Rc;

use ankusa_net::all_bytes;
use ankusa_runtime::hasher::Hasher;
use ankusa_syntax::{Absence, FormScan, JsonScan, Lookup, Scalar, ScanStep};

use super::body::Chunks;
use super::plan::KeyBytes;
use super::{DedupeKey, Extraction, KeyPlan, computed};

/// Content codings that are not decoded.
const UNSUPPORTED_CODINGS: [&str; 4] = ["br", "compress", "deflate", "zstd"];

/// The end of the id that Stripe gives to all its sample events.
const SAMPLE_ID_SUFFIX: &[u8] = b"_00000000000000";

/// Why a request has no dedupe key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum MissingKey {
    #[error("the header is absent, empty or repeated")]
    Header,
    #[error("the body has no such field")]
    NotFound,
    #[error("the field or the body is empty")]
    Empty,
    #[error("the JSON value is not a string or an integer")]
    WrongType,
    #[error("the body is not JSON")]
    NotJson,
    #[error("the JSON body is nested too deeply")]
    TooDeep,
    #[error("the body is not a URL-encoded form")]
    NotForm,
    #[error("the gzip body is corrupt")]
    InvalidGzip,
    #[error("the gzip body exceeds the decompression limit")]
    ExpansionLimit,
    #[error("the Content-Encoding is not supported; only gzip is")]
    UnsupportedEncoding,
}

impl MissingKey {
    /// Whether the body may have the value, because it could not be read to its end.
    pub(crate) fn may_hide_value(self) -> bool {
        use MissingKey::{ExpansionLimit, InvalidGzip, TooDeep, UnsupportedEncoding};
        matches!(
            self,
            ExpansionLimit | InvalidGzip | TooDeep | UnsupportedEncoding
        )
    }
}

impl From<Absence> for MissingKey {
    fn from(absence: Absence) -> Self {
        match absence {
            Absence::NotFound => Self::NotFound,
            Absence::WrongType => Self::WrongType,
            Absence::Malformed => Self::NotJson,
            Absence::TooDeep => Self::TooDeep,
        }
    }
}

impl KeyPlan {
    /// Extracts the key. Awaits `pause` between chunks of the body, so that the caller can yield.
    ///
    /// A composite key needs all its parts: a partial key could be shared by different events.
    pub fn extract<'h, F: Future<Output = ()>>(
        &self,
        headers: impl Fn(&str) -> Lookup<'h>,
        body: &[u8],
        pause: impl Fn() -> F,
    ) -> impl Future<Output = Result<DedupeKey, MissingKey>> {
        self.extract_with(headers, body, None, pause)
    }

    /// Like [`KeyPlan::extract`], and hashes the body together with those of other requests.
    pub async fn extract_with<'h, F: Future<Output = ()>>(
        &self,
        headers: impl Fn(&str) -> Lookup<'h>,
        body: &[u8],
        hasher: Option<&Rc<Hasher>>,
        pause: impl Fn() -> F,
    ) -> Result<DedupeKey, MissingKey> {
        let mut joined = KeyBytes::new();
        let KeyPlan::Parts(parts) = self else {
            let key = self.extract_one(&headers, body, hasher, &pause).await?;
            if !(matches!(self, KeyPlan::Json(_)) && key.as_bytes().ends_with(SAMPLE_ID_SUFFIX)) {
                return Ok(key);
            }
            append_part(&mut joined, &key);
            append_part(
                &mut joined,
                &computed::body_sha256(body, hasher, &pause).await?,
            );
            return DedupeKey::of_bytes(&joined).ok_or(MissingKey::Empty);
        };
        for part in parts {
            append_part(
                &mut joined,
                &part.extract_one(&headers, body, hasher, &pause).await?,
            );
        }
        DedupeKey::of_bytes(&joined).ok_or(MissingKey::Empty)
    }

    async fn extract_one<'h, F: Future<Output = ()>>(
        &self,
        headers: &impl Fn(&str) -> Lookup<'h>,
        body: &[u8],
        hasher: Option<&Rc<Hasher>>,
        pause: &impl Fn() -> F,
    ) -> Result<DedupeKey, MissingKey> {
        match self {
            KeyPlan::BodySha256 => return computed::body_sha256(body, hasher, pause).await,
            KeyPlan::BodySha256Except(paths) => {
                // Boxed, so that the hash state does not enlarge the future of every other request.
                return Box::pin(computed::body_sha256_except(body, paths, pause)).await;
            }
            KeyPlan::Adyen => return computed::adyen(body),
            _ => {}
        }
        let is_encoded = || match headers("content-encoding") {
            Lookup::One(coding) => UNSUPPORTED_CODINGS
                .iter()
                .any(|name| coding.eq_ignore_ascii_case(name.as_bytes())),
            _ => false,
        };
        let value = match self {
            KeyPlan::Form(_) if is_encoded() => Err(MissingKey::UnsupportedEncoding),
            KeyPlan::Form(name) => form_value(name, body, pause).await,
            _ => match self.begin(headers) {
                Extraction::Key(key) => return Ok(key),
                Extraction::Absent => return Err(MissingKey::Header),
                Extraction::Scan(mut scan) => json_value(&mut scan, body, pause).await,
            },
        };
        match value {
            Ok(value) => DedupeKey::of_scalar(value).ok_or(MissingKey::Empty),
            Err(_) if is_encoded() => Err(MissingKey::UnsupportedEncoding),
            Err(reason) => Err(reason),
        }
    }
}

/// Appends one part of a composite key. Escapes the separator, so that `a:b` + `c` differs from
/// `a` + `b:c`. Keys are stored and sent to sinks, so this format must not change.
fn append_part(joined: &mut KeyBytes, part: &DedupeKey) {
    if !joined.is_empty() {
        joined.push(b':');
    }
    let bytes = part.as_bytes();
    if all_bytes(bytes, |byte| (byte != b':') & (byte != b'%')) {
        return joined.extend_from_slice_copy(bytes);
    }
    for byte in bytes {
        match byte {
            b':' => joined.extend_from_slice_copy(b"%3A"),
            b'%' => joined.extend_from_slice_copy(b"%25"),
            _ => joined.push(*byte),
        }
    }
}

async fn json_value<F: Future<Output = ()>>(
    scan: &mut JsonScan,
    body: &[u8],
    pause: &impl Fn() -> F,
) -> Result<Scalar, MissingKey> {
    let mut chunks = Chunks::of(body);
    while let Some(chunk) = chunks.next_chunk()? {
        match scan.feed(chunk) {
            ScanStep::Found(value) => return Ok(value),
            ScanStep::Absent(absence) => return Err(absence.into()),
            ScanStep::Pending => pause().await,
        }
    }
    Err(MissingKey::NotJson)
}

async fn form_value<F: Future<Output = ()>>(
    name: &str,
    body: &[u8],
    pause: &impl Fn() -> F,
) -> Result<Scalar, MissingKey> {
    let mut scan = FormScan::new(name);
    let mut chunks = Chunks::of(body);
    let mut first = None;
    while let Some(chunk) = chunks.next_chunk()? {
        // A link inside JSON, XML or multipart data can contain `&id=1&`, the same for all events.
        first = first.or_else(|| chunk.iter().copied().find(u8::is_ascii_graphic));
        if matches!(first, Some(b'{' | b'[' | b'<' | b'-')) {
            return Err(MissingKey::NotForm);
        }
        if let Some(value) = scan.feed(chunk) {
            return Ok(value);
        }
        pause().await;
    }
    scan.finish().ok_or(MissingKey::NotFound)
}

#[cfg(test)]
mod tests;
