//! Decodes a SHA-256 from hex, and writes an IPv4 address. Pure.

use std::net::Ipv4Addr;

/// Gives the same text as `Display`, without a formatter.
pub fn write_ipv4(ip: Ipv4Addr, out: &mut Vec<u8>) {
    for octet in ip.octets() {
        out.extend_from_slice(itoa::Buffer::new().format(octet).as_bytes());
        out.push(b'.');
    }
    out.pop();
}

/// Has no branch per digit, so that the compiler handles many digits per instruction.
pub fn decode_hex(digits: &[u8; 64]) -> Option<[u8; 32]> {
    let is_digit =
        |byte: u8| (byte.wrapping_sub(b'0') < 10) | ((byte | 0x20).wrapping_sub(b'a') < 6);
    let mut bytes = [0; 32];
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks().0) {
        let pair = u16::from_le_bytes(*pair);
        let values = (pair & 0x0F0F) + 9 * (pair >> 6 & 0x0101);
        *byte = (values << 4 | values >> 8) as u8;
    }
    digits
        .iter()
        .fold(true, |all, byte| all & is_digit(*byte))
        .then_some(bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_byte_is_read_and_written_as_the_hex_crate_does() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| [(byte, 0), (byte, 63)]) {
            let mut digits = [b'7'; 64];
            digits[at] = byte;
            assert_eq!(
                super::decode_hex(&digits).map(Vec::from),
                hex::decode(digits).ok()
            );
            assert_eq!(
                ankusa_wal::ids::hex_pairs(&[byte])[0],
                hex::encode([byte]).as_bytes()
            );
        }
    }
}
