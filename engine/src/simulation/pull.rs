//! The calls of a pull consumer.

use ankusa_admin::pull::{self};
use ankusa_delivery::sinks::pull::signed;
use ankusa_wal::Host;
use base64::prelude::*;
use bytes::Bytes;
use serde_json::{Value, json};

use super::process::Process;

/// A leased message.
pub(super) struct Pulled {
    pub(super) receipt: String,
    pub(super) message: Value,
    pub(super) body: Vec<u8>,
}

impl Process {
    /// The response of the pull port, or `None` if it is closed.
    pub(super) async fn respond_to_pull(
        &self,
        request: http::Request<Bytes>,
    ) -> Option<http::Response<Bytes>> {
        let port = self.cores.borrow().first()?.services.pull.clone()?;
        self.call(async move { pull::respond(&port, Some(request)).await })
            .await
    }

    async fn call_queue(&self, action: &str, secret: &str, body: Value) -> Option<Value> {
        let request = signed(action, &body, secret, self.wall_ms());
        let response = self.respond_to_pull(request).await?;
        if action == "DeleteMessage" && response.status() == 400 {
            super::world().violate(format!("a delete was refused: {:?}", response.body()));
        }
        (response.status() == 200).then(|| serde_json::from_slice(response.body()).unwrap())
    }

    /// `None` if the call fails. `queue` is `TENANT/SOURCE/SINK`.
    pub(super) async fn receive(
        &self,
        queue: &str,
        secret: &str,
        count: u64,
        wait_s: u64,
    ) -> Option<Vec<Pulled>> {
        let body =
            json!({ "QueueName": queue, "MaxNumberOfMessages": count, "WaitTimeSeconds": wait_s });
        let reply = self.call_queue("ReceiveMessage", secret, body).await?;
        let pulled = |leased: &Value| {
            let message: Value = serde_json::from_str(leased["Body"].as_str().unwrap()).unwrap();
            Pulled {
                receipt: leased["ReceiptHandle"].as_str().unwrap().into(),
                body: BASE64_STANDARD
                    .decode(message["body_base64"].as_str().unwrap())
                    .unwrap(),
                message,
            }
        };
        Some(
            reply["Messages"]
                .as_array()
                .into_iter()
                .flatten()
                .map(pulled)
                .collect(),
        )
    }

    pub(super) async fn postpone(
        &self,
        queue: &str,
        secret: &str,
        receipt: &str,
        seconds: u64,
    ) -> bool {
        let body =
            json!({ "QueueName": queue, "ReceiptHandle": receipt, "VisibilityTimeout": seconds });
        self.call_queue("ChangeMessageVisibility", secret, body)
            .await
            .is_some()
    }

    pub(super) async fn delete(&self, queue: &str, secret: &str, receipt: &str) -> bool {
        let body = json!({ "QueueName": queue, "ReceiptHandle": receipt });
        self.call_queue("DeleteMessage", secret, body)
            .await
            .is_some()
    }
}
