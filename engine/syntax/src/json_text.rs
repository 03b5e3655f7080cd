//! Finds out whether bytes can be written as a JSON string. Pure.

use super::all_bytes;

/// Whether the bytes are ASCII and need no escape.
pub fn is_plain_json(bytes: &[u8]) -> bool {
    all_bytes(bytes, |byte| {
        (b' '..=b'~').contains(&byte) & (byte != b'"') & (byte != b'\\')
    })
}

/// The bytes as text, unless they are not UTF-8 or have a control character other than a tab or a line end. JSON
/// needs six bytes for such a character.
pub fn as_json_text(bytes: &[u8]) -> Option<&str> {
    let is_allowed =
        |byte: u8| (byte >= b' ') | (byte == b'\t') | (byte == b'\n') | (byte == b'\r');
    // The minimum is the faster test, and decides for compact JSON.
    let is_text =
        bytes.iter().copied().fold(u8::MAX, u8::min) >= b' ' || all_bytes(bytes, is_allowed);
    simdutf8::basic::from_utf8(bytes).ok().filter(|_| is_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_classified_as_serde_writes_it() {
        for byte in 0..=u8::MAX {
            let bytes = [&[b'a'; 40][..], &[byte], b"z"].concat();
            let json = serde_json::Value::from(String::from_utf8_lossy(&bytes)).to_string();
            let is_unchanged = json.as_bytes()[1..json.len() - 1] == bytes;
            assert_eq!(is_plain_json(&bytes), is_unchanged && byte != 0x7f);
            assert_eq!(
                as_json_text(&bytes).is_some(),
                is_unchanged || b"\t\n\r\"\\".contains(&byte)
            );
        }
    }
}
