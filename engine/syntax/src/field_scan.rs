//! Locates several fields of a JSON body in one pass, without building any value.
//!
//! The scan checks the structure of everything that it passes, and returns to its caller every
//! [`SCAN_STEP_BYTES`]. If a member name is repeated, the last occurrence that is scanned decides, as
//! in most JSON parsers. Pure; no input causes a panic.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use super::skip::Skipper;
use super::tokens::{skip_string, word_len};
use super::{Absence, DEPTH_MAX, SCAN_STEP_BYTES};

/// A longer member name with escapes is not decoded, and equals no name of a path.
const ESCAPED_NAME_BYTES_MAX: usize = 64 * 1024;

const ROOT: usize = 0;

/// The paths to locate, as a tree. A segment is a member name, or an index in an array.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldSet(Vec<Node>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Node {
    name: String,
    element: Option<usize>,
    children: Vec<usize>,
}

impl FieldSet {
    pub fn new<'a>(paths: impl IntoIterator<Item = &'a [String]>) -> FieldSet {
        let mut set = FieldSet(vec![Node::default()]);
        for path in paths {
            path.iter().fold(ROOT, |parent, name| set.add(parent, name));
        }
        set
    }

    fn add(&mut self, parent: usize, name: &str) -> usize {
        self.member(parent, name.as_bytes()).unwrap_or_else(|| {
            let node = self.0.len();
            self.0[parent].children.push(node);
            self.0.push(Node {
                name: name.into(),
                element: name.parse().ok().filter(|n: &usize| n.to_string() == name),
                children: Vec::new(),
            });
            node
        })
    }

    fn node(&self, path: &[String]) -> Option<usize> {
        (path.iter()).try_fold(ROOT, |parent, name| self.member(parent, name.as_bytes()))
    }

    fn member(&self, parent: usize, name: &[u8]) -> Option<usize> {
        let mut children = self.0[parent].children.iter().copied();
        children.find(|child| self.0[*child].name.as_bytes() == name)
    }

    fn element(&self, parent: usize, index: usize) -> Option<usize> {
        let mut children = self.0[parent].children.iter().copied();
        children.find(|child| self.0[*child].element == Some(index))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expect {
    Value,
    ValueOrEnd,
    Name,
    NameOrEnd,
    Colon,
    CommaOrEnd,
}

/// A scan of one body.
pub struct FieldScan<'a> {
    fields: &'a FieldSet,
    /// Where each node's value is. Empty if the value has not ended, `0..0` if it was not seen.
    spans: SmallVec<Range<usize>, 8>,
    /// The first value of each node that is not a container. `0..0` if there was none.
    firsts: SmallVec<Range<usize>, 8>,
    /// The node after whose value the current step ends.
    last: Option<usize>,
    at: usize,
    expect: Expect,
    /// The position of the opening quote, while in a string.
    string: Option<usize>,
    /// One bit per open container, with the innermost in the lowest bit. 1 means an object.
    open: u128,
    depth: usize,
    /// The open containers that are nodes, each with the index of its current element.
    trail: SmallVec<(usize, usize), 6>,
    /// The node of the value that is expected.
    current: Option<usize>,
    fault: Option<Absence>,
}

/// The result of a scan that has reached the end of a valid body.
#[derive(Clone)]
pub struct FoundFields {
    spans: SmallVec<Range<usize>, 8>,
    firsts: SmallVec<Range<usize>, 8>,
    pub body_bytes: usize,
}

