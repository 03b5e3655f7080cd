//! Handles a request on the ingest port: route, check the size, read the body, verify, claim the
//! dedupe key, commit, respond.
//!
//! A request refused before the commit stores nothing. A success response is sent only after the
//! commit is complete in every place that the mode promises. Each connection is one task on its core.
//!
//! May import: `commit` and the modules below it.

mod acceptor;
mod answers;
pub(crate) mod arrivals;
mod certificates;
pub(crate) mod element;
mod endpoint;
mod fields;
mod fingerprint;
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
pub(crate) mod tags;
pub(crate) mod test_hook;
pub(crate) mod throttle;
pub(crate) mod traffic;
mod urls;
pub mod verify;

pub(crate) use acceptor::{Acceptor, DirectDelivery};
pub use answers::refusal;
pub(crate) use answers::starting;
pub(crate) use certificates::DOWNLOAD_BYTES_MAX;
pub use certificates::Fetch;
pub use headers::is_kept;
pub use item::{Dedupe, IngestItem};
pub use mint::Minter;
pub use pipeline::{Ingest, IngestLimits, IngestParts, Observer, Readiness, ReadyProbe};
pub(crate) use pipeline::{Services, batch, counts, reply};
pub use screen::Screening;
pub use sources::{Route, Source, SourceTable};
