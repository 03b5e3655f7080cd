//! The settings of the Kafka clients: those from the configuration, and those that are fixed.
//!
//! No configuration can make a client create a topic, or make the intake log's producer retry by itself or accept a
//! confirmation from fewer than all in-sync replicas. A topic with the brokers' defaults, or such a confirmation,
//! could lose an acknowledged hook. The node publishes a failed record again itself.
//!
//! A client's configuration is built on the caller's thread.

use std::path::PathBuf;

use rdkafka::ClientConfig;

use super::bootstrap::{LearnedBrokers, all_brokers};
use crate::compression::Compression;

/// The configurable settings of the Kafka clients.
#[derive(Clone)]
pub struct KafkaSettings {
    /// The bootstrap brokers, as `host:port`.
    pub brokers: Vec<String>,
    /// The name of the intake topic.
    pub topic: String,
    /// `intake.node_id`: the records' key, and part of the clients' names.
    pub node: String,
    /// `intake.publish_timeout_ms`. The client's own timeouts do not exceed it.
    pub publish_timeout_ms: u32,
    /// `intake.max_record_bytes`.
    pub max_record_bytes: u32,
    /// TLS settings, if the brokers require TLS.
    pub tls: Option<Tls>,
    /// SASL settings, if the brokers require SASL.
    pub sasl: Option<Sasl>,
    /// Names and values sent with an OAUTHBEARER token.
    pub sasl_extensions: Vec<(String, String)>,
    /// The codec of the producers. A consumer reads every codec.
    pub compression: Compression,
    /// The node's memory limit, which sizes the fetches when recovery reads the log back.
    pub memory_bytes: Option<u64>,
    /// The brokers that the clients with these settings have learned. It starts empty.
    pub learned: LearnedBrokers,
}

/// The PEM files for TLS.
#[derive(Clone, Default)]
pub struct Tls {
    /// Trusted CA certificates. `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate and its chain.
    pub certificate: Option<PathBuf>,
    /// The client's private key.
    pub key: Option<PathBuf>,
    /// The password of an encrypted private key.
    pub key_password: Option<String>,
}

/// The SASL credentials of the node.
#[derive(Clone)]
pub struct Sasl {
    /// The authentication mechanism.
    pub mechanism: SaslMechanism,
    /// The user name, or the principal name for OAUTHBEARER.
    pub username: String,
    /// The password, or a static token for OAUTHBEARER.
    pub password: String,
    /// For OAUTHBEARER, a file that holds the token. It is read whenever a client needs a new one.
    pub token_file: Option<PathBuf>,
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// `PLAIN`
    Plain,
    /// `SCRAM-SHA-256`
    ScramSha256,
    /// `SCRAM-SHA-512`
    ScramSha512,
    /// `OAUTHBEARER`
    Oauthbearer,
}

impl SaslMechanism {
    pub(super) fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::ScramSha256 => "SCRAM-SHA-256",
            SaslMechanism::ScramSha512 => "SCRAM-SHA-512",
            SaslMechanism::Oauthbearer => "OAUTHBEARER",
        }
    }
}

/// Protocol overhead that a record may cost beyond its own bytes.
const RECORD_MARGIN_BYTES: u32 = 65_536;
/// The most records in one request of the intake log's producer.
pub(super) const BATCH_RECORDS_MAX: usize = 10_000;
/// How long that producer waits for more records, unless the thread in `flusher` ends the wait.
pub(super) const LINGER_MS: i32 = 1;

impl KafkaSettings {
    /// The settings shared by all clients. `role` goes into the `client.id`. Every client starts here, so this also
    /// initializes OpenSSL.
    pub(super) fn common(&self, role: &str) -> ClientConfig {
        super::openssl::init_without_cleanup();
        let mut config = ClientConfig::new();
        let mut set = |key: &str, value: &str| {
            config.set(key, value);
        };
        set("bootstrap.servers", &self.brokers.join(","));
        set("client.id", &format!("ankusa-{}-{role}", self.node));
        // An automatically created topic would get the brokers' defaults, usually one replica.
        set("allow.auto.create.topics", "false");
        // Otherwise another producer's open transaction would hide all later records, also from queries of the
        // partition's end.
        set("isolation.level", "read_uncommitted");
        set("socket.keepalive.enable", "true");
        // Covers TCP, TLS and SASL together.
        set("socket.connection.setup.timeout.ms", "5000");
        set("reconnect.backoff.ms", "20");
        // Managed services limit new connections per second.
        set("reconnect.backoff.max.ms", "2000");
        set("retry.backoff.ms", "20");
        set("topic.metadata.refresh.fast.interval.ms", "20");
        set("topic.metadata.refresh.interval.ms", "10000");
        set("topic.metadata.propagation.max.ms", "0");
        set("statistics.interval.ms", "0");
        set("log.connection.close", "false");
        set("log_level", "0");
        let protocol = match (&self.tls, &self.sasl) {
            (None, None) => "plaintext",
            (Some(_), None) => "ssl",
            (None, Some(_)) => "sasl_plaintext",
            (Some(_), Some(_)) => "sasl_ssl",
        };
        set("security.protocol", protocol);
        if let Some(tls) = &self.tls {
            for (key, file) in [
                ("ssl.ca.location", &tls.ca),
                ("ssl.certificate.location", &tls.certificate),
                ("ssl.key.location", &tls.key),
            ] {
                if let Some(file) = file {
                    set(key, &file.to_string_lossy());
                }
            }
            if let Some(password) = &tls.key_password {
                set("ssl.key.password", password);
            }
        }
        if let Some(sasl) = &self.sasl {
            set("sasl.mechanism", sasl.mechanism.name());
            if sasl.mechanism != SaslMechanism::Oauthbearer {
                set("sasl.username", &sasl.username);
                set("sasl.password", &sasl.password);
            }
        }
        config
    }

