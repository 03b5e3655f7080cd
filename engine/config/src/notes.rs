//! Advice about a valid configuration that does not fail `check-config --strict`.
//!
//! A file that passes the strict check of one release must pass that of the next, so new advice is a note.
//! Apart from that check, notes are reported like warnings. They never contain a secret.

use super::providers::{Retries, facts};
use super::resolved::Source;
use super::values::Values;
use super::{Config, DedupeScope, Env, IntakeType, Loaded, SinkKind, Warning};

/// Collects the notes that depend only on the configuration. `check-config` adds those about the host.
pub(super) fn notes(
    config: &Config,
    sources: &[Source],
    values: &Values,
    env: &Env,
) -> Vec<Warning> {
    let mut out = values.notes.clone();
    let mut note = |path: String, text: String| {
        let place = values.place(&path);
        out.push(Warning { path, place, text });
    };
    config.lifecycle.check_patterns(&mut note);
    if (config.intake.as_ref()).is_some_and(|intake| intake.kind == IntakeType::Kafka)
        && !values.present("intake.kafka.compression")
    {
        note(
            "intake.kafka.compression".into(),
            "is not set, so the node's partition takes fewer hooks and more space than it could; set it to lz4, or to none if a reader of the topic lacks that codec".into(),
        );
    }
    if config.archive.evict_delivered && config.history_max_disk_bytes() == 0 {
        note(
            "archive.evict_delivered".into(),
            "has no effect without the history on disk, which shows what was delivered".into(),
        );
    }
    for source in sources {
        // A source without a preset lacks its default.
        let on_fleet_down = format!("sources.{}.dedupe.on_fleet_down", source.name);
        if config.dedupe.scope == DedupeScope::Fleet
            && facts(&source.as_written().sender).retries == Retries::Never
            && source.dedupe.is_some()
            && !values.present(&on_fleet_down)
        {
            note(
                on_fleet_down,
                "refuses hooks while Redis is down, and this provider does not retry; set it to node".into(),
            );
        }
        // GitHub has a warning.
        if let Some(text) = config.body_shortfall(source.as_written())
            && source.as_written().sender != "github"
        {
            note(format!("sources.{}", source.name), text);
        }
        sink_notes(config, source, env, &mut note);
    }
    out
}

/// Precedes every advice and prompt to change a source's secret.
pub const SECOND_SENDER: &str = "A provider's test mode or a second sender needs its own source: with its secret in this one, its events would pass as live ones.";

pub const SEVERAL_SECRETS: &str = "has several secrets, and each gains the trust of the others: a hook that was verified with one is signed with another. List several only during a rotation, and give a provider's test mode its own source";

fn sink_notes(config: &Config, source: &Source, env: &Env, note: &mut impl FnMut(String, String)) {
    let name = &source.name;
    let has_peers = config.sharing.is_shared || config.intake.is_some();
    let splits_cloud_events = source.as_written().sender == "azure_event_grid"
        && source.routing().is_some_and(|own| own.split.is_some());
    for (i, sink) in source.sinks().enumerate() {
        let routing = sink.routing.map(|(routing, index)| &routing.sinks[index]);
        // No setting shows what the balancer does. `status` reports a source that does reach several nodes.
        if routing.is_some_and(|routing| routing.sequence.is_ordered) && config.sharing.is_shared {
            note(
                format!("sources.{name}.sinks[{i}].ordered"),
                "holds only within each node; make the load balancer send this source to one node"
                    .into(),
            );
        }
        if routing.is_some_and(|routing| routing.sequence.debounce.is_some())
            && source.dedupe.is_some()
            && config.dedupe.scope == DedupeScope::Node
            && has_peers
        {
            note(format!("sources.{name}.sinks[{i}].debounce"), "can hide an event if several nodes receive this source: the retry of a hook that another node has delivered supersedes newer hooks, and the consumer skips its known idempotency key; set dedupe.scope to fleet, or send this source to one node".into());
        }
        if (sink.config.request.as_ref()).is_some_and(|rules| rules.repeats_source_secret) {
            note(format!("sources.{name}.sinks[{i}].secret"), "repeats a secret of the source, but does not follow its rotation; remove it, and the sink signs with the source's secrets".into());
        }
        if (sink.config.request.as_ref()).is_some_and(|rules| {
            rules
                .provider_keys
                .as_ref()
                .is_some_and(|keys| keys.len() > 1)
        }) {
            note(
                format!("sources.{name}.sinks[{i}].sign_as"),
                SEVERAL_SECRETS.into(),
            );
        }
        if let SinkKind::Http(http) = &sink.config.kind
            && splits_cloud_events
            && routing.is_none_or(|routing| routing.transform.is_none())
            && !http
                .headers
                .iter()
                .any(|(name, _)| name.eq_ignore_ascii_case("content-type"))
        {
            note(format!("sources.{name}.sinks[{i}].url"), "receives CloudEvents with a content type such as application/cloudevents+json, which a parser like express.json() ignores; if the handler needs it, set headers: { content-type: application/json } in the sink".into());
        }
        let Some(broker) = sink.config.broker() else {
            continue;
        };
        if broker.kind.inbox(&broker.destination).is_some()
            && let Some(ttl @ ..86_400) = source.dedupe.as_ref().map(|dedupe| dedupe.ttl_seconds)
        {
            note(
                format!("sources.{name}.dedupe.ttl_seconds"),
                format!(
                    "does not apply to the table {}: a hook that repeats a key after {ttl} s adds no row while the first row exists",
                    broker.destination
                ),
            );
        }
        if broker.kind.name() == "postgres" && env.get("PGSSLMODE").is_some() {
            note(
                format!("sources.{name}.sinks[{i}].url"),
                "PGSSLMODE is ignored; only sslmode in this URL applies".into(),
            );
        }
        if let names @ [_, ..] = broker.kind.ignored_parameters() {
            note(
                format!("sources.{name}.sinks[{i}].url"),
                format!("these parameters are ignored: {}", names.join(", ")),
            );
        }
    }
}

impl Loaded {
    pub fn note_lines(&self) -> Vec<String> {
        self.lines(&self.notes)
    }

    /// The lines of the warnings and then of the notes.
    pub fn advice_lines(&self) -> Vec<String> {
        [self.warning_lines(), self.note_lines()].concat()
    }
}
