//! The longest time for which an operator action keeps a core from answering `GET /health`.

use std::io::Write as _;
use std::time::{Duration, Instant};

use ankusa_harness::http::{self, Message};
use ankusa_harness::node::CONFIG_FILE;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::rig::{PROVIDER_SECRET, Rig, TIMEOUT, source, wait_for};
use super::{features, groups};
use crate::child::Node;
use crate::load::{Scheme, sign::Signer};
use crate::report::Report;

/// The probe continues this long after a response, because the node may finish the work later.
const SHORT: Duration = Duration::from_millis(200);
const LONG: Duration = Duration::from_secs(3);
const PAGES: [&str; 10] = [
    "/health",
    "/v1/status",
    "/metrics",
    "/v1/events",
    "/v1/hooks",
    "/v1/dlq",
    "/v1/backlog",
    "/v1/report",
    "/v1/sources",
    "/v1/tenants",
];
const RELOAD: &str = "/v1/config/reload";
const SINK: &str = "/v1/tenants/default/sources/demo/sinks/app";

struct Probe<'a> {
    node: &'a Node,
    /// For each action, the longest wait of each round in milliseconds.
    waits: Vec<(String, Vec<f64>)>,
}

fn call(node: &Node, method: &str, path: &str, body: &str) -> Result<Value> {
    let (status, text) = http::request(node.admin, method, path, body, TIMEOUT)?;
    ensure!(status < 300, "{method} {path} returned {status}: {text}");
    // Parsing a large response would delay the probe.
    Ok(serde_json::from_str(if text.len() < 4096 { &text } else { "" }).unwrap_or_default())
}

/// Takes a backup, and returns the megabytes sent.
fn back_up(node: &Node) -> Result<f64> {
    let show = || call(node, "GET", "/v1/backups", "");
    wait_for("the previous backup", || Ok(show()?["running"] == false))?;
    let before = show()?["runs_ended"].as_u64();
    call(node, "POST", "/v1/backups", "{}")?;
    wait_for("the backup", || Ok(show()?["runs_ended"].as_u64() > before))?;
    let last = show()?["last"].take();
    ensure!(
        last["failed"].is_null() && last["error"].is_null(),
        "the backup failed: {last}"
    );
    Ok(last["bytes_sent"].as_f64().context("no bytes_sent")? / 1e6)
}

