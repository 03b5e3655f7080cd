//! The pull port: the rate at which eight receivers drain a backlog, compared with ElasticMQ, and the
//! delay of a long poll.
//!
//! Each server has the server core, and the receivers have the load core. ElasticMQ gets copies of one
//! of the node's messages.

mod client;

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};

use self::client::{Client, Queue};
use super::ratio;
use super::rig::{Rig, SINK_SECRET, TIMEOUT, drain, fill};
use crate::child::Node;
use crate::peers::server::{Server, free_address, make};
use crate::report::Report;

const RECEIVERS: usize = 8;
/// Rounds that are not reported, in which the JVM compiles.
const WARMUP_ROUNDS: usize = 2;
const LONG_POLLS: usize = 200;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64, jars: &Path) -> Result<()> {
    ensure!(
        jars.is_dir(),
        "{} is missing; run `drills/servers/queues/install elasticmq`",
        jars.display()
    );
    let (own, other) = (
        (free_address()?, "/default/demo/app"),
        (free_address()?, "/000000000000/hooks"),
    );
    let mut setup = rig.setup("ankusa");
    *setup.sink() = json!({ "name": "app", "type": "pull", "secret": SINK_SECRET });
    setup.config["sources"]["lone"] = json!({ "verify": "none", "sinks": [setup.sink()] });
    setup.config["pull"] = json!({ "port": own.0.port() });
    let (plan, running) = (setup.plan.clone(), rig.node(setup)?);
    long_polls(
        report,
        running.node()?,
        (own.0, "/default/lone/app"),
        rig.args.bodies[0].mean_bytes(),
    )?;

    let dir = rig.directory();
    make(&dir)?;
    let command = ankusa_harness::elasticmq::command(jars, &dir, other.0)?;
    let _elasticmq = Server::start(
        command,
        "elasticmq",
        &dir,
        other.0,
        rig.args.bench.server_core,
    )?;
    let (mut ours, mut theirs, core) = (Vec::new(), Vec::new(), rig.args.bench.load_core);
    for round in [rig.round(0); WARMUP_ROUNDS]
        .into_iter()
        .chain(rig.rounds())
    {
        fill(&running.subject, &round, hooks)?;
        plan.await_slots(TIMEOUT)?;
        let (rate, body) = receive_all(own, hooks, core)?;
        ours.push(rate);
        drain(running.node()?)?;
        let mut sender = Client::connect(other)?;
        for batch in vec![&body; hooks as usize].chunks(10) {
            sender.batch("SendMessageBatch", "MessageBody", batch.iter().copied())?;
        }
        theirs.push(receive_all(other, hooks, core)?.0);
    }
    let (ours, theirs) = (&ours[WARMUP_ROUNDS..], &theirs[WARMUP_ROUNDS..]);
    report.add("pull: received and deleted", "1/s", ours);
    report.add("ElasticMQ: received and deleted", "1/s", theirs);
    report.figure(ratio("pull over ElasticMQ".into(), ours, theirs));
    Ok(())
}

/// Returns the rate, and the body of one message.
fn receive_all(queue: Queue, count: u64, core: usize) -> Result<(f64, Value)> {
    let (deleted, result, start) = (AtomicU64::new(0), OnceLock::new(), Instant::now());
    let receiver = || {
        crate::sys::pin_to_core(core)?;
        let mut client = Client::connect(queue)?;
        while result.get().is_none() {
            ensure!(start.elapsed() < TIMEOUT, "the queue did not drain");
            client.start_receive(1)?;
            let messages = client.read("Messages")?;
            let Some(first) = messages.first() else {
                continue;
            };
            client.delete(&messages)?;
            if deleted.fetch_add(messages.len() as u64, Relaxed) + messages.len() as u64 >= count {
                result.get_or_init(|| {
                    (
                        count as f64 / start.elapsed().as_secs_f64(),
                        first["Body"].clone(),
                    )
                });
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads = [(); RECEIVERS].map(|()| scope.spawn(receiver));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a receiver panicked"))?)
    })?;
    result.into_inner().context("no message was received")
}

/// The commit lies between the start of the provider's request and its ack.
fn long_polls(report: &mut Report, node: &Node, queue: Queue, body_bytes: usize) -> Result<()> {
    let (mut client, body, mut times) = (
        Client::connect(queue)?,
        "x".repeat(body_bytes),
        [Vec::new(), Vec::new()],
    );
    for _ in 0..LONG_POLLS {
        client.start_receive(20)?;
        std::thread::sleep(Duration::from_millis(13));
        let sent = Instant::now();
        let (status, _) =
            ankusa_harness::http::request(node.ingest, "POST", "/webhooks/lone", &body, TIMEOUT)?;
        let (acked, messages) = (Instant::now(), client.read("Messages")?);
        ensure!(
            (status, messages.len()) == (201, 1),
            "a long poll did not return its hook"
        );
        for (times, since) in times.iter_mut().zip([sent, acked]) {
            times.push(since.elapsed().as_secs_f64() * 1e3);
        }
        client.delete(&messages)?;
    }
    report.add("long poll, after the request", "ms", &times[0]);
    report.add("long poll, after the ack", "ms", &times[1]);
    Ok(())
}
