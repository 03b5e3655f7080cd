//! Converts between JSON text and the values of expressions. A copied number keeps its digits.

use std::fmt::{self, Write as _};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use minijinja::value::{DynObject, Enumerator, Object, ObjectRepr, ValueKind};

use super::{DATA_BYTES_MAX, EvalError, InputBudget, VALUE_BYTES, Value};
use crate::all_bytes;
use crate::field_scan::{FieldScan, FieldSet, unescape};
use crate::tokens::{plain_len, skip_string, word_len};

/// A number whose text no machine number reproduces, such as `19.90` or an integer beyond 128 bits.
#[derive(Debug)]
pub(super) struct LongNumber(pub(super) String);

impl LongNumber {
    /// The value to calculate with. There is none for an integer, because rounding would corrupt an id.
    pub(super) fn to_float(&self) -> Option<f64> {
        let number = self.0.parse::<f64>().ok();
        number.filter(|number| number.is_finite() && self.0.contains(['.', 'e', 'E']))
    }
}

impl Object for LongNumber {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn is_true(self: &Arc<Self>) -> bool {
        self.to_float() != Some(0.0)
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An object or array that is built only if an expression looks inside. Otherwise its text is copied.
#[derive(Debug, Default)]
pub(super) struct Subtree {
    /// What [`to_json`] would write for the built value.
    json: String,
    /// What `charge` would take for the contents of the built value, and would return.
    pub(super) fuel: usize,
    pub(super) text_bytes: usize,
    built: OnceLock<Value>,
}

impl Subtree {
    fn built(&self) -> Option<&DynObject> {
        let build = || Reader::new(self.json.as_bytes()).value(&mut InputBudget(usize::MAX));
        let built = self.built.get_or_init(|| build().unwrap_or_default());
        debug_assert!(!built.is_undefined(), "a subtree is valid JSON");
        built.as_object()
    }
}

impl Object for Subtree {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        match self.json.starts_with('{') {
            true => ObjectRepr::Map,
            false => ObjectRepr::Seq,
        }
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.built()?.get_value(key)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        self.built().map_or(Enumerator::Empty, DynObject::enumerate)
    }
}

/// Builds a value that a `FieldScan` has located. The scan has checked its structure and depth.
pub fn from_json(text: &[u8], budget: &mut InputBudget) -> Result<Value, EvalError> {
    budget.take(text.len())?;
    let mut reader = Reader::new(text);
    // An expression that reads an array usually reads its items.
    if text.starts_with(b"{") {
        reader.copyable = str::from_utf8(text).ok();
    }
    reader.value(budget)
}

/// Builds a value from text that nothing has checked. `None` if it is not JSON.
pub(super) fn parse(text: &[u8]) -> Option<Result<Value, EvalError>> {
    let fields = FieldSet::new([&[][..]]);
    let mut scan = FieldScan::whole(&fields);
    while !scan.step(text).ok()? {}
    Some(from_json(
        &text[scan.find(&[]).0],
        &mut InputBudget(DATA_BYTES_MAX),
    ))
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// The same text, while inner containers may become a [`Subtree`].
    copyable: Option<&'a str>,
    /// Where the names of the open objects are in the subtree that is being copied.
    names: Vec<Range<usize>>,
}

impl Reader<'_> {
    fn new(text: &[u8]) -> Reader<'_> {
        Reader {
            text,
            at: 0,
            copyable: None,
            names: Vec::new(),
        }
    }

    /// Skips white space and separators, and returns the next byte.
    fn peek(&mut self) -> Result<u8, EvalError> {
        loop {
            match self.text.get(self.at).ok_or(EvalError::InvalidInput)? {
                b' ' | b'\n' | b'\t' | b'\r' | b',' | b':' => self.at += 1,
                byte => return Ok(*byte),
            }
        }
    }

    /// Returns whether the container has another item, and pays for it.
    fn has_item(&mut self, budget: &mut InputBudget) -> Result<bool, EvalError> {
        if matches!(self.peek()?, b']' | b'}') {
            self.at += 1;
            return Ok(false);
        }
        budget.take(0).map(|()| true)
    }

    fn value(&mut self, budget: &mut InputBudget) -> Result<Value, EvalError> {
        let (first, start) = (self.peek()?, self.at);
        if matches!(first, b'[' | b'{') && start > 0 && self.copyable.is_some() {
            let mut tree = Subtree::default();
            let mut left = InputBudget(budget.0);
            if self.copy(&mut tree, &mut left).is_some() {
                *budget = left;
                return Ok(Value::from_object(tree));
            }
            self.copyable = None;
        }
        self.at = start + 1;
        let value = match first {
            b'[' => {
                let mut items = Vec::new();
                while self.has_item(budget)? {
                    items.push(self.value(budget)?);
                }
                Some(Value::from(items))
            }
            b'{' => {
                let mut members = Vec::new();
                while self.has_item(budget)? {
                    members.push((self.value(budget)?, self.value(budget)?));
                }
                Some(Value::from_pairs(members))
            }
            b'"' => skip_string(self.text, &mut self.at)
                .then(|| unescape(&self.text[start + 1..self.at - 1]))
                .flatten()
                .map(|text| Value::from(&*text)),
            _ => word_len(&self.text[start..]).and_then(|len| {
                self.at = start + len;
                word(str::from_utf8(&self.text[start..self.at]).ok()?)
            }),
        };
        value.ok_or(EvalError::InvalidInput)
    }

    /// Appends a container. Returns `None` for an error or a repeated name, which [`Reader::value`] handles.
    fn copy(&mut self, tree: &mut Subtree, budget: &mut InputBudget) -> Option<()> {
        let is_object = self.text[self.at] == b'{';
        self.at += 1;
        tree.json.push(if is_object { '{' } else { '[' });
        let first_item = tree.json.len();
        let first_name = self.names.len();
        while self.has_item(budget).ok()? {
            if tree.json.len() > first_item {
                tree.json.push(',');
            }
            if is_object {
                let start = tree.json.len();
                let bytes = self.copy_scalar(tree, budget)?;
                tree.fuel += usize::from(bytes >= VALUE_BYTES);
                self.names.push(start..tree.json.len());
                tree.json.push(':');
            }
            match self.peek().ok()? {
                b'[' | b'{' => self.copy(tree, budget)?,
                _ => self.copy_scalar(tree, budget).map(drop)?,
            }
            tree.fuel += 1;
        }
        tree.json.push(if is_object { '}' } else { ']' });
        let key = |name: &Range<usize>| (name.len(), &tree.json.as_bytes()[name.clone()]);
        let names = &mut self.names[first_name..];
        names.sort_unstable_by_key(key);
        let is_unique = names.windows(2).all(|pair| key(&pair[0]) != key(&pair[1]));
        self.names.truncate(first_name);
        is_unique.then_some(())
    }

    /// Appends any other value, and returns its [`text_len`].
    fn copy_scalar(&mut self, tree: &mut Subtree, budget: &mut InputBudget) -> Option<usize> {
        let rest = &self.copyable?[self.at..];
        let bytes = if let [b'"', after @ ..] = rest.as_bytes()
            && let (text, [b'"', ..]) = after.split_at(plain_len(after))
            && all_bytes(text, |byte| byte >= b' ')
        {
            tree.json.push_str(&rest[..text.len() + 2]);
            self.at += text.len() + 2;
            text.len()
        } else if let Some(len) =
            word_len(rest.as_bytes()).filter(|len| is_canonical(&rest[..*len]))
        {
            tree.json.push_str(&rest[..len]);
            self.at += len;
            0
        } else {
            let value = self.value(budget).ok()?;
            write(&value, &mut tree.json).ok()?;
            text_len(&value)
        };
        tree.fuel += bytes / VALUE_BYTES;
        tree.text_bytes += bytes;
        Some(bytes)
    }
}

