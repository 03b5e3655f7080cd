//! The incidents in which the node refuses the provider's requests.

use std::fs;
use std::time::SystemTime;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::super::on_call::Chat;
use super::super::provider::SECRET;
use super::super::site::Site;
use super::{add_source, check, problems, request, run_check, send, settle};
use crate::fleet::until;

const SIGNED: &str = "x-hub-signature-256: sha256=00\r\n";
/// The user `u` with the drill's secret.
const PASSWORD: &str = "authorization: Basic dTp0aGUtc2VjcmV0LW9mLXRoaXMtZHJpbGw=\r\n";
const CHARGEBEE: &str = "provider: chargebee, username: u, secret: SECRET";
const UNVERIFIED: &str = "failed verification";

fn repeat(site: &Site, request: &str, status: u16) -> Result<()> {
    (0..20).try_for_each(|_| send(&site.node, request, status))
}

pub(super) fn misdirected(site: &mut Site) -> Result<()> {
    add_source(&site.node, "bot", "provider: telegram, secret: SECRET")?;
    add_source(&site.node, "bills", CHARGEBEE)?;
    site.start()?;
    repeat(
        site,
        &request("POST /login", "authorization: Basic YTph\r\n", "{}"),
        404,
    )?;
    site.must_pass("with a guessed password")?;
    let token = format!("x-telegram-bot-api-secret-token: {SECRET}\r\n");
    for (line, headers, status) in [
        (
            "PUT /webhooks/tikets",
            "x-zendesk-webhook-signature: AA==\r\n",
            405,
        ),
        ("POST /bot/updates", token.as_str(), 404),
        ("POST /billing", PASSWORD, 404),
    ] {
        repeat(site, &request(line, headers, "{}"), status)?;
        settle(&site.node, "unknown_source")?;
    }
    site.must_still_pass()
}

pub(super) fn invalid(site: &mut Site) -> Result<()> {
    site.start()?;
    let whole = request("POST /webhooks/code", SIGNED, "{}");
    for (request, status) in [
        (whole.replace("POST", "PUT"), 405),
        (whole.replace(SIGNED, &SIGNED.repeat(200)), 431),
        (whole.replace("{}", "{"), 400),
    ] {
        repeat(site, &request, status)?;
        site.provider.await_events(2)?;
        settle(&site.node, "invalid or incomplete")?;
    }
    until("the address and the log line", || {
        Ok(site
            .node
            .run("hook list --state refused")?
            .contains("127.0.0.1")
            && fs::read_to_string(site.node.dir.join("log"))?.contains("method_not_allowed"))
    })
}

/// The requests have no mark, but are all that the source gets.
pub(super) fn omitted_credential(site: &mut Site) -> Result<()> {
    add_source(
        &site.node,
        "own",
        "verify: { type: bearer, secret: SECRET }",
    )?;
    add_source(
        &site.node,
        "mail",
        "provider: postmark, username: u, secret: SECRET",
    )?;
    add_source(&site.node, "bills", CHARGEBEE)?;
    site.start()?;
    let token = format!("authorization: Bearer {SECRET}\r\n");
    let large = json!({ "id": "1", "event_type": "a", "content": "x".repeat(40_000) }).to_string();
    for (source, credential, body) in [
        ("own", token.as_str(), "{}"),
        ("mail", PASSWORD, "{}"),
        ("bills", PASSWORD, large.as_str()),
    ] {
        let line = format!("POST /webhooks/{source}");
        repeat(site, &request(&line, "", body), 401)?;
        // The node first waits for the answer to its challenge.
        if credential == PASSWORD {
            until("the gap", || Ok(run_check(&site.node, "")?.0 == 1))?;
        }
        check(&site.node, "", 1)?;
        ensure!(
            site.node.run("report --settle --yes").is_err(),
            "a continuing cause was settled"
        );
        send(&site.node, &request(&line, credential, body), 200)?;
        settle(&site.node, UNVERIFIED)?;
    }
    Ok(())
}

/// GitHub's hooks lose their signature. That is an error while it lasts, and leaves no advice to repair it.
pub(super) fn repaired_signature(site: &mut Site) -> Result<()> {
    site.start()?;
    site.provider.state().endpoint.secrets = [""; 2];
    until("an error", || {
        Ok(site.node.problem("verification_failing")?["severity"] == "error")
    })?;
    site.provider.state().endpoint.secrets = [SECRET; 2];
    site.provider.await_events(5)?;
    let left = problems(&site.node)?;
    ensure!(
        !left.contains("verification_failing"),
        "after the repair: {left}"
    );
    settle(&site.node, UNVERIFIED)
}

