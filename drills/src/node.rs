//! The built binary under a drill: started, asked whether it is ready, killed.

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

use crate::power::host::Interrupt;

/// How long a boot may take.
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// The `ankusa` binary.
    pub binary: PathBuf,
    /// Directory for data, configuration and log.
    pub dir: PathBuf,
    /// Where deliveries go.
    pub sink: SocketAddr,
    /// Cores.
    pub cores: usize,
    /// Size of a segment.
    pub segment_bytes: u64,
    /// The sink of the source `keyed` is paused: its hooks stay in the store.
    pub keyed_paused: bool,
    /// More lines of configuration, whole sections.
    pub more: String,
}

/// A running node.
pub struct Node {
    child: Child,
    address: SocketAddr,
    log_file: PathBuf,
}

impl NodePlan {
    /// Writes the configuration and starts the node; does not wait for it. A sink that a busy machine
    /// kept waiting is tried again soon: a hook that is late must not look lost.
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
            log_file: self.log_file(),
        })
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
    /// Where hooks go.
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

    /// Why a boot is given up: what the node says, what its threads do, and the end of its log.
    fn not_up(&self) -> anyhow::Error {
        let said = match self.ready_word() {
            Some((status, word)) => format!("/ready says {status} {word}"),
            None => "/ready does not answer".to_owned(),
        };
        let log = log_tail(&self.log_file);
        let threads = threads(self.child.id());
        anyhow!("the node is not up after {BOOT_TIMEOUT:?}: {said}\n{threads}\n{log}")
    }

    /// Whether `GET /ready` says 200.
    pub fn is_ready(&self) -> bool {
        get(self.address, "/ready").is_ok_and(|(status, _)| status == 200)
    }

    /// Whether `GET /ready` says 503: a node that does not answer tells nothing.
    pub fn tells_trouble(&self) -> bool {
        get(self.address, "/ready").is_ok_and(|(status, _)| status == 503)
    }

    /// What `GET /ready` says: its status and the word for the store; `None`: no answer.
    pub fn ready_word(&self) -> Option<(u16, String)> {
        let (status, body) = get(self.address, "/ready").ok()?;
        let json: serde_json::Value = serde_json::from_str(&body).ok()?;
        let word = json.get("store").and_then(|word| word.as_str());
        Some((status, word.unwrap_or_default().to_owned()))
    }

    /// SIGKILL, now.
    pub fn kill(&mut self) -> Result<()> {
        Ok(process::kill(&mut self.child)?)
    }

    /// Whether the node has ended by itself.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Whether the node has ended by a SIGKILL that came from nobody here: at its failpoint.
    ///
    /// # Errors
    /// It ended in another way.
    pub fn has_died(&mut self) -> Result<bool> {
        match self.child.try_wait()? {
            None => Ok(false),
            Some(status) if status.signal() == Some(libc::SIGKILL) => Ok(true),
            Some(status) => bail!("the node exited unexpectedly: {status}"),
        }
    }

    /// SIGTERM; does not wait.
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

/// Each thread of a process: its name, its state, where in the kernel it waits, and its CPU time.
fn threads(pid: u32) -> String {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"));
    let paths = tasks.into_iter().flatten().flatten().map(|t| t.path());
    let lines = paths.map(|task| {
        let read = |name| fs::read_to_string(task.join(name)).unwrap_or_default();
        let stat = read("stat");
        // Behind the name, which may have blanks: the state is first, the times are 12th and 13th.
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
