//! The filters of a search that depend on the content of a request.
//!
//! The history has the key, the event type, the group and the batch of most hooks. What it lacks is read
//! from the request, with the current settings of the source.
//!
//! A *trace* is what is known about a hook so far. A *whole batch* is a request with several events that was stored
//! without being split. If a filter cannot be evaluated, the hook is [`Undecided`], and the search reports it.
//! Evaluating a filter can take long, so it does not run on a core.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use ankusa_config::Config;
use ankusa_config::routing::RoutingConfig;
use ankusa_jobs::replay::job::Selection;
use ankusa_jobs::scan::by_key::has_part;
use ankusa_ring::lock;
use ankusa_routing::dedupe::KeyPlan;
use ankusa_routing::{Condition, Request, RoutingError, never_yield};
use ankusa_syntax::wildcard::matches as matches_event_type;
use ankusa_syntax::{BATCH_ID, Lookup};
use ankusa_wal::Envelope;
use futures_lite::future::block_on;

use super::trace::{Trace, lossy};

/// Why it is not known whether a hook matches.
#[derive(Debug, thiserror::Error)]
pub enum Undecided {
    #[error(
        "its request is not kept, or cannot be read. Only the archive keeps delivered requests"
    )]
    NoRequest,
    #[error("it is a batch that is stored whole, and some of its events may match")]
    WholeBatch,
    #[error(
        "its key, type, group or field is not in the history, and its source is not configured. Select a source, or use `where`"
    )]
    UnknownSource,
    #[error(
        "it has no recorded outcome. Select it by the state `unknown`, without filters on deliveries"
    )]
    NoOutcome,
    #[error(transparent)]
    Condition(#[from] RoutingError),
}

/// Whether a hook matches.
pub(super) type Verdict = Result<bool, Undecided>;

pub(super) struct ContentFilter {
    pub(super) selection: Arc<Selection>,
    pub(super) conditions: Arc<[Condition]>,
    /// A dedupe key, or a part of one.
    pub(super) key: Option<String>,
    pub(super) config: Arc<Config>,
    /// How the dedupe key of each source is extracted, cached by `tenant/source`.
    pub(super) key_plans: Mutex<HashMap<String, Option<Arc<KeyPlan>>>>,
}

/// The longest piece of a value that neither a composite key nor a JSON encoder escapes.
fn plain_text(value: &str) -> &str {
    let pieces = value.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c));
    pieces.max_by_key(|piece| piece.len()).unwrap_or_default()
}

/// What a request says about its hook.
fn describe(hook: &Envelope<'_>, settings: Option<&RoutingConfig>) -> Trace {
    let batch = hook.headers().find(|(name, _)| *name == BATCH_ID);
    let mut trace = Trace {
        tenant: lossy(hook.tenant),
        source: lossy(hook.source),
        size: Some(hook.body.len() as u64),
        key: hook.dedupe_key.and_then(lossy),
        batch: batch.and_then(|(_, id)| lossy(id)),
        decided_by: ankusa_delivery::reply::deciding_sink(hook).and_then(lossy),
        ..Trace::new(hook.id)
    };
    if let Some(settings) = settings {
        let mut reading = ankusa_routing::Reading::new(settings, Request::stored(hook));
        let event = block_on(reading.event_type(never_yield));
        let group = block_on(reading.group(never_yield));
        trace.event_type = event
            .ok()
            .and_then(|event| lossy(event.as_str().as_bytes()));
        trace.group = group
            .ok()
            .and_then(|group| lossy(group.as_str().as_bytes()));
    }
    trace
}

/// Whether one of the fields with this name has the value.
fn has_value(settings: &RoutingConfig, hook: &Envelope<'_>, name: &str, value: &str) -> Verdict {
    let mut verdict = Ok(false);
    for own in ankusa_routing::Reading::new(settings, Request::stored(hook)).field_values(name) {
        match own {
            Ok(own) if own.as_str() == value => return Ok(true),
            Ok(_) => {}
            Err(error) => verdict = Err(error.into()),
        }
    }
    verdict
}

impl ContentFilter {
    pub(super) fn is_set(&self) -> bool {
        let s = &self.selection;
        [&s.event_type, &s.group, &s.batch, &self.key]
            .iter()
            .any(|filter| filter.is_some())
            || s.field.is_some()
            || s.reads_requests()
    }

    /// A piece of the `key` filter that appears unescaped in every line or body with that key.
    pub(super) fn key_text(&self) -> Option<&str> {
        self.key.as_deref().map(plain_text)
    }

    fn settings(&self, trace: &Trace) -> Option<Arc<RoutingConfig>> {
        self.config
            .routing_of(trace.tenant().as_bytes(), trace.source().as_bytes())
    }

    fn is_configured(&self, trace: &Trace) -> bool {
        self.config.has_source(trace.tenant(), trace.source())
    }

    fn key_plan(&self, trace: &Trace) -> Option<Arc<KeyPlan>> {
        let build = || {
            let source = self.config.source(trace.tenant(), trace.source())?;
            KeyPlan::build(&source.dedupe.as_ref()?.key)
                .ok()
                .map(Arc::new)
        };
        lock(&self.key_plans)
            .entry(format!("{}/{}", trace.tenant(), trace.source()))
            .or_insert_with(build)
            .clone()
    }

