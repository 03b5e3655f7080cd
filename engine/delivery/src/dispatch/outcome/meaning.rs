//! The table of what each kind of failure means.
//!
//! An *early* retry comes before the hook's delay is over, because the sink seems to be back after an
//! outage.
//!
//! A failure can be the fault of the hook or of the sink. If one hook crashes the handler, the
//! other hooks should continue. If the handler is down, the node should wait, and should not turn
//! its backlog into dead letters. Each column of the table answers one such question, independently
//! of the others.
//!
//! A failure is *permanent* if a retry would not help, as after a 400. The sink decides that, and
//! not this table.
//!
//! Invariant: the rest of dispatch acts on these columns, and does not single out an HTTP status. To
//! change how a status is handled, change its row. There is no state, no I/O and no clock, so any
//! thread may use it.

use super::{AttemptCause, AttemptOutcome};

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meaning {
    pub(crate) blame: Blame,
    /// The consumer may have seen the hook. The hook may then be the cause, so the breaker counts it
    /// only once among the failures in a row.
    pub(crate) was_seen: bool,
    pub scope: BreakerScope,
    pub load: Load,
    pub early: Early,
    pub probe: Probe,
    pub(crate) if_permanent: IfPermanent,
    /// The failure does not depend on the path of the URL, so `status` reports all sinks of that
    /// server together.
    pub is_of_server: bool,
}

/// What a failure says about the hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// The handler does not want it. An adopted handler gets it again on a slow schedule.
    Rejected,
    /// The handler's code has failed on it, so it is probably the cause. Even an early retry then
    /// uses an attempt.
    Error,
    /// The handler may still be processing it, so a handler that was written for its provider gets
    /// the retry only after another timeout.
    Slow,
    /// It may be the cause.
    Suspect,
    /// It is not the cause. If it holds up an ordered group while nothing succeeds, it does not run
    /// out of attempts.
    Innocent,
}

/// Which deliveries the breaker holds back if this failure opens it. The numbers are used in a packed
/// atomic word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerScope {
    /// All of them.
    All = 1,
    /// All except those that have already waited through an earlier open period. A few bad hooks
    /// could otherwise keep them waiting by opening the breaker again and again.
    Recent = 2,
    /// As `Recent`, but first attempts also pass.
    Retries = 3,
}

/// What a failure says about the consumer's load. All but `Unknown` can make the node lower the sink's
/// rate or concurrency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    Unknown,
    /// The consumer has said that its rate limit is exceeded, as with 429.
    Limited,
    /// It has refused at once, as with 503. It also does that when it is down.
    Shed,
    /// It has not answered in time.
    Late,
}

/// Whether a hook that has failed in this way is retried early, when an adopted handler accepts
/// another hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Early {
    /// No. A handler that is down does not fail in this way, so the failure is no sign of an
    /// outage.
    Never,
    /// No, because the handler may still be processing this hook. The failure is a sign of an
    /// outage, however, so it helps other hooks to be retried early.
    Others,
    /// Yes. The failure is a sign of an outage, and the hook is retried when that ends.
    Retried,
    /// As `Retried`, but the hook may also be the cause. An early retry normally uses no attempt, so
    /// while other hooks succeed, this hook gets only one that fails.
    Once,
}

/// Whether the node *probes* the sink after this failure: tries connections without a request, and
/// retries the hook when one succeeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    #[default]
    No,
    /// A broker is probed as with `Twice`, by a login. An HTTP server is not probed, because that
    /// could keep a firewall's rate limit in force.
    Login,
    /// A success counts only after a probe has failed. If the first probe connects, the connection
    /// was not the problem, and probing ends.
    Twice,
    /// The connection is known to fail, so the next successful probe ends the outage.
    Yes,
}

/// What the failure says about the sink if it is permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfPermanent {
    /// The sink has judged the hook's content, so it works.
    Works,
    /// The credentials or the route may be wrong for every hook, so the breaker counts it.
    Counts,
    /// Nothing, because nothing was sent.
    Ignored,
}

