//! Formats text and tables for a terminal. Hook content and sink responses are untrusted, so every
//! cell is escaped here.

use std::io;

use serde::Serialize;
use serde_json::Value;

pub(super) use super::table::{fields, table, table_with_optional};

use ankusa_api::LastAttempt;
use ankusa_api::to_value;
use ankusa_runtime::advice::wrap;
use ankusa_runtime::escape;
use ankusa_runtime::text::time;

/// One line of text that a terminal displays and does not interpret.
pub(super) fn escape(text: &str) -> String {
    escape::text(text, &[])
}

/// Escaped, indented lines. Bytes that are not UTF-8 appear as `\xNN`.
pub(super) fn block(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text.lines()
        .map(|line| format!("  {}", escape(line)))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Indented JSON with the same meaning, in which every unsafe character is a `\u` escape.
pub(super) fn safe_json(value: &Value) -> String {
    escape::json(&format!("{value:#}"))
}

/// An escaped value or list; `-` for none.
pub(super) fn text(value: impl Serialize) -> String {
    json_text(&to_value(value))
}

fn json_text(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => escape(text),
        Value::Array(items) => items.iter().map(json_text).collect::<Vec<_>>().join(", "),
        other => escape(&other.to_string()),
    }
}

/// A time in milliseconds since 1970, in UTC.
pub(super) fn date(ms: impl Into<Option<u64>>) -> String {
    ms.into().map_or_else(|| "-".into(), time)
}

/// `None` if standard output is not a terminal.
pub(super) fn terminal_width() -> Option<u16> {
    terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| width.0)
}

/// In a pipe, a sentence stays on one line, so that a script can search for it.
pub(super) fn prose_width() -> usize {
    terminal_width().map_or(usize::MAX, usize::from)
}

/// Wraps escaped text for the terminal.
pub(super) fn prose(text: &str) -> String {
    wrap(text, "", prose_width())
}

/// Wraps again the paragraphs that are too wide for the terminal, unless they have an indented line.
pub(super) fn paragraphs(text: &str) -> String {
    let width = prose_width();
    let fit = |paragraph: &str| {
        let words = paragraph.trim_matches('\n');
        let is_too_wide = words.lines().any(|line| line.len() > width);
        match is_too_wide && !words.lines().any(|line| line.starts_with(' ')) {
            true => paragraph.replace(words, &wrap(&words.replace('\n', " "), "", width)),
            false => paragraph.into(),
        }
    };
    Vec::from_iter(text.split("\n\n").map(fit)).join("\n\n")
}

/// Whether standard output and standard error go to the same terminal, journal or file.
pub(super) fn has_one_reader() -> bool {
    let [out, error] = [
        rustix::fs::fstat(io::stdout()),
        rustix::fs::fstat(io::stderr()),
    ]
    .map(|file| file.ok().map(|file| (file.st_dev, file.st_ino)));
    out.is_some() && out == error
}

/// Joins a tenant, a source and a sink with slashes, without the default tenant.
pub(super) fn path<'a, const N: usize>(names: [impl Into<Option<&'a String>>; N]) -> String {
    let names = names.map(Into::into);
    let is_default = names[0].is_some_and(|tenant| tenant == "default");
    let shown = names.into_iter().skip(usize::from(is_default)).flatten();
    shown.map(|name| escape(name)).collect::<Vec<_>>().join("/")
}

/// A suffix for an error message that suggests the most similar of the `known` names.
pub(super) fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    let (distance, similar) = known
        .map(|own| (strsim::levenshtein(own, name), own))
        .min()?;
    (distance <= 2).then(|| format!("; did you mean {similar}?"))
}

/// The status or cause of the last attempt, in the form that `--status` accepts.
pub(super) fn last_result<'a>(last: impl Into<Option<&'a LastAttempt>>) -> String {
    let last = last.into().cloned().unwrap_or_default();
    last.last_status
        .map_or_else(|| text(last.last_failure), text)
}
