//! `ankusa recover`: runs the steps of startup recovery on a stopped store, on one core.
//!
//! A store that is in use is refused, with the pid of the node. A shard whose WAL has damage in acknowledged data
//! is repaired first ([`heal`]), and then gets its hooks from the newest backup and the whole intake log. A dry run
//! only reads the store. Apart from the work on that core, the functions block.

pub(crate) mod error;
mod from_backup;
mod loss;
mod offline_core;
mod progress;
mod take_over;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_config::{Config, IntakeConfig};
use ankusa_cores::log::{Adapter, Topic};
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::shard::{self, Shard};
use ankusa_fleet::rescue::BackupHooks;
use ankusa_fleet::{managed, settings, startup};
use ankusa_health::counts;
use ankusa_host_loss::lost_periods;
use ankusa_host_loss::recovery::heal::{self, Healing};
use ankusa_host_loss::recovery::{ConfiguredSources, DryPort, options, subject_bytes_max};
use ankusa_host_loss::takeover::{PrefixClient, Survey};
use ankusa_intake::AskError;
use ankusa_recovery::boot::run_with;
use ankusa_recovery::port::Progress;
use ankusa_recovery::{CurrentSources, Options, Refusal, Stamp, Start, Summary};
use ankusa_runtime::executor::{CoreHost, run_core};
use ankusa_runtime::exit::Exit;
use ankusa_runtime::logging::{LineFormat, Log};
use ankusa_runtime::system::System;
use ankusa_runtime::{FlagFile, eprintln, random, with_polling};
use ankusa_storage::recover::{LocalParts, LocalPort, Part, ShardRecovery, node_state};
use ankusa_wal::data_dir::{Home, Restoring, StoreFacts, StoreOrigin};
use ankusa_wal::disk::blocking::BlockingDisk;
use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::open::read_only;
use ankusa_wal::{Host, OpenError, Seq, ShardId, State, TaskClass};
use tracing::level_filters::LevelFilter;

use self::error::{REPAIR_HINT, ShardError};
use self::loss::PossibleLoss;
use self::offline_core::OfflineCore;
use self::progress::{check_progress_printer, progress_printer};

pub use error::RecoverError;

/// Timeout for flushing the last log lines.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The recovery writes stored hooks to the intake log if the log lacks them. It gives up if the log confirms no write
/// for this many times the duration of one attempt.
const ATTEMPTS: u32 = 5;

/// The arguments of `ankusa recover`.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The expected node id. It must match `intake.node_id`.
    pub node: Option<String>,
    /// The log position at which the replay starts.
    pub start: Start,
    /// Read and count only.
    pub dry_run: bool,
    /// Continue even if records are missing from the log.
    pub allow_gap: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Goal {
    Recover,
    /// Also copies the hooks of the node that owns the ID, and takes the ID.
    TakeOver,
}

/// The result of a recovery.
struct Report {
    summary: Summary,
    healed: Vec<String>,
    took: Duration,
}

/// Runs `ankusa recover`.
pub fn recover(config: Config, request: Request, out: &mut impl Write) -> io::Result<Exit> {
    recover_from(Adapter::open, config, request, out)
}

/// Like [`recover`], with the log that `open_log` returns.
pub(crate) fn recover_from(
    open_log: impl FnOnce(&Config, &IntakeConfig) -> Result<Adapter, String>,
    config: Config,
    request: Request,
    out: &mut impl Write,
) -> io::Result<Exit> {
    run(config, request, out, |config, intake, request| {
        work(open_log, config, intake, request, Goal::Recover)
    })
}

/// Runs `ankusa take-over` on a stopped store.
pub fn take_over(config: Config, out: &mut impl Write) -> io::Result<Exit> {
    let request = Request {
        start: Start::Earliest,
        ..Request::default()
    };
    run(config, request, out, |config, intake, request| {
        take_over::repeat_while_overtaken(|| {
            let (config, intake) = (Arc::clone(&config), intake.clone());
            work(
                Adapter::open,
                config,
                intake,
                request.clone(),
                Goal::TakeOver,
            )
        })
    })
}

