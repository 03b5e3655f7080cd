//! Checks all bytes of a short text.

/// Like `all`, but in blocks without an early exit, which the compiler vectorizes. The last block overlaps the others.
#[inline]
pub fn all_bytes(bytes: &[u8], is_valid: impl Fn(u8) -> bool) -> bool {
    match bytes.len() {
        16.. => all_blocks::<16>(bytes, is_valid),
        8.. => all_blocks::<8>(bytes, is_valid),
        4.. => all_blocks::<4>(bytes, is_valid),
        _ => bytes.iter().all(|byte| is_valid(*byte)),
    }
}

#[inline(always)]
fn all_blocks<const N: usize>(bytes: &[u8], is_valid: impl Fn(u8) -> bool) -> bool {
    let all = |block: &[u8; N]| block.iter().fold(true, |all, byte| all & is_valid(*byte));
    bytes.last_chunk().is_some_and(all) && bytes.as_chunks().0.iter().all(all)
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