/// The length of a string or a long number, and 0 for other values.
pub(super) fn text_len(value: &Value) -> usize {
    let long_number = || Some(value.downcast_object_ref::<LongNumber>()?.0.as_str());
    value.as_str().or_else(long_number).map_or(0, str::len)
}

/// Whether a word is a literal or a small positive integer, which [`write()`] would not change.
fn is_canonical(word: &str) -> bool {
    match word.as_bytes() {
        [b't' | b'f' | b'n', ..] | b"0" => true,
        [b'1'..=b'9', digits @ ..] => digits.len() < 18 && digits.iter().all(u8::is_ascii_digit),
        _ => false,
    }
}

fn word(text: &str) -> Option<Value> {
    let number = match text {
        "null" => return Some(Value::from(())),
        "true" | "false" => return Some(Value::from(text == "true")),
        _ if text.contains(['.', 'e', 'E']) => {
            let number = text.parse::<f64>().ok();
            let is_exact = |number: &f64| {
                serde_json::Number::from_f64(*number).is_some_and(|json| json.to_string() == text)
            };
            number.filter(is_exact).map(Value::from)
        }
        _ => (text.parse::<i64>().map(Value::from))
            .or_else(|_| text.parse::<i128>().map(Value::from))
            .or_else(|_| text.parse::<u128>().map(Value::from))
            .ok(),
    };
    number.or_else(|| {
        serde_json::from_str::<serde::de::IgnoredAny>(text).ok()?;
        Some(Value::from_object(LongNumber(text.into())))
    })
}

