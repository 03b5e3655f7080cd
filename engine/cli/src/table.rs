//! Fits tables to the terminal. In a pipe, a table has all its columns, and each row is one line. Every cell is escaped.

use ankusa_runtime::advice::wrap;
use comfy_table::{ColumnConstraint, Table, Width, presets};

use super::output::{escape, prose_width};

/// A word up to this length is never broken, so that an ID can be copied.
const WORD_MAX: usize = 36;
/// Text is not wrapped to fewer columns.
const WRAPPED_MIN: usize = 14;
const GAP: usize = 2;

/// The first cell is the heading.
struct Column(Vec<String>);

impl Column {
    fn width(&self) -> usize {
        let mut table = Table::new();
        table.add_rows(self.0.iter().map(|cell| [cell]));
        table
            .column_max_content_widths()
            .first()
            .map_or(0, |width| usize::from(*width))
    }

    /// The value that several rows all have.
    fn constant(&self) -> Option<&str> {
        let (first, rest) = self.0[1..].split_first()?;
        (!rest.is_empty() && rest.iter().all(|cell| cell == first)).then_some(first.as_str())
    }

    fn narrowest(&self) -> usize {
        let words = self.0.iter().flat_map(|cell| cell.split(' '));
        let lengths = words.map(|word| word.chars().count());
        let longest = lengths.filter(|length| *length <= WORD_MAX).max();
        longest.unwrap_or(0).max(WRAPPED_MIN).min(self.width())
    }
}

fn total(widths: impl Iterator<Item = usize>) -> usize {
    widths
        .map(|width| width + GAP)
        .sum::<usize>()
        .saturating_sub(GAP)
}

/// A table without the columns that are `-` in every row.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    table_with_optional(header, &[], rows)
}

/// The same, with `optional` columns as far as they fit, the most useful first. A last line names the others.
pub(super) fn table_with_optional<const N: usize>(
    header: [&str; N],
    optional: &[&str],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut columns = header.map(|heading| Column(vec![heading.into()]));
    for row in rows {
        for (column, cell) in columns.iter_mut().zip(row) {
            column.0.push(escape(&cell));
        }
    }
    fit(columns.into(), optional, prose_width())
}

fn fit(mut columns: Vec<Column>, optional: &[&str], width: usize) -> String {
    columns.retain(|column| column.0[1..].iter().any(|cell| cell != "-"));
    let mut constants = Vec::new();
    if !optional.is_empty() && total(columns.iter().map(Column::width)) > width {
        columns
            .iter_mut()
            .flat_map(|column| &mut column.0)
            .for_each(shorten_time);
        columns.retain(|column| {
            let heading = column.0[0].as_str();
            let value = column.constant().filter(|_| optional.contains(&heading));
            constants.extend(value.map(|value| format!("{heading} {value}")));
            value.is_none()
        });
    }
    let common = match constants.is_empty() {
        true => String::new(),
        false => format!(
            "\n{}",
            wrap(
                &format!("In every row: {}", constants.join(", ")),
                "",
                width
            )
        ),
    };
    let required = columns
        .iter()
        .filter(|column| !optional.contains(&&*column.0[0]));
    let Some(mut room) = width.checked_sub(total(required.map(Column::narrowest))) else {
        return records(&columns, width) + &common;
    };
    let mut omitted = Vec::new();
    for name in optional {
        let Some(at) = columns.iter().position(|column| column.0[0] == *name) else {
            continue;
        };
        match room.checked_sub(GAP + columns[at].width().min(WORD_MAX)) {
            Some(rest) => room = rest,
            None => {
                columns.remove(at);
                omitted.push(*name);
            }
        }
    }
    let mut text = render(&columns, width) + &common;
    if !omitted.is_empty() {
        let note = format!("(No room for {}; use --json)", omitted.join(", "));
        text += &format!("\n{}", wrap(&note, "", width));
    }
    text
}

