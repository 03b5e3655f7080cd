//! Finds one field in an `application/x-www-form-urlencoded` body, chunk by chunk, in constant memory.
//!
//! The first field with the name decides. Values are decoded to bytes, not text: replacing invalid
//! UTF-8 would give different events the same key. Pure.

use super::scalar::{Scalar, Value};

/// A scan of one body.
pub struct FormScan<'n> {
    name: &'n [u8],
    state: State,
    escape: Escape,
    value: Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// In a name, of which this many bytes match so far.
    Name(usize),
    /// In the value of the wanted field.
    Value,
    /// In another field.
    Skip,
}

/// The part of a `%XX` sequence read so far.
#[derive(Clone, Copy)]
enum Escape {
    None,
    Percent,
    Digit(u8),
}

impl<'n> FormScan<'n> {
    pub fn new(name: &'n str) -> Self {
        FormScan {
            name: name.as_bytes(),
            state: State::Name(0),
            escape: Escape::None,
            value: Value::default(),
        }
    }

    /// Reads the next chunk. Returns the value once it is complete.
    pub fn feed(&mut self, chunk: &[u8]) -> Option<Scalar> {
        chunk.iter().find_map(|byte| self.take(*byte))
    }

    /// Ends the body, which completes its last field.
    pub fn finish(&mut self) -> Option<Scalar> {
        self.take(b'&')
    }

    fn take(&mut self, byte: u8) -> Option<Scalar> {
        if self.continues_escape(byte) {
            return None;
        }
        let is_wanted = self.state == State::Value || self.state == State::Name(self.name.len());
        match (self.state, byte) {
            (_, b'&') if is_wanted => return Some(self.value.take()),
            (_, b'&') => self.state = State::Name(0),
            (State::Skip, _) => {}
            (State::Name(_), b'=') if is_wanted => self.state = State::Value,
            (State::Name(_), b'=') => self.state = State::Skip,
            (_, b'%') => self.escape = Escape::Percent,
            (_, b'+') => self.push(b" "),
            _ => self.push(&[byte]),
        }
        None
    }

    /// Consumes `byte` if it belongs to a `%XX` sequence. An incomplete sequence stands for itself.
    fn continues_escape(&mut self, byte: u8) -> bool {
        let is_hex = byte.is_ascii_hexdigit();
        let nibble = |digit: u8| char::from(digit).to_digit(16).unwrap_or(0) as u8;
        match std::mem::replace(&mut self.escape, Escape::None) {
            Escape::None => return false,
            Escape::Percent if is_hex => self.escape = Escape::Digit(byte),
            Escape::Digit(high) if is_hex => self.push(&[nibble(high) * 16 + nibble(byte)]),
            Escape::Percent => self.push(b"%"),
            Escape::Digit(high) => self.push(&[b'%', high]),
        }
        is_hex
    }

    fn push(&mut self, decoded: &[u8]) {
        match self.state {
            State::Value => self.value.push(decoded),
            State::Name(at) if self.name[at..].starts_with(decoded) => {
                self.state = State::Name(at + decoded.len());
            }
            State::Name(_) | State::Skip => self.state = State::Skip,
        }
    }
}
