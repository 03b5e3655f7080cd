//! The store keeps one byte for why a delivery is a dead letter. This packs the last failure into
//! that byte too, so that the failure survives a restart and takes no extra memory.
//!
//! | Byte | Meaning |
//! |---|---|
//! | 1 to 15 | A [`DeadReason`] alone |
//! | 16 to 135 | `permanent`, plus the index of the failure |
//! | 136 to 255 | `attempts_exhausted`, plus the index of the failure |
//!
//! `AttemptCause::WITHOUT_STATUS` and `STATUSES` define the indexes. They are part of the storage
//! format, so a byte must never change its meaning. The functions are pure, so any thread may call
//! them.

use std::fmt;
use std::ops::RangeInclusive;

use super::verdict::DeadReason;
use crate::dispatch::outcome::AttemptCause;

pub const CANCELLED: u8 = DeadReason::Cancelled.code();
pub const MISMATCH: u8 = ankusa_wal::format::mismatch::DEAD_REASON;
const PERMANENT: u8 = 16;
const EXHAUSTED: u8 = 136;

/// The causes without a status have the indexes below this, and the statuses follow.
const FIRST_STATUS: usize = 16;
const _: () = assert!(AttemptCause::WITHOUT_STATUS.len() == FIRST_STATUS);
/// The statuses that have an index: the standard redirects and errors, and those that common proxies
/// add. The byte has no room for more.
const STATUSES: [RangeInclusive<u16>; 4] = [300..=308, 400..=451, 490..=530, 598..=599];

/// The causes without a status, in the order of their indexes.
fn causes() -> impl Iterator<Item = AttemptCause> {
    AttemptCause::WITHOUT_STATUS.into_iter()
}

/// The cause that is shown as `text`, such as `status:502`.
pub fn cause_named(text: &str) -> Option<AttemptCause> {
    match text.split_once(':') {
        Some(("redirect", status)) => status.parse().ok().map(AttemptCause::Redirect),
        Some((_, status)) => status.parse().ok().map(AttemptCause::Status),
        None => without_status(text),
    }
}

fn without_status(word: &str) -> Option<AttemptCause> {
    let mut all = causes().chain([AttemptCause::Filter]);
    all.find(|cause| cause.word() == word)
}

/// The byte to store. A failure that has no index is stored as unknown.
pub(crate) fn encode(reason: DeadReason, cause: Option<AttemptCause>) -> u8 {
    let index = cause.and_then(|cause| match cause.status() {
        Some(status) => {
            Some(FIRST_STATUS + STATUSES.into_iter().flatten().position(|s| s == status)?)
        }
        None => causes().position(|known| known == cause),
    });
    match (reason, index) {
        (DeadReason::Permanent, Some(index)) => PERMANENT + index as u8,
        (DeadReason::AttemptsExhausted, Some(index)) => EXHAUSTED + index as u8,
        _ => reason.code(),
    }
}

/// The [`DeadReason::code`] in a stored byte.
pub(crate) fn reason_code(code: u8) -> u8 {
    match code {
        EXHAUSTED.. => DeadReason::AttemptsExhausted.code(),
        PERMANENT..EXHAUSTED => DeadReason::Permanent.code(),
        _ => code,
    }
}

/// The reason in a stored byte, as operators see it.
pub fn reason_word(code: u8) -> Option<&'static str> {
    DeadReason::from_code(code).map(DeadReason::word)
}

/// The last failure in a stored byte.
pub fn cause(code: u8) -> Option<AttemptCause> {
    if code == DeadReason::TooLarge.code() {
        return Some(AttemptCause::TooLarge);
    }
    if code == DeadReason::Filter.code() {
        return Some(AttemptCause::Filter);
    }
    let index = usize::from(code.checked_sub(PERMANENT)? % (EXHAUSTED - PERMANENT));
    let Some(index) = index.checked_sub(FIRST_STATUS) else {
        return causes().nth(index);
    };
    Some(match STATUSES.into_iter().flatten().nth(index)? {
        status @ 300..=399 => AttemptCause::Redirect(status),
        status => AttemptCause::Status(status),
    })
}

/// Selects dead letters by their last failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusFilter {
    Status(u16),
    /// The first digit of the status.
    Class(u16),
    NoResponse(AttemptCause),
    Cancelled,
    Mismatch,
    Unknown,
}

