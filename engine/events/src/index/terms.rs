//! The terms of the index. They are part of the format of a table.
//!
//! A *term* is a 40-bit hash of a value that a search can ask for, such as a source or an event type. Some values
//! depend on the source's settings, so a table also records the *versions*, or hashes, of those settings. A search can
//! then tell that a table is outdated. This file does no I/O.

use std::hash::Hasher;

use ankusa_config::routing::{RoutingConfig, TypePart};
use siphasher::sip::SipHasher13;

use crate::archive::layout::Entry;

/// A hash of a [`Kind`] and a value, below [`TERMS_END`]. A table has no value in any other form.
pub(super) type Term = u64;

pub(super) const TERMS_END: Term = 1 << 40;
/// The terms of dedupe keys are in the upper half, and all others in the lower.
pub(super) const KEY_TERMS_START: Term = TERMS_END / 2;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Tenant = 1,
    Source = 2,
    /// The text between two colons of a dedupe key.
    KeyPart = 3,
    Type = 4,
    /// An event type up to its first dot.
    TypePrefix = 5,
    Group = 6,
    Batch = 7,
    /// The result of a delivery or an attempt, or `refused` or `skipped`.
    Outcome = 8,
    Reason = 9,
    Sink = 10,
    /// A request that may match any content: a whole batch, or one with a field that cannot be read.
    Opaque = 11,
    Object = 12,
    /// The value of any indexed field.
    Field = 13,
    /// The source of a request that is stored without a dedupe key. A search derives the key.
    Keyless = 14,
}

pub(super) const KINDS: usize = Kind::Keyless as usize + 1;

fn hash(kind: Kind, parts: &[&[u8]]) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(kind as u64, 0);
    for part in parts {
        hasher.write(part);
        hasher.write_u8(0);
    }
    hasher.finish()
}

pub(super) fn term(kind: Kind, value: impl AsRef<[u8]>) -> Term {
    let start = if matches!(kind, Kind::KeyPart) {
        KEY_TERMS_START
    } else {
        0
    };
    start + SipHasher13::new_with_keys(kind as u64, 0).hash(value.as_ref()) % KEY_TERMS_START
}

/// Identifies an object in the tables that cover it.
pub(super) fn object_id(path: &str) -> u64 {
    hash(Kind::Object, &[path.as_bytes()])
}

/// The term of the first frame of an object of requests. Those of its other frames follow it.
pub(super) fn first_frame(path: &str) -> Term {
    object_id(path) % KEY_TERMS_START
}

pub(super) fn is_covered(sorted_ids: &[u64], entry: &Entry) -> bool {
    sorted_ids.binary_search(&object_id(&entry.path)).is_ok()
}

/// A setting of a source that determines the terms of its archived requests.
#[derive(Clone, Copy)]
pub(super) enum Setting<'a> {
    Split,
    Dedupe,
    Type,
    Group,
    /// The indexed fields with this name.
    Field(&'a str),
}

impl Setting<'_> {
    /// The versions of all settings that a source has.
    pub(super) fn all_versions(source: &RoutingConfig) -> Vec<u64> {
        let all = [
            Setting::Split,
            Setting::Type,
            Setting::Group,
            Setting::Field("*"),
        ];
        all.map(|setting| setting.versions(source)).concat()
    }

    /// Hashes that change with the setting. There is none if the source does not have it.
    pub(super) fn versions(self, source: &RoutingConfig) -> Vec<u64> {
        let part = |part: &TypePart| match part {
            TypePart::Header(name) => format!("header {name}\n"),
            TypePart::Json(path, _) => format!("json {}\n", path.join("\t")),
            TypePart::Form(name) => format!("form {name}\n"),
        };
        // Each version includes the definition of the event type, because the expression of a group or a field can read
        // the event type.
        let event_type = String::from_iter(source.event_type.iter().map(part));
        let of = |kind, text: &str| hash(kind, &[event_type.as_bytes(), text.as_bytes()]);
        match self {
            // A dedupe key is stored with its hook, so its terms stay valid when the setting changes.
            Setting::Dedupe => Vec::new(),
            Setting::Split => source
                .split
                .iter()
                .map(|_| hash(Kind::Batch, &[]))
                .collect(),
            Setting::Type => Vec::from_iter((!event_type.is_empty()).then(|| of(Kind::Type, ""))),
            Setting::Group => source
                .group_by
                .iter()
                .map(|rule| of(Kind::Group, rule.expression.text()))
                .collect(),
            Setting::Field(name) => source
                .fields_named(name)
                .map(|rule| of(Kind::Field, rule.expression.text()))
                .collect(),
        }
    }
}
