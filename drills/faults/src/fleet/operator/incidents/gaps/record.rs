//! The incidents in which one entry of the record could hide another, or be taken for more than it is.

use anyhow::{Result, ensure};

use super::super::aged;
use super::super::site::Site;
use super::absences::until_both_answer;
use super::calendar::{Calendar, GITHUB};
use super::{add_source, check, request, send, settle};
use crate::fleet::until;

const SILENCE: &str = "no hook arrived within expect_every_ms";
const UNVERIFIED: &str = "failed verification";

/// The provider's next events reach no node.
fn lose_events(site: &Site, count: u64) -> Result<()> {
    site.provider.state().endpoint.address = ankusa_harness::free_address()?;
    site.provider.await_events(count)
}

fn end_loss(site: &Site) -> Result<()> {
    site.provider.state().endpoint.address = site.node.ingest;
    site.until_arriving()
}

fn send_wrong_signature(site: &Site) -> Result<()> {
    send(
        &site.node,
        &request(
            "POST /webhooks/code",
            "x-hub-signature-256: sha256=00\r\n",
            "{}",
        ),
        401,
    )
}

/// Each half of the silence is within the limit. The gap between them is settled.
pub(super) fn interrupted_silence(site: &mut Site) -> Result<()> {
    site.node.set_in_source("expect_every_ms: 20s")?;
    site.start()?;
    lose_events(site, 140)?;
    send_wrong_signature(site)?;
    site.node.run("report --settle --yes")?;
    lose_events(site, 160)?;
    end_loss(site)?;
    site.must_fail("after the silence", SILENCE)?;
    settle(&site.node, SILENCE)
}

/// The report of one node lists no silence, so its settlement covers none.
pub(super) fn settled_on_one_node(site: &mut Site) -> Result<()> {
    site.node.set_in_source("expect_every_ms: 20s")?;
    let mut other = site.second_host()?;
    site.start()?;
    other.start()?;
    until_both_answer(&site.node)?;
    lose_events(site, 300)?;
    end_loss(site)?;
    send_wrong_signature(site)?;
    site.until_arriving()?;
    site.node.run("report --node --settle --yes")?;
    site.must_fail("after the settlement", SILENCE)
}

/// A gap is settled while the clock is two hours fast.
pub(super) fn settled_ahead(site: &mut Site) -> Result<()> {
    let mut calendar = Calendar::start(site)?;
    for offset_s in [7200, 0] {
        calendar.set_offset(offset_s)?;
        calendar.send_wrong_signature(GITHUB)?;
        calendar.send_event(GITHUB, false)?;
        check(&calendar.site.node, "", 1)?;
        settle(&calendar.site.node, UNVERIFIED)?;
    }
    Ok(())
}

/// Two restarts, and two refusals that are further apart than Shopify retries, are no outage.
pub(super) fn aged_record(site: &mut Site) -> Result<()> {
    add_source(&site.node, "shop", "provider: shopify, secret: SECRET")?;
    aged::start(&mut site.node, &["shop".into()])?;
    site.node.stop()?;
    let mut calendar = Calendar::start(site)?;
    calendar.advance(20)?;
    calendar.site.node.restart()?;
    check(&calendar.site.node, "--source code", 0)?;
    let refused = request(
        "POST /webhooks/shop",
        "x-shopify-hmac-sha256: AA==\r\n",
        "{}",
    );
    send(&calendar.site.node, &refused, 401)?;
    calendar.advance(5 * 3600)?;
    send(&calendar.site.node, &refused, 401)?;
    calendar.send_event(GITHUB, false)?;
    check(&site.node, "", 75).map(drop)
}

/// The operator gives up an event that the handler cannot process.
pub(super) fn cancelled_and_purged(site: &mut Site) -> Result<()> {
    site.node.start()?;
    site.handler().status = 500;
    site.provider.send("", 0, std::time::Duration::ZERO);
    until("a failed attempt", || {
        Ok(site.node.status()?["counters"]["failed_attempts"] != 0)
    })?;
    site.node.run("hook cancel --source code --yes")?;
    check(&site.node, "", 1)?;
    site.node.run("dlq purge --status cancelled --yes")?;
    let text = check(&site.node, "", 0)?;
    ensure!(
        text.contains("1 purged"),
        "the report omits the hook: {text}"
    );
    Ok(())
}
