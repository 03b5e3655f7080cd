//! The header that counts how often nodes have delivered an event, so that a loop ends.

pub const HEADER: &str = "x-ankusa-hops";
/// A request with a higher count is refused. Each hop can multiply the hooks by the number of sinks.
pub const MAX: u8 = 4;

#[inline]
pub fn is_header(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(HEADER.as_bytes())
}

/// The count in the headers; 0 if there is no valid one.
#[inline]
pub fn of<'a>(mut headers: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> u8 {
    let header = headers.find(|(name, _)| is_header(name));
    header
        .and_then(|(_, value)| str::from_utf8(value).ok()?.parse().ok())
        .unwrap_or(0)
}