/// Counts what a start would recover from the intake log. Writes nothing.
pub fn count(config: Config) -> Result<Summary, RecoverError> {
    let intake = config.intake.clone().ok_or(RecoverError::NotDual)?;
    let adapter = Adapter::open(&config, &intake).map_err(RecoverError::Message)?;
    // Even a dry run would create a missing log.
    if let Some(prefix) = adapter.bucket().map(|log| log.prefix())
        && let Ok(None) = prefix.identity()
    {
        return Err(RecoverError::Log(format!(
            "the intake log in {} is missing",
            prefix.describe()
        )));
    }
    // Test that the brokers allow reading. The dry run would not show a missing permission if no record follows the
    // backup, because it then reads nothing.
    if !matches!(adapter, Adapter::Memory(_) | Adapter::Bucket(_)) {
        ankusa_cores::log::access::try_read(adapter.log(), &intake.node_id)
            .map_err(|error| RecoverError::Log(error.to_string()))?;
    }
    let request = Request {
        dry_run: true,
        ..Request::default()
    };
    Ok(work(
        |_, _| Ok(adapter),
        Arc::new(config),
        intake,
        request,
        Goal::Recover,
    )?
    .summary)
}

/// Checks the request, does the `work`, and prints its result.
fn run(
    config: Config,
    request: Request,
    out: &mut impl Write,
    work: impl FnOnce(Arc<Config>, IntakeConfig, Request) -> Result<Report, RecoverError>,
) -> io::Result<Exit> {
    let Some(intake) = config.intake.clone() else {
        eprintln!("ankusa: there is no intake log to recover from: wal.type is not dual");
        return Ok(Exit::Config);
    };
    if let Some(node) = request.node.as_ref().filter(|n| **n != intake.node_id) {
        eprintln!(
            "ankusa: intake_node_mismatch: --node is `{node}`, intake.node_id is `{}`",
            intake.node_id
        );
        return Ok(Exit::Failure);
    }
    let is_terminal = io::stderr().is_terminal();
    let format = LineFormat::Text {
        with_colours: is_terminal,
    };
    let log = Log::start(LevelFilter::WARN, format);
    let config = Arc::new(config);
    let may_lose = request.allow_gap && !request.dry_run;
    let done = work(Arc::clone(&config), intake, request);
    if let Ok(log) = log {
        log.close(LOG_FLUSH_TIMEOUT);
    }
    match done {
        Ok(report) => {
            for line in &report.healed {
                writeln!(out, "{line}")?;
            }
            writeln!(out, "{}", report.summary)?;
            let records = report.summary.counts.records;
            let rate = records as f64 / report.took.as_secs_f64().max(0.001);
            eprintln!(
                "read up to position {} in {:.1} s ({rate:.0} records/s)",
                report.summary.read_below,
                report.took.as_secs_f64()
            );
            if may_lose {
                lost_periods::announce(&config);
            }
            Ok(Exit::Ok)
        }
        Err(error) => {
            eprintln!("ankusa: {}", config.in_commands(&error.to_string()));
            Ok(Exit::Failure)
        }
    }
}

fn work(
    open_log: impl FnOnce(&Config, &IntakeConfig) -> Result<Adapter, String>,
    config: Arc<Config>,
    intake: IntakeConfig,
    request: Request,
    goal: Goal,
) -> Result<Report, RecoverError> {
    let backend = config.probe_backend()?.backend();
    let dir = config.node.data_dir.clone();
    let shards = config.node.shards.unwrap_or(1);
    let home = match request.dry_run {
        // Recovery would create an empty store here, so there is nothing to read.
        true if Restoring::is_vacant(&dir) => None,
        true => Some(Home::hold(&dir)?),
        false => Some(Home::open(&dir, shards, random::fill)?),
    };
    let adapter = open_log(&config, &intake).map_err(RecoverError::Message)?;
    let report = run_core(&System::REAL, backend, "recover", move || async move {
        let host = CoreHost::new();
        let (core, poller) = (Rc::clone(&host), Rc::clone(&host));
        let work = async move {
            let began = Instant::now();
            let mut report = match home {
                Some(home) if !request.dry_run => {
                    recover_store(&core, &config, &intake, &request, &adapter, home, goal).await
                }
                home => dry(&core, &config, &intake, &request, &adapter, home.as_ref()).await,
            }?;
            report.took = began.elapsed();
            Ok(report)
        };
        let done = host.within(TaskClass::Commit, async move {
            with_polling(&*poller, work).await
        });
        done.await.unwrap_or(Err(RecoverError::QueueClosed))
    });
    report.map_err(RecoverError::Message)?
}

