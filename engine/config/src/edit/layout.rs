//! Finds the bytes of a YAML value, and writes new values in the style around them. The caller checks the
//! meaning of the result.

use std::ops::Range;

use granit_parser::{Event, Parser, Span, StructureStyle};
use serde_json::Value;

use super::{Action, Edit};

struct Node {
    bytes: Range<usize>,
    /// `None` for a scalar or an alias.
    style: Option<StructureStyle>,
    is_list: bool,
    members: Vec<Member>,
}

struct Member {
    /// The key or the index.
    name: String,
    /// The offset of the key, the dash or the item.
    start: usize,
    value: Node,
}

struct Splice {
    bytes: Range<usize>,
    text: String,
}

/// `yaml` must have passed the limits of the configuration's parser. `expected` is its meaning after the edit.
pub(super) fn rewrite(yaml: &str, edit: &Edit, expected: &Value) -> Option<String> {
    let text = yaml.trim_start_matches('\u{feff}');
    apply(yaml, &plan(text, &parse(text)?, edit, expected)?)
}

/// Makes `entry`, whose lines are indented by two spaces, the first member of a top-level key. `None` unless both
/// the file and that key are in block style.
pub(super) fn insert(yaml: &str, key: &str, entry: &str) -> Option<String> {
    let text = yaml.trim_start_matches('\u{feff}');
    let root = parse(text).filter(|root| matches!(root.style, Some(StructureStyle::Block)))?;
    let Some(member) = root.members.iter().find(|member| member.name == key) else {
        return apply(yaml, &append(text, &root, &format!("{key}:\n{entry}"))?);
    };
    let column = |member: &Member| member.start - line_start(text, member.start);
    let indent = " ".repeat(match member.value.style {
        Some(StructureStyle::Block) => column(member.value.members.first()?),
        Some(_) => return None,
        None => column(member) + 2,
    });
    let at = line_end(text, member.start)?;
    let lines = entry
        .lines()
        .map(|line| format!("\n{}", line.replacen("  ", &indent, 1)));
    apply(
        yaml,
        &Splice {
            bytes: at..at,
            text: lines.collect(),
        },
    )
}

fn parse(text: &str) -> Option<Node> {
    let mut events = Parser::new_from_str(text).map_while(Result::ok);
    let first = events.find(|(event, _)| matches!(event, Event::MappingStart { .. }))?;
    read(text, first, &mut events)
}

/// The offsets of `splice` do not count a byte order mark.
fn apply(yaml: &str, splice: &Splice) -> Option<String> {
    let text = yaml.trim_start_matches('\u{feff}');
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mark_bytes = yaml.len() - text.len();
    let before = yaml.get(..mark_bytes + splice.bytes.start)?;
    let after = text.get(splice.bytes.end..)?;
    Some([before, &splice.text.replace('\n', newline), after].concat())
}

fn read<'a>(
    text: &str,
    (event, span): (Event<'a>, Span),
    events: &mut impl Iterator<Item = (Event<'a>, Span)>,
) -> Option<Node> {
    let start = span.start.byte_offset()?;
    let mut node = Node {
        bytes: start..start + span.slice(text)?.trim_end().len(),
        style: None,
        is_list: matches!(event, Event::SequenceStart { .. }),
        members: Vec::new(),
    };
    let (Event::SequenceStart { style, .. } | Event::MappingStart { style, .. }) = event else {
        return Some(node);
    };
    node.style = Some(style);
    loop {
        let (event, span) = events.next()?;
        let start = span.start.byte_offset()?;
        let member = match event {
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                node.bytes = match style {
                    StructureStyle::Flow => node.bytes.start..start + 1,
                    StructureStyle::Block => {
                        node.members.first()?.start..node.members.last()?.value.bytes.end
                    }
                    _ => return None,
                };
                return Some(node);
            }
            Event::Scalar { value: key, .. } if !node.is_list => {
                let key_end = span.end.byte_offset()?;
                let mut value = read(text, events.next()?, events)?;
                if matches!(text.get(value.bytes.clone())?, "" | ":") {
                    value.bytes = key_end + 1..key_end + 1;
                }
                Member {
                    name: key.into_owned(),
                    start,
                    value,
                }
            }
            event => Member {
                name: node.members.len().to_string(),
                start: match style {
                    StructureStyle::Flow => start,
                    StructureStyle::Block => dash_before(text, start)?,
                    _ => return None,
                },
                value: read(text, (event, span), events)?,
            },
        };
        node.members.push(member);
    }
}

