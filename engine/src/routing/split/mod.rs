//! Finds the elements of a batch.
//!
//! Every part of a split request reaches the consumer: as an element, or in the *context* of the elements
//! beside it. A request is not split if that is impossible, or if the context may hold further events.

mod json;
mod lines;
#[cfg(test)]
mod tests;
mod walk;

use bytes::Bytes;

use super::gzip::{self, BatchMemory, Reserved};
use crate::config::split::{Remedy, Split, Unsplit};
use crate::dedupe::{MissingKey, expansion_limit};

/// Common HTTP servers accept 8 KiB for all headers together.
const CONTEXT_BYTES_MAX: usize = 4 << 10;
const OTHER_ENCODINGS: [&str; 7] = ["zstd", "br", "deflate", "zlib", "snappy", "lz4", "compress"];
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";

#[derive(Clone, Copy)]
pub(crate) struct SplitLimits {
    elements: usize,
    /// Applies to the headers of all elements together, and again to their contexts.
    pub(crate) repeated_bytes: usize,
    /// The body limit of the source.
    body_bytes: usize,
    /// Set if the request declares an encoding that the node cannot read.
    encoding: Option<&'static str>,
}

impl SplitLimits {
    pub(crate) const REQUEST: SplitLimits = SplitLimits {
        elements: 10_000,
        repeated_bytes: 32 << 20,
        body_bytes: gzip::READ_BYTES_MAX,
        encoding: None,
    };
    /// No provider waits for a replay.
    pub(crate) const REPLAY: SplitLimits = SplitLimits {
        elements: 100_000,
        repeated_bytes: 128 << 20,
        ..SplitLimits::REQUEST
    };

    /// The limits for a request with this `Content-Encoding`, to a source with this body limit.
    pub(crate) fn of_request(self, body_bytes: u64, encoding: Option<&[u8]>) -> SplitLimits {
        let codings = || encoding.unwrap_or_default().split(|byte| *byte == b',');
        let is_declared = |name: &&str| {
            codings().any(|own| own.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
        };
        SplitLimits {
            body_bytes: body_bytes as usize,
            encoding: OTHER_ENCODINGS.into_iter().find(is_declared),
            ..self
        }
    }
}

/// Why a batch is stored whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SplitError {
    #[error(transparent)]
    Body(#[from] MissingKey),
    #[error("the body does not have exactly one array at the path of split")]
    NoArray,
    #[error("the array is empty")]
    Empty,
    #[error("the array has more than {0} elements")]
    TooMany(usize),
    #[error("line {0} is not one JSON value")]
    Line(usize),
    #[error(
        "line {0} is an array of objects; if the sender sends arrays, remove split.lines and set split.json to $"
    )]
    ArrayLine(usize),
    #[error("the body has more than {0} lines")]
    TooManyLines(usize),
    #[error("an index in the path of split would leave out other items; write [*] instead")]
    Index,
    #[error(
        "an item on the path of split has no elements and would be left out; set split.keep_envelope"
    )]
    ItemLeftOut,
    #[error(
        "the member {0:?} has an array of objects outside the path of split; add its path to split.json, with ! in front if it holds no events"
    )]
    OtherArray(String),
    #[error("the members outside the array exceed 4 KiB; set split.keep_envelope")]
    LargeContext,
    #[error("the request failed verification")]
    Flagged,
    #[error("its headers or other members, repeated for each element, would exceed 32 MiB")]
    LargeHead,
    #[error("the body is compressed with {0}, and the node reads only gzip")]
    Encoding(&'static str),
    #[error("the body exceeds {0} bytes after decompression")]
    LargeExpansion(usize),
    #[error("the body expands to more than 100 times its size")]
    Ratio,
}

impl SplitError {
    /// What `status` says about the hook that is stored for this reason.
    pub(crate) fn of_hook(&self, hook: ankusa_wal::HookId) -> Unsplit {
        Unsplit {
            hook,
            cause: self.to_string(),
            remedy: self.remedy(),
        }
    }

