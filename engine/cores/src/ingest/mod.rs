//! Handles a request on the ingest port: route, check the size, read the body, verify, claim the
//! dedupe key, commit, respond.
//!
//! A request refused before the commit stores nothing. A success response is sent only after the commit is complete in
//! every place that `wal.type` requires: the WAL, the WAL and the intake log, or all sinks. Each connection is one task
//! on its core.

mod acceptor;
mod answers;
pub(crate) mod arrivals;
mod certificates;
mod echo;
pub(crate) mod element;
mod endpoint;
mod fields;
mod fingerprint;
mod form;
pub(crate) mod gaps;
mod handshake;
mod headers;
mod item;
pub(crate) mod limits;
pub(crate) mod managed;
mod marks;
mod mint;
mod pipeline;
pub(crate) mod quarantine;
mod refusals;
pub(crate) mod routes;
mod screen;
mod sources;
mod success;
pub(crate) mod tags;
pub(crate) mod test_hook;
pub(crate) mod traffic;
mod urls;
pub(crate) mod verify;
mod waits;

pub use acceptor::{Acceptor, DirectDelivery};
pub use answers::refusal;
pub(crate) use certificates::DOWNLOAD_BYTES_MAX;
pub use certificates::Fetch;
pub use element::{Element, StoredBatch, content_type};
pub use gaps::{CLIENTS_MAX, Clients, CoreGaps};
pub use headers::is_kept;
pub use managed::Binding;
pub(crate) use pipeline::batch;
pub use pipeline::batch::Room;
pub use pipeline::counts::{
    ACKNOWLEDGED, DUPLICATES, EXPIRED_STRAY, MINUTE_MS, REFUSAL_MINUTES, REFUSED, REFUSED_KEPT,
    REFUSED_STRAY, Sender, Unverified,
};
pub use pipeline::{
    Ingest, IngestLimits, IngestParts, Observer, Readiness, Services, StartupIngest,
    StartupRefusals,
};
pub use quarantine::delete::{delete_quarantined, quarantined_bytes};
pub use quarantine::{
    Entry, NotReleased, Quarantine, QuarantineLimits, Released, Summary, Usage, UsageBySource,
    quarantine_keys,
};
pub use screen::Screening;
pub use sources::{Route, Source, SourceTable};
pub use test_hook::separate_key;
pub use traffic::{ConnectFailures, Counts, Delta, UnservedCounts};
pub use verify::{KeySet, Reason, Verified, Verifier, bearer_claims, has_value, reason_labels};
pub use waits::Waits;
