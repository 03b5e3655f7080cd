//! The connection pool of one core, keyed by destination.
//!
//! Invariant: a connection is either in a call or idle in the pool, and is counted until it is dropped. The
//! pool limits the connections per destination and in total, the idle connections, and the idle time.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use ankusa_ring::TcpStream;
use futures_lite::FutureExt;
use futures_rustls::TlsConnector;
use hyper::header::HeaderValue;
use rustls::pki_types::ServerName;

use super::deadlines::Deadlines;
use super::error::CallError;
use super::route::Route;
use super::stream::Stream;
use super::tls::TlsClient;
use crate::paced::Paced;

/// How often idle connections are checked for expiry.
const SWEEP: Duration = Duration::from_secs(1);

/// How to reach a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scheme {
    /// Plain HTTP.
    Http,
    /// HTTP over TLS.
    Https,
}

/// The host and address to call. Calls to equal destinations share connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Plain or TLS.
    pub scheme: Scheme,
    /// The host name in the URL. TLS verifies it, and it is sent in the `Host` header.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The address to dial, resolved and checked by the caller.
    pub ip: IpAddr,
}

/// Few destinations differ only in their scheme or address.
impl std::hash::Hash for Destination {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write(self.host.as_bytes());
        state.write_u16(self.port);
    }
}

/// The value of the `Host` header for a destination.
fn authority(destination: &Destination) -> String {
    let host = &destination.host;
    let bracketed = host.contains(':') && !host.starts_with('[');
    let host = if bracketed {
        format!("[{host}]")
    } else {
        host.clone()
    };
    match (destination.scheme, destination.port) {
        (Scheme::Http, 80) | (Scheme::Https, 443) => host,
        (_, port) => format!("{host}:{port}"),
    }
}

/// Limits of one core's client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The default TLS settings. Without them, a TLS call fails unless its route has its own.
    pub tls: Option<TlsClient>,
    /// How long an idle connection is kept.
    pub idle_ms: u64,
    /// Idle connections kept per destination.
    pub idle_per_destination_max: usize,
    /// Limit on idle connections over all destinations.
    pub idle_max: usize,
    /// Limit on connections per destination.
    pub connections_per_destination_max: usize,
    /// Limit on connections over all destinations.
    pub connections_max: usize,
}

impl Default for ClientConfig {
    fn default() -> Self {
        ClientConfig {
            tls: None,
            idle_ms: 30_000,
            idle_per_destination_max: 32,
            idle_max: 1024,
            connections_per_destination_max: 256,
            connections_max: 8192,
        }
    }
}

impl std::fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TlsClient({} roots)", self.roots_count())
    }
}

/// Gauges and counters of one core's client.
#[derive(Debug, Default)]
pub struct ClientGauges {
    /// Connections open now.
    pub connections_open: Cell<u64>,
    /// Open connections that are idle.
    pub connections_idle: Cell<u64>,
    /// Connections made.
    pub connections_made: Cell<u64>,
    /// Calls that reused an idle connection.
    pub reused: Cell<u64>,
    /// Calls sent again because the idle connection they took had been closed.
    pub resent: Cell<u64>,
}

fn bump(cell: &Cell<u64>) {
    cell.set(cell.get() + 1);
}

/// An open connection.
pub(super) struct Socket {
    pub(super) stream: Stream,
    /// The `Host` header, if the destination's name is a valid header value.
    pub(super) host: Option<HeaderValue>,
    route: Route,
    place: Place,
}

/// Counts a connection against the limits until it is dropped.
struct Place {
    inner: Weak<Inner>,
    destination: Rc<Destination>,
}

struct Idle {
    socket: Box<Socket>,
    since: Instant,
}

#[derive(Default)]
struct Host {
    open_count: usize,
    /// Oldest first.
    idle: Vec<Idle>,
}

