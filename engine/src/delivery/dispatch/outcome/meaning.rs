//! The table of what each kind of failure means. No other file of dispatch interprets a status. Pure.

use super::Cause;

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meaning {
    pub(crate) blame: Blame,
    /// The consumer may have seen the hook. The breaker then counts a hook only once.
    pub(crate) was_seen: bool,
    pub(crate) scope: BreakerScope,
    pub(crate) load: Load,
    pub(crate) early: Early,
    pub(crate) probe: Probe,
    pub(crate) if_permanent: IfPermanent,
    /// The failure does not depend on the path of the URL, so `status` reports the sinks of one server together.
    pub(crate) is_of_server: bool,
}

/// What a failure says about the hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// The handler does not want it. An adopted handler gets it again on a slow schedule.
    Rejected,
    /// The handler's code has failed on it, so an early retry uses an attempt.
    Error,
    /// The handler may still be processing it, so its retry waits for another timeout.
    Slow,
    /// It may be the cause.
    Suspect,
    /// It is not the cause. While it holds up an ordered group and nothing succeeds, it has unlimited attempts.
    Innocent,
}

/// The deliveries that an open breaker holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BreakerScope {
    /// All of them.
    All = 1,
    /// All except those that have already waited for an earlier opening.
    Recent = 2,
    /// As `Recent`, but first attempts are also made.
    Retries = 3,
}

/// What a failure says about the consumer's load. All but `Unknown` lower an adaptive pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Unknown,
    /// The consumer has named a rate limit.
    Limited,
    /// It has refused at once, as it also does when it is down.
    Shed,
    /// It has not answered in time.
    Late,
}

/// What the success of another hook does to the failed hook of an adopted sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Early {
    /// Nothing, because a handler that is down does not fail in this way.
    Never,
    /// The failure is a sign of an outage, but the handler may still be processing this hook.
    Others,
    /// The failure is a sign of an outage, and the hook is retried at its end.
    Retried,
    /// As `Retried`. The hook may be the cause, so while others succeed, that adds only one run to its attempts.
    Once,
}

/// Whether the node tries connections without a request, and retries the hook when one succeeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Probe {
    #[default]
    No,
    /// As `Twice`, but only for a broker. At an HTTP server, such probes can keep a firewall's rate limit in force.
    Login,
    /// A probe must fail first. One that connects at once does not share the hook's fault.
    Twice,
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
    /// `is_marked` tells a connect timeout from a refused connection, and a broker's refusal from its other errors.
    #[rustfmt::skip]
    pub(super) fn of(cause: Cause, is_marked: bool) -> Meaning {
        use {Blame::*, Early::*, BreakerScope::*, IfPermanent::*, Load::*, Probe::*};
        use Cause::{Broker, Connect, Redirect, Status};
        let row = |blame, was_seen, scope, load, early, probe, if_permanent, is_of_server| {
            Meaning { blame, was_seen, scope, load, early, probe, if_permanent, is_of_server }
        };
        match cause {
            //                                   blame     seen   scope    load     early    probe  permanent server
            Cause::THROTTLED              => row(Innocent, false, All,     Limited, Never,   No,    Works,    false),
            Cause::TOKEN                  => row(Innocent, false, All,     Unknown, Never,   No,    Works,    false),
            Cause::TRANSFORM              => row(Suspect,  true,  Recent,  Unknown, Never,   No,    Ignored,  false),
            Cause::NO_SUCCESS             => row(Suspect,  true,  Recent,  Shed,    Never,   No,    Works,    false),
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
            Cause::Timeout                => row(Slow,     true,  Recent,  Late,    Others,  Login, Works,    false),
            Cause::Protocol               => row(Suspect,  true,  Recent,  Unknown, Once,    No,    Works,    false),
            Connect if is_marked          => row(Innocent, false, All,     Late,    Retried, Login, Works,    true),
            Connect                       => row(Innocent, false, All,     Unknown, Retried, Yes,   Works,    true),
            Cause::Resolve | Cause::Tls   => row(Innocent, false, All,     Unknown, Retried, Login, Works,    true),
            Broker if is_marked           => row(Suspect,  true,  Retries, Unknown, Never,   No,    Works,    false),
            Broker                        => row(Suspect,  true,  Recent,  Unknown, Never,   Login, Works,    false),
            Cause::Egress | Cause::Busy | Cause::File | Cause::Unsendable | Cause::Unreadable | Cause::TooLarge
                                          => row(Innocent, false, All,     Unknown, Never,   No,    Works,    false),
        }
    }
}

impl Cause {
    /// Whether the sink would reject any hook: the credentials are wrong (401) or the endpoint is gone (410).
    /// A 403 or 404 may concern only one hook.
    pub fn is_of_every_hook(self) -> bool {
        matches!(self, Cause::Status(401 | 410))
    }

    pub(crate) fn is_error_status(self) -> bool {
        matches!(self.status(), Some(400..))
    }

    pub(crate) fn meaning(self) -> Meaning {
        Meaning::of(self, false)
    }
}
