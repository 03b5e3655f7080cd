//! Bearer tokens of HTTP sinks.

pub(crate) mod with_oauth2;

use std::fs;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use ankusa_harness::http::{Connection, Server};
use serde_json::json;

use crate::harness::*;
use crate::reload::{edit, problem};

/// A hook that used an attempt would be a dead letter.
const ONE_ATTEMPT: &str =
    "wal: { segment_bytes: 2 MiB }\ndispatch: { retry: { max_attempts: 1 } }\n";

/// A sink that responds with 401 unless it finds the bearer token valid.
struct Consumer {
    address: SocketAddr,
    /// The hook id and the token of each accepted request.
    accepted: Arc<Mutex<Vec<(String, String)>>>,
}

impl Consumer {
    fn start(is_valid: impl Fn(&str) -> bool + Clone + Send + 'static) -> Consumer {
        let accepted = Arc::<Mutex<Vec<_>>>::default();
        let shared = Arc::clone(&accepted);
        let server = Server::start(Connection::Close, move |request| {
            let value = request.header("authorization").unwrap_or_default();
            let Some(token) = value.strip_prefix("Bearer ").filter(|t| is_valid(t)) else {
                return 401;
            };
            let entry = (id_of(&request.head), token.to_owned());
            shared.lock().unwrap().push(entry);
            200
        });
        let address = server.unwrap().address();
        Consumer { address, accepted }
    }

    fn source(&self, name: &str, auth: &str) -> String {
        format!(
            "  {name}: {{ verify: none, sinks: [{{ name: out, type: http, url: 'http://{}/', \
             allow_unsigned: true, auth: {{ {auth} }} }}] }}\n",
            self.address
        )
    }

    /// Waits for a hook, and returns the token that it came with.
    fn token_of(&self, node: &Node, id: &str) -> String {
        node.until_some("the delivery", || {
            let accepted = self.accepted.lock().unwrap();
            let found = accepted.iter().find(|(hook, _)| hook == id);
            found.map(|(_, token)| token.clone())
        })
    }
}

fn until_error(node: &Node, source: &str, text: &str) {
    let path = format!("/v1/tenants/default/sources/{source}/sinks/out");
    node.until(text, || {
        node.get(&path).1["last_error"].to_string().contains(text)
    });
}

fn assert_no_dead_letters(node: &Node) {
    assert_eq!(node.get("/v1/dlq").1["items"], json!([]));
}

#[test]
fn hooks_wait_for_a_token_file_that_is_missing_or_out_of_date() {
    let valid = Arc::new(Mutex::new("first-CANARY"));
    let expected = Arc::clone(&valid);
    let consumer = Consumer::start(move |token| token == *expected.lock().unwrap());
    let source = consumer.source("pay", "type: token_file, path: ./token");
    let node = Node::start_as(free_port(), &[], ONE_ATTEMPT, &source);
    let write = |token: &str| {
        let [temporary, file] = ["token.new", "token"].map(|name| node.dir.path().join(name));
        fs::write(&temporary, format!("{token}\n")).unwrap();
        fs::rename(temporary, file).unwrap();
    };
    let id = node.post("pay", &json!(1));
    until_error(&node, "pay", "No such file");
    node.until("the problem", || {
        problem(&node, "sink_without_token").is_object()
    });
    node.until("the pace", || {
        let pace = &node.get("/v1/tenants/default/sources/pay/sinks/out").1["pace"];
        pace["limited_by"] == "token" && pace["drain_ms"].is_null()
    });
    write("first-CANARY");
    assert_eq!(consumer.token_of(&node, &id), "first-CANARY");

    *valid.lock().unwrap() = "second-CANARY";
    let id = node.post("pay", &json!(2));
    until_error(&node, "pay", "responds with 401");
    write("second-CANARY");
    assert_eq!(consumer.token_of(&node, &id), "second-CANARY");
    assert_no_dead_letters(&node);
    assert!(!node.log().contains("CANARY"));
}

#[test]
fn without_a_wal_a_missing_token_gives_503() {
    let consumer = Consumer::start(|_| true);
    let endpoint = Sink::start(500);
    let auth = format!(
        "type: oauth2, token_url: 'http://{}/', client_id: a, client_secret: b",
        endpoint.address
    );
    let settings = "wal: { type: none, publish_timeout_ms: 14s }\n";
    let node = Node::start_as(free_port(), &[], settings, &consumer.source("pay", &auth));
    let (status, _) = node.call(node.ingest, "POST", "/webhooks/pay", Some(&json!(1)));
    assert_eq!(status, 503);
    until_error(&node, "pay", "status 500");
    assert!(consumer.accepted.lock().unwrap().is_empty());
}

#[test]
fn the_egress_rules_apply_to_the_token_endpoint() {
    let (consumer, endpoint) = (Consumer::start(|_| true), Sink::start(500));
    let auth = format!(
        "type: oauth2, token_url: 'http://localhost:{}/', client_id: a, client_secret: b",
        endpoint.address.port()
    );
    let mut node = Node::start_as(
        free_port(),
        &[],
        ONE_ATTEMPT,
        &consumer.source("pay", &auth),
    );
    node.stop();
    edit(&node, "allow_private: true", "allow_private: false");
    node.start_again(&[]);
    node.post("pay", &json!(1));
    until_error(&node, "pay", "cannot get a token");
    until_error(&node, "pay", "egress.allow_private");
    assert!(endpoint.seen.lock().unwrap().is_empty());
    assert_no_dead_letters(&node);
}