pub(super) struct Inner {
    config: ClientConfig,
    hosts: RefCell<HashMap<Rc<Destination>, Host, foldhash::fast::RandomState>>,
    pub(super) deadlines: Deadlines,
    /// The time of the last sweep, which is precise enough for idle times.
    swept: Cell<Instant>,
    pub(super) gauges: ClientGauges,
}

/// The HTTP client of one core. Clones share the connection pool.
#[derive(Clone)]
pub struct Client {
    pub(super) inner: Rc<Inner>,
    pub(super) route: Route,
}

impl Client {
    /// Creates a client on the current core.
    pub fn new(config: ClientConfig) -> Client {
        let inner = Rc::new(Inner {
            config,
            hosts: RefCell::default(),
            deadlines: Deadlines::new(Instant::now()),
            swept: Cell::new(Instant::now()),
            gauges: ClientGauges::default(),
        });
        ankusa_ring::spawn(sweep(Rc::downgrade(&inner)));
        Client {
            inner,
            route: Route::default(),
        }
    }

    /// A client that connects by `route`. It shares this client's pool, limits and gauges.
    pub fn via(&self, route: Route) -> Client {
        Client {
            inner: Rc::clone(&self.inner),
            route,
        }
    }

    /// The client's gauges and counters.
    pub fn gauges(&self) -> &ClientGauges {
        &self.inner.gauges
    }

    /// Closes every idle connection.
    pub fn close_idle(&self) {
        self.inner.keep_idle(|_| false);
    }

    /// The most recently used idle connection to `destination` that was made by `route`. Closes those that it finds
    /// first on which the server has hung up or sent unrequested data.
    pub(super) fn take_idle(
        &self,
        destination: &Destination,
        route: &Route,
    ) -> Option<Box<Socket>> {
        let inner = &*self.inner;
        loop {
            let mut hosts = inner.hosts.borrow_mut();
            let idle = &mut hosts.get_mut(destination)?.idle;
            // IMPORTANT: a connection carries the client certificate that it was made with.
            let at = idle.iter().rposition(|idle| idle.socket.route == *route)?;
            let mut socket = idle.remove(at).socket;
            drop(hosts);
            let gauge = &inner.gauges.connections_idle;
            gauge.set(gauge.get() - 1);
            if socket.stream.is_quiet() {
                bump(&inner.gauges.reused);
                return Some(socket);
            }
        }
    }

    /// Returns a connection to the pool after its request was sent and its response was read completely.
    pub(super) fn give_back(&self, socket: Box<Socket>) {
        self.inner.give_back(socket);
    }

    /// Opens a connection, including the proxy tunnel and TLS. The caller applies the timeout.
    ///
    /// # Cancel safety
    /// Dropping the future closes the partly opened connection.
    pub(super) async fn open(
        &self,
        destination: &Rc<Destination>,
        route: &Route,
    ) -> Result<Socket, CallError> {
        let place = self
            .inner
            .enter(destination)
            .ok_or(CallError::TooManyConnections)?;
        let tcp = Client::dial(destination, route)
            .await
            .map_err(CallError::Connect)?;
        let stream = match destination.scheme {
            Scheme::Http => Stream::Plain(tcp),
            Scheme::Https => {
                let tls = route.tls.as_ref().or(self.inner.config.tls.as_ref());
                let tls = tls.ok_or(CallError::NoTls)?;
                let name = ServerName::try_from(destination.host.clone())
                    .map_err(|_| CallError::HostName)?;
                let connector = TlsConnector::from(std::sync::Arc::clone(&tls.config));
                let stream = connector.connect(name, tcp).await.map_err(CallError::Tls)?;
                Stream::Tls(Box::new(stream))
            }
        };
        bump(&self.inner.gauges.connections_made);
        Ok(Socket {
            stream,
            host: HeaderValue::try_from(authority(destination)).ok(),
            route: route.clone(),
            place,
        })
    }

