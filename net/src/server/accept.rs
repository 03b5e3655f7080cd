//! Owns the tasks of one core's HTTP server: the accept loop, the receiver of connections from other cores, and the
//! *sweep*, which checks the timeouts of all connections periodically. It also stops the server. The `member` of a
//! server is its entry in the `ServerGroup`, through which the cores of a port hand connections to each other.
//!
//! All these tasks, and those of the connections, run on the core that started the server.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_ring::Timer;
use futures_lite::FutureExt;
use futures_lite::io::{AsyncRead, AsyncWrite};

use super::account::Metered;
use super::limits::SWEEP_MS;
use super::state::ServerState;
use super::{Gauges, Handler, Limits, LimitsError, Transport, connection, transport};
use crate::Listener;

/// Connections accepted in a row before other tasks get their turn.
const ACCEPT_RUN_MAX: u32 = 32;
/// Minimum and maximum backoff after a failed accept.
const ACCEPT_PAUSE_MS: (u64, u64) = (10, 1000);

/// A running server on this core.
///
/// Dropping it does not stop it; call [`Server::stop`].
pub struct Server {
    core: Rc<ServerState>,
    listener: Rc<Listener>,
}

/// The result of [`Server::stop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopReport {
    /// Connections that were still open when the grace period ended.
    pub connections_left: usize,
}

/// The clock of a server under test, see [`Server::manual_clock`].
pub struct ManualClock(Rc<ServerState>);

impl ManualClock {
    /// Advances the clock and signals every connection whose timeout has expired.
    pub fn advance(&self, ms: u64) {
        self.0.clock.advance_manually(ms);
        self.0.account.advance(ms);
        self.0.sweep();
    }
}

impl Server {
    /// Starts serving HTTP over `transport`.
    pub fn start<H: Handler>(
        listener: Listener,
        handler: Rc<H>,
        limits: Limits,
        mut transport: Transport,
    ) -> Result<Server, LimitsError> {
        limits.check()?;
        // A borrowed listener belongs to a temporary server, which accepts only until the cores take over the port.
        if listener.is_borrowed() {
            transport.group = None;
        }
        let core = Rc::new(ServerState::new(limits, transport, Rc::clone(&handler)));
        let listener = Rc::new(listener);
        ankusa_ring::spawn(sweep(Rc::clone(&core)));
        ankusa_ring::spawn(adopt(Rc::clone(&core), Rc::clone(&handler)));
        ankusa_ring::spawn(accept(Rc::clone(&core), Rc::clone(&listener), handler));
        Ok(Server { core, listener })
    }

    /// The address that the server listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// The server's gauges and counters.
    pub fn gauges(&self) -> Arc<Gauges> {
        Arc::clone(&self.core.gauges)
    }

    /// For tests: stops the clock that drives timeouts. Only the returned handle advances it.
    pub fn manual_clock(&self) -> ManualClock {
        self.core.clock.advance_manually(0);
        ManualClock(Rc::clone(&self.core))
    }

    /// Keeps serving, but ends each connection after its next response: with `Connection: close`
    /// on HTTP/1.1 and GOAWAY on HTTP/2. Idle connections stay open, because a request may already
    /// be in transit.
    pub fn disable_keep_alive(&self) {
        self.core.keep_alive.set(false);
    }

    /// Stops listening, closes idle connections and waits up to `grace` for requests in flight to get their
    /// normal response. Connections that remain after that keep running.
    pub async fn stop(self, grace: Duration) -> StopReport {
        self.core.begin_stop();
        self.listener.shut();
        let late = async {
            Timer::new(grace).await;
        };
        poll_fn(|cx| self.core.poll_empty(cx)).or(late).await;
        StopReport {
            connections_left: self.core.open_count(),
        }
    }

    /// Waits until the connections that are open now have ended, or until none of them has ended for `pause`. A client with
    /// a connection pool uses its connections one by one, and closing them meanwhile would fail a request in transit.
    pub async fn drain_pools(&self, pause: Duration) {
        let core = &self.core;
        let began_ms = core.clock.now_ms();
        let mut changed_ms = began_ms;
        let mut left = core.open_since(began_ms);
        while left > 0 && core.clock.now_ms() < changed_ms + pause.as_millis() as u64 {
            Timer::new(Duration::from_millis(5)).await;
            let open = core.open_since(began_ms);
            if open != left {
                left = open;
                changed_ms = core.clock.now_ms();
            }
        }
    }

    /// Stops accepting, and waits until each connection has had its last response or is `age_max` old.
    /// [`Server::stop`] alone would close a new connection whose first request is in transit.
    pub async fn stop_accepting(&self, age_max: Duration) {
        let core = &self.core;
        self.disable_keep_alive();
        self.listener.shut();
        core.member.iter().for_each(|member| member.leave());
        let answered = async {
            while core.has_new_connection(age_max.as_millis() as u64) {
                Timer::new(Duration::from_millis(2)).await;
            }
        };
        answered.or(ankusa_ring::sleep(age_max)).await;
    }
}

