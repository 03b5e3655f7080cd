//! Replaces the connections of a node's HTTP sinks in the fleet simulation.

use ankusa_net::client::{CallError, Response};
use ankusa_wal::Envelope;
use ankusa_wal::host::LocalFuture;

use super::Registry;

pub trait Endpoints: Send + Sync {
    /// Sends a hook, after its transform, to the URL with this path.
    fn post(
        &self,
        path: &str,
        hook: &Envelope<'_>,
        timeout_ms: u64,
    ) -> LocalFuture<Result<Response, CallError>>;

    fn can_connect(&self) -> bool;
}

impl Registry {
    pub fn with_endpoints(endpoints: Box<dyn Endpoints>) -> Registry {
        let registry = Registry::default();
        registry.endpoints.get_or_init(|| endpoints);
        registry
    }
}
