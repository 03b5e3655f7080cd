//! An operator who reads the chat, and runs the printed commands word for word at a terminal.

use std::fs;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ankusa_harness::http::{Connection, Server};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::node::Node;
use super::site::Site;
use crate::fleet::host::output;
use crate::fleet::until;

/// `lifecycle.problem_delay_ms`, a third of its default.
const DELAY: Duration = Duration::from_secs(10);
const ALERTS_MAX: usize = 2;

/// A server that records the bodies of its requests.
pub(super) struct Recorder {
    server: Server,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    /// `respond` returns the status for a body.
    pub(super) fn start(respond: fn(&str) -> u16) -> Result<Recorder> {
        let bodies = Arc::<Mutex<Vec<String>>>::default();
        let shared = Arc::clone(&bodies);
        let server = Server::start(Connection::KeepAlive, move |request| {
            let body = String::from_utf8_lossy(&request.body);
            shared
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(body.to_string());
            respond(&body)
        })?;
        Ok(Recorder { server, bodies })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.server.address())
    }

    pub(super) fn containing(&self, text: &str) -> Vec<String> {
        let bodies = self.bodies.lock().unwrap_or_else(PoisonError::into_inner);
        bodies
            .iter()
            .filter(|body| body.contains(text))
            .cloned()
            .collect()
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.server.stop();
    }
}

/// The sink that `init --notify` writes, and one without its filter.
pub(super) struct Chat {
    pub(super) filtered: Recorder,
    pub(super) unfiltered: Recorder,
}

impl Chat {
    pub(super) fn connect(site: &Site) -> Result<Chat> {
        let filtered = Recorder::start(|_| 200)?;
        let unfiltered = Recorder::start(|_| 200)?;
        site.init(&format!("--notify {}", filtered.url()))?;
        let settings = format!(
            "\n  problem_delay_ms: {DELAY:?}\n  sinks:\n    - {{ type: http, url: '{}', allow_unsigned: true, events: [io.ankusa.problem.raised] }}",
            unfiltered.url()
        );
        site.node.edit("\n  sinks:", &settings)?;
        Ok(Chat {
            filtered,
            unfiltered,
        })
    }

    /// Waits for an alert with this text, and then for those that the incident may add.
    pub(super) fn await_alert(&self, text: &str) -> Result<()> {
        until(text, || Ok(!self.filtered.containing(text).is_empty()))?;
        std::thread::sleep(DELAY);
        Ok(())
    }

    /// After the repair: the incident has sent few alerts, and an all-clear for each problem that has ended.
    pub(super) fn judge(&self, node: &Node) -> Result<()> {
        std::thread::sleep(2 * DELAY);
        let alerts = || self.filtered.containing("Next step");
        until("the all-clears", || {
            let mut open = problems(node)?;
            // It has sent no alert.
            open.retain(|problem| problem["code"] != "hooks_gap");
            Ok(self.filtered.containing("cleared on").len() + open.len() >= alerts().len())
        })?;
        let alerts = alerts();
        println!(
            "operator: alerts={} without_filter={}",
            alerts.len(),
            self.unfiltered.containing("").len()
        );
        ensure!(
            alerts.len() <= ALERTS_MAX,
            "one incident has sent these alerts: {alerts:#?}"
        );
        Ok(())
    }
}

/// Unlike [`Node::status`], this also reaches an admin port with TLS.
fn problems(node: &Node) -> Result<Vec<Value>> {
    let status: Value =
        serde_json::from_slice(&node.command("status --node --json").output()?.stdout)?;
    status["problems"]
        .as_array()
        .cloned()
        .context("the status has no problems")
}

/// Waits for a problem, and returns its next step.
pub(super) fn next_step(node: &Node, code: &str) -> Result<String> {
    let mut found = None;
    until(code, || {
        found = problems(node)?
            .into_iter()
            .find(|problem| problem["code"] == code);
        Ok(found.is_some())
    })?;
    let found = found.unwrap_or_default();
    let steps = found["advice"]["steps"]
        .as_array()
        .context("the problem has no steps")?;
    for text in steps.iter().filter_map(|step| step["text"].as_str()) {
        ensure!(
            !text.contains("`ankusa "),
            "this command lacks its own line: {text}"
        );
    }
    Ok(found["next_step"].as_str().unwrap_or_default().into())
}

pub(super) fn until_gone(node: &Node, code: &str) -> Result<()> {
    until(&format!("the end of {code}"), || {
        Ok(problems(node)?
            .iter()
            .all(|problem| problem["code"] != code))
    })
}

/// Runs a command line at a terminal, and gives `answer` to its question. The node's user needs no `sudo`.
pub(super) fn type_in(node: &Node, line: &str, answer: &str) -> Result<String> {
    let answers = node.dir.join("answer");
    fs::write(&answers, format!("{answer}\n"))?;
    let script = format!(
        "ankusa() {{ \"$BINARY\" \"$@\"; }}; {}",
        line.trim_start_matches("sudo ")
    );
    let mut command = Command::new("script");
    command
        .args(["--quiet", "--return", "--command", &script, "/dev/null"])
        .current_dir(&node.dir);
    command
        .envs(&node.variables)
        .env("BINARY", &node.binary)
        .env("SHELL", "/bin/sh");
    output(command.stdin(fs::File::open(answers)?))
}

/// Runs the commands of a next step, apart from those for other cases, and those that they print. Returns their output.
pub(super) fn follow(node: &Node, step: &str) -> Result<String> {
    let is_command = |text: &&str| text.trim_start_matches("sudo ").starts_with("ankusa ");
    let sentences = step
        .split(". ")
        .filter(|text| !text.starts_with("If ") && !text.starts_with("Only if "));
    let mut printed = String::new();
    for command in sentences
        .flat_map(|text| text.split('`'))
        .filter(is_command)
    {
        let text = type_in(node, command, "y")?;
        for further in text.lines().map(str::trim).filter(is_command) {
            printed += &type_in(node, further, "y")?;
        }
        printed += &text;
    }
    ensure!(!printed.is_empty(), "this names no command: {step}");
    Ok(printed)
}
