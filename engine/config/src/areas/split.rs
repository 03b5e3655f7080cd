//! A source's `split`.

use ankusa_syntax::{WILDCARD, split_path, split_wildcard_path};

use super::scheme::forbid;
use crate::key::Key;
use crate::problem::Fault;
use crate::providers;
use crate::text::{Rule, rule};
use crate::values::Reader;

const PATHS_MAX: usize = 16;

static ARRAY_PATH: Rule = rule(
    "the path of a JSON array, such as events or entry[*].changes, or $ for the whole body",
    "",
    |text| ArrayPath::parse(text).map(drop).ok_or(""),
);

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::map_or("sources.*.split", "json", "Stores each element of a [batch](../guides/batches.md) as a hook. `true` uses the path, the dedupe key and the event type of the `provider`.").live(),
    Key::texts("sources.*.split.json", &ARRAY_PATH, "The path of the array in the JSON body, or `$` if the body is the array. Up to 16 paths; one that starts with `!` names a member that holds no events.").live(),
    Key::boolean("sources.*.split.lines", "The body has one JSON value per line. Use it instead of `json`.").or("false").live(),
    Key::boolean("sources.*.split.keep_envelope", "Gives each hook the body of the request with only its own element, instead of the bare element.").or("false").live(),
];

/// `split`.
#[derive(Debug, Default, PartialEq)]
pub struct Split {
    /// Empty if the elements are lines.
    pub paths: Vec<ArrayPath>,
    pub keeps_envelope: bool,
    pub key: ElementKey,
}

/// A stored hook that is not an element.
#[derive(Clone, Debug, Default)]
pub struct Unsplit {
    pub hook: ankusa_wal::HookId,
    pub cause: String,
    pub remedy: Remedy,
}

/// What lets the node split such a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Remedy {
    #[default]
    Settings,
    Replay,
    /// A replay, once the node has room for the elements.
    Room,
    BodyLimit,
    FewerMembers,
    Gzip,
    NoCompression,
    /// Valid JSON in the form that `split` expects.
    Format,
}

#[derive(Debug, PartialEq)]
pub struct ArrayPath {
    /// Member names, indexes and [`WILDCARD`].
    pub segments: Vec<String>,
    /// False for a path with `!`.
    pub has_events: bool,
}

/// What the source's `dedupe` says about elements.
#[derive(Debug, Default, PartialEq)]
pub struct ElementKey {
    /// The fields that the hash of an element leaves out.
    pub except: std::sync::Arc<[String]>,
    /// That hash is the key, or a part of it.
    pub has_hash: bool,
    /// Equal bytes are the same event, so the hash is the key of an element without an ID.
    pub falls_back: bool,
    /// A retry changes the fields of `except`, and only the fingerprint tells it from a reused ID.
    pub is_fingerprint_hashed: bool,
    /// A member that the events of the provider have.
    pub id_member: Option<String>,
}

impl ArrayPath {
    /// Whether a field of the request is in one of the elements.
    fn contains(&self, field: &[String]) -> bool {
        let is_name = |name: &&String| name.as_str() != WILDCARD && name.parse::<usize>().is_err();
        let mut names = field.iter().filter(is_name);
        self.has_events
            && self
                .segments
                .iter()
                .filter(is_name)
                .all(|own| names.next() == Some(own))
    }

    pub fn parse(text: &str) -> Option<ArrayPath> {
        let mut segments = match text.strip_prefix('!').unwrap_or(text) {
            "$" | "." => Vec::new(),
            path => split_wildcard_path(path).ok()?,
        };
        segments.pop_if(|last| *last == WILDCARD);
        Some(ArrayPath {
            segments,
            has_events: !text.starts_with('!'),
        })
    }
}

impl Split {
    pub fn is_by_lines(&self) -> bool {
        self.paths.is_empty()
    }

    pub(super) fn read(source: &Reader<'_>) -> Option<Split> {
        let split = source.at("split");
        if !split.present() {
            return None;
        }
        if split.boolean("lines") {
            let why = "cannot be combined with lines: true";
            forbid(&split, "json", split.has("json"), why);
            forbid(&split, "keep_envelope", split.boolean("keep_envelope"), why);
            return Some(Split {
                key: ElementKey::read(source, None),
                ..Split::default()
            });
        }
        if !split.has("json") && !split.values.faulty(&split.path) {
            split.fault("json", Fault::Missing(" unless lines is true".into()));
        }
        let texts = split.texts("json")?;
        let paths = texts.iter().map(|text| ArrayPath::parse(text));
        let paths = paths.collect::<Option<Vec<_>>>()?;
        let starts = |path: &ArrayPath| {
            paths
                .iter()
                .filter(|other| other.segments.starts_with(&path.segments))
                .count()
        };
        let is_valid = paths.len() <= PATHS_MAX
            && paths.iter().any(|path| path.has_events)
            && paths.iter().all(|path| starts(path) == 1);
        forbid(
            &split,
            "json",
            !is_valid,
            "must have 1 to 16 paths, at least one without !, and none inside another",
        );
        let keeps_envelope = split.boolean("keep_envelope");
        Some(Split {
            key: ElementKey::read(source, keeps_envelope.then_some(&paths[..])),
            paths,
            keeps_envelope,
        })
    }
}

impl ElementKey {
    /// `envelope` has the paths if the key is read from a body with its envelope.
    fn read(source: &Reader<'_>, envelope: Option<&[ArrayPath]>) -> ElementKey {
        let dedupe = source.at("dedupe");
        if !dedupe.present() {
            return ElementKey::default();
        }
        let list = dedupe.at("parts");
        let parts = Vec::from_iter(
            (0..list.len())
                .map(|i| list.item(i))
                .chain([source.at("dedupe")]),
        );
        let has = |kind| parts.iter().any(|part| part.has(kind));
        let is_per_element =
            has("json") || has("body") || dedupe.text_opt("preset").as_deref() == Some("stripe");
        forbid(
            source,
            "dedupe",
            !is_per_element,
            "must be read from the element when the source has split, or all elements of a batch would \
             be duplicates of the first; use json or body, alone or as a part",
        );
        let mut fields = parts
            .iter()
            .filter_map(|part| split_path(&part.text_opt("json")?).ok());
        let is_shared = envelope.is_some_and(|paths| {
            !fields.any(|field| paths.iter().any(|path| path.contains(&field)))
        });
        forbid(
            source,
            "dedupe",
            is_per_element && is_shared && !has("body"),
            "reads the envelope, which all elements of a batch share; with keep_envelope, write the whole path, as in events[0].id",
        );
        let provider = source.text_opt("provider");
        let is_hashed_by_preset = provider.as_deref().is_some_and(providers::hashes_body);
        ElementKey {
            except: dedupe.texts("except").unwrap_or_default().into(),
            has_hash: has("body"),
            falls_back: (has("body") || is_hashed_by_preset) && !has("header"),
            is_fingerprint_hashed: dedupe.has("except") && !has("body"),
            id_member: provider.and_then(|_| parts.iter().find_map(|part| part.text_opt("json"))),
        }
    }
}