/// Leaves out the year and the seconds, if the cell is a time.
fn shorten_time(cell: &mut String) {
    if let Ok(time) = cell.parse::<jiff::Timestamp>() {
        *cell = time.strftime("%m-%d %H:%M").to_string();
    }
}

/// For a terminal on which no table fits: each row as labelled values.
fn records(columns: &[Column], width: usize) -> String {
    let record = |row: usize| {
        let values = columns.iter().filter(|column| column.0[row] != "-");
        let lines =
            values.map(|column| wrap(&format!("{}: {}", column.0[0], column.0[row]), "", width));
        Vec::from_iter(lines).join("\n")
    };
    Vec::from_iter((1..columns[0].0.len()).map(record)).join("\n\n")
}

/// Labelled values, without those that are `-`.
pub(super) fn fields<'a>(rows: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let rows = rows.into_iter().filter(|(_, value)| value != "-");
    let (labels, values) = rows
        .map(|(label, value)| (format!("{}:", escape(label)), escape(&value)))
        .unzip();
    render(&[Column(labels), Column(values)], prose_width())
}

/// Narrows the widest columns until the table fits.
fn render(columns: &[Column], width: usize) -> String {
    let narrowest = Vec::from_iter(columns.iter().map(Column::narrowest));
    let mut widths = Vec::from_iter(columns.iter().map(Column::width));
    for _ in width..total(widths.iter().copied()) {
        let widest = (0..widths.len()).max_by_key(|at| (widths[*at] > narrowest[*at], widths[*at]));
        if let Some(at) = widest {
            widths[at] = widths[at].saturating_sub(1);
        }
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let rows = 0..columns.first().map_or(0, |column| column.0.len());
    table.add_rows(rows.map(|row| columns.iter().map(move |column| &column.0[row])));
    for (column, width) in table.column_iter_mut().zip(widths) {
        let padded = u16::try_from(width + GAP).unwrap_or(u16::MAX);
        column.set_padding((0, GAP as u16));
        column.set_constraint(ColumnConstraint::Absolute(Width::Fixed(padded)));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "01900000-0000-7000-8000-000000000000";

    fn hooks(width: usize) -> String {
        let columns = [
            ["ID", ID],
            ["NODE", "-"],
            ["RECEIVED", "2026-01-02T03:04:05Z"],
            ["TYPE", "payment_intent.succeeded"],
            ["STATE", "delivered"],
            ["KEY", "evt_3MtwBwLkdIwHu7ix28a3tqPa"],
        ];
        let columns = columns.map(|cells| Column(cells.map(String::from).into()));
        fit(columns.into(), &["RECEIVED", "TYPE", "KEY"], width)
    }

    #[test]
    fn a_constant_column_makes_room_for_those_that_differ() {
        let columns = [
            ["ID", ID, ID],
            ["SINK", "payments/app", "payments/app"],
            ["KEY", "evt_1", "evt_2"],
        ];
        let columns = columns.map(|cells| Column(cells.map(String::from).into()));
        let text = fit(columns.into(), &["SINK", "KEY"], 52);
        assert!(
            text.ends_with("evt_2\nIn every row: SINK payments/app"),
            "{text}"
        );
    }

    #[test]
    fn a_list_keeps_the_most_useful_columns_that_fit() {
        let lines = [
            format!("{:36}  RECEIVED     STATE", "ID"),
            format!("{ID}  01-02 03:04  delivered"),
            "(No room for TYPE, KEY; use --json)".into(),
        ];
        assert_eq!(hooks(80), lines.join("\n"));
        assert!(hooks(120).contains("evt_3MtwBwLkdIwHu7ix28a3tqPa"));
        assert!(hooks(usize::MAX).contains("2026-01-02T03:04:05Z  payment_intent.succeeded"));
        for width in 40..130 {
            let text = hooks(width);
            assert!(
                text.contains(ID) && text.lines().all(|line| line.len() <= width),
                "{text}"
            );
        }
    }
}
