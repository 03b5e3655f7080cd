//! The requests, messages and errors of the SQS JSON protocol. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use ankusa_config::sink_types::LEASE_MAX;
use ankusa_config::{Secret, is_name};
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_delivery::dispatch::queue::lease::{self, LeaseError, Receipt};
use ankusa_delivery::sinks::pull::Offer;
use ankusa_runtime::names::SinkId;
use http::StatusCode;
use md5::{Digest, Md5};
use serde::Deserialize;
use serde_json::{Value, json};

use super::handle;

pub(super) const BATCH_MAX: u64 = 10;
/// The account in the ARN of a queue.
pub(super) const ACCOUNT: &str = "000000000000";
/// The most characters that are recorded from the text of a `HandlerResponse`.
const RESPONSE_CHARS_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub(super) enum PullError {
    #[error(
        "The request has no X-Amz-Target header. This port speaks only the JSON protocol of SQS; upgrade the AWS SDK."
    )]
    NotJson,
    #[error(
        "The supported actions are ReceiveMessage, DeleteMessage, ChangeMessageVisibility, the batch forms of these two, GetQueueUrl and GetQueueAttributes."
    )]
    Action,
    #[error("The request body is incomplete or larger than 16 KiB.")]
    Body,
    #[error("The request body is not valid: {0}.")]
    Json(#[from] serde_json::Error),
    #[error(
        "The queue URL must end with /TENANT/SOURCE/SINK or /000000000000/TENANT.SOURCE.SINK, and a queue name must be TENANT.SOURCE.SINK."
    )]
    QueueName,
    #[error("{name} must be from {min} to {max}.")]
    Range {
        name: &'static str,
        min: u64,
        max: u64,
    },
    #[error("Two entries have the same Id.")]
    SameIds,
    #[error("The request needs an AWS Signature Version 4 that covers X-Amz-Target.")]
    Unsigned,
    #[error("X-Amz-Date differs from the node's clock by more than 5 minutes.")]
    Clock,
    /// The secret is wrong, or the sink does not exist. Both give the same error, so that a tenant cannot find the
    /// queues of others.
    #[error("The secret access key is not a secret of this pull sink, or there is no such sink.")]
    Denied,
    #[error(transparent)]
    Lease(#[from] LeaseError),
    #[error("The node is starting or stopping.")]
    NotServing,
    #[error("The node that holds the lease did not answer. The message may be offered again.")]
    Peer,
    #[error("This URL leads to another node.")]
    WrongNode,
}

impl PullError {
    /// The status and the error code.
    pub(super) fn kind(&self) -> (StatusCode, &'static str) {
        let invalid = |code| (StatusCode::BAD_REQUEST, code);
        match self {
            PullError::NotJson | PullError::Action => invalid("UnsupportedOperation"),
            PullError::Body => (StatusCode::PAYLOAD_TOO_LARGE, "RequestEntityTooLarge"),
            PullError::QueueName => invalid("QueueDoesNotExist"),
            PullError::SameIds => invalid("BatchEntryIdsNotDistinct"),
            PullError::Lease(LeaseError::Unknown) => invalid("ReceiptHandleIsInvalid"),
            PullError::Json(_)
            | PullError::Range { .. }
            | PullError::Lease(LeaseError::TooLong) => invalid("InvalidParameterValue"),
            PullError::Unsigned => (StatusCode::FORBIDDEN, "IncompleteSignature"),
            PullError::Clock => (StatusCode::FORBIDDEN, "RequestExpired"),
            PullError::Denied => (StatusCode::FORBIDDEN, "SignatureDoesNotMatch"),
            PullError::NotServing
            | PullError::Peer
            | PullError::WrongNode
            | PullError::Lease(LeaseError::Busy) => {
                (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "__type": format!("com.amazonaws.sqs#{}", self.kind().1), "message": self.to_string() })
    }
}

/// The body of a request. One type has the members of all supported actions, and any other member is ignored.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Input {
    queue_url: Option<String>,
    queue_name: String,
    pub(super) max_number_of_messages: Option<u64>,
    pub(super) wait_time_seconds: u64,
    pub(super) entries: Vec<Entry>,
    #[serde(flatten)]
    pub(super) single: Entry,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Entry {
    pub(super) id: String,
    pub(super) receipt_handle: String,
    pub(super) visibility_timeout: Option<u64>,
    handler_response: Option<HandlerResponse>,
}

/// An extension of the protocol. `ankusa listen` passes each message to a local HTTP handler, and reports that
/// handler's response in this member.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HandlerResponse {
    status: u16,
    /// The body of the handler's response, or the error message if there was no response.
    text: String,
    timed_out: bool,
}

