//! The requests, messages and errors of the SQS JSON protocol. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use http::StatusCode;
use md5::{Digest, Md5};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::config::is_name;
use crate::config::sink_types::pull::LEASE_MAX;
use crate::delivery::sinks::pull::{LeaseError, Offer, QueueName, Receipt};

pub(super) const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
pub(super) const BATCH_MAX: u64 = 10;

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
        "The queue URL must end with /TENANT/SOURCE/SINK, and a queue name must be TENANT.SOURCE.SINK."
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
    /// One error for both, so that a tenant cannot find the queues of others.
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
            PullError::Json(_) | PullError::Range { .. } | PullError::Lease(_) => {
                invalid("InvalidParameterValue")
            }
            PullError::Unsigned => (StatusCode::FORBIDDEN, "IncompleteSignature"),
            PullError::Clock => (StatusCode::FORBIDDEN, "RequestExpired"),
            PullError::Denied => (StatusCode::FORBIDDEN, "SignatureDoesNotMatch"),
            PullError::NotServing | PullError::Peer | PullError::WrongNode => {
                (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "__type": format!("com.amazonaws.sqs#{}", self.kind().1), "message": self.to_string() })
    }
}

/// The members of all actions. Others are ignored.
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
    receipt_handle: String,
    pub(super) visibility_timeout: Option<u64>,
}

impl Input {
    pub(super) fn queue(&self) -> Result<QueueName, PullError> {
        let name = match &self.queue_url {
            Some(url) => url.splitn(4, '/').nth(3).unwrap_or_default(),
            None => &self.queue_name,
        };
        let parts =
            QueueName::try_from(Vec::from_iter(name.splitn(4, ['/', '.']).map(String::from)));
        parts
            .ok()
            .filter(|parts| parts.iter().all(|part| is_name(part)))
            .ok_or(PullError::QueueName)
    }
}

impl Entry {
    /// The receipt, and the ID of the node that has issued it.
    pub(super) fn receipt(&self) -> Option<(Receipt, &str)> {
        let (receipt, node) = self.receipt_handle.split_at_checked(32)?;
        Some((Receipt::from_str_radix(receipt, 16).ok()?, node))
    }

    /// The length of the lease.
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

pub(super) fn message(node: &str, receipt: Receipt, offer: &Offer) -> Value {
    let mut message = json!({
        "MessageId": offer.id.to_string(),
        "ReceiptHandle": format!("{receipt:032x}{node}"),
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
