//! Rules between the keys of a described signature. Runs at boot, on reload and offline.

use ankusa_syntax::template::{Field, Part};

use super::{Scheme, forbid};
use crate::SignatureParse;
use crate::problem::Fault;
use crate::values::Reader;

impl Scheme {
    /// Reports keys that contradict each other, and checks of values that anyone could change.
    pub(super) fn check(&self, r: &Reader<'_>) {
        if self.signature_from.is_empty() && !r.values.faulty(&r.path) {
            r.fault(
                "signature_header",
                Fault::Missing(", or set signature_from".into()),
            );
        }
        let parse = r.text("parse");
        for (key, owner) in [
            ("sig_key", "csv_pairs"),
            ("timestamp_key", "csv_pairs"),
            ("version", "space_versions"),
        ] {
            let why = format!("has no meaning for parse {parse}; it belongs to {owner}");
            forbid(r, key, r.has(key) && parse != owner, &why);
        }
        self.check_timestamp(r);
        for (key, field) in [
            ("audience_from", &self.audience_from),
            ("body_hash_from", &self.body_hash_from),
        ] {
            let unsigned = field.as_ref().is_some_and(|field| !self.covers(field));
            forbid(
                r,
                key,
                unsigned,
                "is not signed, so anyone could change it; add it to signed",
            );
        }
        let count = self.audience.len();
        let (wrong, why) = match (self.signed.contains(&Part::Audience), &self.audience_from) {
            (true, _) => (
                count != 1,
                "must be exactly one value, because signed has {audience}",
            ),
            (false, Some(_)) => (count == 0, "needs a value to compare audience_from with"),
            (false, None) => (count > 0, "needs audience_from, or {audience} in signed"),
        };
        forbid(r, "audience", wrong, why);
        let per_element = self
            .signature_from
            .iter()
            .all(|field| matches!(field, Field::Json(_)))
            && !self.signed.iter().any(Part::covers_body)
            && self.body_hash_from.is_none();
        let why = "needs a json: field in signature_from, and a signature that does not cover the entire body";
        forbid(r, "for_each", r.has("for_each") && !per_element, why);
    }

    fn check_timestamp(&self, r: &Reader<'_>) {
        let mut keys = ["timestamp_header", "timestamp_from", "timestamp_key"]
            .into_iter()
            .filter(|key| r.has(key));
        let signs_it = self.signed.contains(&Part::Timestamp);
        forbid(
            r,
            "parse",
            self.is_positional && (!signs_it || self.timestamp_from.is_some()),
            "positional reads the timestamp from the signature field; put {ts} into signed, and name no other timestamp",
        );
        if let Some(key) = keys.next() {
            let covered = signs_it
                || self.listed_timestamp().is_some()
                || self
                    .timestamp_from
                    .as_ref()
                    .is_some_and(|field| self.covers(field));
            let why = "the timestamp is not part of what is signed, so anyone could change it; put {ts} into signed";
            forbid(r, key, !covered, why);
            keys.for_each(|other| {
                forbid(r, other, true, &format!("cannot be combined with {key}"))
            });
        }
        if self.tolerance_s.is_none() {
            let needs = "needs timestamp_header, timestamp_from or parse: csv_pairs";
            forbid(
                r,
                "signed",
                signs_it,
                &format!("contains {{ts}}, which {needs}"),
            );
            let why = match self.parse {
                SignatureParse::CsvPairs { .. } => "needs a signed timestamp; put {ts} into signed",
                _ => needs,
            };
            forbid(r, "tolerance_seconds", r.has("tolerance_seconds"), why);
        }
    }
}
