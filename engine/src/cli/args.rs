//! What may be typed. A repeated or unknown flag is an error.
//!
//! Pure; runs before the node starts, and offline.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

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
    after_help = "Exit codes: 0 success, 1 failure, 64 invalid command line, 78 invalid configuration."
)]
pub struct Cli {
    /// The configuration file [default: $ANKUSA_CONFIG, then /etc/ankusa/ankusa.yml, then the
    /// built-in try-out configuration]
    #[arg(long, short, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the node until a signal stops it
    #[command(after_help = "Example: ankusa serve --config ankusa.yml")]
    Serve,
    /// Inspect, verify or repair the store of a stopped node, or benchmark a disk
    #[command(after_help = "Example: ankusa wal verify --data-dir /var/lib/ankusa")]
    Wal {
        /// What to do.
        #[command(subcommand)]
        command: WalCommand,
    },
    /// List waiting deliveries or show one hook
    #[command(after_help = "Example: ankusa hook waiting --source payments")]
    Hook {
        /// What to do with it.
        #[command(subcommand)]
        command: HookCommand,
    },
    /// Resend dead letters
    #[command(after_help = "Example: ankusa replay start --source payments --sink app")]
    Replay {
        /// What to do.
        #[command(subcommand)]
        command: ReplayCommand,
    },
    /// Take, list, verify or set aside backups
    #[command(after_help = "Example: ankusa backup verify --manifest 12")]
    Backup {
        /// What to do.
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Restore a backup into an empty data directory while the node is stopped
    #[command(after_help = "Example: ankusa restore --from secondary --manifest 12")]
    Restore {
        /// The backup store to restore from
        #[arg(long, value_enum, default_value_t = From::All)]
        from: From,
        /// The backup ID, in the primary store unless --from names another [default: the newest]
        #[arg(long, value_name = "ID")]
        manifest: Option<u64>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Recover missing hooks from the intake log while the node is stopped (dual mode)
    #[command(after_help = "Example: ankusa recover --from earliest --dry-run")]
    Recover(RecoverArgs),
    /// Check the configuration and print all problems (exit code 78) or a summary
    #[command(after_help = "Example: ankusa check-config --config ankusa.yml")]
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
        /// No effect: secrets are always hidden
        #[arg(long)]
        redacted: bool,
    },
    /// Print the JSON Schema of the configuration file
    ConfigSchema,
    /// Print the configuration reference as Markdown
    ConfigReference,
    /// Print the version
    Version,
    /// Print a shell completion script
    #[command(after_help = "Example: source <(ankusa completions bash)")]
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
}

/// `recover`; the store must not be in use.
#[derive(Debug, Args)]
pub struct RecoverArgs {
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

fn recover_from(text: &str) -> Result<ankusa_recovery::Start, String> {
    use ankusa_recovery::Start;
    match text {
        "backup" => Ok(Start::Stored),
        "earliest" => Ok(Start::Earliest),
        position => match position.parse() {
            Ok(position) => Ok(Start::Position(position)),
            Err(_) => Err("expected a log position, `earliest` or `backup`".into()),
        },
    }
}

/// `hook …`; asks the running node.
#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// List waiting deliveries, oldest hook first, with the reason for each
    Waiting {
        /// Filter by tenant
        #[arg(long, value_parser = name)]
        tenant: Option<String>,
        /// Filter by source
        #[arg(long, value_parser = name)]
        source: Option<String>,
        /// Filter by sink
        #[arg(long, value_parser = name)]
        sink: Option<String>,
        /// Maximum number of entries, 1 to 1000
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a hook by its id
    Show {
        /// The hook id (a UUID) from the 201 response
        #[arg(value_parser = hook_id)]
        id: String,
        /// Include the headers and the body (base64)
        #[arg(long)]
        body: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// `replay …`; asks the running node. A replay is a job that survives a restart.
#[derive(Debug, Subcommand)]
pub enum ReplayCommand {
    /// Start resending all dead letters, or those that match the filters
    Start {
        /// Filter by tenant
        #[arg(long, value_parser = name)]
        tenant: Option<String>,
        /// Filter by source
        #[arg(long, value_parser = name)]
        source: Option<String>,
        /// Filter by sink
        #[arg(long, value_parser = name)]
        sink: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the replays
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show one replay
    Show {
        /// The replay id
        #[arg(value_parser = name)]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Pause a replay
    Pause {
        /// The replay id
        #[arg(value_parser = name)]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Resume a paused replay
    Resume {
        /// The replay id
        #[arg(value_parser = name)]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Cancel a replay; dead letters that it has already queued are still delivered
    Cancel {
        /// The replay id
        #[arg(value_parser = name)]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// `backup …`. `now` calls the running node; the others access the backup stores directly.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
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
pub enum From {
    /// Every configured store
    All,
    /// `backup.store`
    Primary,
    /// `backup.secondary`
    Secondary,
}

/// `wal …`; the node must not run, except for `bench`.
#[derive(Debug, Subcommand)]
pub enum WalCommand {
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
    #[command(after_help = "Example: ankusa wal repair --data-dir /var/lib/ankusa --shard 0")]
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
    /// The directory that a flag named: no configuration is needed then.
    pub fn named_dir(&self) -> Option<&PathBuf> {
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
pub struct WalWhere {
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

/// An id that can stand in a path.
fn name(text: &str) -> Result<String, String> {
    if crate::config::is_name(text) {
        Ok(text.to_string())
    } else {
        Err("expected a name of 1 to 64 letters, digits, - and _".to_string())
    }
}

/// The id of a hook.
fn hook_id(text: &str) -> Result<String, String> {
    match uuid::Uuid::try_parse(text) {
        Ok(id) => Ok(id.hyphenated().to_string()),
        Err(_) => Err("expected a hook id (a UUID)".to_string()),
    }
}
