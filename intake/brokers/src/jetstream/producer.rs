//! The JetStream side of [`crate::producer`]. Runs on the producer's thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_ring::lock;
use async_nats::connection::State;
use async_nats::{Event, Request, RequestErrorKind, ServerError};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::header_map;
use super::settings::JetstreamSettings;
use crate::producer::{CHECK_TIMEOUT, Destination, Message, SendError};

/// Minimum time between two connects, and between two publishes of one message.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Client {
    settings: JetstreamSettings,
    connector: tokio::sync::Mutex<Connector>,
}

#[derive(Default)]
struct Connector {
    current: Option<Arc<Connection>>,
    last_failure: Option<(Instant, SendError)>,
}

struct Connection {
    client: async_nats::Client,
    /// Set when a request times out. The connection is then replaced, because the client never frees
    /// an unanswered request and does not renew a reply subscription that the server denied. Also
    /// set when the server announces its shutdown; open requests then finish on the old connection.
    is_stale: Arc<AtomicBool>,
    /// The latest server error. A permissions violation arrives here, and its request times out.
    server_error: Arc<Mutex<Option<String>>>,
}

impl Client {
    pub(crate) fn new(settings: JetstreamSettings) -> Client {
        Client {
            settings,
            connector: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) async fn send(&self, message: &Message<'_>) -> Result<(), SendError> {
        let deadline = Instant::now() + self.settings.publish_timeout;
        let connection = timeout_at(deadline, self.connection()).await;
        let connection =
            connection.map_err(|_| SendError::Connect("the connect timed out".into()))??;
        let subject = &*message.destination;
        loop {
            let request = Request::new()
                .headers(header_map(message.headers()))
                .payload(message.value.clone());
            let reply = connection
                .client
                .send_request(subject.to_owned(), request.timeout(None));
            let error = match timeout_at(deadline, reply).await {
                Ok(Ok(reply)) => return parse_ack(&reply.payload),
                Ok(Err(error)) => error,
                Err(_) => return Err(connection.timed_out(subject)),
            };
            match error.kind() {
                // During a leader election, a stream looks as if it did not exist.
                RequestErrorKind::NoResponders
                    if Instant::now() + 2 * RETRY_INTERVAL < deadline =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                RequestErrorKind::NoResponders => {
                    return Err(SendError::Broker(
                        "no stream covers the subject, or the stream has no leader".into(),
                    ));
                }
                RequestErrorKind::MaxPayloadExceeded => {
                    return Err(SendError::TooLarge(
                        "the server's max_payload is exceeded".into(),
                    ));
                }
                _ => return Err(SendError::Connect(error.to_string())),
            }
        }
    }

    /// Logs in. Unlike [`Client::check`], it is also quick for a user that may only publish.
    pub(crate) async fn check_login(&self) -> Result<Destination, SendError> {
        self.connection().await?;
        Ok(Destination::Unknown("the login works".into()))
    }

    /// Finds the stream that covers a subject. A user that may only publish gets no reply.
    pub(crate) async fn check(&self, subject: &str) -> Result<Destination, SendError> {
        const API: &str = "$JS.API.STREAM.NAMES";
        let connection = self.connection().await?;
        let filter = json!({ "subject": subject }).to_string();
        let request = Request::new()
            .payload(filter.into())
            .timeout(Some(CHECK_TIMEOUT));
        let reply: Value = match connection.client.send_request(API, request).await {
            Ok(reply) => serde_json::from_slice(&reply.payload).unwrap_or_default(),
            Err(error) if error.kind() == RequestErrorKind::NoResponders => {
                return Err(SendError::Broker(
                    "JetStream is not enabled for this account".into(),
                ));
            }
            Err(error) => {
                let cause = lock(&connection.server_error).clone();
                return Ok(Destination::Unknown(format!(
                    "the login works, but {API} gave no reply ({}), so the stream was not checked",
                    cause.unwrap_or_else(|| error.to_string())
                )));
            }
        };
        match (
            reply["streams"][0].as_str(),
            reply["error"]["description"].as_str(),
        ) {
            (Some(stream), _) => Ok(connection.check_stream(stream).await),
            (_, Some(text)) => Err(SendError::Broker(text.chars().take(256).collect())),
            _ => Err(SendError::Broker("no stream covers the subject".into())),
        }
    }

    /// The current connection, or a new one. The client also reconnects by itself, but it would
    /// buffer messages meanwhile and not report the cause.
    async fn connection(&self) -> Result<Arc<Connection>, SendError> {
        let mut connector = self.connector.lock().await;
        let connected = (connector.current.clone())
            .filter(|current| current.client.connection_state() == State::Connected);
        if let Some(current) = &connected
            && !current.is_stale.swap(false, Ordering::Relaxed)
        {
            return Ok(Arc::clone(current));
        }
        if let Some((at, error)) = &connector.last_failure
            && at.elapsed() < RETRY_INTERVAL
        {
            return connected.ok_or_else(|| error.clone());
        }
        match Box::pin(Connection::open(&self.settings)).await {
            Ok(new) => Ok(Arc::clone(connector.current.insert(Arc::new(new)))),
            Err(error) => {
                connector.last_failure = Some((Instant::now(), error.clone()));
                // The old client may have moved to a server that is not in the settings.
                connected.ok_or(error)
            }
        }
    }
}

impl Connection {
    /// Looks for settings with which a stream loses confirmed messages.
    async fn check_stream(&self, stream: &str) -> Destination {
        let request = Request::new()
            .payload("".into())
            .timeout(Some(CHECK_TIMEOUT));
        let reply = self
            .client
            .send_request(format!("$JS.API.STREAM.INFO.{stream}"), request)
            .await;
        let info: Value = reply
            .ok()
            .and_then(|reply| serde_json::from_slice(&reply.payload).ok())
            .unwrap_or_default();
        let (found, config) = (
            format!("stream {stream} covers the subject"),
            &info["config"],
        );
        let risk = if config.is_null() {
            return Destination::Found(format!("{found}; its settings could not be read"));
        } else if config["storage"] == "memory" {
            "its storage is memory, so a restart of its servers empties it"
        } else if config["retention"] == "interest" && info["state"]["consumer_count"] == 0 {
            "it has interest retention and no consumer, so it discards every message"
        } else {
            return Destination::Found(found);
        };
        Destination::Unknown(format!("{found}, but {risk}"))
    }

