//! The ingest port: bound before the data directory is opened, then handed to the cores.
//!
//! During a start, connections wait in the socket's queue, which systemd keeps across a restart. If the
//! start takes longer, a temporary thread answers `/health` with 200 and everything else with 503. That
//! thread counts its refusals, and extends systemd's start timeout.

use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_config::{CertificateError, Config};
use ankusa_cores::ingest::{StartupIngest, StartupRefusals};
use ankusa_limits::log_limited;
use ankusa_net::server::{
    Handler, Head, HeadDecision, Limits, LimitsError, Refusal, Request, Response, Server,
    ServerGroup, Transport, TransportError,
};
use ankusa_net::{ListenError, ReservedPort, ensure_unclaimed, listen, reserve};
use ankusa_runtime::executor;
use ankusa_runtime::executor::{Backend, SpawnError};
use ankusa_runtime::gaps::Gaps;
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::{Home, HomeError};

use super::certificate::Certificate;
use super::systemd;

/// How long to wait for the kernel to release the ports of a node that was just killed.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long connections wait on a new socket. Liveness probes commonly time out after a second.
const NEW_SOCKET_HOLD: Duration = Duration::from_millis(700);
/// Connection limit during startup. Low, to leave file descriptors for recovery.
const STARTUP_CONNECTIONS_MAX: usize = 128;
/// How often the startup thread checks whether it can exit.
const STARTUP_POLL: Duration = Duration::from_millis(100);
/// How far each notification extends systemd's start timeout.
const START_EXTENSION: Duration = Duration::from_secs(20);
/// Minimum time between two log lines about rejected connections of one kind.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The listening socket with its TLS and proxy settings. Each core gets a clone.
#[derive(Clone)]
pub(super) struct IngestPort {
    socket: ReservedPort,
    transport: Transport,
    /// How long connections wait for the cores, if the socket is that of the previous process.
    pub(super) restart_hold: Option<Duration>,
    /// Whether a supervisor keeps the socket for the next process.
    pub(super) is_stored: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PortError {
    #[error("{1}. Check {0}.ip and {0}.port, and whether another process uses the port")]
    Listen(&'static str, ListenError),
    #[error(transparent)]
    AlreadyRunning(Box<HomeError>),
    #[error("http.tls: {0}")]
    Certificate(#[from] CertificateError),
    #[error("http.acme: {0}")]
    Acme(#[from] super::acme::AcmeError),
    #[error("http.limits: {0}")]
    Limits(#[from] LimitsError),
    #[error(transparent)]
    Spawn(#[from] SpawnError),
}

impl IngestPort {
    /// Checks that both ports are free, binds or inherits the ingest socket and starts answering on it.
    pub(super) fn open(
        config: &Config,
        backend: Backend,
        health_body: &'static str,
        refusals: Arc<StartupRefusals>,
        gaps: Arc<Gaps>,
    ) -> Result<(IngestPort, Option<Certificate>), PortError> {
        let address = SocketAddr::new(config.http.ip, config.http.port);
        let inherited = inherit(address);
        let restart_hold = inherited
            .is_some()
            .then(|| Duration::from_millis(config.http.limits.request_deadline_ms));
        if inherited.is_none() {
            ensure_free(config, "http", address)?;
        }
        ensure_free(
            config,
            "admin",
            SocketAddr::new(config.admin.ip, config.admin.port),
        )?;
        let (mut port, certificate) = IngestPort::new(config, || match inherited {
            Some(socket) => reserve(socket.into(), address),
            None => bind_and_store(address),
        })?;
        port.restart_hold = restart_hold;
        port.is_stored = restart_hold.is_some() || systemd::stores_sockets();
        let limits = limits(config, STARTUP_CONNECTIONS_MAX);
        let (startup, config) = (port.clone(), config.clone());
        let handler = move || Starting {
            health_body,
            ingest: StartupIngest::new(&config, refusals, gaps),
        };
        executor::spawn_small(backend, "startup", move || {
            startup.answer_until_taken(handler, limits)
        })?;
        Ok((port, certificate))
    }

    fn new(
        config: &Config,
        socket: impl FnOnce() -> Result<ReservedPort, ListenError>,
    ) -> Result<(IngestPort, Option<Certificate>), PortError> {
        let certificate = match (&config.http.tls, &config.http.acme) {
            (Some(paths), Some(acme)) => Some(Certificate::automatic(paths, acme)?),
            (Some(paths), None) => Some(Certificate::load(paths)?),
            (None, _) => None,
        };
        let mut transport = Transport::default();
        transport.tls = certificate.as_ref().map(|c| c.identity.clone());
        transport.trusted_proxies = config.http.trusted_proxies.iter().copied().collect();
        transport.trusted_proxies = transport
            .trusted_proxies
            .with_header(config.http.client_ip_header.as_deref());
        transport.proxy_protocol = config.http.proxy_protocol;
        transport.on_error = Some(log_rejected);
        transport.group = Some(ServerGroup::with_memory(config.connection_bytes_max()).into());
        let port = IngestPort {
            socket: socket().map_err(|error| PortError::Listen("http", error))?,
            transport,
            restart_hold: None,
            is_stored: false,
        };
        Ok((port, certificate))
    }

    /// Starts the server of the current core.
    pub(super) fn serve(
        self,
        handler: Rc<impl Handler>,
        limits: Limits,
    ) -> Result<Server, PortError> {
        let listener = self
            .socket
            .take()
            .map_err(|error| PortError::Listen("http", error))?;
        Server::start(listener, handler, limits, self.transport).map_err(PortError::from)
    }

    /// Most starts end while the connections still wait, so `handler` is called only after that time.
    async fn answer_until_taken(self, handler: impl FnOnce() -> Starting, limits: Limits) {
        let hold = self.restart_hold.unwrap_or(NEW_SOCKET_HOLD);
        if wait_until_taken(&self.socket, hold).await {
            return;
        }
        let handler = Rc::new(handler());
        let listener = self.socket.lend();
        let server = match Server::start(listener, handler, limits, self.transport) {
            Ok(server) => server,
            Err(error) => return tracing::error!("{}", PortError::from(error)),
        };
        // No client may stay connected to this server after the cores have started.
        server.disable_keep_alive();
        while !wait_until_taken(&self.socket, START_EXTENSION / 4).await {}
        // Each accepted connection still gets its response, or reaches a timeout.
        while server.gauges().connections_open.get() > 0 {
            ankusa_ring::sleep(STARTUP_POLL).await;
        }
        server.stop(Duration::ZERO).await;
    }
}

/// Returns whether a core has taken the socket within `timeout`.
async fn wait_until_taken(socket: &ReservedPort, timeout: Duration) -> bool {
    systemd::extend_timeout(timeout + START_EXTENSION);
    let end = Instant::now() + timeout;
    while !socket.is_taken() && Instant::now() < end {
        ankusa_ring::sleep(STARTUP_POLL).await;
    }
    socket.is_taken()
}

/// The socket of the previous process, unless the address has changed.
fn inherit(address: SocketAddr) -> Option<TcpListener> {
    let socket = systemd::take_socket()?;
    if socket.local_addr().is_ok_and(|bound| bound == address) {
        return Some(socket);
    }
    systemd::release_socket();
    None
}

fn bind_and_store(address: SocketAddr) -> Result<ReservedPort, ListenError> {
    let (socket, bound) = listen(address)?;
    let socket = TcpListener::from(socket);
    systemd::store_socket(&socket);
    reserve(socket.into(), bound)
}

/// With `SO_REUSEPORT`, a second node would otherwise share the port without an error.
fn ensure_free(config: &Config, area: &'static str, address: SocketAddr) -> Result<(), PortError> {
    ensure_unclaimed(address, PORT_RELEASE_TIMEOUT).map_err(|error| {
        match Home::hold(&config.node.data_dir) {
            Err(locked @ HomeError::Locked { .. }) => PortError::AlreadyRunning(Box::new(locked)),
            _ => PortError::Listen(area, error),
        }
    })
}

/// The limits of one server, from `http.limits`.
pub(super) fn limits(config: &Config, connections_max: usize) -> Limits {
    let limits = &config.http.limits;
    Limits {
        connections_max,
        head_bytes_max: limits.head_bytes as usize,
        headers_max: limits.header_count as usize,
        first_byte_ms: limits.first_byte_timeout_ms,
        head_ms: limits.head_timeout_ms,
        body_ms: limits.body_timeout_ms,
        idle_ms: limits.idle_timeout_ms,
        ..Limits::default()
    }
}

fn log_rejected(peer: SocketAddr, error: &TransportError) {
    match error {
        TransportError::ProxyHeader(_) => log_limited!(
            warn, LOG_INTERVAL, %peer,
            "{error}. With http.proxy_protocol, every address in http.trusted_proxies must send \
             the header, also for health checks"
        ),
        TransportError::UnexpectedProxyHeader => log_limited!(
            warn, LOG_INTERVAL, %peer,
            "{error}. If this peer is your proxy, set http.proxy_protocol: true and add it to \
             http.trusted_proxies. If the proxy preserves client addresses, turn the protocol off there"
        ),
        TransportError::Tls(cause) if cause.kind() == std::io::ErrorKind::Unsupported => {
            log_limited!(
                warn, LOG_INTERVAL, %peer,
                "{error}. If this peer is your sender, give it an http:// URL, or set http.tls"
            )
        }
        TransportError::Tls(_) => log_limited!(
            info, LOG_INTERVAL, %peer,
            "{error}. Check that the client uses https and trusts the certificate, and that \
             http.proxy_protocol matches the proxy's setting"
        ),
    }
}

/// Answers requests while the node starts. Stores no hook.
struct Starting {
    health_body: &'static str,
    ingest: StartupIngest,
}

impl Handler for Starting {
    type Admitted = std::convert::Infallible;

    fn on_head(&self, head: &Head<'_>) -> HeadDecision<Self::Admitted> {
        HeadDecision::Refuse(match (head.method(), head.path()) {
            (b"GET" | b"HEAD", b"/health") => Response::fixed(200, self.health_body),
            (b"GET" | b"HEAD", b"/ready") => {
                Response::fixed(503, r#"{"store":"recovering"}"#).retry_after(1)
            }
            _ => self.ingest.refuse(head, System::REAL.wall_ms()),
        })
    }

    async fn handle(&self, _: Request, admitted: Self::Admitted) -> Response {
        match admitted {}
    }

    fn refusal(&self, refusal: Refusal) -> Response {
        ankusa_cores::ingest::refusal(refusal)
    }
}