fn request_options(
    config: &Config,
    intake: &IntakeConfig,
    request: &Request,
    shards: u16,
) -> Options {
    Options {
        wait: false,
        start: request.start,
        replay: true,
        allow_gap: request.allow_gap,
        dry_run: request.dry_run,
        ..options(config, intake, usize::from(shards))
    }
}

async fn dry(
    core: &Rc<CoreHost>,
    config: &Arc<Config>,
    intake: &IntakeConfig,
    request: &Request,
    adapter: &Adapter,
    home: Option<&Home>,
) -> Result<Report, RecoverError> {
    let host = Rc::clone(core) as Rc<dyn Host>;
    let fresh = StoreFacts::fresh(config.node.shards.unwrap_or(1));
    let facts = home.map_or(&fresh, Home::facts);
    let mut shards = Vec::new();
    for id in (0..facts.shards).map(ShardId) {
        shards.push(match home {
            Some(home) => read_shard(config, &host, home, id).await?,
            None => (State::new(0), Seq(1)),
        });
    }
    if let Some((state, _)) = shards.first() {
        managed::load(config, state)?;
        settings::load_offline(config, facts, state);
    }
    let sources = current_sources(config, facts, &host);
    let sleeper = Rc::clone(&host);
    let sleep = Box::new(move |time| sleeper.sleep(time));
    let topic = Topic::of(config, intake);
    let print = progress_printer(topic.clone());
    let on_progress = Box::new(move |progress: &Progress| {
        if !matches!(progress, Progress::Republishing(_)) {
            print(progress);
        }
    });
    let port = DryPort::new(node_state(facts), shards, sources, sleep, on_progress);
    let options = request_options(config, intake, request, facts.shards);
    let survey = survey(&*host, config).await?;
    let history = startup::with_cover_offline(config, survey.history(config, facts));
    let summary = run_with(adapter.log(), &port, &options, &history).await;
    Ok(Report {
        summary: summary.map_err(|refusal| {
            let text = survey.explain(&refusal, &topic, facts);
            match refusal {
                Refusal::Truncated { .. } | Refusal::Recreated { .. } => RecoverError::Gap(text),
                _ => RecoverError::Log(text),
            }
        })?,
        healed: Vec::new(),
        took: Duration::ZERO,
    })
}

/// Reads a shard without changing it. Returns its state and the first sequence number that it would assign when
/// opened.
async fn read_shard(
    config: &Config,
    host: &Rc<dyn Host>,
    home: &Home,
    id: ShardId,
) -> Result<(State, Seq), RecoverError> {
    let (facts, dir) = (home.facts(), home.shard_dir(id));
    if facts.origin == StoreOrigin::Existing {
        let found = heal::find_damage(&dir, id, facts.uuid.0, &mut check_progress_printer(id));
        let found = found.map_err(RecoverError::Message)?.found();
        found
            .iter()
            .for_each(|line| eprintln!("{line}; {REPAIR_HINT}"));
    }
    let disk =
        BlockingDisk::open_read_only(&dir).map_err(|e| RecoverError::of_shard(id, &dir, e))?;
    let read = read_only(&disk, host, &shard::store_config(config, facts, id, 1)).await;
    read.map_err(|error| match error {
        OpenError::Damaged(_) => RecoverError::of_shard(id, &dir, ShardError::Repairable(error)),
        error => RecoverError::of_shard(id, &dir, error),
    })
}

fn current_sources(
    config: &Config,
    facts: &StoreFacts,
    host: &Rc<dyn Host>,
) -> Rc<dyn CurrentSources> {
    // Dedupe keys are not needed offline. The node loads them at startup.
    let remember = Box::new(|_: &[ankusa_wal::DedupeRow]| {});
    let key = facts.hash_key.0;
    Rc::new(ConfiguredSources::new(
        config,
        key,
        Rc::clone(host),
        remember,
    ))
}

