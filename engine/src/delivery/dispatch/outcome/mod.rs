//! The outcomes and failure causes of delivery attempts, with the names that operators see.

pub(crate) mod added_cause;

use std::fmt;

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

    /// Says nothing about the sink.
    pub(crate) const CANCELLED: Outcome = Outcome::NotMade {
        cause: Cause::Busy,
        again_ms: 0,
    };

    /// Shows that the sink works, although it has not taken the hook.
    pub(crate) const BAD_HOOK: Outcome = Outcome::Permanent {
        cause: Cause::Status(400),
    };

    /// The cause, if an attempt was made and failed.
    pub(crate) fn failure(self) -> Option<Cause> {
        match self {
            Outcome::Retry { cause, .. } | Outcome::Permanent { cause } => Some(cause),
            Outcome::Delivered | Outcome::NotMade { .. } => None,
        }
    }

    /// The cause, if it is a redirect, or a 4xx that does not ask for a later attempt.
    pub(crate) fn rejection(self) -> Option<Cause> {
        self.failure().filter(|cause| {
            matches!(cause, Cause::Redirect(_) | Cause::Status(400..500))
                && !matches!(cause, Cause::Status(408 | 429))
        })
    }

    /// The `Retry-After` of a response that is retried, or the wait for a token. It applies to the
    /// whole sink.
    pub(crate) fn requested_pause_ms(self) -> Option<u64> {
        match self {
            Outcome::Retry {
                cause: cause @ Cause::Status(_),
                retry_after_ms,
            } if cause.added().is_none() => retry_after_ms,
            Outcome::NotMade {
                cause: Cause::TOKEN,
                again_ms,
            } => Some(again_ms),
            _ => None,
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
            _ if self.added().is_some() => None,
            Cause::Status(status) | Cause::Redirect(status) => Some(status),
            _ => None,
        }
    }

    /// Whether the sink would reject any hook: the credentials are wrong (401) or the endpoint is gone (410).
    /// A 403 or 404 may concern only one hook.
    pub fn is_of_every_hook(self) -> bool {
        matches!(self, Cause::Status(401 | 410))
    }

    /// Whether a rejection may be about the credentials or the route rather than the hook.
    pub(crate) fn may_reject_every_hook(self) -> bool {
        self.is_of_every_hook() || matches!(self, Cause::Status(403 | 404))
    }

    /// Whether the sink may have seen the hook before failing, so that another hook could succeed.
    pub(crate) fn may_depend_on_hook(self) -> bool {
        if let Some(added) = self.added() {
            return added.may_depend_on_hook;
        }
        matches!(
            self,
            Cause::Status(_)
                | Cause::Redirect(_)
                | Cause::Timeout
                | Cause::Protocol
                | Cause::Broker
        )
    }

    /// The fixed name of the cause, for metrics and listings.
    pub fn word(self) -> &'static str {
        match self {
            Cause::Status(_) => self.added().map_or("status", |added| added.word),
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