impl<'a> FieldScan<'a> {
    /// A scan of the whole body.
    pub fn whole(fields: &'a FieldSet) -> FieldScan<'a> {
        FieldScan {
            fields,
            spans: SmallVec::from_elem(0..0, fields.0.len()),
            firsts: SmallVec::from_elem(0..0, fields.0.len()),
            last: None,
            at: 0,
            expect: Expect::Value,
            string: None,
            open: 0,
            depth: 0,
            trail: SmallVec::new(),
            current: Some(ROOT),
            fault: None,
        }
    }

    /// Call it only after [`FieldScan::step`] has returned true.
    pub fn finish(self) -> FoundFields {
        debug_assert!(self.depth == 0 && self.fault.is_none());
        FoundFields {
            spans: self.spans,
            firsts: self.firsts,
            body_bytes: self.at,
        }
    }

    /// Ends the scan with the result of another one, of the same body and the same fields.
    pub fn reuse(&mut self, found: FoundFields) {
        assert_eq!(found.spans.len(), self.spans.len());
        debug_assert_eq!(self.at, 0, "the scan has not begun");
        self.spans = found.spans;
        self.firsts = found.firsts;
        self.at = found.body_bytes;
        self.expect = Expect::CommaOrEnd;
    }

    /// Like [`FieldScan::step`], but ends once [`FieldScan::first`] knows `path`. The scan can then be continued.
    pub fn step_to(&mut self, body: &[u8], path: &[String]) -> Result<bool, Absence> {
        let node = self.fields.node(path);
        debug_assert!(node.is_some(), "the path is not one of the fields");
        if node.is_some_and(|node| !self.firsts[node].is_empty()) {
            return Ok(true);
        }
        self.last = node;
        let has_ended = self.step(body);
        self.last = None;
        has_ended
    }

    /// The position of the first value at `path` that is not a container, or else of the last container.
    pub fn first(&self, path: &[String]) -> Option<Range<usize>> {
        let first = &self.firsts[self.fields.node(path)?];
        if !first.is_empty() {
            return Some(first.clone());
        }
        let (span, rest) = self.find(path);
        rest.is_empty().then_some(span)
    }

    /// Scans the next part of `body`, which must be the same in every call. Returns true at the end.
    pub fn step(&mut self, body: &[u8]) -> Result<bool, Absence> {
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        let has_ended = self.step_marking(body, |_| {});
        self.fault = has_ended.err();
        has_ended
    }

    /// Like [`FieldScan::step`], and reports the position of each bracket and comma of the container at the last path.
    #[inline]
    pub fn step_marking(
        &mut self,
        body: &[u8],
        mut mark: impl FnMut(usize),
    ) -> Result<bool, Absence> {
        let mut mark = |scan: &Self, at| {
            if scan
                .container()
                .is_some_and(|(node, _)| node + 1 == scan.spans.len())
            {
                mark(at)
            }
        };
        let mut at = self.at.max(bom_len(body));
        let window = &body[..body.len().min(at + SCAN_STEP_BYTES)];
        let mut skipper = Skipper::new();
        loop {
            if let Some(start) = self.string {
                if !skip_string(window, &mut at) {
                    break;
                }
                self.string = None;
                if matches!(self.expect, Expect::Name | Expect::NameOrEnd) {
                    self.name(&body[start + 1..at - 1]);
                } else if self.value(start..at) {
                    return Ok(true);
                }
            }
            while let Some(b' ' | b'\n' | b'\t' | b'\r') = window.get(at) {
                at += 1;
            }
            let Some(&byte) = window.get(at) else { break };
            let start = at;
            at += 1;
            match (byte, self.expect) {
                (b':', Expect::Colon) => self.expect = Expect::Value,
                (b',', Expect::CommaOrEnd) if self.depth > 0 => {
                    mark(self, start);
                    self.comma();
                }
                (b'}', Expect::CommaOrEnd | Expect::NameOrEnd)
                | (b']', Expect::CommaOrEnd | Expect::ValueOrEnd) => {
                    mark(self, start);
                    self.close(byte, at)?;
                }
                (_, Expect::Colon | Expect::CommaOrEnd) => return Err(Absence::Malformed),
                (b'"', _) => self.string = Some(start),
                (_, Expect::Name | Expect::NameOrEnd) => return Err(Absence::Malformed),
                (b'{' | b'[', _)
                    if self.current.is_none()
                        && let Some(len) = skipper.container_len(&window[start..], self.depth) =>
                {
                    at = start + len;
                    self.expect = Expect::CommaOrEnd;
                    at += self.skip_elements(&window[at..], &mut skipper);
                }
                (b'{' | b'[', _) => {
                    self.open(byte, start)?;
                    mark(self, start);
                }
                _ => {
                    at = start + word_len(&body[start..]).ok_or(Absence::Malformed)?;
                    // A number at the end of the input may be truncated.
                    if at == body.len() && self.depth > 0 {
                        return Err(Absence::Malformed);
                    }
                    if self.value(start..at) {
                        return Ok(true);
                    }
                }
            }
        }
        self.at = at;
        match at < body.len() {
            true => Ok(false),
            false if self.depth == 0 && self.expect == Expect::CommaOrEnd => Ok(true),
            false => Err(Absence::Malformed),
        }
    }

    /// The position of the deepest value on `path` that exists, and the segments that remain.
    pub fn find<'p>(&self, path: &'p [String]) -> (Range<usize>, &'p [String]) {
        let mut node = ROOT;
        for (depth, name) in path.iter().enumerate() {
            // A value before its parent belongs to an earlier member of the parent's name.
            let is_inside = |child: &usize| self.spans[*child].start > self.spans[node].start;
            match self.fields.member(node, name.as_bytes()).filter(is_inside) {
                Some(child) => node = child,
                None => return (self.spans[node].clone(), &path[depth..]),
            }
        }
        (self.spans[node].clone(), &[])
    }

