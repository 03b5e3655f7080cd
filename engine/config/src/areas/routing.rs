//! A source's `event_type`, and the `events`, `when`, `transform` and `key_from` of its sinks.
//!
//! Expressions are compiled here, so `check-config` and the admin API report an invalid one.

use std::sync::Arc;

use ankusa_syntax::expression::{Expression, Variable};
use ankusa_syntax::field_scan::FieldSet;
use ankusa_syntax::{may_never_go, split_path};

use super::grouping::{GroupBy, SequenceRules};
use super::split::Split;
use crate::key::Key;
use crate::problem::Fault;
use crate::text::{self, Rule, rule};
use crate::values::Reader;
use crate::{Config, providers};

/// The longest event type, and the longest pattern.
pub const EVENT_TYPE_BYTES_MAX: usize = 200;
const PATTERNS_MAX: usize = 512;

/// The keys of a sink that this file reads.
pub(crate) const SINK_KEYS: [&str; 7] = [
    "events",
    "when",
    "transform",
    "key_from",
    "debounce",
    "ordered",
    "on_dead_letter",
];

/// A value with this rule is not expanded.
pub(crate) static EXPRESSION: Rule = rule("a Jinja expression, as a string", "", |_| Ok(()));

static PATTERN: Rule = rule(
    "an event type of at most 200 bytes, in which * is any text",
    "",
    |text| is_event_type(text).then_some(()).ok_or(""),
);

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::map_or("sources.*.event_type", "preset", "Where the [event type](../guides/routing.md#event-types) is found: one of `preset`, `header`, `json`, `form` and `parts`.").live(),
    Key::word_from("sources.*.event_type.preset", || &providers::EVENT_TYPE_NAMES, "Where this provider puts it. `none` reads no type.").live(),
    Key::text("sources.*.event_type.header", &text::HEADER, "The header that holds the type.").live(),
    Key::text("sources.*.event_type.json", &text::JSON_PATH, "The path of the type in the JSON body.").live(),
    Key::text("sources.*.event_type.form", &text::ANY, "The field of a URL-encoded form body that holds the type.").live(),
    Key::list("sources.*.event_type.parts", 1, 8, "Values that form the type, joined with dots. Parts after the first are left out if the request lacks them.").live(),
    Key::text("sources.*.event_type.parts.#.header", &text::HEADER, "The header that holds this part.").live(),
    Key::text("sources.*.event_type.parts.#.json", &text::JSON_PATH, "The path of this part in the JSON body.").live(),
    Key::text("sources.*.event_type.parts.#.form", &text::ANY, "The form field that holds this part.").live(),
    Key::word("sources.*.on_no_match", &["archive", "discard"], "`archive`: `events`, `when` and `debounce` require the archive, so that [skipped hooks](../guides/routing.md#skipped-hooks) can be replayed. `discard`: they do not; without an archive, a skipped hook is lost.").or("archive").live(),
    Key::texts("sources.*.sinks.#.events", &PATTERN, "The [event types](../guides/routing.md#select-by-event-type) that the sink receives, such as `invoice.*`. If absent: all.").live(),
    Key::text("sources.*.sinks.#.when", &EXPRESSION, "An [expression](expressions.md) that must be true for the sink to receive a hook.").live(),
    Key::text("sources.*.sinks.#.transform", &EXPRESSION, "An [expression](expressions.md) that builds the body. A string is sent as text, anything else as JSON.").live(),
    Key::text("sources.*.sinks.#.key_from", &EXPRESSION, "An [expression](expressions.md) for the [message key](../guides/routing.md#message-keys), such as `body.order.id`.").types(crate::sink_types::types_with!("key_from")).live(),
];

/// Whether `text` can be an event type. It must fit in a header.
pub fn is_event_type(text: &str) -> bool {
    (1..=EVENT_TYPE_BYTES_MAX).contains(&text.len())
        && (ankusa_syntax::is_plain_json(text.as_bytes()) || !text.contains(char::is_control))
}

/// The settings of one source. All cores share one value.
#[derive(Debug, PartialEq)]
pub struct RoutingConfig {
    /// Empty if the source has no event type.
    pub event_type: Vec<TypePart>,
    /// One entry per sink of the source, in the same order.
    pub sinks: Vec<SinkRouting>,
    /// The fields of the body that the event type, any `when`, `group_by` or `index` reads.
    pub fields: FieldSet,
    pub split: Option<Split>,
    pub group_by: Option<GroupBy>,
    /// The names and expressions of `index`.
    pub(crate) indexed_fields: Vec<(String, GroupBy)>,
    /// `on_no_match: discard`.
    discards: bool,
}

/// Where an event type, or a part of one, is found.
#[derive(Debug, PartialEq)]
pub enum TypePart {
    Header(String),
    Json(Vec<String>, FieldSet),
    Form(String),
}

