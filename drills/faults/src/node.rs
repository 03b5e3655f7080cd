//! Starts, probes and kills the node process under test.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use ankusa_harness::http::get;
use ankusa_harness::node::{self, Boot};
pub use ankusa_harness::process::end_with_parent as end_with_us;
use ankusa_harness::{free_address, process};
use anyhow::{Context, Result, anyhow, bail};

use crate::ledger::Ledger;
use crate::power::host::Interrupt;

/// The timeout of a startup or a clean stop.
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// The `ankusa` binary.
    pub binary: PathBuf,
    /// Directory for data, configuration and log.
    pub dir: PathBuf,
    /// The address of the sink.
    pub sink: SocketAddr,
    /// The number of cores.
    pub cores: usize,
    /// The segment size in bytes.
    pub segment_bytes: u64,
    /// Pauses the sink of the source `keyed`, so that its hooks stay in the store.
    pub keyed_paused: bool,
    /// Additional top-level sections of the configuration.
    pub more: String,
}

/// A running node.
pub struct Node {
    child: Child,
    address: SocketAddr,
    pub(crate) admin: SocketAddr,
    log_file: PathBuf,
}

impl NodePlan {
    /// Writes the configuration and starts the node, without waiting for it. The sink's breaker opens only
    /// briefly, so that a timeout on a busy machine does not make a late hook look lost.
    pub fn start(&self, env: &[(&str, &str)]) -> Result<Node> {
        fs::create_dir_all(&self.dir)?;
        let (http, admin) = (free_address()?.port(), free_address()?.port());
        let config = format!(
            "node: {{ name: drill, data_dir: {data}, cores: {cores} }}\n\
             log: {{ format: text }}\n\
             http: {{ ip: 127.0.0.1, port: {http}, max_body_bytes: 262144 }}\n\
             admin: {{ ip: 127.0.0.1, port: {admin} }}\n\
             wal: {{ segment_bytes: {segment}, group_max_bytes: {group} }}\n\
             egress: {{ allow_http: true, allow_private: true }}\n\
             dispatch: {{ breaker_open_ms: 1000, breaker_max_open_ms: 2000 }}\n\
             {more}\n\
             sources:\n\
             \x20 drill:\n\
             \x20   verify: {{ type: none }}\n\
             \x20   sinks: [ {{ name: out, type: http, url: \"http://{sink}/\", allow_unsigned: true }} ]\n\
             \x20 keyed:\n\
             \x20   verify: {{ type: none }}\n\
             \x20   dedupe: {{ header: X-Event-Id }}\n\
             \x20   sinks: [ {{ name: out, type: http, url: \"http://{sink}/\", allow_unsigned: true, paused: {paused} }} ]\n",
            data = self.data_dir().display(),
            cores = self.cores,
            segment = self.segment_bytes,
            group = (self.segment_bytes / 2).min(1 << 20),
            more = self.more,
            sink = self.sink,
            paused = self.keyed_paused,
        );
        fs::write(self.dir.join(node::CONFIG_FILE), config)?;
        let mut command = node::serve(&self.binary, &self.dir, &self.log_file())?;
        command.current_dir(&self.dir).envs(env.iter().copied());
        end_with_us(&mut command, libc::SIGKILL);
        let child = command
            .spawn()
            .with_context(|| format!("starting {}", self.binary.display()))?;
        Ok(Node {
            child,
            address: SocketAddr::from(([127, 0, 0, 1], http)),
            admin: SocketAddr::from(([127, 0, 0, 1], admin)),
            log_file: self.log_file(),
        })
    }

    /// Starts the node, and waits until it is ready.
    pub(crate) fn start_ready(&self, env: &[(&str, &str)]) -> Result<Node> {
        let mut node = self.start(env)?;
        crate::dual::until_ready(&mut node, self)?;
        Ok(node)
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The node's log.
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("node.log")
    }
}

