//! The options that describe a cluster, as settings of this program's clients and of a node.

use std::ffi::OsString;
use std::path::PathBuf;

use ankusa_brokers::Compression;
use ankusa_brokers::kafka::{KafkaSettings, Sasl, SaslMechanism, Tls};
use anyhow::{Context as _, Result};
use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum};

/// Other users of the host can read a command line, but not the environment.
const PASSWORD_VARIABLE: &str = "KAFKA_PASSWORD";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mechanism {
    Plain,
    #[value(name = "scram_sha_256")]
    ScramSha256,
    #[value(name = "scram_sha_512")]
    ScramSha512,
}

/// The options of the measurements on Kafka.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Kafka")]
pub(crate) struct KafkaArgs {
    /// Measure dual mode on these brokers
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT", value_parser = parse_broker)]
    pub(super) kafka: Vec<String>,
    /// An empty topic to write to, which is not deleted [default: create temporary topics]
    #[arg(long, value_name = "NAME", requires = "kafka")]
    pub(super) topic: Option<String>,
    /// Replicas of a temporary topic [default: 3, or all brokers if there are fewer]
    #[arg(long, value_name = "N", requires = "kafka", conflicts_with = "topic", value_parser = clap::value_parser!(u8).range(1..))]
    pub(super) replicas: Option<u8>,
    /// The codec of the node [default: lz4]
    #[arg(long, value_name = "CODEC", requires = "kafka", value_parser = PossibleValuesParser::new(Compression::WORDS))]
    compression: Option<String>,
    /// Use TLS; --ssl-ca and --ssl-cert imply it
    #[arg(long, requires = "kafka")]
    ssl: bool,
    /// PEM file of trusted CA certificates [default: the system's]
    #[arg(long, value_name = "FILE", requires = "kafka")]
    ssl_ca: Option<PathBuf>,
    /// PEM file of the client certificate
    #[arg(long, value_name = "FILE", requires_all = ["kafka", "ssl_key"])]
    ssl_cert: Option<PathBuf>,
    /// PEM file of the client's key
    #[arg(long, value_name = "FILE", requires = "ssl_cert")]
    ssl_key: Option<PathBuf>,
    /// Log in with this mechanism, and the password in $KAFKA_PASSWORD
    #[arg(long, value_name = "MECHANISM", requires_all = ["kafka", "sasl_username"])]
    sasl: Option<Mechanism>,
    /// The user name of the login
    #[arg(long, value_name = "NAME", requires = "sasl")]
    sasl_username: Option<String>,
}

fn parse_broker(text: &str) -> Result<String, &'static str> {
    text.rsplit_once(':')
        .filter(|(host, port)| {
            !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
        })
        .map(|_| text.into())
        .ok_or("expected HOST:PORT, with commas between several brokers")
}

impl KafkaArgs {
    /// Brokers without TLS or a login.
    pub(in crate::pipeline) fn plain(brokers: &str, replicas: u8) -> KafkaArgs {
        KafkaArgs {
            kafka: brokers.split(',').map(String::from).collect(),
            replicas: Some(replicas),
            ..KafkaArgs::default()
        }
    }

    pub(crate) fn has_brokers(&self) -> bool {
        !self.kafka.is_empty()
    }

    pub(super) fn compression(&self) -> Compression {
        let chosen = self.compression.as_deref().and_then(Compression::parse);
        chosen.unwrap_or(Compression::Lz4)
    }

    pub(super) fn settings(&self) -> Result<KafkaSettings> {
        let absolute = |file: &Option<PathBuf>| file.as_ref().map(std::path::absolute).transpose();
        let tls = Tls {
            ca: absolute(&self.ssl_ca)?,
            certificate: absolute(&self.ssl_cert)?,
            key: absolute(&self.ssl_key)?,
            key_password: None,
        };
        Ok(KafkaSettings {
            brokers: self.kafka.clone(),
            topic: String::new(),
            node: "bench".into(),
            publish_timeout_ms: 30_000,
            max_record_bytes: 10_000_000,
            tls: (self.ssl || tls.ca.is_some() || tls.certificate.is_some()).then_some(tls),
            sasl: self
                .sasl
                .map(|mechanism| self.login(mechanism))
                .transpose()?,
            sasl_extensions: Vec::new(),
            compression: Default::default(),
            memory_bytes: None,
            learned: Default::default(),
        })
    }

    fn login(&self, mechanism: Mechanism) -> Result<Sasl> {
        Ok(Sasl {
            mechanism: match mechanism {
                Mechanism::Plain => SaslMechanism::Plain,
                Mechanism::ScramSha256 => SaslMechanism::ScramSha256,
                Mechanism::ScramSha512 => SaslMechanism::ScramSha512,
            },
            username: self.sasl_username.clone().unwrap_or_default(),
            password: std::env::var(PASSWORD_VARIABLE)
                .ok()
                .with_context(|| format!("--sasl needs the password in ${PASSWORD_VARIABLE}"))?,
            token_file: None,
        })
    }

    /// The same options for `ankusa init`, which runs in another directory.
    pub(super) fn of_init(&self) -> Result<Vec<OsString>> {
        let mut options = vec!["--kafka".into(), self.kafka.join(",").into()];
        if let Some(tls) = self.settings()?.tls {
            options.push("--ssl".into());
            for (name, file) in [
                ("--ssl-ca", tls.ca),
                ("--ssl-cert", tls.certificate),
                ("--ssl-key", tls.key),
            ] {
                options.extend(file.into_iter().flat_map(|file| [name.into(), file.into()]));
            }
        }
        let mechanism = self
            .sasl
            .and_then(|mechanism| mechanism.to_possible_value());
        if let Some((mechanism, user)) = mechanism.zip(self.sasl_username.as_deref()) {
            options.extend(
                ["--sasl", mechanism.get_name(), "--sasl-username", user].map(OsString::from),
            );
        }
        Ok(options)
    }

    /// `intake.kafka` of a node. The node inherits the variable, so no file has the password.
    pub(super) fn of_node(&self) -> Result<serde_json::Value> {
        let mut kafka = serde_json::json!({ "brokers": self.kafka });
        if let Some(tls) = self.settings()?.tls {
            kafka["ssl"]["enabled"] = true.into();
            for (key, file) in [("ca", tls.ca), ("cert", tls.certificate), ("key", tls.key)] {
                if let Some(file) = file {
                    kafka["ssl"][key] = serde_json::to_value(file)?;
                }
            }
        }
        if let Some(mechanism) = self
            .sasl
            .and_then(|mechanism| mechanism.to_possible_value())
        {
            kafka["sasl"] = serde_json::json!({
                "mechanism": mechanism.get_name(),
                "username": self.sasl_username,
                "password": format!("${{{PASSWORD_VARIABLE}}}"),
            });
        }
        Ok(kafka)
    }
}
