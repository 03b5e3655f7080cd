//! Finds the elements of a batch.
//!
//! Every part of a split request reaches the consumer: as an element, or in the *context* of the elements
//! beside it. A request is not split if that is impossible, or if the context may hold further events.

mod json;
mod lines;
#[cfg(test)]
mod tests;
mod walk;

use ankusa_config::split::{Remedy, Split, Unsplit};
use ankusa_runtime::element_id::GROUPED_ELEMENTS_MAX;
use bytes::Bytes;

use super::gzip::{self, BatchMemory, Reserved};
use crate::dedupe::{MissingKey, expansion_limit};

/// A batch with more elements is a *large batch*.
pub const ORDINARY_ELEMENTS_MAX: usize = 10_000;
/// Common HTTP servers accept 8 KiB for all headers together.
const CONTEXT_BYTES_MAX: usize = 4 << 10;
const OTHER_ENCODINGS: [&str; 7] = ["zstd", "br", "deflate", "zlib", "snappy", "lz4", "compress"];
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";

/// What one element takes until its batch is committed: its piece, its entry in the index and its dedupe key.
const ELEMENT_MEMORY_BYTES: usize = 256;

#[derive(Clone, Copy)]
pub struct SplitLimits {
    elements: usize,
    /// Applies to the headers of all elements together.
    pub head_bytes: usize,
    /// Applies to the contexts of all elements together.
    context_bytes: usize,
    /// Applies to a decompressed body.
    expanded_bytes: usize,
    /// Whether a gzip body may also expand only to [`expansion_limit`].
    limits_ratio: bool,
    /// Whether each ID needs room for a group.
    has_groups: bool,
    /// The body limit of the source.
    body_bytes: usize,
    /// Set if the request declares an encoding that the node cannot read.
    encoding: Option<&'static str>,
}

impl SplitLimits {
    /// A request within these limits is always split. One beyond them is a *large batch*.
    pub const REQUEST: SplitLimits = SplitLimits {
        elements: ORDINARY_ELEMENTS_MAX,
        head_bytes: 32 << 20,
        context_bytes: 32 << 20,
        expanded_bytes: gzip::READ_BYTES_MAX,
        limits_ratio: true,
        has_groups: false,
        body_bytes: gzip::READ_BYTES_MAX,
        encoding: None,
    };
    /// No provider waits for a replay.
    pub const REPLAY: SplitLimits = SplitLimits {
        head_bytes: 128 << 20,
        context_bytes: 128 << 20,
        ..SplitLimits::REQUEST.for_large_batch(false)
    };

    /// The limits within which a node splits a request if it has the time and the room.
    pub const fn for_large_batch(self, has_groups: bool) -> SplitLimits {
        SplitLimits {
            elements: 100_000,
            limits_ratio: false,
            has_groups,
            ..self
        }
    }

    /// Lowers the limits until a batch within them takes at most `bytes` of memory.
    pub fn within_memory(self, bytes: usize) -> SplitLimits {
        SplitLimits {
            elements: self.elements.min(bytes / 2 / ELEMENT_MEMORY_BYTES),
            context_bytes: self.context_bytes.min(bytes / 4),
            expanded_bytes: self.expanded_bytes.min(bytes / 4),
            ..self
        }
    }

    /// Whether `error` comes from one of these limits that is lower than in `other`.
    pub fn is_stricter_than(self, other: SplitLimits, error: &SplitError) -> bool {
        match error {
            SplitError::TooMany(_)
            | SplitError::TooManyLines(_)
            | SplitError::TooManyMembers(_) => self.elements < other.elements,
            SplitError::LargeHead => self.context_bytes < other.context_bytes,
            SplitError::LargeExpansion(_) => self.expanded_bytes < other.expanded_bytes,
            SplitError::Ratio => self.limits_ratio && !other.limits_ratio,
            _ => false,
        }
    }