/// The settings of one sink.
#[derive(Debug, PartialEq)]
pub struct SinkRouting {
    pub name: String,
    /// Empty if the sink takes every type.
    pub events: Vec<String>,
    pub when: Option<Expression>,
    pub transform: Option<Expression>,
    pub key_from: Option<Expression>,
    /// The fields of the body that `transform` and `key_from` read.
    pub delivery_fields: FieldSet,
    pub sequence: SequenceRules,
}

impl RoutingConfig {
    /// Returns `None` if the source has none of these settings.
    pub fn read(source: &Reader<'_>) -> Option<Arc<RoutingConfig>> {
        let (from, list) = (source.at("event_type"), source.at("sinks"));
        let event_type = read_event_type(&from);
        let has_keys = |i| SINK_KEYS.iter().any(|key| list.item(i).at(key).present());
        let (split, has_groups) = (Split::read(source), source.has("group_by"));
        if event_type.is_empty()
            && split.is_none()
            && !has_groups
            && !source.has("index")
            && !(0..list.len()).any(has_keys)
        {
            return None;
        }
        let has_type = !event_type.is_empty() || source.values.faulty(&from.path);
        let sinks = (0..list.len()).map(|i| SinkRouting::read(&list.item(i), has_type, has_groups));
        let sinks: Vec<SinkRouting> = sinks.collect();
        let group_by = GroupBy::read(source, "group_by", has_type);
        let indexed_fields = super::grouping::read_indexed_fields(source, has_type);
        let rules = indexed_fields.iter().map(|(_, rule)| rule).chain(&group_by);
        let conditions = sinks.iter().flat_map(|sink| &sink.when);
        let expressions = conditions.chain(rules.map(|rule| &rule.expression));
        let of_type = event_type.iter().filter_map(|part| match part {
            TypePart::Json(path, _) => Some(&path[..]),
            _ => None,
        });
        Some(Arc::new(RoutingConfig {
            fields: FieldSet::new(expressions.flat_map(Expression::body_paths).chain(of_type)),
            event_type,
            sinks,
            split,
            group_by,
            indexed_fields,
            discards: source.text("on_no_match") == "discard",
        }))
    }

    /// The indexed field with this name, or all for `*`.
    pub fn fields_named(&self, name: &str) -> impl Iterator<Item = &GroupBy> {
        let fields = self.indexed_fields.iter();
        fields
            .filter(move |(own, _)| name == "*" || own == name)
            .map(|(_, rule)| rule)
    }

    /// The key, within the source, of a filter that could lose hooks unless the archive is enabled.
    pub fn key_that_needs_archive(&self) -> Option<String> {
        let skips = |sink: &SinkRouting| sink.has_filter() || sink.sequence.debounce.is_some();
        let index = self.sinks.iter().position(skips)?;
        let key = match self.sinks[index].events.is_empty() {
            true if self.sinks[index].when.is_none() => "debounce",
            true => "when",
            false => "events",
        };
        (!self.discards).then(|| format!("sinks[{index}].{key}"))
    }

    /// The rules of a sink. `debounce` is ignored if a superseded hook would be lost.
    pub fn sequence(&self, sink: &[u8], has_archive: bool) -> Option<SequenceRules> {
        let mut rules = self
            .sinks
            .iter()
            .find(|own| own.name.as_bytes() == sink)?
            .sequence;
        rules.debounce.take_if(|_| !self.may_drop(has_archive));
        Some(rules)
    }

    /// Whether any sink has `events` or `when`.
    pub fn has_filters(&self) -> bool {
        self.sinks.iter().any(SinkRouting::has_filter)
    }

    /// Whether a hook may end without a delivery. The archive may have been disabled since a managed source was stored.
    pub fn may_drop(&self, has_archive: bool) -> bool {
        has_archive || self.discards
    }
}

/// The reason that goes with [`RoutingConfig::key_that_needs_archive`].
pub(crate) const NEEDS_ARCHIVE: &str = "needs the archive, from which skipped hooks can be replayed if the filter is wrong; \
    set archive.store, or accept their loss with on_no_match: discard in the source";

impl SinkRouting {
    fn read(r: &Reader<'_>, has_type: bool, has_groups: bool) -> SinkRouting {
        let fault = |key, why: String| r.fault(key, Fault::Rule(why));
        let require_type = |key| {
            if !has_type {
                let example = "event_type: stripe or event_type: { json: type }";
                fault(
                    key,
                    format!("needs an event type; add {example} to the source"),
                );
            }
        };
        let events = r.texts("events");
        if let Some(events) = &events {
            require_type("events");
            if !(1..=PATTERNS_MAX).contains(&events.len()) {
                let why = format!("must list 1 to {PATTERNS_MAX} types; omit it to receive all");
                fault("events", why);
            }
        }
        let [when, transform, key_from] = ["when", "transform", "key_from"].map(|key| {
            let compiled = r.expression(key, &r.text_opt(key)?, Expression::compile);
            let expression = compiled
                .map_err(|error| fault(key, error.to_string()))
                .ok()?;
            if expression.reads(Variable::Event) {
                require_type(key);
            }
            Some(expression)
        });
        let for_delivery = transform.iter().chain(&key_from);
        SinkRouting {
            name: r.text_opt("name").unwrap_or_else(|| r.text("type")),
            events: events.unwrap_or_default(),
            delivery_fields: FieldSet::new(for_delivery.flat_map(Expression::body_paths)),
            when,
            transform,
            key_from,
            sequence: SequenceRules::read(r, has_groups),
        }
    }

