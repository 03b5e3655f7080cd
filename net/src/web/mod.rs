//! A general HTTP/1.1 server built on hyper, for the admin port. It buffers whole requests and responses, and
//! is not used for the ingest port.
//!
//! It limits concurrent connections, the body size, and the time for the head, the body and the response.
//! Each connection checks its own deadline twice a second. The handler has no timeout. Runs on a reactor
//! core.

mod socket_owner;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ankusa_ring::{TcpStream, Timer};
use bytes::{Bytes, BytesMut};
use futures_lite::FutureExt;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};

use crate::Listener;
use crate::hyper_io::HyperIo;
use crate::tls::CurrentIdentity;

/// How often a connection checks its deadline.
const TICK: Duration = Duration::from_millis(500);
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Size of a connection's read buffer, which also limits the request head.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Handles fully buffered requests.
#[expect(
    async_fn_in_trait,
    reason = "single-threaded: the future needs no Send bound"
)]
pub trait WebService: 'static {
    /// Whether requests to a listener on loopback get a [`LocalUser`].
    const NEEDS_LOCAL_USER: bool = false;

    /// Returns the response to a request.
    async fn call(&self, request: Request<Bytes>) -> Response<Full<Bytes>>;

    /// The body of an error response that the server generates: 413, 408, or 400 for a truncated body.
    fn refusal(&self, status: StatusCode) -> Bytes;
}

/// The client's address, stored in the extensions of each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer(pub SocketAddr);

/// The user ID of a client on this host. It is in the extensions of each request if the kernel could name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalUser(pub u32);

/// What is known about the other end of a connection.
#[derive(Clone, Copy)]
struct Client {
    peer: Peer,
    user: Option<LocalUser>,
}

/// Limits of a [`WebServer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebLimits {
    /// Limit on concurrent connections. Further connections wait in the kernel's backlog.
    pub connections_max: usize,
    /// Size limit of a request body.
    pub body_bytes_max: usize,
    /// Timeout of each phase: receiving the head, receiving the body and sending the response. It is also the
    /// idle timeout.
    pub phase_ms: u64,
}

impl Default for WebLimits {
    fn default() -> Self {
        WebLimits {
            connections_max: 256,
            body_bytes_max: 1_000_000,
            phase_ms: 30_000,
        }
    }
}

struct Shared {
    identity: Option<CurrentIdentity>,
    limits: WebLimits,
    stopping: Cell<bool>,
    open: Cell<usize>,
    accepting: Cell<Option<Waker>>,
    stopper: Cell<Option<Waker>>,
    /// Wakers of connections, woken once when stopping. Bounded by `connections_max`.
    connections: RefCell<Vec<Rc<Deadline>>>,
}

/// The deadline of a connection's current phase. `None` while the body is read or the handler runs.
#[derive(Default)]
struct Deadline {
    at: Cell<Option<Instant>>,
    waker: Cell<Option<Waker>>,
}

/// A running server. Dropping it does not stop it; call [`WebServer::stop`].
pub struct WebServer {
    shared: Rc<Shared>,
    listener: Rc<Listener>,
}

impl WebServer {
    /// Starts accepting and serving connections, with TLS if there is an identity.
    pub fn start<S: WebService>(
        listener: Listener,
        service: Rc<S>,
        limits: WebLimits,
        identity: Option<CurrentIdentity>,
    ) -> WebServer {
        let shared = Rc::new(Shared {
            identity,
            limits,
            stopping: Cell::new(false),
            open: Cell::new(0),
            accepting: Cell::new(None),
            stopper: Cell::new(None),
            connections: RefCell::default(),
        });
        let listener = Rc::new(listener);
        ankusa_ring::spawn(accept(Rc::clone(&shared), Rc::clone(&listener), service));
        WebServer { shared, listener }
    }

