//! Decodes signatures from hex or base64. Pure; no input causes a panic.

use ankusa_config::SignatureEncoding;
use ankusa_syntax::{BASE64, BASE64_URL};
use base64::Engine as _;

/// The longest signature: SHA-512 and Ed25519 both have 64 bytes.
pub(super) const SIGNATURE_BYTES_MAX: usize = 64;

/// 64 bytes in base64, padded.
const SIGNATURE_BASE64_MAX: usize = 88;

/// Decodes a signature of any length, in either alphabet.
pub(super) fn decode_base64(text: &[u8]) -> Option<Vec<u8>> {
    BASE64
        .decode(text)
        .or_else(|_| BASE64_URL.decode(text))
        .ok()
}

/// Decodes a signature and returns its length; `None` when it is not in that encoding or too long.
pub(super) fn decode_signature(
    encoding: SignatureEncoding,
    text: &[u8],
    out: &mut [u8; SIGNATURE_BYTES_MAX],
) -> Option<usize> {
    match encoding {
        SignatureEncoding::Hex if let Ok(digits) = text.try_into() => {
            out[..32].copy_from_slice(&ankusa_syntax::decode_hex(digits)?);
            Some(32)
        }
        SignatureEncoding::Hex => {
            let len = text.len() / 2;
            hex::decode_to_slice(text, out.get_mut(..len)?).ok()?;
            Some(len)
        }
        SignatureEncoding::Base64 => {
            if text.len() > SIGNATURE_BASE64_MAX {
                return None;
            }
            // The decoder needs output space for whole groups of four characters.
            let mut room = [0u8; SIGNATURE_BASE64_MAX / 4 * 3];
            let decoded = BASE64.decode_slice(text, &mut room);
            let len = decoded
                .or_else(|_| BASE64_URL.decode_slice(text, &mut room))
                .ok()?;
            out.get_mut(..len)?.copy_from_slice(&room[..len]);
            Some(len)
        }
    }
}
