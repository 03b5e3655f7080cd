//! Parses YAML into a tree of maps, lists and scalars with their line and column.
//!
//! The file size, depth and number of nodes are limited. Aliases are copied, and the copies count. Scalars
//! stay strings, which the key table interprets, so `port: 4000` equals `port: "4000"`. Merge keys (`<<`) are
//! applied here. Duplicate keys, custom tags and a second document are errors.

use std::collections::{HashMap, HashSet};

use granit_parser::{Event, Parser, ScalarStyle, ScanError, Span};

use super::problem::{At, Fault, Place, Problem};

/// The size limit of the file.
pub(crate) const FILE_BYTES_MAX: usize = 1 << 20;
/// Limit on the nodes in a tree.
pub(crate) const NODES_MAX: usize = 100_000;
/// The size limit of a configuration after its aliases, or its `${…}` references, are expanded.
pub(super) const EXPANDED_BYTES_MAX: usize = 32 << 20;
/// What a value counts against that limit, apart from its text.
pub(super) const VALUE_BYTES: usize = 64;
/// Every message about a value repeats the keys above it.
const KEY_BYTES_MAX: usize = 1024;
/// The deepest nesting.
pub(crate) const DEPTH_MAX: usize = 32;

/// A YAML value with its position.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub at: At,
    pub data: NodeData,
}

/// The content of a YAML node.
#[derive(Clone, Debug)]
pub(super) enum NodeData {
    /// An empty value, `~` or `null`.
    Null,
    /// Any other scalar.
    Scalar(String),
    /// A list.
    List(Vec<Node>),
    /// A map in the order of the file; keys are unique.
    Map(Vec<(String, At, Node)>),
}

impl NodeData {
    /// The name of the node's type, for error messages.
    pub(crate) fn noun(&self) -> &'static str {
        match self {
            NodeData::Null => "nothing",
            NodeData::Scalar(_) => "a single value",
            NodeData::List(_) => "a list",
            NodeData::Map(_) => "a map",
        }
    }
}

/// Parses one YAML document. Returns all problems, or after a syntax error those found up to it.
pub(super) fn parse(bytes: &[u8]) -> (Node, Vec<Problem>) {
    let nothing = Node {
        at: At { line: 1, column: 1 },
        data: NodeData::Null,
    };
    let whole = |fault: String| Problem {
        path: String::new(),
        place: Place::File(At::default()),
        fault: Fault::Syntax(fault),
    };
    if bytes.len() > FILE_BYTES_MAX {
        return (nothing, vec![whole("the file is larger than 1 MiB".into())]);
    }
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => {
            let before = &bytes[..error.valid_up_to()];
            let line = 1 + before.iter().filter(|&&b| b == b'\n').count();
            let start = before
                .iter()
                .rposition(|&b| b == b'\n')
                .map_or(0, |i| i + 1);
            let column = 1 + String::from_utf8_lossy(&before[start..]).chars().count();
            let place = Place::File(At { line, column });
            return (
                nothing,
                vec![Problem {
                    path: String::new(),
                    place,
                    fault: Fault::Syntax("invalid UTF-8".into()),
                }],
            );
        }
    };
    let mut builder = Builder {
        parser: Parser::new_from_str(text.trim_start_matches('\u{feff}')),
        anchors: HashMap::new(),
        nodes: 0,
        copied_bytes: 0,
        problems: Vec::new(),
        path: Vec::new(),
    };
    let root = match builder.document() {
        Ok(root) => root.unwrap_or(nothing),
        Err(stop) => {
            let (at, what) = stop.explain(text);
            builder.problems.push(Problem {
                path: String::new(),
                place: Place::File(at),
                fault: Fault::Syntax(what),
            });
            nothing
        }
    };
    (root, builder.problems)
}

/// An error that stops parsing.
enum Stop {
    Yaml(ScanError),
    At(At, String),
}

impl From<ScanError> for Stop {
    fn from(error: ScanError) -> Stop {
        Stop::Yaml(error)
    }
}

impl Stop {
    fn explain(self, text: &str) -> (At, String) {
        match self {
            Stop::At(at, what) => (at, what),
            Stop::Yaml(error) => {
                let at = At {
                    line: error.marker().line(),
                    column: error.marker().col() + 1,
                };
                // The parser may report a tab on its line, or on the line before or after.
                let tab = [at.line, at.line + 1, at.line.saturating_sub(1)]
                    .into_iter()
                    .find(|&n| {
                        let line = text.lines().nth(n.saturating_sub(1)).unwrap_or_default();
                        line.chars()
                            .take_while(|c| c.is_whitespace())
                            .any(|c| c == '\t')
                    });
                match tab {
                    Some(line) => (
                        At { line, column: 1 },
                        "YAML does not allow tabs for indentation; use spaces".into(),
                    ),
                    None => likely_cause(text, at)
                        .unwrap_or_else(|| (at, format!("not YAML: {}", error.info()))),
                }
            }
        }
    }
}

