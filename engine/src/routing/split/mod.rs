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
use crate::config::split::Split;
use crate::dedupe::MissingKey;

/// Common HTTP servers accept 8 KiB for all headers together.
const CONTEXT_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Copy)]
pub(crate) struct SplitLimits {
    elements: usize,
    /// Applies to the headers of all elements together, and again to their contexts.
    pub(crate) repeated_bytes: usize,
}

impl SplitLimits {
    pub(crate) const REQUEST: SplitLimits = SplitLimits {
        elements: 10_000,
        repeated_bytes: 32 << 20,
    };
    /// No provider waits for a replay.
    pub(crate) const REPLAY: SplitLimits = SplitLimits {
        elements: 100_000,
        repeated_bytes: 128 << 20,
    };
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
    let (json, reserved) = memory.expand(body, gzip::READ_BYTES_MAX, &pause).await?;
    Ok((split_plain(rule, json, limits, pause).await?, reserved))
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
