//! The path to a value in a JSON body, such as `data.id` or `items.0.id`.
//!
//! Pure; parsed at startup and on reload.

use thiserror::Error;

const SEGMENTS_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 256;

/// A path that cannot be used.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum PathError {
    /// The path or one of its segments is empty.
    #[error("a JSON path is names separated by single dots, such as data.id")]
    EmptySegment,
    /// The path has too many segments or bytes.
    #[error("a JSON path has at most {SEGMENTS_MAX} segments and {PATH_BYTES_MAX} bytes")]
    TooLong,
}

/// A validated path. A segment is a member name in an object, or an index from 0 in an array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonPath {
    segments: Box<[Segment]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) name: Box<[u8]>,
    /// The name as an array index, if it is one.
    pub(super) element: Option<u64>,
}

impl JsonPath {
    /// Creates a path from its segments.
    pub fn new<S: AsRef<str>>(names: &[S]) -> Result<JsonPath, PathError> {
        let segments: Box<[Segment]> = names.iter().map(|n| Segment::new(n.as_ref())).collect();
        if segments.is_empty() || segments.iter().any(|s| s.name.is_empty()) {
            return Err(PathError::EmptySegment);
        }
        let bytes: usize = segments.iter().map(|s| s.name.len()).sum();
        if segments.len() > SEGMENTS_MAX || bytes > PATH_BYTES_MAX {
            return Err(PathError::TooLong);
        }
        Ok(JsonPath { segments })
    }

    /// Parses `data.id`, `$.data.id`, `/data/id`, `events[0].id` and similar spellings.
    /// Any other text is read as literal names between dots; the configuration rejects it earlier.
    pub fn parse(text: &str) -> Result<JsonPath, PathError> {
        match super::split_path(text) {
            Ok(segments) => JsonPath::new(&segments),
            Err(_) => JsonPath::new(&text.split('.').collect::<Vec<_>>()),
        }
    }

    pub fn names(&self) -> Vec<String> {
        self.segments
            .iter()
            .map(|segment| String::from_utf8_lossy(&segment.name).into())
            .collect()
    }

    pub(super) fn segment(&self, depth: usize) -> Option<&Segment> {
        self.segments.get(depth)
    }

    pub(super) fn is_last(&self, depth: usize) -> bool {
        depth + 1 == self.segments.len()
    }
}

impl Segment {
    fn new(name: &str) -> Segment {
        let plain = name.len() == 1 || !name.starts_with('0');
        let digits = name.bytes().all(|b| b.is_ascii_digit());
        let element = if plain && digits {
            name.parse().ok()
        } else {
            None
        };
        Segment {
            name: name.as_bytes().into(),
            element,
        }
    }
}
