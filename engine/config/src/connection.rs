//! Converts configured broker connections to client settings, for the intake log and the sinks.

use std::time::Duration;

use ankusa_brokers::jetstream::{self, Auth, JetstreamSettings};
#[cfg(feature = "kafka")]
use ankusa_brokers::kafka::{KafkaSettings, Sasl, SaslMechanism, Tls};

#[cfg(feature = "kafka")]
use crate::KafkaConfig;
use crate::{JetstreamConfig, Secret};

pub const NO_KAFKA: &str = "this binary was built without the kafka feature. To add it, build without --no-default-features: `cargo build`, or `cargo build --release`";

/// Settings without a fleet. `node` is part of the client name.
pub fn jetstream(nats: &JetstreamConfig, node: &str, timeout_ms: u64) -> JetstreamSettings {
    let text = |secret: &Option<Secret>| secret.as_ref().map(|s| s.expose_str().to_owned());
    let login = nats.username.clone().zip(text(&nats.password));
    JetstreamSettings {
        servers: nats.url.split(',').map(|url| url.trim().into()).collect(),
        stream: nats.stream.clone(),
        fleet: String::new(),
        node: node.into(),
        publish_timeout: Duration::from_millis(timeout_ms),
        auth: login
            .map(|(user, password)| Auth::Password(user, password))
            .or(text(&nats.credentials).map(Auth::Credentials))
            .or(text(&nats.token).map(Auth::Token)),
        tls: nats.tls.clone().map(|tls| jetstream::Tls {
            ca: tls.ca,
            identity: tls.cert.zip(tls.key),
        }),
    }
}

/// Settings without a topic or record size. `node` is part of the client name.
#[cfg(feature = "kafka")]
pub fn kafka(kafka: &KafkaConfig, node: &str, timeout_ms: u64) -> KafkaSettings {
    let extensions = kafka.sasl.iter().flat_map(|sasl| &sasl.extensions);
    let extensions = extensions.map(|(name, value)| (name.clone(), value.expose_str().to_owned()));
    KafkaSettings {
        sasl_extensions: extensions.collect(),
        brokers: kafka.brokers.clone(),
        topic: String::new(),
        node: node.into(),
        publish_timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        max_record_bytes: 0,
        tls: kafka.ssl.as_ref().map(|ssl| Tls {
            ca: ssl.ca.clone(),
            certificate: ssl.cert.clone(),
            key: ssl.key.clone(),
            key_password: None,
        }),
        sasl: kafka.sasl.as_ref().map(|sasl| Sasl {
            mechanism: match sasl.mechanism {
                crate::SaslMechanism::Plain => SaslMechanism::Plain,
                crate::SaslMechanism::ScramSha256 => SaslMechanism::ScramSha256,
                crate::SaslMechanism::ScramSha512 => SaslMechanism::ScramSha512,
                crate::SaslMechanism::Oauthbearer => SaslMechanism::Oauthbearer,
            },
            username: sasl.username.clone(),
            password: sasl
                .password
                .as_ref()
                .map_or_else(String::new, |p| p.expose_str().to_owned()),
            token_file: sasl.token_file.clone(),
        }),
        compression: Default::default(),
        memory_bytes: None,
        learned: Default::default(),
    }
}
