//! The Kafka admin client, and the translation of its errors into messages for the operator.
//!
//! A broker that rejects the node's certificate, credentials or permissions looks like one that
//! does not respond. Only the client's error events give the cause, so this module collects them.
//!
//! An error about denied access names a remedy, and no error contains a secret. Calls block, so a
//! client is used by one background thread at a time.
#![expect(unsafe_code, reason = "the client's own events have no safe wrapper")]

use std::cell::RefCell;
use std::ffi::CStr;
use std::sync::Arc;

use ankusa_intake::log::{AskError, Class, PermanentAbout};
use rdkafka::admin::AdminClient;
use rdkafka::bindings as sys;
use rdkafka::client::DefaultClientContext;
use rdkafka::error::KafkaError;

use super::codes::failure_of;
use super::settings::KafkaSettings;
use super::{bootstrap, token};

/// The maximum number of events read in one call.
const EVENTS_MAX: usize = 10_000;

const SSL: i32 = -181;
const AUTHENTICATION: i32 = -169;
pub(super) const TRANSPORT: i32 = -195;
const ALL_BROKERS_DOWN: i32 = -187;
/// Appears in the client's error text when a broker accepts a connection and then closes it. The
/// broker expected TLS, another SASL mechanism or a client certificate.
pub(super) const HUNG_UP: &str = "ApiVersion";

/// Whether an error is about TLS. A broker may reject the client certificate after the handshake,
/// and then only the text shows it.
fn is_tls(code: i32, text: &str) -> bool {
    code == SSL || text.contains("SSL routines")
}

/// librdkafka reports a connection that breaks or times out during a login as an authentication error.
/// That says nothing about the credentials, so it is given the code of a transport error.
fn cause_of(code: i32, text: &str) -> i32 {
    let is_broken = ["Local: Broker transport failure", "Local: Timed out"]
        .iter()
        .any(|cause| text.contains(cause));
    if code == AUTHENTICATION && is_broken {
        TRANSPORT
    } else {
        code
    }
}

/// How much an error says about the cause of a failure.
fn rank(code: i32, text: &str) -> u8 {
    match code {
        _ if code == AUTHENTICATION || is_tls(code, text) => 3,
        _ if text.contains(HUNG_UP) => 2,
        ALL_BROKERS_DOWN => 0,
        _ => 1,
    }
}

/// An error event of the client.
struct ClientError {
    code: i32,
    text: String,
}

/// An admin client and its most informative recent error. Used by one thread.
pub(super) struct Admin {
    pub(super) client: AdminClient<DefaultClientContext>,
    pub(super) settings: Arc<KafkaSettings>,
    /// The most informative error since the last successful request. It is kept because the client reports it only
    /// once.
    last_error: RefCell<Option<ClientError>>,
}

impl Admin {
    /// Creates the client. No broker needs to be reachable.
    pub(super) fn new(settings: &Arc<KafkaSettings>) -> Result<Admin, KafkaError> {
        let mut config = settings.common("ask");
        // librdkafka keeps using the broker it used last until that connection is closed. With the
        // default of 60 s, one frozen broker would look like an outage of the whole cluster.
        config.set("socket.timeout.ms", "2000");
        // Deliver errors and token refresh requests as events, which `read_events` reads.
        let events = sys::RD_KAFKA_EVENT_ERROR | sys::RD_KAFKA_EVENT_OAUTHBEARER_TOKEN_REFRESH;
        config.set("enabled_events", events.to_string());
        let admin = Admin {
            client: config.create()?,
            settings: Arc::clone(settings),
            last_error: RefCell::default(),
        };
        // SAFETY: the client lives as long as `admin`.
        let _ = unsafe {
            bootstrap::add_brokers(admin.native(), settings);
            token::give(admin.native(), settings)
        };
        Ok(admin)
    }

    pub(super) fn native(&self) -> *mut sys::rd_kafka_t {
        self.client.inner().native_ptr()
    }

    pub(super) fn topic(&self) -> &str {
        &self.settings.topic
    }

    /// Processes the client's queued events. They accumulate until a request ends, because only
    /// `clear_error` and `error` call this.
    pub(super) fn read_events(&self) {
        // SAFETY: the client outlives this call. The queue and each event are destroyed after their
        // last use. The error text belongs to its event and is copied before that is destroyed.
        unsafe {
            let queue = sys::rd_kafka_queue_get_main(self.native());
            for _ in 0..EVENTS_MAX {
                let event = sys::rd_kafka_queue_poll(queue, 0);
                if event.is_null() {
                    break;
                }
                match sys::rd_kafka_event_type(event) {
                    sys::RD_KAFKA_EVENT_ERROR => {
                        let code = sys::rd_kafka_event_error(event) as i32;
                        let text = CStr::from_ptr(sys::rd_kafka_event_error_string(event));
                        let text = text.to_string_lossy();
                        // Drop the trailing durations and counts, which differ between repeats of
                        // one error.
                        let text = text.split(" (after ").next().unwrap_or_default();
                        let text = text.to_owned();
                        tracing::debug!(code, text, "the Kafka client reports");
                        self.note(cause_of(code, &text), text);
                    }
                    sys::RD_KAFKA_EVENT_OAUTHBEARER_TOKEN_REFRESH => {
                        let _ = token::give(self.native(), &self.settings);
                    }
                    _ => {}
                }
                sys::rd_kafka_event_destroy(event);
            }
            sys::rd_kafka_queue_destroy(queue);
        }
    }

