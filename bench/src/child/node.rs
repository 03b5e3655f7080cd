//! The node as a child process: its generated configuration, startup, metrics and shutdown.
//!
//! By default it has one shard on one core. It listens on free loopback ports, chosen just before the start.
//! Its output goes to `node.log` in its directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

pub use ankusa_harness::http::get;
use ankusa_harness::node::{self, Boot};
use ankusa_harness::{free_address, process};
use ankusa_wal::SyncMode;

use super::process::{Child, ChildError};

/// The node's sink.
#[derive(Clone, Debug)]
pub enum SinkPlan {
    /// A paused HTTP sink. Nothing is delivered.
    Paused,
    /// An HTTP sink at this address.
    Http(SocketAddr),
}

/// The intake log of a node under `wal.type: dual`.
#[derive(Clone, Debug)]
pub enum IntakePlan {
    /// The file-backed test log. Its `control` file sets its latency ([`IntakePlan::confirm_after`]).
    Memory {
        /// The log's directory.
        dir: PathBuf,
    },
    /// A Kafka topic.
    Kafka {
        /// The brokers, as `host:port,host:port`.
        brokers: String,
        /// The topic, which must exist.
        topic: String,
    },
}

impl IntakePlan {
    /// Sets the confirmation delay of the file-backed log. A running node applies it within 20 ms.
    pub fn confirm_after(&self, time: Duration) -> io::Result<()> {
        let IntakePlan::Memory { dir } = self else {
            return Ok(());
        };
        fs::create_dir_all(dir)?;
        fs::write(
            dir.join("control.new"),
            format!("latency_ms {}", time.as_millis()),
        )?;
        fs::rename(dir.join("control.new"), dir.join("control"))
    }

    fn configuration(&self, node_dir: &Path) -> String {
        let log = match self {
            IntakePlan::Memory { dir } => {
                format!("type: memory, memory: {{ dir: {} }}", dir.display())
            }
            IntakePlan::Kafka { brokers, topic } => {
                format!("type: kafka, topic: {topic}, kafka: {{ brokers: [{brokers}] }}")
            }
        };
        format!(
            "intake: {{ node_id: bench, {log} }}\n\
             backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1d, max_age_ms: 2d, signing_key: only-for-a-bench, \
             store: {{ type: local, root: {} }} }}\n",
            node_dir.join("backup").display()
        )
    }
}

/// How to start a node.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// The `ankusa` program.
    pub program: PathBuf,
    /// Directory for configuration, log and data.
    pub dir: PathBuf,
    /// The cores, one shard each.
    pub cores: Vec<usize>,
    /// `wal.sync`, or `None` to let the node choose.
    pub sync: Option<SyncMode>,
    /// Groups in flight.
    pub groups_inflight: u32,
    /// The sink of the node's source.
    pub sink: SinkPlan,
    /// Take a dedupe key from this header.
    pub key_header: Option<String>,
    /// The intake log for `dual` mode, or `None` for `disk` mode.
    pub intake: Option<IntakePlan>,
    /// Whether only the reactor threads are pinned, so that other threads may run on any CPU.
    pub is_floating: bool,
    /// Additional environment variables.
    pub env: Vec<(String, String)>,
}

/// A running node.
pub struct Node {
    child: Child,
    /// The ingest port.
    pub ingest: SocketAddr,
    /// The admin port.
    pub admin: SocketAddr,
    /// From the start of the process to the first 200 of the ingest port's `/ready`.
    pub boot: Duration,
    data: PathBuf,
}

impl NodePlan {
    /// A plan with the defaults of the benches.
    pub fn new(program: PathBuf, dir: PathBuf, core: usize) -> NodePlan {
        NodePlan {
            program,
            dir,
            cores: vec![core],
            sync: None,
            groups_inflight: 2,
            sink: SinkPlan::Paused,
            key_header: None,
            intake: None,
            is_floating: false,
            env: Vec::new(),
        }
    }

    /// The data directory of the first shard.
    pub fn shard_dir(&self) -> PathBuf {
        self.dir.join("data").join("shard-000")
    }

    /// The YAML of one source without verification.
    pub(crate) fn sources(&self) -> String {
        let (url, paused) = match self.sink {
            SinkPlan::Paused => ("http://127.0.0.1:9/in".to_owned(), true),
            SinkPlan::Http(address) => (format!("http://{address}/in"), false),
        };
        let dedupe = match &self.key_header {
            Some(name) => format!("    dedupe: {{ header: {name} }}\n"),
            None => String::new(),
        };
        format!(
            "sources:\n  demo:\n    verify: {{ type: none }}\n{dedupe}    sinks:\n      \
             - {{ name: bench, type: http, url: \"{url}\", paused: {paused}, allow_unsigned: true }}\n"
        )
    }

