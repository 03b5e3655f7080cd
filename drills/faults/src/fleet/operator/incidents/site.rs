//! A provider, a node and a handler, and the comparison of the daily check with their ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ankusa_harness::http::{Connection, Message, Server};
use ankusa_harness::store_proxy::{Action, StoreProxy};
use anyhow::{Context, Result, ensure};

use super::node::Node;
use super::provider::{Provider, SECRET};
use crate::fleet::operator::OperatorOptions;
use crate::fleet::servers::minio::{self, Minio};
use crate::fleet::{Wal, until};

/// The events in each phase of an incident.
pub(super) const PHASE_EVENTS: u64 = 30;

pub(super) struct Handler {
    /// The status of its responses. It processes an event only with 200.
    pub(super) status: u16,
    pub(super) delay: Duration,
    pub(super) processed: BTreeSet<u64>,
}

pub(super) struct Site {
    pub(super) node: Node,
    pub(super) provider: Provider,
    pub(super) handler_url: String,
    /// Further options of the daily check.
    pub(super) check_options: &'static str,
    /// A wrong verdict does not end a row, so that its other phases are judged too.
    pub(super) faults: Vec<String>,
    handler: Arc<Mutex<Handler>>,
    server: Server,
    bucket: Option<(StoreProxy, Minio)>,
    dir: PathBuf,
    checks: u32,
    /// How often the check has exited with each code.
    exit_codes: BTreeMap<i32, u32>,
}

fn lock(handler: &Mutex<Handler>) -> MutexGuard<'_, Handler> {
    handler.lock().unwrap_or_else(PoisonError::into_inner)
}

fn handle(handler: &Mutex<Handler>, request: &Message) -> u16 {
    let delay = lock(handler).delay;
    std::thread::sleep(delay);
    let mut handler = lock(handler);
    if handler.status == 200 {
        let event = request.header("x-github-delivery");
        handler
            .processed
            .extend(event.and_then(|text| text.parse::<u64>().ok()));
    }
    handler.status
}

impl Site {
    pub(super) fn new(options: &OperatorOptions, dir: &Path, wal: Wal) -> Result<Site> {
        let handler = Arc::new(Mutex::new(Handler {
            status: 200,
            delay: Duration::from_millis(300),
            processed: BTreeSet::new(),
        }));
        let shared = Arc::clone(&handler);
        let server = Server::start(Connection::KeepAlive, move |request| {
            handle(&shared, &request)
        })?;
        let variables = [
            ("GITHUB_SECRET", SECRET),
            ("AWS_ACCESS_KEY_ID", minio::USER),
            ("AWS_SECRET_ACCESS_KEY", minio::PASSWORD),
        ];
        let variables = variables.map(|(name, value)| (name, value.into()));
        let node = Node::new(&options.binary, dir.join("a"), variables.into())?;
        let mut site = Site {
            provider: Provider::new(node.ingest),
            node,
            handler_url: format!("http://{}/hooks", server.address()),
            check_options: "",
            faults: Vec::new(),
            handler,
            server,
            bucket: None,
            dir: dir.into(),
            checks: options.checks.get(),
            exit_codes: BTreeMap::new(),
        };
        if wal == Wal::Dual {
            let minio = Minio::start(dir)?;
            site.bucket = Some((StoreProxy::start(minio.server.address)?, minio));
        }
        site.init("")?;
        Ok(site)
    }

    /// Writes the node's files anew, with further options of `init`.
    pub(super) fn init(&self, options: &str) -> Result<()> {
        fs::remove_dir_all(&self.node.dir)?;
        fs::create_dir(&self.node.dir)?;
        let mut arguments = format!(
            "init --config ankusa.yml --source code {} {options}",
            self.source_options()
        );
        if let Some((proxy, _)) = &self.bucket {
            arguments += &format!(
                " --dual s3://primary/hooks --node-id host-a --region us-east-1 --endpoint http://{}",
                proxy.address
            );
        }
        self.node.run(&arguments).map(drop)
    }

    /// The options of `init` and `source add` for the provider and the handler.
    pub(super) fn source_options(&self) -> String {
        format!(
            "--provider github --to {} --sign-as provider",
            self.handler_url
        )
    }

    /// Makes the node's file that of a fleet, and returns a second host with a copy of it.
    pub(super) fn second_host(&self) -> Result<Node> {
        self.node.edit(
            "\nsources:",
            "\nfleet: { shared: true, heartbeat_ms: 2s }\nsources:",
        )?;
        let other = Node::new(
            &self.node.binary,
            self.dir.join("b"),
            self.node.variables.clone(),
        )?;
        fs::write(
            other.file(),
            fs::read_to_string(self.node.file())?.replace("host-a", "host-b"),
        )?;
        Ok(other)
    }

