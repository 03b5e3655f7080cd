//! How fast an ordered sink drains a backlog, on one core and on two.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Instant;

use ankusa_harness::http::{self, Message};
use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};

use super::ratio;
use super::rig::{PROVIDER_SECRET, Rig, Running, TIMEOUT, drain};
use crate::load::{Scheme, Signer};
use crate::report::Report;

const SINK: &str = "/v1/tenants/default/sources/demo/sinks/app";
/// Each has its own connection and one hook of every group, so a group changes its core at random.
const REQUESTS: usize = 100;
const ELEMENT_BYTES: usize = 300;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let mut subjects = vec![("two cores", 2, None), ("one core", 1, None)];
    subjects.extend(
        rig.args
            .baseline
            .as_ref()
            .map(|program| ("baseline, one core", 1, Some(program))),
    );
    let mut nodes = Vec::new();
    for (_, cores, program) in &subjects {
        let mut setup = rig.setup("ankusa");
        let source = &mut setup.config["sources"]["demo"];
        source["dedupe"] = json!({ "json": "id" });
        source["split"] = json!("$");
        source["group_by"] = json!("body.shop");
        setup.sink()["ordered"] = json!(true);
        setup.plan.is_floating = true;
        for key in ["ANKUSA_NODE_CORES", "ANKUSA_NODE_SHARDS"] {
            setup.plan.env.push((key.into(), cores.to_string()));
        }
        if let Some(program) = program {
            setup.plan.program.clone_from(program);
        }
        nodes.push(rig.node(setup)?);
    }
    let mut first = 0;
    for (label, groups, requests) in [
        ("1000 groups", 1000, REQUESTS),
        ("one group", 1, 10 * REQUESTS),
    ] {
        let mut rates = vec![Vec::new(); nodes.len()];
        for _ in rig.rounds() {
            let mut backlog = Vec::new();
            for number in first..first + requests {
                backlog.push(batch(groups, number)?);
            }
            first += requests;
            for (running, rates) in nodes.iter().zip(&mut rates) {
                rates.push((groups * requests) as f64 / seconds_to_drain(running, &backlog)?);
            }
        }
        for ((name, ..), own) in subjects.iter().zip(&rates) {
            report.add(format!("ordered, {label}: {name}"), "1/s", own);
        }
        for ((name, ..), own) in subjects.iter().zip(&rates).skip(1) {
            report.figure(ratio(
                format!("ordered, {label}: two cores over {name}"),
                &rates[0],
                own,
            ));
        }
    }
    Ok(())
}

fn seconds_to_drain(running: &Running, backlog: &[Vec<u8>]) -> Result<f64> {
    let node = running.node()?;
    let set_paused = |is_paused: bool| {
        let body = json!({ "paused": is_paused }).to_string();
        let (status, text) = http::request(node.admin, "PATCH", SINK, &body, TIMEOUT)?;
        ensure!(status == 200, "cannot change the sink: {text}");
        Ok(())
    };
    set_paused(true)?;
    for request in backlog {
        send(running.subject.address, request)?;
    }
    let began = Instant::now();
    set_paused(false)?;
    drain(node)?;
    Ok(began.elapsed().as_secs_f64())
}

/// A signed request with the event `number` of each of `shops`.
fn batch(shops: usize, number: usize) -> Result<Vec<u8>> {
    let signer = Signer::new(Scheme::Github, PROVIDER_SECRET).map_err(|why| anyhow!(why))?;
    let element = |shop| {
        let start = format!(r#"{{"id":"{shop:016}-{number:016}","shop":{shop},"p":""#);
        format!("{start:x<0$}\"}}", ELEMENT_BYTES - 2)
    };
    let body = format!("[{}]", Vec::from_iter((0..shops).map(element)).join(","));
    let mut head = format!(
        "POST /webhooks/demo HTTP/1.1\r\nhost: node\r\ncontent-length: {}\r\n",
        body.len()
    )
    .into_bytes();
    signer.append_headers(&mut head, b"", 0, body.as_bytes());
    Ok([&head, &b"\r\n"[..], body.as_bytes()].concat())
}

/// Sends a request on a new connection.
fn send(to: SocketAddr, request: &[u8]) -> Result<()> {
    let mut stream = http::connect(to, TIMEOUT)?;
    stream.write_all(request)?;
    let response: Value = serde_json::from_slice(&Message::read(&mut stream)?.body)?;
    ensure!(
        response["duplicates"] == 0,
        "a batch was not stored: {response}"
    );
    Ok(())
}