fn plan(text: &str, root: &Node, edit: &Edit, expected: &Value) -> Option<Splice> {
    let mut node = root;
    let mut pointer = String::new();
    for name in edit.at.split('/').skip(1) {
        // A key without a value gets all that is below it.
        if node.bytes.is_empty() {
            break;
        }
        pointer = format!("{pointer}/{name}");
        let Some(index) = node.members.iter().position(|member| member.name == name) else {
            return append(
                text,
                node,
                &format!("{name}: {}", inline(expected.pointer(&pointer)?)),
            );
        };
        if pointer == edit.at && matches!(edit.action, Action::Remove) {
            return remove(text, node, index);
        }
        node = &node.members[index].value;
    }
    match (&edit.action, node.style) {
        (Action::Append(item), Some(StructureStyle::Block)) if node.is_list => {
            let lines = item
                .as_object()
                .map_or_else(|| inline(item), |map| entries(map).join("\n  "));
            append(text, node, &format!("- {lines}"))
        }
        (Action::Append(item), Some(_)) if node.is_list => append(text, node, &inline(item)),
        (_, Some(_)) => None,
        (_, None) => {
            let space = if node.bytes.is_empty() { " " } else { "" };
            Some(Splice {
                bytes: node.bytes.clone(),
                text: format!("{space}{}", inline(expected.pointer(&pointer)?)),
            })
        }
    }
}

fn append(text: &str, parent: &Node, member: &str) -> Option<Splice> {
    let insert = |at: usize, text: String| Splice {
        bytes: at..at,
        text,
    };
    Some(match (parent.style?, parent.members.last()) {
        (_, None) => insert(parent.bytes.start + 1, member.into()),
        (StructureStyle::Flow, Some(last)) => insert(last.value.bytes.end, format!(", {member}")),
        (StructureStyle::Block, Some(last)) => {
            let indent = " ".repeat(last.start - line_start(text, last.start));
            let lines = member.lines().map(|line| format!("\n{indent}{line}"));
            insert(line_end(text, last.value.bytes.end)?, lines.collect())
        }
        _ => return None,
    })
}

/// Comments on the member's own lines go with it. Those between members stay.
fn remove(text: &str, parent: &Node, index: usize) -> Option<Splice> {
    let member = &parent.members[index];
    let end = member.value.bytes.end;
    let bytes = match parent.style? {
        StructureStyle::Block => {
            let next_line = text
                .get(end..)?
                .find('\n')
                .map_or(text.len(), |at| end + at + 1);
            line_start(text, member.start)..next_line
        }
        StructureStyle::Flow => match text.get(end..)?.trim_start().strip_prefix(',') {
            Some(rest) => member.start..text.len() - rest.trim_start_matches(' ').len(),
            None => {
                let before = text[..member.start].trim_end_matches(' ').strip_suffix(',');
                before.map_or(member.start, str::len)..end
            }
        },
        _ => return None,
    };
    Some(Splice {
        bytes,
        text: String::new(),
    })
}

fn line_start(text: &str, at: usize) -> usize {
    text[..at].rfind('\n').map_or(0, |newline| newline + 1)
}

fn line_end(text: &str, at: usize) -> Option<usize> {
    Some(
        text.get(at..)?
            .find(['\r', '\n'])
            .map_or(text.len(), |end| at + end),
    )
}

/// The last dash before `at` that starts a line.
fn dash_before(text: &str, at: usize) -> Option<usize> {
    let mut dashes = text[..at].rmatch_indices('-').map(|(dash, _)| dash);
    dashes.find(|&dash| text[line_start(text, dash)..dash].trim().is_empty())
}

fn entries(map: &serde_json::Map<String, Value>) -> Vec<String> {
    map.iter()
        .map(|(key, value)| format!("{key}: {}", inline(value)))
        .collect()
}

/// The value as YAML on one line.
pub(super) fn inline(value: &Value) -> String {
    let is_word = |text: &str| {
        !matches!(text, "" | "null")
            && text
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    match value {
        Value::String(text) if is_word(text) => text.clone(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(inline)).join(", ")),
        Value::Object(map) => format!("{{ {} }}", entries(map).join(", ")),
        other => other.to_string(),
    }
}
