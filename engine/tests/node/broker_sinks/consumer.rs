//! An SQS consumer for the tests that run without an SDK.

use std::io::Write;
use std::net::SocketAddr;

use aws_lc_rs::{digest, hmac};

use super::*;

/// The address of a pull port, and the path of a queue.
#[derive(Clone, Copy)]
pub(crate) struct Consumer(pub(crate) SocketAddr, pub(crate) &'static str);

pub(crate) fn hook_id(message: &Value) -> String {
    let hook: Value = serde_json::from_str(message["Body"].as_str().unwrap()).unwrap();
    hook["id"].as_str().unwrap().into()
}

impl Consumer {
    fn call(self, action: &str, mut input: Value) -> Value {
        input["QueueUrl"] = format!("http://{}/{}", self.0, self.1).into();
        let (body, target) = (
            input.to_string(),
            format!("x-amz-target:AmazonSQS.{action}"),
        );
        let time = jiff::Timestamp::now()
            .strftime("%Y%m%dT%H%M%SZ")
            .to_string();
        let hash = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
        let scope = format!("{}/r/sqs/aws4_request", &time[..8]);
        let request = hash(&format!(
            "POST\n/\n\n{target}\n\nx-amz-target\n{}",
            hash(&body)
        ));
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
        let sign = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
                .as_ref()
                .to_vec()
        };
        let tag = scope
            .split('/')
            .chain([&*signed])
            .fold(format!("AWS4{}", pull::SECRET).into_bytes(), sign);
        let text = format!(
            "POST / HTTP/1.1\r\n{target}\r\nx-amz-date: {time}\r\ncontent-length: {}\r\n\
             authorization: AWS4-HMAC-SHA256 Credential=a/{scope}, SignedHeaders=x-amz-target, Signature={}\r\n\r\n{body}",
            body.len(),
            hex::encode(tag)
        );
        let mut stream = connect(self.0);
        stream.write_all(text.as_bytes()).unwrap();
        serde_json::from_str(&read_answer(&mut stream).unwrap().1).unwrap()
    }

    pub(crate) fn poll(self, count: usize, lease_s: u64) -> Vec<Value> {
        let input = json!({ "MaxNumberOfMessages": count, "VisibilityTimeout": lease_s, "WaitTimeSeconds": 1 });
        let reply = self.call("ReceiveMessage", input);
        assert!(reply["__type"].is_null(), "{reply}");
        reply["Messages"].as_array().cloned().unwrap_or_default()
    }

    /// Waits for `count` messages.
    pub(crate) fn receive(self, node: &Node, count: usize, lease_s: u64) -> Vec<Value> {
        let mut all = Vec::new();
        self.until_serving(node);
        while all.len() < count {
            let poll = || {
                Some(self.poll((count - all.len()).min(10), lease_s))
                    .filter(|some| !some.is_empty())
            };
            let more = node.until_some("a message", poll);
            all.extend(more);
        }
        all
    }

    pub(crate) fn until_serving(self, node: &Node) {
        node.until("the pull port", || self.counts()[0].is_string());
    }

    /// The visible, leased and delayed messages.
    pub(crate) fn counts(self) -> [Value; 3] {
        let reply = self.call("GetQueueAttributes", json!({}));
        ["", "NotVisible", "Delayed"]
            .map(|name| reply["Attributes"][format!("ApproximateNumberOfMessages{name}")].clone())
    }

    /// Changes the leases, or deletes the messages. Returns the error codes.
    pub(crate) fn try_settle(self, messages: &[Value], lease_s: Option<u64>) -> Vec<Value> {
        let action = lease_s.map_or("DeleteMessageBatch", |_| "ChangeMessageVisibilityBatch");
        let entry = |of: &Value| json!({ "Id": of["MessageId"], "ReceiptHandle": of["ReceiptHandle"], "VisibilityTimeout": lease_s });
        let failed = messages.chunks(10).flat_map(|batch| {
            let reply = self.call(
                action,
                json!({ "Entries": Vec::from_iter(batch.iter().map(entry)) }),
            );
            reply["Failed"]
                .as_array()
                .unwrap_or_else(|| panic!("{reply}"))
                .clone()
        });
        failed.map(|entry| entry["Code"].clone()).collect()
    }

    #[track_caller]
    pub(crate) fn postpone(self, messages: &[Value], lease_s: u64) {
        assert_eq!(self.try_settle(messages, Some(lease_s)), [""; 0]);
    }

    #[track_caller]
    pub(crate) fn delete(self, messages: &[Value]) {
        assert_eq!(self.try_settle(messages, None), [""; 0]);
    }
}
