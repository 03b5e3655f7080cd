//! `type: pull`: consumers fetch the messages from the pull port, which `pull.*` configures.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ankusa_brokers::producer::Message;
use ankusa_runtime::names::SinkId;

use super::{Outgoing, Registration, SinkType, Transport};
use crate::areas::broker_sinks::BrokerSinkConfig;
use crate::areas::verify;
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;
use crate::{Config, DispatchConfig, Secret, SinkConfig, SinkKind, TlsConfig, placeholder, text};

/// The longest time from a receive to the end of its lease, as in SQS.
pub const LEASE_MAX: Duration = Duration::from_secs(12 * 3600);
/// Limit on the leases of a sink without `concurrency`, as in SQS.
pub const LEASES_MAX: usize = 120_000;
const SECRET_BYTES_MIN: usize = 16;
const NAMES: &[&str] = &["pull"];

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::int("sources.*.sinks.#.visibility_timeout_ms", 1000, LEASE_MAX.as_millis() as u64, Unit::Millis, "The length of a [lease](../guides/sinks.md#leases), unless the consumer asks for another.").or("30000").types(NAMES).live(),
        Key::int("sources.*.sinks.#.discard_after_ms", 1000, 365 * 86_400_000, Unit::Millis, "The age at which waiting hooks are [discarded](../guides/sinks.md#forgotten-queues) while no consumer polls. If absent, they are kept.").types(NAMES).live(),
        Key::int("pull.port", 1, 65_535, Unit::Of(""), "The port on which consumers [pull hooks](../guides/sinks.md#pull-sinks). Required for `type: pull`. If absent, no port is opened."),
        Key::text("pull.ip", &text::IP, "The address to listen on.").or("127.0.0.1"),
        Key::int("pull.max_connections", 1, 10_000, Unit::Of("connections"), "Limit on open connections. Further ones wait.").or("256"),
        Key::text("pull.advertise_url", &text::ENDPOINT, "The URL at which the other nodes of a fleet reach this port.").or_computed("pull.port at pull.ip, or for a wildcard address at the host of fleet.advertise_url"),
        Key::map("pull.tls", "Enables TLS on the pull port. The node reloads the certificate and the key when their contents change."),
        Key::text("pull.tls.cert", &text::PATH, "PEM file of the certificate chain, server certificate first.").required(),
        Key::text("pull.tls.key", &text::PATH, "PEM file of the private key, unencrypted.").required(),
        Key::text("pull.tls.ca", &text::PATH, "PEM file of the CA certificates with which the pull ports of other nodes are verified. If absent, the system's are used."),
    ],
    shared_keys: &["secret", "key_from", "max_record_bytes", "forward"],
    read,
};

#[derive(Clone, Debug)]
pub struct Pull {
    /// As written, without placeholders. Each is a secret access key.
    pub secrets: Vec<Secret>,
    pub lease: Duration,
    pub leases_max: usize,
    pub discard_after: Option<Duration>,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let secrets = crate::areas::sink_request::written_secrets(r);
    if secrets.is_empty() && !r.values.faulty(&r.at("secret").path) {
        r.fault(
            "secret",
            Fault::Missing(": consumers authenticate with it".into()),
        );
    }
    let keys = match crate::areas::sink_request::signs_as_provider(r) {
        true => secrets.clone(),
        false => verify::decode_whsec(r, "secret", &secrets),
    };
    if keys.iter().any(|key| key.len() < SECRET_BYTES_MIN) {
        r.fault(
            "secret",
            Fault::Secret(
                "must encode at least 16 bytes; generate one with `openssl rand -base64 32`",
            ),
        );
    }
    if r.path.starts_with("lifecycle.") {
        r.fault(
            "type",
            Fault::Rule("pull is not supported for lifecycle events".into()),
        );
    }
    let is_real = |secret: &Secret| placeholder::in_secret(secret.expose_str()).is_none();
    let pull = Pull {
        secrets: secrets.into_iter().filter(is_real).collect(),
        lease: Duration::from_millis(r.int("visibility_timeout_ms")),
        leases_max: r
            .int_opt("concurrency")
            .map_or(LEASES_MAX, |max| max as usize),
        discard_after: r.int_opt("discard_after_ms").map(Duration::from_millis),
    };
    BrokerSinkConfig::read(r, dispatch, pull, String::new()).into_kind()
}

/// The rules between the pull sinks of the file and the settings of the node.
pub(crate) fn check(config: &Config, root: &Reader<'_>) {
    let mut sinks = config.sources.iter().flat_map(|source| &source.sinks);
    let (is_used, port) = (
        sinks.any(|sink| sink.pull().is_some()),
        root.int_opt("pull.port"),
    );
    if is_used && !config.has_wal() {
        root.fault(
            "wal.type",
            Fault::Rule(
                "none stores nothing, so it cannot have a pull sink; use disk or dual".into(),
            ),
        );
    } else if is_used && port.is_none() && !root.values.faulty("pull") {
        root.fault(
            "pull.port",
            Fault::Missing(": a sink has type: pull".into()),
        );
    } else if [config.http.port, config.admin.port]
        .iter()
        .any(|other| port == Some((*other).into()))
    {
        root.fault(
            "pull.port",
            Fault::Rule("must differ from http.port and admin.port".into()),
        );
    }
}

impl SinkType for Pull {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.secrets.iter().collect()
    }

    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        message.key = outgoing.key.map(Vec::from);
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Pull(self)
    }
}

impl SinkConfig {
    pub fn pull(&self) -> Option<&Pull> {
        match self.broker()?.kind.transport() {
            Transport::Pull(pull) => Some(pull),
            _ => None,
        }
    }
}

/// `pull.*`. A change needs a restart.
#[derive(Clone, Debug, PartialEq)]
pub struct PullPort {
    pub address: SocketAddr,
    pub connections_max: usize,
    pub advertise_url: String,
    pub tls: Option<TlsConfig>,
    pub ca: Option<PathBuf>,
}

impl PullPort {
    pub fn read(r: &Reader<'_>) -> Option<PullPort> {
        let tls = r.text_opt("tls.cert").zip(r.text_opt("tls.key"));
        Some(PullPort {
            address: SocketAddr::new(r.text("ip").parse().ok()?, r.int_opt("port")? as u16),
            connections_max: r.small("max_connections"),
            advertise_url: r.text("advertise_url"),
            tls: tls.map(|(cert, key)| TlsConfig {
                cert: cert.into(),
                key: key.into(),
            }),
            ca: r.text_opt("tls.ca").map(PathBuf::from),
        })
    }
}

impl Config {
    /// With the default of `advertise_url`, which a reload can change.
    pub fn pull_port(&self) -> Option<PullPort> {
        let mut port = self.pull.clone()?;
        let url = match port.advertise_url.as_str() {
            "" if port.address.ip().is_unspecified() => self.advertise_url(),
            "" => format!("http://{}", port.address),
            url => url.split_inclusive('/').take(3).collect(),
        };
        let url = text::parse_url(&url).map(|mut url| {
            if port.advertise_url.is_empty() {
                (url.https, url.port) = (port.tls.is_some(), port.address.port());
            }
            url.origin()
        });
        port.advertise_url = url.unwrap_or_default();
        Some(port)
    }

    pub fn pull_sink(&self, id: &SinkId) -> Option<Pull> {
        let source = self.source(&id.tenant, &id.source)?;
        source.sink(&id.sink)?.pull().cloned()
    }
}
