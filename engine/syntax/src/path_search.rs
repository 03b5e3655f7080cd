//! Finds the values at paths with wildcards in JSON text, in limited steps. It does not validate the
//! text, and finds nothing after a fault. Pure.

use std::ops::Range;

use super::tokens::{skip_string, word_len};

const STEP_BYTES: usize = 16 * 1024;
const DEPTH_MAX: usize = 128;

enum Level<'a> {
    Index(usize),
    /// `None` before the name of a member.
    Member(Option<&'a [u8]>),
}

pub struct PathSearch<'a> {
    text: &'a [u8],
    paths: &'a [Vec<&'a str>],
    at: usize,
    levels: Vec<Level<'a>>,
    /// The start and depth of a selected value that has not ended.
    open: Option<(usize, usize)>,
}

impl Level<'_> {
    fn is(&self, segment: &str) -> bool {
        segment == "*"
            || match self {
                Level::Index(index) => segment.parse() == Ok(*index),
                Level::Member(name) => *name == Some(segment.as_bytes()),
            }
    }
}

impl<'a> PathSearch<'a> {
    pub fn new(text: &'a [u8], paths: &'a [Vec<&'a str>]) -> PathSearch<'a> {
        let (at, levels, open) = (0, Vec::new(), None);
        PathSearch {
            text,
            paths,
            at,
            levels,
            open,
        }
    }

    /// No value that a later step returns begins before this offset. It reaches the end of the text.
    pub fn settled(&self) -> usize {
        self.open.map_or(self.at, |(start, _)| start)
    }

    /// Returns the next selected value, if one ends in this step.
    pub fn step(&mut self) -> Option<Range<usize>> {
        let end = self.at + STEP_BYTES;
        while self.at < end {
            match self.token() {
                None => {
                    (self.at, self.open) = (self.text.len(), None);
                    break;
                }
                Some(ends_value) => {
                    let is_whole = |(_, depth): &mut _| ends_value && *depth == self.levels.len();
                    if let Some((start, _)) = self.open.take_if(is_whole) {
                        return Some(start..self.at);
                    }
                }
            }
        }
        None
    }

    /// Reads one token, and returns whether it ends a value. `None` at the end or at a fault.
    fn token(&mut self) -> Option<bool> {
        let (start, byte) = (self.at, *self.text.get(self.at)?);
        self.at += 1;
        match (byte, self.levels.last_mut()) {
            (b' ' | b'\t' | b'\n' | b'\r' | b':', _) => return Some(false),
            (b',', Some(Level::Index(index))) => *index += 1,
            (b',', Some(Level::Member(name))) => *name = None,
            (b']' | b'}', _) => return self.levels.pop().map(|_| true),
            (b'"', Some(Level::Member(name @ None))) => {
                skip_string(self.text, &mut self.at).then_some(())?;
                *name = Some(&self.text[start + 1..self.at - 1]);
            }
            _ => return self.value(start),
        }
        Some(false)
    }

    fn value(&mut self, start: usize) -> Option<bool> {
        let depth = self.levels.len();
        let is_here = |path: &Vec<&str>| {
            path.len() == depth
                && self
                    .levels
                    .iter()
                    .zip(path)
                    .all(|(level, name)| level.is(name))
        };
        if self.open.is_none() && self.paths.iter().any(is_here) {
            self.open = Some((start, depth));
        }
        match self.text[start] {
            b'[' | b'{' if depth == DEPTH_MAX => return None,
            b'[' => self.levels.push(Level::Index(0)),
            b'{' => self.levels.push(Level::Member(None)),
            b'"' => skip_string(self.text, &mut self.at).then_some(())?,
            _ => self.at = start + word_len(&self.text[start..])?,
        }
        Some(self.levels.len() == depth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_selected_values_are_found() {
        let paths = [vec!["n"], vec!["e", "*", "r"], vec!["e", "1", "x"]];
        let long = format!(r#"{{"n": [{}1], "n": 2}}"#, "1,".repeat(STEP_BYTES));
        for (text, expected) in [
            (
                r#"{"a": {"n": 1}, "n" : {"b": ["}"]}, "s": "n"}"#,
                vec![r#"{"b": ["}"]}"#],
            ),
            (
                r#"{"e": [{"r": true, "x": 1}, {"x": "\"", "r": null}], "r": 1}"#,
                vec!["true", r#""\"""#, "null"],
            ),
            (r#"{"n": [1, 2"#, vec![]),
            (r#"<a>{"n": 1}"#, vec![]),
            (&long, vec![&long[6..long.len() - 9], "2"]),
        ] {
            let (mut search, mut found) = (PathSearch::new(text.as_bytes(), &paths), Vec::new());
            while search.settled() < text.len() {
                found.extend(search.step().map(|span| &text[span]));
            }
            assert_eq!(found, expected);
        }
    }
}
