//! `rate_limits.*`, and the same settings as the JSON of an override.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use crate::expand::Given;
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::text::{Rule, rule};
use crate::values::Reader;

/// The limits of a tenant, source, client address or node. Null means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, schemars::JsonSchema)]
#[schemars(rename = "Limits")]
pub struct RateLimit {
    /// Hooks per second. Requires `burst`.
    #[serde(serialize_with = "write_rate")]
    pub rate: Option<f64>,
    pub burst: Option<u64>,
    pub bytes_per_second: Option<u64>,
    pub burst_bytes: Option<u64>,
    pub max_body_bytes: Option<u64>,
    pub max_queue: Option<u64>,
    pub max_queue_bytes: Option<u64>,
}

/// `rate_limits.*`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RateLimitsConfig {
    pub default: Option<RateLimit>,
    pub tenants: BTreeMap<String, RateLimit>,
    pub sources: BTreeMap<String, RateLimit>,
    pub per_ip: Option<RateLimit>,
    pub node: Option<RateLimit>,
}

/// An invalid field of an override.
#[derive(Debug, thiserror::Error)]
pub enum InvalidLimit {
    #[error("{0} must be {1}")]
    Value(&'static str, String),
    #[error("{0} is required with {1}")]
    Missing(&'static str, &'static str),
}

pub(super) const PER_SECOND: Rule = rule(
    "a number from 0.0001 to 10000000",
    "^[0-9_.eE+-]+$",
    |text| parse_rate(text).map(|_| ()).ok_or(""),
);

const RATE: Key = Key::text("rate", &PER_SECOND, "Hooks per second. Requires `burst`.");
const BURST: Key = Key::int(
    "burst",
    1,
    1_000_000_000,
    Unit::Of("hooks"),
    "Hooks accepted at once after an idle period. Requires `rate`.",
);
const BYTES_PER_SECOND: Key = Key::int(
    "bytes_per_second",
    1,
    1 << 40,
    Unit::Bytes,
    "Body bytes per second.",
);
const BURST_BYTES: Key = Key::int(
    "burst_bytes",
    1,
    1 << 40,
    Unit::Bytes,
    "Body bytes accepted at once after an idle period.",
)
.or_computed("bytes_per_second");
const MAX_BODY_BYTES: Key = Key::int(
    "max_body_bytes",
    1,
    1 << 40,
    Unit::Bytes,
    "Lowers the body limit of the tenant's sources.",
);
const MAX_QUEUE: Key = Key::int(
    "max_queue",
    1,
    1_000_000_000,
    Unit::Of("hooks"),
    "Maximum undelivered hooks of the tenant, including dead letters.",
);
const MAX_QUEUE_BYTES: Key = Key::int(
    "max_queue_bytes",
    1,
    1 << 50,
    Unit::Bytes,
    "Maximum stored size of those hooks.",
);

/// The first field of each pair is required if the second is set.
const REQUIRED_WITH: [(&str, &str); 3] = [
    ("burst", "rate"),
    ("rate", "burst"),
    ("bytes_per_second", "burst_bytes"),
];

const fn at(path: &'static str, field: Key) -> Key {
    Key { path, ..field }.live()
}

pub(crate) const KEYS: &[Key] = &[
    Key::word(
        "rate_limits.scope",
        &["node"],
        "Each node enforces its [rate limits](../guides/tenants.md#rate-limits-and-tenant-quotas) separately.",
    )
    .or("node")
    .live(),
    Key::map(
        "rate_limits.default",
        "The limits of each tenant without an entry in `tenants`.",
    )
    .live(),
    at("rate_limits.default.rate", RATE),
    at("rate_limits.default.burst", BURST),
    at("rate_limits.default.bytes_per_second", BYTES_PER_SECOND),
    at("rate_limits.default.burst_bytes", BURST_BYTES),
    at("rate_limits.default.max_body_bytes", MAX_BODY_BYTES),
    at("rate_limits.default.max_queue", MAX_QUEUE),
    at("rate_limits.default.max_queue_bytes", MAX_QUEUE_BYTES),
    Key::map(
        "rate_limits.tenants",
        "Limits by tenant. An entry replaces all of `default`.",
    )
    .live(),
    at("rate_limits.tenants.*.rate", RATE),
    at("rate_limits.tenants.*.burst", BURST),
    at("rate_limits.tenants.*.bytes_per_second", BYTES_PER_SECOND),
    at("rate_limits.tenants.*.burst_bytes", BURST_BYTES),
    at("rate_limits.tenants.*.max_body_bytes", MAX_BODY_BYTES),
    at("rate_limits.tenants.*.max_queue", MAX_QUEUE),
    at("rate_limits.tenants.*.max_queue_bytes", MAX_QUEUE_BYTES),
    Key::map(
        "rate_limits.sources",
        "Limits by source. The entry `default` applies to each source without its own.",
    )
    .live(),
    at("rate_limits.sources.*.rate", RATE),
    at("rate_limits.sources.*.burst", BURST),
    at("rate_limits.sources.*.bytes_per_second", BYTES_PER_SECOND),
    at("rate_limits.sources.*.burst_bytes", BURST_BYTES),
    Key::map(
        "rate_limits.per_ip",
        "The limits of each client address (IPv6: each /64). Checked before verification.",
    )
    .live(),
    at("rate_limits.per_ip.rate", RATE),
    at("rate_limits.per_ip.burst", BURST),
    at("rate_limits.per_ip.bytes_per_second", BYTES_PER_SECOND),
    at("rate_limits.per_ip.burst_bytes", BURST_BYTES),
    Key::map("rate_limits.node", "The limits of all sources together.").live(),
    at("rate_limits.node.rate", RATE),
    at("rate_limits.node.burst", BURST),
    at("rate_limits.node.bytes_per_second", BYTES_PER_SECOND),
    at("rate_limits.node.burst_bytes", BURST_BYTES),
];

pub(super) fn parse_rate(text: &str) -> Option<f64> {
    let rate = text.replace('_', "").parse().ok()?;
    (0.0001..=1e7).contains(&rate).then_some(rate)
}

/// Writes a whole number without a fraction.
fn write_rate<S: Serializer>(rate: &Option<f64>, to: S) -> Result<S::Ok, S::Error> {
    match *rate {
        Some(rate) if rate.fract() == 0.0 => to.serialize_u64(rate as u64),
        rate => rate.serialize(to),
    }
}

impl RateLimit {
    /// The names of the fields, in the file and in JSON.
    pub const FIELDS: &[&str] = &[
        RATE.path,
        BURST.path,
        BYTES_PER_SECOND.path,
        BURST_BYTES.path,
        MAX_BODY_BYTES.path,
        MAX_QUEUE.path,
        MAX_QUEUE_BYTES.path,
    ];