impl Meaning {
    /// The row for a failure. Two causes have a second row, which `outcome` selects: a connection
    /// that timed out instead of being refused, and a broker that refused this hook instead of
    /// failing.
    #[rustfmt::skip]
    pub(super) fn of(cause: AttemptCause, outcome: AttemptOutcome) -> Meaning {
        use Blame::*;
        use Early::*;
        use BreakerScope::*;
        use IfPermanent::*;
        use Load::*;
        use Probe::*;
        use AttemptCause::*;
        let has_timed_out = outcome == AttemptOutcome::ConnectTimeout;
        let is_refused = outcome == AttemptOutcome::BrokerRefused;
        let row = |blame, was_seen, scope, load, early, probe, if_permanent, is_of_server| {
            Meaning { blame, was_seen, scope, load, early, probe, if_permanent, is_of_server }
        };
        match cause {
            //                                   blame     seen   scope    load     early    probe  permanent server
            Throttled                     => row(Innocent, false, All,     Limited, Never,   No,    Works,    false),
            Token                         => row(Innocent, false, All,     Unknown, Never,   No,    Works,    false),
            Transform | Filter            => row(Suspect,  true,  Recent,  Unknown, Never,   No,    Ignored,  false),
            SuccessWhen                   => row(Suspect,  true,  Recent,  Shed,    Never,   No,    Works,    false),
            Status(408)                   => row(Suspect,  true,  Recent,  Unknown, Never,   No,    Works,    false),
            Status(429)                   => row(Innocent, true,  All,     Limited, Never,   No,    Works,    false),
            Status(401 | 403 | 404 | 410) => row(Rejected, true,  Recent,  Unknown, Never,   No,    Counts,   false),
            Status(400..500)              => row(Rejected, true,  Recent,  Unknown, Never,   No,    Works,    false),
            Redirect(_)                   => row(Rejected, true,  Recent,  Unknown, Never,   No,    Works,    false),
            Status(500)                   => row(Error,    true,  Recent,  Unknown, Once,    No,    Works,    false),
            Status(502)                   => row(Innocent, true,  Recent,  Unknown, Once,    No,    Works,    true),
            Status(503)                   => row(Innocent, true,  Recent,  Shed,    Retried, No,    Works,    true),
            Status(504)                   => row(Innocent, true,  Recent,  Unknown, Others,  No,    Works,    false),
            Status(524)                   => row(Suspect,  true,  Recent,  Unknown, Others,  No,    Works,    false),
            Status(501..600)              => row(Suspect,  true,  Recent,  Unknown, Once,    No,    Works,    false),
            Status(_)                     => row(Suspect,  true,  Recent,  Unknown, Never,   No,    Works,    false),
            Timeout                       => row(Slow,     true,  Recent,  Late,    Others,  Login, Works,    false),
            Protocol                      => row(Suspect,  true,  Recent,  Unknown, Once,    No,    Works,    false),
            Connect if has_timed_out      => row(Innocent, false, All,     Late,    Retried, Login, Works,    true),
            Connect                       => row(Innocent, false, All,     Unknown, Retried, Yes,   Works,    true),
            Resolve | Tls                 => row(Innocent, false, All,     Unknown, Retried, Login, Works,    true),
            Broker if is_refused          => row(Suspect,  true,  Retries, Unknown, Never,   No,    Works,    false),
            Broker                        => row(Suspect,  true,  Recent,  Unknown, Never,   Login, Works,    false),
            Egress | Busy | File | Unsendable | Unreadable | TooLarge
                                          => row(Innocent, false, All,     Unknown, Never,   No,    Works,    false),
        }
    }
}

impl AttemptCause {
    pub(crate) fn is_error_status(self) -> bool {
        matches!(self.status(), Some(400..))
    }

    pub fn meaning(self) -> Meaning {
        Meaning::of(self, AttemptOutcome::retry(self))
    }
}
