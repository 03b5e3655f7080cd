//! Turns the filters of a search into terms.
//!
//! A *term* is the hash of a value in the search index. A [`Query`] is a list of *clauses*, and a matching hook has at
//! least one term of each. A query may select too much, because each hit is confirmed, but it must never exclude a
//! match. A filter without a reliable term therefore adds no clause. This file does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;

use ankusa_config::Config;
use ankusa_jobs::replay::job::Selection;
use ankusa_ring::lock;
use ankusa_runtime::names::SourceId;

use super::table::IndexedSource;
use super::terms::{Kind, Setting, Term, term};
use crate::history::search::PRECEDENCE;

/// The limit on the terms that are looked up for one filter.
pub(super) const FILTER_TERMS_MAX: usize = 8;

/// The values of the `state` filter for which no line of the history has a term.
const STATES_WITHOUT_TERM: [&str; 3] = ["unknown", "duplicate", "split"];

/// A matching hook has at least one of the terms.
pub(super) struct Clause<'a> {
    pub(super) terms: Vec<Term>,
    /// Set if the terms of an archived request depend on this setting, and on `split`.
    pub(super) setting: Option<Setting<'a>>,
}

/// What every matching hook has, the most selective first.
pub(crate) struct Query<'a> {
    pub(super) clauses: Vec<Clause<'a>>,
    /// Whether each day of the archive is listed, which takes 24 requests. If not, the last listing is used.
    pub(super) lists_archive: bool,
    selection: &'a Selection,
    config: &'a Config,
    /// Whether each source has `dedupe`. It is cached, because resolving a managed source for each table would be slow.
    has_dedupe: Mutex<BTreeMap<SourceId, bool>>,
}

/// The term that every event type matching `pattern` has. `None` if they have none in common.
fn type_term(pattern: &str) -> Option<Term> {
    match pattern.split_once('*') {
        None => Some(term(Kind::Type, pattern)),
        Some((start, _)) => start
            .split_once('.')
            .filter(|(prefix, _)| !prefix.is_empty())
            .map(|(prefix, _)| term(Kind::TypePrefix, prefix)),
    }
}

impl<'a> Query<'a> {
    /// Builds the query of a search. `sink` is one that a matching hook must have had. Returns `None` if no filter has
    /// a term.
    pub(crate) fn new(
        selection: &'a Selection,
        key: Option<&str>,
        sink: Option<&str>,
        has_archive: bool,
        config: &'a Config,
    ) -> Option<Query<'a>> {
        let (s, mut clauses) = (selection, Vec::new());
        let mut require = |terms: Option<Vec<Term>>, setting| {
            clauses.extend(terms.map(|terms| Clause { terms, setting }))
        };
        let one = |kind, value: Option<&str>| value.map(|value| vec![term(kind, value)]);
        // A part with `%` adds no clause, because that character may or may not begin an escape.
        let parts = key.unwrap_or_default().split(':');
        let mut parts =
            Vec::from_iter(parts.filter(|part| !part.is_empty() && !part.contains('%')));
        parts.sort_by_key(|part| Reverse(part.len()));
        for part in parts.into_iter().take(FILTER_TERMS_MAX) {
            require(one(Kind::KeyPart, Some(part)), Some(Setting::Dedupe));
        }
        // Only archived requests have the terms of fields, so without an archive the filter adds no clause.
        if let Some((name, value)) = s.field.as_ref().filter(|_| has_archive) {
            require(one(Kind::Field, Some(value)), Some(Setting::Field(name)));
        }
        require(one(Kind::Batch, s.batch.as_deref()), None);
        require(one(Kind::Group, s.group.as_deref()), Some(Setting::Group));
        let types = |patterns: &str| {
            patterns
                .split(',')
                .map(str::trim)
                .map(type_term)
                .collect::<Option<Vec<_>>>()
        };
        let types = s.event_type.as_deref().and_then(types);
        require(
            types.filter(|terms| terms.len() <= FILTER_TERMS_MAX),
            Some(Setting::Type),
        );
        let end = s
            .state
            .as_deref()
            .filter(|state| !STATES_WITHOUT_TERM.contains(state) && !s.has_stored_state());
        // Only an outcome that ends a delivery has a term. The others, such as `accepted`, are derived from a hook's
        // lines, and add no clause.
        let outcome = s.outcome.as_deref().filter(|own| PRECEDENCE.contains(own));
        for (kind, value) in [
            (Kind::Reason, s.reason.as_deref()),
            (Kind::Outcome, s.attempt_status().map(|_| "failed")),
            (Kind::Source, s.source.as_deref()),
            (Kind::Tenant, s.tenant.as_deref()),
            (Kind::Outcome, end),
            (Kind::Outcome, outcome),
            (Kind::Sink, sink.filter(|_| s.outcome.as_deref() == outcome)),
        ] {
            require(one(kind, value), None);
        }
        (!clauses.is_empty()).then_some(Query {
            clauses,
            lists_archive: false,
            selection,
            config,
            has_dedupe: Mutex::default(),
        })
    }

    pub(crate) fn listing_archive(self, lists_archive: bool) -> Query<'a> {
        Query {
            lists_archive,
            ..self
        }
    }

    pub(super) fn selects(&self, indexed: &IndexedSource) -> bool {
        let SourceId { tenant, source } = &indexed.names;
        self.selection
            .has_source(tenant.as_bytes(), source.as_bytes())
    }

    /// Whether the source has requests that were stored without a dedupe key, for which a search derives one. The table
    /// has no terms for those keys.
    pub(super) fn derives_keys(&self, indexed: &IndexedSource) -> bool {
        let SourceId { tenant, source } = &indexed.names;
        let has_dedupe = || {
            self.config
                .source(tenant, source)
                .is_some_and(|own| own.dedupe.is_some())
        };
        indexed.has_keyless
            && *lock(&self.has_dedupe)
                .entry(indexed.names.clone())
                .or_insert_with(has_dedupe)
    }

    /// Whether a removed source was indexed with the same definition of a field that the sources in the configuration
    /// file have now, as after a rename.
    fn has_field(&self, indexed: &IndexedSource, field: Setting<'_>) -> bool {
        let sources = self.config.catalog().in_file.iter();
        let settings = sources.filter_map(|source| source.routing());
        let mut versions = settings.flat_map(|now| field.versions(now)).peekable();
        versions.peek().is_some() && versions.all(|version| indexed.versions.contains(&version))
    }

    /// Whether requests were indexed without the current value of a setting.
    pub(super) fn is_outdated(&self, indexed: &IndexedSource, setting: Setting<'_>) -> bool {
        let SourceId { tenant, source } = &indexed.names;
        match self.config.routing_of(tenant.as_bytes(), source.as_bytes()) {
            Some(now) => [setting, Setting::Split]
                .into_iter()
                .flat_map(|own| own.versions(&now))
                .any(|version| !indexed.versions.contains(&version)),
            // The source has no routing settings now. If it was removed, the table may have been built after that,
            // without the terms of this setting. Its hooks must then be scanned, so that the search can report that it
            // cannot evaluate them.
            None => {
                let lacks_terms = match setting {
                    Setting::Type | Setting::Group => indexed.versions.is_empty(),
                    Setting::Field(_) => indexed.was_removed || !self.has_field(indexed, setting),
                    Setting::Split | Setting::Dedupe => false,
                };
                lacks_terms && !self.config.has_source(tenant, source)
            }
        }
    }
}
