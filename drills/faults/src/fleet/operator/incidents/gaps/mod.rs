//! The incidents that leave a gap. `status` must name each, and the printed steps must make the daily check pass.

mod absences;
mod calendar;
mod days;
mod record;
mod requests;

use std::io::Write;
use std::net::Shutdown;

use ankusa_harness::http::{self, Message};
use anyhow::{Context, Result, ensure};

use super::Row;
use super::node::Node;
use super::on_call::type_in;
use super::provider::SECRET;
use crate::fleet::TIMEOUT;

pub(super) const ROWS: &[Row] = &[
    Row::disk("month", days::month),
    Row::disk("broken-connections", days::broken_connections),
    Row::disk("days-of-refusals", days::days_of_refusals),
    Row::disk("distant-incidents", days::distant_incidents),
    Row::disk("slow-restart", days::slow_restart),
    Row::disk("misdirected", requests::misdirected),
    Row::disk("invalid-requests", requests::invalid),
    Row::disk("omitted-credential", requests::omitted_credential),
    Row::disk("repaired-signature", requests::repaired_signature),
    Row::dual("full-record", requests::full_record),
    Row::disk("interrupted-silence", record::interrupted_silence),
    Row::dual("settled-on-one-node", record::settled_on_one_node),
    Row::disk("settled-ahead", record::settled_ahead),
    Row::disk("aged-record", record::aged_record),
    Row::disk("cancelled-and-purged", record::cancelled_and_purged),
    Row::disk("basic-challenge", requests::basic_challenge),
    Row::disk("moved-sender", requests::moved_sender),
    Row::disk("many-tokens", requests::many_tokens),
    Row::disk("mistyped-path", requests::mistyped_path),
    Row::disk("late-notification", requests::late_notification),
    Row::disk("monitored-restart", absences::monitored_restart),
    Row::dual("lone-drain", absences::lone_drain),
    Row::dual("rolling-restart", absences::rolling_restart),
    Row::dual("unready-unasked", absences::unready_unasked),
    Row::dual("moved-address", absences::moved_address),
    Row::dual("settled-then-lost", absences::settled_then_lost),
];

/// The exit code and the output of the daily check.
fn run_check(node: &Node, options: &str) -> Result<(i32, String)> {
    let done = node
        .command(&format!("report --check --strict {options}"))
        .output()?;
    let text = String::from_utf8([done.stdout, done.stderr].concat())?;
    Ok((done.status.code().unwrap_or(-1), text))
}

fn check(node: &Node, options: &str, expected: i32) -> Result<String> {
    let (code, text) = run_check(node, options)?;
    ensure!(
        code == expected,
        "the check {options} exits with {code}, not {expected}: {text}"
    );
    Ok(text)
}

/// The problems of all nodes, as JSON.
fn problems(node: &Node) -> Result<String> {
    let status: serde_json::Value =
        serde_json::from_slice(&node.command("status --json").output()?.stdout)?;
    Ok(status["problems"].to_string())
}

/// Requires that the check fails and that `status` says `cause`. Then runs the report's commands, which must end both.
fn settle(node: &Node, cause: &str) -> Result<()> {
    let (code, report) = run_check(node, "")?;
    ensure!(code != 0, "the check passes: {report}");
    let before = problems(node)?;
    ensure!(
        before.contains(cause),
        "the status does not say {cause:?}: {before}"
    );
    for command in report
        .lines()
        .map(str::trim)
        .filter(|text| text.starts_with("ankusa report --settle"))
    {
        type_in(node, command, "y")?;
    }
    let report = check(node, "", 0)?;
    ensure!(
        report.contains("Settled: "),
        "the gap is no longer listed: {report}"
    );
    let after = problems(node)?;
    ensure!(
        !after.contains(cause) && !after.contains("hooks_gap"),
        "the status still warns: {after}"
    );
    Ok(())
}

/// Adds a source with the drill's secret to the file.
fn add_source(node: &Node, name: &str, settings: &str) -> Result<()> {
    let settings = settings.replace("SECRET", SECRET);
    node.edit(
        "\nsources:",
        &format!("\nsources:\n  {name}: {{ {settings}, sinks: [{{ type: log }}] }}"),
    )
}

/// `line` has the method and the path.
fn request(line: &str, headers: &str, body: &str) -> String {
    format!(
        "{line} HTTP/1.1\r\nhost: node\r\ncontent-type: application/json\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Sends a request, which may be incomplete, and requires this status. 200 stands for any success.
fn send(node: &Node, request: &str, expected: u16) -> Result<()> {
    let mut stream = http::connect(node.ingest, TIMEOUT)?;
    stream.write_all(request.as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let status = Message::read(&mut stream)?
        .status()
        .context("the response has no status")?;
    ensure!(
        status == expected || expected == 200 && status < 300,
        "this got {status}, not {expected}: {request:.200}"
    );
    Ok(())
}
