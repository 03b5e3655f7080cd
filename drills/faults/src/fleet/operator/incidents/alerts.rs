//! The incidents whose alerts and advice must describe the state of the incident.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Row;
use super::node::Node;
use super::on_call::{Chat, Recorder, follow, next_step, type_in, until_gone};
use super::provider::SECRET;
use super::site::{PHASE_EVENTS, Site};
use crate::fleet::servers::minio;
use crate::fleet::until;

pub(super) const ROWS: &[Row] = &[
    Row::disk("shared-server", shared_server),
    Row::disk("test-mode", test_mode),
    Row::disk("one-failing-event", |site| failing_events(site, 1)),
    Row::disk("eight-failing-events", |site| failing_events(site, 8)),
    Row::disk("mention", mention),
    Row::dual("revoked-key", revoked_key),
    Row::dual("second-init", second_init),
];

fn require(text: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(text.contains(part), "this lacks {part:?}: {text}");
    }
    Ok(())
}

fn move_sink(site: &Site, source: &str, url: &str) -> Result<()> {
    site.node
        .run(&format!("source set-url {source} --to {url}"))
        .map(drop)
}

/// Three sources deliver to one application, which stops. The chat has the transform of release 0.8.0.
fn shared_server(site: &mut Site) -> Result<()> {
    const SOURCES: [&str; 3] = ["code", "payments", "shop"];
    let chat = Chat::connect(site)?;
    site.node.edit(
        "(body.data.summary or body.data.message)",
        "body.data.message",
    )?;
    for source in &SOURCES[1..] {
        site.node
            .run(&format!("source add {source} {}", site.source_options()))?;
    }
    site.start()?;
    site.handler().status = 503;
    for path in ["/webhooks/code", "/webhooks/payments", "/webhooks/shop"] {
        site.provider.state().endpoint.path = path;
        site.provider.await_events(10)?;
    }
    for source in SOURCES {
        until(source, || {
            let own_events = chat
                .unfiltered
                .containing(&format!(r#""id":"sink_failing:{source}/app""#));
            Ok(!own_events.is_empty()
                && !chat
                    .filtered
                    .containing(&format!("{source}/app"))
                    .is_empty())
        })?;
    }
    let other_server = Recorder::start(|_| 200)?;
    let alerts = chat.filtered.containing("Also failing").concat();
    let first = SOURCES
        .into_iter()
        .find(|source| alerts.contains(&format!("Sink {source}/app")));
    let first = first.context("no alert names several sinks")?;
    move_sink(site, first, &other_server.url())?;
    chat.await_alert(&format!("Sink {first}/app is no longer failing"))?;
    require(
        &chat.filtered.containing("cleared on").concat(),
        &["These sinks still have problems"],
    )?;
    site.handler().status = 200;
    until_gone(&site.node, "sink_failing")?;
    chat.judge(&site.node)
}

/// The provider's test mode is registered with the live URL. At first, no live event has arrived.
fn test_mode(site: &mut Site) -> Result<()> {
    const TEST_SECRET: &str = "the-secret-of-the-test-mode";
    const WARNING: &str = "A provider's test mode or a second sender needs its own source";
    site.provider.state().endpoint.secrets = [TEST_SECRET; 2];
    site.node.start()?;
    site.provider.state().is_sending = true;
    let step = next_step(&site.node, "verification_failing")?;
    ensure!(
        step.split("rotate-secret")
            .next()
            .is_some_and(|before| before.contains(WARNING)),
        "this does not warn first: {step}"
    );
    require(&step, &["rotate-secret --source code`", "add --replace if"])?;

    site.provider.state().endpoint.secrets = [SECRET, TEST_SECRET];
    until("the advice for a second sender", || {
        let step = next_step(&site.node, "verification_failing")?;
        Ok(step.contains(WARNING)
            && step.contains("second endpoint")
            && !step.contains("rotate-secret"))
    })?;
    let rotate =
        format!("export NEW_SECRET={TEST_SECRET}; ankusa source rotate-secret code --dry-run");
    require(&type_in(&site.node, &rotate, "")?, &[WARNING])?;
    let add = format!("source add test {}", site.source_options());
    require(
        &site.node.run(&add)?,
        &["on_verify_failure: quarantine", "backfill"],
    )?;
    site.must_fail("with a second sender", "failed verification")
}

/// The handler answers 500 to `count` events in a row, and accepts all others.
fn failing_events(site: &mut Site, count: usize) -> Result<()> {
    let chat = Chat::connect(site)?;
    let handler = Recorder::start(|body| if body.contains("poison") { 500 } else { 200 })?;
    move_sink(site, "code", &handler.url())?;
    site.node.start()?;
    let send = |key| {
        site.node.run(&format!(
            r#"send --source code --type push --key bad-{key} --data '"poison"'"#
        ))
    };
    site.provider.send("", 0, std::time::Duration::ZERO);
    for key in 0..count {
        send(key)?;
    }
    if count > 1 {
        chat.await_alert("error on")?;
    }
    site.provider.state().is_sending = true;
    chat.await_alert("hook cancel")?;
    let problem = site.node.problem("sink_retrying")?.to_string();
    require(&problem, &["code/app", "500", "failed repeatedly"])?;
    for all_clear in chat.filtered.containing("cleared on") {
        require(&all_clear, &["failed repeatedly"])?;
    }

    let waiting: Value = serde_json::from_str(&site.node.run("hook waiting --json")?)?;
    let oldest = waiting["items"]
        .as_array()
        .context("no items")?
        .iter()
        .take(count);
    let ids = Vec::from_iter(oldest.filter_map(|item| item["id"].as_str())).join(" ");
    let cancel = format!("ankusa hook cancel {ids}");
    ensure!(
        type_in(&site.node, &cancel, "n").is_err() && site.node.status()?["queue"]["dead"] == 0,
        "the command does not ask"
    );
    require(
        &type_in(&site.node, &cancel, "y")?,
        &["bad-0", "report --check", "ordered"],
    )?;
    until_gone(&site.node, "sink_retrying")?;
    let attempts = handler.containing("poison").len();
    send(0)?;
    site.node.restart()?;
    site.provider.await_events(PHASE_EVENTS)?;
    ensure!(
        handler.containing("poison").len() == attempts,
        "a cancelled event was sent again"
    );
    ensure!(
        site.node.run("report --check").is_err(),
        "the check passes with dead letters"
    );

    let repaired = Recorder::start(|_| 200)?;
    move_sink(site, "code", &repaired.url())?;
    follow(&site.node, &next_step(&site.node, "dead_letters")?)?;
    until("the replay", || {
        Ok(repaired.containing("poison").len() == count)
    })?;
    site.node.run("report --check --strict").map(drop)
}

/// The handler rejects an event type that has a mention and a link.
fn mention(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    let handler = Recorder::start(|body| if body == "{}" { 400 } else { 200 })?;
    move_sink(site, "code", &handler.url())?;
    site.node.start()?;
    site.node
        .run("send --source code --type @everyone,https://a.example --data {}")?;
    site.provider.state().is_sending = true;
    chat.await_alert("(at)everyone")?;
    let shown = chat.filtered.containing("").concat();
    ensure!(
        !shown.contains('@') && !shown.contains("://"),
        "the chat got a mention or a link: {shown}"
    );
    Ok(())
}

/// The node's key no longer works, and the operator corrects its file.
fn revoked_key(site: &mut Site) -> Result<()> {
    const VARIABLE: &str = "AWS_SECRET_ACCESS_KEY";
    const NEW_KEY: &str = "the-next-key-of-this-drill";
    let chat = Chat::connect(site)?;
    let file = site.node.dir.join("ankusa.env");
    let write_key = |key| fs::write(&file, format!("{VARIABLE}={key}\n"));
    write_key(minio::PASSWORD)?;
    site.node
        .variables
        .insert("ANKUSA_ENV_FILE", file.display().to_string());
    site.start()?;
    site.minio()?.change_password(NEW_KEY)?;
    chat.await_alert("ankusa.env")?;
    let step = next_step(&site.node, "intake_unavailable")?;
    write_key(NEW_KEY)?;
    site.node.variables.insert(VARIABLE, NEW_KEY.into());
    let (_, repair) = step
        .split_once("If the bucket refuses the key")
        .context("no advice for a key")?;
    follow(&site.node, repair)?;
    site.node.until_ready()?;
    site.until_complete()?;
    chat.judge(&site.node)?;
    let alerts = chat.filtered.containing("Next step");
    ensure!(
        alerts.len() == 1,
        "the repair has raised new advice: {alerts:#?}"
    );
    let all_clears = chat.filtered.containing("cleared on").concat();
    ensure!(
        !all_clears.contains("refused"),
        "this is no good news: {all_clears}"
    );
    require(&all_clears, &["The intake log works again."])
}

/// `init --dual` runs again on the replacement of a lost host.
fn second_init(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.run("backup now")?;
    site.node.lose()?;
    let host = Node::new(
        &site.node.binary,
        site.node.dir.with_file_name("b"),
        site.node.variables.clone(),
    )?;
    let init = format!(
        "init --provider github --dual s3://primary/hooks --node-id host-b --region us-east-1 --endpoint http://{}",
        site.bucket()?.address
    );
    let printed = type_in(&host, &format!("ankusa {init}; true"), "n")?;
    require(&printed, &["host-a", "--from", "[y/N]"])?;
    ensure!(
        !fs::exists(host.file())?,
        "the declined command has written its file"
    );
    // A script is not asked.
    host.run(&init).map(drop)
}
