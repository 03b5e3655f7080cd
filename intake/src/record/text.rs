//! Formats and parses the decimal numbers and hook ids in record headers. Formatting does not
//! allocate. Parsing is strict: digits only, no sign and no overflow.

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Writes `value` and returns how many bytes it took.
pub(super) fn write_decimal(mut value: u64, out: &mut [u8; 20]) -> usize {
    let mut len = 1;
    let mut rest = value / 10;
    while rest > 0 {
        len += 1;
        rest /= 10;
    }
    for at in (0..len).rev() {
        out[at] = DIGITS[(value % 10) as usize];
        value /= 10;
    }
    len
}

/// Reads 1 to 20 digits that fit 64 bits.
pub(super) fn parse_decimal(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 20 {
        return None;
    }
    text.iter().try_fold(0u64, |value, byte| {
        let digit = byte.checked_sub(b'0').filter(|d| *d < 10)?;
        value.checked_mul(10)?.checked_add(u64::from(digit))
    })
}

/// Writes the hyphenated form of an id.
pub(super) fn write_id(id: [u8; 16], out: &mut [u8; 36]) {
    ankusa_wal::HookId(id).write_text(out);
}

/// Parses a hook id. Only the hyphenated form is accepted.
pub(super) fn parse_id(text: &[u8]) -> Option<[u8; 16]> {
    let id = uuid::Uuid::try_parse_ascii(text).ok()?;
    (text.len() == uuid::fmt::Hyphenated::LENGTH).then(|| id.into_bytes())
}
