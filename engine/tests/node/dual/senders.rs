//! Nodes with a preset, and the signed requests of its provider.

use std::path::Path;
use std::time::SystemTime;

use aws_lc_rs::hmac;
use base64::Engine as _;

use super::*;

pub(super) const SECRET: &str = "a-secret-of-some-length";

impl Dual {
    /// Starts the node `id` with the source `code`, which has these keys. With a `store`, it is part of that fleet.
    pub(super) fn with_preset(sink: &Sink, id: &str, keys: &str, store: Option<&Path>) -> Dual {
        let intake = MEMORY.replace("n-1", id);
        let dual = Dual(Node::launch(sink.address, &[], |dir, ingest, admin| {
            let text = format!(
                "{}  code: {{ {keys}, secret: {SECRET}, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
                config(ingest, admin, sink.address, &intake),
                sink.address
            );
            let text = match store {
                Some(store) => {
                    text.replace("./backup", &format!("{store:?}")) + "fleet: { shared: true }\n"
                }
                None => text,
            };
            fs::write(dir.path().join("ankusa.yml"), text).unwrap();
        }));
        dual.until_ready();
        dual
    }

    pub(super) fn lose_log(&self) {
        self.log_does("down", "no broker answers");
        self.0
            .until("the breaker", || self.view()["breaker"] == "open");
    }

    /// Ends the outage, and waits until every hook is published and delivered.
    pub(super) fn finish(&self) {
        self.log_does("", "up");
        self.0.until_is("/v1/wal", "/wal/hooks", 0);
    }
}

/// Sends the event `number` to the source `code`, and returns the status.
pub(super) fn send_event(to: SocketAddr, number: u32) -> u16 {
    let body = json!({ "event_id": number }).to_string();
    send_signed(to, "code", number, &body)
}

/// Sends a request with the credentials and the delivery ID of each provider in these tests.
pub(super) fn send_signed(to: SocketAddr, source: &str, number: u32, body: &str) -> u16 {
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let tag = hmac::sign(&key, body.as_bytes());
    let (hex, base64) = (
        hex::encode(tag),
        base64::engine::general_purpose::STANDARD.encode(tag),
    );
    let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let slack = hex::encode(hmac::sign(&key, format!("v0:{now_s}:{body}").as_bytes()));
    let headers = format!(
        "x-hub-signature-256: sha256={hex}\r\nx-github-delivery: {number}\r\nx-gitea-delivery: {number}\r\n\
         x-gitlab-token: {SECRET}\r\nidempotency-key: {number}\r\nx-line-signature: {base64}\r\n\
         x-wc-webhook-signature: {base64}\r\nx-wc-webhook-delivery-id: {number}\r\nx-wc-webhook-topic: order\r\n\
         x-slack-request-timestamp: {now_s}\r\nx-slack-signature: v0={slack}\r\n"
    );
    post_to(
        to,
        &format!("/webhooks/{source}"),
        &headers,
        body.as_bytes(),
    )
    .0
}

/// The events that the sink has received, sorted, with duplicates.
pub(super) fn events(sink: &Sink) -> Vec<u64> {
    let number = |(_, body): &(String, Vec<u8>)| {
        let body: Value = serde_json::from_slice(body).unwrap();
        body["event_id"].as_u64().unwrap()
    };
    let mut numbers = Vec::from_iter(sink.seen.lock().unwrap().iter().map(number));
    numbers.sort_unstable();
    numbers
}