    pub(super) fn handler(&self) -> MutexGuard<'_, Handler> {
        lock(&self.handler)
    }

    pub(super) fn bucket(&self) -> Result<&StoreProxy> {
        Ok(&self.bucket.as_ref().context("the row has no bucket")?.0)
    }

    pub(super) fn minio(&mut self) -> Result<&mut Minio> {
        Ok(&mut self.bucket.as_mut().context("the row has no bucket")?.1)
    }

    pub(super) fn cut_bucket(&self) -> Result<()> {
        self.bucket()?
            .set_rule(|_, _| Action::Refuse(503, "ServiceUnavailable"));
        self.node.problem("intake_unavailable").map(drop)
    }

    pub(super) fn repair_bucket(&mut self) -> Result<()> {
        self.bucket()?.set_rule(|_, _| Action::Forward);
        self.node.until_ready()
    }

    /// Starts the node and the traffic.
    pub(super) fn start(&mut self) -> Result<()> {
        self.node.start()?;
        self.provider.state().is_sending = true;
        self.until_arriving()
    }

    /// Waits until the handler has processed a new event.
    pub(super) fn until_arriving(&self) -> Result<()> {
        let last = self.provider.state().sent.last().copied();
        until("a new event at the handler", || {
            Ok(self.handler().processed.last().copied() > last)
        })
    }

    /// Waits until the handler has processed every event so far.
    pub(super) fn until_complete(&self) -> Result<()> {
        let sent = self.provider.state().sent.clone();
        until("every event", || {
            Ok(sent.is_subset(&self.handler().processed))
        })
    }

    /// Requires that the daily check passes.
    pub(super) fn must_pass(&mut self, phase: &str) -> Result<()> {
        self.check(phase, None)
    }

    /// Requires that events are missing, and that the daily check fails and prints `cause`.
    pub(super) fn must_fail(&mut self, phase: &str, cause: &str) -> Result<()> {
        self.check(phase, Some(cause))
    }

    /// The same after a repair, and again after a restart.
    pub(super) fn must_still_fail(&mut self, cause: &str) -> Result<()> {
        self.until_arriving()?;
        self.must_fail("after the repair", cause)?;
        self.node.restart()?;
        self.must_fail("after a restart", cause)
    }

    pub(super) fn must_still_pass(&mut self) -> Result<()> {
        self.must_pass("afterwards")?;
        self.node.restart()?;
        self.must_pass("after a restart")
    }

    fn check(&mut self, phase: &str, cause: Option<&str>) -> Result<()> {
        self.provider.await_events(PHASE_EVENTS)?;
        // Running deliveries could fail the check by themselves, and so hide a wrong verdict.
        let delay = self.handler().delay;
        if cause.is_some() {
            self.handler().delay = Duration::ZERO;
            self.provider.await_events(5)?;
        }
        let mut wrong = BTreeMap::<String, u32>::new();
        for _ in 0..self.checks {
            let sent = self.provider.state().sent.clone();
            let done = self
                .node
                .command(&format!("report --check --strict {}", self.check_options))
                .output()?;
            let is_complete = sent.is_subset(&self.handler().processed);
            let text = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
            let code = done.status.code().unwrap_or(-1);
            *self.exit_codes.entry(code).or_default() += 1;
            ensure!(
                [0, 1, 75].contains(&code),
                "the check exits with {code}: {text}"
            );
            ensure!(
                cause.is_none() || !is_complete,
                "{phase}, the incident has cost no event"
            );
            let fault = match cause {
                _ if code == 0 && !is_complete => "passes although events are missing".into(),
                None if code != 0 => format!("gives a false alarm with exit code {code}"),
                Some(cause) if !text.contains(cause) => format!("does not say {cause:?}"),
                _ => continue,
            };
            fs::write(self.dir.join(format!("check {phase}.txt")), text)?;
            *wrong.entry(fault).or_default() += 1;
        }
        for (fault, count) in wrong {
            self.faults.push(format!(
                "{phase}, the check {fault}: {count} of {} times",
                self.checks
            ));
        }
        self.handler().delay = delay;
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        let sent = self.provider.state().sent.len();
        let processed = self.handler().processed.len();
        format!(
            "sent={sent} processed={processed} exit_codes={:?}",
            self.exit_codes
        )
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.provider.state().is_sending = false;
        self.server.stop();
    }
}
