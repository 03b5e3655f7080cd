//! The validated configuration: one struct per area, each in its own file.
//!
//! In a loaded configuration, every field is in range and all rules between keys hold.

pub mod access;
pub mod acme;
pub(super) mod archive;
pub mod backfill;
mod backup;
pub mod broker_sinks;
pub(crate) mod dedupe;
pub mod dedupe_key;
pub mod delivery;
pub(crate) mod dispatch;
pub mod endpoint;
pub mod fleet;
pub mod grouping;
pub mod handler;
pub(crate) mod http;
pub(crate) mod intake;
pub mod jwt;
pub mod lifecycle;
pub mod node;
pub(crate) mod pacing;
pub(super) mod quarantine;
pub mod rate_limits;
pub mod reply;
pub mod routing;
pub mod scheme;
pub(crate) mod secrets;
pub mod sharing;
pub mod sink_auth;
pub mod sink_request;
pub(crate) mod sinks;
pub(crate) mod sources;
pub mod split;
pub mod traces;
pub(crate) mod verify;
pub(crate) mod wal;

pub use archive::ArchiveConfig;
pub use dedupe::{DedupeConfig, DedupeScope};
pub(crate) use dispatch::HistoryConfig;
pub use dispatch::{Cidr, DispatchConfig, EgressConfig, EgressRule, RetryConfig};
pub(crate) use http::HttpConfig;
pub use http::{AdminConfig, Routing, TlsConfig};
pub(crate) use intake::{BackupConfig, ObjectStoreConfig, SaslMechanism, TlsClientConfig};
pub use intake::{IntakeConfig, IntakeType, JetstreamConfig, KafkaConfig};
pub(crate) use lifecycle::LifecycleConfig;
pub use node::{Cores, LogFormat, LogLevel};
pub(crate) use node::{LogConfig, NodeConfig};
pub use quarantine::QuarantineConfig;
pub use scheme::CustomVerify;
pub use sinks::{HttpSinkConfig, SinkConfig, SinkKind, SinkMethod, SinkUrl, UrlHost};
pub use sources::{DedupeKeyFrom, OnFleetDown, OnVerifyFailure, SourceConfig};
pub use verify::{
    HmacHash, SignatureEncoding, SignatureParse, SignatureScheme, SignedPart, VerifyConfig,
};
pub use wal::WalType;
pub(crate) use wal::{QueueConfig, WalConfig};
