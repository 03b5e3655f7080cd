//! The incidents in which a node is unready or absent.

use std::time::Duration;

use ankusa_harness::http;
use anyhow::{Result, anyhow, ensure};

use super::super::node::Node;
use super::super::provider::SECRET;
use super::super::site::{PHASE_EVENTS, Site};
use super::{check, problems, run_check, settle};
use crate::fleet::until;

/// The only node restarts during a long delivery, and the balancer obeys `/ready`.
fn restart_during_delivery(site: &mut Site) -> Result<()> {
    site.provider.state().endpoint.obeys_ready = true;
    site.start()?;
    site.handler().delay = Duration::from_secs(5);
    site.provider.await_events(5)?;
    site.handler().delay = Duration::ZERO;
    site.node.restart()
}

/// Without `drain_ms`, the node stays ready, and requests wait on its socket.
pub(super) fn monitored_restart(site: &mut Site) -> Result<()> {
    restart_during_delivery(site)?;
    site.must_pass("after the restart")
}

/// Only a node with backups knows that it is alone.
pub(super) fn lone_drain(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "was not ready";
    site.node
        .variables
        .insert("ANKUSA_NODE_DRAIN_MS", "3000".into());
    restart_during_delivery(site)?;
    site.must_fail("after the restart", CAUSE)?;
    settle(&site.node, CAUSE)
}

pub(super) fn until_both_answer(node: &Node) -> Result<()> {
    until("both nodes", || {
        let status: serde_json::Value =
            serde_json::from_str(&http::get(node.admin, "/v1/status?scope=fleet")?.1)?;
        Ok(status["scope"]["answered"][1].is_string())
    })
}

/// The manual's procedure. The balancer moves the traffic when `/ready` fails.
pub(super) fn rolling_restart(site: &mut Site) -> Result<()> {
    site.node
        .variables
        .insert("ANKUSA_NODE_DRAIN_MS", "5000".into());
    let mut other = site.second_host()?;
    site.start()?;
    other.start()?;
    for _ in 0..2 {
        until_both_answer(&site.node)?;
        // The balancer needs two checks to show a node as up.
        site.provider.await_events(20)?;
        let address = site.node.ingest;
        let node = &mut site.node;
        let provider = &site.provider;
        std::thread::scope(|scope| -> Result<()> {
            let balancer = scope.spawn(|| {
                until("the drain", || Ok(http::get(address, "/ready")?.0 == 503))
                    .map(|()| provider.state().endpoint.address = other.ingest)
            });
            node.restart()?;
            balancer
                .join()
                .map_err(|_| anyhow!("the balancer has panicked"))?
        })?;
        std::mem::swap(&mut site.node, &mut other);
    }
    site.until_complete()?;
    let (code, text) = run_check(&site.node, "")?;
    // On a busy host, the restart itself can exceed the provider's timeout.
    let was_slow = text.contains("a restart took longer") || text.contains("a node was stopped");
    ensure!(
        code == 0 || was_slow && !text.contains("not ready"),
        "a drain fails the check: {text}"
    );
    Ok(())
}

/// The bucket fails while no request arrives and nobody asks `/ready`. Then it fails under traffic.
pub(super) fn unready_unasked(site: &mut Site) -> Result<()> {
    site.node.start()?;
    site.cut_bucket()?;
    site.repair_bucket()?;
    check(&site.node, "", 0)?;
    site.provider.state().is_sending = true;
    site.cut_bucket()?;
    site.node.problem("hooks_unavailable")?;
    site.provider.state().is_sending = false;
    site.repair_bucket()?;
    let left = problems(&site.node)?;
    ensure!(
        !left.contains("hooks_unavailable"),
        "after the repair: {left}"
    );
    Ok(())
}

/// One of two hosts is lost, and its address moves later.
pub(super) fn moved_address(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "a node crashed";
    let mut other = site.second_host()?;
    site.start()?;
    other.start()?;
    until_both_answer(&other)?;
    site.node.run("backup now")?;
    site.node.lose()?;
    site.provider.await_events(PHASE_EVENTS)?;
    std::mem::swap(&mut site.node, &mut other);
    site.provider.state().endpoint.address = site.node.ingest;
    site.node.run("node rescue host-a")?;
    site.must_fail("after the rescue", CAUSE)?;
    settle(&site.node, CAUSE)
}

/// A replacement knows what was settled, and its own gap is open.
pub(super) fn settled_then_lost(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "failed verification";
    site.start()?;
    site.provider.state().endpoint.secrets = [""; 2];
    site.provider.await_events(5)?;
    site.provider.state().endpoint.secrets = [SECRET; 2];
    site.provider.await_events(5)?;
    settle(&site.node, CAUSE)?;
    site.node.run("backup now")?;
    site.node.lose()?;
    site.node.start()?;
    let text = check(&site.node, "", 1)?;
    let line = text.lines().rfind(|line| line.contains(CAUSE));
    ensure!(
        line.is_some_and(|line| line.starts_with("Settled: ")),
        "the settlement is lost: {text}"
    );
    settle(&site.node, "missed")
}