    /// In an array of which only some elements are wanted, passes the containers before the next of those. `text`
    /// follows an element. Returns the bytes passed.
    fn skip_elements(&mut self, text: &[u8], skipper: &mut Skipper) -> usize {
        let Some((array, index)) = self.container().filter(|_| self.open & 1 == 0) else {
            return 0;
        };
        let children = &self.fields.0[array].children;
        // The commas of an array without children may have to be reported.
        if children.is_empty() {
            return 0;
        }
        let wanted = children
            .iter()
            .filter_map(|child| self.fields.0[*child].element);
        let next_wanted = wanted.filter(|wanted| *wanted > index).min();
        let mut len = 0;
        let mut last = index;
        while Some(last + 1) != next_wanted
            && let [b',', b'{' | b'[', ..] = text[len..]
            && let Some(more) = skipper.container_len(&text[len + 1..], self.depth)
        {
            len += 1 + more;
            last += 1;
        }
        self.trail[self.depth - 1].1 = last;
        len
    }

    /// The innermost container, if it is a node.
    fn container(&self) -> Option<(usize, usize)> {
        (self.trail.last().copied()).filter(|_| self.trail.len() == self.depth)
    }

    #[inline]
    fn name(&mut self, raw: &[u8]) {
        self.expect = Expect::Colon;
        self.current = self.container().and_then(|(parent, _)| {
            if !raw.contains(&b'\\') {
                return self.fields.member(parent, raw);
            }
            let name = (raw.len() <= ESCAPED_NAME_BYTES_MAX).then(|| unescape(raw))??;
            self.fields.member(parent, name.as_bytes())
        });
    }

    /// Records a value that is not a container. Returns true if the scan ends with it.
    #[inline]
    fn value(&mut self, span: Range<usize>) -> bool {
        self.expect = Expect::CommaOrEnd;
        let Some(node) = self.current else {
            return false;
        };
        if self.firsts[node].is_empty() {
            self.firsts[node] = span.clone();
        }
        self.at = span.end;
        self.spans[node] = span;
        self.last == Some(node)
    }

    #[inline]
    fn comma(&mut self) {
        if self.open & 1 == 1 {
            self.expect = Expect::Name;
            return;
        }
        self.expect = Expect::Value;
        self.current = self.container().and_then(|(parent, index)| {
            self.trail[self.depth - 1].1 = index + 1;
            self.fields.element(parent, index + 1)
        });
    }

    fn open(&mut self, byte: u8, start: usize) -> Result<(), Absence> {
        if self.depth == DEPTH_MAX {
            return Err(Absence::TooDeep);
        }
        self.open = (self.open << 1) | u128::from(byte == b'{');
        self.depth += 1;
        if let Some(node) = self.current {
            self.spans[node] = start..start;
            self.trail.push((node, 0));
        }
        (self.expect, self.current) = match byte {
            b'{' => (Expect::NameOrEnd, None),
            _ => {
                let first = self.current.and_then(|node| self.fields.element(node, 0));
                (Expect::ValueOrEnd, first)
            }
        };
        Ok(())
    }

