//! The client of one store: its timeouts, and the thread that runs its I/O.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use object_store::list::PaginatedListStore;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::empty_dirs::EmptyDirs;
use super::error::Service;
use super::transport::{Connector, Shared};
use crate::Traffic;

/// The timeout of a request without a large body.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request that transfers or copies more than [`CONTROL_BYTES_MAX`].
const DATA_TIMEOUT: Duration = Duration::from_secs(120);
const CONTROL_BYTES_MAX: u64 = 64 << 10;
const RETRIES_MAX: usize = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A back end of `object_store`.
pub(super) trait Backend: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Backend for T {}

pub(super) struct Client {
    /// Has a short timeout, so that a store that does not answer is detected early.
    pub(super) control: Arc<dyn Backend>,
    pub(super) data: Arc<dyn Backend>,
    pub(super) runtime: Handle,
    pub(super) service: Service,
    /// The bucket, for messages.
    pub(super) url: String,
    pub(super) shared: Arc<Shared>,
    pub(super) empty_dirs: EmptyDirs,
    /// Dropping the sender ends the I/O thread.
    _stop: oneshot::Sender<()>,
}

/// Allows plain HTTP only if the endpoint asks for it.
pub(super) fn options_for(endpoint: Option<&str>) -> ClientOptions {
    let is_http = endpoint.is_some_and(|url| url.to_ascii_lowercase().starts_with("http:"));
    ClientOptions::new().with_allow_http(is_http)
}

impl Client {
    pub(super) fn start<B: Backend>(
        service: Service,
        url: String,
        traffic: Traffic,
        build: impl Fn(Connector, RetryConfig) -> object_store::Result<B>,
    ) -> io::Result<Client> {
        let shared = Arc::<Shared>::default();
        let with_timeout = |timeout| -> io::Result<Arc<dyn Backend>> {
            let connector = Connector {
                timeout,
                hedges: traffic == Traffic::IntakeLog,
                shared: Arc::clone(&shared),
            };
            let retry = RetryConfig {
                backoff: BackoffConfig {
                    max_backoff: BACKOFF_MAX,
                    ..BackoffConfig::default()
                },
                max_retries: RETRIES_MAX,
                retry_timeout: timeout,
            };
            Ok(Arc::new(
                build(connector, retry).map_err(|error| service.unusable(&error.to_string()))?,
            ))
        };
        let control = with_timeout(CONTROL_TIMEOUT)?;
        let data = match traffic {
            Traffic::Background => with_timeout(DATA_TIMEOUT)?,
            Traffic::IntakeLog => Arc::clone(&control),
        };
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let client = Client {
            control,
            data,
            runtime: runtime.handle().clone(),
            service,
            url,
            shared,
            empty_dirs: EmptyDirs::default(),
            _stop: stop,
        };
        let thread = std::thread::Builder::new().name("bucket".into());
        thread.spawn(move || runtime.block_on(stopped))?;
        Ok(client)
    }

    /// The client whose timeout suits a transfer of this size.
    pub(super) fn for_size(&self, bytes: u64) -> &Arc<dyn Backend> {
        if bytes > CONTROL_BYTES_MAX {
            &self.data
        } else {
            &self.control
        }
    }

    /// Blocks until the request completes.
    pub(super) fn run<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let result = self.runtime.block_on(request);
        result.map_err(|error| self.service.explain(&error))
    }
}