impl Node {
    /// The ingest address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn process(&self) -> &Child {
        &self.child
    }

    /// Waits until `/ready` answers 200. Returns false if the node exits first.
    pub fn wait_ready(&mut self) -> Result<bool> {
        self.wait(|_| false)
    }

    /// Like [`Node::wait_ready`], but also accepts a node whose disk is full. Such a node refuses
    /// new hooks and delivers the stored ones.
    pub fn wait_up(&mut self) -> Result<bool> {
        self.wait(|body| {
            let ready: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
            ready["store"] == "full" && ready["intake"] != "recovering"
        })
    }

    fn wait(&mut self, is_up: impl Fn(&str) -> bool) -> Result<bool> {
        let is_final = |body: &str| is_up(body) || Interrupt::check_installed().is_err();
        let boot = node::wait_ready(&mut self.child, self.address, BOOT_TIMEOUT, is_final)?;
        Interrupt::check_installed()?;
        match boot {
            Boot::Ready | Boot::Unready(_) => Ok(true),
            Boot::Exited(_) => Ok(false),
            Boot::TimedOut(_) => Err(self.not_up()),
        }
    }

    /// The error for a startup timeout, with the `/ready` response, the thread states and the end of the log.
    fn not_up(&self) -> anyhow::Error {
        let said = match self.ready_word() {
            Some((status, word)) => format!("/ready says {status} {word}"),
            None => "/ready does not answer".to_owned(),
        };
        let log = log_tail(&self.log_file);
        let threads = threads(self.child.id());
        anyhow!("the node is not up after {BOOT_TIMEOUT:?}: {said}\n{threads}\n{log}")
    }

    /// Whether `GET /ready` returns 200.
    pub fn is_ready(&self) -> bool {
        get(self.address, "/ready").is_ok_and(|(status, _)| status == 200)
    }

    /// Whether `GET /ready` returns 503. False if the node does not respond.
    pub fn tells_trouble(&self) -> bool {
        get(self.address, "/ready").is_ok_and(|(status, _)| status == 503)
    }

    /// The status and the `store` field of `GET /ready`, or `None` without a valid response.
    pub fn ready_word(&self) -> Option<(u16, String)> {
        let (status, body) = get(self.address, "/ready").ok()?;
        let json: serde_json::Value = serde_json::from_str(&body).ok()?;
        let word = json.get("store").and_then(|word| word.as_str());
        Some((status, word.unwrap_or_default().to_owned()))
    }

    /// Whether the node reports that it has nothing left to deliver. False without a complete response.
    pub(crate) fn is_drained(&self) -> bool {
        get(self.admin, "/v1/wal").is_ok_and(|(status, body)| {
            let view: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
            let pending = view["intake"]["pending"].as_u64().unwrap_or(0);
            status == 200 && view["wal"]["deliveries"] == 0 && pending == 0
        })
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        Ok(process::kill(&mut self.child)?)
    }

    /// Whether the node has exited.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Whether the node has died of SIGKILL. Unless the drill sent it, the node has reached its failpoint.
    ///
    /// # Errors
    /// The node exited in any other way.
    pub fn has_died(&mut self) -> Result<bool> {
        match self.child.try_wait()? {
            None => Ok(false),
            Some(status) if status.signal() == Some(libc::SIGKILL) => Ok(true),
            Some(status) => bail!("the node exited unexpectedly: {status}"),
        }
    }

    /// Waits until the ledger has `target` acked hooks. Fails if the node exits.
    pub(crate) fn wait_acked(
        &mut self,
        ledger: &Ledger,
        target: usize,
        timeout: Duration,
    ) -> Result<()> {
        let end = std::time::Instant::now() + timeout;
        while ledger.acked_count() < target {
            if self.has_ended()? {
                bail!("the node exited:\n{}", log_tail(&self.log_file));
            }
            if std::time::Instant::now() > end {
                bail!("only {} of {target} hooks were acked", ledger.acked_count());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    pub(crate) fn stop_cleanly(&mut self) -> Result<()> {
        if !self.stop()? {
            bail!("unclean shutdown:\n{}", log_tail(&self.log_file));
        }
        Ok(())
    }

    /// Sends SIGTERM, without waiting.
    pub fn ask_to_stop(&self) {
        process::signal(&self.child, libc::SIGTERM);
    }

    /// Sends SIGTERM and waits. Returns true if the node exits with code 0.
    pub fn stop(&mut self) -> Result<bool> {
        Ok(process::stop(&mut self.child, BOOT_TIMEOUT)?.success())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Lists the name, state, kernel wait channel and CPU time of each thread of a process.
fn threads(pid: u32) -> String {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"));
    let paths = tasks.into_iter().flatten().flatten().map(|t| t.path());
    let lines = paths.map(|task| {
        let read = |name| fs::read_to_string(task.join(name)).unwrap_or_default();
        let stat = read("stat");
        // The name may contain spaces. After it, the state is field 1 and the CPU times are 12 and 13.
        let rest = stat.rsplit(") ").next().unwrap_or_default();
        let fields: Vec<&str> = rest.split(' ').collect();
        let field = |at: usize| fields.get(at).copied().unwrap_or("?");
        format!(
            "thread {}: {} in {}, {} + {} ticks",
            read("comm").trim(),
            field(0),
            read("wchan"),
            field(11),
            field(12)
        )
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The last lines of a node's log.
pub fn log_tail(file: &Path) -> String {
    process::log_tail(file, 25)
}
