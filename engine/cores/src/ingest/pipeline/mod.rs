//! The request handler of the ingest port. Each core has one [`Ingest`], which runs only on that core.
//!
//! A request passes through these files in order:
//!
//! 1. `handler` routes it and checks its head.
//! 2. `screening` verifies it, applies the limits and gives it an ID.
//! 3. `batch` splits it, if its source has `split`.
//! 4. `accept` claims the dedupe key, `mismatch` handles a different request with a known key, and `admission` queues
//!    the hook for its commit.
//! 5. `reply` waits for the consumer's response, if the source returns that to the provider.
//!
//! A hook is acknowledged only when its commit, or that of the hook with the same key, is complete. A request can also
//! be put in quarantine, or answered as a *handshake*, a request with which a provider validates the endpoint. Every
//! refused request leaves through `refusal`. A request's *head* is its request line and its headers, and a *batch* is a
//! request that `split` divides into several hooks.

pub(super) mod accept;
mod admission;
pub(super) mod bare_key;
pub(crate) mod batch;
pub(crate) mod counts;
mod handler;
mod mismatch;
mod prepare;
mod refusal;
mod reply;
mod screening;

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;

use ankusa_commit::claims::ClaimStore;
use ankusa_delivery::Throttle;
use ankusa_delivery::reply::Replier;
use ankusa_net::server::{MalformedPart, Response};
use ankusa_routing::dedupe::MissingKey;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_wal::{Disk, HookId, Host, TaskClass};

use super::acceptor::Acceptor;
use super::answers;
use super::arrivals::Arrivals;
use super::gaps::CoreGaps;
use super::limits::{Limited, Limiter};
use super::mint::Minter;
use super::quarantine::Quarantine;
use super::routes::RouteLog;
use super::sources::{Source, SourceTable};
use super::traffic::Traffic;
use super::waits::Waits;
use crate::ingest::verify::Reason;

pub use refusal::startup::{StartupIngest, StartupRefusals};

/// The pipeline's settings from the configuration.
#[derive(Clone, Copy, Debug)]
pub struct IngestLimits {
    /// Size limit of a request body.
    pub body_bytes_max: u64,
    /// `Retry-After` of `intake_unavailable`, seconds.
    pub intake_retry_after_s: u64,
}

/// Receives the pipeline's events, for metrics and logging.
pub trait Observer {
    /// A request to a source ended with `outcome`, `micros` after its body was received.
    fn ended(&self, source_index: usize, outcome: Outcome, micros: u64);
    /// A hook was committed, `micros` after it was queued.
    fn committed(&self, micros: u64);
    /// The commit of a hook had a result, which may be a failure, after these waits.
    fn waited(&self, waits: Waits);
    /// A verification failed.
    fn verify_failed(&self, source_index: usize, reason: Reason);
    /// A request came from outside `allow_from`.
    fn address_refused(&self, source_index: usize, _client: IpAddr) {
        self.verify_failed(source_index, Reason::NoMatch);
    }
    /// A request was refused before its source processed it, or because of the intake log. `reason` is the
    /// metric label.
    fn refused(&self, reason: &'static str);
    /// A request was refused as malformed. `doubt` names the invalid part.
    fn malformed(&self, doubt: MalformedPart);
    /// A request had the dedupe key of another hook, but another body or URL.
    fn mismatched(&self, source_index: usize);
    /// A request lacks the dedupe key that its source is configured with.
    fn key_missing(&self, _source_index: usize, _reason: MissingKey) {}
}

/// The result of `GET /ready`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node should receive traffic.
    pub ready: bool,
    /// The JSON body.
    pub body: String,
}

/// Computes the result of `GET /ready`.
pub(crate) type ReadyProbe = Box<dyn Fn() -> ankusa_wal::host::LocalFuture<Readiness>>;

