//! Batches beside single requests, the memory of `group_by`, and the wait of a quiet group.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Instant;

use ankusa_harness::http::{self, Message};
use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};

use super::ratio;
use super::rig::{PROVIDER_SECRET, Rig, Running, Setup, TIMEOUT, fill, wait_for};
use crate::load::{Scheme, sign::Signer};
use crate::measure::Round;
use crate::report::Report;

const ELEMENTS: usize = 1000;
const ELEMENT_BYTES: usize = 300;
/// The events of a round, and the backlog of the noisy group.
const EVENTS: usize = 100_000;
const BATCH_CONNECTIONS: usize = 4;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    batches(rig, report)?;
    quiet_group(rig, report)?;
    let [plain, grouped] = [json!({}), json!({ "group_by": "body.id" })].map(|keys| {
        let mut setup = setup(rig, keys, json!({ "paused": true }));
        // The buffers of the history vary by more than the figure, and do not grow with the backlog.
        setup.config["history"] = json!({ "max_disk_bytes": 0 });
        let running = rig.node(setup)?;
        let resident = |hooks| {
            fill(
                &running.subject,
                &Round {
                    body_bytes: 128,
                    ..rig.round(1)
                },
                hooks,
            )?;
            anyhow::Ok(running.node()?.resident_bytes() as f64)
        };
        let first = resident(hooks.div_ceil(4))?;
        anyhow::Ok((resident(hooks)? - first) / hooks as f64)
    });
    report.add(
        "group_by: extra memory per waiting hook",
        "bytes",
        &[grouped? - plain?],
    );
    Ok(())
}

fn start(rig: &Rig<'_>, source: Value, sink: Value) -> Result<Running> {
    rig.node(setup(rig, source, sink))
}

/// A node whose source and sink also have these keys.
pub(super) fn setup(rig: &Rig<'_>, source: Value, sink: Value) -> Setup {
    let mut setup = rig.setup("ankusa");
    let add = |to: &mut Value, keys: Value| {
        for (key, value) in keys.as_object().into_iter().flatten() {
            to[key] = value.clone();
        }
    };
    setup.config["sources"]["demo"]["dedupe"] = json!({ "json": "id" });
    add(&mut setup.config["sources"]["demo"], source);
    add(setup.sink(), sink);
    setup
}

/// Signed requests with `events` new events of one shop.
pub(super) fn requests(shop: usize, events: usize) -> Result<Vec<Vec<u8>>> {
    requests_of((0..events).map(|n| (shop, n)))
}

/// The same for events with these shops and numbers.
pub(super) fn requests_of(events: impl Iterator<Item = (usize, usize)>) -> Result<Vec<Vec<u8>>> {
    batches_of(events, ELEMENTS)
}

/// The same with `elements` events in each request.
pub(super) fn batches_of(
    events: impl Iterator<Item = (usize, usize)>,
    elements: usize,
) -> Result<Vec<Vec<u8>>> {
    let signer = Signer::new(Scheme::Github, PROVIDER_SECRET).map_err(|why| anyhow!(why))?;
    let element = |(shop, n)| {
        let start = format!(r#"{{"id":"{shop:016}-{n:016}","shop":{shop},"p":""#);
        format!("{start:x<0$}\"}}", ELEMENT_BYTES - 2)
    };
    let request = |elements: &[String]| {
        let body = format!("[{}]", elements.join(","));
        let mut head = format!(
            "POST /webhooks/demo HTTP/1.1\r\nhost: node\r\ncontent-length: {}\r\n",
            body.len()
        )
        .into_bytes();
        signer.append_headers(&mut head, b"", 0, body.as_bytes());
        [&head, &b"\r\n"[..], body.as_bytes()].concat()
    };
    Ok(Vec::from_iter(events.map(element))
        .chunks(elements)
        .map(request)
        .collect())
}

/// Returns the last response.
pub(super) fn send(to: SocketAddr, requests: &[Vec<u8>]) -> Result<Value> {
    let (mut stream, mut last) = (http::connect(to, TIMEOUT)?, Value::Null);
    for request in requests {
        stream.write_all(request)?;
        last = serde_json::from_slice(&Message::read(&mut stream)?.body)?;
        ensure!(last["duplicates"] == 0, "a batch was not stored: {last}");
    }
    Ok(last)
}

fn batches(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let single = start(rig, json!({}), json!({ "paused": true }))?;
    let split = start(rig, json!({ "split": "$" }), json!({ "paused": true }))?;
    let rate = |running: &Running, events: usize, load: &dyn Fn() -> Result<()>| {
        let began = Instant::now();
        load()?;
        let rate = events as f64 / began.elapsed().as_secs_f64();
        running.settle().map(|()| rate)
    };
    let (mut singles, mut elements, to) = (Vec::new(), Vec::new(), split.subject.address);
    let mut on_few = Vec::new();
    for (shop, round) in rig.rounds().enumerate() {
        let (round, requests) = (
            Round {
                body_bytes: ELEMENT_BYTES,
                ..round
            },
            requests(shop, EVENTS)?,
        );
        singles.push(rate(&single, EVENTS, &|| {
            fill(&single.subject, &round, EVENTS as u64)
        })?);
        let narrow = Round {
            connections: BATCH_CONNECTIONS,
            ..round
        };
        on_few.push(rate(&single, EVENTS / 10, &|| {
            fill(&single.subject, &narrow, EVENTS as u64 / 10)
        })?);
        elements.push(rate(&split, EVENTS, &|| {
            std::thread::scope(|scope| {
                let shares = requests.chunks(requests.len() / BATCH_CONNECTIONS);
                let threads =
                    Vec::from_iter(shares.map(|share| scope.spawn(move || send(to, share))));
                threads.into_iter().try_for_each(|thread| {
                    thread.join().ok().context("a sender panicked")?.map(drop)
                })
            })
        })?);
    }
    report.add("events acked as single requests", "1/s", &singles);
    report.add("events acked in batches", "1/s", &elements);
    report.figure(ratio(
        "batches over single requests".into(),
        &elements,
        &singles,
    ));
    report.figure(ratio(
        format!("the same with {BATCH_CONNECTIONS} connections for both"),
        &elements,
        &on_few,
    ));
    Ok(())
}

fn quiet_group(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let running = start(
        rig,
        json!({ "split": "$", "group_by": "body.shop" }),
        json!({ "rate": 100 }),
    )?;
    let (to, admin, mut waits_ms) = (running.subject.address, running.node()?.admin, Vec::new());
    send(to, &requests(0, EVENTS)?)?;
    for shop in 1..=rig.rounds().count() {
        let began = Instant::now();
        let response = send(to, &requests(shop, 1)?)?;
        let path = format!("/v1/hooks/{}", response["id"].as_str().context("no id")?);
        wait_for("the quiet group", || Ok(http::get(admin, &path)?.0 == 404))?;
        waits_ms.push(began.elapsed().as_secs_f64() * 1e3);
    }
    report.add(
        format!("delivery behind {EVENTS} hooks of another group"),
        "ms",
        &waits_ms,
    );
    Ok(())
}
