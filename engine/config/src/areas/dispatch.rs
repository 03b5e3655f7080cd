//! `dispatch.*` and `egress.*`: delivery limits, retries and permitted destinations.

use std::net::IpAddr;

use ankusa_wal::state::ATTEMPTS_MAX;

use crate::key::{Key, Unit};
use crate::text;
use crate::values::Reader;

/// Retry settings. The delay is `min(max, base · 2^(n−1))`, with jitter times a factor in [0.5, 1.0].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetryConfig {
    /// The delay after the first failure.
    pub base_ms: u64,
    /// The maximum delay.
    pub max_ms: u64,
    /// Attempts before the hook becomes a dead letter.
    pub max_attempts: u32,
    /// Whether the delay is randomized.
    pub jitter: bool,
}

/// `dispatch.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct DispatchConfig {
    /// Limit on concurrent attempts to one sink, per node.
    pub concurrency: u64,
    /// Limit on concurrent attempts to all sinks, per node.
    pub max_inflight: u64,
    /// Limit on the total size of the hooks being delivered, per node.
    pub max_inflight_bytes: u64,
    /// The timeout of one attempt.
    pub attempt_timeout_ms: u64,
    /// Consecutive failures that open a sink's breaker.
    pub breaker_failures: u64,
    /// The first open period of a breaker.
    pub breaker_open_ms: u64,
    /// The maximum open period of a breaker.
    pub breaker_max_open_ms: u64,
    /// The retry settings of sources that have none of their own.
    pub retry: RetryConfig,
    /// The operator has set a delay or the attempts in `retry`.
    pub(crate) has_retry_schedule: bool,
    /// `concurrency` is `auto`.
    pub has_auto_concurrency: bool,
    /// `retry.outage_ms`. [`DispatchConfig::outage_ms_of`] returns that of a source.
    pub outage_ms: u64,
    /// The operator has set `retry.outage_ms`.
    pub(crate) is_outage_chosen: bool,
    /// The operator has set when an open breaker probes.
    pub has_breaker_periods: bool,
}

/// A block of addresses: those whose first `prefix_len` bits are those of `network`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    /// The network address, with all host bits zero.
    pub network: IpAddr,
    /// The prefix length in bits.
    pub prefix_len: u8,
}

impl Cidr {
    /// Whether the address is in the block. A v4 address is never in a v6 block.
    pub fn contains(&self, ip: IpAddr) -> bool {
        match (self.network, ip) {
            (IpAddr::V4(network), IpAddr::V4(ip)) => {
                let mask = u32::MAX
                    .checked_shl(32 - u32::from(self.prefix_len))
                    .unwrap_or(0);
                (network.to_bits() ^ ip.to_bits()) & mask == 0
            }
            (IpAddr::V6(network), IpAddr::V6(ip)) => {
                let mask = u128::MAX
                    .checked_shl(128 - u32::from(self.prefix_len))
                    .unwrap_or(0);
                (network.to_bits() ^ ip.to_bits()) & mask == 0
            }
            _ => false,
        }
    }
}

/// One entry of `egress.allow`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EgressRule {
    /// Every address of the block.
    Cidr(Cidr),
    /// A host name in lower case. It may resolve to public, private and loopback addresses.
    Host(String),
}

/// `egress.*`: the destinations that sinks may reach.
#[derive(Clone, Debug, PartialEq)]
pub struct EgressConfig {
    /// Whether plain http is allowed.
    pub allow_http: bool,
    /// Whether private and loopback addresses are allowed. Link-local addresses need a block in `allow`.
    pub allow_private: bool,
    /// Destinations that are allowed even if they are private or use plain http.
    pub allow: Vec<EgressRule>,
}

impl Cidr {}

