//! The incidents in which every event arrives.

use std::time::Duration;

use ankusa_harness::http;
use anyhow::{Result, ensure};

use super::Row;
use super::site::{PHASE_EVENTS, Site};
use crate::fleet::until;

pub(super) const ROWS: &[Row] = &[
    Row::disk("traffic", traffic),
    Row::dual("traffic-dual", traffic),
    Row::disk("stray-requests", stray_requests),
    Row::disk("reload", reload),
    Row::disk("rotation", rotation),
    Row::disk("later-source", later_source),
    Row::dual("kept-hooks", kept_hooks),
    Row::dual("silent-standby", silent_standby),
];

/// Includes a restart on a kept socket, like every row.
fn traffic(site: &mut Site) -> Result<()> {
    site.start()?;
    site.must_still_pass()
}

fn stray_requests(site: &mut Site) -> Result<()> {
    site.start()?;
    let address = site.node.ingest;
    let scan = |path, expected| {
        for body in ["", "hello", r#"{"id":1}"#].repeat(10) {
            let (status, _) = http::request(address, "POST", path, body, Duration::from_secs(30))?;
            ensure!(
                status == expected,
                "a stray request for {path} got {status}"
            );
        }
        Ok(())
    };
    scan("/webhooks/code", 401)?;
    scan("/webhooks/other", 404)?;
    scan("/login.php", 404)?;
    site.must_pass("with refused requests")?;
    site.node.set_in_source("on_verify_failure: quarantine")?;
    site.node.run("reload")?;
    scan("/webhooks/code", 202)?;
    site.must_still_pass()
}

fn reload(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.set_in_source("expect_every_ms: 1h")?;
    site.node.run("reload")?;
    site.must_still_pass()
}

fn rotation(site: &mut Site) -> Result<()> {
    const NEW: &str = "the-secret-after-the-rotation";
    site.start()?;
    site.node.rotate_secret(NEW, "")?;
    site.must_pass("during the overlap")?;
    site.provider.state().endpoint.secrets = [NEW; 2];
    site.provider.await_events(1)?;
    site.node
        .run("source rotate-secret --source code --finish")?;
    site.must_still_pass()
}

/// A source is added after an outage of the node.
fn later_source(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.stop()?;
    // Longer than requests wait in a restart, because the node takes every socket of the drill for a kept one.
    site.provider.await_events(160)?;
    site.node.start()?;
    site.must_fail("for the first source", "was stopped")?;
    site.node
        .run(&format!("source add later {}", site.source_options()))?;
    site.provider.state().endpoint.path = "/webhooks/later";
    site.provider.await_events(1)?;
    // From here on, the ledger has only the new source.
    let earlier = site.provider.state().sent.clone();
    site.handler().processed.extend(earlier);
    site.check_options = "--source later";
    site.must_still_pass()
}

/// The bucket fails, and every request is forwarded to a source with `on_intake_down: keep`.
fn kept_hooks(site: &mut Site) -> Result<()> {
    site.start()?;
    site.cut_bucket()?;
    site.provider.await_events(PHASE_EVENTS)?;
    site.must_pass("during the outage")?;
    site.repair_bucket()?;
    until("the publication of the kept hooks", || {
        Ok(site.node.status()?["intake"]["stuck"] == 0)
    })?;
    site.must_still_pass()
}

/// A floating address sends every hook to one of two hosts.
fn silent_standby(site: &mut Site) -> Result<()> {
    site.node.set_in_source("expect_every_ms: 20s")?;
    let mut standby = site.second_host()?;
    site.start()?;
    standby.start()?;
    standby.problem("source_silent")?;
    site.must_still_pass()
}
