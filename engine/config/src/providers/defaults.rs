//! The defaults that follow from a source's provider, and from a handler that was written for that provider.
//!
//! They are chosen after the values have been parsed, because each depends on what else the source sets. A default
//! never replaces a key that is set, and is left out if it would conflict with one. It therefore causes no error.
//! The body limit also depends on the node; see `fit::bodies`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::deciders::{self, Candidate};

use super::facts::{facts, millis};
use super::{PRESETS, Retries, about, member};
use crate::areas::{reply, sharing, sink_request};
use crate::key::Data;
use crate::values::{Found, Reader, Values};
use crate::{Place, RetryConfig, table};

const MINUTE_MS: u64 = 60_000;
/// Failures are retried for at least this long, even if the provider gives up sooner.
const RETRY_PERIOD_MS_MIN: u64 = 3 * 24 * 60 * MINUTE_MS;
/// More than the attempts that are made before the delay reaches its maximum.
const EARLY_ATTEMPTS: u64 = 16;
/// A slow handler must not be called again while it runs.
const HANDLER_TIMEOUT_MS: u64 = 5 * MINUTE_MS;
/// A twentieth of the provider's timeout, up to this, is left for the network and a proxy.
const REPLY_MARGIN_MS: u64 = 500;
/// Assumed if the provider does not document its timeout.
const PROVIDER_TIMEOUT_MS: u64 = 10_000;
/// The default of `dispatch.attempt_timeout_ms`.
const ATTEMPT_TIMEOUT_MS: u64 = 30_000;

/// What a sink needs to answer the decisions of a provider.
pub struct Decisions {
    /// `reply_timeout_ms`, which is just below the provider's timeout.
    pub wait_ms: u64,
    /// `timeout_ms`, if its usual default would end the attempt first.
    pub attempt_timeout_ms: Option<u64>,
    /// `reply_headers`, separated by commas.
    pub headers: Option<&'static str>,
}

impl Decisions {
    /// `None` if the provider sends no decisions.
    pub fn of(provider: &str) -> Option<Decisions> {
        about(provider, "decisions")?;
        let timeout_ms = (about(provider, "reply_timeout").and_then(millis))
            .or(facts(provider).timeout_ms)
            .unwrap_or(PROVIDER_TIMEOUT_MS);
        let margin_ms = REPLY_MARGIN_MS.min(timeout_ms / 20);
        let wait_ms = (timeout_ms - margin_ms).min(reply::TIMEOUT_MS_MAX);
        Some(Decisions {
            wait_ms,
            attempt_timeout_ms: (wait_ms > ATTEMPT_TIMEOUT_MS).then_some(timeout_ms),
            headers: about(provider, "reply_headers"),
        })
    }
}

/// The keys of `retry` with which a hook is retried for at least as long as the provider would retry it.
pub fn schedule(provider: &str) -> [(&'static str, u64); 3] {
    let retries = facts(provider).retries;
    let period_ms = match retries {
        Retries::For { period_ms } => period_ms.max(RETRY_PERIOD_MS_MIN),
        Retries::Never | Retries::Unknown => RETRY_PERIOD_MS_MIN,
    };
    let (base_ms, max_minutes) = match retries {
        // Such a handler does not expect repeats, so it gets fewer.
        Retries::Never => (10_000, 60),
        _ => (1_000, 10 * period_ms.div_ceil(4 * RETRY_PERIOD_MS_MIN)),
    };
    let max_ms = max_minutes * MINUTE_MS;
    // Jitter can halve each delay.
    let attempts = period_ms / (max_ms / 2) + EARLY_ATTEMPTS;
    [
        ("base_ms", base_ms),
        ("max_ms", max_ms),
        ("max_attempts", attempts),
    ]
}

/// Adds the defaults of every source. `own_keys` names the sources that replace the dedupe key of their preset.
pub(crate) fn supply(values: &mut Values, own_keys: &BTreeSet<String>) {
    let (mut found, mut with_one_query) = (Vec::new(), BTreeSet::new());
    let mut rivals = BTreeMap::new();
    let sources = Reader::new(values).at("sources");
    for name in sources.names() {
        let source = sources.named(name);
        let mut defaults = Defaults {
            provider: source.text("provider"),
            has_wal: source.root().text("wal.type") != "none",
            source,
            found: &mut found,
            with_one_query: &mut with_one_query,
            rivals: &mut rivals,
        };
        defaults.of_source(own_keys.contains(name));
    }
    values.found.extend(found);
    (values.with_one_query, values.rival_deciders) = (with_one_query, rivals);
}

/// Why a key has its default.
#[derive(Clone, Copy)]
enum Cause {
    Provider,
    SignAs,
    Adopted,
}

struct Defaults<'a> {
    source: Reader<'a>,
    /// Empty if the source has none.
    provider: String,
    has_wal: bool,
    found: &'a mut Vec<(String, Found)>,
    with_one_query: &'a mut BTreeSet<String>,
    rivals: &'a mut BTreeMap<String, [String; 2]>,
}