struct Builder<'a> {
    parser: Parser<'a, granit_parser::StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    nodes: usize,
    /// The size of everything that was copied from the text.
    copied_bytes: usize,
    problems: Vec<Problem>,
    path: Vec<String>,
}

fn at(span: &Span) -> At {
    At {
        line: span.start.line(),
        column: span.start.col() + 1,
    }
}

impl<'a> Builder<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), Stop> {
        match self.parser.next_event() {
            Some(event) => Ok(event?),
            None => Ok((Event::stream_end(), Span::default())),
        }
    }

    fn document(&mut self) -> Result<Option<Node>, Stop> {
        let mut root = None;
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::StreamStart { .. } | Event::DocumentEnd { .. } => {}
                Event::StreamEnd { .. } => return Ok(root),
                Event::DocumentStart { .. } if root.is_some() => {
                    return Err(Stop::At(
                        at(&span),
                        "a second document starts here; only one YAML document is allowed".into(),
                    ));
                }
                Event::DocumentStart { .. } => {
                    let (event, span) = self.next()?;
                    root = Some(self.node(event, &span, 0)?);
                }
                _ => {}
            }
        }
    }

    fn node(&mut self, event: Event<'a>, span: &Span, depth: usize) -> Result<Node, Stop> {
        let here = at(span);
        if depth > DEPTH_MAX {
            return Err(Stop::At(
                here,
                format!("nested deeper than {DEPTH_MAX} levels"),
            ));
        }
        self.count(1, here)?;
        let first = self.nodes;
        let (anchor, data) = match event {
            Event::Scalar {
                value: text,
                style,
                anchor_id: anchor,
                tag,
                ..
            } => {
                check_tag(tag.as_deref(), here)?;
                let null = matches!(style, ScalarStyle::Plain { .. })
                    && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (
                    anchor,
                    if null {
                        NodeData::Null
                    } else {
                        NodeData::Scalar(text.into_owned())
                    },
                )
            }
            Event::SequenceStart {
                anchor_id: anchor,
                tag,
                ..
            } => {
                check_tag(tag.as_deref(), here)?;
                (anchor, NodeData::List(self.list(depth)?))
            }
            Event::MappingStart {
                anchor_id: anchor,
                tag,
                ..
            } => {
                check_tag(tag.as_deref(), here)?;
                (anchor, NodeData::Map(self.map(depth)?))
            }
            Event::Alias { anchor_id: id, .. } => {
                let Some(target) = self.anchors.get(&id).cloned() else {
                    return Err(Stop::At(
                        here,
                        "an alias refers to the value that contains it".into(),
                    ));
                };
                let size = size(&target);
                self.count(size, here)?;
                self.count_copy(bytes(&target), here)?;
                // The copy stands where the alias does: that is the line to change.
                (0, target.data)
            }
            _ => return Err(Stop::At(here, "not YAML: a value is missing".into())),
        };
        let node = Node { at: here, data };
        if anchor != 0 {
            debug_assert!(self.nodes >= first);
            self.count_copy(bytes(&node), here)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn count(&mut self, more: usize, here: At) -> Result<(), Stop> {
        self.nodes += more;
        if self.nodes > NODES_MAX {
            return Err(Stop::At(
                here,
                format!("more than {NODES_MAX} values, copies of aliases included"),
            ));
        }
        Ok(())
    }

    fn count_copy(&mut self, bytes: usize, here: At) -> Result<(), Stop> {
        self.copied_bytes += bytes;
        if self.copied_bytes > EXPANDED_BYTES_MAX {
            let limit = EXPANDED_BYTES_MAX >> 20;
            let what = format!("larger than {limit} MiB, copies of aliases included");
            return Err(Stop::At(here, what));
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Node>, Stop> {
        let mut items = Vec::new();
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::SequenceEnd { .. } => return Ok(items),
                event => {
                    self.path.push(format!("[{}]", items.len()));
                    let item = self.node(event, &span, depth + 1);
                    self.path.pop();
                    items.push(item?);
                }
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Vec<(String, At, Node)>, Stop> {
        let mut entries: Vec<(String, At, Node)> = Vec::new();
        let mut seen: HashMap<String, usize> = HashMap::new();
        loop {
            let (event, span) = self.next()?;
            let here = at(&span);
            let name = match event {
                Event::MappingEnd { .. } => return merge(entries),
                Event::Scalar { value: text, .. } => text.into_owned(),
                _ => return Err(Stop::At(here, "a key must be a string".into())),
            };
            if name.len() > KEY_BYTES_MAX {
                let what = format!("a key is longer than {KEY_BYTES_MAX} bytes");
                return Err(Stop::At(here, what));
            }
            self.count(1, here)?;
            self.path.push(format!(".{name}"));
            let (event, span) = self.next()?;
            let value = self.node(event, &span, depth + 1);
            let path = self.path.concat().trim_start_matches('.').to_string();
            self.path.pop();
            let value = value?;
            match seen.get(&name) {
                Some(&first_line) => {
                    self.count_copy(path.len(), here)?;
                    self.problems.push(Problem {
                        path,
                        place: Place::File(here),
                        fault: Fault::DuplicateKey { first_line },
                    });
                }
                None => {
                    seen.insert(name.clone(), here.line);
                    entries.push((name, here, value));
                }
            }
        }
    }
}

/// Replaces a `<<` entry with the entries of the maps it names. A map's own keys take precedence,
/// then the merged maps in their order.
fn merge(mut entries: Vec<(String, At, Node)>) -> Result<Vec<(String, At, Node)>, Stop> {
    let Some(index) = entries.iter().position(|(name, ..)| name == "<<") else {
        return Ok(entries);
    };
    let (_, _, value) = entries.remove(index);
    let maps = match value.data {
        NodeData::List(items) => items,
        _ => vec![value],
    };
    let mut names: HashSet<String> = entries.iter().map(|(name, ..)| name.clone()).collect();
    for map in maps {
        let NodeData::Map(more) = map.data else {
            return Err(Stop::At(
                map.at,
                "a merge key (<<) takes a map or a list of maps".into(),
            ));
        };
        entries.extend(
            more.into_iter()
                .filter(|(name, ..)| names.insert(name.clone())),
        );
    }
    Ok(entries)
}

/// Characters that look like a space or like nothing, and that YAML does not treat as white space.
pub(super) fn is_invisible(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii()) || c == '\u{200b}'
}

/// The usual typing mistake behind a syntax error at `at`, if there is one.
fn likely_cause(text: &str, at: At) -> Option<(At, String)> {
    let line_at = |line: usize| text.lines().nth(line.checked_sub(1)?);
    let before: String = line_at(at.line)
        .unwrap_or_default()
        .chars()
        .take(at.column)
        .collect();
    if before.ends_with("${") {
        return Some((
            at,
            "a ${…} inside { } or [ ] must be quoted: \"${NAME}\"".into(),
        ));
    }
    // The parser may notice the character only on the next line.
    [at.line, at.line.saturating_sub(1)]
        .into_iter()
        .find_map(|line| {
            let (c, column) = line_at(line)?
                .chars()
                .zip(1..)
                .find(|(c, _)| is_invisible(*c))?;
            let cause = format!(
                "a no-break or zero-width space (U+{:04X}); replace it with a plain space",
                u32::from(c)
            );
            Some((At { line, column }, cause))
        })
}

fn check_tag(tag: Option<&granit_parser::Tag>, here: At) -> Result<(), Stop> {
    match tag {
        Some(tag) if tag.is_custom() => Err(Stop::At(
            here,
            format!("the YAML tag {} is not supported", tag.original()),
        )),
        _ => Ok(()),
    }
}

/// About how much memory a copy of the node takes.
fn bytes(node: &Node) -> usize {
    let entry = |(name, _, node): &(String, At, Node)| name.len() + bytes(node);
    VALUE_BYTES
        + match &node.data {
            NodeData::Null => 0,
            NodeData::Scalar(text) => text.len(),
            NodeData::List(items) => items.iter().map(bytes).sum(),
            NodeData::Map(entries) => entries.iter().map(entry).sum(),
        }
}

fn size(node: &Node) -> usize {
    match &node.data {
        NodeData::Null | NodeData::Scalar(_) => 1,
        NodeData::List(items) => 1 + items.iter().map(size).sum::<usize>(),
        NodeData::Map(entries) => {
            1 + entries
                .iter()
                .map(|(_, _, node)| 1 + size(node))
                .sum::<usize>()
        }
    }
}
