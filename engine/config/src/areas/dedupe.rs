//! `dedupe.*` and `fleet.*`: where dedupe keys are stored, and how many.

use super::fleet::FleetConfig;
use crate::key::{Key, Unit};
use crate::values::Reader;
use crate::{Secret, text};

/// The scope within which duplicates are detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DedupeScope {
    /// This node only.
    Node,
    /// All nodes of the fleet, through Redis.
    Fleet,
}

/// `dedupe.*` and `fleet.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct DedupeConfig {
    /// The scope within which duplicates are detected.
    pub scope: DedupeScope,
    /// Limit on the keys that the node keeps. The oldest key is evicted first.
    pub max_keys: u64,
    /// The URL of the fleet's Redis. It may contain a password.
    pub redis_url: Option<Secret>,
    /// How long a fleet-wide claim may stay pending.
    pub pending_ttl_ms: u64,
    /// The other `fleet.*` settings.
    pub fleet: FleetConfig,
}

pub(crate) const KEYS: &[Key] = &[
    Key::word("dedupe.scope", &["node", "fleet"], "Whether duplicates are detected on this node only, or across all nodes through Redis or Valkey.").or("node"),
    Key::int("dedupe.max_keys", 1_000, 1_000_000_000, Unit::Of("keys"), "Maximum number of keys that the node keeps in memory and on disk. At the limit the tenant with the most keys loses its oldest, which shortens its dedupe window.").or("20000000"),
    Key::secret("fleet.redis_url", "`redis://user:password@host:port/database`, or `rediss://` for TLS. Required for `dedupe.scope: fleet`."),
    Key::secret("fleet.password", "The Redis password, without URL encoding. Overrides the password in the URL."),
    Key::word("fleet.mode", &["standalone", "sentinel", "cluster"], "Whether the host in the URL is a single server, a Sentinel or a cluster member.").or("standalone"),
    Key::texts("fleet.nodes", &text::BROKER, "Further Sentinels or cluster members."),
    Key::map("fleet.sentinel", "Settings for `fleet.mode: sentinel`."),
    Key::text("fleet.sentinel.master", &text::ANY, "The name under which Sentinel monitors the primary.").or("mymaster"),
    Key::text("fleet.sentinel.username", &text::ANY, "The ACL user on the Sentinels."),
    Key::secret("fleet.sentinel.password", "The password of the Sentinels. The credentials in the URL are for the primary."),
    Key::map("fleet.tls", "Certificate files for a `rediss://` URL."),
    Key::text("fleet.tls.ca", &text::PATH, "PEM file of trusted CA certificates. If absent, the system's are used."),
    Key::text("fleet.tls.cert", &text::PATH, "PEM file of the client certificate chain."),
    Key::text("fleet.tls.key", &text::PATH, "PEM file of the client's private key."),
    Key::text("fleet.namespace", &text::LOG_NAME, "Prefix of all Redis keys. Nodes with the same namespace share dedupe keys.").or("ankusa"),
    Key::int("fleet.timeout_ms", 10, 10_000, Unit::Millis, "Timeout of a request to Redis. After a timeout, `on_fleet_down` applies until Redis answers again.").or("1000"),
    Key::int("fleet.pending_ttl_ms", 1_000, 600_000, Unit::Millis, "How long the pending claims of a crashed node block their keys.").or("30000"),
];

impl DedupeConfig {
    pub fn read(r: &Reader<'_>) -> DedupeConfig {
        let (dedupe, fleet) = (r.at("dedupe"), r.at("fleet"));
        DedupeConfig {
            scope: if dedupe.text("scope") == "fleet" {
                DedupeScope::Fleet
            } else {
                DedupeScope::Node
            },
            max_keys: dedupe.int("max_keys"),
            redis_url: fleet.secret("redis_url"),
            fleet: FleetConfig::read(&fleet),
            pending_ttl_ms: fleet.int("pending_ttl_ms"),
        }
    }
}
