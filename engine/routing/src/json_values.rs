//! Reads single values of a JSON body of any size, for a response that repeats them.

use ankusa_syntax::field_scan::{FieldSet, unescape};

use super::Request;
use super::body::Body;

/// An escape has at most this many bytes for each byte of its text.
const ESCAPE_BYTES_MAX: usize = 6;

/// A body that is decompressed and scanned at most once, and only as far as the values.
pub struct JsonValues<'a>(Body<'a>);

impl<'a> JsonValues<'a> {
    /// `fields` must have every path that will be read.
    pub fn new(request: &Request<'a>, fields: &'a FieldSet) -> JsonValues<'a> {
        JsonValues(Body::new(request, fields))
    }

    /// The string, number or Boolean at `path`, as text. `None` for any other value, and for one that certainly has
    /// more than `bytes_max`.
    pub async fn text<F: Future<Output = ()>>(
        &mut self,
        path: &[String],
        bytes_max: usize,
        pause: impl Fn() -> F,
    ) -> Option<Vec<u8>> {
        let span = self.0.first(path, &pause).await.ok()?;
        match &self.0.json()[span] {
            value if value.len() > ESCAPE_BYTES_MAX * bytes_max + 2 => None,
            [b'"', raw @ .., b'"'] => Some(unescape(raw)?.as_bytes().into()),
            [b'{' | b'[' | b'n', ..] => None,
            value => Some(value.into()),
        }
    }
}
