//! Random bytes for identities and keys.

/// Fills `bytes` from the system's cryptographic generator.
///
/// # Panics
/// If the generator reports a failure. AWS-LC aborts the process instead of doing so, but a store id or hash
/// key of zeros must never be written.
pub fn fill(bytes: &mut [u8]) {
    let filled = aws_lc_rs::rand::fill(bytes);
    assert!(filled.is_ok(), "the random number generator failed");
}
