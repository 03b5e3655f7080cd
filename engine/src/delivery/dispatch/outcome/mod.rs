//! The outcomes and failure causes of delivery attempts, with the names that operators see, and what each
//! means.

pub(crate) mod added_cause;
mod attempted;
mod meaning;

use std::fmt;

pub(crate) use attempted::{Attempted, FailedAttempt, ForBreaker, ForPace, ForSink};
pub(crate) use meaning::{Blame, BreakerScope, Early, IfPermanent, Load, Probe};

/// The longest Retry-After that is honoured, milliseconds.
pub const RETRY_AFTER_MS_MAX: u64 = 3_600_000;
/// The retries of a rejected hook that come before the hourly ones. They outlast a deploy.
pub(crate) const QUICK_RETRIES: u32 = 5;

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The sink has confirmed that it has the hook.
    Delivered,
    /// The sink did not confirm. It may still have received the hook, so a retry can cause a duplicate.
    Retry {
        /// The cause of the failure.
        cause: Cause,
        /// The delay that the sink requested, at most one hour.
        retry_after_ms: Option<u64>,
    },
    /// The sink rejected the hook, and a retry would not help.
    Permanent {
        /// The cause of the rejection.
        cause: Cause,
    },
    /// Nothing was sent, for a local reason. This does not count as an attempt.
    NotMade {
        /// Why nothing was sent.
        cause: Cause,
        /// The delay before the next try.
        again_ms: u64,
    },
}

impl Outcome {
    /// A full listen queue causes this, so it can mean overload. It has no cause of its own, because
    /// operators and programs know it as `connect`.
    pub(crate) const CONNECT_TIMEOUT: Outcome = Outcome::Retry {
        cause: Cause::Connect,
        retry_after_ms: Some(0),
    };

    /// A broker refused this hook for now, and may accept others. An open breaker then holds only retries.
    pub(crate) const REFUSED: Outcome = Outcome::Retry {
        cause: Cause::Broker,
        retry_after_ms: Some(0),
    };

    /// A broker makes all writers wait. This uses no attempt, but counts toward the breaker.
    pub(crate) const BLOCKED: Outcome = Outcome::NotMade {
        cause: Cause::Broker,
        again_ms: 100,
    };

    /// The cause, if an attempt was made and failed.
    pub(crate) fn failure(self) -> Option<Cause> {
        match self {
            Outcome::Retry { cause, .. } | Outcome::Permanent { cause } => Some(cause),
            Outcome::Delivered | Outcome::NotMade { .. } => None,
        }
    }

    /// A retryable failure without a `Retry-After`.
    pub fn retry(cause: Cause) -> Outcome {
        Outcome::Retry {
            cause,
            retry_after_ms: None,
        }
    }
}

// This enum is released and must not grow. New causes go in `added_cause.rs`.
/// Why a hook was not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The sink answered with this status. A value from 1000 stands for another cause, which
    /// [`Cause::word`] names.
    Status(u16),
    /// The sink responded with this redirect status. Redirects are not followed, so the URL must be
    /// corrected.
    Redirect(u16),
    /// The attempt timed out.
    Timeout,
    /// The name did not resolve.
    Resolve,
    /// The egress rules forbid every address that the name resolved to, or plain http.
    Egress,
    /// The connection could not be established.
    Connect,
    /// No trusted TLS connection could be established.
    Tls,
    /// The connection broke, or the response is not valid HTTP.
    Protocol,
    /// A local limit on concurrent deliveries was reached.
    Busy,
    /// The file could not be opened, written or synced.
    File,
    /// The URL or a header of the sink cannot be sent.
    Unsendable,
    /// The hook cannot be read from the store, or no longer exists.
    Unreadable,
    /// The message exceeds the size limit of a broker sink.
    TooLarge,
    /// The broker reported an error.
    Broker,
}

impl Cause {
    /// The HTTP status, if the sink responded.
    pub(crate) fn status(self) -> Option<u16> {
        match self {
            _ if self.added_word().is_some() => None,
            Cause::Status(status) | Cause::Redirect(status) => Some(status),
            _ => None,
        }
    }

    /// The fixed name of the cause, for metrics and listings.
    pub fn word(self) -> &'static str {
        match self {
            Cause::Status(_) => self.added_word().unwrap_or("status"),
            Cause::Redirect(_) => "redirect",
            Cause::Timeout => "timeout",
            Cause::Resolve => "resolve",
            Cause::Egress => "egress_refused",
            Cause::Connect => "connect",
            Cause::Tls => "tls",
            Cause::Protocol => "protocol",
            Cause::Busy => "busy",
            Cause::File => "file",
            Cause::Unsendable => "unsendable",
            Cause::Unreadable => "unreadable",
            Cause::TooLarge => "too_large",
            Cause::Broker => "broker",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status() {
            Some(status) => write!(f, "{}:{status}", self.word()),
            None => f.write_str(self.word()),
        }
    }
}
