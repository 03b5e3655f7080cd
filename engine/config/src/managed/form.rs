//! Describes the keys of a managed source's sinks, so that a client can build a form from them. Pure.

use crate::key::{Fallback, Key, Kind};
use crate::{table, text};

/// A key that a sink of a managed source may have.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct SinkKey {
    /// The path within the sink, such as `auth.type`.
    key: String,
    /// The members of a `map` have their own entries. Those of `pairs` are named by the user.
    #[schemars(extend("enum" = [
        "text", "expression", "boolean", "choice", "secret", "secrets", "list", "pairs", "map",
    ]))]
    kind: String,
    choices: Vec<String>,
    /// The values of the `type` in the same map for which the key is valid. Empty for all.
    types: Vec<String>,
    required: bool,
    /// The default, or a description of it.
    default: Option<String>,
    /// The member that is set by a single value in place of this map.
    shorthand: Option<String>,
    /// Markdown.
    description: String,
}

pub fn sink_keys() -> Vec<SinkKey> {
    table::rows().filter_map(describe).collect()
}

fn describe(row: &Key) -> Option<SinkKey> {
    let key = row.path.strip_prefix("sources.*.sinks.#.")?;
    let (mut choices, mut shorthand) = (Vec::new(), None);
    let kind = match row.kind {
        Kind::Text(rule) | Kind::Texts(rule) if std::ptr::eq(rule, &text::PATH) => return None,
        Kind::Text(rule) if rule.want.contains("Jinja expression") => "expression",
        Kind::Bool => "boolean",
        Kind::Word(words) => {
            // The first two need a file path, and the last is another name for `jetstream`.
            let is_offered = |word: &&str| !["file", "token_file", "nats"].contains(word);
            choices.extend(words.iter().copied().filter(is_offered).map(String::from));
            "choice"
        }
        Kind::Secret => "secret",
        Kind::Secrets => "secrets",
        Kind::Texts(_) => "list",
        Kind::Pairs(_) => "pairs",
        Kind::Map(member) => {
            shorthand = member.map(String::from);
            "map"
        }
        _ => "text",
    };
    Some(SinkKey {
        key: key.into(),
        kind: kind.into(),
        choices,
        types: row.types.iter().copied().map(String::from).collect(),
        required: matches!(row.fallback, Fallback::Required),
        default: match row.fallback {
            Fallback::Value(text) | Fallback::Computed(text) => Some(text.into()),
            Fallback::Required | Fallback::Absent => None,
        },
        shorthand,
        description: row.doc.into(),
    })
}