    /// Opens a TCP connection to the destination, or a tunnel to it through the route's proxy.
    async fn dial(destination: &Destination, route: &Route) -> io::Result<Paced<TcpStream>> {
        let connect = async |address: SocketAddr| -> io::Result<_> {
            Ok(Paced::new(TcpStream::connect(address).await?))
        };
        let Some(proxy) = &route.proxy else {
            return connect(SocketAddr::new(destination.ip, destination.port)).await;
        };
        let tunnel = async {
            let mut tcp = connect(proxy.address).await?;
            proxy.open_tunnel(&mut tcp, destination).await?;
            Ok(tcp)
        };
        tunnel.await.map_err(|error: io::Error| {
            io::Error::new(error.kind(), format!("proxy {}: {error}", proxy.address))
        })
    }
}

impl Inner {
    fn give_back(&self, socket: Box<Socket>) {
        let mut hosts = self.hosts.borrow_mut();
        let Some(host) = hosts.get_mut(&*socket.place.destination) else {
            unreachable!("an open connection is counted in its host");
        };
        let since = self.swept.get();
        host.idle.push(Idle { socket, since });
        let gauge = &self.gauges.connections_idle;
        if host.idle.len() <= self.config.idle_per_destination_max
            && gauge.get() < self.config.idle_max as u64
        {
            return bump(gauge);
        }
        let mut surplus = host.idle.remove(0);
        // Dropping a socket borrows `hosts`.
        drop(hosts);
        surplus.socket.stream.close_now();
    }

    fn enter(self: &Rc<Self>, destination: &Rc<Destination>) -> Option<Place> {
        if self.gauges.connections_open.get() >= self.config.connections_max as u64 {
            return None;
        }
        let mut hosts = self.hosts.borrow_mut();
        let host = hosts.entry(Rc::clone(destination)).or_default();
        if host.open_count >= self.config.connections_per_destination_max {
            return None;
        }
        host.open_count += 1;
        bump(&self.gauges.connections_open);
        Some(Place {
            inner: Rc::downgrade(self),
            destination: Rc::clone(destination),
        })
    }

    /// Closes the idle connections for which `keep` is false.
    fn keep_idle(&self, keep: impl Fn(&mut Idle) -> bool) {
        let mut dropped = Vec::new();
        for host in self.hosts.borrow_mut().values_mut() {
            dropped.extend(host.idle.extract_if(.., |idle| !keep(idle)));
        }
        self.gauges
            .connections_idle
            .set(self.gauges.connections_idle.get() - dropped.len() as u64);
        dropped
            .into_iter()
            .for_each(|mut idle| idle.socket.stream.close_now());
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Some(inner) = self.inner.upgrade() else {
            return;
        };
        inner
            .gauges
            .connections_open
            .set(inner.gauges.connections_open.get() - 1);
        let mut hosts = inner.hosts.borrow_mut();
        if let Some(host) = hosts.get_mut(&*self.destination) {
            host.open_count -= 1;
            if host.open_count == 0 && host.idle.is_empty() {
                hosts.remove(&*self.destination);
            }
        }
    }
}

/// Enforces the deadlines of requests and closes expired idle connections.
async fn sweep(weak: Weak<Inner>) {
    while let Some(inner) = weak.upgrade() {
        let now = Instant::now();
        if now >= inner.swept.get() + SWEEP {
            inner.swept.set(now);
            let kept = Duration::from_millis(inner.config.idle_ms);
            inner.keep_idle(|idle| now - idle.since < kept && idle.socket.stream.is_quiet());
        }
        let next = inner.deadlines.expire(now, inner.swept.get() + SWEEP);
        drop(inner);
        let earlier = poll_fn(|cx| match weak.upgrade() {
            Some(inner) => inner.deadlines.poll_earlier(next, cx),
            None => Poll::Ready(()),
        });
        earlier.or(ankusa_ring::sleep(next - now)).await;
    }
}
