//! Finds the ends of JSON strings, numbers and literals, 16 bytes at a time. Pure.

use wide::u8x16;

/// The longest number.
const NUMBER_BYTES_MAX: usize = 512;

/// The position of the first quote or backslash.
#[inline(always)]
pub(super) fn find_quote_or_backslash(block: &[u8; 16]) -> Option<usize> {
    let block = u8x16::from_array(*block);
    let found = block.simd_eq(u8x16::splat(b'"')) | block.simd_eq(u8x16::splat(b'\\'));
    let bits = found.to_bitmask() as u16;
    (bits != 0).then(|| bits.trailing_zeros() as usize)
}

#[inline(always)]
fn leading_digits(block: &[u8; 16]) -> usize {
    let values = u8x16::from_array(*block) - u8x16::splat(b'0');
    let digits = values.min(u8x16::splat(9)).simd_eq(values);
    digits.to_bitmask().trailing_ones() as usize
}

/// The number of bytes before the first quote or backslash.
#[inline(always)]
pub(crate) fn plain_len(bytes: &[u8]) -> usize {
    // Most strings are so short that the call of `memchr` would cost more than it saves.
    match bytes.first_chunk().and_then(find_quote_or_backslash) {
        Some(len) => len,
        None => memchr::memchr2(b'"', b'\\', bytes).unwrap_or(bytes.len()),
    }
}

/// Moves `at` past the closing quote of a string. Returns false if `bytes` ends first; `at` is then
/// where to continue.
#[inline(always)]
pub fn skip_string(bytes: &[u8], at: &mut usize) -> bool {
    loop {
        *at += plain_len(bytes.get(*at..).unwrap_or_default());
        match bytes.get(*at) {
            None => return false,
            Some(b'\\') => *at += 2,
            Some(_) => {
                *at += 1;
                return true;
            }
        }
    }
}

/// The length of the number, `true`, `false` or `null` at the start of `bytes`.
#[inline(always)]
pub(crate) fn word_len(bytes: &[u8]) -> Option<usize> {
    match bytes.first()? {
        b'-' | b'0'..=b'9' => {
            let bytes = &bytes[..bytes.len().min(NUMBER_BYTES_MAX + 1)];
            let mut len = bytes.first_chunk().map_or(0, leading_digits);
            while let Some(b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E') = bytes.get(len) {
                len += 1;
            }
            (len <= NUMBER_BYTES_MAX).then_some(len)
        }
        b'f' => bytes.starts_with(b"false").then_some(5),
        _ => (bytes.starts_with(b"true") || bytes.starts_with(b"null")).then_some(4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quote_or_backslash_is_found_at_every_position() {
        for len in 0..100 {
            for end in ["", "\"", "\\n and more than one block\""] {
                assert_eq!(plain_len(("a".repeat(len) + end).as_bytes()), len);
            }
        }
    }

    #[test]
    fn a_number_ends_at_any_other_byte() {
        for len in (1..20).chain([NUMBER_BYTES_MAX, NUMBER_BYTES_MAX + 1]) {
            for end in (0..=u8::MAX).filter(|byte| !b"0123456789+-.eE".contains(byte)) {
                for start in *b"-0" {
                    let text = [vec![start], vec![b'9'; len - 1], vec![end; 8]].concat();
                    assert_eq!(word_len(&text), (len <= NUMBER_BYTES_MAX).then_some(len));
                }
            }
        }
    }
}
