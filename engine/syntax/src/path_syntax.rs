//! Splits a JSON path into member names and array indexes.
//!
//! Accepts dotted paths, JSON Pointer (RFC 6901), and the JSONPath (RFC 9535) and jq forms that
//! select exactly one value. Other query syntax is rejected: read as a member name, it would match
//! nothing. Pure; runs when the configuration is loaded.

/// Why a text is not a JSON path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.hint())]
pub enum PathSyntaxError {
    EmptyName,
    Selector,
    Operator,
    Unclosed,
    Escape,
}

impl PathSyntaxError {
    /// What to write instead.
    pub fn hint(self) -> &'static str {
        match self {
            Self::EmptyName => "name every level, with one dot between names",
            Self::Selector => {
                "wildcards, filters, slices and negative indexes are not supported; select one element, as in events[0].id"
            }
            Self::Operator => {
                "separate names with dots, and quote a name that contains special characters, as in data['a/b']; to combine several values, use parts"
            }
            Self::Unclosed => "a bracket or quote is not closed",
            Self::Escape => {
                "a backslash may only precede punctuation, and ~ in a JSON Pointer must be ~0 or ~1"
            }
        }
    }
}

/// A segment and the text after it.
type Parsed<'t> = Result<(String, &'t str), PathSyntaxError>;

/// Returns the segments of a path: at least one, none of them empty.
pub fn split_path(text: &str) -> Result<Vec<String>, PathSyntaxError> {
    let segments = match text.strip_prefix('/').or_else(|| text.strip_prefix("#/")) {
        Some(pointer) => pointer.split('/').map(pointer_segment).collect(),
        None => dotted(text),
    }?;
    if segments.is_empty() || segments.iter().any(String::is_empty) {
        return Err(PathSyntaxError::EmptyName);
    }
    Ok(segments)
}

/// The segment for all items of an array.
pub const WILDCARD: &str = "*";

/// Like [`split_path`], for a path in which `*`, `[*]` or `[]` selects all items of an array.
pub fn split_wildcard_path(text: &str) -> Result<Vec<String>, PathSyntaxError> {
    // The parser reads this character as an ordinary name.
    const STAND_IN: &str = "\0";
    let has_quotes = text.contains(['\'', '"', '\\']);
    let text = if has_quotes {
        text.into()
    } else {
        text.replace("[]", "[*]")
    };
    let text = text.replace(".[*]", ".*").replace("[*]", ".*");
    let restore = |name: String| match name.contains(STAND_IN) {
        true if name == STAND_IN => Ok(WILDCARD.into()),
        true => Err(PathSyntaxError::Selector),
        false => Ok(name),
    };
    split_path(&text.replace(WILDCARD, STAND_IN))?
        .into_iter()
        .map(restore)
        .collect()
}

/// Whether an unquoted name contains a character that may be meant as an operator, as in `data/id`.
/// Members with such names exist, so the name is read literally and the configuration only warns.
pub fn is_ambiguous_path(text: &str) -> bool {
    !text.starts_with(['/', '#'])
        && !text.contains(['\'', '"', '\\'])
        && text.contains(['/', '(', '+', '?'])
}

fn pointer_segment(text: &str) -> Result<String, PathSyntaxError> {
    if is_selector(text) {
        return Err(PathSyntaxError::Selector);
    }
    if text.contains('[') {
        return Err(PathSyntaxError::Operator);
    }
    if !text.split('~').skip(1).all(|s| s.starts_with(['0', '1'])) {
        return Err(PathSyntaxError::Escape);
    }
    Ok(text.replace("~1", "/").replace("~0", "~"))
}

fn dotted(text: &str) -> Result<Vec<String>, PathSyntaxError> {
    let at_boundary = |rest: &str| rest.is_empty() || rest.starts_with(['.', '[']);
    // `$id` and `@id` are ordinary member names.
    let after_root = text.strip_prefix(['$', '@']);
    let mut rest = after_root.filter(|rest| at_boundary(rest)).unwrap_or(text);
    let mut segments = Vec::new();
    while !rest.is_empty() {
        rest = rest.strip_prefix('.').unwrap_or(rest);
        let (segment, after) = match rest.strip_prefix('[') {
            Some(inner) => bracketed(inner.trim_start()),
            None => quoted(rest).unwrap_or_else(|| bare(rest)),
        }?;
        if !at_boundary(after) {
            return Err(PathSyntaxError::Operator);
        }
        segments.push(segment);
        rest = after;
    }
    Ok(segments)
}