    /// Whether the trace matches the filters by type, group, key, batch and field, in that order. A result is `None` if
    /// the trace lacks a value that the request may have.
    fn compare(&self, trace: &Trace) -> [Option<bool>; 5] {
        let has = |setting: fn(&RoutingConfig) -> bool| {
            self.settings(trace).is_some_and(|own| setting(&own))
        };
        // The history has none of these values for a quarantined hook, whatever the settings were.
        let is_unknown =
            || trace.sinks.is_none() && !trace.is_archived && !self.is_configured(trace);
        let compare = |wanted: &Option<String>,
                       own: &Option<String>,
                       matches: fn(&str, &str) -> bool,
                       may_have: &dyn Fn() -> bool| match (wanted, own) {
            (None, _) => Some(true),
            (Some(wanted), Some(own)) => Some(matches(wanted, own)),
            (Some(_), None) => (trace.refused.is_some() || !may_have()).then_some(false),
        };
        let has_type = |patterns: &str, own: &str| {
            patterns
                .split(',')
                .any(|pattern| matches_event_type(pattern.trim(), own))
        };
        let has_key = |key: &str, own: &str| has_part(own.as_bytes(), key.as_bytes());
        let (s, splits) = (&self.selection, || has(|own| own.split.is_some()));
        let key = compare(&self.key, &trace.key, has_key, &|| {
            self.key_plan(trace).is_some() || is_unknown()
        });
        // With `keep_envelope` or `lines`, the paths of the type and the key read only the first event of a whole batch.
        let is_of_all_events = |wanted: &Option<String>| {
            wanted.is_none()
                || trace.batch.is_some()
                || !has(|own| {
                    own.split
                        .as_ref()
                        .is_some_and(|split| split.keeps_envelope || split.is_by_lines())
                })
        };
        [
            compare(&s.event_type, &trace.event_type, has_type, &|| {
                has(|own| !own.event_type.is_empty()) || is_unknown()
            })
            .filter(|_| is_of_all_events(&s.event_type)),
            compare(&s.group, &trace.group, |a, b| a == b, &|| {
                has(|own| own.group_by.is_some()) || is_unknown()
            }),
            // A whole batch has a key of its own, which differs from the keys of its events. If that key does not
            // match, the result is therefore unknown, because one of the events may still match.
            key.filter(|matches| *matches || trace.batch.is_some() || !splits())
                .filter(|_| is_of_all_events(&self.key)),
            compare(&s.batch, &trace.batch, |a, b| a == b, &splits),
            s.field.as_ref().map_or(Some(true), |(name, _)| {
                let has_field = self
                    .settings(trace)
                    .is_some_and(|own| own.fields_named(name).next().is_some());
                let may_have = has_field || !self.is_configured(trace);
                (trace.refused.is_some() || !may_have).then_some(false)
            }),
        ]
    }

    /// Whether a hook matches, or `None` if that depends on its request.
    pub(super) fn by_history(&self, trace: &Trace) -> Option<bool> {
        match self.compare(trace) {
            results if results.contains(&Some(false)) => Some(false),
            results if results.contains(&None) || self.selection.reads_requests() => None,
            _ => Some(true),
        }
    }

    /// Completes a trace from the request, and decides whether the hook matches.
    pub(super) fn by_request(&self, trace: &mut Trace, envelope: &[u8]) -> Verdict {
        let hook = Envelope::parse(envelope).map_err(|_| Undecided::NoRequest)?;
        let settings = self.config.routing_of(hook.tenant, hook.source);
        trace.merge(describe(&hook, settings.as_deref()));
        // A quarantined or flagged hook is stored without its key.
        if self.key.is_some()
            && trace.key.is_none()
            && let Some(plan) = self.key_plan(trace)
        {
            let header = |name: &str| Lookup::of(name, hook.headers());
            let key = block_on(plan.extract(header, hook.body, never_yield));
            trace.key = key.ok().and_then(|key| lossy(key.as_bytes()));
        }
        let is_whole_batch =
            trace.batch.is_none() && settings.as_ref().is_some_and(|own| own.split.is_some());
        let [event_type, group, key, batch, mut field] = self.compare(trace);
        let s = &self.selection;
        let lacks_member = (s.event_type.is_some() && trace.event_type.is_none())
            || (s.group.is_some() && trace.group.is_none())
            || field.is_none()
            || (key.is_none()
                && self
                    .key_text()
                    .is_some_and(|text| String::from_utf8_lossy(envelope).contains(text)));
        if lacks_member && !self.is_configured(trace) {
            return Err(Undecided::UnknownSource);
        }
        let is_in_body =
            |text: &str| !str::from_utf8(hook.body).is_ok_and(|body| !body.contains(text));
        if let Some(((name, value), settings)) =
            self.selection.field.as_ref().zip(settings.as_ref())
            && field.is_none()
        {
            field = match is_whole_batch {
                // Only the value of a plain path appears in the body as it is.
                true => (settings.fields_named(name).all(|rule| rule.path.is_some())
                    && !is_in_body(plain_text(value)))
                .then_some(false),
                false => Some(has_value(settings, &hook, name, value)?),
            };
        }
        let mut may_match = event_type.unwrap_or(is_whole_batch)
            && group.unwrap_or(is_whole_batch)
            && key.unwrap_or_else(|| is_whole_batch && self.key_text().is_some_and(is_in_body))
            && field != Some(false)
            && batch == Some(true);
        for condition in self.conditions.iter() {
            may_match = may_match
                && condition.selects(settings.as_deref(), &hook, trace.event_type.as_deref())?;
        }
        match may_match && [event_type, group, key, field].contains(&None) {
            true => Err(Undecided::WholeBatch),
            false => Ok(may_match),
        }
    }
}
