//! The connection to NATS, requests to the JetStream API, and readiness. Runs on the client thread.
//!
//! During a leader election a publish gets "no responders", exactly as when the stream is missing.
//! Only the API error "stream not found" is therefore taken to mean that it does not exist.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use ankusa_intake::log::{AskError, Bounds, Readiness};
use ankusa_intake::record::{NAMES, probe_headers};
use ankusa_ring::lock;
use async_nats::connection::State;
use async_nats::jetstream::stream::{Config, Info};
use async_nats::{Client, ConnectError, ConnectErrorKind, Event, HeaderMap, Request, ServerError};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::ack;
use super::settings::JetstreamSettings;

/// Timeout of one API request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the adapter's tasks share.
pub(super) struct Connection {
    pub(super) settings: JetstreamSettings,
    pub(super) readiness: AtomicU8,
    pub(super) certificate_ends_s: Mutex<Option<i64>>,
    /// Set by the first successful connect. The client then reconnects by itself.
    client: OnceLock<Client>,
    connect_error: Mutex<Option<AskError>>,
    /// The latest permissions violation. The server reports it apart from the request, which times out.
    violation: Arc<Mutex<Option<(Instant, String)>>>,
    /// The server has announced that it will shut down.
    lame_duck: Arc<Notify>,
}

/// A follower answers its leader every second.
const FOLLOWER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The stream as its leader describes it.
pub(super) struct Stream {
    pub(super) identity: String,
    pub(super) bounds: Bounds,
    pub(super) config: Config,
    pub(super) live_replicas: u32,
}

impl Connection {
    pub(super) fn new(settings: JetstreamSettings) -> Connection {
        Connection {
            settings,
            readiness: AtomicU8::new(Readiness::Unknown as u8),
            certificate_ends_s: Mutex::default(),
            client: OnceLock::new(),
            connect_error: Mutex::default(),
            violation: Arc::default(),
            lame_duck: Arc::default(),
        }
    }

    /// Connects, and keeps the readiness and the certificate expiry current.
    pub(super) async fn monitor(self: Arc<Self>) {
        let mut previous = Readiness::Unknown;
        loop {
            self.read_certificates().await;
            let readiness = self.check().await;
            // One lost request, or a reconnect to another server, is not yet an outage.
            let may_be_brief = matches!(readiness, Readiness::NoLeader | Readiness::Unreachable);
            if !(may_be_brief && previous == Readiness::Up) {
                self.readiness.store(readiness as u8, Ordering::Release);
            }
            previous = readiness;
            let announced = tokio::time::timeout(MONITOR_INTERVAL, self.lame_duck.notified());
            if announced.await.is_ok() {
                self.leave_server().await;
            }
        }
    }

    /// Reconnects. A server in lame duck mode accepts no connections, so the client finds another.
    async fn leave_server(&self) {
        if let Some(client) = self.connected() {
            tracing::info!("the NATS server is shutting down; moving to another one");
            let _ = client.force_reconnect().await;
            // A request that is sent now could still go to the old server and get no reply.
            sleep(MONITOR_INTERVAL).await;
        }
    }

    /// Whether the stream answered recently. If so, a lost connection or leader may be back soon.
    pub(super) fn is_up(&self) -> bool {
        Readiness::from_u8(self.readiness.load(Ordering::Acquire)) == Readiness::Up
    }

    /// The client, if it is connected or has only just lost its connection.
    pub(super) fn connected_or_reconnecting(&self) -> Option<&Client> {
        self.connected()
            .or(self.client.get().filter(|_| self.is_up()))
    }

    async fn read_certificates(&self) {
        let Some(tls) = self.settings.tls.clone() else {
            return;
        };
        let read = tokio::task::spawn_blocking(move || {
            let chain = tls.identity.map(|(chain, _)| chain);
            crate::certificate::earliest_end_s(chain.as_deref(), tls.ca.as_deref())
        });
        let ends_s = read.await.ok().flatten();
        *lock(&self.certificate_ends_s) = ends_s;
    }

    async fn check(&self) -> Readiness {
        let error = match self.connected() {
            Some(_) => None,
            None => self.connect().await.err(),
        };
        *lock(&self.connect_error) = error;
        match self.stream().await {
            Ok(_) => Readiness::Up,
            Err(AskError::NotFound(_)) => Readiness::NotFound,
            Err(AskError::Denied(_)) => Readiness::Denied,
            Err(_) if self.connected().is_some() => Readiness::NoLeader,
            Err(_) => Readiness::Unreachable,
        }
    }

    /// Opens a connection. Only the first is kept. Later ones find the cause of an outage, which the
    /// client's own reconnects do not report.
    async fn connect(&self) -> Result<(), AskError> {
        let options = self
            .settings
            .connect_options()
            .map_err(|e| AskError::Denied(e.to_string()))?;
        let (violation, lame_duck) = (Arc::clone(&self.violation), Arc::clone(&self.lame_duck));
        let options = options.event_callback(move |event| {
            match event {
                Event::ServerError(ServerError::Other(text))
                    if text.starts_with("Permissions Violation") =>
                {
                    *lock(&violation) = Some((Instant::now(), text));
                }
                Event::LameDuckMode => lame_duck.notify_one(),
                _ => {}
            }
            std::future::ready(())
        });
        let client = options.connect(self.settings.servers.clone()).await;
        let _ = self.client.set(client.map_err(|e| self.explain(&e))?);
        Ok(())
    }

