//! The keys of `fleet.*` that make nodes work as one system, and `admin.tls.*`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::TlsConfig;
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;
use crate::{Config, text};

pub(crate) const KEYS: &[Key] = &[
    Key::map("admin.tls", "Enables TLS on the admin port. The node reloads the certificate and the key when their contents change."),
    Key::text("admin.tls.cert", &text::PATH, "PEM file of the certificate chain, server certificate first.").required(),
    Key::text("admin.tls.key", &text::PATH, "PEM file of the private key, unencrypted.").required(),
    Key::text("admin.tls.ca", &text::PATH, "PEM file of the CA certificates with which the admin ports of other nodes are verified. If absent, the system's are used."),
    Key::text("admin.tls.server_name", &super::acme::DOMAIN, "The name that the certificates of other nodes must have. If absent, the host of their `fleet.advertise_url`."),
    Key::boolean("fleet.shared", "Shares managed sources, rate limit overrides and pauses with all nodes that use the same `backup.store`, and lets them [rescue each other's hooks](../operate/fleet.md). Requires backups.").or("false"),
    Key::text("fleet.advertise_url", &text::ENDPOINT, "The URL at which other nodes reach this node's admin port. Required with `fleet.shared` if `admin.ip` is a wildcard address.").or_computed("from admin.ip and admin.port").live(),
    Key::int("fleet.rescue_after_ms", 0, 604_800_000, Unit::Millis, "How long a node may be silent before this node copies its undelivered hooks. 0 disables automatic rescue.").or("600000").live(),
    Key::int("fleet.heartbeat_ms", 100, 600_000, Unit::Millis, "The interval between heartbeats. A node is silent after it has missed four.").or_computed("a tenth of fleet.rescue_after_ms, from 200 to 10000").live(),
    Key::int("fleet.rescue_per_second", 1, 1_000_000, Unit::Of("hooks"), "The number of hooks that a rescue copies per second.").or("5000").live(),
];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sharing {
    pub is_shared: bool,
    /// See [`has_peers`].
    pub(crate) has_peers: bool,
    /// Whether `dedupe.scope` is in the file.
    pub has_dedupe_scope: bool,
    pub advertise_url: String,
    /// `None` if automatic rescue is disabled.
    pub rescue_after: Option<Duration>,
    pub heartbeat: Duration,
    pub rescue_per_second: u64,
    pub admin_tls: Option<TlsConfig>,
    pub admin_ca: Option<PathBuf>,
    pub admin_server_name: Option<String>,
}

impl Sharing {
    pub fn read(root: &Reader<'_>) -> Sharing {
        let (fleet, tls) = (root.at("fleet"), root.at("admin").at("tls"));
        let after_ms = fleet.int("rescue_after_ms");
        let heartbeat_ms = fleet.int_or("heartbeat_ms", || match after_ms {
            0 => 10_000,
            _ => (after_ms / 10).clamp(200, 10_000),
        });
        let is_shared = fleet.boolean("shared");
        Sharing {
            is_shared,
            has_peers: has_peers(root),
            has_dedupe_scope: root.has("dedupe.scope"),
            advertise_url: advertise_url(root, is_shared),
            rescue_after: (after_ms > 0).then(|| Duration::from_millis(after_ms)),
            heartbeat: Duration::from_millis(heartbeat_ms),
            rescue_per_second: fleet.int("rescue_per_second"),
            admin_tls: tls.present().then(|| TlsConfig {
                cert: tls.text("cert").into(),
                key: tls.text("key").into(),
            }),
            admin_ca: tls.text_opt("ca").map(PathBuf::from),
            admin_server_name: tls.text_opt("server_name"),
        }
    }

    /// Keeps the settings of `old` that need a restart.
    pub fn keep_from(&mut self, old: &Sharing) {
        if (self.is_shared, &self.admin_tls) != (old.is_shared, &old.admin_tls) {
            self.advertise_url.clone_from(&old.advertise_url);
        }
        self.is_shared = old.is_shared;
        self.admin_tls.clone_from(&old.admin_tls);
        self.admin_ca.clone_from(&old.admin_ca);
        self.admin_server_name.clone_from(&old.admin_server_name);
    }
}

/// Whether the settings show that other nodes receive the same sources.
pub(crate) fn has_peers(root: &Reader<'_>) -> bool {
    root.boolean("fleet.shared") || root.text("dedupe.scope") == "fleet"
}

/// Empty if the URL follows from `admin.*`.
fn advertise_url(root: &Reader<'_>, is_shared: bool) -> String {
    let fleet = root.at("fleet");
    let url = fleet.text_opt("advertise_url").unwrap_or_default();
    let is_wildcard = |ip: std::net::IpAddr| ip.is_unspecified();
    if text::parse_url(&url).is_ok_and(|url| url.path_and_query != "/") {
        fleet.fault("advertise_url", Fault::Rule("must not have a path".into()));
    } else if is_shared
        && !fleet.has("advertise_url")
        && root.text("admin.ip").parse().is_ok_and(is_wildcard)
    {
        let why = ": fleet.shared is true and admin.ip is a wildcard address";
        fleet.fault("advertise_url", Fault::Missing(why.into()));
    }
    url
}

impl Config {
    /// The URL at which other nodes reach the admin port.
    pub fn advertise_url(&self) -> String {
        let (sharing, admin) = (&self.sharing, &self.admin);
        let address = SocketAddr::new(admin.ip, admin.port);
        match (sharing.advertise_url.as_str(), &sharing.admin_tls) {
            ("", Some(_)) => format!("https://{address}"),
            ("", None) => format!("http://{address}"),
            (url, _) => url.trim_end_matches('/').into(),
        }
    }
}

pub const NODE_DEDUPE: &str = "Each node of this fleet deduplicates by itself, so a provider's retry that reaches another node is delivered again.";
pub const NODE_DEDUPE_STEP: &str =
    "Set dedupe.scope to fleet, which needs Redis, or to node to accept these duplicates.";

impl Config {
    /// Whether the operator of a fleet may expect deduplication across nodes, and does not have it.
    pub fn lacks_fleet_dedupe(&self) -> bool {
        let sharing = &self.sharing;
        sharing.is_shared && !sharing.has_dedupe_scope && self.longest_ttl_seconds() > 0
    }
}
