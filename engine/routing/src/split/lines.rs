//! Splits JSON lines.
//!
//! A line of pretty-printed JSON can be valid by itself, like the last item of an array. The grammar shows that:
//! an opening bracket, a comma or a colon precedes every nested value, and a closing bracket or a comma follows it.

use ankusa_syntax::SCAN_STEP_BYTES;
use bytes::Bytes;

use super::json::{adjacent_objects, children};
use super::{Piece, SplitError, SplitLimits};

const BOM: &[u8] = b"\xEF\xBB\xBF";

struct Line<'b> {
    /// From 1.
    number: usize,
    /// The blank lines before it.
    blank: &'b [u8],
    /// With its line break.
    raw: &'b [u8],
    /// Without the white space around it. Never empty.
    text: &'b [u8],
}

struct Lines<'b> {
    unread: &'b [u8],
    count: usize,
}

impl<'b> Lines<'b> {
    /// Skips blank lines.
    async fn next<F: Future<Output = ()>>(&mut self, pause: &impl Fn() -> F) -> Option<Line<'b>> {
        let start = self.unread;
        while !self.unread.is_empty() {
            let blank = &start[..start.len() - self.unread.len()];
            let end = memchr::memchr(b'\n', self.unread).map_or(self.unread.len(), |at| at + 1);
            let raw = self.unread.split_off(..end)?;
            self.count += 1;
            if self.count.is_multiple_of(SCAN_STEP_BYTES) {
                pause().await;
            }
            let text = raw.trim_ascii();
            if !text.is_empty() {
                return Some(Line {
                    number: self.count,
                    blank,
                    raw,
                    text,
                });
            }
        }
        None
    }
}

impl Line<'_> {
    async fn flaw<F: Future<Output = ()>>(&self, pause: &impl Fn() -> F) -> Option<SplitError> {
        if children(self.text, self.text.len(), pause).await.is_err() {
            return Some(SplitError::Line(self.number));
        }
        // A filter that expects one event would drop all those in the array.
        let items = self.text.strip_prefix(b"[")?.trim_ascii_start();
        items
            .starts_with(b"{")
            .then_some(SplitError::ArrayLine(self.number))
    }

    fn expects_value(&self) -> bool {
        matches!(self.text, [.., b'[' | b'{' | b',' | b':'])
    }

    fn follows_value(&self) -> bool {
        matches!(self.text, [b']' | b'}' | b',' | b':', ..])
    }
}

/// The valid lines that become pieces of their own.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Taken {
    Values,
    Objects,
}

/// Each valid line, and then the rest if there is one. There is at least one valid line.
pub(super) async fn split<F: Future<Output = ()>>(
    body: &Bytes,
    limits: SplitLimits,
    pause: &impl Fn() -> F,
) -> Result<Vec<Piece>, SplitError> {
    let pieces = cut(body, limits, Taken::Values, pause).await?;
    let has_rest = pieces.last().is_some_and(|last| last.flaw.is_some());
    let is_other_value = |piece: &Piece| piece.flaw.is_none() && !piece.body.starts_with(b"{");
    // Beside invalid lines, a number or a string can be a part of a text, as in CSV or XML.
    if has_rest && pieces.iter().any(is_other_value) {
        drop(pieces);
        return cut(body, limits, Taken::Objects, pause).await;
    }
    Ok(pieces)
}

async fn cut<F: Future<Output = ()>>(
    body: &Bytes,
    limits: SplitLimits,
    taken: Taken,
    pause: &impl Fn() -> F,
) -> Result<Vec<Piece>, SplitError> {
    let mut lines = Lines {
        unread: body.strip_prefix(BOM).unwrap_or(body),
        count: 0,
    };
    let mut pieces = Vec::new();
    let mut rest = Vec::new();
    let mut rest_end = 0;
    let mut first_flaw = None;
    let mut has_top_level_line = false;
    let mut is_expected = false;
    let mut next = lines.next(pause).await;
    while let Some(line) = next {
        next = lines.next(pause).await;
        let is_followed = next.as_ref().is_some_and(Line::follows_value);
        // If the JSON is cut after a nested value, only the indentation remains as a second sign.
        let is_nested = is_expected && (is_followed || line.raw[0].is_ascii_whitespace());
        let mut flaw = match is_nested {
            true => Some(SplitError::Line(line.number)),
            false => line.flaw(pause).await,
        };
        // Some senders put no line break between objects.
        let mut objects = None;
        if flaw.is_some() && !is_nested {
            objects = adjacent_objects(line.text, limits.elements, pause).await;
            flaw = flaw.filter(|_| objects.is_none());
        }
        let values = objects
            .as_deref()
            .unwrap_or(std::slice::from_ref(&line.text));
        // Blank lines can be a part of a text.
        if !rest.is_empty() {
            rest.extend_from_slice(line.blank);
        }
        if flaw.is_some() || (taken == Taken::Objects && !line.text.starts_with(b"{")) {
            first_flaw = first_flaw.or(flaw);
            rest.extend_from_slice(line.raw);
            rest_end = rest.len();
            pause().await;
        } else if pieces.len() + values.len() > limits.elements {
            return Err(SplitError::TooManyLines(limits.elements));
        } else {
            has_top_level_line |= !is_expected && !is_followed;
            pieces.extend(values.iter().map(|value| Piece {
                body: body.slice_ref(value),
                ..Piece::default()
            }));
        }
        is_expected = line.expects_value();
    }
    rest.truncate(rest_end);
    // The intake log may have no room for a rest above the body limit.
    if !has_top_level_line || rest.len() > limits.body_bytes {
        return Err(first_flaw.unwrap_or(SplitError::NoLine));
    }
    if let Some(flaw) = first_flaw {
        rest.pop_if(|last| *last == b'\n');
        rest.pop_if(|last| *last == b'\r');
        pieces.push(Piece {
            body: rest.into(),
            flaw: Some(Box::new(flaw)),
            ..Piece::default()
        });
    }
    Ok(pieces)
}