    fn close(&mut self, byte: u8, end: usize) -> Result<(), Absence> {
        if self.depth == 0 || (self.open & 1 == 1) != (byte == b'}') {
            return Err(Absence::Malformed);
        }
        if let Some((node, _)) = self.container() {
            self.spans[node].end = end;
            self.trail.pop();
        }
        self.open >>= 1;
        self.depth -= 1;
        self.expect = Expect::CommaOrEnd;
        Ok(())
    }
}

/// The length of the byte order mark, or 0.
pub fn bom_len(body: &[u8]) -> usize {
    3 * usize::from(body.starts_with(b"\xEF\xBB\xBF"))
}

/// Decodes the text between the quotes of a JSON string. A lone surrogate becomes U+FFFD. Returns
/// `None` for invalid UTF-8 or an invalid escape.
pub fn unescape(raw: &[u8]) -> Option<Cow<'_, str>> {
    let mut rest = str::from_utf8(raw).ok()?;
    if !raw.contains(&b'\\') {
        return Some(rest.into());
    }
    let mut text = String::with_capacity(rest.len());
    while let Some((plain, escape)) = rest.split_once('\\') {
        text.push_str(plain);
        let (c, len) = match escape.as_bytes().first()? {
            byte @ (b'"' | b'\\' | b'/') => (char::from(*byte), 1),
            b'b' => ('\x08', 1),
            b'f' => ('\x0C', 1),
            b'n' => ('\n', 1),
            b'r' => ('\r', 1),
            b't' => ('\t', 1),
            _ => {
                let second = escape
                    .get(5..)
                    .and_then(|s| code_unit(s.strip_prefix('\\')?));
                match char::decode_utf16([code_unit(escape)?].into_iter().chain(second)).next()? {
                    Ok(c) => (c, 6 * c.len_utf16() - 1),
                    Err(_) => (char::REPLACEMENT_CHARACTER, 5),
                }
            }
        };
        text.push(c);
        rest = escape.get(len..)?;
    }
    text.push_str(rest);
    Some(text.into())
}

