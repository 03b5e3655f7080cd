//! Why an attempt has not delivered its hook, with the names that operators see.
//!
//! This is plain data, which any thread may use. A new cause needs a variant, a name in `word`, and a line
//! in the table of `meaning`, which says how each failure is handled. A dead letter can store it only if the format has an index
//! left; see [`AttemptCause::WITHOUT_STATUS`].

use std::fmt;

/// Why a hook was not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AttemptCause {
    /// The sink answered with this HTTP status.
    Status(u16),
    /// The sink responded with this redirect status. Redirects are not followed, so the URL must be
    /// corrected.
    Redirect(u16),
    /// The attempt timed out.
    Timeout,
    /// The name did not resolve.
    Resolve,
    /// The `egress` settings, which limit where the node may connect, forbid plain HTTP or every
    /// address that the name resolved to.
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
    /// The broker refused the message because the client exceeds a quota.
    Throttled,
    /// The sink's `transform`, which rewrites a hook before it is sent, failed for this hook, so
    /// nothing was sent.
    Transform,
    /// The sink has no usable bearer token.
    Token,
    /// The status is 2xx, but the sink's `success_when`, a further condition on the response, is not
    /// true.
    SuccessWhen,
    /// The sink's filter cannot be evaluated for this hook, or has never matched it, so nothing was
    /// sent. A dead letter stores this as its reason.
    Filter,
}

impl AttemptCause {
    /// The causes that have no status, except `Filter`. A dead letter stores the position in this list, so the order is part of
    /// the storage format. That format has room for exactly this many.
    pub(crate) const WITHOUT_STATUS: [AttemptCause; 16] = [
        AttemptCause::Timeout,
        AttemptCause::Resolve,
        AttemptCause::Egress,
        AttemptCause::Connect,
        AttemptCause::Tls,
        AttemptCause::Protocol,
        AttemptCause::Busy,
        AttemptCause::File,
        AttemptCause::Unsendable,
        AttemptCause::Unreadable,
        AttemptCause::TooLarge,
        AttemptCause::Broker,
        AttemptCause::Throttled,
        AttemptCause::Transform,
        AttemptCause::Token,
        AttemptCause::SuccessWhen,
    ];

    /// The HTTP status, if the sink responded.
    pub fn status(self) -> Option<u16> {
        match self {
            AttemptCause::Status(status) | AttemptCause::Redirect(status) => Some(status),
            _ => None,
        }
    }

    /// The fixed name of the cause, for metrics, listings and filters.
    pub fn word(self) -> &'static str {
        match self {
            AttemptCause::Status(_) => "status",
            AttemptCause::Redirect(_) => "redirect",
            AttemptCause::Timeout => "timeout",
            AttemptCause::Resolve => "resolve",
            AttemptCause::Egress => "egress_refused",
            AttemptCause::Connect => "connect",
            AttemptCause::Tls => "tls",
            AttemptCause::Protocol => "protocol",
            AttemptCause::Busy => "busy",
            AttemptCause::File => "file",
            AttemptCause::Unsendable => "unsendable",
            AttemptCause::Unreadable => "unreadable",
            AttemptCause::TooLarge => "too_large",
            AttemptCause::Broker => "broker",
            AttemptCause::Throttled => "throttled",
            AttemptCause::Transform => "transform",
            AttemptCause::Token => "token",
            AttemptCause::SuccessWhen => "success_when",
            AttemptCause::Filter => "filter",
        }
    }
}

impl fmt::Display for AttemptCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status() {
            Some(status) => write!(f, "{}:{status}", self.word()),
            None => f.write_str(self.word()),
        }
    }
}