/// Encodes a value compactly, with undefined as `null`.
pub fn to_json(value: &Value) -> Result<String, EvalError> {
    let mut out = String::new();
    write(value, &mut out).map(|()| out)
}

fn write(value: &Value, out: &mut String) -> Result<(), EvalError> {
    match value.kind() {
        ValueKind::Undefined | ValueKind::None => out.push_str("null"),
        ValueKind::Bool => out.push_str(if value.is_true() { "true" } else { "false" }),
        ValueKind::String => write_string(value.as_str().unwrap_or_default(), out)?,
        ValueKind::Number if !value.is_integer() => {
            let number = f64::try_from(value.clone()).ok();
            let number = number.and_then(serde_json::Number::from_f64);
            let _ = write!(
                out,
                "{}",
                number.ok_or(EvalError::NotJson("infinity or NaN"))?
            );
        }
        ValueKind::Number | ValueKind::Plain => {
            let _ = write!(out, "{value}");
        }
        _ if let Some(tree) = value.downcast_object_ref::<Subtree>() => out.push_str(&tree.json),
        ValueKind::Map => {
            let members = value.as_object().and_then(|map| map.try_iter_pairs());
            out.push('{');
            for (index, (name, member)) in members.into_iter().flatten().enumerate() {
                out.push_str(if index > 0 { "," } else { "" });
                match name.as_str() {
                    Some(name) => write_string(name, out)?,
                    None if name.is_number() => write_string(&name.to_string(), out)?,
                    None => return Err(EvalError::NotJson("a key that is not a string or number")),
                }
                out.push(':');
                write(&member, out)?;
            }
            out.push('}');
        }
        _ => {
            out.push('[');
            for (index, item) in value.try_iter()?.enumerate() {
                out.push_str(if index > 0 { "," } else { "" });
                write(&item, out)?;
            }
            out.push(']');
        }
    }
    check_size(out.len())
}

fn write_string(text: &str, out: &mut String) -> Result<(), EvalError> {
    check_size(out.len() + text.len())?;
    out.push_str(&serde_json::to_string(text).unwrap_or_default());
    Ok(())
}

fn check_size(bytes: usize) -> Result<(), EvalError> {
    match bytes <= DATA_BYTES_MAX {
        true => Ok(()),
        false => Err(EvalError::ResultTooLarge),
    }
}
