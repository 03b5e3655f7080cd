//! Maps a replayed hook to the current sinks of its source, as sink numbers of the shard.
//!
//! A hook goes to the sinks that match it now, and to those that its record names. The current
//! sinks are looked up once per source and run.
//! The caller must write any new sink names before the first hook that uses them. Runs on a shard
//! core and offline.

use std::borrow::Cow;
use std::collections::HashMap;
use std::rc::Rc;

use ankusa_wal::state::NamesFull;
use ankusa_wal::{DedupeRow, Envelope, HookId, Record, SinkNo, State};

use crate::resume::SinkNames;

/// The current configuration of a source, as far as a replay needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentSource {
    /// The names of its sinks.
    pub sinks: Vec<Box<[u8]>>,
    /// Whether its hooks are archived.
    pub archive: bool,
}

/// Returns the names of the sinks that do not receive a hook.
pub type SinkFilter = Box<dyn Fn(&Envelope<'_>) -> Vec<Box<[u8]>>>;

/// The groups of a sink with `ordered` or `debounce`.
pub struct Grouping {
    /// Whether a dead letter blocks its group.
    pub blocks: bool,
    /// Returns a hash of a hook's group.
    pub group_of: Box<dyn Fn(&Envelope<'_>) -> u64>,
}

/// The service's current configuration, clock and dedupe index, as a replay needs them.
pub trait CurrentSources {
    /// Looks up a source. Returns `None` if it is not configured.
    fn source(&self, tenant: &[u8], source: &[u8]) -> Option<CurrentSource>;

    /// The filter of a source whose sinks may skip hooks.
    fn sink_filter(&self, _tenant: &[u8], _source: &[u8]) -> Option<SinkFilter> {
        None
    }

    /// The groups of a sink, if it has any.
    fn grouping(&self, _sink: &SinkNames) -> Option<Grouping> {
        None
    }

    /// Whether the hook was erased.
    fn is_erased(&self, _id: HookId) -> bool {
        false
    }

    /// Whether hooks of a source that is not configured are archived.
    fn archives_unknown_sources(&self) -> bool {
        false
    }

    /// The store's keyed hash of a tenant, source and dedupe key.
    fn dedupe_hash(&self, tenant: &[u8], source: &[u8], key: &[u8]) -> [u8; 16];

    /// The wall-clock time in Unix milliseconds.
    fn now_ms(&self) -> u64;

    /// Adds durable dedupe rows to the index, so that retries of their hooks count as duplicates.
    fn remember(&self, rows: &[DedupeRow]);
}

/// The sinks and archive setting for the hooks of one source in this shard.
pub(super) struct Route {
    tenant: Box<[u8]>,
    source: Box<[u8]>,
    pub(super) sinks: Vec<SinkNo>,
    pub(super) archive: bool,
    pub(super) is_known: bool,
    /// The names of `sinks`.
    names: Vec<Box<[u8]>>,
    filter: Option<SinkFilter>,
}

impl Route {
    /// The sinks that receive a hook. Adds the time that the filter took to `spent_ms`.
    pub(super) fn sinks_of(
        &self,
        hook: &Envelope<'_>,
        current: &dyn CurrentSources,
        spent_ms: &mut u64,
    ) -> Cow<'_, [SinkNo]> {
        let Some(filter) = &self.filter else {
            return Cow::Borrowed(&self.sinks);
        };
        let started_ms = current.now_ms();
        let skipped = filter(hook);
        *spent_ms += current.now_ms().saturating_sub(started_ms);
        let sinks = self.sinks.iter().zip(&self.names);
        sinks
            .filter(|(_, name)| !skipped.contains(name))
            .map(|(sink, _)| *sink)
            .collect()
    }
}

/// A cache of the routes looked up in this run.
#[derive(Default)]
pub(super) struct Routes {
    by_source: HashMap<Box<[u8]>, Rc<Route>, foldhash::fast::RandomState>,
    last: Option<Rc<Route>>,
    key: Vec<u8>,
    /// New sink names that are not in a group yet. They must be written before any further hook.
    pub(super) names_due: Vec<Record>,
}

impl Routes {
    /// The cached route of a source, if there is one. Does not allocate.
    pub(super) fn known(&mut self, tenant: &[u8], source: &[u8]) -> Option<Rc<Route>> {
        if let Some(last) = &self.last
            && *last.source == *source
            && *last.tenant == *tenant
        {
            return Some(Rc::clone(last));
        }
        self.set_key(tenant, source);
        let route = self.by_source.get(&self.key[..])?;
        self.last = Some(Rc::clone(route));
        Some(Rc::clone(route))
    }

    /// Looks up and caches a route. An unknown source is routed to the placeholder sink
    /// `unroutable`.
    pub(super) fn add(
        &mut self,
        state: &mut State,
        current: &dyn CurrentSources,
        (tenant, source): (&[u8], &[u8]),
        unroutable: &[u8],
    ) -> Result<Rc<Route>, NamesFull> {
        let found = current.source(tenant, source);
        let is_known = found.is_some();
        let filter = current.sink_filter(tenant, source).filter(|_| is_known);
        let current = found.unwrap_or_else(|| CurrentSource {
            sinks: vec![unroutable.into()],
            archive: current.archives_unknown_sources(),
        });
        let mut sinks = Vec::with_capacity(current.sinks.len());
        for name in &current.sinks {
            let (sink, new) = state.sink_no(tenant, source, name)?;
            sinks.push(sink);
            self.names_due.extend(new);
        }
        let route = Rc::new(Route {
            tenant: tenant.into(),
            source: source.into(),
            sinks,
            archive: current.archive,
            is_known,
            names: current.sinks,
            filter,
        });
        self.set_key(tenant, source);
        self.by_source
            .insert(self.key.as_slice().into(), Rc::clone(&route));
        self.last = Some(Rc::clone(&route));
        Ok(route)
    }

    /// The number of a sink of the route's source, whether or not it is configured. Dispatch turns the
    /// deliveries to one that is not into dead letters.
    pub(super) fn number(
        &mut self,
        state: &mut State,
        route: &Route,
        name: &[u8],
    ) -> Result<SinkNo, NamesFull> {
        if let Some(at) = route.names.iter().position(|own| **own == *name) {
            return Ok(route.sinks[at]);
        }
        let (sink, new) = state.sink_no(&route.tenant, &route.source, name)?;
        self.names_due.extend(new);
        Ok(sink)
    }

    fn set_key(&mut self, tenant: &[u8], source: &[u8]) {
        self.key.clear();
        self.key.extend((tenant.len() as u32).to_le_bytes());
        self.key.extend(tenant);
        self.key.extend(source);
    }
}