    /// Keeps the more informative error. An authentication or TLS error outranks the lost
    /// connection that it causes, and that outranks "all brokers down".
    fn note(&self, code: i32, text: String) {
        let mut last_error = self.last_error.borrow_mut();
        let kept = last_error.as_ref();
        if kept.is_none_or(|kept| rank(kept.code, &kept.text) <= rank(code, &text)) {
            *last_error = Some(ClientError { code, text });
        }
    }

    /// Clears the recorded error after a successful request, so that it is not blamed for a later
    /// failure.
    pub(super) fn clear_error(&self) {
        self.read_events();
        *self.last_error.borrow_mut() = None;
    }

    /// Turns a request's error code into an error for the operator. The recorded client error tells
    /// a broker that denies access from one that does not respond. If no broker was reached, the
    /// next request also tries the configured and the learned brokers.
    pub(super) fn error(&self, code: i32) -> AskError {
        if code == TRANSPORT {
            // SAFETY: the client lives as long as `self`.
            unsafe { bootstrap::add_brokers(self.native(), &self.settings) };
        }
        self.read_events();
        let failure = failure_of(code);
        let last_error = self.last_error.borrow();
        match (failure.class, last_error.as_ref()) {
            (Class::NotFound, _) => AskError::NotFound(self.topic().to_owned()),
            (
                _,
                Some(ClientError {
                    code: AUTHENTICATION,
                    text,
                }),
            ) => AskError::Denied(self.credentials(text)),
            (_, Some(ClientError { code, text })) if is_tls(*code, text) => {
                AskError::Denied(format!(
                    "{text}; check intake.kafka.ssl: ca must have signed the brokers' certificates, the brokers must trust cert, and no certificate may be expired"
                ))
            }
            (_, Some(ClientError { text, .. })) if text.contains(HUNG_UP) => {
                AskError::Denied(format!(
                    "{text}; the broker closed the connection: check intake.kafka.ssl and intake.kafka.sasl"
                ))
            }
            (Class::Permanent(PermanentAbout::Access), _) if code == AUTHENTICATION => {
                AskError::Denied(self.credentials(failure.reason))
            }
            (Class::Permanent(PermanentAbout::Access), _) => {
                AskError::Denied(format!("{}; {}", failure.reason, self.grant()))
            }
            (_, Some(ClientError { text, .. })) => {
                AskError::Unreachable(format!("{}: {text}", failure.reason))
            }
            _ => AskError::Unreachable(failure.reason.to_owned()),
        }
    }

    fn credentials(&self, text: &str) -> String {
        let mechanism = self
            .settings
            .sasl
            .as_ref()
            .map(|sasl| sasl.mechanism.name());
        match mechanism {
            Some(name) => {
                format!("{text}; see intake.kafka.sasl ({name}): user, password or token")
            }
            None => format!("{text}; the brokers require SASL: set intake.kafka.sasl"),
        }
    }

    /// The command that grants the node every permission that it needs on the topic.
    pub(super) fn grant(&self) -> String {
        let user = self
            .settings
            .sasl
            .as_ref()
            .map(|sasl| sasl.username.as_str());
        format!(
            "kafka-acls.sh --bootstrap-server {} --add --allow-principal User:{} --operation Read --operation Write --operation Describe --operation DescribeConfigs --topic {}",
            self.settings.brokers.join(","),
            user.filter(|user| !user.is_empty())
                .unwrap_or("<principal>"),
            self.topic(),
        )
    }

    pub(super) fn kafka_error(&self, error: &KafkaError) -> AskError {
        match error.rdkafka_error_code() {
            Some(code) => self.error(code as i32),
            None => AskError::Unreachable(error.to_string()),
        }
    }
}

/// Converts an error of the consumer that reads the intake log back during recovery.
pub(super) fn consumer_error(error: &KafkaError, topic: &str) -> AskError {
    let Some(code) = error.rdkafka_error_code() else {
        return AskError::Unreachable(error.to_string());
    };
    let failure = failure_of(code as i32);
    match failure.class {
        Class::NotFound => AskError::NotFound(topic.to_owned()),
        Class::Permanent(PermanentAbout::Access) => AskError::Denied(failure.reason.to_owned()),
        _ => AskError::Unreachable(failure.reason.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::{AUTHENTICATION, TRANSPORT, cause_of};

    #[test]
    fn a_connection_lost_during_a_login_is_not_a_wrong_password() {
        let lost = "SASL SCRAM-SHA-256 mechanism handshake failed: Local: Broker transport failure";
        let refused =
            "SASL authentication error: Authentication failed: Invalid username or password";
        assert_eq!(cause_of(AUTHENTICATION, lost), TRANSPORT);
        assert_eq!(cause_of(AUTHENTICATION, refused), AUTHENTICATION);
    }
}