    /// The size limit of a request with several records. The topic's size limit applies to a whole
    /// batch, and may be as low as `max_record_bytes`.
    pub(super) fn batch_bytes(&self) -> u32 {
        self.max_record_bytes.clamp(1_000, 1_000_000)
    }

    /// A core's producer. Without idempotence it reports each error at once with its own code. A
    /// broker handles one request of a connection at a time, including the wait for replication, so
    /// a second request in flight would only queue there. See `batch` and `flusher` for when a
    /// request is sent.
    pub fn producer(&self, role: &str, compression: Compression) -> ClientConfig {
        let mut config = self.common(role);
        let part = |percent: u32| {
            (self.publish_timeout_ms / 100 * percent)
                .max(50)
                .to_string()
        };
        let mut set = |key: &str, value: &str| {
            config.set(key, value);
        };
        set("acks", "all");
        set("enable.idempotence", "false");
        set("message.send.max.retries", "0");
        set("linger.ms", &LINGER_MS.to_string());
        set("max.in.flight.requests.per.connection", "1");
        set("batch.size", &self.batch_bytes().to_string());
        set("batch.num.messages", &BATCH_RECORDS_MAX.to_string());
        // The client's own thread compresses. It sends a batch plain if that would make it larger.
        set("compression.codec", compression.word());
        let largest = self.max_record_bytes.saturating_add(RECORD_MARGIN_BYTES);
        set(
            "message.max.bytes",
            &largest.clamp(1_000, 1_000_000_000).to_string(),
        );
        set("request.timeout.ms", &part(75));
        set("socket.timeout.ms", &part(85));
        // Only a backstop: the caller enforces its own deadline.
        set(
            "message.timeout.ms",
            &self.publish_timeout_ms.max(50).to_string(),
        );
        set(
            "queue.buffering.max.messages",
            &super::publisher::HELD_RECORDS_MAX.to_string(),
        );
        set("queue.buffering.max.kbytes", "262144");
        config
    }

    /// The consumer with which recovery reads the log back.
    pub(super) fn consumer(&self, fetch_bytes: u64) -> ClientConfig {
        let mut config = self.common("replay");
        let mut set = |key: &str, value: &str| {
            config.set(key, value);
        };
        // The consumer serves one read, so these brokers do not become outdated.
        set("bootstrap.servers", &all_brokers(self).join(","));
        // The client requires a group id, but never joins the group or commits to it.
        set("group.id", "ankusa-replay");
        set("enable.auto.commit", "false");
        set("enable.auto.offset.store", "false");
        set("auto.offset.reset", "error");
        set("enable.partition.eof", "true");
        set("check.crcs", "true");
        set("fetch.message.max.bytes", &fetch_bytes.to_string());
        set("fetch.max.bytes", "64000000");
        // This setting also limits the buffer for decompressing a zstd batch. The client triples that buffer until a
        // record of up to 128 MiB fits.
        set("receive.message.max.bytes", "500000000");
        set("queued.min.messages", "1000000");
        // The client fetches while its queue is below this size, so the queue can exceed it by one decompressed
        // fetch.
        set("queued.max.messages.kbytes", "32768");
        set("fetch.queue.backoff.ms", "1");
        config
    }

    /// The files whose modification requires new clients, because a client reads them only when it is created.
    pub(super) fn watched_files(&self) -> Vec<PathBuf> {
        let tls = self.tls.iter();
        tls.flat_map(|tls| [&tls.ca, &tls.certificate, &tls.key])
            .flatten()
            .cloned()
            .collect()
    }
}
