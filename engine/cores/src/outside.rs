//! A core's resources for sinks: DNS, TLS settings, file writers and connection limits.
//!
//! Runs on a shard core.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_config::descriptors::Shares;
use ankusa_config::resolved::Source;
use ankusa_delivery::sinks::{CoreSinks, FileWriters, SinkContext};
use ankusa_net::client::{Client, ClientConfig, TlsClient};
use ankusa_net::dns::{Resolver, ResolverThreads};
use ankusa_wal::Host;

use crate::Core;

/// Lower bound of a core's idle connection limit. Without idle connections, every delivery would have to
/// connect.
const IDLE_MIN: usize = 8;

/// Node-wide resources for outgoing connections and file sinks.
#[derive(Clone)]
pub struct Outside {
    /// How the file descriptor limit is divided.
    pub shares: Shares,
    /// The DNS lookup threads.
    pub resolver: ResolverThreads,
    /// The default TLS settings of sinks.
    pub tls: Option<TlsClient>,
    /// The writers of file sinks.
    pub files: FileWriters,
    /// The other state that the sinks of all cores share.
    pub sinks: std::sync::Arc<ankusa_delivery::sinks::Registry>,
}

impl Core {
    /// The core's DNS cache, which survives a reload.
    pub fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    /// The host's trusted certificates, if they could be loaded.
    pub fn default_tls(&self) -> Option<&TlsClient> {
        self.outside.tls.as_ref()
    }

    /// Builds this core's sinks for a configuration.
    pub fn sinks(&self, config: &Config) -> Result<CoreSinks, String> {
        let config = Arc::new(config.clone());
        self.sinks_of(&config, &config.catalog().in_file)
    }

    /// Builds this core's sinks for `sources`, with a new HTTP client. The error is a message for the operator.
    pub fn sinks_of(&self, config: &Arc<Config>, sources: &[Source]) -> Result<CoreSinks, String> {
        let outside = &self.outside;
        let context = SinkContext {
            host: Rc::clone(&self.host) as Rc<dyn Host>,
            client: Client::new(self.client(config)),
            resolver: self.resolver.clone(),
            egress: Rc::new(config.egress.clone()),
            files: outside.files.clone(),
            registry: Arc::clone(&outside.sinks),
        };
        let registry = self.observer.metrics.registry();
        let share = self.schedulers().concurrency(config.dispatch.concurrency);
        CoreSinks::of(config, sources, &context, share, |name| registry.sink(name))
            .map_err(|e| e.to_string())
    }

    /// The limits of the HTTP client that the core's sinks share. The dispatcher, which schedules the deliveries,
    /// already limits their concurrency. The client must allow every delivery that it starts, because by then the hook
    /// has been read from disk, and a refusal would waste that read.
    fn client(&self, config: &Config) -> ClientConfig {
        let outside = &self.outside;
        // Add one connection for each shard's scheduler, because each may run one delivery even at the node's limit.
        // Double the sum, because abandoned connections may still be closing.
        let connections =
            2 * (outside.shares.inflight(config) as usize + self.schedulers().count());
        let idle = outside.shares.idle(config) as usize;
        let idle_max = (idle / self.port.cores().max(1)).max(IDLE_MIN);
        let defaults = ClientConfig::default();
        ClientConfig {
            tls: outside.tls.clone(),
            idle_max,
            // Keep many idle connections for one destination, because the attempts in flight to a slow consumer
            // vary by hundreds.
            idle_per_destination_max: defaults.idle_per_destination_max.max(idle_max / 2),
            connections_per_destination_max: connections,
            connections_max: connections,
            ..defaults
        }
    }
}