    /// The limits for a request with this `Content-Encoding`, to a source with this body limit.
    pub fn of_request(self, body_bytes: u64, encoding: Option<&[u8]>) -> SplitLimits {
        let codings = || encoding.unwrap_or_default().split(|byte| *byte == b',');
        let is_declared = |name: &&str| {
            codings().any(|own| own.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
        };
        SplitLimits {
            body_bytes: body_bytes as usize,
            expanded_bytes: (body_bytes as usize).max(gzip::READ_BYTES_MAX),
            encoding: OTHER_ENCODINGS.into_iter().find(is_declared),
            ..self
        }
    }
}

/// Why a batch is stored whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    #[error(transparent)]
    Body(#[from] MissingKey),
    #[error("the body does not have exactly one array at the path of split")]
    NoArray,
    #[error("the batch is empty, so a POST request becomes no hook")]
    Empty,
    #[error("the array is empty, but another member has a value")]
    OnlyContext,
    #[error("the body has no line")]
    NoLine,
    #[error("the array has more than {0} elements")]
    TooMany(usize),
    #[error("an object outside the array has more than {0} members")]
    TooManyMembers(usize),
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
    #[error("it has more than {GROUPED_ELEMENTS_MAX} elements, which is the limit with group_by")]
    TooManyForGroups,
    #[error(
        "an element exceeds wal.segment_bytes, queue.max_bytes or dispatch.max_inflight_bytes after decompression"
    )]
    LargeElement,
    #[error("an element exceeds intake.max_record_bytes after decompression")]
    LargeRecord,
    #[error(transparent)]
    Shortage(#[from] Shortage),
}

/// What the node has lacked to split a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error("its elements would have taken more than half of http.limits.request_deadline_ms")]
    Time,
    #[error("the node had too little free memory for its elements")]
    Memory,
    #[error("large batches already held half of queue.max_bytes, or this one exceeds that")]
    Queue,
    #[error("the store had too little room for its elements")]
    Store,
    #[error("its elements would have exceeded the tenant's max_queue or max_queue_bytes")]
    Quota,
    #[error("intake.pending had too little room to keep its elements during an outage")]
    Pending,
}

impl SplitError {
    /// What `status` says about the hook that is stored for this reason.
    pub fn of_hook(&self, hook: ankusa_wal::HookId) -> Unsplit {
        Unsplit {
            hook,
            cause: self.to_string(),
            remedy: self.remedy(),
        }
    }

    fn remedy(&self) -> Remedy {
        match self {
            SplitError::TooMany(_)
            | SplitError::TooManyLines(_)
            | SplitError::TooManyForGroups
            | SplitError::LargeHead
            | SplitError::LargeRecord => Remedy::Replay,
            SplitError::Shortage(Shortage::Memory | Shortage::Store | Shortage::Quota) => {
                Remedy::Room
            }
            SplitError::Shortage(_) => Remedy::Replay,
            SplitError::LargeExpansion(_) | SplitError::LargeElement => Remedy::BodyLimit,
            SplitError::TooManyMembers(_) => Remedy::FewerMembers,
            SplitError::Encoding(_) => Remedy::Gzip,
            SplitError::Ratio => Remedy::NoCompression,
            SplitError::Body(_) | SplitError::Line(_) => Remedy::Format,
            _ => Remedy::Settings,
        }
    }
}

/// What one hook gets of the request's body.
#[derive(Clone, Debug, Default)]
pub struct Piece {
    /// The exact bytes of the element; with `keep_envelope`, inside its context.
    pub body: Bytes,
    /// The rest of the body as one line of ASCII JSON. Empty if there is nothing to add to `body`.
    pub context: Bytes,
    /// Other elements of the request can have another context.
    pub has_own_context: bool,
    /// The body was this element alone, without an array.
    pub is_single: bool,
    /// Set for the *rest*, which follows the elements and has all invalid lines. It is treated like a whole batch.
    pub flaw: Option<Box<SplitError>>,
}

/// [`split_within`] for a caller that holds one batch at a time.
pub async fn split<F: Future<Output = ()>>(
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
pub async fn split_within<F: Future<Output = ()>>(
    memory: &BatchMemory,
    rule: &Split,
    body: &Bytes,
    limits: SplitLimits,
    pause: impl Fn() -> F,
) -> Result<(Vec<Piece>, Reserved), SplitError> {
    let bytes_max = limits.expanded_bytes;
    let by_ratio =
        Some(expansion_limit(body)).filter(|max| limits.limits_ratio && *max <= bytes_max);
    let expanded = memory.expand(body, by_ratio.unwrap_or(bytes_max), &pause);
    let (json, reserved) = expanded.await.map_err(|error| match error {
        MissingKey::ExpansionLimit if by_ratio.is_some() => SplitError::Ratio,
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
    if let Some(name) = limits.encoding.filter(|_| is_malformed) {
        return Err(SplitError::Encoding(name));
    }
    let pieces = pieces?;
    if limits.has_groups && pieces.len() > GROUPED_ELEMENTS_MAX {
        return Err(SplitError::TooManyForGroups);
    }
    Ok((pieces, reserved))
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
