//! Provider presets, and the verification, handshake and response settings behind them.
//!
//! `vectors.json` holds signed requests. The `origin` of each names the provider's SDK that signed
//! or accepted it, if there is one. Every request has `4711` in its signed data. The keys and the
//! certificates were generated for this file.

mod addresses;
mod certificates;
pub(crate) mod jwt;
mod keys;
mod large_forms;
mod responses;
mod same_request;
pub(crate) mod senders;
mod serving;
mod settings;
mod sign_as;
mod signatures;
mod test_hooks;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::LazyLock;

use ankusa_config::{ConfigError, Env, Loaded, load_bytes};
use ankusa_cores::ingest::{Fetch, Screening, SourceTable};
use ankusa_net::server::Request;
use futures_lite::future::block_on;
use serde_json::{Value, json};

static VECTORS: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("vectors.json")).unwrap());

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn certificate(url: &str) -> &'static str {
    match url.contains("CERT-second") {
        true => text(&VECTORS["second_certificate"]),
        false => text(&VECTORS["certificate"]),
    }
}

fn signed_at() -> u64 {
    VECTORS["signed_at"].as_u64().unwrap()
}

fn vectors() -> impl Iterator<Item = Value> {
    VECTORS["requests"].as_array().unwrap().iter().cloned()
}

pub(crate) fn vector(name: &str) -> Value {
    vectors().find(|vector| vector["name"] == name).unwrap()
}

/// The vector with `from` replaced in its query, its headers and its body.
fn edited(vector: &Value, from: &str, to: &str) -> Value {
    let mut copy = vector.clone();
    copy["body"] = text(&vector["body"]).replace(from, to).into();
    copy["query"] = text(&vector["query"]).replace(from, to).into();
    for value in copy["headers"].as_object_mut().unwrap().values_mut() {
        *value = text(value).replace(from, to).into();
    }
    copy
}

fn head(vector: &Value) -> String {
    let (name, query) = (text(&vector["name"]), text(&vector["query"]));
    let method = vector["method"].as_str().unwrap_or("POST");
    let mut head = format!("{method} /webhooks/{name}{query} HTTP/1.1\r\nhost: hooks.example\r\n");
    for (name, value) in vector["headers"].as_object().into_iter().flatten() {
        head += &format!("{name}: {}\r\n", text(value));
    }
    head + &format!("content-length: {}\r\n\r\n", text(&vector["body"]).len())
}

fn request(vector: &Value) -> Request {
    let body = text(&vector["body"]).to_owned();
    Request::of(head(vector).into(), body.into(), ([127, 0, 0, 1], 1).into()).unwrap()
}

fn load(yaml: &str) -> Result<Loaded, ConfigError> {
    load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default())
}

/// A source without sinks for each preset that takes a `secret`.
pub(crate) fn shared_secret_presets() -> Vec<(String, Value)> {
    let node = crate::harness::Node::start(crate::harness::free_port());
    let (_, presets) = node.get("/v1/providers");
    let sources = presets["items"].as_array().unwrap().iter().map(|preset| {
        let mut source = json!({ "provider": preset["name"] });
        for parameter in preset["parameters"].as_array().unwrap() {
            source[text(&parameter["key"])] = match text(&parameter["key"]) {
                "username" => "user".into(),
                _ => sign_as::SECRET.into(),
            };
        }
        (text(&preset["name"]).into(), source)
    });
    sources
        .filter(|(_, source)| source["secret"].is_string())
        .collect()
}

/// The source of a vector, without a node.
struct Receiver {
    table: SourceTable,
    /// The URLs that it requested. No request leaves the process: each gets the test certificate or key set.
    fetched: Rc<RefCell<Vec<String>>>,
}

impl Receiver {
    fn new(vector: &Value) -> Receiver {
        let mut source = vector["source"].clone();
        source["sinks"] = json!([{ "type": "log" }]);
        let file = json!({ "sources": { text(&vector["name"]): source } });
        let config = load(&file.to_string()).unwrap().config;
        let table = SourceTable::build(&config, |_, _, _| Ok(ankusa_wal::SinkNo(0))).unwrap();
        let fetched = Rc::new(RefCell::new(Vec::new()));
        let log = Rc::clone(&fetched);
        let fetch: Fetch = Box::new(move |url| {
            log.borrow_mut().push(url.to_owned());
            let body = match url {
                "https://www.googleapis.com/oauth2/v3/certs" => {
                    VECTORS["pubsub"]["jwks"].to_string()
                }
                _ => certificate(url).into(),
            };
            Box::pin(async {
                futures_lite::future::yield_now().await;
                Ok(body.into())
            })
        });
        table.set_fetch(fetch);
        Receiver { table, fetched }
    }

    /// `Verified`, `unavailable`, the reason of a refusal, or the status and body of a response.
    async fn screen(&self, vector: &Value, now_s: u64) -> String {
        match self.table.all[0]
            .screen(&request(vector), now_s, None)
            .await
        {
            Screening::Store { verification, .. } => format!("{verification:?}"),
            Screening::Flag(reason) | Screening::Quarantine(reason) | Screening::Reject(reason) => {
                reason.as_str().into()
            }
            Screening::Respond(response) => format!(
                "{} {}",
                response.status(),
                String::from_utf8_lossy(response.body())
            ),
            Screening::Unavailable => "unavailable".into(),
            Screening::Closed => "closed".into(),
        }
    }
}

fn outcome(vector: &Value) -> String {
    block_on(Receiver::new(vector).screen(vector, signed_at()))
}