/// The pipeline of one core.
pub struct Ingest<D: Disk> {
    pub(super) host: Rc<dyn Host>,
    sources: RefCell<Rc<SourceTable>>,
    claims: Rc<dyn ClaimStore>,
    commit: Acceptor<D>,
    /// Makes the IDs of new hooks.
    pub(super) minter: Minter,
    hash_key: [u8; 16],
    limits: Cell<IngestLimits>,
    observer: Rc<dyn Observer>,
    health_body: &'static str,
    ready: ReadyProbe,
    congested: Box<dyn Fn() -> bool>,
    closing: Cell<bool>,
    /// The optional parts, such as the rate limiter and the quarantine.
    pub services: Services<D>,
    /// This core's counts of accepted and refused requests, for `status`.
    pub traffic: Traffic,
    /// Recent 401 responses that are not reported yet, because the client may repeat the request with Basic
    /// credentials.
    challenges: refusal::challenge::Waiting,
    /// Limits memory by letting only one request at a time hold a large decompressed body for filters or `group_by`.
    pub(super) request_turns: ankusa_routing::RequestTurns,
}

/// The optional parts of a pipeline. The default has none of them.
pub struct Services<D: Disk> {
    /// The requests that were refused before the cores served. Only core 0 records them.
    pub startup_refusals: Option<std::sync::Arc<crate::ingest::StartupRefusals>>,
    /// Rate limits and tenant quotas.
    pub limiter: Option<Limiter>,
    /// Makes requests wait while the deliveries of this core's shard are behind.
    pub throttle: Option<Rc<Throttle>>,
    /// Without it, a request that should be quarantined gets 503.
    pub quarantine: Option<Rc<Quarantine<D>>>,
    /// Records which sinks the filters have chosen for each hook.
    pub route_log: Option<RouteLog>,
    /// Lets a delivery reuse the hash of a body, or a signature, that was computed for the request.
    pub hashed_keys: Option<Rc<ankusa_routing::dedupe::HashedKeys>>,
    /// Hashes the bodies of several requests together, with vector instructions.
    pub hasher: Option<Rc<ankusa_runtime::hasher::Hasher>>,
    /// Keeps what routing has found in recent bodies, so that the archive need not parse them again.
    pub body_scans: Option<Rc<ankusa_routing::BodyScans>>,
    /// The core's metrics, for the counts that do not pass through the [`Observer`].
    pub metrics: Option<Rc<ankusa_runtime::metrics::CoreMetrics>>,
    /// The dispatcher, which schedules the deliveries of the shard that takes this core's new hooks. It passes a sink's
    /// response to a waiting request.
    pub replier: Option<Rc<dyn Replier>>,
    /// Called with the ID of the original hook for each duplicate whose source has `retry.on_duplicate`.
    pub on_duplicate: Option<Box<dyn Fn(HookId)>>,
    /// Records hooks and refusals in the history. Set if the history is kept on disk.
    pub arrivals: Option<Arrivals>,
    /// The periods in which this core may have missed events.
    pub gaps: CoreGaps,
    /// This core's memory budget for decompressed batches.
    pub batch_memory: ankusa_routing::BatchMemory,
    /// The deadline of a request. It limits the wait for `batch_memory`, and the time for splitting a large batch.
    pub request_deadline: std::time::Duration,
    /// The node's limits on batches with very many elements. `None` without a WAL, and such a batch is then not
    /// split.
    pub batch_room: Option<batch::Room>,
    /// A checksum of the URL of each recent hook with a dedupe key.
    pub recent_urls: std::sync::Arc<ankusa_runtime::RecentHooks>,
    /// Gives the hooks of ordered sinks IDs that show their order across cores. Set only with several shards.
    pub order: Option<std::sync::Arc<ankusa_routing::order::NodeOrder>>,
}