    /// The address that the server listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Stops listening, closes idle connections and waits up to `grace` for the others to end. Returns the
    /// number still open.
    pub async fn stop(self, grace: Duration) -> usize {
        self.shared.stopping.set(true);
        self.listener.shut();
        let wakers = self
            .shared
            .connections
            .borrow()
            .iter()
            .filter_map(|d| d.waker.take())
            .collect::<Vec<_>>();
        wakers
            .into_iter()
            .chain(self.shared.accepting.take())
            .for_each(Waker::wake);
        let late = async {
            Timer::new(grace).await;
        };
        let empty = poll_fn(|cx| {
            self.shared.stopper.set(Some(cx.waker().clone()));
            if self.shared.open.get() == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        empty.or(late).await;
        self.shared.open.get()
    }
}

async fn accept<S: WebService>(shared: Rc<Shared>, listener: Rc<Listener>, service: Rc<S>) {
    loop {
        poll_fn(|cx| {
            shared.accepting.set(Some(cx.waker().clone()));
            let room = shared.open.get() < shared.limits.connections_max;
            if room || shared.stopping.get() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        if shared.stopping.get() {
            return;
        }
        match listener.accept().await {
            Ok(stream) => {
                let entry = Entry::new(&shared);
                let address = listener.local_addr();
                ankusa_ring::spawn(serve(entry, stream, address, Rc::clone(&service)));
            }
            Err(_) if shared.stopping.get() => return,
            Err(error) => {
                tracing::warn!(%error, address = %listener.local_addr(), "cannot accept an admin connection");
                Timer::new(ACCEPT_PAUSE).await;
            }
        }
        ankusa_ring::yield_if_needed().await;
    }
}

/// Counts a connection as open until it is dropped.
struct Entry {
    shared: Rc<Shared>,
    deadline: Rc<Deadline>,
}

impl Entry {
    fn new(shared: &Rc<Shared>) -> Entry {
        shared.open.set(shared.open.get() + 1);
        let deadline = Rc::<Deadline>::default();
        shared.connections.borrow_mut().push(Rc::clone(&deadline));
        Entry {
            shared: Rc::clone(shared),
            deadline,
        }
    }

    fn restart(&self) {
        self.deadline.at.set(Some(
            Instant::now() + Duration::from_millis(self.shared.limits.phase_ms),
        ));
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.shared.open.set(self.shared.open.get() - 1);
        self.shared
            .connections
            .borrow_mut()
            .retain(|d| !Rc::ptr_eq(d, &self.deadline));
        self.shared
            .accepting
            .take()
            .into_iter()
            .chain(self.shared.stopper.take())
            .for_each(Waker::wake);
    }
}

/// The user at the other end of `stream`, which the listener at `server` has accepted.
fn local_user(stream: &TcpStream, client: SocketAddr, server: SocketAddr) -> Option<LocalUser> {
    let user = socket_owner::user_of(client, server).inspect_err(|error| {
        tracing::debug!(%error, "cannot ask the kernel for the user of a connection");
    });
    // IMPORTANT: after a reset, another user's connection can have the same addresses, so this one must still exist.
    stream.peer_addr().ok()?;
    user.ok()?.map(LocalUser)
}

async fn serve<S: WebService>(entry: Entry, stream: TcpStream, server: SocketAddr, service: Rc<S>) {
    let Ok(peer) = stream.peer_addr() else { return };
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let client = Client {
        peer: Peer(peer),
        user: match S::NEEDS_LOCAL_USER && server.ip().is_loopback() {
            true => local_user(&stream, peer, server),
            false => None,
        },
    };
    let Some(identity) = &entry.shared.identity else {
        return serve_http(entry, stream, client, service).await;
    };
    let late = async {
        Timer::new(Duration::from_millis(entry.shared.limits.phase_ms)).await;
        Err(std::io::ErrorKind::TimedOut.into())
    };
    match identity.http1_acceptor().accept(stream).or(late).await {
        Ok(stream) => serve_http(entry, stream, client, service).await,
        Err(error) => tracing::debug!(%error, "admin TLS handshake failed"),
    }
}

async fn serve_http<S: WebService>(
    entry: Entry,
    stream: impl futures_lite::AsyncRead + futures_lite::AsyncWrite + Unpin,
    client: Client,
    service: Rc<S>,
) {
    entry.restart();
    let answer = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.peer);
        if let Some(user) = client.user {
            request.extensions_mut().insert(user);
        }
        let (service, entry) = (&service, &entry);
        async move {
            let response = answer(entry, &**service, request).await;
            entry.restart();
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(HyperIo::new(stream), answer);
    let mut connection = pin!(connection);
    let mut told = false;
    let mut tick = Timer::new(TICK);
    let ended = poll_fn(|cx| {
        if entry.shared.stopping.get() && !told {
            told = true;
            connection.as_mut().graceful_shutdown();
        }
        if let Poll::Ready(end) = connection.as_mut().poll(cx) {
            return Poll::Ready(Some(end));
        }
        entry.deadline.waker.set(Some(cx.waker().clone()));
        if poll_tick(&mut tick, cx, || {
            entry
                .deadline
                .at
                .get()
                .is_some_and(|at| at <= Instant::now())
        }) {
            return Poll::Ready(None);
        }
        Poll::Pending
    })
    .await;
    match ended {
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::debug!(%error, "admin connection failed"),
        None => tracing::debug!("admin connection timed out"),
    }
}

/// Polls the timer until it is pending. Returns true if `late` returned true at a tick.
fn poll_tick(tick: &mut Timer, cx: &mut Context<'_>, late: impl Fn() -> bool) -> bool {
    while Pin::new(&mut *tick).poll(cx).is_ready() {
        if late() {
            return true;
        }
        *tick = Timer::new(TICK);
    }
    false
}

async fn answer<S: WebService>(
    entry: &Entry,
    service: &S,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (parts, body) = request.into_parts();
    let limits = &entry.shared.limits;
    let late = async {
        Timer::new(Duration::from_millis(limits.phase_ms)).await;
        Err(StatusCode::REQUEST_TIMEOUT)
    };
    entry.deadline.at.set(None);
    match collect(body, limits.body_bytes_max).or(late).await {
        Ok(body) => service.call(Request::from_parts(parts, body)).await,
        Err(status) => {
            let mut response = Response::new(Full::new(service.refusal(status)));
            *response.status_mut() = status;
            let headers = response.headers_mut();
            headers.insert(
                hyper::header::CONNECTION,
                hyper::header::HeaderValue::from_static("close"),
            );
            headers.insert(
                hyper::header::CONTENT_TYPE,
                hyper::header::HeaderValue::from_static("application/json"),
            );
            response
        }
    }
}

async fn collect(mut body: Incoming, bytes_max: usize) -> Result<Bytes, StatusCode> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| StatusCode::BAD_REQUEST)?;
        if let Ok(data) = frame.into_data() {
            if whole.len() + data.len() > bytes_max {
                return Err(StatusCode::PAYLOAD_TOO_LARGE);
            }
            whole.extend_from_slice(&data);
        }
    }
    Ok(whole.freeze())
}
