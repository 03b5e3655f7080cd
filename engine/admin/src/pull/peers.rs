//! Passes a consumer's request to the other nodes of the fleet.
//!
//! The request keeps the consumer's signature, which each node verifies itself. It is sent only to a URL that a node
//! has published in its signed heartbeat, so the signature cannot reach another host.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use ankusa_delivery::sinks::pull::Clock;
use ankusa_fleet::Fleet;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_ring::lock;
use ankusa_runtime::http_client;
use ankusa_runtime::states::PeerState;
use bytes::Bytes;
use http::Request;
use serde_json::Value;

use super::transport::Transport;

/// The header of a forwarded request. The receiving node answers at once, without a long poll, and does not forward it
/// again. The value is that node's ID.
pub(super) const FORWARDED: &str = "x-ankusa-forwarded";
/// How long a live node that did not answer is left out when a consumer asks for messages.
const SKIP_TIME: Duration = Duration::from_secs(5);
const WARNING_TIME: Duration = Duration::from_secs(60);

pub(super) struct Peers {
    fleet: OnceLock<Arc<Fleet>>,
    transport: Transport,
    clock: Clock,
    /// The last failure, by node ID.
    failures: Mutex<BTreeMap<String, Failure>>,
}

struct Failure {
    at: Instant,
    has_answered: bool,
    text: String,
}

pub(super) struct Peer {
    pub(super) id: String,
    url: String,
    is_live: bool,
}

impl Peers {
    pub(super) fn new(transport: Transport, clock: Clock) -> Peers {
        Peers {
            fleet: OnceLock::new(),
            transport,
            clock,
            failures: Mutex::default(),
        }
    }

    pub(super) fn join(&self, fleet: &Arc<Fleet>) {
        self.fleet.get_or_init(|| Arc::clone(fleet));
    }

    /// This node's ID in the fleet, or an empty string without a shared fleet.
    pub(super) fn own_id(&self) -> &str {
        self.fleet.get().map_or("", |fleet| &fleet.id)
    }

    /// The other nodes that have a pull port and may be running.
    pub(super) fn all(&self) -> Vec<Peer> {
        let Some(fleet) = self.fleet.get() else {
            return Vec::new();
        };
        let view = fleet.registry.view();
        let peers = view.iter().filter_map(|(id, node)| {
            let beat = node
                .heartbeat
                .as_ref()
                .filter(|beat| !beat.is_stopped && *id != fleet.id)?;
            let (url, is_live) = (beat.pull_url.clone()?, node.state() == PeerState::Live);
            (is_live || node.state() == PeerState::Silent).then(|| Peer {
                id: id.clone(),
                url,
                is_live,
            })
        });
        peers.collect()
    }

    pub(super) fn is_skipped(&self, peer: &Peer) -> bool {
        let time = if peer.is_live {
            SKIP_TIME
        } else {
            WARNING_TIME
        };
        lock(&self.failures)
            .get(&peer.id)
            .is_some_and(|last| !last.has_answered && self.clock.now() - last.at < time)
    }

    /// Forwards `request` to `peer`, and returns the body of a successful response. Otherwise it records the
    /// failure and returns `None`.
    pub(super) async fn call(&self, peer: &Peer, request: &Request<Bytes>) -> Option<Value> {
        let path = request
            .uri()
            .path_and_query()
            .and_then(|path| path.as_str().strip_prefix('/'));
        let url = format!("{}/{}", peer.url, path.unwrap_or_default());
        let mut request = request.clone();
        request
            .headers_mut()
            .insert(FORWARDED, peer.id.parse().ok()?);
        let (has_answered, text) = match self.transport.post(url, request).await {
            Ok((200, body)) => return Some(body),
            Ok((status, body)) => (true, format!("status {status}, {}", body["message"])),
            Err(error) => (false, http_client::cause(&*error)),
        };
        let failure = Failure {
            at: self.clock.now(),
            has_answered,
            text,
        };
        lock(&self.failures).insert(peer.id.clone(), failure);
        None
    }

    /// Publishes in this node's heartbeat which nodes it has failed to reach. Returns whether the consumers of
    /// other nodes may be unable to reach this one.
    pub(super) fn exchange_failures(&self) -> bool {
        self.fleet.get().is_some_and(|fleet| {
            let failed = lock(&self.failures).keys().cloned().collect();
            *lock(&fleet.registry.pull_unreached) = failed;
            fleet.registry.may_miss_consumers(&fleet.id)
        })
    }

    /// Returns a warning for each live node to which a request has recently failed. A node whose heartbeats have
    /// stopped is left out, because it already has a warning.
    pub(super) fn warnings(&self) -> Vec<Problem> {
        let (peers, mut failures) = (self.all(), lock(&self.failures));
        failures.retain(|_, last| self.clock.now() - last.at < WARNING_TIME);
        let warning = |Peer { id, url, .. }: &Peer| {
            Some(Problem::warning(
                Code::PeerPullFailing,
                Subject::Peer(id.clone()),
                format!(
                    "Consumers could not pull the hooks of node {id} at {url}: {}.",
                    failures.get(id)?.text
                ),
                "Check pull.ip, pull.advertise_url and pull.tls, and that both nodes have the sink with the same secret.",
            ))
        };
        peers
            .iter()
            .filter(|peer| peer.is_live)
            .filter_map(warning)
            .collect()
    }
}