/// Reads `uXXXX`.
fn code_unit(text: &str) -> Option<u16> {
    let digits = text.strip_prefix('u')?.get(..4)?;
    u16::from_str_radix(digits, 16)
        .ok()
        .filter(|_| !digits.starts_with('+'))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;
    use crate::{JsonPath, JsonScan, ScanStep};

    fn find(body: &[u8], path: &str, stops: bool) -> Result<Option<Vec<u8>>, Absence> {
        let path: Vec<String> = path.split('.').map(String::from).collect();
        let fields = FieldSet::new([&path[..]]);
        let mut scan = FieldScan::whole(&fields);
        while !scan.step_to(body, &path)? {}
        if stops {
            return Ok(scan.first(&path).map(|span| body[span].to_vec()));
        }
        while !scan.step(body)? {}
        let (span, rest) = scan.find(&path);
        Ok(rest.is_empty().then(|| body[span].to_vec()))
    }

    #[test]
    fn a_whole_scan_takes_the_last_member_and_refuses_a_broken_body() {
        for (body, path, expected) in [
            (r#"{"a":1,"a":2}"#, "a", Ok(Some("2"))),
            (r#"{"a":{"b":1},"a":{}}"#, "a.b", Ok(None)),
            (r#"{"\u0061":[0,{"b":[1]}]}"#, "a.1.b", Ok(Some("[1]"))),
            ("\u{feff} {\"a\":null} \n", "a", Ok(Some("null"))),
            (r#"{"a":1"#, "a", Err(Absence::Malformed)),
            (r#"{"a":1,}"#, "a", Err(Absence::Malformed)),
            (r#"{"a":1}{"a":2}"#, "a", Err(Absence::Malformed)),
            (r#"{"a":nope}"#, "a", Err(Absence::Malformed)),
            (r#""a\"#, "a", Err(Absence::Malformed)),
            ("", "a", Err(Absence::Malformed)),
            (&"[".repeat(200), "a", Err(Absence::TooDeep)),
        ] {
            let expected = expected.map(|found| found.map(|text| text.as_bytes().to_vec()));
            assert_eq!(find(body.as_bytes(), path, false), expected, "{body}");
        }
    }

    #[test]
    fn a_scan_for_one_field_ends_there() {
        assert_eq!(find(br#"{"a":"x"?"#, "a", true), Ok(Some(b"\"x\"".into())));
        assert_eq!(find(br#"{"a":12"#, "a", true), Err(Absence::Malformed));
    }

    #[test]
    fn every_token_may_cross_the_end_of_a_step() {
        for padding in SCAN_STEP_BYTES - 50..SCAN_STEP_BYTES {
            let body = format!(
                r#"{{"p":"{}\"\\", "a": [123456, "x\""]}}"#,
                "x".repeat(padding)
            );
            let found = find(body.as_bytes(), "a", false).unwrap().unwrap();
            assert_eq!(found, br#"[123456, "x\""]"#);
        }
    }

    #[test]
    fn an_element_is_found_after_skipped_ones_in_any_step() {
        let item = |n: usize| match n % 50 {
            49 => format!(" {n}"),
            _ => format!(r#"{{"n":{n},"p":"{}\""}}"#, "x".repeat(n)),
        };
        let body = format!("[{}]", Vec::from_iter((0..300).map(item)).join(","));
        assert!(body.len() > SCAN_STEP_BYTES);
        for n in (0..3).chain(48..52).chain(235..255).chain([299, 300]) {
            let expected = (n < 300).then(|| item(n).trim().into());
            assert_eq!(find(body.as_bytes(), &n.to_string(), false), Ok(expected));
        }
    }

    #[test]
    fn escapes_are_decoded() {
        let text = unescape(br"\ud83d\ude00\u00e9\n\ud83d\u0041\ude00").unwrap();
        assert_eq!(text, "\u{1f600}\u{e9}\n\u{fffd}A\u{fffd}");
        for invalid in [&br"\x"[..], br"\u12", br"\u+123", b"\xff", b"\\"] {
            assert_eq!(unescape(invalid), None);
        }
    }

    fn json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<Option<bool>>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            "[a\"\\\\{\u{e9}\n]{0,20}".prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 40, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec(("[ab01]", inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn the_scan_agrees_with_a_parser(value in json(), path in "[ab013](\\.[ab013]){0,2}", is_pretty: bool) {
            let body = if is_pretty { format!("{value:#}") } else { value.to_string() }.into_bytes();
            let expected = value.pointer(&format!("/{}", path.replace('.', "/")));
            for stops in [false, true] {
                let found = find(&body, &path, stops).unwrap();
                let found = found.map(|text| serde_json::from_slice::<Value>(&text).unwrap());
                prop_assert_eq!(found.as_ref(), expected);
            }
        }

        /// A scan that gets single bytes can skip nothing.
        #[test]
        fn skipping_changes_no_key(value in json(), at: usize, noise in r#"[\]{}",:\\u1 \f]{0,2}"#) {
            let mut body = format!(r#"{{"x":[{value}],"id":7}}"#);
            body.insert_str(body.floor_char_boundary(at % body.len()), &noise);
            let start = || JsonScan::new(JsonPath::parse("id").unwrap());
            let mut scan = start();
            let end = body.bytes().map(|byte| scan.feed(&[byte])).find(|step| *step != ScanStep::Pending);
            prop_assert_eq!(start().feed(body.as_bytes()), end.unwrap_or(ScanStep::Pending));
        }

        #[test]
        fn no_input_causes_a_panic(body in r#"[\[\]{}",:\\a1 ]{0,24}"#, stops: bool) {
            let is_json = serde_json::from_str::<Value>(&body).is_ok();
            prop_assert!(find(body.as_bytes(), "a.1", stops).is_ok() || !is_json);
        }
    }
}