impl<'a> Defaults<'a> {
    /// Gives `key` of `owner` this default, unless it is set.
    fn add(&mut self, owner: &Reader<'_>, key: &str, data: Data, cause: Cause) {
        if owner.has(key) {
            return;
        }
        let place = match cause {
            Cause::Provider => Place::of_provider(&self.provider),
            Cause::SignAs => Place::Implied("sign_as: provider".into()),
            Cause::Adopted => Place::Implied("an adopted handler".into()),
        };
        let path = table::join(&owner.path, key);
        self.found.push((path, Found { data, place }));
    }

    fn about(&self, key: &str) -> Option<&'static str> {
        about(&self.provider, key)
    }

    fn of_source(&mut self, has_own_key: bool) {
        let (source, list) = (self.source.clone(), self.source.at("sinks"));
        let sinks = Vec::from_iter((0..list.len()).map(|i| list.item(i)));
        let forwarded = self.requests();
        let has_preset_key = [&self.provider, "dedupe"]
            .into_iter()
            .try_fold(&*PRESETS, member)
            .is_some_and(|_| !has_own_key && source.has("dedupe"));
        if has_preset_key && self.about("single_use_key").is_none() {
            if crate::dedupe_key::signs_key_without_query(&source) {
                self.with_one_query.insert(source.path.clone());
            } else {
                self.add(&source, "dedupe.per_url", Data::Bool(true), Cause::Provider);
            }
        }
        for sink in &sinks {
            self.of_sink(sink, &forwarded);
        }
        if sinks.iter().any(is_adopted) {
            self.retries();
        }
        let has_reply = self.decisions(&sinks) || sinks.iter().any(|sink| sink.has(reply::KEY));
        self.outages(has_reply);
    }

    /// Keeps the events that the provider would not send again after an outage of Redis or the intake log.
    fn outages(&mut self, has_reply: bool) {
        let (source, facts) = (self.source.clone(), facts(&self.provider));
        let never_retries = facts.retries == Retries::Never;
        if never_retries && source.has("dedupe") {
            let node = Data::Text("node".into());
            self.add(&source, "dedupe.on_fleet_down", node, Cause::Provider);
        }
        // Without a key, each retry would be kept and delivered too.
        let gives_up = never_retries || (facts.retries_briefly() && source.has("dedupe"));
        // After the error response, the handler would act on a request whose reply nobody gets.
        let loses_reply = has_reply && facts.reads_replies;
        let suits_node = facts.is_kept_in_fleet() || !sharing::has_peers(&source.root());
        if gives_up && suits_node && !loses_reply {
            let keep = Data::Text("keep".into());
            self.add(&source, "on_intake_down", keep, Cause::Provider);
        }
    }

    /// Accepts the methods and the paths that the provider uses. Returns the parts of a request that a handler needs.
    fn requests(&mut self) -> Vec<&'static str> {
        let source = self.source.clone();
        let mut parts = Vec::new();
        if let Some(methods) = self.about("methods").filter(|_| !source.has("methods")) {
            let handshakes = source.at("handshakes");
            // Such a handshake answers every request with its method.
            let is_taken = |method: &str| {
                (0..handshakes.len())
                    .map(|i| handshakes.item(i))
                    .filter(|handshake| handshake.texts("when").unwrap_or_default().is_empty())
                    .any(|handshake| handshake.text("method") == method)
            };
            let methods = methods.split(", ");
            let free = methods.filter(|method| *method == "POST" || !is_taken(method));
            self.add(&source, "methods", texts(free), Cause::Provider);
            parts.push("method");
        }
        if self.about("sub_paths").is_some() && !source.has("sub_paths") {
            self.add(&source, "sub_paths", Data::Bool(true), Cause::Provider);
            parts.push("sub_path");
        }
        parts.push("query");
        parts
    }

    fn of_sink(&mut self, sink: &Reader<'_>, forwarded: &[&str]) {
        let is_http = sink.text("type") == "http";
        if sink_request::signs_as_provider(sink) && is_http && self.has_wal {
            self.add(sink, "adopted", Data::Bool(true), Cause::SignAs);
        }
        if !is_adopted(sink) {
            return;
        }
        let parts = forwarded.iter().copied();
        let parts = parts.filter(|part| *part != "method" || !sink.has("method"));
        self.add(sink, "forward", texts(parts), Cause::Adopted);
        if !(is_http && self.has_wal) {
            return;
        }
        if !self.waits_for_every_hook(sink) {
            self.statuses(sink);
        }
        if let Some(rule) = self.about("success_when").filter(|_| reads_responses(sink)) {
            self.add(
                sink,
                "success_when",
                Data::Text(rule.into()),
                Cause::Adopted,
            );
        }
        self.attempt_timeout(sink, HANDLER_TIMEOUT_MS, Cause::Adopted);
    }

    /// Whether all later hooks of the sink wait while one is retried, but not for a dead letter. Retrying an event that the
    /// handler rejects on purpose would then stop the sink for days.
    fn waits_for_every_hook(&self, sink: &Reader<'_>) -> bool {
        sink.boolean("ordered")
            && sink.text("on_dead_letter") != "block"
            && !self.source.has("group_by")
    }

    /// Retries every 4xx that the provider would retry. A single status takes precedence over its class, so the
    /// default of one list must not name a status that the other, written list covers.
    fn statuses(&mut self, sink: &Reader<'_>) {
        let finals = self.about("final");
        let permanent = sink.texts("permanent_statuses");
        let retried = match (finals, &permanent) {
            (Some("4xx"), None) => Some("408, 429"),
            (Some("4xx"), Some(_)) => None,
            (_, Some(own)) if own.iter().any(|status| status.eq_ignore_ascii_case("4xx")) => None,
            _ => Some("4xx"),
        };
        if let Some(retried) = retried {
            let retried = texts(retried.split(", "));
            self.add(sink, "retry_statuses", retried, Cause::Adopted);
        }
        if let Some(finals) = finals.filter(|_| !sink.has("retry_statuses")) {
            let finals = texts(finals.split(", "));
            self.add(sink, "permanent_statuses", finals, Cause::Adopted);
        }
    }

    /// A managed sink must not exceed the node's timeout.
    fn attempt_timeout(&mut self, sink: &Reader<'_>, timeout_ms: u64, cause: Cause) {
        if !sink.values.is_managed && !sink.root().has("dispatch.attempt_timeout_ms") {
            self.add(sink, "timeout_ms", Data::Int(timeout_ms), cause);
        }
    }

    /// The three keys of the schedule only work together.
    fn retries(&mut self) {
        let retry = self.source.at("retry");
        self.add(&retry, "on_duplicate", Data::Bool(true), Cause::Adopted);
        let of_node = retry.root().at("dispatch.retry");
        if RetryConfig::has_schedule(&retry) || RetryConfig::has_schedule(&of_node) {
            return;
        }
        for (key, value) in schedule(&self.provider) {
            self.add(&retry, key, Data::Int(value), Cause::Adopted);
        }
    }

    /// Lets the sinks with `sign_as: provider` answer the provider's decisions. Returns whether any does.
    fn decisions(&mut self, sinks: &[Reader<'a>]) -> bool {
        let is_possible = self.has_wal && !self.source.at("split").present();
        let Some(decisions) = Decisions::of(&self.provider).filter(|_| is_possible) else {
            return false;
        };
        let candidates = Vec::from_iter(sinks.iter().map(candidate));
        if let Some(rivals) = deciders::rivals(&candidates) {
            let name = |at: usize| {
                sinks[at]
                    .text_opt("name")
                    .unwrap_or_else(|| sinks[at].text("type"))
            };
            self.rivals
                .insert(self.source.path.clone(), rivals.map(name));
        }
        let deciding = deciders::deciding(&candidates).into_iter();
        let (deciding, cause) = (Vec::from_iter(deciding.map(|at| &sinks[at])), Cause::SignAs);
        for sink in &deciding {
            self.add(sink, "decisions", Data::Text("provider".into()), cause);
            self.add(sink, reply::KEY, Data::Int(decisions.wait_ms), cause);
            if let Some(names) = decisions.headers {
                self.add(sink, "reply_headers", texts(names.split(", ")), cause);
            }
            if let Some(timeout_ms) = decisions.attempt_timeout_ms.filter(|_| !is_adopted(sink)) {
                self.attempt_timeout(sink, timeout_ms, cause);
            }
        }
        !deciding.is_empty()
    }
}

/// Whether the sink is a handler that was written for the provider.
fn is_adopted(sink: &Reader<'_>) -> bool {
    match sink.has("adopted") {
        true => sink.boolean("adopted"),
        false => sink_request::signs_as_provider(sink),
    }
}

fn reads_responses(sink: &Reader<'_>) -> bool {
    sink.int("max_response_bytes") > 0
}

fn candidate(sink: &Reader<'_>) -> Candidate {
    Candidate::of(|key| match key {
        "debounce" => sink.at(key).present().then(String::new),
        "events" => sink
            .texts(key)
            .filter(|_| sink.has(key))
            .map(|types| types.join(",")),
        "max_response_bytes" | reply::KEY => sink.int_opt(key).map(|number| number.to_string()),
        _ => sink.text_opt(key),
    })
}

fn texts<'t>(items: impl Iterator<Item = &'t str>) -> Data {
    Data::Texts(items.map(String::from).collect())
}
