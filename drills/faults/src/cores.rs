//! The `cores` drill. One dedupe key posted concurrently to all cores must yield one hook, with the same id
//! in every response. After restarts with fewer and more cores, every key must still be recognized.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::client::post;
use crate::dual::admin;
use crate::ledger::{Answer, Ledger, body};
use crate::node::{Node, NodePlan};
use crate::oracle::{Verdict, judge};
use crate::sink::Sink;

/// The number of connections that post one key concurrently, enough to reach every core.
const CONNECTIONS: usize = 32;

/// The core count of each successive start on the same store.
pub const BOOTS: &[usize] = &[2, 1, 4, 2];

/// The drill's settings.
#[derive(Clone, Debug)]
pub struct CoresPlan {
    /// The `ankusa` binary.
    pub binary: PathBuf,
    /// The working directory.
    pub dir: PathBuf,
    /// Keys posted at each boot.
    pub keys: u64,
}

/// Runs the drill.
pub fn run(plan: &CoresPlan) -> Result<Verdict> {
    let sink = Sink::start()?;
    let ledger = Ledger::default();
    let mut number = 1;
    let mut known: Vec<(u64, String)> = Vec::new();
    let with_cores = |cores| NodePlan {
        binary: plan.binary.clone(),
        dir: plan.dir.clone(),
        sink: sink.address(),
        cores,
        segment_bytes: 2 << 20,
        keyed_paused: false,
        more: String::new(),
    };
    for (boot, cores) in BOOTS.iter().enumerate() {
        let node_plan = with_cores(*cores);
        let mut node = node_plan.start_ready(&[])?;
        for (number, id) in &known {
            let answer = one(&node, &ledger, *number)?;
            if answer.id.as_deref() != Some(id.as_str()) || !answer.duplicate {
                bail!(
                    "boot {boot} with {cores} cores: request {number} had id {id}, now {answer:?}"
                );
            }
        }
        for _ in 0..plan.keys {
            let id = at_once(&node, &ledger, number)
                .with_context(|| format!("boot {boot} with {cores} cores, request {number}"))?;
            known.push((number, id));
            number += 1;
        }
        are_at_work(&node_plan)?;
        if boot % 2 == 0 {
            node.kill()?;
        } else {
            node.stop_cleanly()?;
        }
    }
    let mut node = with_cores(2).start_ready(&[])?;
    let end = Instant::now() + Duration::from_secs(20);
    let allowed = BOOTS.len() * known.len();
    loop {
        let verdict = judge(&ledger.rows(), &sink.delivered(), allowed);
        if verdict.missing == 0 || Instant::now() > end {
            node.stop()?;
            sink.stop();
            return Ok(verdict);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Checks that the node has the configured number of cores and, if it has several, hooks on more than one.
/// Otherwise the drill would not test deduplication across cores.
fn are_at_work(plan: &NodePlan) -> Result<()> {
    let ready = admin(plan, "/ready")?;
    let wal = crate::dual::complete_wal(plan)?;
    let cores = ready["cores"].as_array().map_or(0, Vec::len);
    let shards = wal["shards"].as_array().context("shards")?;
    let busy = shards.iter().filter(|s| s["records"].as_u64() > Some(0));
    let busy: BTreeSet<_> = busy.filter_map(|shard| shard["core"].as_u64()).collect();
    if cores != plan.cores || busy.len() < plan.cores.min(2) {
        bail!(
            "expected {} cores, found {cores}, hooks on {busy:?}",
            plan.cores
        );
    }
    Ok(())
}

/// Posts one key once.
fn one(node: &Node, ledger: &Ledger, number: u64) -> Result<Answer> {
    let (body, key) = (body(number, 300), format!("key-{number}"));
    ledger.sending(number, &body, Some(&key));
    let answer = post(&mut None, node.address(), Some(&key), &body)?;
    ledger.ended(number, Some(answer.clone()));
    Ok(answer)
}

/// Posts one key over many connections at once, and returns the hook id. Every response must be a 201 with
/// that id, and all but one must report a duplicate.
fn at_once(node: &Node, ledger: &Ledger, number: u64) -> Result<String> {
    let barrier = Arc::new(Barrier::new(CONNECTIONS));
    let address = node.address();
    let threads: Vec<_> = (0..CONNECTIONS)
        .map(|_| {
            let (ledger, barrier) = (ledger.clone(), Arc::clone(&barrier));
            std::thread::spawn(move || -> Result<Answer> {
                let (body, key) = (body(number, 300), format!("key-{number}"));
                ledger.sending(number, &body, Some(&key));
                barrier.wait();
                let answer = post(&mut None, address, Some(&key), &body)?;
                ledger.ended(number, Some(answer.clone()));
                Ok(answer)
            })
        })
        .collect();
    let mut ids = BTreeSet::new();
    let mut originals = 0;
    for thread in threads {
        let answer = match thread.join() {
            Ok(answer) => answer?,
            Err(_) => bail!("a client thread panicked"),
        };
        match answer.id {
            Some(id) if answer.status == 201 => ids.insert(id),
            _ => bail!("not a 201: {answer:?}"),
        };
        originals += usize::from(!answer.duplicate);
    }
    if ids.len() != 1 || originals != 1 {
        bail!(
            "{} ids {ids:?}, {originals} of them not reported as duplicates",
            ids.len()
        );
    }
    ids.pop_first().context("no id")
}