/// The record has old gaps of 2,000 sources. A backup may have no time to copy them all.
pub(super) fn full_record(site: &mut Site) -> Result<()> {
    add_source(
        &site.node,
        "small",
        "tenant: zeta, verify: none, max_body_bytes: 1",
    )?;
    site.node.start()?;
    site.node.stop()?;
    let file = site.node.dir.join("volume/data/uptime.json");
    let mut stored: Value = serde_json::from_slice(&fs::read(&file)?)?;
    let old_ms = (SystemTime::UNIX_EPOCH.elapsed()?.as_secs() - 60 * 86_400) * 1000;
    let times = (0..32).map(|hour| old_ms + hour * 3_600_000);
    let gaps = Value::from_iter(
        times.map(|at_ms| json!({ "from_ms": at_ms, "until_ms": at_ms + 1, "cause": "refused" })),
    );
    for number in 0..2000 {
        stored["gaps"]["sources"][format!("old/s{number}")] = gaps.clone();
    }
    fs::write(file, stored.to_string())?;
    site.node.start()?;
    send(&site.node, &request("POST /webhooks/small", "", "{}"), 413)?;
    let (_, text) = run_check(&site.node, "--tenant default")?;
    ensure!(
        !text.contains("too large"),
        "another tenant's gap counts: {text}"
    );
    site.node.run("backup now")?;
    site.node.lose()?;
    site.node.start()?;
    let text = check(&site.node, "--tenant zeta", 1)?;
    ensure!(
        text.contains("too large") || text.contains("are not recorded"),
        "the gap has vanished: {text}"
    );
    Ok(())
}

/// The client sends its password only after a 401.
pub(super) fn basic_challenge(site: &mut Site) -> Result<()> {
    add_source(&site.node, "bills", CHARGEBEE)?;
    site.start()?;
    let event = |number: u32, credential| {
        let body = json!({ "id": number.to_string(), "event_type": "a" }).to_string();
        request("POST /webhooks/bills", credential, &body)
    };
    for number in 0..20 {
        send(&site.node, &event(number, ""), 401)?;
        send(&site.node, &event(number, PASSWORD), 200)?;
    }
    // Longer than the node waits for the second request.
    site.provider.await_events(60)?;
    site.must_pass("after answered challenges")?;
    let found = problems(&site.node)?;
    ensure!(
        !found.contains("bills"),
        "a challenge causes a warning: {found}"
    );
    send(&site.node, &event(20, ""), 401)?;
    send(&site.node, &event(21, PASSWORD), 200)?;
    until("the gap of an unanswered challenge", || {
        Ok(run_check(&site.node, "")?.0 != 0)
    })
}

/// A sender without a body or a signature has a new address.
pub(super) fn moved_sender(site: &mut Site) -> Result<()> {
    add_source(&site.node, "ping", "verify: none, allow_from: [192.0.2.1]")?;
    site.start()?;
    for _ in 0..3 {
        send(&site.node, &request("POST /webhooks/ping", "", ""), 401)?;
    }
    site.node.problem("verification_failing").map(drop)
}

/// Among 1,000 tokens, only a real one shows that a request for a wrong path is an event.
pub(super) fn many_tokens(site: &mut Site) -> Result<()> {
    for number in 0..1000 {
        add_source(
            &site.node,
            &format!("s{number}"),
            &format!("verify: {{ type: bearer, secret: SECRET-{number} }}"),
        )?;
    }
    site.start()?;
    let with_token = |number: u32| {
        request(
            "POST /hook",
            &format!("authorization: Bearer {SECRET}-{number}\r\n"),
            "{}",
        )
    };
    repeat(site, &with_token(1000), 404)?;
    site.must_pass("with a guessed token")?;
    repeat(site, &with_token(500), 404)?;
    settle(&site.node, "unknown_source")
}

/// Too few events for a problem of their own.
pub(super) fn mistyped_path(site: &mut Site) -> Result<()> {
    site.start()?;
    for _ in 0..3 {
        send(
            &site.node,
            &request("POST /webhooks/github", SIGNED, "{}"),
            404,
        )?;
    }
    let text = check(&site.node, "", 1)?;
    let step = text
        .lines()
        .skip_while(|line| !line.contains("got 404"))
        .nth(1);
    ensure!(step.is_some_and(|step| step.contains("Correct the URL") && step.contains("/webhooks/code")), "the first step is not the repair: {text}");
    settle(&site.node, "got 404")
}

/// A second sender has an old secret for a moment, and the chat is told only of problems that last two minutes.
pub(super) fn late_notification(site: &mut Site) -> Result<()> {
    let chat = Chat::connect(site)?;
    site.node
        .edit("problem_delay_ms: 10s", "problem_delay_ms: 2m")?;
    site.start()?;
    site.provider.state().endpoint.secrets = [SECRET, "an-old-secret"];
    site.provider.await_events(24)?;
    site.provider.state().endpoint.secrets = [SECRET; 2];
    site.provider.await_events(2)?;
    site.provider.state().is_sending = false;
    std::thread::sleep(std::time::Duration::from_secs(110));
    chat.await_alert(UNVERIFIED)
}
