//! What a core reaches the world with: names, trust, files, connections, and how many of them.
//!
//! Runs on a shard core.

use std::rc::Rc;

use ankusa_net::client::{Client, ClientConfig, TlsClient};
use ankusa_net::dns::ResolverThreads;
use ankusa_wal::Host;

use crate::config::Config;
use crate::config::descriptors::Shares;
use crate::cores::Core;
use crate::delivery::sinks::{CoreSinks, FileWriters, SinkContext};

/// Idle connections that a core keeps at least: without any, each delivery would begin with a new one.
const IDLE_MIN: usize = 8;

/// What a core reaches the world with.
#[derive(Clone)]
pub struct Outside {
    /// What may be open at once.
    pub shares: Shares,
    /// Threads that look names up.
    pub resolver: ResolverThreads,
    /// Trust for sinks over TLS.
    pub tls: Option<TlsClient>,
    /// The writers of files.
    pub files: FileWriters,
}

impl Core {
    /// The sinks of a configuration, on this core.
    pub fn sinks(&self, config: &Config) -> Result<CoreSinks, String> {
        let outside = &self.outside;
        let context = SinkContext {
            host: Rc::clone(&self.host) as Rc<dyn Host>,
            client: Client::new(self.client(config)),
            resolver: self.resolver.clone(),
            egress: Rc::new(config.egress.clone()),
            files: outside.files.clone(),
        };
        let registry = self.observer.metrics.registry();
        let share = self.schedulers().concurrency(config.dispatch.concurrency);
        CoreSinks::build(config, &context, share, |name| registry.sink(name))
            .map_err(|e| e.to_string())
    }

    /// The limits of the client that its sinks share. How many deliveries go on at once is decided when
    /// one starts, its hook not read yet; a client that refused some of them would only waste that.
    fn client(&self, config: &Config) -> ClientConfig {
        let outside = &self.outside;
        // A scheduler has room for one delivery at least; what was given up may still be closing.
        let connections =
            2 * (outside.shares.inflight(config) as usize + self.schedulers().count());
        let idle = outside.shares.idle(config) as usize;
        ClientConfig {
            tls: outside.tls.clone(),
            idle_max: (idle / self.port.cores().max(1)).max(IDLE_MIN),
            connections_per_destination_max: connections,
            connections_max: connections,
            ..ClientConfig::default()
        }
    }
}
