//! Finds text in a body as a person reads it: in any letter case, inside JSON escapes and in form values, and
//! with any spacing between the tokens of JSON. Pure.

use std::borrow::Cow;

use futures_lite::future::block_on;
use memchr::{memchr, memmem};
use regex::bytes::{Regex, RegexBuilder};

use super::body::{declares_form, is_form};
use super::{Request, Unreadable, form, gzip, never_yield};
use crate::dedupe::{MissingKey, is_gzip};

/// How often escapes are decoded. Some providers put a JSON document into a string of another.
const NESTING_MAX: usize = 3;

pub struct Text {
    pattern: Regex,
    /// Every JSON escape that can stand for a character of the text starts with this.
    escape: memmem::Finder<'static>,
}

impl Text {
    pub fn new(text: &str) -> Result<Text, regex::Error> {
        let pattern = RegexBuilder::new(&pattern_of(text))
            .case_insensitive(true)
            .build()?;
        let escape = match text.contains(|c| c < ' ' || "\"\\/".contains(c)) {
            true => "\\",
            false => "\\u",
        };
        let escape = memmem::Finder::new(escape);
        Ok(Text { pattern, escape })
    }

    /// A binary body is searched as it is. Only one that is too large to decompress has no answer. Blocks.
    pub(super) fn is_in(&self, request: Request<'_>) -> Result<bool, Unreadable> {
        let Request {
            body, content_type, ..
        } = request.or_query();
        let mut body = Cow::Borrowed(body);
        if is_gzip(&body) {
            match block_on(gzip::for_reading(&body, None, &mut None, &never_yield)) {
                Ok(plain) => body = plain.into(),
                Err(MissingKey::InvalidGzip) => {}
                Err(why) => return Err(why.into()),
            }
        }
        if self.is_in_json(&form::body_as_utf8(&body, content_type)) {
            return Ok(true);
        }
        let trimmed = body.trim_ascii();
        // `is_form` costs as much as the decoding, so it checks only the matches.
        Ok(declares_form(content_type)
            && self.is_in_json(&form::unescaped_as_utf8(trimmed, content_type))
            && is_form(content_type, trimmed))
    }

    fn is_in_json(&self, text: &[u8]) -> bool {
        let mut text = Cow::Borrowed(text);
        for _ in 0..NESTING_MAX {
            if self.pattern.is_match(&text) {
                return true;
            }
            if self.escape.find(&text).is_none() {
                return false;
            }
            text = unescape(&text).into();
        }
        self.pattern.is_match(&text)
    }
}

/// The pattern for a text. If the text has the name of a JSON member, as in `"name": "Ada"`, it may have been copied
/// from an indented view. White space around its punctuation is then optional, except inside its strings.
fn pattern_of(text: &str) -> String {
    const SPACE: &str = "[ \t\r\n]*";
    let pieces = split_at_quotes(text);
    let Some(after_name) =
        (1..pieces.len()).find(|at| pieces[*at].trim_ascii_start().starts_with(':'))
    else {
        return regex::escape(text);
    };
    let loosen = |piece: &str| {
        let (mut pattern, mut rest) = (String::new(), piece);
        while let Some(at) = rest.find(['{', '}', '[', ']', ',', ':']) {
            let (before, mark) = (rest[..at].trim_ascii_end(), &rest[at..=at]);
            pattern.extend([&regex::escape(before), SPACE, &regex::escape(mark), SPACE]);
            rest = rest[at + 1..].trim_ascii_start();
        }
        pattern + &regex::escape(rest)
    };
    // The pieces lie inside and outside of strings by turns, and the one after a name is outside.
    let patterns = pieces
        .iter()
        .enumerate()
        .map(|(at, piece)| match at % 2 == after_name % 2 {
            true => loosen(piece),
            false => regex::escape(piece),
        });
    Vec::from_iter(patterns)
        .join("\"")
        .replace(&SPACE.repeat(2), SPACE)
}

/// Splits a text at the quotes that no backslash escapes.
fn split_at_quotes(text: &str) -> Vec<&str> {
    let mut is_escaped = false;
    let is_quote = |character: char| {
        let is_quote = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quote
    };
    text.split(is_quote).collect()
}

