//! Every kind of store, mostly with the file that `init --dual` writes.

mod clouds;
mod contract;
mod directory;
mod faults;
mod gcs;
mod parallel;
mod resend;
mod restart;
mod rotation;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use ankusa_harness::azurite::Azurite;
use ankusa_harness::process;
use serde_json::{Value, json};

use super::{Node, binary, free_port};

type Variables = Vec<(&'static str, String)>;

/// A node with the added source `app`, whose sink is paused.
struct Site {
    node: Node,
    variables: Variables,
}

fn azurite() -> Azurite {
    Azurite::start(concat!(env!("CARGO_MANIFEST_DIR"), "/../target/azurite/server.js").as_ref())
        .unwrap()
}

#[track_caller]
fn assert_says(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

/// The process inherits no credentials.
fn spawn(dir: &Path, variables: &Variables, mut command: Command, line: &str, log: &str) -> Child {
    let _ = fs::remove_file(dir.join(log));
    process::log_to(&mut command, &dir.join(log)).unwrap();
    command.args(line.split(' ')).current_dir(dir);
    command
        .env_clear()
        .envs(variables.iter().cloned())
        .spawn()
        .unwrap()
}

impl Site {
    /// Runs `init`, whose output is the log until the node starts.
    fn init(store: &str, mut variables: Variables) -> Site {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let ingest = free_port();
        let admin = free_port();
        variables.extend([
            ("STRIPE_SECRET", "whsec_only-for-a-test".into()),
            ("ANKUSA_HTTP_PORT", ingest.port().to_string()),
            ("ANKUSA_ADMIN_PORT", admin.port().to_string()),
            ("ANKUSA_ARCHIVE_ROLL_MS", "100".into()),
            ("ANKUSA_NODE_CORES", "1".into()),
        ]);
        let line = format!("init --provider stripe --node-id n-1 --dual {store}");
        let child = spawn(dir.path(), &variables, binary(), &line, "log");
        let mut node = Node {
            child,
            dir,
            ingest,
            admin,
            sink: ingest,
        };
        assert!(node.child.wait().unwrap().success());
        let app = "\nsources:\n  app: { verify: none, sinks: [{ type: log, paused: true }] }";
        crate::reload::edit(&node, "\nsources:", app);
        Site { node, variables }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.node.dir.path().join(name)
    }

    fn set(&mut self, name: &'static str, value: impl ToString) {
        self.variables.push((name, value.to_string()));
    }

    /// Kills the node, and starts it without waiting.
    fn launch(&mut self, command: Command) {
        self.node.kill();
        self.node.child = spawn(
            &self.path(""),
            &self.variables,
            command,
            "serve -c ankusa.yml",
            "log",
        );
    }

    fn until_ready(&self) {
        self.node.until_ready();
    }

    fn serve(&mut self) {
        self.launch(binary());
        self.until_ready();
    }

    /// The output of a command that must exit with `code`.
    fn run(&self, command: Command, line: &str, code: i32) -> String {
        let status = spawn(&self.path(""), &self.variables, command, line, "output").wait();
        let output = fs::read_to_string(self.path("output")).unwrap();
        assert_eq!(status.unwrap().code(), Some(code), "{line}: {output}");
        output
    }

    /// Both `doctor` and the start of the node must name the cause.
    fn assert_refuses(&mut self, command: impl Fn() -> Command, cause: &str) {
        self.node.kill();
        let report = self.run(command(), "doctor --json", 1);
        assert_says(&report, cause);
        self.launch(command());
        self.node.until_logged(cause);
        assert_ne!(self.node.get("/ready").0, 200);
        let said = report + &self.node.log() + &self.status()["problems"].to_string();
        assert!(
            !said.contains("broker") && !said.contains("topic"),
            "{said}"
        );
    }

    fn status(&self) -> Value {
        self.node.get("/v1/status").1
    }

    fn post(&self) -> String {
        self.node.post("app", &json!({}))
    }

    fn until_archived(&self) {
        self.node.until("the archive", || {
            self.node.metric("ankusa_archive_hooks_total") > 0.0
        });
    }

    fn lose_host(&mut self) {
        self.node.kill();
        fs::remove_dir_all(self.path("data")).unwrap();
    }

    fn assert_has(&self, ids: &[String]) {
        assert_eq!(self.status()["store"]["hooks"], ids.len());
        for id in ids {
            assert_eq!(self.node.get(&format!("/v1/hooks/{id}")).0, 200);
        }
    }
}