    async fn open(settings: &JetstreamSettings) -> Result<Connection, SendError> {
        let options = settings.connect_options().map_err(|_| {
            SendError::Connect(
                "the credentials are neither a .creds file nor an NKey user seed".into(),
            )
        })?;
        let server_error = Arc::new(Mutex::new(None));
        let is_stale = Arc::new(AtomicBool::new(false));
        let (latest, must_move) = (Arc::clone(&server_error), Arc::clone(&is_stale));
        let options = options.event_callback(move |event| {
            match event {
                Event::ServerError(ServerError::Other(text)) => *lock(&latest) = Some(text),
                Event::LameDuckMode => must_move.store(true, Ordering::Relaxed),
                _ => {}
            }
            std::future::ready(())
        });
        let client = options.connect(settings.servers.clone()).await;
        Ok(Connection {
            client: client
                .map_err(|e| SendError::Connect(format!("{}: {e}", settings.servers.join(","))))?,
            is_stale,
            server_error,
        })
    }

    fn timed_out(&self, subject: &str) -> SendError {
        self.is_stale.store(true, Ordering::Relaxed);
        match lock(&self.server_error).clone() {
            Some(text) if text.contains(subject) || text.contains("Subscription") => SendError::Broker(text),
            _ => SendError::Timeout(
                "no acknowledgement in time; check that a stream covers the subject and has a quorum".into(),
            ),
        }
    }
}

/// Only a reply with a stream and a sequence is a confirmation: any subscriber can send a reply.
fn parse_ack(reply: &[u8]) -> Result<(), SendError> {
    let ack: Value = serde_json::from_slice(reply).unwrap_or_default();
    let error = &ack["error"];
    if error.is_null() && ack["stream"].is_string() && ack["seq"].as_u64() > Some(0) {
        return Ok(());
    }
    Err(
        match (error["err_code"].as_u64(), error["description"].as_str()) {
            (Some(10054 | 10097), _) => {
                SendError::TooLarge("the stream's max_msg_size is exceeded".into())
            }
            (_, Some(text)) => SendError::Broker(text.chars().take(256).collect()),
            _ => SendError::Broker("the reply is not a JetStream acknowledgement".into()),
        },
    )
}
