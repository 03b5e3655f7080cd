//! `node.*` and `log.*`: the node's name, data directory, cores and logging.

use std::path::PathBuf;

use ankusa_runtime::executor::{BackendError, Choice};

use crate::key::{Key, Unit};
use crate::values::Reader;
use crate::{Config, text};

/// The CPUs the reactor cores are pinned to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cores {
    /// Every CPU this process may run on, up to its cgroup CPU quota.
    All,
    /// This many CPUs, starting with the lowest number.
    Count(u16),
    /// Exactly these CPUs.
    List(Vec<u16>),
}

/// `node.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeConfig {
    /// What the APIs return as `instance`; the host name by default.
    pub name: String,
    /// The directory of the store.
    pub data_dir: PathBuf,
    /// The CPUs of the reactor cores.
    pub cores: Cores,
    /// The number of shards in a new store. `None` means one per core.
    pub shards: Option<u16>,
    /// Time limit for finishing work in flight at shutdown, in milliseconds.
    pub shutdown_ms: u64,
    /// `auto`, `io_uring` or `epoll`.
    pub io_backend: String,
    /// How long the node keeps serving after a signal to stop.
    pub drain_ms: u64,
    /// `intake.node_id`, which also names the backups in `disk` mode.
    pub(crate) intake_id: Option<String>,
}

/// The least severe level that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// All messages.
    Trace,
    /// Details for debugging.
    Debug,
    /// Normal events of interest to an operator.
    Info,
    /// Problems that may need attention.
    Warn,
    /// Problems that need attention.
    Error,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, else JSON.
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// `log.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    /// The least severe level that is logged.
    pub level: LogLevel,
    /// The format of log lines.
    pub format: LogFormat,
}

pub(crate) const KEYS: &[Key] = &[
    Key::text("node.name", &text::NODE_NAME, "Node name, returned by the APIs as `instance`.").or_computed("the host name"),
    Key::text("node.data_dir", &text::PATH, "Data directory. A relative path starts at the working directory.").or("./data"),
    Key::cores("node.cores", "Cores to run: `all` (every allowed CPU, up to the cgroup CPU quota), a count, or a list of CPU numbers. Each core has its own memory and WAL segments. A count above the number of CPUs gives a warning; an unavailable CPU in a list is an error. At most 2 without a configuration file.").or("all"),
    Key::int("node.shards", 1, 1024, Unit::Of("shards"), "Number of shards in a new store. An existing store keeps its shards, and gains more if there are more cores.").or_computed("one per core"),
    Key::word("node.io_backend", &["auto", "io_uring", "epoll"], "How the cores do I/O. `auto` uses io_uring if the host allows it, and otherwise epoll with disk threads. Both give the same durability and use the same files.").or("auto"),
    Key::int("node.memory_bytes", 64 << 20, 1 << 50, Unit::Bytes, "The memory that the node may use. It [lowers default limits](../operate/sizing.md#memory) to fit, and hooks get 503 at 90 % of it. Set it if other programs share the host.").or_computed("the limit of the cgroup, or the host's memory"),
    Key::int("node.drain_ms", 0, 600_000, Unit::Millis, "How long the node keeps accepting hooks after SIGTERM or SIGINT while `/ready` returns 503. Set it above the time that the load balancer needs to remove the node. A second signal ends the period.").or("0").live(),
    Key::int("node.shutdown_ms", 100, 600_000, Unit::Millis, "Time limit for running deliveries at shutdown, during which hooks are accepted. Starts after `node.drain_ms`.").or("30000").live(),
    Key::word("log.level", &["trace", "debug", "info", "warn", "warning", "error"], "Minimum log level. `warning` is an alias of `warn`.").or("info").live(),
    Key::word("log.format", &["auto", "text", "json"], "`auto` selects text on a terminal and JSON otherwise.").or("auto"),
];

impl Config {
    /// The I/O back end that `node.io_backend` selects on this host. Blocks.
    pub fn probe_backend(&self) -> Result<Choice, BackendError> {
        Choice::probe(
            &self.node.io_backend,
            self.has_wal().then_some(self.node.data_dir.as_path()),
        )
    }
}

impl NodeConfig {
    pub fn read(r: &Reader<'_>) -> NodeConfig {
        NodeConfig {
            name: r.text_or("name", host_name),
            data_dir: r.text("data_dir").into(),
            cores: r.cores("cores"),
            shards: r.int_opt("shards").map(|_| r.small("shards")),
            shutdown_ms: r.int("shutdown_ms"),
            io_backend: r.text("io_backend"),
            drain_ms: r.int("drain_ms"),
            intake_id: r.root().text_opt("intake.node_id"),
        }
    }
}

impl LogConfig {
    pub fn read(r: &Reader<'_>) -> LogConfig {
        LogConfig {
            level: match r.text("level").as_str() {
                "trace" => LogLevel::Trace,
                "debug" => LogLevel::Debug,
                "warn" | "warning" => LogLevel::Warn,
                "error" => LogLevel::Error,
                _ => LogLevel::Info,
            },
            format: match r.text("format").as_str() {
                "text" => LogFormat::Text,
                "json" => LogFormat::Json,
                _ => LogFormat::Auto,
            },
        }
    }
}

/// The host name, or `ankusa` if it is not a valid node name.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if (text::NODE_NAME.check)(name).is_ok() {
        name.to_string()
    } else {
        "ankusa".to_string()
    }
}
