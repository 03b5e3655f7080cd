//! `lifecycle.sinks`: where lifecycle events are delivered. Its items have the keys of a source's sinks.

use std::sync::Arc;

use ankusa_syntax::wildcard;

use super::routing::RoutingConfig;
use super::{DispatchConfig, SourceConfig};
use crate::Config;
use crate::key::{Data, Key, Unit};
use crate::problem::{Fault, Place};
use crate::resolved::Source;
use crate::values::{Found, Reader, Values};

/// The source of every lifecycle event. No other source name can contain a colon.
pub const SOURCE: &str = "ankusa:lifecycle";
/// The tenant of every lifecycle event.
pub const TENANT: &str = "default";

pub const RAISED: &str = "io.ankusa.problem.raised";
pub const CLEARED: &str = "io.ankusa.problem.cleared";
const EVENT_TYPES: [&str; 6] = [
    RAISED,
    CLEARED,
    "io.ankusa.source.created",
    "io.ankusa.source.updated",
    "io.ankusa.source.deleted",
    "io.ankusa.instance.restored",
];

pub(crate) const KEYS: &[Key] = &[
    Key::list("lifecycle.sinks", 0, 8, "The destinations of [lifecycle events](admin-api.md#lifecycle-events). Each has the keys of `sources.<name>.sinks[]`, except `debounce`, `ordered`, `on_dead_letter` and `reply_timeout_ms`. A sink gets [problem notifications](notifications.md) only if its `events` match them.").live(),
    Key::int("lifecycle.problem_delay_ms", 0, 3_600_000, Unit::Millis, "How long a problem must last before a sink is notified, and how long it must be gone before it is cleared.").or("30000").live(),
];

/// The routing keys that a lifecycle sink can have.
const SUPPORTED: [&str; 4] = ["events", "when", "transform", "key_from"];

/// `lifecycle.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct LifecycleConfig {
    /// A source that holds the sinks and receives no requests.
    pub source: SourceConfig,
    pub problem_delay_ms: u64,
}

impl LifecycleConfig {
    pub fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> LifecycleConfig {
        let mut source = SourceConfig {
            tenant: TENANT.into(),
            routing: read_routing(r),
            ..SourceConfig::read_deliveries(r, SOURCE, dispatch, &mut Default::default())
        };
        source.invalid_expressions = r.invalid_expressions();
        LifecycleConfig {
            source,
            problem_delay_ms: r.int("problem_delay_ms"),
        }
    }

    /// `None` if no sink has a filter or a transform.
    pub fn routing(&self) -> Option<&RoutingConfig> {
        self.source.routing.as_deref()
    }

    /// Warns of each pattern in `events` that can never match.
    pub(crate) fn check_patterns(&self, warn: &mut impl FnMut(String, String)) {
        let sinks = self
            .routing()
            .into_iter()
            .flat_map(|routing| &routing.sinks);
        for (index, sink) in sinks.enumerate() {
            for pattern in sink.events.iter() {
                if !EVENT_TYPES
                    .iter()
                    .any(|kind| wildcard::matches(pattern, kind))
                {
                    let text = format!(
                        "{pattern:?} matches no event; the types are {}",
                        EVENT_TYPES.join(", ")
                    );
                    warn(format!("lifecycle.sinks[{index}].events"), text);
                }
            }
        }
    }

    pub fn resolve(&self, node: &Config) -> Source {
        let counts = crate::counts::SourceCounts::new(&self.source);
        Source::new(
            self.source.clone(),
            counts.into(),
            node.egress.clone().into(),
        )
    }
}

/// Reads the sinks as those of a source with `event_type: { json: type }`.
fn read_routing(r: &Reader<'_>) -> Option<Arc<RoutingConfig>> {
    let mut has_keys = false;
    for sink in (0..r.at("sinks").len()).map(|i| r.at("sinks").item(i)) {
        for key in super::routing::SINK_KEYS
            .iter()
            .chain(&[super::reply::KEY])
            .filter(|key| sink.at(key).present())
        {
            match SUPPORTED.contains(key) {
                true => has_keys = true,
                false => sink.fault(
                    key,
                    Fault::Rule("is not supported for lifecycle events".into()),
                ),
            }
        }
    }
    if !has_keys {
        return None;
    }
    let own = r
        .values
        .found
        .iter()
        .filter(|(path, _)| path.starts_with(&r.path));
    let mut values = Values::default();
    values
        .found
        .extend(own.map(|(path, found)| (path.clone(), found.clone())));
    let event_type = Found {
        data: Data::Text("type".into()),
        place: Place::Default,
    };
    values
        .found
        .insert(r.at("event_type.json").path, event_type);
    let routing = RoutingConfig::read(&Reader::new(&values).at(&r.path));
    r.values
        .problems
        .borrow_mut()
        .extend(values.problems.take());
    (r.values.tolerated.borrow_mut()).extend(values.tolerated.take());
    routing
}