impl StatusFilter {
    /// Parses `404`, `5xx`, a cause such as `timeout`, `cancelled`, `mismatch` or `unknown`. Rejects a status that
    /// is never stored, because it could not match.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        match (text.as_bytes(), text.parse::<u16>()) {
            (b"cancelled", _) => Some(Self::Cancelled),
            (b"mismatch", _) => Some(Self::Mismatch),
            (b"unknown", _) => Some(Self::Unknown),
            ([digit @ b'3'..=b'5', b'x', b'x'], _) => Some(Self::Class(u16::from(digit - b'0'))),
            (_, Ok(status)) => STATUSES
                .iter()
                .any(|range| range.contains(&status))
                .then_some(Self::Status(status)),
            _ => without_status(&text).map(Self::NoResponse),
        }
    }

    /// Whether a dead letter with this stored byte is selected.
    pub fn matches(self, code: u8) -> bool {
        let cause = cause(code);
        let status = cause.and_then(AttemptCause::status);
        match self {
            Self::Status(wanted) => status == Some(wanted),
            Self::Class(class) => status.is_some_and(|status| status / 100 == class),
            Self::NoResponse(wanted) => cause == Some(wanted),
            Self::Cancelled => code == CANCELLED,
            Self::Mismatch => code == MISMATCH,
            Self::Unknown => cause.is_none() && !matches!(code, CANCELLED | MISMATCH),
        }
    }
}

impl StatusFilter {
    /// Whether a failed attempt with this status and [`AttemptCause`] text is selected.
    pub fn matches_attempt(self, status: Option<u16>, failure: &str) -> bool {
        match self {
            Self::Status(wanted) => status == Some(wanted),
            Self::Class(class) => status.is_some_and(|status| status / 100 == class),
            Self::NoResponse(wanted) => failure == wanted.word(),
            Self::Cancelled | Self::Mismatch | Self::Unknown => false,
        }
    }
}

impl fmt::Display for StatusFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "{status}"),
            Self::Class(class) => write!(f, "{class}xx"),
            Self::NoResponse(cause) => write!(f, "{cause}"),
            Self::Cancelled => f.write_str("cancelled"),
            Self::Mismatch => f.write_str("mismatch"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_status_is_stored_exactly_or_as_unknown() {
        for reason in [DeadReason::Permanent, DeadReason::AttemptsExhausted] {
            for status in 100..1000 {
                let code = encode(reason, Some(AttemptCause::Status(status)));
                let expected = StatusFilter::parse(&status.to_string()).map(|_| status);
                assert_eq!(cause(code).and_then(AttemptCause::status), expected);
                assert_eq!(DeadReason::from_code(code), Some(reason));
            }
        }
    }

    #[test]
    fn a_cause_without_a_status_keeps_its_stored_byte_and_is_filtered_by_its_word() {
        let words = "timeout resolve egress_refused connect tls protocol busy file unsendable unreadable \
            too_large broker throttled transform token success_when";
        for (index, word) in (0..).zip(words.split(' ')) {
            let known = cause_named(word).unwrap();
            let filter = StatusFilter::parse(word).unwrap();
            assert_eq!([known.to_string(), filter.to_string()], [word; 2]);
            for (reason, code) in [
                (DeadReason::Permanent, 16 + index),
                (DeadReason::AttemptsExhausted, 136 + index),
            ] {
                assert_eq!(encode(reason, Some(known)), code, "{word}");
                assert_eq!(cause(code), Some(known));
                assert_eq!(DeadReason::from_code(code), Some(reason));
                assert!(filter.matches(code) && !StatusFilter::Unknown.matches(code));
            }
        }
    }

    #[test]
    fn stored_bytes_keep_their_meaning() {
        let cases = [
            (1, "unknown"),
            (6, "cancelled"),
            (7, "mismatch"),
            (8, "filter"),
            (45, "404"),
            (136, "timeout"),
            (139, "connect"),
            (255, "5xx"),
        ];
        for (own, text) in cases {
            let filter = StatusFilter::parse(text).unwrap();
            assert_eq!(filter.to_string(), text);
            for (code, _) in cases {
                assert_eq!(filter.matches(code), code == own, "{text} {code}");
            }
        }
    }
}