/// The parts of an [`Ingest`].
pub struct IngestParts<D: Disk> {
    /// The core's clock and task executor.
    pub host: Rc<dyn Host>,
    /// The sources.
    pub sources: Rc<SourceTable>,
    /// Where dedupe keys are claimed.
    pub claims: Rc<dyn ClaimStore>,
    /// What confirms a hook before it is acknowledged.
    pub commit: Acceptor<D>,
    /// The core's number.
    pub core: u8,
    /// The store's key for hashing dedupe keys.
    pub hash_key: [u8; 16],
    /// The pipeline's settings.
    pub limits: IngestLimits,
    /// Receives events for metrics and logging.
    pub observer: Rc<dyn Observer>,
    /// The body of `GET /health`.
    pub health_body: &'static str,
    /// Computes the result of `GET /ready`.
    pub ready: ReadyProbe,
    /// Returns whether messages to other cores are backed up. New claims are then refused.
    pub congested: Box<dyn Fn() -> bool>,
    /// The optional parts.
    pub services: Services<D>,
}

/// The route of a request whose head was accepted.
pub enum Admitted {
    /// A hook for this source.
    Hook(Rc<Source>),
    /// `GET /health`.
    Health,
    /// `GET /ready`.
    Ready,
}

impl<D: Disk> Default for Services<D> {
    fn default() -> Self {
        Services {
            startup_refusals: None,
            limiter: None,
            throttle: None,
            quarantine: None,
            route_log: None,
            hashed_keys: None,
            hasher: None,
            body_scans: None,
            metrics: None,
            replier: None,
            on_duplicate: None,
            arrivals: None,
            gaps: CoreGaps::default(),
            order: None,
            recent_urls: Default::default(),
            batch_room: None,
            batch_memory: ankusa_routing::BatchMemory::unlimited(),
            request_deadline: std::time::Duration::from_secs(60),
        }
    }
}

impl<D: Disk> Ingest<D> {
    /// Creates the pipeline from its parts.
    pub fn new(parts: IngestParts<D>) -> Ingest<D> {
        let (commit, services) = (parts.commit, parts.services);
        if let Some((wal, throttle)) = commit.wal().cloned().zip(services.throttle.clone()) {
            let task = throttle.run(Rc::clone(&parts.host), move |more| wal.expect_more(more));
            parts.host.spawn(TaskClass::Ingest, Box::pin(task));
        }
        Ingest {
            traffic: Traffic::new(Rc::clone(&parts.host)),
            challenges: Default::default(),
            request_turns: Default::default(),
            host: parts.host,
            sources: RefCell::new(parts.sources),
            claims: parts.claims,
            commit,
            minter: Minter::new(parts.core),
            hash_key: parts.hash_key,
            limits: Cell::new(parts.limits),
            observer: parts.observer,
            health_body: parts.health_body,
            ready: parts.ready,
            congested: parts.congested,
            closing: Cell::new(false),
            services,
        }
    }

    /// Replaces the sources on a reload. Requests in flight keep the source that they were routed to.
    pub fn set_sources(&self, sources: Rc<SourceTable>) {
        *self.sources.borrow_mut() = sources;
    }

    /// The sources in effect.
    pub fn sources(&self) -> Rc<SourceTable> {
        Rc::clone(&self.sources.borrow())
    }

    /// Replaces the limits on a reload.
    pub fn set_limits(&self, limits: IngestLimits) {
        self.limits.set(limits);
    }

    /// Runs a check of the limiter. Without a limiter, every check passes.
    fn check<T: Default>(
        &self,
        check: impl FnOnce(&Limiter) -> Result<T, Limited>,
    ) -> Result<T, Limited> {
        self.services
            .limiter
            .as_ref()
            .map_or_else(|| Ok(T::default()), check)
    }

    /// Makes `GET /ready` fail permanently, so that a load balancer drains the node.
    pub fn close(&self) {
        self.closing.set(true);
    }

    fn unavailable(&self, outcome: Outcome) -> (Option<Outcome>, Response) {
        let response = answers::unavailable(outcome, self.limits.get().intake_retry_after_s);
        (Some(outcome), response)
    }
}
