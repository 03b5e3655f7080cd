//! The regular expressions of the test `matching`. They are compiled with the expression.
//!
//! A search does not backtrack. Its worst case is the length of the text times the size of the pattern, and it is charged that.

use std::borrow::Cow;
use std::sync::Arc;

use minijinja::value::{Object, ObjectRepr};
use minijinja::{Error, State};
use regex_syntax::hir::{Hir, HirKind};

use super::library::invalid;
use super::{Value, convert};

pub(super) const TEST: &str = "matching";
pub(super) const USAGE: &str = "matching takes one constant pattern, such as matching('^v[0-9]+$')";
/// The limit on a compiled pattern, and on its cache in each thread.
const MEMORY_BYTES_MAX: usize = 128 << 10;
/// The pairs of a text byte and a pattern position that one unit of fuel pays for.
const STEPS_PER_FUEL: u64 = 32;

#[derive(Debug)]
struct Pattern {
    regex: regex::Regex,
    positions: u64,
}

impl Object for Pattern {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }
}

pub(super) fn compile(text: &str) -> Result<Value, regex::Error> {
    let text = with_ascii_classes(text);
    let regex = regex::RegexBuilder::new(&text)
        .size_limit(MEMORY_BYTES_MAX)
        .dfa_size_limit(MEMORY_BYTES_MAX)
        .nest_limit(32)
        .build()?;
    let positions = regex_syntax::parse(&text).map_or(u64::MAX, |tree| positions(&tree));
    Ok(Value::from_object(Pattern { regex, positions }))
}

/// Gives `\d`, `\w` and `\b` their meaning in RE2. With all of Unicode, a few of them would exceed the size limit.
fn with_ascii_classes(text: &str) -> String {
    // In a Jinja string, `\b` is a backspace.
    let text = text.replace('\u{8}', r"\b");
    let classes = [
        (r"\d", "[0-9]"),
        (r"\D", "[^0-9]"),
        (r"\w", "[[:word:]]"),
        (r"\W", "[[:^word:]]"),
        (r"\b", r"(?-u:\b)"),
    ];
    let replace = |part: &str| {
        classes
            .iter()
            .fold(part.to_owned(), |part, (from, to)| part.replace(from, to))
    };
    Vec::from_iter(text.split(r"\\").map(replace)).join(r"\\")
}

/// The size of a pattern with its repetitions written out.
fn positions(tree: &Hir) -> u64 {
    match tree.kind() {
        HirKind::Literal(text) => text.0.len() as u64,
        HirKind::Repetition(own) => positions(&own.sub)
            .saturating_add(1)
            .saturating_mul(own.max.unwrap_or(own.min).max(1).into()),
        other => other
            .subs()
            .iter()
            .map(positions)
            .fold(1, u64::saturating_add),
    }
}

/// A missing value matches no pattern.
pub(super) fn is_matching(state: &State, value: Value, pattern: Value) -> Result<bool, Error> {
    let pattern = pattern
        .downcast_object_ref::<Pattern>()
        .ok_or_else(|| invalid(USAGE.into()))?;
    if convert::is_missing(&value) {
        return Ok(false);
    }
    let value = convert::text(value)?;
    let text = value
        .as_str()
        .map_or_else(|| Cow::Owned(value.to_string()), Cow::Borrowed);
    state.consume_fuel(pattern.positions.saturating_mul(text.len() as u64 + 1) / STEPS_PER_FUEL)?;
    Ok(pattern.regex.is_match(&text))
}
