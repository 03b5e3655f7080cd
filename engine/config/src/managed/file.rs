//! Reads the sources of a file as JSON, for the `source` commands. Blocking.

use std::path::Path;

use serde_json::{Map, Value};

use crate::areas::routing::EXPRESSION;
use crate::edit::items;
use crate::expand::expand;
use crate::key::Kind;
use crate::tree::{self, Node, NodeData};
use crate::{ConfigError, Env, Fault, Place, Problem, is_name, table};

/// Where a source can have the values with which it verifies requests.
pub const SECRET_POINTERS: [&str; 5] = [
    "/secret",
    "/verify/secret",
    "/verify/password",
    "/public_key",
    "/verify/public_key",
];

/// The content of a configuration file, without expanding `${…}`. `None` unless it is valid YAML.
pub fn as_written(yaml: &str) -> Option<Value> {
    let (root, mut problems) = tree::parse(yaml.as_bytes());
    let json = to_json(&root, "", "", &Env::literal(), &mut problems);
    problems.is_empty().then_some(json)
}

/// The secrets of a source from [`as_written`], as far as they can be expanded.
pub fn secrets_of(source: &Value, env: &Env) -> Vec<String> {
    let written = SECRET_POINTERS
        .iter()
        .filter_map(|at| source.pointer(at))
        .flat_map(items);
    written
        .filter_map(|value| Some(expand(value.as_str()?, env).ok()?.text))
        .collect()
}

/// One entry of `sources`.
pub struct WrittenSource {
    pub name: String,
    pub tenant: Option<String>,
    pub settings: Value,
}

/// Parses `sources` in the form of the configuration file, and expands its `${…}` references. The node
/// validates the settings.
pub fn read_sources(
    bytes: &[u8],
    file: &Path,
    env: &Env,
) -> Result<Vec<WrittenSource>, ConfigError> {
    let (root, mut problems) = tree::parse(bytes);
    let mut sources = Vec::new();
    if problems.is_empty() {
        let json = to_json(&root, "", "", env, &mut problems);
        let mut refuse = |path: String, why: &str| {
            let (place, fault) = (Place::Default, Fault::Rule(why.into()));
            problems.push(Problem { path, place, fault });
        };
        let only_key = json.as_object().filter(|root| root.len() == 1);
        let entries = only_key.and_then(|root| root.get("sources")?.as_object());
        if entries.is_none_or(Map::is_empty) {
            refuse(
                String::new(),
                "the file must have only the key sources, with at least one source",
            );
        }
        for (name, settings) in entries.into_iter().flatten() {
            let mut settings = settings.clone();
            let tenant = settings
                .as_object_mut()
                .and_then(|settings| settings.shift_remove("tenant"));
            let tenant = tenant.map(|tenant| tenant.as_str().unwrap_or_default().to_owned());
            if !settings.is_object() {
                refuse(
                    format!("sources.{}", name.escape_default()),
                    "must be a map of settings",
                );
            } else if !is_name(name) || !tenant.as_deref().is_none_or(is_name) {
                refuse(
                    format!("sources.{}", name.escape_default()),
                    "its name and tenant must have 1 to 64 letters, digits, _ or -",
                );
            }
            let name = name.clone();
            sources.push(WrittenSource {
                name,
                tenant,
                settings,
            });
        }
    }
    let file = Some(file.to_path_buf());
    match problems.is_empty() {
        true => Ok(sources),
        false => Err(ConfigError { file, problems }),
    }
}

fn to_json(
    node: &Node,
    pattern: &str,
    path: &str,
    env: &Env,
    problems: &mut Vec<Problem>,
) -> Value {
    let kind = match (pattern, &node.data) {
        ("sources.*.split", NodeData::Scalar(_)) => Some(Kind::Bool),
        _ => table::row(pattern).map(|key| key.kind),
    };
    match &node.data {
        NodeData::Null => Value::Null,
        NodeData::Scalar(text) if matches!(kind, Some(Kind::Text(rule)) if std::ptr::eq(rule, &EXPRESSION)) => {
            text.as_str().into()
        }
        NodeData::Scalar(text) => match (expand(text, env), kind) {
            (Ok(given), Some(Kind::Int(..) | Kind::Bool)) => {
                let typed = given
                    .text
                    .parse()
                    .ok()
                    .filter(|value: &Value| value.is_u64() || value.is_boolean());
                typed.unwrap_or(given.text.into())
            }
            (Ok(given), _) => given.text.into(),
            (Err(error), _) => {
                let (path, place, fault) = (path.into(), Place::File(node.at), error.into());
                problems.push(Problem { path, place, fault });
                Value::Null
            }
        },
        NodeData::List(items) => {
            let item = |(index, item)| {
                to_json(
                    item,
                    &table::item(pattern),
                    &format!("{path}[{index}]"),
                    env,
                    problems,
                )
            };
            items.iter().enumerate().map(item).collect()
        }
        NodeData::Map(entries) => {
            let member = |(name, _, node): &(String, _, Node)| {
                let pattern = table::join(pattern, if pattern == "sources" { "*" } else { name });
                (
                    name.clone(),
                    to_json(node, &pattern, &table::join(path, name), env, problems),
                )
            };
            Value::Object(entries.iter().map(member).collect())
        }
    }
}