pub(crate) const KEYS: &[Key] = &[
    Key::int(
        "dispatch.concurrency",
        1,
        100_000,
        Unit::Of("attempts"),
        "Maximum concurrent attempts per sink, over all cores. A sink's own `concurrency` replaces it. It does not apply to broker sinks.",
    )
    .with_auto()
    .or("32")
    .live(),
    Key::int(
        "dispatch.max_inflight",
        1,
        10_000_000,
        Unit::Of("deliveries"),
        "Maximum concurrent attempts of the node, over all sinks.",
    )
    .or("4096")
    .live(),
    Key::int(
        "dispatch.max_inflight_bytes",
        1 << 20,
        1 << 40,
        Unit::Bytes,
        "Maximum total size of the hooks being delivered.",
    )
    .or("128 MiB")
    .live(),
    Key::int(
        "dispatch.attempt_timeout_ms",
        100,
        600_000,
        Unit::Millis,
        "Timeout of one attempt.",
    )
    .or("30000")
    .live(),
    Key::int(
        "dispatch.breaker_failures",
        1,
        1_000,
        Unit::Of("failures"),
        "Consecutive failures, counted over all cores, that open a sink's breaker. Error statuses and timeouts count once per hook.",
    )
    .or("5")
    .live(),
    Key::int(
        "dispatch.breaker_open_ms",
        100,
        3_600_000,
        Unit::Millis,
        "Time until an open breaker first probes the sink. Doubles after each failed probe. If neither this key nor `breaker_max_open_ms` is set, the breaker also [tries sooner](../guides/retries.md#circuit-breaker).",
    )
    .or("30000")
    .live(),
    Key::int(
        "dispatch.breaker_max_open_ms",
        100,
        86_400_000,
        Unit::Millis,
        "Maximum time between two probes.",
    )
    .or("300000")
    .live(),
    Key::int(
        "dispatch.retry.base_ms",
        1,
        3_600_000,
        Unit::Millis,
        "Delay before the first retry. Doubles with each attempt.",
    )
    .or("100")
    .live(),
    Key::int(
        "dispatch.retry.max_ms",
        1,
        86_400_000,
        Unit::Millis,
        "Maximum delay between two attempts.",
    )
    .or("300000")
    .live(),
    Key::int(
        "dispatch.retry.max_attempts",
        1,
        ATTEMPTS_MAX as u64,
        Unit::Of("attempts"),
        "Attempts before the hook becomes a dead letter.",
    )
    .or("84")
    .live(),
    Key::boolean(
        "dispatch.retry.jitter",
        "Multiplies each delay by a random factor from 0.5 to 1.",
    )
    .or("true")
    .live(),
    Key::int("dispatch.retry.outage_ms", 0, 365 * 86_400_000, Unit::Millis, "For how long an [outage](../guides/retries.md#retry-schedule) of a sink suspends `max_attempts`.").or_computed("4d; 0 where max_attempts is set").live(),
    Key::int("history.max_bytes", 0, 1 << 30, Unit::Bytes, "Memory for the most recent delivery attempts, divided among the shards. 0 disables the whole [history](../guides/events.md#the-history), also on disk.").or("32 MiB"),
    Key::int("history.max_disk_bytes", 0, 1 << 40, Unit::Bytes, "Disk space for the history, in the data directory. The oldest events are deleted first. With 0, the history is kept only in memory.").or("1 GiB"),
    Key::int("history.retention_days", 1, 3650, Unit::Of("days"), "The age at which events are deleted from the history on disk.").or("7"),
];

pub(crate) const EGRESS_KEYS: &[Key] = &[
    Key::boolean("egress.allow_http", "Allows sinks over plain http.")
        .or("false")
        .live(),
    Key::boolean(
        "egress.allow_private",
        "Allows sinks at private and loopback addresses. Link-local and cloud metadata addresses require an address block in `egress.allow`.",
    )
    .or("false")
    .live(),
    Key::texts(
        "egress.allow",
        &text::EGRESS,
        "Address blocks and host names that sinks may reach regardless of `allow_http` and `allow_private`.",
    )
    .live(),
    Key::texts(
        "egress.managed_allow",
        &text::EGRESS,
        "Replaces `allow` and `allow_private` for sources created over the API. `[]` limits them to public addresses.",
    )
    .or_computed("`[]` if a credential or an OIDC grant has `tenants`; otherwise the rules of the file's sinks")
    .live(),
    Key::texts(
        "egress.brokers",
        &text::BROKER,
        "The Kafka, NATS, PostgreSQL, RabbitMQ and Redis addresses that sources created over the API may name. Broker sinks in this file need no entry.",
    )
    .live(),
    Key::text(
        "egress.proxy",
        &super::delivery::PROXY_URL,
        "HTTP proxy for deliveries, as `http://[user:password@]host:port`. The egress rules still apply to each sink. `HTTPS_PROXY` and similar variables are not read.",
    )
    .live(),
    Key::texts(
        "egress.no_proxy",
        &text::EGRESS,
        "Address blocks and exact host names to connect to without the proxy.",
    )
    .live(),
    Key::boolean(
        "egress.proxy_dns",
        "Lets the proxy resolve the host names listed in `egress.allow`. The node then cannot check their addresses.",
    )
    .or("false")
    .live(),
];

