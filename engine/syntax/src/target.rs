//! Extends the path and query of a configured URL with text from a hook, which cannot leave that path or
//! replace a configured parameter. Pure.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode, percent_encode};

const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
#[rustfmt::skip]
const NOT_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`').add(b'{').add(b'}').add(b'\'');

/// Encodes one path segment, or a name or value of the query.
pub fn component(text: &str) -> String {
    percent_encode(text.as_bytes(), COMPONENT).to_string()
}

/// Keeps the escapes of a received path or query, and encodes the bytes that URL parsers refuse or change.
pub fn received(text: &[u8]) -> String {
    percent_encode(text, NOT_IN_URL).to_string()
}

/// Whether a server could find a dot segment in the path. Proxies decode it repeatedly, servlet containers
/// ignore what follows `;`, and some parsers drop white space.
pub fn may_leave(path: &str) -> bool {
    let decoded = (0..3).fold(path.as_bytes().to_vec(), |path, _| {
        percent_decode(&path).collect()
    });
    decoded.split(|byte| b"/\\".contains(byte)).any(|segment| {
        let name = segment
            .iter()
            .copied()
            .take_while(|byte| !b";?#\0".contains(byte));
        matches!(
            &Vec::from_iter(name.filter(|byte| *byte > b' '))[..],
            b"." | b".."
        )
    })
}

/// The path and query of an absolute URL.
pub(crate) fn of_url(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let target = &rest[rest.find(['/', '?']).unwrap_or(rest.len())..];
    format!("/{}", target.strip_prefix('/').unwrap_or(target))
}

/// Applies JavaScript's `encodeURIComponent` to the query, and then `encodeURI` to the whole target.
pub(crate) fn escaped(target: &str) -> String {
    #[rustfmt::skip]
    const IN_QUERY: &AsciiSet = &COMPONENT.remove(b'!').remove(b'\'').remove(b'(').remove(b')').remove(b'*');
    #[rustfmt::skip]
    const IN_TARGET: &AsciiSet = &NOT_IN_URL.remove(b'\'').add(b'%').add(b'[').add(b']').add(b'|');
    let target = match split(target) {
        (path, "") => path.into(),
        (path, query) => format!("{path}?{}", percent_encode(query.as_bytes(), IN_QUERY)),
    };
    percent_encode(target.as_bytes(), IN_TARGET).to_string()
}

/// Splits at the first `?`.
pub fn split(target: &str) -> (&str, &str) {
    target.split_once('?').unwrap_or((target, ""))
}

/// The name of a parameter as the most lenient frameworks read it.
fn name_of(pair: &str) -> String {
    let name = form_urlencoded::parse(pair.as_bytes())
        .next()
        .unwrap_or_default()
        .0;
    name.split('[')
        .next()
        .unwrap_or_default()
        .trim()
        .replace(['.', ' '], "_")
        .to_ascii_lowercase()
}

/// The parameters of `query` whose names `other` does not have.
pub fn without<'a>(query: &'a str, other: &str) -> Vec<&'a str> {
    let taken = std::collections::BTreeSet::from_iter(other.split_terminator('&').map(name_of));
    let is_new = |pair: &&str| {
        !pair.is_empty() && !pair.split(';').any(|part| taken.contains(&name_of(part)))
    };
    query.split('&').filter(is_new).collect()
}

/// The query `first`, followed by the parameters of `second` that have other names.
pub fn merge(first: &str, second: &str) -> String {
    if second.is_empty() {
        return first.into();
    }
    let first_pairs = Some(first).filter(|first| !first.is_empty());
    Vec::from_iter(first_pairs.into_iter().chain(without(second, first))).join("&")
}

/// Appends an encoded path and query to a URL, or to its path and query.
pub fn join(base: &str, path: &str, query: &str) -> String {
    let (base, fixed) = split(base);
    let path = match path {
        "" => base.into(),
        // A target that starts with two slashes can be read as a host.
        _ => format!(
            "{}/{}",
            base.trim_end_matches('/'),
            path.trim_start_matches('/')
        ),
    };
    match merge(fixed, query).as_str() {
        "" => path,
        query => format!("{path}?{query}"),
    }
}
