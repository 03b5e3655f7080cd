//! The HTTP client below `object_store`.
//!
//! A request times out when it has made no progress for some time, whatever its size. The pooled
//! connections are then discarded, because they have probably stopped answering too. Unlike the
//! library's client, this one accepts a self-signed certificate that is among the trusted ones.

use std::collections::VecDeque;
use std::error::Error;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ankusa_net::client::TlsClient;
use ankusa_net::types::{Body, Bytes, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Method, StatusCode};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

use super::resolver::Resolver;

#[cfg(test)]
mod tests;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time without progress after which a hedged request is sent again.
const HEDGE_AFTER: Duration = Duration::from_secs(1);
/// The limit on concurrent copies of a request.
const COPIES_MAX: usize = 3;
/// The unit in which an upload reports progress.
const PIECE_BYTES: usize = 32 << 10;
/// Progress is invisible while socket buffers drain. These are their assumed size and lowest rate.
const BUFFERED_BYTES_MAX: usize = 3 << 20;
const DRAIN_BYTES_PER_MS: usize = 1 << 10;
/// Google Cloud Storage and Cloudflare R2 allow one write per object and second.
const THROTTLE_PAUSE: Duration = Duration::from_secs(1);

/// What an `async_trait` method returns.
pub(super) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The state that all HTTP clients of one store share.
#[derive(Default)]
pub(super) struct Shared {
    tls: OnceLock<TlsClient>,
    resolver: Arc<Resolver>,
    /// Whether a response has had a version ID.
    pub(super) keeps_versions: AtomicBool,
    /// Whether the store has answered that it does not implement a conditional write.
    pub(super) lacks_conditional_writes: AtomicBool,
    /// Counts the files that were removed from a series.
    pub(super) removals: AtomicU64,
    /// The last series that had no start for its listings, and when that was read.
    pub(super) series_without_start: Mutex<Option<(object_store::path::Path, std::time::Instant)>>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub(super) struct Connector {
    /// The time without progress after which a request fails.
    pub(super) timeout: Duration,
    /// Whether a stalled request is sent again on a new connection before it has failed.
    pub(super) hedges: bool,
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
struct Transport {
    connector: Connector,
    allows_http: bool,
    connect_timeout: Duration,
    pool: Mutex<Option<reqwest::Client>>,
}

#[derive(Debug, thiserror::Error)]
#[error("timed out after {} s without progress", .0.as_secs())]
struct Stalled(Duration);

/// Marks Amazon S3's response to a conditional write while another write of the object is in progress.
#[derive(Clone)]
struct WriteInProgress;

/// A request body that reports when the connection takes a piece of it.
struct ReportingBody {
    body: HttpRequestBody,
    rest: Bytes,
    progress: Arc<Notify>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The library changes these two options for the metadata service of the host.
        let option = |key| options.get_config_value(&key).unwrap_or_default();
        let seconds = option(ClientConfigKey::ConnectTimeout)
            .trim_end_matches('s')
            .parse();
        Ok(HttpClient::new(Transport {
            connector: self.clone(),
            allows_http: option(ClientConfigKey::AllowHttp) == "true",
            connect_timeout: seconds.map_or(CONNECT_TIMEOUT, Duration::from_secs),
            pool: Mutex::default(),
        }))
    }
}

impl HttpService for Transport {
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> Boxed<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(async move {
            let response = self.send_copies(&request).await.map_err(|error| {
                let host = request.uri().host().unwrap_or_default();
                match self.connector.shared.resolver.error(host) {
                    Some(lookup) => HttpError::new(error.kind(), lookup),
                    None => error,
                }
            })?;
            let has_version = |name| response.headers().get(name).is_some_and(|id| id != "null");
            if has_version("x-amz-version-id") || has_version("x-ms-version-id") {
                self.connector
                    .shared
                    .keeps_versions
                    .store(true, Ordering::Relaxed);
            }
            if response.status() == StatusCode::TOO_MANY_REQUESTS {
                tokio::time::sleep(THROTTLE_PAUSE).await;
            }
            Ok(response)
        })
    }
}

