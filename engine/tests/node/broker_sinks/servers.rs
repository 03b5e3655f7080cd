//! Server processes, certificates, and the third-party clients of `drills/servers/queues/install`.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Child;

use ankusa_harness::{poll, process};

use super::*;

pub(super) const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/queues");
pub(super) const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/broker_sinks");

/// A process that ends when this is dropped.
pub(crate) struct Daemon {
    child: Child,
    log: tempfile::NamedTempFile,
}

impl Daemon {
    pub(crate) fn spawn(command: &mut Command) -> Daemon {
        let log = tempfile::NamedTempFile::new().unwrap();
        process::log_to(command, log.path()).unwrap();
        process::end_with_parent(command, libc::SIGTERM);
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Daemon { child, log }
    }

    pub(crate) fn listening(command: &mut Command, address: SocketAddr) -> Daemon {
        let mut daemon = Daemon::spawn(command);
        let connected = poll(WAIT_TIMEOUT * 3, || {
            assert!(
                daemon.child.try_wait().unwrap().is_none(),
                "{command:?} has exited"
            );
            TcpStream::connect(address).ok()
        });
        assert!(connected.is_some(), "{command:?} does not listen");
        daemon
    }

    pub(crate) fn until_logged(&self, text: &str) {
        let is_logged = || {
            std::fs::read_to_string(self.log.path())
                .unwrap()
                .contains(text)
        };
        assert!(
            poll(WAIT_TIMEOUT, || is_logged().then_some(())).is_some(),
            "no {text:?}"
        );
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", process::log_tail(self.log.path(), 30));
        }
        let _ = process::stop(&mut self.child, WAIT_TIMEOUT);
    }
}

/// Runs a function of `clients.py`.
pub(crate) fn client(function: &str, arguments: Value) -> Value {
    let mut command = Command::new("timeout");
    command.args([
        "150",
        &format!("{TOOLS}/python/bin/python"),
        &format!("{HERE}/clients.py"),
    ]);
    command
        .args([function, &arguments.to_string()])
        .env("AWS_EC2_METADATA_DISABLED", "true");
    serde_json::from_str(&output(command.env("no_proxy", "127.0.0.1"))).unwrap()
}

pub(super) fn list(value: Value) -> Vec<Value> {
    serde_json::from_value(value).unwrap()
}

/// Writes the CAs `ca` and `other`, and `peer`, which `ca` has signed, each as `.crt` and `.key`.
pub(crate) fn certificates(dir: &Path) {
    let ca = "-addext keyUsage=keyCertSign";
    let signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for (name, more) in [("ca", ca), ("other", ca), ("peer", signed)] {
        certificate(dir, name, &format!("-subj /CN={name} {more}"));
    }
}

/// Writes `NAME.crt` and `NAME.key` with `openssl req -x509`, by default as a self-signed CA.
/// Returns the path without the extension.
pub(super) fn certificate(dir: &Path, name: &str, more: &str) -> String {
    let args = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.crt {more}"
    );
    output(
        Command::new("openssl")
            .args(args.split_whitespace())
            .current_dir(dir),
    );
    dir.join(name).display().to_string()
}

/// The result and detail of `doctor` for the first sink of each source.
pub(super) fn doctor<const N: usize>(node: &Node, expected: [(&str, &str, &str); N]) {
    let report: Value =
        serde_json::from_slice(&crate::commands::run(node, "doctor --json").stdout).unwrap();
    for (source, result, detail) in expected {
        let mut checks = report["checks"].as_array().unwrap().iter();
        let check = checks
            .find(|check| check["name"] == format!("sink {source}/out0"))
            .unwrap();
        assert!(
            check["result"] == result && check["detail"].to_string().contains(detail),
            "{check}"
        );
    }
}
