//! A source's `group_by`, and the `debounce` and `ordered` of its sinks.

use ankusa_syntax::expression::{Expression, Variable};

use super::routing::{EXPRESSION, RoutingConfig};
use super::scheme::forbid;
use crate::Config;
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;

const DAY_MS: u64 = 86_400_000;

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::text("sources.*.group_by", &EXPRESSION, "An [expression](expressions.md) for a hook's [group](../guides/groups.md), such as `body.shop.id`. Each sink serves the groups in turn.").live(),
    Key::map("sources.*.index", "Up to four named fields by which `--field` [finds hooks](../guides/events.md#searching).").live(),
    Key::text("sources.*.index.*", &EXPRESSION, "An [expression](expressions.md) for the field, such as `body.customer.id`, or up to four paths separated by commas. Only a number or a string of up to 256 bytes is indexed.").live(),
    Key::map_or("sources.*.sinks.#.debounce", "quiet_ms", "Delivers only the [newest hook of a burst](../guides/groups.md#debounce). Requires `group_by`, and the archive unless `on_no_match` is `discard`.").live(),
    Key::int("sources.*.sinks.#.debounce.quiet_ms", 1, DAY_MS, Unit::Millis, "A burst ends after this time without a hook of the group.").required().live(),
    Key::int("sources.*.sinks.#.debounce.max_ms", 1, 10 * DAY_MS, Unit::Millis, "A burst ends at the latest this long after its first hook.").or_computed("10 times quiet_ms").live(),
    Key::boolean("sources.*.sinks.#.ordered", "Delivers one hook of a group at a time, [in the order of arrival](../guides/groups.md#order).").or("false").live(),
    Key::word("sources.*.sinks.#.on_dead_letter", &["release", "block"], "With `ordered`: whether a group continues after a dead letter, or waits until that is replayed or purged.").or("release").live(),
];

/// `group_by`, or a field of `index`.
#[derive(Debug, PartialEq)]
pub struct GroupBy {
    pub expression: Expression,
    /// Set if the expression is only this path into the body.
    pub path: Option<Vec<String>>,
}

/// What a sink does with the hooks of one group. The default delivers all, in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SequenceRules {
    pub debounce: Option<Debounce>,
    pub is_ordered: bool,
    /// `on_dead_letter: block`.
    pub blocks: bool,
}

impl SequenceRules {
    /// Whether the sink gets one hook of a group at a time, in their order. A sink with `debounce` does, or it could end
    /// on an older hook.
    pub fn keeps_order(self) -> bool {
        self.is_ordered || self.debounce.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Debounce {
    pub quiet_ms: u64,
    pub max_ms: u64,
}

impl GroupBy {
    pub(super) fn read(source: &Reader<'_>, key: &str, has_type: bool) -> Option<GroupBy> {
        GroupBy::compile(source, key, &source.text_opt(key)?, has_type)
    }

    fn compile(source: &Reader<'_>, key: &str, text: &str, has_type: bool) -> Option<GroupBy> {
        let expression = source
            .expression(key, text, Expression::compile_key)
            .map_err(|error| source.fault(key, Fault::Rule(error.to_string())))
            .ok()?;
        let lacks_type = !has_type && expression.reads(Variable::Event);
        forbid(
            source,
            key,
            lacks_type,
            "reads event, but the source has no event_type",
        );
        let is_all =
            |path: &&[String]| expression.text().trim() == format!("body.{}", path.join("."));
        let path = expression.body_paths().find(is_all).map(Vec::from);
        Some(GroupBy { path, expression })
    }
}

/// Reads `index`.
pub(super) fn read_indexed_fields(source: &Reader<'_>, has_type: bool) -> Vec<(String, GroupBy)> {
    let index = source.at("index");
    forbid(
        source,
        "index",
        index.names().len() > 4,
        "has more than 4 fields",
    );
    let mut fields = Vec::new();
    for name in index.names().iter() {
        let Some(text) = index.text_opt(name) else {
            continue;
        };
        let mut paths = Vec::from_iter(text.split(',').map(str::trim));
        // A comma within an expression leaves a bracket or a string open.
        let is_whole = |path: &&str| {
            let error = Expression::compile_key(path).err();
            error.is_none_or(|error| error.is_missed_by_parser())
        };
        if paths.len() == 1 || !paths.iter().all(is_whole) {
            paths = vec![text.as_str()];
        }
        forbid(&index, name, paths.len() > 4, "has more than 4 paths");
        for path in paths {
            let rule = GroupBy::compile(&index, name, path, has_type);
            fields.extend(rule.map(|rule| (name.clone(), rule)));
        }
    }
    fields
}

impl SequenceRules {
    pub(super) fn read(sink: &Reader<'_>, has_groups: bool) -> SequenceRules {
        let r = sink.at("debounce");
        let debounce = r.present().then(|| {
            let quiet_ms = r.int("quiet_ms");
            let max_ms = r.int_or("max_ms", || 10 * quiet_ms);
            forbid(&r, "max_ms", max_ms < quiet_ms, "must not be less than quiet_ms");
            let why = "needs group_by in the source, or hooks about different things would supersede each other";
            forbid(sink, "debounce", !has_groups, why);
            Debounce { quiet_ms, max_ms }
        });
        let (is_ordered, blocks) = (
            sink.boolean("ordered"),
            sink.text("on_dead_letter") == "block",
        );
        forbid(
            sink,
            "on_dead_letter",
            blocks && !is_ordered,
            "needs ordered: true",
        );
        SequenceRules {
            debounce,
            is_ordered,
            blocks,
        }
    }
}

impl RoutingConfig {
    /// A key within the source that the node's settings do not allow, and the reason.
    pub fn conflict_with(&self, node: &Config) -> Option<(String, &'static str)> {
        let ordered = self.sinks.iter().position(|sink| sink.sequence.is_ordered);
        let ordered = ordered.map(|index| format!("sinks[{index}].ordered"));
        let key = ordered.or(self.group_by.as_ref().map(|_| "group_by".into()))?;
        let why = "cannot be used with wal.type: none, which queues nothing; use disk or dual";
        (!node.has_wal()).then_some((key, why))
    }
}