    /// Probable mistakes, each with its key.
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        let of_event = |event: &String| {
            let why = match () {
                () if event.starts_with('!') => {
                    "starts with !, which does not negate; write when: event != \"…\""
                }
                () if event.trim() != event => "starts or ends with a space",
                () if event.contains(',') => {
                    "contains a comma; write each type as an item of the list"
                }
                () => return None,
            };
            Some(("events", format!("{event:?} is taken literally: it {why}")))
        };
        let mut warnings = Vec::from_iter(self.events.iter().filter_map(of_event));
        for (key, expression) in [
            ("when", &self.when),
            ("transform", &self.transform),
            ("key_from", &self.key_from),
        ] {
            let text = expression.as_ref().map_or("", Expression::text);
            let names = ["body", "headers", "query", "event", "path", "raw", "item"];
            let is_template =
                |rest: &str| names.iter().any(|name| rest.trim_start().starts_with(name));
            if text.split("{{").skip(1).any(is_template) {
                let why = "{{ }} in a string is not replaced; join values with ~, as in \"Order \" ~ body.id";
                warnings.push((key, why.into()));
            }
        }
        warnings
    }

    pub fn has_filter(&self) -> bool {
        !self.events.is_empty() || self.when.is_some()
    }
}

fn read_event_type(r: &Reader<'_>) -> Vec<TypePart> {
    if !r.present() {
        return Vec::new();
    }
    let part = |r: &Reader<'_>, kind: &str| {
        let value = r.text(kind);
        if kind == "header" && may_never_go(value.as_bytes()) {
            r.fault(kind, Fault::Rule("this header is never stored".into()));
        }
        TypePart::new(kind, &value)
    };
    match one_of(r, &["preset", "header", "json", "form", "parts"]) {
        None => Vec::new(),
        Some("preset") => {
            let field = providers::event_type(&r.text("preset"));
            Vec::from_iter(field.and_then(|(kind, value)| TypePart::new(kind, value)))
        }
        Some("parts") => {
            let items = (0..r.at("parts").len()).map(|i| r.at("parts").item(i));
            let read = |item: Reader<'_>| part(&item, one_of(&item, &["header", "json", "form"])?);
            items.filter_map(read).collect()
        }
        Some(kind) => Vec::from_iter(part(r, kind)),
    }
}

/// The only one of `keys` that is set. Reports a fault if there is none, or several.
pub(super) fn one_of<'k>(r: &Reader<'_>, keys: &[&'k str]) -> Option<&'k str> {
    let given: Vec<&str> = keys.iter().copied().filter(|key| r.has(key)).collect();
    if given.len() != 1 && !r.values.faulty(&r.path) {
        let rule = format!("needs exactly one of: {}", keys.join(", "));
        r.fault("", Fault::Rule(rule));
    }
    given.first().copied().filter(|_| given.len() == 1)
}

impl TypePart {
    fn new(kind: &str, value: &str) -> Option<TypePart> {
        Some(match kind {
            "header" => TypePart::Header(value.into()),
            "form" => TypePart::Form(value.into()),
            _ => {
                let path = split_path(value).ok()?;
                let fields = FieldSet::new([&path[..]]);
                TypePart::Json(path, fields)
            }
        })
    }
}

/// Returns a warning if a Kafka `key` was probably meant to be read from the request.
pub(crate) fn key_warning(key: &str) -> Option<String> {
    let starts = [
        "body.", "body[", "headers.", "headers[", "json:", "header:", "$.",
    ];
    let has_braces = key.contains('{') && key.contains('}');
    (has_braces || starts.iter().any(|start| key.starts_with(start))).then(|| {
        "looks like a template, but is sent unchanged, so all records share one partition; to read \
         the key from the request, use key_from, such as key_from: body.order.id"
            .into()
    })
}

impl Config {
    pub fn routing_of(&self, tenant: &[u8], source: &[u8]) -> Option<Arc<RoutingConfig>> {
        self.source(tenant, source)?.routing().cloned()
    }

    /// Whether the source is in the file or is managed.
    pub fn has_source(&self, tenant: &str, source: &str) -> bool {
        self.source(tenant, source).is_some()
    }

    /// Like [`Config::routing_of`], if the source can skip hooks.
    pub fn filters(&self, tenant: &[u8], source: &[u8]) -> Option<Arc<RoutingConfig>> {
        let routing = self.routing_of(tenant, source);
        routing.filter(|routing| routing.has_filters())
    }
}
