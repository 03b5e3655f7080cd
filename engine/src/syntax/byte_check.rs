//! Checks all bytes of a short text.

/// Like `all`, but in blocks without an early exit, which the compiler vectorizes. The last block overlaps the others.
#[inline]
pub(crate) fn all_bytes(bytes: &[u8], is_valid: impl Fn(u8) -> bool) -> bool {
    let all = |block: &[u8; 16]| block.iter().fold(true, |all, byte| all & is_valid(*byte));
    match bytes.last_chunk() {
        Some(last) => all(last) && bytes.as_chunks().0.iter().all(all),
        None => bytes.iter().all(|byte| is_valid(*byte)),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_position_is_checked() {
        for len in 0..50 {
            let bytes = Vec::from_iter(0..len);
            for invalid in 0..=len {
                assert_eq!(
                    super::all_bytes(&bytes, |byte| byte != invalid),
                    invalid == len
                );
            }
        }
    }
}
