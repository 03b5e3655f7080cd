//! The connections of the pull port, with their limits.
//!
//! Unlike the admin port's server, this one cancels a request whose client has left. Otherwise an abandoned long poll
//! would take the next hook, which no other consumer could receive until its visibility timeout ends.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::sink_types::PullPort;
use ankusa_delivery::sinks::pull::CONTENT_TYPE;
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::protocol::PullError;
use super::{Port, actions};

/// The limit on the head of a request, and on its body.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The timeout for each of the TLS handshake, the next request's head, and its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time from one request to the next. It ends a connection whose client does not read.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Starts the thread, which ends with the process.
pub(super) fn start(port: Arc<Port>, settings: &PullPort) -> io::Result<()> {
    let runtime = ankusa_runtime::tokio_runtime()?;
    let listener = runtime.block_on(TcpListener::bind(settings.address))?;
    runtime.spawn(accept(
        Arc::clone(&port),
        listener,
        settings.connections_max,
    ));
    let thread = std::thread::Builder::new().name("pull".into());
    thread
        .spawn::<_, ()>(move || runtime.block_on(port.maintain()))
        .map(drop)
}

async fn accept(port: Arc<Port>, listener: TcpListener, connections_max: usize) {
    let (room, minute) = (
        Arc::new(Semaphore::new(connections_max)),
        Duration::from_secs(60),
    );
    while let Ok(permit) = Arc::clone(&room).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let port = Arc::clone(&port);
                tokio::spawn(async move {
                    if let Err(error) = serve(&port, stream).await {
                        tracing::debug!(%error, "pull connection failed");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                ankusa_limits::log_limited!(warn, minute, %error, "cannot accept a pull connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        if room.available_permits() == 0 {
            ankusa_limits::log_limited!(
                warn,
                minute,
                connections_max,
                "pull.max_connections is reached; further consumers wait"
            );
        }
    }
}

async fn serve(port: &Port, stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let Some(identity) = &port.identity else {
        return serve_http(port, stream).await;
    };
    let acceptor = TlsAcceptor::from(identity.http1_config());
    serve_http(port, timeout(READ_TIMEOUT, acceptor.accept(stream)).await??).await
}

async fn serve_http(port: &Port, stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let requested = Notify::new();
    let service = hyper::service::service_fn(|request| {
        requested.notify_one();
        read_and_respond(port, request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(READ_TIMEOUT)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let stalled = async {
        loop {
            timeout(EXCHANGE_TIMEOUT, requested.notified()).await?;
        }
    };
    futures_lite::future::or(
        async { connection.await.map_err(io::Error::other) },
        stalled,
    )
    .await
}

async fn read_and_respond(
    port: &Port,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = timeout(
        READ_TIMEOUT,
        Limited::new(body, REQUEST_BYTES_MAX).collect(),
    )
    .await
    .ok()
    .and_then(Result::ok);
    let request = body.map(|body| Request::from_parts(head, body.to_bytes()));
    Ok(respond(port, request).await.map(Full::from))
}

/// Handles one request, and builds its HTTP response. `request` is `None` if its body could not be read.
pub async fn respond(port: &Port, request: Option<Request<Bytes>>) -> Response<Bytes> {
    let result = match request {
        Some(request) => actions::handle(port, &request).await,
        None => Err(PullError::Body),
    };
    let status = result
        .as_ref()
        .map_or_else(|error| error.kind().0, |_| http::StatusCode::OK);
    let body = result.unwrap_or_else(|error| error.to_json());
    let mut response = Response::new(Bytes::from(serde_json::to_vec(&body).unwrap_or_default()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert("content-type", HeaderValue::from_static(CONTENT_TYPE));
    if !status.is_success() {
        // Close the connection after any error, so that a client without the secret cannot occupy one of the limited
        // connections.
        headers.insert("connection", HeaderValue::from_static("close"));
    }
    response
}
