//! The incidents in which an operator does what the node says. Afterwards the cause is gone, every event has arrived,
//! no decision has run twice, no setting is lost, and the chat has at most two alerts.

use std::fs;
use std::io::Write;
use std::time::{Duration, SystemTime};

use ankusa_harness::http::{self, Message};
use ankusa_harness::store_proxy::Action;
use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;

use super::Row;
use super::node::Node;
use super::on_call::{Chat, Recorder, follow, next_step, type_in, until_gone};
use super::provider::SECRET;
use super::site::{PHASE_EVENTS, Site};
use crate::fleet::{TIMEOUT, until};

pub(super) const ROWS: &[Row] = &[
    Row::disk("late-decisions", late_decisions),
    Row::dual("recovered-decisions", recovered_decisions),
    Row::disk("handler-down", |site| {
        broken_handler(site, 503, "sink_failing")
    }),
    Row::disk("handler-rejects", |site| {
        broken_handler(site, 400, "sink_rejecting")
    }),
    Row::disk("advised-release", advised_release),
    Row::disk("busy-sink-removed", busy_sink_removed),
    Row::dual("bucket-outage", bucket_outage),
    Row::dual("waiting-spare", waiting_spare),
    Row::dual("late-pull", late_pull),
    Row::dual("lost-peer", lost_peer),
];

const COMMANDS: usize = 4;

fn finish(site: &mut Site, chat: &Chat, cause: &str) -> Result<()> {
    until_gone(&site.node, cause)?;
    site.until_complete()?;
    chat.judge(&site.node)
}

/// Adds the Slack source `bot`.
fn add_bot(site: &mut Site, respond: fn(&str) -> u16) -> Result<Recorder> {
    let bot = Recorder::start(respond)?;
    site.node.variables.insert("SLACK_SECRET", SECRET.into());
    site.node.run(&format!(
        "source add bot --provider slack --sign-as provider --to {}",
        bot.url()
    ))?;
    Ok(bot)
}