impl Input {
    pub(super) fn queue(&self) -> Result<SinkId, PullError> {
        let name = match &self.queue_url {
            Some(url) => url.splitn(4, '/').nth(3).unwrap_or_default(),
            None => &self.queue_name,
        };
        // An SQS queue URL has an account number before the queue name. It is removed only if a complete
        // `TENANT.SOURCE.SINK` follows, because it could otherwise be the name of a tenant.
        let name = match name.split_once('/') {
            Some((ACCOUNT, rest)) if rest.split('.').count() == 3 => rest,
            _ => name,
        };
        let parts = Vec::from_iter(name.splitn(4, ['/', '.']));
        match parts[..] {
            [tenant, source, sink] if parts.iter().all(|part| is_name(part)) => {
                Ok(SinkId::owned(tenant, source, sink))
            }
            _ => Err(PullError::QueueName),
        }
    }
}

impl Entry {
    pub(super) fn response(&self) -> Option<lease::HandlerResponse> {
        let response = self.handler_response.as_ref()?;
        let cause = match response.status {
            status @ 300..400 => AttemptCause::Redirect(status),
            status @ (100..300 | 400..1000) => AttemptCause::Status(status),
            _ if response.timed_out => AttemptCause::Timeout,
            _ => AttemptCause::Protocol,
        };
        let text = response.text.chars().take(RESPONSE_CHARS_MAX).collect();
        Some(lease::HandlerResponse { cause, text })
    }

    /// The requested length of the *lease*, the time for which the message is hidden from other consumers. It is an
    /// error if `VisibilityTimeout` is missing or too large.
    pub(super) fn lease(&self) -> Result<Duration, PullError> {
        let seconds = self.visibility_timeout.unwrap_or(u64::MAX);
        within("VisibilityTimeout", seconds, 0..=LEASE_MAX.as_secs()).map(Duration::from_secs)
    }
}

pub(super) fn within(
    name: &'static str,
    value: u64,
    range: RangeInclusive<u64>,
) -> Result<u64, PullError> {
    let (min, max) = (*range.start(), *range.end());
    range
        .contains(&value)
        .then_some(value)
        .ok_or(PullError::Range { name, min, max })
}

/// Builds the messages of one response. Each needs a distinct ID, because clients reuse the IDs for the entries of a
/// batch request. A message normally has its hook's ID, and a further copy of that hook gets a derived one.
pub(super) fn messages(node: &str, queue: &SinkId, secret: &Secret, offers: &[Offer]) -> Value {
    let each = |(index, offer): (usize, &Offer)| {
        // Two messages can have the same hook id even without `is_replayed`, because a rescue, a recovery or a
        // moved dead letter can add a copy without that flag.
        let is_repeated = offers[..index]
            .iter()
            .any(|other| other.id == offer.id && !other.is_replayed);
        let id = match offer.is_replayed || is_repeated {
            true => handle::copy_id(node, queue, offer),
            false => offer.id.to_string(),
        };
        message(&id, node, queue, secret, offer)
    };
    offers.iter().enumerate().map(each).collect()
}

fn message(id: &str, node: &str, queue: &SinkId, secret: &Secret, offer: &Offer) -> Value {
    let receipt = Receipt::new(offer.shard, offer.seq, offer.id, offer.attempt);
    let mut message = json!({
        "MessageId": id,
        "ReceiptHandle": handle::sign(receipt, node, queue, secret),
        "MD5OfBody": hex::encode(Md5::digest(&offer.body)),
        "Body": String::from_utf8_lossy(&offer.body),
        "Attributes": {
            "SentTimestamp": offer.received_at_ms.to_string(),
            "ApproximateReceiveCount": offer.attempt.to_string(),
        },
    });
    if let Some(key) = &offer.key {
        message["Attributes"]["MessageGroupId"] = String::from_utf8_lossy(key).into();
    }
    message
}
