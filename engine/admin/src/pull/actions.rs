//! Authenticates an SQS request and performs its action, on this node and on the others of the fleet. Runs on the
//! thread of the pull port.
//!
//! Each node has only its own hooks, so a consumer's request is *forwarded* to the other nodes, which do not forward it
//! again. A received message is *leased* to the consumer, and its *receipt* names the node that issued it. To *settle*
//! a message is to delete it or to change its lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_config::sink_types::Pull;
use ankusa_delivery::dispatch::queue::lease::{LeaseError, Settlement};
use ankusa_delivery::sinks::pull::Queue;
use ankusa_ring::lock;
use bytes::Bytes;
use futures_util::future::join_all;
use http::Request;
use serde_json::{Value, json};

use super::peers::{FORWARDED, Peer};
use super::protocol::{self, ACCOUNT, BATCH_MAX, Entry, Input, PullError, within};
use super::signature::{self, header};
use super::{Port, activity, handle};

const WAIT_SECONDS_MAX: u64 = 20;
/// How often a long poll asks the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];

/// An authenticated request.
struct Call<'a> {
    port: &'a Port,
    request: &'a Request<Bytes>,
    input: Input,
    queue: Arc<Queue>,
    sink: Pull,
    /// The index of the sink's secret with which the consumer has signed the request. The receipts are signed with the
    /// same one, so that they stay valid when another secret is removed.
    secret: usize,
    is_forwarded: bool,
    peers: Vec<Peer>,
}

pub(super) async fn handle(port: &Port, request: &Request<Bytes>) -> Result<Value, PullError> {
    if !port.is_serving.load(Ordering::SeqCst) {
        return Err(PullError::NotServing);
    }
    let action = header(request, "x-amz-target").ok_or(PullError::NotJson)?;
    let action = action.strip_prefix("AmazonSQS.").ok_or(PullError::Action)?;
    let call = || Call::authenticate(port, request);
    match action {
        "ReceiveMessage" => call()?.receive().await,
        "DeleteMessage"
        | "ChangeMessageVisibility"
        | "DeleteMessageBatch"
        | "ChangeMessageVisibilityBatch" => {
            call()?
                .settle(action.starts_with("Delete"), action.ends_with("Batch"))
                .await
        }
        "GetQueueAttributes" => Ok(call()?.attributes().await),
        "GetQueueUrl" => {
            let is_tls =
                port.identity.is_some() || header(request, "x-forwarded-proto") == Some("https");
            let (scheme, host) = (
                if is_tls { "https" } else { "http" },
                header(request, "host").unwrap_or_default(),
            );
            Ok(json!({ "QueueUrl": format!("{scheme}://{host}/{}", call()?.queue.name.join("/")) }))
        }
        _ => Err(PullError::Action),
    }
}