impl Transport {
    fn pool(&self) -> MutexGuard<'_, Option<reqwest::Client>> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pooled_client(
        &self,
        request: &HttpRequest,
    ) -> Result<reqwest::Client, Box<dyn Error + Send + Sync>> {
        let mut pool = self.pool();
        match &*pool {
            Some(client) => Ok(client.clone()),
            None => Ok(pool.insert(self.new_client(request)?).clone()),
        }
    }

    /// A client without connections.
    fn new_client(
        &self,
        request: &HttpRequest,
    ) -> Result<reqwest::Client, Box<dyn Error + Send + Sync>> {
        let builder = reqwest::Client::builder()
            .user_agent("ankusa")
            .https_only(!self.allows_http)
            .http1_only()
            .dns_resolver(Arc::clone(&self.connector.shared.resolver))
            .connect_timeout(self.connect_timeout);
        // All requests of a transport go to one service. Loading the certificates is slow.
        let builder = if request.uri().scheme_str() == Some("http") {
            builder.tls_certs_only([])
        } else {
            let cache = &self.connector.shared.tls;
            let tls = cache
                .get()
                .cloned()
                .map_or_else(|| TlsClient::load(None), Ok)?;
            builder
                .tls_backend_preconfigured(Arc::unwrap_or_clone(cache.get_or_init(|| tls).config()))
        };
        Ok(builder.build()?)
    }

    /// Returns the first response to any copy of the request, and cancels the other copies. The connections of the
    /// copy that was answered become the pool.
    async fn send_copies(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let timeout = self.connector.timeout;
        let is_hedged = self.connector.hedges && is_safe_to_copy(request);
        let drain_ms = request.body().content_length().min(BUFFERED_BYTES_MAX) / DRAIN_BYTES_PER_MS;
        let patience =
            Duration::from_millis(drain_ms as u64) + if is_hedged { HEDGE_AFTER } else { timeout };
        let progress = Arc::new(Notify::new());
        let mut copies = JoinSet::new();
        let mut handles = VecDeque::<AbortHandle>::new();
        let mut stalled = Duration::ZERO;
        while stalled < timeout {
            // The first copy stays, because the store may only be slow.
            if handles.len() == COPIES_MAX
                && let Some(second) = handles.remove(1)
            {
                second.abort();
            }
            let client = match stalled.is_zero() {
                true => self.pooled_client(request),
                false => self.new_client(request),
            };
            let client =
                client.map_err(|error| HttpError::new_boxed(HttpErrorKind::Unknown, error))?;
            let sent = send(client.clone(), request.clone(), Arc::clone(&progress));
            handles.push_back(copies.spawn(async { (client, sent.await) }));
            loop {
                tokio::select! {
                    biased;
                    Some(ended) = copies.join_next() => match ended {
                        Ok((client, result)) if is_final(&result) || copies.is_empty() => {
                            if !stalled.is_zero() {
                                *self.pool() = result.is_ok().then_some(client);
                            }
                            return result.map_err(to_http_error);
                        }
                        _ => {}
                    },
                    () = progress.notified() => {}
                    () = tokio::time::sleep(patience) => break,
                }
            }
            stalled += patience;
        }
        *self.pool() = None;
        Err(HttpError::new(HttpErrorKind::Timeout, Stalled(stalled)))
    }
}

/// Whether the other copies need not be awaited. The write in progress is probably one of them.
fn is_final(result: &reqwest::Result<HttpResponse>) -> bool {
    result
        .as_ref()
        .is_ok_and(|response| response.extensions().get::<WriteInProgress>().is_none())
}

/// A read, or a write that cannot replace an object.
fn is_safe_to_copy(request: &HttpRequest) -> bool {
    let has = |name: &str, value: &str| request.headers().get(name).is_some_and(|own| own == value);
    request.method() == Method::GET
        || has("if-none-match", "*")
        || has("x-goog-if-generation-match", "0")
}

/// The library retries every request after an error of the kind `Request`. That is safe, because a
/// conditional write that fails is read back. Resets are routine: stores close idle connections, and
/// MinIO closes one after it rejects a write.
fn to_http_error(error: reqwest::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error.without_url())
}

/// Sends one copy and reads its whole response, which is a range of an object or a page of a listing.
async fn send(
    client: reqwest::Client,
    request: HttpRequest,
    progress: Arc<Notify>,
) -> reqwest::Result<HttpResponse> {
    let (head, body) = request.into_parts();
    let body = match body.as_bytes().cloned() {
        Some(bytes) => reqwest::Body::from(bytes),
        None => reqwest::Body::wrap(ReportingBody {
            body,
            rest: Bytes::new(),
            progress: Arc::clone(&progress),
        }),
    };
    let request = client.request(head.method, head.uri.to_string());
    let mut incoming = request.headers(head.headers).body(body).send().await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = incoming.chunk().await? {
        progress.notify_one();
        bytes.extend_from_slice(&chunk);
    }
    let mut status = incoming.status();
    let has_code = |code| String::from_utf8_lossy(&bytes).contains(&format!("<Code>{code}<"));
    // Amazon S3 reports an upload that has paused with 400, which the library would not retry.
    if status == StatusCode::BAD_REQUEST && has_code("RequestTimeout") {
        status = StatusCode::REQUEST_TIMEOUT;
    }
    let is_conflict = status == StatusCode::CONFLICT && has_code("ConditionalRequestConflict");
    let mut response = HttpResponse::new(bytes.into());
    if is_conflict {
        // The other write can still fail, so this must be retried. The library would report that the object exists.
        status = StatusCode::SERVICE_UNAVAILABLE;
        response.extensions_mut().insert(WriteInProgress);
    }
    *response.status_mut() = status;
    *response.headers_mut() = std::mem::take(incoming.headers_mut());
    Ok(response)
}

impl Body for ReportingBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        self.progress.notify_one();
        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}
