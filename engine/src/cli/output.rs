//! Formats text and tables for a terminal. Hook content and sink responses are untrusted, so every
//! cell is escaped here.

use std::io;

use comfy_table::{ColumnConstraint, ContentArrangement, Table, presets};
use serde::Serialize;
use serde_json::Value;

pub(super) use crate::host_loss::backup::text::duration;

use crate::admin::api::{LastAttempt, to_value};
use crate::host_loss::backup::text::time;
use crate::platform::advice::wrap;
use crate::platform::escape;

/// Columns up to this width are never wrapped, so that ids and times can be copied.
const UNWRAPPED_WIDTH: u16 = 36;
const NARROW_WIDTH: u16 = 110;
/// A table is printed as a list if a wrapped column would be narrower.
const WRAPPED_WIDTH_MIN: u16 = 20;
const GAP: u16 = 2;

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

/// The month, day, hour and minute of a time, in UTC.
pub(super) fn short_date(ms: u64) -> String {
    time(ms).get(5..16).unwrap_or_default().replace('T', " ")
}

/// Whether standard output is a terminal on which a list must leave out columns.
pub(super) fn is_narrow() -> bool {
    terminal_width().is_some_and(|width| width < NARROW_WIDTH)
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

/// A table without the columns that are `-` in every row.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = rows.into_iter().collect();
    let columns: Vec<usize> = (0..N)
        .filter(|&at| rows.iter().any(|row| row[at] != "-"))
        .collect();
    let mut table = Table::new();
    table.set_header(columns.iter().map(|&at| header[at]));
    table.add_rows(
        rows.iter()
            .map(|row| columns.iter().map(move |&at| escape(&row[at]))),
    );
    match terminal_width().filter(|width| usize::from(*width) < width_needed(&table)) {
        Some(width) => {
            let mut list = Table::new();
            list.add_rows(rows.iter().map(|row| [entry(&header, row, width.into())]));
            render(list)
        }
        None => render(table),
    }
}

/// A row as its first cell and labelled values. The lines after the first are indented.
fn entry(header: &[&str], row: &[String], width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for (label, cell) in header.iter().zip(row).filter(|(_, cell)| *cell != "-") {
        let part = format!("  {}: {}", label.to_lowercase(), escape(cell));
        match lines.last_mut() {
            None => lines.push(escape(cell)),
            Some(line) if line.chars().chain(part.chars()).count() <= width => *line += &part,
            Some(_) => lines.push(part),
        }
    }
    lines.join("\n")
}

/// The width of a table whose wide columns are wrapped as far as possible.
fn width_needed(table: &Table) -> usize {
    let widths = table.column_max_content_widths().into_iter();
    let narrowest = widths.map(|width| {
        if width <= UNWRAPPED_WIDTH {
            width
        } else {
            WRAPPED_WIDTH_MIN
        }
    });
    narrowest
        .map(|width| usize::from(width + GAP))
        .sum::<usize>()
        .saturating_sub(GAP.into())
}

/// Labelled values, without those that are `-`.
pub(super) fn fields<'a>(rows: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let rows = rows.into_iter().filter(|(_, value)| value != "-");
    let mut table = Table::new();
    table.add_rows(rows.map(|(label, value)| [format!("{}:", escape(label)), escape(&value)]));
    render(table)
}

/// Wraps wide columns to fit the terminal. In a pipe, each row is one line.
fn render(mut table: Table) -> String {
    table.load_style(presets::NOTHING);
    let widths = table.column_max_content_widths();
    let fits = terminal_width().is_none_or(|width| width_needed(&table) <= usize::from(width));
    for (column, width) in table.column_iter_mut().zip(widths) {
        column.set_padding((0, GAP));
        if width <= UNWRAPPED_WIDTH && fits {
            column.set_constraint(ColumnConstraint::ContentWidth);
        }
    }
    if let Some(width) = terminal_width() {
        // The gap after the last column is trimmed.
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(width.saturating_add(GAP));
    }
    table.trim_fmt()
}