impl<'a> Call<'a> {
    fn authenticate(port: &'a Port, request: &'a Request<Bytes>) -> Result<Call<'a>, PullError> {
        let input: Input = serde_json::from_slice(request.body())?;
        let name = input.queue()?;
        let sink = port.config().pull_sink(&name);
        let secrets = sink.as_ref().map_or(&[][..], |sink| &sink.secrets);
        let clock = &port.queues.clock;
        let now = jiff::Timestamp::from_millisecond(clock.system().wall_ms() as i64);
        let secret =
            signature::verify(request, secrets, now.unwrap_or_default()).inspect_err(|error| {
                if sink.is_some()
                    && header(request, "x-amz-target") == Some("AmazonSQS.ReceiveMessage")
                {
                    lock(&port.queues.get(name.clone()).usage)
                        .note_refusal(clock.now(), error.to_string());
                }
            })?;
        if header(request, FORWARDED).is_some_and(|id| id != port.peers.own_id()) {
            return Err(PullError::WrongNode);
        }
        let is_forwarded = request.headers().contains_key(FORWARDED);
        Ok(Call {
            port,
            request,
            input,
            sink: sink.ok_or(PullError::Denied)?,
            secret,
            queue: port.queues.get(name),
            is_forwarded,
            peers: if is_forwarded {
                Vec::new()
            } else {
                port.peers.all()
            },
        })
    }

    /// Forwards the request to `peer`, and returns its response. Returns null if the call fails, or if the node has
    /// recently failed to answer.
    async fn ask(&self, peer: &Peer) -> Value {
        match self.port.peers.is_skipped(peer) {
            true => Value::Null,
            false => self
                .port
                .peers
                .call(peer, self.request)
                .await
                .unwrap_or_default(),
        }
    }

    /// Handles `ReceiveMessage`: returns the messages of the first node that has any, and waits for some if the
    /// request allows it. The nodes are asked one at a time, because every message that a node returns is already
    /// leased.
    async fn receive(self) -> Result<Value, PullError> {
        let input = &self.input;
        let count = within(
            "MaxNumberOfMessages",
            input.max_number_of_messages.unwrap_or(1),
            1..=BATCH_MAX,
        )?;
        let wait_s = within(
            "WaitTimeSeconds",
            input.wait_time_seconds,
            0..=WAIT_SECONDS_MAX,
        )?;
        let lease = input
            .single
            .visibility_timeout
            .map_or(Ok(self.sink.lease), |_| input.single.lease())?;
        let until = self.port.queues.clock.now()
            + Duration::from_secs(if self.is_forwarded { 0 } else { wait_s });
        let (nodes, own_id, mut wait) = (
            self.peers.len() + 1,
            self.port.peers.own_id(),
            Duration::ZERO,
        );
        let first = {
            let mut usage = lock(&self.queue.usage);
            usage.turn += usize::from(!self.is_forwarded);
            usage.turn
        };
        loop {
            for turn in first..first + nodes {
                let mut reply = Value::Null;
                if let Some(peer) = self.peers.get(turn % nodes) {
                    reply = self.ask(peer).await;
                } else {
                    let leased = self
                        .queue
                        .receive(count as usize, lease, wait, self.sink.leases_max)
                        .await;
                    let secret = &self.sink.secrets[self.secret];
                    reply["Messages"] =
                        protocol::messages(own_id, &self.queue.name, secret, &leased);
                }
                if reply["Messages"][0].is_object() {
                    return Ok(reply);
                }
            }
            wait = until
                .saturating_duration_since(self.port.queues.clock.now())
                .min(POLL_INTERVAL);
            if wait.is_zero() || !self.port.is_serving.load(Ordering::SeqCst) {
                return Ok(json!({}));
            }
        }
    }

    /// Deletes messages or changes their leases. Each node handles the receipts that it has issued.
    async fn settle(self, deletes: bool, is_batch: bool) -> Result<Value, PullError> {
        let entries = if is_batch {
            &self.input.entries[..]
        } else {
            std::slice::from_ref(&self.input.single)
        };
        within("The number of entries", entries.len() as u64, 1..=BATCH_MAX)?;
        if BTreeSet::from_iter(entries.iter().map(|entry| &entry.id)).len() < entries.len() {
            return Err(PullError::SameIds);
        }
        let mut results =
            join_all(entries.iter().map(|entry| self.settle_here(entry, deletes))).await;
        for peer in &self.peers {
            let is_of_peer =
                |at: &usize| handle::node(&entries[*at].receipt_handle) == Some(peer.id.as_str());
            let foreign = Vec::from_iter((0..entries.len()).filter(is_of_peer));
            if !foreign.is_empty() {
                let reply = self
                    .port
                    .peers
                    .call(peer, self.request)
                    .await
                    .unwrap_or_default();
                foreign
                    .into_iter()
                    .for_each(|at| results[at] = result_in(&reply, &entries[at]));
            }
        }
        // The response to a forwarded request always has the form of a batch, so that the forwarding node reads only
        // one form.
        if !is_batch && !self.is_forwarded {
            return results.remove(0).map(|()| json!({}));
        }
        let (mut successful, mut failed) = (Vec::new(), Vec::new());
        for (Entry { id, .. }, result) in entries.iter().zip(results) {
            match result.map_err(|error| (error.kind(), error.to_string())) {
                Ok(()) => successful.push(json!({ "Id": id })),
                Err(((status, code), text)) => {
                    failed.push(json!({ "Id": id, "SenderFault": status.is_client_error(), "Code": code, "Message": text }));
                }
            }
        }
        Ok(json!({ "Successful": successful, "Failed": failed }))
    }

    async fn settle_here(&self, entry: &Entry, deletes: bool) -> Result<(), PullError> {
        let receipt = handle::verify(&entry.receipt_handle, &self.queue.name, &self.sink.secrets);
        let length = (!deletes).then(|| entry.lease()).transpose()?;
        let request = Settlement {
            receipt: receipt.ok_or(LeaseError::Unknown)?,
            length_ms: length.map(|length| length.as_millis() as u64),
            response: entry.response(),
        };
        // The receipt is from another node. `settle` replaces this result with that node's answer, unless the node is
        // stopped or gone. In that case a delete succeeds without effect, and the message is offered again.
        if handle::node(&entry.receipt_handle) != Some(self.port.peers.own_id()) {
            return Ok(request.without_message()?);
        }
        Ok(self
            .port
            .shards
            .settle(&self.port.queues.clock, &self.queue, request)
            .await?)
    }

    async fn attributes(self) -> Value {
        let others = join_all(self.peers.iter().map(|peer| self.ask(peer))).await;
        let leased = self.queue.demand.leased() as u64;
        let waiting = lock(&self.queue.usage).backlog().saturating_sub(leased);
        let delayed = waiting.min(lock(&self.queue.usage).delayed.values().sum());
        let mut attributes = json!({
            "QueueArn": format!("arn:aws:sqs:ankusa:{ACCOUNT}:{}", self.queue.name.join(".")),
            "VisibilityTimeout": self.sink.lease.as_secs().to_string(),
        });
        for (name, own) in COUNTS.into_iter().zip([waiting - delayed, leased, delayed]) {
            let counts = others
                .iter()
                .filter_map(|reply| reply["Attributes"][name].as_str()?.parse().ok());
            attributes[name] = counts.fold(own, u64::saturating_add).to_string().into();
        }
        let mut reply = json!({ "Attributes": attributes });
        if self.is_forwarded {
            reply[activity::MEMBER] =
                json!(lock(&self.queue.usage).activity(self.port.queues.clock.now()));
        }
        reply
    }
}

/// The result for one entry in the reply of another node.
fn result_in(reply: &Value, entry: &Entry) -> Result<(), PullError> {
    let find = |list: &str| {
        reply[list]
            .as_array()?
            .iter()
            .find(|own| own["Id"] == entry.id)
    };
    let unknown = PullError::Lease(LeaseError::Unknown);
    match (find("Successful"), find("Failed")) {
        (Some(_), _) => Ok(()),
        (_, Some(failed)) if failed["Code"] == unknown.kind().1 => Err(unknown),
        (_, Some(failed)) if failed["SenderFault"] == true => {
            entry.lease().and(Err(LeaseError::TooLong.into()))
        }
        _ => Err(PullError::Peer),
    }
}