/// Sends one event, and then [`COMMANDS`] slash commands.
fn send_to_bot(node: &Node) -> Result<()> {
    let event = (
        "json",
        r#"{"type":"event_callback","event_id":"Ev1","event":{"type":"app_mention"}}"#,
    );
    let command = ("x-www-form-urlencoded", "command=%2Fdeploy");
    for (format, body) in [event].into_iter().chain([command; COMMANDS]) {
        let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
        let signature = hex::encode(hmac::sign(&key, format!("v0:{now}:{body}").as_bytes()));
        let mut stream = http::connect(node.ingest, TIMEOUT)?;
        write!(
            stream,
            "POST /webhooks/bot HTTP/1.1\r\nhost: node\r\ncontent-type: application/{format}\r\nx-slack-request-timestamp: {now}\r\n\
             x-slack-signature: v0={signature}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?;
        Message::read(&mut stream)?;
    }
    Ok(())
}

/// Runs the resend of the manual, which must repeat the event and no command.
fn resend_to_bot(node: &Node, bot: &Recorder) -> Result<()> {
    let mut page = ankusa_harness::manual::page("docs/operate/routine.md").lines();
    let resend = page
        .find(|line| line.contains("hook resend"))
        .context("the page has no resend")?;
    let events = bot.containing("app_mention").len();
    type_in(
        node,
        &resend.trim_start_matches("$ ").replace("payments", "bot"),
        "y",
    )?;
    until("the resent event", || {
        Ok(bot.containing("app_mention").len() > events)
    })
}

fn clear_decisions(site: &mut Site, chat: &Chat, bot: &Recorder, sent: usize) -> Result<()> {
    chat.await_alert("Dead letters")?;
    follow(&site.node, &next_step(&site.node, "dead_letters")?)?;
    finish(site, chat, "dead_letters")?;
    let runs = bot.containing("deploy").len();
    ensure!(runs == sent, "{sent} commands have run {runs} times");
    Ok(())
}

/// The handler runs each command, but answers after Slack has given up.
fn late_decisions(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    let bot = add_bot(site, |body| {
        if body.contains("deploy") {
            std::thread::sleep(Duration::from_millis(3500));
        }
        200
    })?;
    site.start()?;
    send_to_bot(&site.node)?;
    clear_decisions(site, &chat, &bot, COMMANDS)
}

/// The commands were answered, but the replacement of the host cannot know that.
fn recovered_decisions(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    let bot = add_bot(site, |_| 200)?;
    site.start()?;
    send_to_bot(&site.node)?;
    resend_to_bot(&site.node, &bot)?;
    until("the end of the resend", || {
        Ok(site
            .node
            .run("replay list --json")?
            .contains(r#""state": "done""#))
    })?;
    site.node.run("backup now")?;
    // The end of the resend can start one more backup, which must not record that the next commands were answered.
    site.bucket()?.set_rule(|request, _| {
        match request.head.starts_with("PUT") && request.head.contains("/manifests/") {
            true => Action::Lose,
            false => Action::Forward,
        }
    });
    send_to_bot(&site.node)?;
    site.provider.state().is_sending = false;
    site.provider.await_events(0)?;
    site.node.lose()?;
    site.bucket()?.set_rule(|_, _| Action::Forward);
    site.start()?;
    clear_decisions(site, &chat, &bot, 2 * COMMANDS)
}

/// Two sources have one handler, which breaks soon after a restart of the node.
fn broken_handler(site: &mut Site, status: u16, code: &str) -> Result<()> {
    let chat = Chat::connect(site)?;
    site.node
        .run(&format!("source add other {}", site.source_options()))?;
    site.start()?;
    site.node.restart()?;
    site.until_arriving()?;
    site.handler().status = status;
    site.provider.await_events(PHASE_EVENTS)?;
    site.provider.state().endpoint.path = "/webhooks/other";
    chat.await_alert("Sink ")?;
    let step = next_step(&site.node, code)?;
    ensure!(
        !step.contains("`events`"),
        "this would discard events: {step}"
    );
    site.handler().status = 200;
    follow(&site.node, &step)?;
    finish(site, &chat, code)
}

/// The provider has a new secret, and its hooks are quarantined.
fn advised_release(site: &mut Site) -> Result<()> {
    const NEW: &str = "a-secret-that-only-the-provider-has";
    let chat = Chat::connect(site)?;
    site.node.set_in_source("on_verify_failure: quarantine")?;
    site.start()?;
    site.provider.state().endpoint.secrets = [NEW; 2];
    chat.await_alert("quarantine release")?;
    let step = next_step(&site.node, "source_quarantining")?;
    site.node.rotate_secret(NEW, "")?;
    follow(&site.node, &step)?;
    finish(site, &chat, "quarantined")
}

/// A healthy sink always has about ten running deliveries.
fn busy_sink_removed(site: &mut Site) -> Result<()> {
    site.handler().delay = Duration::from_secs(1);
    site.node.run(&format!(
        "source add-sink code --sink second --to {}",
        site.handler_url
    ))?;
    site.start()?;
    site.provider.await_events(2 * PHASE_EVENTS)?;
    site.node.run("source remove-sink code --sink second")?;
    site.provider.await_events(2 * PHASE_EVENTS)?;
    site.must_pass("after the removal")
}

/// The intake log, the archive and a backup all fail.
fn bucket_outage(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    site.start()?;
    site.node.run("backup now")?;
    site.cut_bucket()?;
    ensure!(
        site.node.run("backup now").is_err(),
        "a backup succeeds without the bucket"
    );
    chat.await_alert("Do not restart")?;
    for code in ["backup_failed", "archive_failing"] {
        until(code, || Ok(!chat.unfiltered.containing(code).is_empty()))?;
    }
    let screen = String::from_utf8(site.node.command("status").output()?.stdout)?;
    ensure!(
        screen.contains("\n    error: Writes to the archive"),
        "this is not below its cause: {screen}"
    );
    let step = next_step(&site.node, "intake_unavailable")?;
    site.repair_bucket()?;
    finish(site, &chat, "intake_unavailable")?;
    follow(&site.node, &step).map(drop)
}

/// A trial replacement is left waiting, and then the bucket fails only writes.
fn waiting_spare(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.run("backup now")?;
    let mut spare = Node::new(
        &site.node.binary,
        site.node.dir.with_file_name("b"),
        site.node.variables.clone(),
    )?;
    fs::copy(site.node.file(), spare.file())?;
    spare.spawn()?;
    next_step(&site.node, "replacement_waiting")?;
    site.bucket()?
        .set_rule(|request, _| match request.head.starts_with("PUT") {
            true => Action::Refuse(503, "ServiceUnavailable"),
            false => Action::Forward,
        });
    site.provider.await_events(10 * PHASE_EVENTS)?;
    site.repair_bucket()?;
    site.provider.await_events(7 * PHASE_EVENTS)?;
    ensure!(
        !spare.dir.join("volume/data/store.json").exists(),
        "the spare has taken the ID"
    );
    drop(spare);
    until_gone(&site.node, "replacement_waiting")?;
    site.node.restart()?;
    site.until_arriving()?;
    site.until_complete()
}

/// Starts two hosts with the files of `config share` and `init --join`, which need systemd. Returns the second.
fn start_joined(site: &mut Site) -> Result<Node> {
    let first = &mut site.node;
    let signed = rcgen::generate_simple_self_signed(["fleet.ankusa.invalid".to_owned()])?;
    let pem = first.dir.join("ankusa.fleet-certificate");
    fs::write(
        &pem,
        signed.cert.pem() + &signed.signing_key.serialize_pem(),
    )?;
    let settings = format!(
        "\n  configuration: true\nfleet: {{ shared: true, heartbeat_ms: 2s }}\ndedupe: {{ scope: node }}\n\
         admin: {{ tls: {{ cert: {pem:?}, key: {pem:?}, ca: {pem:?}, server_name: fleet.ankusa.invalid }} }}\narchive:"
    );
    first.edit("\narchive:", &settings)?;
    let mut second = Node::new(
        &first.binary,
        first.dir.with_file_name("b"),
        first.variables.clone(),
    )?;
    for entry in fs::read_dir(&first.dir)? {
        let entry = entry?;
        let text = fs::read_to_string(entry.path())?
            .replace(&*first.dir.to_string_lossy(), &second.dir.to_string_lossy());
        fs::write(second.dir.join(entry.file_name()), text)?;
    }
    second.ingest = ([127, 0, 0, 2], first.ingest.port()).into();
    second.variables.extend(
        ["ANKUSA_HTTP_PORT", "ANKUSA_ADMIN_PORT"].map(|name| (name, first.variables[name].clone())),
    );
    second
        .variables
        .extend(["ANKUSA_HTTP_IP", "ANKUSA_ADMIN_IP"].map(|name| (name, "127.0.0.2".into())));
    second
        .variables
        .extend(["ANKUSA_NODE_NAME", "ANKUSA_INTAKE_NODE_ID"].map(|name| (name, "host-b".into())));
    for node in [first, &mut second] {
        node.spawn()?;
        until("a ready node", || {
            Ok(node.run("status --only ready").is_ok())
        })?;
        node.run("config push")?;
    }
    site.provider.state().is_sending = true;
    site.until_arriving()?;
    Ok(second)
}

/// A source is added on each of two hosts, without a pull in between.
fn late_pull(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    let second = start_joined(site)?;
    site.node
        .run(&format!("source add one {}", site.source_options()))?;
    chat.await_alert("config pull")?;
    let add = format!("source add two {}", site.source_options());
    second.run(&add)?;
    let edited = fs::read(second.file())?;
    for declined in [
        "ankusa config pull",
        "ankusa source set-url two --to http://127.0.0.1:1/",
    ] {
        ensure!(
            type_in(&second, declined, "n").is_err() && fs::read(second.file())? == edited,
            "`{declined}` does not ask"
        );
    }
    let printed = follow(&second, &next_step(&second, "configuration_outdated")?)?;
    ensure!(
        printed.contains("removes sources.two, an edit of this host"),
        "the pull does not name the edit: {printed}"
    );
    let copy = fs::read_dir(second.dir.join("before-pull"))?
        .next()
        .context("the pull keeps no copy")??
        .path();
    ensure!(
        fs::read(copy.join("ankusa.yml"))? == edited && copy.join("two.secret").exists(),
        "the copy is incomplete"
    );
    until_gone(&second, "configuration_outdated")?;

    let advice = second.run(&add)?;
    follow(&site.node, &advice)?;
    for name in ["one", "two"] {
        site.node.run(&format!("source show {name}"))?;
    }
    finish(site, &chat, "peer_sources_differ")
}

/// One of two hosts is lost with waiting hooks.
fn lost_peer(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    let mut second = start_joined(site)?;
    site.node.run("sink pause --source code --sink app")?;
    site.provider.state().endpoint.address = second.ingest;
    site.provider.await_events(PHASE_EVENTS)?;
    site.provider.state().endpoint.address = site.node.ingest;
    site.provider.await_events(1)?;
    second.lose()?;
    // The command reports that one node has not answered.
    site.node
        .command("sink resume --source code --sink app")
        .output()?;
    chat.await_alert("has been silent")?;
    follow(&site.node, &next_step(&site.node, "peer_silent")?)?;
    site.until_complete()?;
    until_gone(&site.node, "peer_rescue_running")?;
    follow(
        &site.node,
        &next_step(&site.node, "peer_missing")?.replace("If it is not needed", ""),
    )?;
    finish(site, &chat, "peer_missing")
}