async fn recover_store(
    host: &Rc<CoreHost>,
    config: &Arc<Config>,
    intake: &IntakeConfig,
    request: &Request,
    adapter: &Adapter,
    home: Home,
    goal: Goal,
) -> Result<Report, RecoverError> {
    let keeper = HomeKeeper::new(home);
    let facts = keeper.facts();
    if let Some(store) = facts.intake_node.as_ref().filter(|n| **n != intake.node_id) {
        let refusal = Refusal::NodeMismatch {
            store: store.clone(),
            config: intake.node_id.clone(),
        };
        return Err(RecoverError::Refused(Box::new(refusal)));
    }
    let topic = Topic::of(config, intake);
    let survey = survey(&**host, config).await?;
    if goal == Goal::TakeOver && !survey.is_of(&facts) {
        return Err(RecoverError::OtherPrefix);
    }
    let core = OfflineCore::start(config, intake, adapter, &facts, host).await?;
    let (mut shards, mut healing) = (Vec::new(), Vec::new());
    for number in 0..facts.shards {
        let (shard, found) = core.open_or_heal(&keeper, ShardId(number)).await?;
        shards.push(shard);
        healing.extend(found);
    }
    if let Some(shard) = shards.first() {
        managed::load(config, &shard.store.state())?;
        settings::load_offline(config, &facts, &shard.store.state());
    }
    let mut options = request_options(config, intake, request, facts.shards);
    if !healing.is_empty() {
        // The damaged hooks may be anywhere before the log position that the store has reached. Records that the
        // store already has are skipped.
        options.start = Start::Earliest;
    }
    healing.extend(Healing::of(&keeper.facts()));
    let (dir, is_repair) = (&config.node.data_dir, !healing.is_empty());
    let dyn_host = Rc::clone(host) as Rc<dyn Host>;
    let sources = current_sources(config, &facts, &dyn_host);
    let part_of = part_of(config, intake, request, &facts, healing.clone());
    let target = |shard: &Rc<Shard<GlommioDisk>>| {
        ShardRecovery::new(
            shard.clone(),
            Rc::clone(&dyn_host),
            Rc::clone(&sources),
            part_of(shard.id),
        )
    };
    let mut lines = Vec::new();
    let mut from_backups = BTreeMap::new();
    let mut backups = Vec::new();
    let is_damaged = |id| healing.iter().any(|healing| healing.shard() == id);
    for shard in shards.iter().filter(|shard| is_damaged(shard.id)) {
        let id = shard.id;
        let hooks = match BackupHooks::open(config, &facts, id) {
            Err(error) if request.allow_gap => {
                eprintln!("warning: shard {id}: {error}");
                None
            }
            hooks => hooks?,
        };
        let Some(mut hooks) = hooks else { continue };
        let number = hooks.manifest.number;
        let seqs = from_backup::apply(&mut hooks, &target(shard), &part_of(id).damaged).await?;
        let seqs = Vec::from_iter(seqs.ranges());
        lines.push(format!(
            "shard {id}: recovered from backup {number}: {}",
            heal::ranges(&seqs)
        ));
        from_backups.insert(id, seqs);
        let next_seq = Seq(hooks.manifest.shards[usize::from(id.0)].next_seq);
        let has_later = part_of(id).lost.iter().any(|(_, end)| *end > next_seq);
        if has_later && !hooks.manifest.logs_quarantine() {
            loss::record_quarantine(dir, &shards, hooks.manifest.began_at_ms, host.wall_ms())?;
        }
        backups.extend(hooks.is_complete.then_some(hooks.manifest));
    }
    let mut history = startup::with_cover_offline(config, survey.history(config, &facts));
    if goal == Goal::TakeOver {
        take_over::copy_backup(config, &facts, &mut history, |index| target(&shards[index]))
            .await?;
    }
    let is_covered = backups.len() == shards.iter().filter(|shard| is_damaged(shard.id)).count();
    let loss = PossibleLoss::record(
        dir,
        facts.origin,
        &shards,
        request.allow_gap,
        is_repair,
        is_covered,
    )?;
    let port = LocalPort::new(
        LocalParts {
            host: Rc::clone(&dyn_host),
            facts: Rc::new(keeper.clone()),
            today: sources,
            part_of,
            open: core.opener(&keeper),
            told: progress_printer(topic.clone()),
        },
        Vec::from_iter(shards.into_iter().map(|shard| shard as _)),
    );
    let done = run_with(adapter.log(), &port, &options, &history).await;
    let parts = port.shards();
    for part in &parts {
        part.shard.commit.drain().await;
        let is_removal = |own: &&Healing| {
            done.is_ok() && own.shard() == part.shard.id && own.unreadable.is_empty()
        };
        for seq in healing
            .iter()
            .filter(is_removal)
            .flat_map(|own| own.lost.hooks.keys())
        {
            counts::note_restored(&mut part.shard.store.state_mut(), Seq(*seq));
        }
        if let Err(error) = part.shard.store.close().await {
            tracing::warn!(shard = %part.shard.id, %error, "cannot close the shard cleanly");
        }
    }
    core.log.stop();
    let summary = done.map_err(|refusal| {
        for line in healing.iter().flat_map(Healing::found) {
            eprintln!("{line}");
        }
        if goal == Goal::TakeOver
            && let Refusal::Truncated { earliest, .. }
            | Refusal::Log(AskError::Truncated { earliest, .. }) = refusal
        {
            return RecoverError::Overtaken { earliest };
        }
        let why = survey.explain(&refusal, &topic, &facts);
        match healing.is_empty() {
            true => RecoverError::Log(why),
            false => RecoverError::Unrepaired(why),
        }
    })?;
    // `is_whole` means that the repair has lost no hook. The log is checked against each backup only now, because its
    // retention can delete records during the replay.
    let mut is_whole = !is_repair || (!summary.log_went_back && summary.counts.malformed == 0);
    for backup in &backups {
        is_whole &= loss::log_continues(adapter.log(), &options, backup).await;
    }
    if request.start == Start::Earliest {
        match goal {
            Goal::Recover => resume(&keeper, &survey).await?,
            Goal::TakeOver => take_over::outrank(&keeper, &survey).await?,
        }
        FlagFile::Superseded.take(dir);
    }
    for healing in &healing {
        let Some(part) = parts.iter().find(|part| part.shard.id == healing.shard()) else {
            continue;
        };
        let mut back = part.apply.back();
        for (first, last) in from_backups.get(&healing.shard()).into_iter().flatten() {
            back.there.insert_range(*first, *last);
        }
        lines.extend(healing.report(&back));
        is_whole &= healing
            .lost
            .hooks
            .keys()
            .all(|seq| back.written.contains(Seq(*seq)) || back.there.contains(Seq(*seq)));
    }
    if is_whole {
        loss.settle(&summary)?;
    }
    Ok(Report {
        summary,
        healed: lines,
        took: Duration::ZERO,
    })
}

