//! Parses the timestamps and lists of candidate signatures in providers' headers. Pure; no input causes a
//! panic.

use ankusa_config::SignatureEncoding;
use ankusa_syntax::Lookup;
use smallvec::SmallVec;

use super::Reason;
use super::encoding::{SIGNATURE_BYTES_MAX, decode_signature};

/// Limit on candidate signatures in one header. A rotation needs two or three. The limit bounds the
/// comparisons that a hostile header can cause.
pub(crate) const CANDIDATES_MAX: usize = 32;

/// Limit on Ed25519 signatures in one header. Each costs one hash of the body per key.
pub(crate) const ED25519_CANDIDATES_MAX: usize = 4;

/// The value of a header that must occur exactly once.
pub(super) fn required(header: Lookup<'_>) -> Result<&[u8], Reason> {
    match header {
        Lookup::Absent => Err(Reason::MissingSignature),
        Lookup::One(value) => Ok(value),
        Lookup::Many => Err(Reason::MalformedSignature),
    }
}

/// Parses whole seconds in decimal digits. Refuses a sign, a fraction, an exponent and values above `u64`.
pub(super) fn parse_seconds(text: &[u8]) -> Result<u64, Reason> {
    if text.is_empty() || text.len() > 20 {
        return Err(Reason::MalformedSignature);
    }
    let mut seconds = 0u64;
    for byte in text {
        if !byte.is_ascii_digit() {
            return Err(Reason::MalformedSignature);
        }
        seconds = seconds
            .checked_mul(10)
            .and_then(|s| s.checked_add(u64::from(byte - b'0')))
            .ok_or(Reason::MalformedSignature)?;
    }
    Ok(seconds)
}

/// Converts Unix seconds, Unix milliseconds or an RFC 3339 time to seconds. The units cannot be
/// confused: 10^12 is the year 2001 in milliseconds, and beyond the year 33000 in seconds. A time without
/// an offset is in UTC.
pub(super) fn parse_timestamp(text: &[u8]) -> Result<u64, Reason> {
    let rfc3339 = || {
        let text = std::str::from_utf8(text)
            .ok()
            .filter(|text| text.len() <= 64)?;
        let in_utc = |_| format!("{text}Z").parse();
        let time = text.parse::<jiff::Timestamp>().or_else(in_utc).ok()?;
        u64::try_from(time.as_second()).ok()
    };
    match parse_seconds(text) {
        Ok(millis @ 1_000_000_000_000..) => Ok(millis / 1000),
        Ok(seconds) => Ok(seconds),
        Err(reason) => rfc3339().ok_or(reason),
    }
}

/// Checks that the timestamp is within `tolerance_s` of `now_s` in either direction, inclusive.
pub(super) fn check_window(timestamp_s: u64, now_s: u64, tolerance_s: u64) -> Result<(), Reason> {
    if now_s.saturating_sub(timestamp_s) > tolerance_s {
        return Err(Reason::TimestampTooOld);
    }
    if timestamp_s.saturating_sub(now_s) > tolerance_s {
        return Err(Reason::TimestampInFuture);
    }
    Ok(())
}

/// The length of a scheme's signatures, and the limit on their number.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wanted {
    /// The length of each signature.
    pub(super) bytes: usize,
    pub(super) count_max: usize,
}

/// The decoded candidates of one request, all of one length.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// Each is padded with zeros after `wanted.bytes`.
    decoded: SmallVec<[u8; SIGNATURE_BYTES_MAX], 1>,
    wanted: Wanted,
    malformed: bool,
    other_scheme: bool,
    seen_count: usize,
}

impl Candidates {
    pub(super) fn new(wanted: Wanted) -> Candidates {
        Candidates {
            wanted,
            ..Candidates::default()
        }
    }

    /// Adds `text` as a candidate if it starts with `prefix`.
    pub(super) fn offer(
        &mut self,
        text: &[u8],
        prefix: &[u8],
        encoding: SignatureEncoding,
    ) -> Result<(), Reason> {
        self.seen_count += 1;
        if self.seen_count > CANDIDATES_MAX {
            return Err(Reason::MalformedSignature);
        }
        let Some(digits) = text.strip_prefix(prefix) else {
            self.other_scheme = true;
            return Ok(());
        };
        let mut out = [0u8; SIGNATURE_BYTES_MAX];
        match decode_signature(encoding, digits, &mut out) {
            Some(len) if len == self.wanted.bytes => self.decoded.push(out),
            _ => self.malformed = true,
        }
        if self.decoded.len() > self.wanted.count_max {
            return Err(Reason::MalformedSignature);
        }
        Ok(())
    }

    /// Returns the candidates if there is at least one, or else the reason why there is none.
    pub(super) fn usable(self) -> Result<Candidates, Reason> {
        if !self.decoded.is_empty() {
            Ok(self)
        } else if self.malformed || !self.other_scheme {
            Err(Reason::MalformedSignature)
        } else {
            Err(Reason::BadScheme)
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.decoded.iter().map(|c| &c[..self.wanted.bytes])
    }
}
