//! `reply_timeout_ms`, `reply_headers` and `decisions`: the sinks whose response is returned to the provider.

use std::sync::Arc;

use ankusa_syntax::expression::{Expression, Variable};
use ankusa_syntax::field_scan::FieldSet;
use http::HeaderName;

use super::scheme::forbid;
use crate::providers;
use crate::text::{Rule, rule};
use crate::values::Reader;

pub(crate) const KEY: &str = "reply_timeout_ms";
/// The value of `decisions` that turns its default off.
pub(crate) const NO_DECISIONS: &str = "none";
pub(crate) const TIMEOUT_MS_MAX: u64 = 60_000;
const HEADERS_MAX: usize = 16;

/// The sink may belong to a tenant, so it must not change how a client treats the node's origin.
pub(super) static HEADER: Rule = rule("a response header", "", |name| {
    const RESERVED: [&str; 8] = [
        "access-control-",
        "alt-svc",
        "cache-control",
        "clear-site-data",
        "content-",
        "strict-transport-security",
        "x-accel-",
        "x-content-type-options",
    ];
    (super::endpoint::RESPONSE_HEADER.check)(name)?;
    let name = name.to_ascii_lowercase();
    match RESERVED.iter().any(|start| name.starts_with(start)) {
        true => Err("it controls browsers or proxies"),
        false => Ok(()),
    }
});

#[derive(Debug, PartialEq)]
pub struct ReplyRule {
    /// The position of the sink in its source.
    pub sink_index: usize,
    pub sink_name: String,
    pub timeout_ms: u64,
    pub headers: Vec<HeaderName>,
    pub decisions: Option<DecisionRule>,
    /// `decisions` is a default, so a request that the sink's filter leaves out is answered by the next sink, or else by
    /// the node itself.
    pub yields_to_filter: bool,
    /// Whether requests other than decisions wait too.
    pub replies_to_events: bool,
    pub awaited: Option<AwaitedEvent>,
}

/// The event for whose response a person waits. The response follows the first attempt, but is the node's own.
#[derive(Debug, PartialEq)]
pub struct AwaitedEvent {
    pub event_type: &'static str,
    pub rule: DecisionRule,
}

impl AwaitedEvent {
    fn of(provider: &str) -> Option<AwaitedEvent> {
        let event_type = providers::about(provider, "awaited")?;
        let expression = Expression::compile(&format!("body.type == {event_type:?}")).ok()?;
        let fields = FieldSet::new(expression.body_paths());
        Some(AwaitedEvent {
            event_type,
            rule: DecisionRule { expression, fields },
        })
    }
}

#[derive(Debug, PartialEq)]
pub struct DecisionRule {
    pub expression: Expression,
    pub fields: FieldSet,
}

impl DecisionRule {
    fn read(sink: &Reader<'_>, provider: &str) -> Option<DecisionRule> {
        let refuse = |is_wrong, why: &str| forbid(sink, "decisions", is_wrong, why);
        let mut text = sink.text_opt("decisions").filter(|_| has_decisions(sink))?;
        if text == "provider" {
            let known = providers::about(provider, "decisions_when");
            refuse(
                known.is_none(),
                "provider needs a preset that has decisions; write an expression instead",
            );
            text = known?.into();
        }
        let compiled = sink.expression("decisions", &text, Expression::compile);
        let expression = compiled
            .map_err(|error| refuse(true, &error.to_string()))
            .ok()?;
        refuse(
            expression.reads(Variable::Event),
            "cannot read event; name the field or header of the type",
        );
        let fields = FieldSet::new(expression.body_paths());
        Some(DecisionRule { expression, fields })
    }
}

pub(crate) fn has_decisions(sink: &Reader<'_>) -> bool {
    sink.text_opt("decisions")
        .is_some_and(|text| text != NO_DECISIONS)
}

/// Whether the sink asks for the replies to all requests: it sets `reply_timeout_ms`, and selects no decisions itself.
pub(super) fn asks_for_all(sink: &Reader<'_>) -> bool {
    sink.is_chosen(KEY) && !(has_decisions(sink) && sink.is_chosen("decisions"))
}

impl ReplyRule {
    /// The rules of a source, in the order in which its sinks are asked. A request gets the answer of the first one that
    /// receives it. All rules select the same decisions.
    pub fn read_all(source: &Reader<'_>) -> Vec<Arc<ReplyRule>> {
        let sinks = source.at("sinks");
        let mut rules = Vec::new();
        let mut has_chosen = false;
        for sink_index in 0..sinks.len() {
            let sink = sinks.item(sink_index);
            let Some(timeout_ms) = sink.int_opt(KEY) else {
                continue;
            };
            let is_chosen = sink.is_chosen(KEY);
            forbid(
                &sink,
                KEY,
                is_chosen && has_chosen,
                "is already set on another sink; only one sink of a source can set it",
            );
            has_chosen |= is_chosen;
            forbid(
                &sink,
                KEY,
                source.at("split").present(),
                "cannot be combined with split, which makes several deliveries of one request",
            );
            let provider = source.text("provider");
            let headers = sink.texts("reply_headers").unwrap_or_default();
            forbid(
                &sink,
                "reply_headers",
                headers.len() > HEADERS_MAX,
                "has more than 16 entries",
            );
            let rule = Arc::new(ReplyRule {
                sink_index,
                sink_name: sink.text_opt("name").unwrap_or_else(|| sink.text("type")),
                timeout_ms,
                headers: headers
                    .iter()
                    .filter_map(|name| name.parse().ok())
                    .collect(),
                decisions: DecisionRule::read(&sink, &provider),
                awaited: AwaitedEvent::of(&provider),
                yields_to_filter: sink.is_implied("decisions"),
                replies_to_events: asks_for_all(&sink) || providers::facts(&provider).reads_replies,
            });
            rules.insert(if is_chosen { 0 } else { rules.len() }, rule);
        }
        rules
    }
}
