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
    bytes
        .last_chunk::<N>()
        .is_some_and(|last| all_of(last, &is_valid))
        && bytes
            .as_chunks::<N>()
            .0
            .iter()
            .all(|block| all_of(block, &is_valid))
}

#[inline(always)]
fn all_of(block: &[u8], is_valid: impl Fn(u8) -> bool) -> bool {
    block.iter().fold(true, |all, byte| all & is_valid(*byte))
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
