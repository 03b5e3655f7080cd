//! Requests and deliveries that arrive in one turn, whose bodies the node hashes together.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use ankusa_harness::http::Message;
use aws_lc_rs::{digest, hmac};
use base64::prelude::*;

use super::harness::*;

const SOURCES: [&str; 3] = ["github", "stripe", "square"];
const URL: &str = "https://hooks.example.com/webhooks/square";
const SINK_KEY: &[u8] = b"the-key-of-the-sink-0123";
const REQUESTS: usize = 120;

/// The second is longer than a block of SHA-256.
fn secrets() -> [String; 2] {
    ["a-short-secret-of-a-source".into(), "long-".repeat(30)]
}

fn tag(secret: &[u8], prefix: &str, body: &[u8]) -> hmac::Tag {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    hmac::sign(&key, &[prefix.as_bytes(), body].concat())
}

fn signature(source: &str, secret: &str, body: &[u8]) -> String {
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let tag = |prefix: &str| tag(secret.as_bytes(), prefix, body);
    match source {
        "github" => format!("x-hub-signature-256: sha256={}", hex::encode(tag(""))),
        "stripe" => format!(
            "stripe-signature: t={now_s},v1={}",
            hex::encode(tag(&format!("{now_s}.")))
        ),
        _ => format!(
            "x-square-hmacsha256-signature: {}",
            BASE64_STANDARD.encode(tag(URL))
        ),
    }
}

fn start(sink: &Sink) -> Node {
    let [short, long] = secrets();
    let sources = SOURCES.map(|source| {
        let signing = match source {
            "stripe" => "sign_as: provider".into(),
            _ => format!("secret: whsec_{}", BASE64_STANDARD.encode(SINK_KEY)),
        };
        format!(
            "  {source}:\n    provider: {source}\n    secret: [{short}, {long}]\n    \
             public_url: https://hooks.example.com/webhooks/{source}\n    \
             sinks: [{{ type: http, url: 'http://{}/', {signing} }}]\n",
            sink.address
        )
    });
    let settings = "node: { name: tested, data_dir: ./data, cores: 1 }\n";
    Node::start_as(sink.address, &[], settings, &sources.concat())
}

fn assert_signed(request: &Message) {
    let header = |name| request.header(name).unwrap();
    let sha256 = digest::digest(&digest::SHA256, &request.body);
    assert_eq!(header("x-ankusa-body-sha256"), hex::encode(sha256));
    if let Some(given) = request.header("stripe-signature") {
        let time = given.split(['=', ',']).nth(1).unwrap();
        for secret in secrets() {
            let expected = tag(secret.as_bytes(), &format!("{time}."), &request.body);
            assert!(given.contains(&hex::encode(expected)), "{given}");
        }
    } else {
        let prefix = format!("{}.{}.", header("webhook-id"), header("webhook-timestamp"));
        let expected = BASE64_STANDARD.encode(tag(SINK_KEY, &prefix, &request.body));
        assert_eq!(header("webhook-signature"), format!("v1,{expected}"));
    }
}

#[test]
fn forgeries_in_a_burst_are_refused_and_the_rest_is_delivered_with_valid_signatures() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let mut random = fastrand::Rng::with_seed(1);
    let mut streams = Vec::from_iter((0..REQUESTS).map(|_| connect(node.ingest)));
    let mut genuine = BTreeSet::new();
    let mut requests = Vec::new();
    for number in 0..REQUESTS {
        let source = SOURCES[number % SOURCES.len()];
        let padding = "x".repeat(random.usize(..30_000));
        let body = format!(r#"{{"id":"e{number}","event_id":"e{number}","text":"{padding}"}}"#);
        let signature = signature(source, &secrets()[number % 2], body.as_bytes());
        let is_forged = random.u8(..4) == 0;
        let body = match is_forged {
            true => body.replace("text", "next"),
            false => body,
        };
        let request = format!(
            "POST /webhooks/{source} HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n\
             x-github-delivery: {number}\r\n{signature}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        genuine.extend((!is_forged).then(|| body.into_bytes()));
        requests.push((request, is_forged));
    }
    // The stopped node finds all requests at once. The second burst has only duplicates.
    for _ in 0..2 {
        node.signal("-STOP");
        for (stream, (request, _)) in streams.iter_mut().zip(&requests) {
            stream.write_all(request.as_bytes()).unwrap();
        }
        node.signal("-CONT");
        for (stream, (_, is_forged)) in streams.iter_mut().zip(&requests) {
            let (status, text) = read_answer(stream).unwrap();
            assert_eq!(status / 100, if *is_forged { 4 } else { 2 }, "{text}");
        }
    }
    node.until_is("/v1/wal", "/wal/hooks", 0);
    node.stop();
    let seen = std::mem::take(&mut *sink.seen.lock().unwrap());
    assert_eq!(seen.len(), genuine.len());
    for (head, body) in seen {
        assert!(genuine.remove(&body));
        assert_signed(&Message { head, body });
    }
}
