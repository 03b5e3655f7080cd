//! Sends the same events to a handler twice: directly, and through the file of `init --sign-as provider`.
//! `cases` has the handlers that say no, and `simulation::handlers` the rows that take minutes or days.

mod cases;
mod deployed;
mod pair;
mod with_frameworks;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use ankusa_harness::http::Message;
use aws_lc_rs::hmac;
use base64::prelude::*;

use super::handler::{post, serve, text};
use super::servers::Server;
use super::*;

const SECRET: &str = "whsec_4f1c9a7e0b3d48c2a6e5";
const EVENTS: usize = 8;

struct Provider {
    name: &'static str,
    timeout_s: u64,
    /// The most attempts that a row needs of those that the provider makes.
    attempts: usize,
    reads_replies: bool,
    /// The header lines and the body of an event. `#` stands for its number.
    event: [&'static str; 2],
    /// The header lines with the signature of a URL, a time and a body.
    sign: fn(&str, u64, &str) -> String,
}

fn mac(algorithm: hmac::Algorithm, text: &str) -> hmac::Tag {
    hmac::sign(
        &hmac::Key::new(algorithm, SECRET.as_bytes()),
        text.as_bytes(),
    )
}

fn sha256(text: &str) -> String {
    hex::encode(mac(hmac::HMAC_SHA256, text))
}

fn first_seed() -> u64 {
    std::env::var("ANKUSA_SIM_SEED").map_or(1, |seed| seed.parse().unwrap())
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

const STRIPE: Provider = Provider {
    name: "stripe",
    timeout_s: 10,
    attempts: 4,
    reads_replies: false,
    event: [
        "content-type: application/json\r\n",
        r#"{"id":"evt_#","type":"invoice.paid"}"#,
    ],
    sign: |_, time, body| {
        format!(
            "stripe-signature: t={time},v1={}\r\n",
            sha256(&format!("{time}.{body}"))
        )
    },
};
const GITHUB: Provider = Provider {
    name: "github",
    timeout_s: 10,
    attempts: 1,
    reads_replies: false,
    event: [
        "content-type: application/json\r\nx-github-event: push\r\nx-github-delivery: d-#\r\n",
        r#"{"after":"c#"}"#,
    ],
    sign: |_, _, body| format!("x-hub-signature-256: sha256={}\r\n", sha256(body)),
};
const TWILIO: Provider = Provider {
    name: "twilio",
    timeout_s: 15,
    attempts: 1,
    reads_replies: true,
    event: [
        "content-type: application/x-www-form-urlencoded\r\ni-twilio-idempotency-token: t-#\r\n",
        "MessageSid=SM#",
    ],
    sign: |url, _, body| {
        let tag = mac(
            hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            &format!("{url}{}", body.replace('=', "")),
        );
        format!("x-twilio-signature: {}\r\n", BASE64_STANDARD.encode(tag))
    },
};

/// Each provider, with the statuses of the handler's first responses. Five failures open the node's breaker.
const ROWS: [(&Provider, &[u16]); 5] = [
    (&STRIPE, &[400, 400, 422]),
    (&STRIPE, &[401, 404, 500]),
    (&GITHUB, &[]),
    (&TWILIO, &[]),
    (&TWILIO, &[500; 6]),
];

/// The requests that a handler has processed.
type Processed = Arc<Mutex<BTreeSet<String>>>;

/// It verifies as a framework behind a proxy does, and replies with a text that depends on the event.
fn start_handler(provider: &'static Provider, failures: &'static [u16]) -> (SocketAddr, Processed) {
    let processed = Processed::default();
    let shared = Arc::clone(&processed);
    let requests = AtomicUsize::new(0);
    let address = serve(move |request| {
        let line = request.head.lines().next().unwrap();
        let scheme = request.header("x-forwarded-proto").unwrap_or("http");
        let url = format!(
            "{scheme}://{}{}",
            request.header("host").unwrap(),
            line.split(' ').nth(1).unwrap()
        );
        let body = text(&request);
        let is_signed_at = |time| {
            (provider.sign)(&url, time, &body)
                .lines()
                .all(|line| request.head.contains(line))
        };
        if !(now_s() - 300..=now_s()).rev().any(is_signed_at) {
            return (403, "", "wrong signature".into());
        }
        if let Some(status) = failures.get(requests.fetch_add(1, SeqCst)) {
            return (*status, "", "the database is down".into());
        }
        let names = provider.event[0]
            .lines()
            .filter_map(|line| line.split(':').next());
        let headers = Vec::from_iter(names.map(|name| request.header(name)));
        shared
            .lock()
            .unwrap()
            .insert(format!("{line} {headers:?} {body}"));
        (
            200,
            "content-type: text/xml; charset=utf-8\r\n",
            format!("<Say>{body}</Say>"),
        )
    });
    (address, processed)
}

/// Sends every event by the provider's rules, and returns the successful responses.
fn send_events(
    provider: &Provider,
    to: SocketAddr,
    path: &str,
    proxy_headers: &str,
) -> Vec<Option<Message>> {
    let attempt = |number: usize| {
        let [headers, body] = provider
            .event
            .map(|part| part.replace('#', &number.to_string()));
        let target = format!("{path}?order={number}");
        let signature = (provider.sign)(&format!("https://{to}{target}"), now_s(), &body);
        let timeout = Duration::from_secs(provider.timeout_s);
        post(
            to,
            &target,
            &(headers + &signature + proxy_headers),
            &body,
            timeout,
        )
        .filter(|response| matches!(response.status(), Some(200..300)))
    };
    Vec::from_iter((0..EVENTS).map(|number| (0..provider.attempts).find_map(|_| attempt(number))))
}

fn start_node(provider: &Provider, sink: SocketAddr) -> Node {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let name = provider.name;
    let options = format!("--provider {name} --source app --sign-as provider");
    let variable = format!("${{{}_SECRET}}", name.to_uppercase());
    let node = Node::from_init(dir, sink, &options, |text| text.replace(&variable, SECRET));
    node.until_ready();
    node
}

/// `proxy` starts the proxy in front of an address. Without one, the sender adds a proxy's headers.
pub(super) fn compare(proxy: fn(SocketAddr) -> Option<Server>) {
    for (provider, failures) in ROWS {
        let (alone, processed_alone) = start_handler(provider, failures);
        let (adopted, processed_adopted) = start_handler(provider, failures);
        let node = start_node(provider, adopted);
        let send = |to, path| match proxy(to) {
            Some(proxy) => {
                proxy.until_listening(&node);
                send_events(provider, proxy.address, path, "")
            }
            None => send_events(
                provider,
                to,
                path,
                "x-forwarded-proto: https\r\nx-forwarded-for: 192.0.2.7\r\n",
            ),
        };
        let responses = send(alone, "/hooks")
            .into_iter()
            .zip(send(node.ingest, "/webhooks/app"));
        for (direct, through_node) in responses {
            let through_node = through_node.expect("a timely 2xx");
            if let Some(direct) = direct.filter(|_| provider.reads_replies) {
                let reply = |of: &Message| {
                    (
                        of.status(),
                        of.header("content-type").map(String::from),
                        text(of),
                    )
                };
                assert_eq!(reply(&through_node), reply(&direct), "{}", provider.name);
            }
        }
        let expected = processed_alone.lock().unwrap().clone();
        assert!(expected.len() >= EVENTS - failures.len(), "{expected:?}");
        node.until("the events", || {
            processed_adopted.lock().unwrap().len() >= expected.len()
        });
        let processed = processed_adopted.lock().unwrap();
        assert!(
            processed.is_superset(&expected),
            "{processed:#?} {expected:#?}"
        );
        assert_eq!(dead_letters(&node), 0);
    }
}

#[test]
fn a_handler_is_no_worse_off_behind_the_node() {
    compare(|_| None);
}
