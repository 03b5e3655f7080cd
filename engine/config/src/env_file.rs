//! Reads a file of environment variables in the format of systemd's `EnvironmentFile=`.
//!
//! Nothing is expanded or run. A line that is empty, starts with `#` or `;`, or has no `=` is ignored.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

/// The size limit of the file.
const BYTES_MAX: u64 = 1 << 20;

/// The file is invalid. No message contains a value.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum EnvFileError {
    #[error("the file is larger than 1 MiB")]
    TooLarge,
    #[error("the file is not UTF-8 text")]
    NotText,
    #[error(
        "line {0}: expected NAME=VALUE, with letters, digits and _ in the name; `export` is not allowed"
    )]
    Name(usize),
    #[error(
        "the file starts with a byte order mark (BOM), which becomes part of the first name; save it as UTF-8 without one"
    )]
    ByteOrderMark,
    #[error("line {0}: the quote is not closed")]
    Unclosed(usize),
}

struct Input<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r')
}

impl Input<'_> {
    fn next(&mut self) -> Option<char> {
        self.chars
            .next()
            .inspect(|c| self.line += usize::from(*c == '\n'))
    }

    fn skip_blanks(&mut self) {
        while self.chars.next_if(|c| is_blank(*c)).is_some() {}
    }

    /// Reads up to the closing `quote`. Returns `None` if there is none.
    fn quoted(&mut self, quote: char, value: &mut String) -> Option<()> {
        loop {
            match self.next()? {
                c if c == quote => return Some(()),
                '\\' if quote == '"' => match self.next()? {
                    '\n' => {}
                    c @ ('"' | '\\' | '`' | '$') => value.push(c),
                    c => value.extend(['\\', c]),
                },
                c => value.push(c),
            }
        }
    }

    /// Reads the rest of a line. A quote is special only at the start, or after another quoted part.
    fn value(&mut self) -> Option<String> {
        let mut value = String::new();
        self.skip_blanks();
        while let Some(quote) = self.chars.next_if(|c| matches!(c, '"' | '\'')) {
            self.quoted(quote, &mut value)?;
            self.skip_blanks();
        }
        let mut end = value.len();
        while let Some(c) = self.next().filter(|c| *c != '\n') {
            match c {
                '\\' => value.extend(self.next().filter(|c| *c != '\n')),
                c => value.push(c),
            }
            if !is_blank(c) {
                end = value.len();
            }
        }
        value.truncate(end);
        Some(value)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] EnvFileError),
}

/// `-` is standard input.
pub fn read(file: &Path) -> Result<BTreeMap<String, String>, ReadError> {
    let mut bytes = Vec::new();
    match file == Path::new("-") {
        true => io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes)?,
        false => File::open(file)?
            .take(BYTES_MAX + 1)
            .read_to_end(&mut bytes)?,
    };
    Ok(parse(&bytes)?.into_iter().collect())
}

/// The assignments in order. Of a repeated name, the last one counts.
pub fn parse(bytes: &[u8]) -> Result<Vec<(String, String)>, EnvFileError> {
    if bytes.len() as u64 > BYTES_MAX {
        return Err(EnvFileError::TooLarge);
    }
    let text = str::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains('\0'));
    let mut input = Input {
        chars: text.ok_or(EnvFileError::NotText)?.chars().peekable(),
        line: 1,
    };
    let mut variables = Vec::new();
    while input.chars.peek().is_some() {
        input.skip_blanks();
        let (line, is_comment) = (input.line, matches!(input.chars.peek(), Some('#' | ';')));
        let name: String = std::iter::from_fn(|| {
            input
                .chars
                .next_if(|c| *c != '\n' && (is_comment || *c != '='))
        })
        .collect();
        if input.next() != Some('=') {
            continue;
        }
        let name = name.trim_end_matches(is_blank);
        let is_valid = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && name.starts_with(|c: char| !c.is_ascii_digit());
        if line == 1 && name.starts_with('\u{feff}') {
            return Err(EnvFileError::ByteOrderMark);
        }
        if !is_valid {
            return Err(EnvFileError::Name(line));
        }
        variables.push((
            name.into(),
            input.value().ok_or(EnvFileError::Unclosed(line))?,
        ));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, value) in [
            ("A=whsec_ab$cd12", "whsec_ab$cd12"),
            (
                "# A=1\n; A=2\nno assignment\n\n  A = correct horse \r\n",
                "correct horse",
            ),
            ("A=a # b \"c\"", "a # b \"c\""),
            ("A='two\nlines \\n' ", "two\nlines \\n"),
            (r#"A="a\"b\$c\n" 'd'"#, r#"a"b$c\nd"#),
            ("A=a\\\nb\\ ", "ab "),
            ("A=", ""),
        ] {
            assert_eq!(
                parse(text.as_bytes()),
                Ok(vec![("A".into(), value.into())]),
                "{text}"
            );
        }
    }

    #[test]
    fn an_invalid_file_is_refused_with_its_line() {
        assert_eq!(parse(b"A=1\nexport B=2"), Err(EnvFileError::Name(2)));
        assert_eq!(parse(b"=1"), Err(EnvFileError::Name(1)));
        assert_eq!(parse(b"\n\nA=\"open\nB=1"), Err(EnvFileError::Unclosed(3)));
        assert_eq!(parse(b"A=\0"), Err(EnvFileError::NotText));
    }
}