/// Decodes the JSON escapes. Everything else stays, so the text need not be valid JSON.
fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let Some(at) = memchr(b'\\', text) {
        plain.extend_from_slice(&text[..at]);
        let (character, bytes) = escaped(&text[at..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        text = &text[at + bytes..];
    }
    plain.extend_from_slice(text);
    plain
}

/// The character of the escape with which `text` begins, and the length of that escape.
fn escaped(text: &[u8]) -> Option<(char, usize)> {
    let character = match text.get(1)? {
        b'u' => {
            let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
                let mut unit = [0; 2];
                hex::decode_to_slice(escape.strip_prefix(b"\\u")?, &mut unit).ok()?;
                Some(u16::from_be_bytes(unit))
            });
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        same @ (b'"' | b'\\' | b'/') => char::from(*same),
        _ => return None,
    };
    Some((character, 2))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Read;

    use super::*;

    const JSON: &str = "application/json";
    const FORM: &str = "application/x-www-form-urlencoded";

    fn find(text: &str, content_type: &str, target: &str, body: &[u8]) -> Result<bool, Unreadable> {
        const NONE: [(&[u8], &[u8]); 0] = [];
        let request = Request::incoming(&NONE, content_type.as_bytes(), target.as_bytes(), body);
        Text::new(text).unwrap().is_in(request)
    }

    fn compress(body: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        let mut encoder = flate2::read::GzEncoder::new(body, flate2::Compression::fast());
        encoder.read_to_end(&mut packed).unwrap();
        packed
    }

    #[test]
    fn text_is_found_as_a_person_reads_it() {
        let packed = compress(br#"{"name":"M\u00fcller"}"#);
        let cases: &[(&str, &str, &[u8])] = &[
            ("okafor", JSON, br#"{"name":"Okafor"}"#),
            ("MÜLLER", JSON, r#"{"name":"Müller"}"#.as_bytes()),
            ("Müller", JSON, br#"{"a":"\n","name":"M\u00fcller"}"#),
            (r#""name":"müller""#, JSON, br#"{"name":"M\u00FCller"}"#),
            (r"M\u00fcller", JSON, br#"{"name":"M\u00fcller"}"#),
            (
                "https://a.example/b",
                JSON,
                br#"["https:\/\/a.example\/b"]"#,
            ),
            (
                r#""name": "Ngozi Okafor""#,
                JSON,
                br#"{"name":"Ngozi Okafor"}"#,
            ),
            (r#"name":"Ada"#, JSON, b"{\n  \"name\" : \"Ada\"\n}"),
            (
                r#"a\"", "n": [ 1,  2 ] }"#,
                JSON,
                br#"{"m":"a\"","n":[1,2]}"#,
            ),
            ("say \"hi\"", JSON, br#"["\\","say \"hi\""]"#),
            ("😀", JSON, br#"["\ud83d\ude00"]"#),
            ("Müller", JSON, br#"["M\u00fcller \ud83d"]"#),
            (
                "Müller",
                JSON,
                br#"{"Message":"{\"name\":\"M\\u00fcller\"}"}"#,
            ),
            (
                "Müller",
                "text/plain",
                b"\\ [\"\\x\"]\n[\"M\\u00fcller\"]\n\"\\",
            ),
            ("Müller", JSON, &packed),
            (
                "Müller",
                "text/xml; charset=ISO-8859-1",
                b"<a>M\xfcller</a>",
            ),
            (
                "Müller",
                "text/xml; charset=ISO-8859-1",
                "Müller".as_bytes(),
            ),
            ("ab", "text/xml; charset=utf-16le", b"a\0b\0"),
            ("a@example.com", FORM, b"n=1&email=A%40example.com\n"),
            ("Ada Okafor", FORM, b"name=Ada+Okafor"),
            ("Müller", FORM, b"name=M%FCller&charset=windows-1252"),
            (
                "Müller",
                FORM,
                b"payload=%7B%22n%22%3A%22M%5Cu00fcller%22%7D",
            ),
            ("okafor", "application/octet-stream", b"\xff\x00Okafor\xfe"),
            ("okafor", "", b"\x1f\x8bOkafor is not gzip"),
        ];
        for (text, content_type, body) in cases {
            assert_eq!(find(text, content_type, "/", body), Ok(true), "{text}");
            assert_eq!(find("a/ü", content_type, "/", body), Ok(false), "{text}");
        }
        assert_eq!(find("a@b", "", "/in?to=a%40b", b""), Ok(true));
    }

    #[test]
    fn other_text_does_not_match() {
        for (text, content_type, body) in [
            ("a.c", JSON, r#"["abc"]"#),
            ("Muller", JSON, r#"["M\u00fcller"]"#),
            ("a b", JSON, r#"["a+b"]"#),
            ("a, b", JSON, r#"["a,b"]"#),
            (r#""n": "a, b""#, JSON, r#"{"n":"a,b"}"#),
            ("a b", FORM, r#"{"a":"a+b"}"#),
            ("a b", FORM, "n=a%2Bb"),
        ] {
            assert_eq!(find(text, content_type, "/", body.as_bytes()), Ok(false));
        }
    }

    #[test]
    fn a_body_that_is_too_large_to_decompress_has_no_answer() {
        let packed = compress(&vec![b' '; gzip::READ_BYTES_MAX + 1]);
        let found = find("a", JSON, "/", &packed);
        assert_eq!(found, Err(MissingKey::ExpansionLimit.into()));
    }

    #[test]
    fn the_longest_text_compiles() {
        assert!(Text::new(&"k".repeat(4096)).is_ok());
        assert!(Text::new(&format!("\":{}", "k,".repeat(2047))).is_ok());
    }
}
