//! The incidents that cost events.

use std::fs;
use std::time::{Duration, SystemTime};

use ankusa_harness::free_address;
use anyhow::{Result, ensure};

use super::Row;
use super::provider::{Endpoint, SECRET};
use super::site::{PHASE_EVENTS, Site};
use crate::fleet::host::output;
use crate::fleet::operator::volume::Volume;
use crate::fleet::until;

pub(super) const ROWS: &[Row] = &[
    Row::disk("wrong-secret", wrong_secret),
    Row::disk("early-finish", early_finish),
    Row::disk("no-signature", |site| {
        at_provider(site, UNVERIFIED, |to| to.secrets = [""; 2])
    }),
    Row::disk("wrong-path", |site| {
        at_provider(site, NOT_FOUND, |to| to.path = "/webhooks/cod")
    }),
    Row::disk("quarantine", |site| quarantine(site, [OTHER; 2])),
    Row::disk("half-quarantined", |site| quarantine(site, [SECRET, OTHER])),
    Row::disk("silence", silence),
    Row::disk("dropped-burst", dropped_burst),
    Row::disk("full-disk", full_disk),
    Row::disk("expired-certificate", expired_certificate),
    Row::dual("unready", unready),
    Row::dual("lost-host", lost_host),
    Row::dual("missing-source", missing_source),
    Row::dual("missing-sink", missing_sink),
    Row::dual("late-second-host", late_second_host),
];

const OTHER: &str = "a-secret-that-only-one-side-has";
const DURING: &str = "during the incident";
const UNVERIFIED: &str = "failed verification";
const NOT_FOUND: &str = "got 404";

/// A mistake in the provider's settings, which is then corrected.
fn at_provider(site: &mut Site, cause: &str, mistake: fn(&mut Endpoint)) -> Result<()> {
    site.start()?;
    let right = site.provider.state().endpoint.clone();
    mistake(&mut site.provider.state().endpoint);
    site.must_fail(DURING, cause)?;
    site.provider.state().endpoint = right;
    site.must_still_fail(cause)
}

fn wrong_secret(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.rotate_secret(OTHER, "--replace")?;
    site.must_fail(DURING, UNVERIFIED)?;
    site.node.rotate_secret(SECRET, "--replace")?;
    site.must_still_fail(UNVERIFIED)
}

/// A rotation is finished before the provider has switched.
fn early_finish(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.rotate_secret(OTHER, "")?;
    site.node
        .run("source rotate-secret --source code --finish")?;
    site.must_fail(DURING, UNVERIFIED)?;
    site.provider.state().endpoint.secrets = [OTHER; 2];
    site.must_still_fail(UNVERIFIED)
}

/// The secret is corrected, but the release is forgotten at first.
fn quarantine(site: &mut Site, secrets: [&'static str; 2]) -> Result<()> {
    const CAUSE: &str = "in quarantine";
    site.node.set_in_source("on_verify_failure: quarantine")?;
    site.start()?;
    site.provider.state().endpoint.secrets = secrets;
    site.must_fail(DURING, CAUSE)?;
    site.node.rotate_secret(OTHER, "")?;
    site.must_still_fail(CAUSE)?;
    site.check_options = r#"--since "$(date -ud '2 days' +%F)" --until "$(date -ud '2 days' +%F)""#;
    site.must_fail("for a later day", CAUSE)?;
    site.check_options = "";
    site.node.run("quarantine release --source code")?;
    site.until_complete()?;
    site.must_pass("after the release")
}

/// The requests do not reach the host.
fn silence(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "no hook arrived";
    site.node.set_in_source("expect_every_ms: 5s")?;
    site.start()?;
    site.provider.state().endpoint.address = free_address()?;
    site.node.problem("source_silent")?;
    site.must_fail(DURING, CAUSE)?;
    site.provider.state().endpoint.address = site.node.ingest;
    site.must_still_fail(CAUSE)
}

/// Allows smaller queues and segments.
fn limit_bodies(site: &mut Site) {
    site.node
        .variables
        .insert("ANKUSA_HTTP_MAX_BODY_BYTES", "1MiB".into());
}

/// A new address of the provider sends more at once than the node's memory allows.
fn dropped_burst(site: &mut Site) -> Result<()> {
    const FROM: &str = "x-forwarded-for: 192.0.2.7\r\n";
    limit_bodies(site);
    site.node.variables.extend([
        ("ANKUSA_QUEUE_MAX_BYTES", "2000000".into()),
        ("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.1".into()),
    ]);
    site.start()?;
    let provider = &site.provider;
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| provider.send(FROM, 900_000, Duration::from_secs(7)));
        }
    });
    provider.send(FROM, 0, Duration::ZERO);
    site.must_still_fail("were dropped at a limit")
}