async fn survey(host: &dyn Host, config: &Arc<Config>) -> Result<Survey, RecoverError> {
    let prefix =
        PrefixClient::start(&ankusa_runtime::system::System::REAL).map_err(RecoverError::Thread)?;
    Ok(prefix.survey(host, config).await)
}

/// Lets a *superseded* store, one whose node ID another store has taken, serve again now that it has replayed the
/// whole log. It does so by raising the store's incarnation number.
async fn resume(keeper: &HomeKeeper, survey: &Survey) -> Result<(), RecoverError> {
    let Some(incarnation) = survey.incarnation_to_resume(&keeper.facts()) else {
        return Ok(());
    };
    let stamp = Stamp {
        incarnation: Some(incarnation),
        ..Stamp::default()
    };
    keeper.stamp(stamp).await?;
    tracing::warn!(
        incarnation,
        "this store was superseded. Its next start takes back the node id and the backups. Hooks \
         that the other node acked with wal.type disk may exist only in those backups"
    );
    Ok(())
}

fn part_of(
    config: &Config,
    intake: &IntakeConfig,
    request: &Request,
    facts: &StoreFacts,
    healing: Vec<Healing>,
) -> Box<dyn Fn(ShardId) -> Part> {
    let (origin, give_up) = (facts.origin, request.allow_gap);
    let group_bytes = config.wal.group_max_bytes as usize;
    let subject_bytes_max = subject_bytes_max(config, facts.shards);
    let attempt = Duration::from_millis(intake.publish_timeout_ms + intake.probe_ms);
    Box::new(move |shard| {
        let (damaged, lost) = heal::watched(&healing, shard);
        Part {
            origin,
            give_up,
            replays: true,
            damaged,
            lost,
            group_bytes,
            subject_bytes_max,
            patience: Some(attempt * ATTEMPTS),
        }
    })
}
