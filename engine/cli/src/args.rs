//! The command line arguments. A repeated or unknown flag is an error.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use super::operator::dlq::DlqCommand;
use super::operator::hook::HookCommand;
use super::operator::quarantine::QuarantineCommand;
use super::operator::replay::ReplayCommand;
use super::operator::sink::SinkCommand;
use super::send::SendArgs;

/// Receives webhooks, stores them durably before acknowledging, and delivers them at least once.
#[derive(Debug, Parser)]
#[command(
    name = "ankusa",
    version,
    max_term_width = 100,
    subcommand_required = true,
    arg_required_else_help = true
)]
#[command(
    after_help = "Examples:\n  ankusa serve --config ankusa.yml\n  ankusa status --config ankusa.yml\n\n\
                  Exit codes: 0 success, 1 failure, 64 invalid command line, 75 partial result, 78 invalid configuration."
)]
pub(super) struct Cli {
    /// The configuration file [default: the text of $ANKUSA_CONFIG_YAML, then $ANKUSA_CONFIG, then ./ankusa.yml, then
    /// /etc/ankusa/ankusa.yml, then the built-in try-out configuration]
    #[arg(long, short, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run the node until a signal stops it
    Serve,
    /// Inspect, verify or repair the store of a stopped node, or benchmark a disk
    Wal {
        /// What to do.
        #[command(subcommand)]
        command: WalCommand,
    },
    /// List, search, show, resend or erase hooks
    Hook {
        /// What to do with it.
        #[command(subcommand)]
        command: HookCommand,
    },
    /// Resend dead letters or archived hooks
    Replay {
        /// What to do.
        #[command(subcommand)]
        command: ReplayCommand,
    },
    /// Take, list, verify or set aside backups
    Backup {
        /// What to do.
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Restore a backup into an empty data directory while the node is stopped
    Restore {
        /// The backup store to restore from
        #[arg(long, value_enum, default_value_t = From::All)]
        from: From,
        /// The backup ID, in the primary store unless --from names another [default: the newest]
        #[arg(long, value_name = "ID")]
        manifest: Option<u64>,
        /// Do not repeat what the node has delivered or purged since that backup (dual mode)
        #[arg(long, requires = "manifest")]
        resume: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Recover missing hooks from the intake log while the node is stopped (dual mode)
    Recover(RecoverArgs),
    /// Check the configuration and print all problems (exit code 78) or a summary
    CheckConfig {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the effective configuration and the origin of each value
    PrintConfig {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the JSON Schema of the configuration file
    ConfigSchema,
    /// Print the configuration reference as Markdown
    ConfigReference,
    /// Print the version
    Version,
    /// Print a shell completion script
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands
    #[command(
        hide = true,
        after_help = "Example: ankusa man /usr/local/share/man/man1"
    )]
    Man {
        /// The output directory, created if missing
        dir: PathBuf,
    },

    /// Write a first configuration to ./ankusa.yml, or set up the installed service
    #[command(display_order = 0)]
    Init(Box<super::init::InitArgs>),
    /// Show the health, backlog and latency of the running node; exits with code 1 if unhealthy
    #[command(display_order = 0)]
    Status(super::operator::status::StatusArgs),
    /// Count what became of the hooks of a period; exits with code 1 if any is unaccounted for
    #[command(display_order = 0)]
    Report(super::operator::report::ReportArgs),
    /// Print a single-use link that signs in to the web console
    #[command(display_order = 0)]
    Console,
    /// Make the running node reread its configuration and print the changes; exits with code 78 if
    /// the node refuses the file
    #[command(display_order = 1)]
    Reload(super::reload_command::ReloadArgs),
    /// List or purge dead letters; `replay start` resends them
    #[command(subcommand, display_order = 2)]
    Dlq(DlqCommand),
    /// Pause, resume or retry a sink, or test its filter and transform
    #[command(subcommand, display_order = 3)]
    Sink(SinkCommand),
    /// Add, show, change or delete sources
    #[command(subcommand)]
    Source(super::operator::source::SourceCommand),
    /// List, release or purge hooks that failed verification
    #[command(subcommand, display_order = 3)]
    Quarantine(QuarantineCommand),
    /// List, rescue or retire the nodes of a fleet
    #[command(subcommand, display_order = 3)]
    Node(super::operator::node::NodeCommand),
    /// Send a signed test hook to the running node. It is delivered like any other hook
    #[command(display_order = 1)]
    Send(SendArgs),
    /// Forward the hooks of a pull sink to a development server. Hooks wait on the node while this
    /// command is not running
    Listen(super::listen::ListenArgs),
    /// Store the configuration in the backup store, or apply the stored one
    #[command(subcommand)]
    Config(super::init::config_command::ConfigCommand),
    /// Test that a replacement would work; writes nothing to the store, and delivers nothing
    Rehearse(super::init::rehearse::RehearseArgs),
    /// Take the node ID from another host, and keep the hooks of both
    TakeOver,
    /// Check the host, directories, brokers, stores and sinks; exits with code 1 if a check fails
    #[command(display_order = 1)]
    Doctor {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// `recover`; the store must not be in use.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Fail unless `intake.node_id` has this value
    #[arg(long)]
    pub node: Option<String>,
    /// Where to start reading: a log position, `earliest`, or `backup` for the store's saved offset
    #[arg(long, default_value = "backup", value_parser = recover_from)]
    pub from: ankusa_recovery::Start,
    /// Count the records without writing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Continue when the intake log is missing records that this store never had. Those hooks are
    /// permanently lost. The gap is recorded in the audit trail
    #[arg(long)]
    pub allow_gap: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidArgument {
    #[error("expected a log position, `earliest` or `backup`")]
    Position,
    #[error("expected a name of 1 to 64 letters, digits, - and _")]
    Name,
    #[error("give each name separately: {0}")]
    JoinedNames(String),
    #[error("expected a hook id (a UUID); for a provider's event id, use `ankusa hook find --key`")]
    HookId,
}

fn recover_from(text: &str) -> Result<ankusa_recovery::Start, InvalidArgument> {
    use ankusa_recovery::Start;
    match text {
        "backup" => Ok(Start::Stored),
        "earliest" => Ok(Start::Earliest),
        position => match position.parse() {
            Ok(position) => Ok(Start::Position(position)),
            Err(_) => Err(InvalidArgument::Position),
        },
    }
}

/// `backup …`. `now` calls the running node; the others access the backup stores directly.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up every hook acknowledged so far, and wait for the result
    Now {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the backups of this node, newest first
    List {
        /// The backup store to list
        #[arg(long, value_enum, default_value_t = From::All)]
        from: From,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Read a whole backup and check its signature, its hashes and its shards
    Verify {
        /// The backup store to read
        #[arg(long, value_enum, default_value_t = From::Primary)]
        from: From,
        /// The backup ID [default: the newest]
        #[arg(long, value_name = "ID")]
        manifest: Option<u64>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move the backups of this node to another prefix, so that it can start without them
    SetAside {
        /// The backup store to change
        #[arg(long, value_enum, default_value_t = From::All)]
        from: From,
    },
}

/// A selection of backup stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum From {
    /// Every configured store
    All,
    /// `backup.store`
    Primary,
    /// `backup.secondary`
    Secondary,
}

/// `wal …`; the node must not run, except for `bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum WalCommand {
    /// Check the whole store for damage; exits with code 1 if any is found
    Verify {
        /// Where.
        #[command(flatten)]
        at: WalWhere,
    },
    /// Show disk usage by segment and record kind
    Stat {
        /// Where.
        #[command(flatten)]
        at: WalWhere,
    },
    /// Print slots and frames; with --json, one object per line
    Dump {
        /// Where.
        #[command(flatten)]
        at: WalWhere,
        /// Only this file of the shard
        #[arg(long, value_name = "NAME")]
        file: Option<String>,
        /// Start at this LSN
        #[arg(long, value_name = "LSN")]
        from: Option<u64>,
        /// Stop after this LSN
        #[arg(long, value_name = "LSN")]
        to: Option<u64>,
        /// Print the records of each frame
        #[arg(long)]
        records: bool,
        /// Also print hook bodies, which may contain sensitive data
        #[arg(long)]
        bodies: bool,
    },
    /// Discard damaged data so that the shard opens. Shows the plan, asks for confirmation and
    /// keeps copies of the original files
    Repair {
        /// The data directory [default: node.data_dir of the configuration]
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// The shard to repair
        #[arg(long, value_name = "N")]
        shard: u16,
        /// Apply the plan without confirmation. Damaged hooks are discarded
        #[arg(long = "yes-give-up-what-is-damaged")]
        yes: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Measure a disk and recommend wal.sync and wal.groups_inflight for it
    Bench {
        /// Directory for the 64 MiB test file [default: node.data_dir of the configuration]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// How long to measure, in seconds
        #[arg(long, value_name = "S", default_value_t = 45, value_parser = clap::value_parser!(u64).range(1..=3600))]
        seconds: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

impl WalCommand {
    /// The directory given by a flag. If there is one, the command needs no configuration.
    pub(crate) fn named_dir(&self) -> Option<&PathBuf> {
        match self {
            WalCommand::Verify { at } | WalCommand::Stat { at } | WalCommand::Dump { at, .. } => {
                at.data_dir.as_ref()
            }
            WalCommand::Repair { data_dir, .. } => data_dir.as_ref(),
            WalCommand::Bench { dir, .. } => dir.as_ref(),
        }
    }
}

/// Which store, which part of it, and how to print.
#[derive(Debug, Args)]
pub(crate) struct WalWhere {
    /// The data directory [default: node.data_dir of the configuration]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Only this shard [default: all]
    #[arg(long, value_name = "N")]
    pub shard: Option<u16>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Parses a name that is safe to use in a URL path.
pub(super) fn name(text: &str) -> Result<String, InvalidArgument> {
    if ankusa_config::is_name(text) {
        Ok(text.to_string())
    } else {
        Err(InvalidArgument::Name)
    }
}

/// The value of `--source`. Lists print it together with its tenant or sink.
pub(super) fn source_name(text: &str) -> Result<String, InvalidArgument> {
    let flags = match text.split('/').collect::<Vec<_>>()[..] {
        [first, second] => {
            format!("--tenant {first} --source {second}, or --source {first} --sink {second}")
        }
        [tenant, source, sink] => format!("--tenant {tenant} --source {source} --sink {sink}"),
        _ => return name(text),
    };
    Err(InvalidArgument::JoinedNames(flags))
}

/// The value of `--sink` in a filter.
pub(super) fn sink_name(text: &str) -> Result<String, InvalidArgument> {
    match ankusa_jobs::replay::job::is_sink_name(text) {
        true => Ok(text.to_string()),
        false => name(text),
    }
}

/// Parses a hook id into its canonical form.
pub(super) fn hook_id(text: &str) -> Result<String, InvalidArgument> {
    match uuid::Uuid::try_parse(text) {
        Ok(id) => Ok(id.hyphenated().to_string()),
        Err(_) => Err(InvalidArgument::HookId),
    }
}