/// Serves one connection over any stream, for callers without a socket, and returns when it ends. Timeouts are not
/// enforced.
pub async fn serve_stream<H: Handler, S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    peer: SocketAddr,
    handler: Rc<H>,
    limits: Limits,
) -> Result<(), LimitsError> {
    limits.check()?;
    let core = Rc::new(ServerState::new(
        limits,
        Transport::default(),
        Rc::clone(&handler),
    ));
    connection::run(core.open(peer.ip()), handler, stream, peer).await;
    Ok(())
}

async fn sweep(core: Rc<ServerState>) {
    let sweeps = async {
        while !(core.is_stopping() && core.open_count() == 0) {
            Timer::new(Duration::from_millis(SWEEP_MS)).await;
            core.sweep();
        }
    };
    // The *account* enforces the limits on memory and connections. For as long as the sweeps run, it serves the
    // connections that wait for memory or for permission to read.
    core.account.relieve(sweeps).await;
}

async fn accept<H: Handler>(core: Rc<ServerState>, listener: Rc<Listener>, handler: Rc<H>) {
    let mut pause_ms = ACCEPT_PAUSE_MS.0;
    let mut run = 0;
    loop {
        if core.is_stopping() {
            return;
        }
        match listener.accept_with(|stream| core.assign(stream)).await {
            Ok(stream) => {
                pause_ms = ACCEPT_PAUSE_MS.0;
                if let Some(peer) = peer_of(&core, &stream) {
                    // At the connection limit, this closes other connections. That happens after the accept, so that
                    // none is closed unless a new client is waiting.
                    poll_fn(|cx| core.poll_room(cx)).await;
                    if core.is_stopping() {
                        return;
                    }
                    serve(&core, &handler, stream, peer);
                }
            }
            Err(_) if core.is_stopping() || listener.is_handed_over() => return,
            Err(error) => {
                core.gauges.accept_failures.add(1);
                if pause_ms == ACCEPT_PAUSE_MS.0 {
                    tracing::warn!(%error, address = %listener.local_addr(), "cannot accept a connection");
                }
                Timer::new(Duration::from_millis(pause_ms)).await;
                pause_ms = (pause_ms * 2).min(ACCEPT_PAUSE_MS.1);
            }
        }
        run += 1;
        // The account asks for a yield after each accept while many connections wait for permission to read.
        if run == ACCEPT_RUN_MAX || core.account.delays_accept() {
            run = 0;
            match ankusa_ring::Ring::current() {
                Some(ring) => ring.next_turn().await,
                None => ankusa_ring::executor::yield_queue().await,
            }
        }
    }
}

/// Serves the connections that other cores have accepted on this port, and handed over to balance the load.
async fn adopt<H: Handler>(core: Rc<ServerState>, handler: Rc<H>) {
    let Some(member) = &core.member else { return };
    while let Some(streams) = poll_fn(|cx| member.poll_inbox(cx)).await {
        for stream in streams {
            let stream = stream.bind();
            if !core.is_stopping()
                && let Some(peer) = peer_of(&core, &stream)
            {
                serve(&core, &handler, stream, peer);
            }
        }
        ankusa_ring::yield_if_needed().await;
    }
}

/// The address of a new connection. If the client has already disconnected, counts the connection as ended.
fn peer_of(core: &ServerState, stream: &ankusa_ring::TcpStream) -> Option<SocketAddr> {
    let peer = stream.peer_addr().inspect_err(|error| {
        tracing::debug!(%error, "accepted connection without a peer");
        core.gauges.connections_accepted.add(1);
        core.member
            .iter()
            .for_each(|member| member.connection_ended());
    });
    peer.ok().map(canonical)
}

/// Starts the task of a connection.
fn serve<H: Handler>(
    core: &Rc<ServerState>,
    handler: &Rc<H>,
    stream: ankusa_ring::TcpStream,
    peer: SocketAddr,
) {
    let entry = core.open(peer.ip());
    let handler = Rc::clone(handler);
    let stream = Metered::new(stream, &entry.held);
    // A handshake is a PROXY protocol header or a TLS handshake, which precedes the first request.
    if core.transport.has_handshake() {
        ankusa_ring::spawn(transport::run(entry, handler, stream, peer));
    } else {
        ankusa_ring::spawn(connection::run(entry, handler, stream, peer));
    }
}

/// Converts an IPv4-mapped address, as a socket bound to `::` reports it, to IPv4.
fn canonical(peer: SocketAddr) -> SocketAddr {
    SocketAddr::new(peer.ip().to_canonical(), peer.port())
}
