//! Takes JSON text apart without building values, so that its bytes stay as they are.

use std::fmt::Write as _;
use std::sync::LazyLock;

use ankusa_syntax::field_scan::{FieldScan, FieldSet};
use ankusa_syntax::{SCAN_STEP_BYTES, skip_string};

use super::SplitError;
use crate::dedupe::MissingKey;

static ROOT: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::new([&[][..]]));

/// Checks a value, and returns the text of each of its items or members.
pub(super) async fn children<'j, F: Future<Output = ()>>(
    value: &'j [u8],
    limit: usize,
    pause: &impl Fn() -> F,
) -> Result<Vec<&'j [u8]>, SplitError> {
    let (mut scan, mut marks, mut has_ended) = (FieldScan::whole(&ROOT), Vec::new(), false);
    while !has_ended {
        has_ended = (scan.step_marking(value, |at| marks.push(at))).map_err(MissingKey::from)?;
        if marks.len() > limit + 1 {
            return Err(match value.starts_with(b"{") {
                true => SplitError::TooManyMembers(limit),
                false => SplitError::TooMany(limit),
            });
        }
        pause().await;
    }
    let children = marks
        .windows(2)
        .map(|ends| value[ends[0] + 1..ends[1]].trim_ascii());
    Ok(children.filter(|text| !text.is_empty()).collect())
}

/// The objects of a text that has nothing else, such as `{"a":1}{"a":2}`. Stops after `limit` + 1 of them.
pub(super) async fn adjacent_objects<'j, F: Future<Output = ()>>(
    mut text: &'j [u8],
    limit: usize,
    pause: &impl Fn() -> F,
) -> Option<Vec<&'j [u8]>> {
    let mut objects = Vec::new();
    while !text.is_empty() && objects.len() <= limit {
        if !text.starts_with(b"{") {
            return None;
        }
        let (mut scan, mut last_mark) = (FieldScan::whole(&ROOT), 0);
        // The scan fails at the next object, but it has marked the closing brace by then.
        while text[last_mark] != b'}' {
            let step = scan.step_marking(text, |at| last_mark = at);
            if !matches!(step, Ok(false)) && text[last_mark] != b'}' {
                return None;
            }
            pause().await;
        }
        objects.push(text.split_off(..=last_mark)?);
        text = text.trim_ascii_start();
    }
    Some(objects)
}

/// The undecoded name and the value of a member that [`children`] has returned.
pub(super) fn name_and_value(member: &[u8]) -> (&[u8], &[u8]) {
    let mut end = 1;
    skip_string(member, &mut end);
    (
        &member[1..end - 1],
        member[end..].trim_ascii_start()[1..].trim_ascii_start(),
    )
}

/// Follows the strings of valid JSON, byte by byte.
#[derive(Default)]
struct Strings {
    is_inside: bool,
    is_escaped: bool,
}

impl Strings {
    /// Whether the next byte follows an opening quote.
    fn contain(&mut self, byte: u8) -> bool {
        let was_inside = self.is_inside;
        self.is_inside ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = byte == b'\\' && !self.is_escaped;
        was_inside
    }
}

/// Whether a checked value has an object in an array, at any depth.
pub(super) async fn has_object_array<F: Future<Output = ()>>(
    value: &[u8],
    pause: &impl Fn() -> F,
) -> bool {
    let (mut strings, mut arrays) = (Strings::default(), 0);
    for slice in value.chunks(SCAN_STEP_BYTES) {
        for byte in slice.iter().filter(|byte| !strings.contain(**byte)) {
            match byte {
                b'[' => arrays += 1,
                b']' => arrays -= 1,
                b'{' if arrays > 0 => return true,
                _ => {}
            }
        }
        pause().await;
    }
    false
}

/// The same JSON in printable ASCII, which passes through any header unchanged.
pub(super) fn one_line(json: &[u8], bytes_max: usize) -> Result<String, SplitError> {
    let (mut strings, mut line) = (Strings::default(), String::new());
    for c in str::from_utf8(json)
        .map_err(|_| MissingKey::NotJson)?
        .chars()
    {
        match (strings.contain(u8::try_from(c).unwrap_or_default()), c) {
            (false, ' ' | '\t' | '\r' | '\n') => {}
            (_, ' '..='~') => line.push(c),
            _ => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    let _ = write!(line, "\\u{unit:04x}");
                }
            }
        }
        if line.len() > bytes_max {
            return Err(SplitError::LargeContext);
        }
    }
    Ok(line)
}
