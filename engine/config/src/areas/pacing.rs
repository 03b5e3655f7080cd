//! `pacing`, `rate`, `burst` and `concurrency` of a sink.

use super::rate_limits::{PER_SECOND, parse_rate};
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;

pub(crate) const KEYS: &[Key] = &[
    Key::boolean("sources.*.sinks.#.pacing", "Whether the node [slows down](../guides/retries.md#adaptive-pacing) while an HTTP consumer or a broker is overloaded. `rate` and `concurrency` also apply with `off`.").or("true").live(),
    Key::text("sources.*.sinks.#.rate", &PER_SECOND, "Maximum attempts per second, over all cores, including retries and replays.").live(),
    Key::int("sources.*.sinks.#.burst", 1, 1_000_000, Unit::Of("attempts"), "Attempts that may start at once after an idle period. Requires `rate`.").or_computed("1").live(),
    Key::int("sources.*.sinks.#.concurrency", 1, 100_000, Unit::Of("attempts"), "Maximum concurrent attempts, unconfirmed messages or leases, over all cores. The default is also 1024 for PostgreSQL, RabbitMQ and Redis, 120,000 for pull, and 64 for SQS and Pub/Sub.").or_computed("dispatch.concurrency; 1024 for Kafka and JetStream").with_auto().live(),
];

/// The limits on the deliveries to one sink.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SinkPacing {
    /// Whether the pace follows the consumer's responses.
    pub is_adaptive: bool,
    /// Attempts per second, and the burst.
    pub rate: Option<(f64, u32)>,
    /// `None` if the default of the sink's type applies.
    pub concurrency: Option<u32>,
    /// The concurrency starts at that default, and follows the response time.
    pub is_auto: bool,
}

impl SinkPacing {
    pub fn read(r: &Reader<'_>) -> SinkPacing {
        if r.has("burst") && !r.has("rate") && !r.values.faulty(&r.at("rate").path) {
            r.fault("burst", Fault::Rule("requires rate".into()));
        }
        let is_local = crate::sink_types::is_local(&r.text("type"));
        let rate = r.text_opt("rate").and_then(|text| parse_rate(&text));
        let is_auto = r.is_auto("concurrency");
        if is_auto && is_local {
            r.fault(
                "concurrency",
                Fault::Rule("auto is not available for file, log and pull sinks".into()),
            );
        }
        SinkPacing {
            is_auto,
            is_adaptive: !is_local && r.boolean("pacing"),
            rate: rate.map(|rate| (rate, r.int_or("burst", || 1) as u32)),
            concurrency: (r.has("concurrency") && !is_auto).then(|| r.small("concurrency")),
        }
    }
}