/// Parses what follows `[`: a quoted name, a plain name or an index.
fn bracketed(text: &str) -> Parsed<'_> {
    let (name, rest) = match quoted(text) {
        Some(parsed) => parsed?,
        None => until(text, |c| !c.is_alphanumeric() && c != '_')?,
    };
    match rest.trim_start().strip_prefix(']') {
        Some(rest) if !name.is_empty() => Ok((name, rest)),
        _ if rest.contains(']') => Err(PathSyntaxError::Selector),
        _ => Err(PathSyntaxError::Unclosed),
    }
}

/// Parses a quoted name. Returns `None` if `text` does not start with a quote.
fn quoted(text: &str) -> Option<Parsed<'_>> {
    let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    Some(until(&text[1..], |c| c == quote).and_then(|(name, rest)| {
        let rest = rest.strip_prefix(quote).ok_or(PathSyntaxError::Unclosed)?;
        Ok((name, rest))
    }))
}

fn bare(text: &str) -> Parsed<'_> {
    let (name, rest) = until(text, |c| ".[]|>{},\"".contains(c))?;
    if is_selector(&name) {
        return Err(PathSyntaxError::Selector);
    }
    if name.trim() != name || name.starts_with("$/") || (name.ends_with('?') && !rest.is_empty()) {
        return Err(PathSyntaxError::Operator);
    }
    Ok((name, rest))
}

/// Reads up to the first unescaped character for which `ends` is true.
fn until(text: &str, ends: impl Fn(char) -> bool) -> Parsed<'_> {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some((_, escaped)) if escaped.is_ascii_punctuation() => name.push(escaped),
                _ => return Err(PathSyntaxError::Escape),
            },
            _ if ends(c) => return Ok((name, &text[at..])),
            _ => name.push(c),
        }
    }
    Ok((name, ""))
}

/// Whether an unquoted segment is a wildcard or counts from the end of an array.
fn is_selector(name: &str) -> bool {
    let digits = |rest: &str| rest.bytes().all(|b| b.is_ascii_digit());
    name.contains('*') || name == "#" || name.strip_prefix('-').is_some_and(digits)
}

#[cfg(test)]
mod tests {
    use super::PathSyntaxError::*;
    use super::*;

    #[test]
    fn common_spellings_give_the_same_segments() {
        let cases: &[(&str, &[&str])] = &[
            (
                "data id",
                &[
                    "data.id",
                    "$.data.id",
                    ".data.id",
                    "@.data.id",
                    "/data/id",
                    "#/data/id",
                    "$['data']['id']",
                    "data[\"id\"]",
                    "data[id]",
                    "$.data[ 'id' ]",
                    ".\"data\".id",
                ],
            ),
            (
                "a 0 id",
                &["a.0.id", "a[0].id", "$.a[0].id", "/a/0/id", ".a.[0].id"],
            ),
            ("0 id", &["0.id", "[0].id", "$[0].id", ".[0].id"]),
            ("a.b", &["['a.b']", "/a.b", "a\\.b", "\"a.b\""]),
            ("a/b ~1", &["/a~1b/~01", "['a/b'].~1", "a/b.~1"]),
            ("$id", &["$id", "$.$id"]),
            ("@id", &["@id"]),
            ("event-data größe", &["event-data.größe"]),
        ];
        for (expected, spellings) in cases {
            for text in *spellings {
                let joined = split_path(text).map(|segments| segments.join(" "));
                assert_eq!(joined.as_deref(), Ok(*expected), "{text}");
            }
        }
    }

    #[test]
    fn query_syntax_is_rejected_with_its_cause() {
        let cases: &[(PathSyntaxError, &[&str])] = &[
            (EmptyName, &["", "$", ".", "/", "a.", "$..id", "/a/"]),
            (
                Selector,
                &[
                    "a[*].id",
                    "a.*.id",
                    "a[].id",
                    "a[-1]",
                    "a.-1",
                    "a[0:1]",
                    "a[0,1]",
                    "a[?(@.x)]",
                    "a.#.id",
                    "/a/*",
                ],
            ),
            (
                Operator,
                &[
                    "data->id", "{{ id }}", ".a | .b", "a,b", "a?.b", "id ", "a[0]b", "/a[0]/b",
                    "$/a",
                ],
            ),
            (Unclosed, &["a[0", "a['b]", "\"a"]),
            (Escape, &["/a~b", "a\\", "data\\id"]),
        ];
        for (error, texts) in cases {
            for text in *texts {
                assert_eq!(split_path(text), Err(*error), "{text}");
            }
        }
    }
}