impl Probe<'_> {
    fn during<T: Send>(
        &mut self,
        name: &str,
        action: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        let (mut stream, mut longest) = (http::connect(self.node.ingest, TIMEOUT)?, Duration::ZERO);
        let result = std::thread::scope(|scope| -> Result<T> {
            let action = scope.spawn(action);
            while !action.is_finished() {
                let began = Instant::now();
                stream.write_all(b"GET /health HTTP/1.1\r\nhost: node\r\n\r\n")?;
                Message::read(&mut stream)?;
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_micros(500));
            }
            action.join().ok().context("the action panicked")?
        });
        let ms = longest.as_secs_f64() * 1e3;
        match self.waits.iter_mut().find(|(other, _)| other == name) {
            Some((_, waits)) => waits.push(ms),
            None => self.waits.push((name.to_owned(), vec![ms])),
        }
        result
    }

    fn request(
        &mut self,
        name: &str,
        [method, path, body]: [&str; 3],
        after: Duration,
    ) -> Result<()> {
        let node = self.node;
        self.during(name, || {
            call(node, method, path, body).map(|_| std::thread::sleep(after))
        })
    }

    fn common_actions(&mut self) -> Result<()> {
        for path in PAGES {
            self.request(path, ["GET", path, ""], SHORT)?;
        }
        self.request("resume", ["PATCH", SINK, r#"{"paused":false}"#], SHORT)?;
        self.request("retry", ["PATCH", SINK, r#"{"retry_now":true}"#], SHORT)?;
        self.request("pause", ["PATCH", SINK, r#"{"paused":true}"#], SHORT)?;
        self.request("reload", ["POST", RELOAD, "{}"], LONG)
    }

    fn summarize(self, report: &mut Report, label: &str) {
        for (name, waits) in self.waits {
            report.add(format!("{label}, longest stall: {name}"), "ms", &waits);
        }
    }
}

pub(super) fn backlog(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    let sink = json!({ "paused": true, "ordered": false, "rate": 100 });
    let mut setup = groups::setup(rig, json!({ "split": "$", "group_by": "body.id" }), sink);
    // Otherwise the probe would also wait for the other threads of the node.
    setup.plan.is_floating = true;
    setup.config["backup"] = json!({
        "enabled": true, "wait_for_owner": false, "interval_ms": "1d", "max_age_ms": "2d", "signing_key": "only-for-a-bench",
        "store": { "type": "local", "root": setup.plan.dir.join("backup") },
    });
    let file = setup.plan.dir.join(CONFIG_FILE);
    let running = rig.node(setup)?;
    let (node, batches) = (running.node()?, hooks.div_ceil(1000) as usize);
    let send = |shop, events| groups::send(node.ingest, &groups::requests(shop, events)?);
    (0..batches).try_for_each(|shop| send(shop, 1000).map(drop))?;
    let erased: Result<Vec<_>> = (0..rig.rounds().count())
        .map(|n| send(batches + n, 1))
        .collect();
    running.settle()?;
    let (mut probe, mut sent) = (
        Probe {
            node,
            waits: Vec::new(),
        },
        Vec::new(),
    );
    probe.during("first backup", || back_up(node))?;
    let unordered = std::fs::read_to_string(&file)?;
    let ordered = unordered.replace(r#""ordered":false"#, r#""ordered":true"#);
    for hook in erased? {
        let ids = json!({ "ids": [hook["id"]] }).to_string();
        probe.request("erase", ["POST", "/v1/erasures", &ids], SHORT)?;
        probe.common_actions()?;
        for (name, config) in [("set ordered", &ordered), ("unset ordered", &unordered)] {
            std::fs::write(&file, config)?;
            probe.request(name, ["POST", RELOAD, "{}"], LONG)?;
        }
        sent.push(probe.during("backup", || back_up(node))?);
    }
    probe.summarize(report, &format!("{hooks} hooks"));
    report.add("sent by a backup without new hooks", "MB", &sent);
    Ok(())
}

pub(super) fn sources(rig: &Rig<'_>, report: &mut Report, count: u32) -> Result<()> {
    let mut setup = rig.setup("ankusa");
    setup.plan.is_floating = true;
    setup.config["source_store"] = json!({ "type": "persistent" });
    let mut running = rig.node(setup)?;
    features::create_sources(rig, &mut running, count)?;
    let mut probe = Probe {
        node: running.node()?,
        waits: Vec::new(),
    };
    let mut settings = source(rig.consumer.server.address);
    settings["name"] = "new".into();
    let (settings, path) = (settings.to_string(), "/v1/tenants/new/sources/new");
    for round in 0..rig.rounds().count() {
        use_sources(probe.node, count, round)?;
        running.settle()?;
        probe.request(
            "create a source",
            ["POST", "/v1/tenants/new/sources", &settings],
            SHORT,
        )?;
        probe.request("replace a source", ["PUT", path, &settings], SHORT)?;
        probe.request("delete a source", ["DELETE", path, ""], SHORT)?;
        probe.common_actions()?;
    }
    probe.summarize(report, &format!("{count} sources"));
    Ok(())
}

/// Sends one hook to each source, because only that makes the node build the source and its sinks.
fn use_sources(node: &Node, count: u32, round: usize) -> Result<()> {
    let signer = Signer::new(Scheme::Github, PROVIDER_SECRET).map_err(anyhow::Error::msg)?;
    let mut stream = http::connect(node.ingest, TIMEOUT)?;
    for number in 0..count {
        let mut request = format!(
            "POST /webhooks/t{}/s{number} HTTP/1.1\r\nhost: node\r\ncontent-length: 2\r\nx-github-delivery: {round}\r\n",
            number / 100
        ).into_bytes();
        signer.append_headers(&mut request, b"", 0, b"{}");
        request.extend(b"\r\n{}");
        stream.write_all(&request)?;
        let status = Message::read(&mut stream)?.status();
        ensure!(
            matches!(status, Some(200..300)),
            "source {number} returned {status:?}"
        );
    }
    Ok(())
}