    /// Validates an override with the ranges of the file. A null field is the same as an absent one.
    pub fn from_json(fields: &Map<String, Value>) -> Result<RateLimit, InvalidLimit> {
        let get = |name: &str| fields.get(name).filter(|value| !value.is_null());
        for key in [
            RATE,
            BURST,
            BYTES_PER_SECOND,
            BURST_BYTES,
            MAX_BODY_BYTES,
            MAX_QUEUE,
            MAX_QUEUE_BYTES,
        ] {
            let Some(value) = get(key.path) else { continue };
            let (has_type, want) = match key.path == RATE.path {
                true => (value.is_number(), key.range()),
                false => (value.is_u64(), format!("an integer, {}", key.range())),
            };
            if !has_type || key.read(&Given::plain(&value.to_string())).is_err() {
                return Err(InvalidLimit::Value(key.path, want));
            }
        }
        for (field, other) in REQUIRED_WITH {
            if get(other).is_some() && get(field).is_none() {
                return Err(InvalidLimit::Missing(field, other));
            }
        }
        let rate = get("rate").and_then(Value::as_f64);
        Ok(RateLimit::new(rate, |name| get(name)?.as_u64()))
    }

    /// The form that is stored and that [`RateLimit::from_json`] reads.
    pub fn to_json(self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }

    fn read(r: &Reader<'_>) -> RateLimit {
        for (field, other) in REQUIRED_WITH {
            if r.has(other) && !r.has(field) && !r.values.faulty(&r.at(field).path) {
                r.fault(field, Fault::Missing(format!(": {other} is set")));
            }
        }
        RateLimit::new(parse_rate(&r.text("rate")), |name| r.int_opt(name))
    }

    fn new(rate: Option<f64>, int: impl Fn(&str) -> Option<u64>) -> RateLimit {
        RateLimit {
            rate,
            burst: int("burst"),
            bytes_per_second: int("bytes_per_second"),
            burst_bytes: int("burst_bytes").or(int("bytes_per_second")),
            max_body_bytes: int("max_body_bytes"),
            max_queue: int("max_queue"),
            max_queue_bytes: int("max_queue_bytes"),
        }
    }
}

impl RateLimitsConfig {
    pub fn read(r: &Reader<'_>) -> RateLimitsConfig {
        let one = |name| r.at(name).present().then(|| RateLimit::read(&r.at(name)));
        let by_name = |map: Reader<'_>| {
            let entry = |name: &String| (name.clone(), RateLimit::read(&map.named(name)));
            map.names().iter().map(entry).collect()
        };
        RateLimitsConfig {
            default: one("default"),
            tenants: by_name(r.at("tenants")),
            sources: by_name(r.at("sources")),
            per_ip: one("per_ip"),
            node: one("node"),
        }
    }
}