fn full_disk(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "may have missed events";
    let dir = site.node.dir.join("volume");
    let Some(volume) = Volume::mount(&dir, 60 << 20)? else {
        println!(
            "operator: a full disk is NOT TESTED: this host forbids mounts in a user namespace"
        );
        return Ok(());
    };
    let binary = std::mem::replace(&mut site.node.binary, volume.launcher.clone());
    site.node
        .variables
        .insert("DRILL_BINARY", binary.display().to_string());
    limit_bodies(site);
    site.node
        .edit("segment_bytes: 32MiB", "segment_bytes: 2MiB")?;
    site.start()?;
    let filler = dir.join("filler").display().to_string();
    let mut fill = site
        .node
        .command(&format!("/dev/zero '{filler}' --sparse=never"));
    let filled = fill.env("DRILL_BINARY", "cp").output()?;
    ensure!(!filled.status.success(), "the volume has no limit");
    // The hooks wait for the archive, which is on the same volume.
    until("full segments", || {
        site.provider.send("", 500_000, Duration::ZERO);
        Ok(site.node.status()?["store"]["state"] == "full")
    })?;
    site.must_fail(DURING, CAUSE)?;
    output(
        site.node
            .command(&format!("'{filler}'"))
            .env("DRILL_BINARY", "rm"),
    )?;
    site.must_still_fail(CAUSE)
}

fn expired_certificate(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "had no valid certificate";
    let [certificate_file, key_file, trusted_file] =
        ["tls.crt", "tls.key", "trusted.crt"].map(|name| site.node.dir.join(name));
    let key = rcgen::KeyPair::generate()?;
    fs::write(&key_file, key.serialize_pem())?;
    let mut trusted = String::new();
    let mut issue = |seconds: u64| -> Result<()> {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".into()])?;
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, format!("valid for {seconds} s"));
        let end = SystemTime::UNIX_EPOCH.elapsed()? + Duration::from_secs(seconds);
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + end;
        let pem = params.self_signed(&key)?.pem();
        trusted += &pem;
        fs::write(&trusted_file, &trusted)?;
        Ok(fs::write(&certificate_file, pem)?)
    };
    issue(3600)?;
    site.node
        .edit("http: { ", "http: { tls: { cert: tls.crt, key: tls.key }, ")?;
    site.provider.state().endpoint.trusted = Some(trusted_file.clone());
    site.start()?;
    issue(20)?;
    site.node.problem("certificate_expired")?;
    site.must_fail(DURING, CAUSE)?;
    issue(7200)?;
    site.must_still_fail(CAUSE)
}

/// The intake log fails, and the balancer obeys `/ready`.
fn unready(site: &mut Site) -> Result<()> {
    const CAUSE: &str = "was not ready";
    site.provider.state().endpoint.obeys_ready = true;
    site.start()?;
    site.cut_bucket()?;
    site.must_fail(DURING, CAUSE)?;
    site.repair_bucket()?;
    site.must_still_fail(CAUSE)
}

/// The replacement also knows of an earlier incident.
fn lost_host(site: &mut Site) -> Result<()> {
    site.start()?;
    site.provider.state().endpoint.secrets = [OTHER; 2];
    site.provider.await_events(PHASE_EVENTS)?;
    site.provider.state().endpoint.secrets = [SECRET; 2];
    replace_host(site, &fs::read_to_string(site.node.file())?)?;
    site.must_fail("on the replacement", "No record from")?;
    site.must_still_fail(UNVERIFIED)
}

fn replace_host(site: &mut Site, file: &str) -> Result<()> {
    site.provider.await_events(PHASE_EVENTS)?;
    site.node.run("backup now")?;
    site.node.lose()?;
    site.provider.await_events(PHASE_EVENTS)?;
    fs::write(site.node.file(), file)?;
    site.node.start()
}

/// The replacement starts with the file from before the command `change`. The provider sends to `path`.
fn outdated_replacement(
    site: &mut Site,
    change: &str,
    path: &'static str,
    cause: &str,
) -> Result<()> {
    site.start()?;
    let old = fs::read_to_string(site.node.file())?;
    site.node.run(change)?;
    let new = fs::read_to_string(site.node.file())?;
    site.provider.state().endpoint.path = path;
    replace_host(site, &old)?;
    site.node.problem("configuration_outdated")?;
    site.must_fail(DURING, cause)?;
    fs::write(site.node.file(), new)?;
    site.node.run("reload")?;
    site.must_still_fail(cause)
}

fn missing_source(site: &mut Site) -> Result<()> {
    let change = format!("source add later {}", site.source_options());
    outdated_replacement(site, &change, "/webhooks/later", NOT_FOUND)
}

fn missing_sink(site: &mut Site) -> Result<()> {
    let change = format!(
        "source add-sink --source code --sink later --to {}/later --sign-as provider",
        site.handler_url
    );
    outdated_replacement(site, &change, "/webhooks/code", "lacked a sink")
}

/// A source is added on one of two hosts, and its hooks reach the other.
fn late_second_host(site: &mut Site) -> Result<()> {
    let mut other = site.second_host()?;
    site.start()?;
    other.start()?;
    let add = format!("source add later {}", site.source_options());
    other.run(&add)?;
    site.provider.state().endpoint.path = "/webhooks/later";
    site.must_fail(DURING, NOT_FOUND)?;
    site.node.run(&add)?;
    site.must_still_fail(NOT_FOUND)
}