    fn remedy(&self) -> Remedy {
        match self {
            SplitError::TooMany(_) | SplitError::TooManyLines(_) | SplitError::LargeHead => {
                Remedy::Replay
            }
            SplitError::LargeExpansion(_) => Remedy::BodyLimit,
            SplitError::Encoding(_) => Remedy::Gzip,
            SplitError::Ratio => Remedy::NoCompression,
            SplitError::Body(_) | SplitError::Line(_) => Remedy::Format,
            _ => Remedy::Settings,
        }
    }
}

/// What one hook gets of the request's body.
#[derive(Clone, Debug, Default)]
pub(crate) struct Piece {
    /// The exact bytes of the element; with `keep_envelope`, inside its context.
    pub(crate) body: Bytes,
    /// The rest of the body as one line of ASCII JSON. Empty if there is nothing to add to `body`.
    pub(crate) context: Bytes,
    /// Other elements of the request can have another context.
    pub(crate) has_own_context: bool,
    /// The body was this element alone, without an array.
    pub(crate) is_single: bool,
    /// Set for the *rest*, which follows the elements and has all invalid lines. It is treated like a whole batch.
    pub(crate) flaw: Option<Box<SplitError>>,
}

/// [`split_within`] for a caller that holds one batch at a time.
pub(crate) async fn split<F: Future<Output = ()>>(
    rule: &Split,
    body: &Bytes,
    limits: SplitLimits,
    pause: impl Fn() -> F,
) -> Result<Vec<Piece>, SplitError> {
    Ok(
        split_within(&BatchMemory::unlimited(), rule, body, limits, pause)
            .await?
            .0,
    )
}

/// Checks the structure of the whole body, so that no part of a broken one is dropped. Keep the reservation until
/// the pieces are committed.
pub(crate) async fn split_within<F: Future<Output = ()>>(
    memory: &BatchMemory,
    rule: &Split,
    body: &Bytes,
    limits: SplitLimits,
    pause: impl Fn() -> F,
) -> Result<(Vec<Piece>, Reserved), SplitError> {
    let bytes_max = limits.body_bytes.max(gzip::READ_BYTES_MAX);
    let (json, reserved) =
        memory
            .expand(body, bytes_max, &pause)
            .await
            .map_err(|error| match error {
                MissingKey::ExpansionLimit if expansion_limit(body) <= bytes_max => {
                    SplitError::Ratio
                }
                MissingKey::ExpansionLimit => SplitError::LargeExpansion(bytes_max),
                error => error.into(),
            })?;
    if json.starts_with(ZSTD_MAGIC) {
        return Err(SplitError::Encoding("zstd"));
    }
    let pieces = split_plain(rule, json, limits, pause).await;
    let is_malformed = match &pieces {
        Ok(pieces) => pieces.last().is_some_and(|last| last.flaw.is_some()),
        Err(error) => error.remedy() == Remedy::Format,
    };
    // Compressed bytes can contain a valid line. But a proxy may also have decoded the body and left the header.
    match limits.encoding.filter(|_| is_malformed) {
        Some(name) => Err(SplitError::Encoding(name)),
        None => Ok((pieces?, reserved)),
    }
}

async fn split_plain<F: Future<Output = ()>>(
    rule: &Split,
    json: Bytes,
    limits: SplitLimits,
    pause: impl Fn() -> F,
) -> Result<Vec<Piece>, SplitError> {
    if rule.is_by_lines() {
        return lines::split(&json, limits, &pause).await;
    }
    let has_choice = rule.paths.iter().filter(|path| path.has_events).count() > 1;
    let mut pieces = Vec::new();
    for run in walk::runs(rule, &json, limits, &pause).await? {
        let mut piece = Piece {
            is_single: json.trim_ascii_end().ends_with(b"}") && run.before == b"[",
            ..Piece::default()
        };
        if !rule.keeps_envelope && (run.has_members || has_choice) {
            let context =
                json::one_line(&[&run.before[..], &run.after].concat(), CONTEXT_BYTES_MAX)?;
            (piece.context, piece.has_own_context) = (context.into(), run.is_nested || has_choice);
        }
        for item in run.items {
            let body = match rule.keeps_envelope {
                true => [&run.before[..], item, &run.after].concat().into(),
                false => json.slice_ref(item),
            };
            pieces.push(Piece {
                body,
                ..piece.clone()
            });
            pause().await;
        }
    }
    Ok(pieces)
}
