//! The sources in effect. A source of the file hides the managed source with the same tenant and name.

use std::sync::{Arc, OnceLock};

use ankusa_runtime::names::SourceId;

use super::source::{Origin, Sink, Source};
use crate::counts::SourceCounts;
use crate::managed::ManagedSource;
use crate::{Config, DispatchConfig, EgressConfig, ManagedSources};

/// Managed sources are resolved on demand, so their number does not affect a reload.
pub struct Sources {
    /// In the order of the file.
    pub in_file: Vec<Source>,
    /// The same, sorted by ID.
    sorted: Vec<Source>,
    managed: ManagedSources,
    managed_egress: Arc<EgressConfig>,
    defaults: Arc<DispatchConfig>,
}

impl Sources {
    /// For a configuration that may still be edited. A running node uses [`Config::catalog`].
    pub fn resolve(config: &Config) -> Sources {
        let egress = Arc::new(config.egress.clone());
        let in_file = Vec::from_iter(config.sources.iter().map(|source| {
            let counts = config.runtime.counts.get(&source.name).cloned();
            let counts = counts.unwrap_or_else(|| SourceCounts::new(source).into());
            Source::new(source.clone(), counts, egress.clone())
        }));
        let mut sorted = in_file.clone();
        sorted.sort_by(|a, b| a.id().cmp(&b.id()));
        Sources {
            in_file,
            sorted,
            managed: config.managed.clone(),
            managed_egress: config.managed_egress().into(),
            defaults: config.dispatch.clone().into(),
        }
    }

    fn find_in_file(&self, id: SourceId<&str>) -> Option<&Source> {
        let found = self.sorted.binary_search_by(|own| own.id().cmp(&id));
        Some(&self.sorted[found.ok()?])
    }

    pub fn get(&self, tenant: impl AsRef<[u8]>, name: impl AsRef<[u8]>) -> Option<Source> {
        let tenant = str::from_utf8(tenant.as_ref()).ok()?;
        let name = str::from_utf8(name.as_ref()).ok()?;
        match self.find_in_file(SourceId::new(tenant, name)) {
            Some(source) => Some(source.clone()),
            None => Some(self.resolve_managed(self.managed.get(tenant, name)?)),
        }
    }

    /// The sinks that a recovered hook gets. A managed source may be outdated until the settings log has been read.
    pub fn recovery_sinks(&self, tenant: &[u8], name: &[u8]) -> Option<Vec<Box<[u8]>>> {
        let source = self.get(tenant, name)?;
        let is_held = source.is_managed() && self.managed.pauses().is_held();
        let sinks = source.sinks.iter().map(|sink| sink.name.as_bytes().into());
        (!is_held).then(|| sinks.collect())
    }

    /// The sources of the file, and then the managed sources that they do not hide.
    pub fn iter(&self) -> impl Iterator<Item = Source> {
        let managed = self.managed.all().into_iter();
        let managed = managed.map(|stored| self.resolve_managed(stored));
        let visible = managed.filter(|source| self.find_in_file(source.id()).is_none());
        self.in_file.iter().cloned().chain(visible)
    }

    /// Continues the counts of the sources that a reload replaces, hides or uncovers.
    pub fn inherit_counts(&self, old: &Sources) {
        for source in self.in_file.iter().chain(&old.in_file) {
            let revisions = [self, old].map(|all| all.get(&source.tenant, &source.name));
            if let [Some(new), Some(old)] = revisions {
                (new.counts).inherit(&old.counts, [new.as_written(), old.as_written()]);
            }
        }
    }

    /// Applies the node's defaults and egress rules to a revision, which may be a draft.
    pub fn resolve_managed(&self, stored: Arc<ManagedSource>) -> Source {
        Source {
            counts: Arc::clone(&stored.counts),
            egress: Arc::clone(&self.managed_egress),
            origin: Origin::Managed {
                stored,
                defaults: Arc::clone(&self.defaults),
                config: OnceLock::new(),
            },
        }
    }
}

/// The catalog within a [`Config`]. A clone is empty, so edits of a cloned configuration apply.
#[derive(Default)]
pub(crate) struct LazySources(OnceLock<Sources>);

impl Clone for LazySources {
    fn clone(&self) -> LazySources {
        LazySources::default()
    }
}

impl std::fmt::Debug for LazySources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl Config {
    /// The first call resolves the sources. Later edits of this value do not reach them.
    pub fn catalog(&self) -> &Sources {
        let LazySources(sources) = &self.runtime.sources;
        sources.get_or_init(|| Sources::resolve(self))
    }

    /// Call this after a change of the sources or their defaults.
    pub fn reset_catalog(&mut self) {
        self.runtime.sources = LazySources::default();
    }

    pub fn source(&self, tenant: impl AsRef<[u8]>, name: impl AsRef<[u8]>) -> Option<Source> {
        self.catalog().get(tenant, name)
    }

    /// Whether the source in effect is a managed one.
    pub fn is_managed(&self, tenant: impl AsRef<[u8]>, name: impl AsRef<[u8]>) -> bool {
        self.source(tenant, name).is_some_and(|s| s.is_managed())
    }

    /// The sinks of the file's sources.
    pub fn sinks(&self) -> impl Iterator<Item = Sink<'_>> {
        self.catalog().in_file.iter().flat_map(Source::sinks)
    }
}