    fn configuration(&self, ingest: u16, admin: u16, rest: &str) -> String {
        let cores: Vec<String> = self.cores.iter().map(usize::to_string).collect();
        format!(
            "node:\n  name: bench\n  data_dir: {data}\n  cores: [{cores}]\n  shards: {shards}\n\
             log:\n  level: info\n  format: json\n\
             http:\n  ip: 127.0.0.1\n  port: {ingest}\n\
             admin:\n  ip: 127.0.0.1\n  port: {admin}\n\
             wal:\n  type: {mode}\n  groups_inflight: {inflight}\n\
             {intake}\
             egress:\n  allow_http: true\n  allow_private: true\n\
             {rest}",
            data = self.dir.join("data").display(),
            cores = cores.join(", "),
            shards = self.cores.len(),
            inflight = self.groups_inflight,
            mode = if self.intake.is_some() {
                "dual"
            } else {
                "disk"
            },
            intake = match &self.intake {
                Some(intake) => intake.configuration(&self.dir),
                None => String::new(),
            },
        )
    }

    /// Waits until the node writes no slot or checkpoint, which would disturb the next round.
    pub(crate) fn await_slots(&self, timeout: Duration) -> anyhow::Result<()> {
        let (start, mut quiet_polls) = (Instant::now(), 0);
        while quiet_polls < 5 {
            anyhow::ensure!(start.elapsed() < timeout, "timed out waiting for new slots");
            std::thread::sleep(Duration::from_millis(5));
            let shards = fs::read_dir(self.dir.join("data"))?.flatten();
            let mut files = shards
                .flat_map(|shard| fs::read_dir(shard.path()))
                .flatten()
                .flatten();
            let is_writing = files.any(|file| file.path().extension() == Some("tmp".as_ref()));
            quiet_polls = if is_writing { 0 } else { quiet_polls + 1 };
        }
        Ok(())
    }

    /// Starts the node on the existing content of its directory, and waits until it is ready.
    pub fn start(&self, timeout: Duration) -> Result<Node, ChildError> {
        self.start_with(&self.sources(), timeout)
    }

    /// Like [`NodePlan::start`], with `yaml` for `sources` and any further top-level keys.
    pub(crate) fn start_with(&self, yaml: &str, timeout: Duration) -> Result<Node, ChildError> {
        fs::create_dir_all(&self.dir).map_err(io("creating the node's directory"))?;
        let ingest = free_address().map_err(io("finding a free port"))?;
        let admin = free_address().map_err(io("finding a free port"))?;
        let config = self.configuration(ingest.port(), admin.port(), yaml);
        fs::write(self.dir.join(node::CONFIG_FILE), config)
            .map_err(io("writing the node's configuration"))?;
        self.launch(ingest, admin, timeout)
    }

    /// Starts the node on the configuration in its directory, which must make it listen on these addresses.
    pub(crate) fn launch(
        &self,
        ingest: SocketAddr,
        admin: SocketAddr,
        timeout: Duration,
    ) -> Result<Node, ChildError> {
        let log = self.dir.join("node.log");
        let mut command =
            node::serve(&self.program, &self.dir, &log).map_err(io("opening the node's log"))?;
        command.envs(self.sync.map(|mode| (node::SYNC_VARIABLE, mode.name())));
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        let begun = Instant::now();
        let core = (self.cores.len() == 1 && !self.is_floating).then(|| self.cores[0]);
        let mut child = Child::start(command, "ankusa", core)?;
        let boot = node::wait_ready(&mut child.inner, ingest, timeout, |_| false);
        let what = "ankusa".to_owned();
        match boot.map_err(io("waiting for the node"))? {
            Boot::Ready => Ok(Node {
                child,
                ingest,
                admin,
                boot: begun.elapsed(),
                data: self.dir.join("data"),
            }),
            Boot::Exited(_) => Err(ChildError::Ended {
                what,
                // A refused configuration ends with a count, after the lines that name the problems.
                output: process::log_tail(&log, 3),
            }),
            Boot::Unready(state) | Boot::TimedOut(state) => Err(ChildError::NotReady {
                what,
                after: timeout,
                state,
            }),
        }
    }
}

impl Node {
    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.pid()
    }

    /// Stops the node cleanly. Returns false if it failed or had to be killed.
    pub fn stop(mut self, patience: Duration) -> bool {
        self.child.stop(patience)
    }

    /// Kills the node with SIGKILL.
    pub fn kill(mut self) {
        self.child.kill();
    }

    /// The sum of a metric's series whose labels contain `label` (empty: all of them).
    pub fn metric(&self, name: &str, label: &str) -> Option<f64> {
        let (status, text) = get(self.admin, "/metrics").ok()?;
        if status != 200 {
            return None;
        }
        node::metric(&text, name, label)
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        crate::hostfacts::read(format!("/proc/{}/status", self.pid()))
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .and_then(|rest| rest.trim().split(' ').next()?.parse::<u64>().ok())
            .map_or(0, |kb| kb * 1024)
    }

    /// Undelivered hooks in the store, according to `/v1/wal`. Waits until every core has responded.
    pub fn live_hooks(&self) -> Option<u64> {
        let read = || -> Option<serde_json::Value> {
            serde_json::from_str(&get(self.admin, "/v1/wal").ok()?.1).ok()
        };
        let complete = ankusa_harness::poll(Duration::from_secs(60), || match read() {
            Some(wal) if !wal["unanswered"][0].is_null() => None,
            wal => Some(wal),
        });
        complete??["wal"]["hooks"].as_u64()
    }

    /// The data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }
}

fn io(what: &str) -> impl FnOnce(io::Error) -> ChildError {
    let what = what.to_owned();
    move |source| ChildError::Io { what, source }
}
