//! Fuzzes the scan for a dedupe key in a JSON body.
//!
//! The input's first line is the path, such as `data.id`. The rest is the body.
//!
//! - In valid JSON, the scan finds the same value as a full parser. Of duplicate members, the first counts.
//! - Bytes after the value do not affect the result.
//! - Every resulting key can be sent unchanged as a header value.

use std::fmt;

use ankusa_routing::dedupe::DedupeKey;
use ankusa_syntax::{JsonPath, JsonScan, KEY_BYTES_MAX, Scalar};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    let end = input
        .iter()
        .position(|b| *b == b'\n')
        .unwrap_or(input.len());
    let (path, body) = (&input[..end], input.get(end + 1..).unwrap_or_default());
    let Ok(path) = std::str::from_utf8(path) else {
        return;
    };
    let names: Vec<&str> = path.split('.').collect();
    check_spellings(path, &names);
    let Ok(parsed) = JsonPath::new(&names) else {
        return;
    };
    let found = JsonScan::new(parsed.clone()).run(body);
    if let Ok(value) = serde_json::from_slice::<Node>(body) {
        match (at(&value, path), &found) {
            (Some(Node::Text(text)), _) => assert_eq!(found, Ok(scalar(text.as_bytes()))),
            (Some(Node::Integer(digits)), _) => assert_eq!(found, Ok(scalar(digits.as_bytes()))),
            // An integer of any length is a key, but the reference parser loses the digits of long ones.
            (Some(Node::Number), Ok(Scalar::Short(digits))) => {
                assert!(digits.iter().all(|b| b.is_ascii_digit() || *b == b'-'));
            }
            (Some(Node::Number), _) => {}
            _ => assert!(found.is_err(), "{found:?} is not at the path"),
        }
    }
    let Ok(found) = found else {
        return;
    };
    if let Some(key) = DedupeKey::of_scalar(found.clone()) {
        let key = std::str::from_utf8(key.as_bytes()).expect("a header is text");
        // Only ASCII whitespace is trimmed from a header value (RFC 9110, section 5.5).
        assert!(!key.is_empty() && key.len() <= KEY_BYTES_MAX && key.trim_ascii() == key);
        assert!(!key.chars().any(|c| c.is_ascii_control()));
    }
    // Invalid JSON after the value must not change the result.
    let with = [body, b"]}\"\0"].concat();
    assert_eq!(JsonScan::new(parsed).run(&with), Ok(found));
}

/// Checks that any name can be written in quotes, and that alphanumeric names need none.
fn check_spellings(path: &str, names: &[&str]) {
    let quote = |name: &&str| format!("['{}']", name.replace('\\', "\\\\").replace('\'', "\\'"));
    let quoted: String = names.iter().map(quote).collect();
    assert!(names.contains(&"") || JsonPath::parse(&quoted) == JsonPath::new(names));
    let as_written = JsonPath::parse(path);
    let is_plain = |name: &&str| !name.is_empty() && name.chars().all(char::is_alphanumeric);
    assert!(!names.iter().all(is_plain) || as_written == JsonPath::new(names));
}

fn scalar(bytes: &[u8]) -> Scalar {
    if bytes.len() <= KEY_BYTES_MAX {
        return Scalar::Short(bytes.to_vec());
    }
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    Scalar::Long(digest.as_ref().try_into().expect("32 bytes"))
}

/// The value at `path`. Array indexes start at 0 and have no leading zeros.
fn at<'n>(root: &'n Node, path: &str) -> Option<&'n Node> {
    path.split('.').try_fold(root, |node, name| match node {
        Node::Map(members) => members
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, node)| node),
        Node::List(nodes) => {
            let place: usize = name.parse().ok()?;
            nodes.get(place).filter(|_| place.to_string() == name)
        }
        _ => None,
    })
}

/// A JSON value that keeps duplicate members.
enum Node {
    Text(String),
    Integer(String),
    /// A number with a fraction, or an integer beyond 64 bits.
    Number,
    Map(Vec<(String, Node)>),
    List(Vec<Node>),
    Other,
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(Nodes)
    }
}

struct Nodes;

impl<'de> Visitor<'de> for Nodes {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_bool<E>(self, _: bool) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_i64<E>(self, n: i64) -> Result<Node, E> {
        Ok(Node::Integer(n.to_string()))
    }

    fn visit_u64<E>(self, n: u64) -> Result<Node, E> {
        Ok(Node::Integer(n.to_string()))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Node, E> {
        Ok(Node::Number)
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut nodes = Vec::new();
        while let Some(node) = items.next_element()? {
            nodes.push(node);
        }
        Ok(Node::List(nodes))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Node, A::Error> {
        let mut nodes = Vec::new();
        while let Some(member) = members.next_entry()? {
            nodes.push(member);
        }
        Ok(Node::Map(nodes))
    }
}
