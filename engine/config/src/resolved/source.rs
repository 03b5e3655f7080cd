//! A source with all of its settings, wherever it is defined.

use std::sync::{Arc, OnceLock};

use ankusa_runtime::names::SourceId;

use crate::areas::routing::RoutingConfig;
use crate::counts::SourceCounts;
use crate::managed::ManagedSource;
use crate::{DispatchConfig, EgressConfig, HttpConfig, Routing, SinkConfig, SourceConfig};

/// Dereferences to the settings, with the node's defaults filled in. Clones share the settings.
#[derive(Clone)]
pub struct Source {
    pub counts: Arc<SourceCounts>,
    /// What the sinks may connect to.
    pub egress: Arc<EgressConfig>,
    pub(super) origin: Origin,
}

#[derive(Clone)]
pub(super) enum Origin {
    File(Arc<SourceConfig>),
    Managed {
        stored: Arc<ManagedSource>,
        defaults: Arc<DispatchConfig>,
        /// Built on first use. A pass over 20,000 sources often needs only what [`Source::as_written`] has.
        config: OnceLock<Arc<SourceConfig>>,
    },
}

#[derive(Clone)]
pub struct Sink<'a> {
    pub source: &'a Source,
    pub config: &'a SinkConfig,
    /// Among the sinks of the source.
    pub index: usize,
    /// The routing of the source, and this sink's index in it.
    pub routing: Option<(&'a Arc<RoutingConfig>, usize)>,
}

impl std::ops::Deref for Source {
    type Target = SourceConfig;

    fn deref(&self) -> &SourceConfig {
        match &self.origin {
            Origin::File(config) => config,
            Origin::Managed {
                stored,
                defaults,
                config,
            } => config.get_or_init(|| stored.resolve(defaults).into()),
        }
    }
}

impl HttpConfig {
    /// The path of a source without its tenant, if that reaches it.
    pub fn short_path(&self, tenant: &str, name: &str, is_managed: bool) -> Option<String> {
        let has_one = self.routing == Routing::Path && tenant == "default" && !is_managed;
        has_one.then(|| format!("{}/{name}", self.prefix.trim_end_matches('/')))
    }
}

impl Source {
    pub fn new(
        config: SourceConfig,
        counts: Arc<SourceCounts>,
        egress: Arc<EgressConfig>,
    ) -> Source {
        Source {
            counts,
            egress,
            origin: Origin::File(config.into()),
        }
    }

    /// The stored revision, if the source is managed.
    pub fn managed(&self) -> Option<&ManagedSource> {
        match &self.origin {
            Origin::File(_) => None,
            Origin::Managed { stored, .. } => Some(stored),
        }
    }

    pub fn is_managed(&self) -> bool {
        self.managed().is_some()
    }

    /// The shortest path of the source. Only a source of the file has one without its tenant.
    pub fn path(&self, http: &HttpConfig) -> String {
        let (prefix, SourceId { tenant, source }) = (http.prefix.trim_end_matches('/'), self.id());
        let short = http.short_path(tenant, source, self.is_managed());
        short.unwrap_or_else(|| format!("{prefix}/{tenant}/{source}"))
    }

    pub fn id(&self) -> SourceId<&str> {
        match self.managed() {
            Some(stored) => SourceId::new(stored.tenant(), stored.name()),
            None => SourceId::new(self.tenant.as_str(), self.name.as_str()),
        }
    }

    /// The settings without the node's defaults for retries and timeouts. Builds nothing.
    pub fn as_written(&self) -> &SourceConfig {
        match &self.origin {
            Origin::File(config) => config,
            Origin::Managed { stored, .. } => &stored.source,
        }
    }

    pub fn routing(&self) -> Option<&Arc<RoutingConfig>> {
        self.as_written().routing.as_ref()
    }

    pub fn is_ordered(&self) -> bool {
        let mut sinks = self.routing().into_iter().flat_map(|own| &own.sinks);
        sinks.any(|sink| sink.sequence.is_ordered)
    }

    /// Whether any of its sinks is ordered or has `debounce`.
    pub fn keeps_order(&self) -> bool {
        let mut sinks = self.routing().into_iter().flat_map(|own| &own.sinks);
        sinks.any(|sink| sink.sequence.keeps_order())
    }

    pub fn sink(&self, name: &str) -> Option<&SinkConfig> {
        self.sinks.iter().find(|sink| sink.name == name)
    }

    /// In the order of the source.
    pub fn sinks(&self) -> impl Iterator<Item = Sink<'_>> {
        self.sinks.iter().enumerate().map(|(index, config)| {
            let routing = self.routing();
            let in_routing =
                routing.and_then(|r| r.sinks.iter().position(|s| s.name == config.name));
            Sink {
                source: self,
                config,
                index,
                routing: routing.zip(in_routing),
            }
        })
    }
}
