//! The result of the decision after an attempt, and the options of a sink that affect it.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! A [`Verdict`] is the next state of a row, which the dispatcher must store. `decide` chooses it. The
//! codes of [`DeadReason`] are part of the storage format, and must not change. These are plain values,
//! which any thread may use.

use ankusa_config::handler::HandlerRules;

use crate::dispatch::health::added_tries::FIRST_TRY_MS;
use crate::dispatch::health::breaker::BreakerPolicy;
use crate::dispatch::outcome::Probe;

/// The retry settings of a sink that [`RetryPolicy`] does not have.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RetryOptions {
    /// While every attempt to the sink fails, its hooks do not run out of attempts, for up to this
    /// long.
    pub(crate) outage_ms: u64,
    /// The shortest delay after a timeout, because the consumer may still be processing the hook.
    pub(crate) timeout_delay_ms: u64,
    /// Whether the handler was written for its provider, as with `adopted: true`, and whether it
    /// makes decisions.
    pub(crate) handler: HandlerRules,
    /// Whether the node looks for the end of an outage, which it can for HTTP and broker sinks. It
    /// does not if the operator has set for how long a breaker stays open, because those times must
    /// then apply as they are.
    pub(crate) is_probed: bool,
    pub(crate) is_broker: bool,
    /// Whether the breaker also tries hooks during its first open period, so that it notices the
    /// end of a short outage soon.
    pub(crate) adds_tries: bool,
    /// Whether a refusal by the egress rules uses no attempt. The owner of a managed source cannot
    /// change those rules, and they can become stricter after the source was stored.
    pub(crate) waits_if_forbidden: bool,
}

impl RetryOptions {
    /// Whether hooks may be tried before their delay is over, to find the end of an outage and after
    /// it.
    pub(crate) fn recovers_early(&self) -> bool {
        self.is_probed && self.handler.is_adopted
    }

    /// How this sink is *probed* after a failure, that is, tested with connections that send no
    /// request. `usual` is what the table in `outcome::meaning` says for that failure. With `Yes`,
    /// the next successful probe ends the outage. With `Twice`, a probe must fail first. `Login`
    /// probes only brokers, because probes of an HTTP server could keep a firewall's rate limit in
    /// force.
    pub(crate) fn probe(&self, usual: Probe) -> Probe {
        match usual {
            _ if !self.is_probed => Probe::No,
            // A broker's client can report that one server is unreachable while others answer the
            // probe. A probe that succeeds then proves nothing, unless one has failed before.
            Probe::Login | Probe::Yes if self.is_broker => Probe::Twice,
            Probe::Login => Probe::No,
            probe => probe,
        }
    }

    /// The sink's breaker settings, given the node's. An adopted handler is usually down only for a
    /// deploy, so its first open period is one second.
    pub(crate) fn breaker(&self, mut node: BreakerPolicy) -> BreakerPolicy {
        if self.recovers_early() {
            node.open_ms = FIRST_TRY_MS;
        }
        node
    }
}

/// The change to persist for a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The row was delivered.
    Delivered,
    /// The row will be retried after a delay.
    RetryIn {
        /// Failed attempts.
        attempts: u32,
        /// Milliseconds from now.
        delay_ms: u64,
    },
    /// The row becomes a dead letter.
    Dead {
        /// Failed attempts.
        attempts: u32,
        /// Why the row is no longer retried.
        reason: DeadReason,
    },
    /// The stored row does not change.
    Unchanged,
}

/// Why a row became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadReason {
    /// The sink rejected the hook permanently.
    Permanent,
    /// The last allowed attempt failed.
    AttemptsExhausted,
    /// The sink is no longer configured.
    SinkGone,
    /// Recovery restored the hook, but its source is not configured, so its sinks are unknown.
    SourceUnknown,
    /// The message exceeds the size limit of a broker sink.
    TooLarge,
    /// Another hook had the same dedupe key, but another body or URL.
    Mismatch,
    /// An operator has cancelled the delivery.
    Cancelled,
    /// The sink's filter cannot be evaluated for the hook, or has never matched it.
    Filter,
}

impl DeadReason {
    /// The code under which the reason is stored.
    pub const fn code(self) -> u8 {
        match self {
            DeadReason::Permanent => 1,
            DeadReason::AttemptsExhausted => 2,
            DeadReason::SinkGone => 3,
            DeadReason::SourceUnknown => ankusa_wal::format::no_source::DEAD_REASON,
            DeadReason::TooLarge => 5,
            DeadReason::Cancelled => 6,
            DeadReason::Mismatch => super::dead_code::MISMATCH,
            DeadReason::Filter => ankusa_wal::format::filter_mark::DEAD_REASON,
        }
    }

    /// The reason in a stored byte, which may also hold the last failure.
    pub fn from_code(code: u8) -> Option<DeadReason> {
        [
            DeadReason::Permanent,
            DeadReason::AttemptsExhausted,
            DeadReason::SinkGone,
            DeadReason::SourceUnknown,
            DeadReason::TooLarge,
            DeadReason::Mismatch,
            DeadReason::Cancelled,
            DeadReason::Filter,
        ]
        .into_iter()
        .find(|reason| reason.code() == super::dead_code::reason_code(code))
    }

    /// The name that operators see.
    pub fn word(self) -> &'static str {
        match self {
            DeadReason::Permanent => "permanent",
            DeadReason::AttemptsExhausted => "attempts_exhausted",
            DeadReason::SinkGone => "sink_gone",
            DeadReason::SourceUnknown => "source_unknown",
            DeadReason::TooLarge => "too_large",
            DeadReason::Mismatch => "mismatch",
            DeadReason::Cancelled => "cancelled",
            DeadReason::Filter => "filter",
        }
    }
}
