//! The HTTP load generator: one thread with one epoll loop, using keep-alive without pipelining.
//!
//! In an open loop, latency is measured from the time when a request was *due*, which avoids coordinated
//! omission. The generator records each response's status and error code, but does not check correctness. Its
//! thread is pinned to a core if the plan names one.

mod client;
mod connection;
mod ledger;
mod plan;
mod probe;
mod request;
mod response;
mod samples;
mod schedule;
pub(crate) mod sign;
mod tally;
mod timeline;
mod webhooks;

#[cfg(test)]
mod tests;

pub use client::run;
pub(crate) use client::run_with;
pub(crate) use ledger::{acked_ids, parse_hook_id};
pub use plan::{BodyPlan, LoadPlan, Pace, Stop};
pub use probe::{LoadError, NoProbe, Probe};
pub(crate) use request::sha256;
pub use request::{Prepared, RequestFactory};
pub use response::{Answer, Framing, ResponseError, parse};
pub(crate) use samples::Samples;
pub use schedule::Schedule;
pub use sign::{Scheme, Signer};
pub(crate) use tally::pooled_us;
pub use tally::{LATENCY_NS_MAX, LoadResult, Outcome, new_histogram};
pub use timeline::Timeline;