    fn explain(&self, error: &ConnectError) -> AskError {
        let text = error.to_string();
        // Most handshake failures arrive as I/O errors.
        let is_tls = text.contains("certificate") || text.contains("fatal alert");
        match error.kind() {
            ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                AskError::Denied(format!(
                    "{text}; check intake.jetstream.credentials, username and password, or token"
                ))
            }
            kind if is_tls || kind == ConnectErrorKind::Tls => {
                AskError::Denied(format!("{text}; check intake.jetstream.tls"))
            }
            _ => AskError::Unreachable(format!("{}: {text}", self.settings.servers.join(","))),
        }
    }

    /// The client, if it is connected now.
    pub(super) fn connected(&self) -> Option<&Client> {
        self.client
            .get()
            .filter(|client| client.connection_state() == State::Connected)
    }

    /// The connected client. Waits briefly for a connect that is in progress.
    pub(super) async fn client(&self) -> Result<&Client, AskError> {
        let started = Instant::now();
        while started.elapsed() < REQUEST_TIMEOUT {
            if let Some(client) = self.connected() {
                return Ok(client);
            }
            if let Some(error) = lock(&self.connect_error).clone() {
                return Err(error);
            }
            sleep(Duration::from_millis(20)).await;
        }
        Err(AskError::Unreachable(
            "not connected to a NATS server".into(),
        ))
    }

    /// The error for a permission that the server denied since `since`, on `subject` or on the replies.
    pub(super) fn denied(&self, subject: &str, since: Instant) -> Option<AskError> {
        let violation = lock(&self.violation);
        let (at, text) = violation.as_ref()?;
        (*at >= since && (text.contains(subject) || text.contains("Subscription")))
            .then(|| AskError::Denied(format!("{text}; allow it for the node's NATS user")))
    }

    async fn request(&self, subject: String, request: Request) -> Result<Bytes, AskError> {
        let client = self.client().await?;
        let started = Instant::now();
        // The client's shared inbox never frees the entry of an unanswered request.
        let request = request.inbox(client.new_inbox()).timeout(None);
        let limit = REQUEST_TIMEOUT.max(self.settings.publish_timeout);
        let cause = match tokio::time::timeout(limit, client.send_request(subject.clone(), request))
            .await
        {
            Ok(Ok(reply)) => return Ok(reply.payload),
            Ok(Err(error)) => error.kind().to_string(),
            Err(_) => "timed out".to_owned(),
        };
        Err(self.denied(&subject, started).unwrap_or_else(|| {
            AskError::Unreachable(format!(
                "{subject}: {cause}; check that JetStream is enabled and a majority of its servers is up"
            ))
        }))
    }

    /// Calls `$JS.API.<operation>.<stream>`. Returns `Value::Null` for "no message found".
    pub(super) async fn api(&self, operation: &str, body: Value) -> Result<Value, AskError> {
        let stream = &self.settings.stream;
        let subject = format!("$JS.API.{operation}.{stream}");
        let reply = self
            .request(subject, Request::new().payload(body.to_string().into()))
            .await?;
        let reply: Value = serde_json::from_slice(&reply).map_err(|e| unreachable(operation, e))?;
        let Some(error) = reply.get("error") else {
            return Ok(reply);
        };
        let description = error["description"].as_str().unwrap_or("unknown error");
        match error["err_code"].as_u64() {
            Some(10037) => Ok(Value::Null),
            Some(10059) => Err(AskError::NotFound(stream.clone())),
            // JetStream is not enabled for the account or the server.
            Some(10039 | 10076) => Err(AskError::Denied(description.to_owned())),
            _ => Err(unreachable(operation, description)),
        }
    }

    /// Reads the configuration and state of the stream.
    pub(super) async fn stream(&self) -> Result<Stream, AskError> {
        let name = &self.settings.stream;
        let info = self.api("STREAM.INFO", json!({})).await?;
        let info: Info = serde_json::from_value(info).map_err(|e| unreachable("STREAM.INFO", e))?;
        let followers = info.cluster.iter().flat_map(|cluster| &cluster.replicas);
        // `current` is also false for a follower that is one message behind.
        let live_followers = followers
            .filter(|peer| {
                !peer.offline
                    && peer.active < FOLLOWER_SILENCE_MAX
                    && (peer.current || !peer.active.is_zero())
            })
            .count();
        // Without a leader any replica answers, possibly with stale state.
        if info.cluster.is_some_and(|cluster| cluster.leader.is_none()) {
            return Err(unreachable(name, "the stream has no leader"));
        }
        Ok(Stream {
            // Another fleet name means another subject, which lacks the node's earlier records.
            identity: format!(
                "{}@{}",
                self.settings.fleet,
                info.created.unix_timestamp_nanos()
            ),
            bounds: Bounds {
                earliest: info.state.first_sequence.saturating_sub(1),
                head: info.state.last_sequence,
            },
            config: info.config,
            live_replicas: 1 + live_followers as u32,
        })
    }

    /// Publishes a record that readers skip and returns its position. Everything confirmed earlier is
    /// below it, which the state reported by an isolated former leader cannot guarantee.
    pub(super) async fn publish_probe(&self) -> Result<u64, AskError> {
        let node = &self.settings.node;
        let headers = header_map(NAMES.into_iter().zip(probe_headers(node.as_bytes())));
        let reply = self
            .request(self.settings.subject(node), Request::new().headers(headers))
            .await?;
        match ack::parse(&reply, &self.settings.stream) {
            Ok(Some(position)) => Ok(position),
            Ok(None) => Err(unreachable("probe record", "reported as a duplicate")),
            Err(failure) => Err(unreachable("probe record", failure.reason)),
        }
    }
}

/// Converts record headers. The client replaces line breaks in values.
pub(super) fn header_map<'a>(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.insert(name, &*String::from_utf8_lossy(value));
    }
    map
}

/// A failure of `operation` that a retry may cure.
pub(super) fn unreachable(operation: &str, cause: impl std::fmt::Display) -> AskError {
    AskError::Unreachable(format!("{operation}: {cause}"))
}
