//! The validated configuration: one struct per area, each in its own file.
//!
//! In a loaded configuration, every field is in range and all rules between keys hold.

pub(crate) mod access;
pub(crate) mod acme;
pub(super) mod archive;
pub(crate) mod backfill;
mod backup;
pub(crate) mod broker_sinks;
pub(crate) mod dedupe;
pub(crate) mod dedupe_key;
pub(crate) mod delivery;
pub(crate) mod dispatch;
pub(crate) mod endpoint;
pub(crate) mod fleet;
pub(crate) mod grouping;
pub(crate) mod handler;
pub(crate) mod http;
pub(crate) mod intake;
pub(crate) mod jwt;
pub(crate) mod lifecycle;
pub(crate) mod node;
pub(crate) mod pacing;
pub(super) mod quarantine;
pub(crate) mod rate_limits;
pub(crate) mod reply;
pub(crate) mod routing;
pub(crate) mod scheme;
pub(crate) mod secrets;
pub(crate) mod sharing;
pub(crate) mod sink_auth;
pub(crate) mod sink_request;
pub(crate) mod sinks;
pub(crate) mod sources;
pub(crate) mod split;
pub(crate) mod traces;
pub(crate) mod verify;
pub(crate) mod wal;

pub use archive::ArchiveConfig;
pub use dedupe::{DedupeConfig, DedupeScope};
pub(crate) use dispatch::HistoryConfig;
pub use dispatch::{Cidr, DispatchConfig, EgressConfig, EgressRule, RetryConfig};
pub use http::{AdminConfig, HttpConfig, HttpLimits, Routing, TlsConfig};
pub use intake::{
    BackupConfig, IntakeConfig, IntakeType, JetstreamConfig, KafkaConfig, ObjectStoreConfig,
    SaslConfig, SaslMechanism, TlsClientConfig,
};
pub use lifecycle::LifecycleConfig;
pub use node::{Cores, LogConfig, LogFormat, LogLevel, NodeConfig};
pub use quarantine::QuarantineConfig;
pub use scheme::CustomVerify;
pub use sinks::{HttpSinkConfig, SinkConfig, SinkKind, SinkMethod, SinkUrl, UrlHost};
pub use sources::{DedupeKeyFrom, OnFleetDown, OnVerifyFailure, SourceConfig, SourceDedupeConfig};
pub use verify::{
    HmacHash, SignatureEncoding, SignatureParse, SignatureScheme, SignedPart, VerifyConfig,
};
pub use wal::{QueueConfig, WalConfig, WalType};