impl crate::Config {
    /// `history.max_disk_bytes`, or 0 if another setting disables the history.
    pub fn history_max_disk_bytes(&self) -> u64 {
        match self.has_wal() && self.history.max_bytes > 0 {
            true => self.history.max_disk_bytes,
            false => 0,
        }
    }
}

impl DispatchConfig {
    pub fn read(r: &Reader<'_>) -> DispatchConfig {
        let retry = r.at("retry");
        DispatchConfig {
            concurrency: r.int("concurrency"),
            max_inflight: r.int("max_inflight"),
            max_inflight_bytes: r.int("max_inflight_bytes"),
            attempt_timeout_ms: r.int("attempt_timeout_ms"),
            breaker_failures: r.int("breaker_failures"),
            breaker_open_ms: r.int("breaker_open_ms"),
            breaker_max_open_ms: r.int("breaker_max_open_ms"),
            retry: RetryConfig {
                base_ms: retry.int("base_ms"),
                max_ms: retry.int("max_ms"),
                max_attempts: retry.small("max_attempts"),
                jitter: retry.boolean("jitter"),
            },
            has_retry_schedule: RetryConfig::has_schedule(&retry),
            has_auto_concurrency: r.is_auto("concurrency"),
            outage_ms: retry.int_or("outage_ms", || match retry.has("max_attempts") {
                true => 0,
                false => OUTAGE_MS,
            }),
            is_outage_chosen: retry.has("outage_ms"),
            has_breaker_periods: r.has("breaker_open_ms") || r.has("breaker_max_open_ms"),
        }
    }

    /// For how long an outage suspends the `max_attempts` of a source. The default does not suspend a limit that
    /// the operator has set.
    pub fn outage_ms_of(&self, source: &crate::resolved::Source) -> u64 {
        match source.limits_attempts && !self.is_outage_chosen {
            true => 0,
            false => self.outage_ms,
        }
    }
}

impl RetryConfig {
    /// Whether the operator has set a delay or the attempts in this `retry`.
    pub(crate) fn has_schedule(retry: &Reader<'_>) -> bool {
        ["base_ms", "max_ms", "max_attempts"]
            .iter()
            .any(|key| retry.is_chosen(key))
    }

    /// Reads a source's retry settings, with `base` (`dispatch.retry`) as the defaults.
    pub(crate) fn read_over(r: &Reader<'_>, base: &RetryConfig) -> RetryConfig {
        RetryConfig {
            base_ms: r.int_or("base_ms", || base.base_ms),
            max_ms: r.int_or("max_ms", || base.max_ms),
            max_attempts: u32::try_from(r.int_or("max_attempts", || base.max_attempts.into()))
                .unwrap_or(base.max_attempts),
            jitter: r.boolean_or("jitter", base.jitter),
        }
    }
}

impl EgressConfig {
    pub fn read(r: &Reader<'_>) -> EgressConfig {
        EgressConfig {
            allow_http: r.boolean("allow_http"),
            allow_private: r.boolean("allow_private"),
            allow: r
                .texts("allow")
                .unwrap_or_default()
                .iter()
                .filter_map(|t| text::parse_egress(t).ok())
                .collect(),
        }
    }
}

/// The default of `dispatch.retry.outage_ms`, which covers a long weekend.
const OUTAGE_MS: u64 = 4 * 86_400_000;

/// `history.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryConfig {
    pub max_bytes: u64,
    /// As it is set. `Config::history_max_disk_bytes` returns the limit in effect.
    max_disk_bytes: u64,
    pub retention_days: u64,
}

impl HistoryConfig {
    pub fn read(r: &Reader<'_>) -> HistoryConfig {
        HistoryConfig {
            max_bytes: r.int("max_bytes"),
            max_disk_bytes: r.int("max_disk_bytes"),
            retention_days: r.int("retention_days"),
        }
    }
}
