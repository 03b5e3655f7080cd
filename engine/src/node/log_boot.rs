//! Startup in `dual` mode, from open shards to a serving node. Every core starts its intake log client, core
//! 0 runs the recovery, and then all cores begin to serve.
//!
//! Invariants: no core accepts a hook before the recovery is complete. If the intake log is unreachable,
//! denies access or is misconfigured, the node reports that and waits; it never exits for that reason. If the
//! recovery itself is refused, the process stays alive and unready, because a restart would be refused again.
//! Startup fails only if the store belongs to another node or cannot be read.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::log::{Intake, Obstacle, Phase};
use ankusa_cores::{Core, Message, ask};
use ankusa_fleet::startup;
use ankusa_host_loss::recovery::{at_boot, log_reset};
use ankusa_host_loss::takeover::{self, PrefixClient};
use ankusa_intake::{AskError, Asked, IntakeLog};
use ankusa_recovery::Refusal;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::Host;

use super::error::StartError;
use super::running::Running;
use crate::node::banner::{DualGuarantee, dual_line};

/// Timeout for another core to open its shards or start its intake log client.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a refused recovery is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Runs this core's part of the startup, and completes when the core may serve. `Err` ends the process.
///
/// # Cancel safety
/// The future is dropped if the node is stopped before it serves. Records that were applied stay.
pub(crate) async fn boot(core: &Rc<Running>, intake: &Arc<Intake>) -> Result<(), String> {
    if core.index() == 0 {
        lead(core, intake)
            .await
            .map_err(|error| error.to_string())?;
    }
    core.may_serve.wait().await;
    Ok(())
}

/// Runs on core 0: checks that the node id is this store's, replays the log, and releases all cores.
async fn lead(core: &Rc<Running>, intake: &Arc<Intake>) -> Result<(), StartError> {
    refuse_foreign(core.facts_at_start().intake_node.as_deref(), &intake.node)?;
    ankusa_host_loss::log_monitor::keep(core, &core.services.backups, intake);
    startup::all_open(core).await;
    if let Some(log) = intake.adapter.bucket() {
        let facts = core.store().facts();
        retry_until_ok(core, intake, |_| {
            log.attach(&intake.log, facts.intake_log.as_deref(), facts.incarnation)
        })
        .await;
        let (system, backups) = (core.system().clone(), core.services.backups.clone());
        log.spawn(move |log| ankusa_backup::log_trim::run(&system, log, &backups));
    }
    // A log in a bucket has one partition.
    let is_bucket = intake.adapter.bucket().is_some();
    let mut stored = core
        .facts_at_start()
        .intake_partition
        .filter(|_| !is_bucket);
    if stored.is_some() {
        let topic = retry_until_ok(core, intake, |log| log.verify(intake.topic.expected)).await;
        stored = topic.existing_partition(stored);
    }
    let partition = match stored {
        Some(partition) => partition,
        None => retry_until_ok(core, intake, |log| log.assign_partition(&intake.node)).await,
    };
    intake.adapter.log().watch(partition);
    start_publishers(core, intake, partition).await?;
    intake.status.set_partition(partition);
    let (config, facts) = (core.config(), core.store().facts());
    let prefix = PrefixClient::start(core.system()).map_err(StartError::Thread)?;
    if is_bucket {
        // Lists the log during the survey. The recovery then only checks that the head has not moved.
        drop(intake.adapter.log().bounds(partition));
    }
    let survey = prefix.survey(core.host(), &config).await;
    if let Some(reason) = survey.supersedes(&facts) {
        takeover::stop_acking(
            core,
            &core.services.backups,
            intake,
            reason,
            survey.shares_log(&facts),
        )
        .await;
    }
    // IMPORTANT: nobody would look for the hooks of an ID that only the brokers know.
    if facts.intake_log.is_none() && !is_bucket {
        let current = || core.config();
        while let Err(error) = prefix.register(core.host(), current()).await {
            waits(intake, &format!("cannot register the new node ID: {error}"));
            core.host().sleep(probe(core)).await;
        }
    }
    // Until the takeover tasks start, only the replay may advance the offsets.
    intake.log.overlap.limit_offset(Some(0));
    let mut history =
        startup::with_cover(&core.services.membership, survey.history(&config, &facts));
    if survey.may_defer_search(&facts) {
        defer_search(core, intake, &prefix, partition).await;
        history.is_new_node = true;
    }
    let began_us = core.host().mono_us();
    let owners = core.process.owners.clone();
    let summary = match at_boot(
        core,
        core.services.events.erased(),
        intake,
        core.store(),
        history,
        Arc::new(move |core, facts, id| {
            super::open::open_additional_shard(owners.of(core), facts, id)
        }),
    )
    .await
    {
        Ok(summary) => summary,
        Err(refusal) if needs_operator(&refusal) => {
            let why = survey.explain(&refusal, &intake.topic, &facts);
            return stay_unready(core, intake, &refusal, &why).await;
        }
        Err(refusal) => return Err(StartError::Message(intake.topic.way_on(&refusal))),
    };
    let us = core.host().mono_us().saturating_sub(began_us);
    let registry = core.registry();
    registry.node_observe(Metric::IntakeReplayDuration, 0, us);
    tracing::info!("recovered: {summary}");
    same_partition(core.store().facts().intake_partition, partition)?;
    let warnings = warnings(intake).await;
    let position = match config
        .intake
        .as_ref()
        .is_some_and(|intake| intake.recover_on_boot)
    {
        true => summary.read_below,
        false => {
            retry_until_ok(core, intake, |log| log.bounds(partition))
                .await
                .head
        }
    };
    startup::end_retirement(core, &core.services.membership).await;
    takeover::start(
        core,
        core.services.events.erased(),
        &core.services.backups,
        intake,
        prefix,
        &survey,
        position,
    );
    log_reset::start(core, &core.services.backups, intake);
    intake.status.set_boot_reason(None);
    intake.log.set_verified(true);
    intake.log.set_serving();
    intake.status.set_phase(Phase::Serving);
    let guarantee = guarantee(&core.config(), intake);
    match warnings.is_empty() {
        true => tracing::info!("{guarantee}"),
        false => tracing::warn!("{guarantee}; topic warnings: {}", warnings.join("; ")),
    }
    for to in 0..core.cores() {
        let owners = core.process.owners.clone();
        let call = move |there: &Rc<Core>| owners.of(there).may_serve.set();
        core.port().send(to, Message::Call(Box::new(call)));
    }
    Ok(())
}

/// Makes a joining node read its partition once it serves. A backup store that was emptied or rolled back has
/// forgotten IDs, so only the log can show that an ID is new.
async fn defer_search(
    core: &Rc<Running>,
    intake: &Arc<Intake>,
    prefix: &PrefixClient,
    partition: u32,
) {
    let bounds = retry_until_ok(core, intake, |log| log.bounds(partition)).await;
    let current = || core.config();
    while let Err(error) = prefix
        .defer_search(core.host(), current(), bounds.earliest)
        .await
    {
        waits(intake, &format!("cannot register the new node ID: {error}"));
        core.host().sleep(probe(core)).await;
    }
    tracing::info!("the node joins with a new ID, so intake.new_node applies to this start only");
}

/// Refuses the store of another node, whose seqs would mix with this node's. This is the first check.
fn refuse_foreign(store: Option<&str>, config: &str) -> Result<(), StartError> {
    match store {
        Some(store) if store != config => {
            Err(StartError::Refused(Box::new(Refusal::NodeMismatch {
                store: store.to_owned(),
                config: config.to_owned(),
            })))
        }
        _ => Ok(()),
    }
}

/// Checks that the node publishes to the partition recorded in the store, which is the one a replay reads.
fn same_partition(stored: Option<u32>, publishing: u32) -> Result<(), StartError> {
    match stored {
        Some(stored) if stored != publishing => Err(StartError::Partition { stored, publishing }),
        _ => Ok(()),
    }
}

/// Problems with the topic's settings that are only warnings in the startup line.
async fn warnings(intake: &Intake) -> Vec<String> {
    if !intake.is_verifying || intake.adapter.is_on_this_host() || intake.adapter.bucket().is_some()
    {
        return Vec::new();
    }
    let verified = intake.adapter.log().verify(intake.topic.expected).await;
    let warnings = verified.map(|verified| verified.warnings);
    let warnings = warnings.unwrap_or_default().into_iter();
    warnings.map(|warning| warning.to_string()).collect()
}

/// Repeats a request to the log until it succeeds.
async fn retry_until_ok<T>(
    core: &Rc<Running>,
    intake: &Intake,
    request: impl Fn(&dyn IntakeLog) -> Asked<T>,
) -> T {
    loop {
        match request(intake.adapter.log()).await {
            Ok(answer) => return answer,
            Err(error) => waits(intake, &intake.topic.what_to_do(&error)),
        }
        core.host().sleep(probe(core)).await;
    }
}

fn probe(core: &Rc<Running>) -> Duration {
    let config = core.config();
    Duration::from_millis(config.intake.as_ref().map_or(1_000, |i| i.probe_ms))
}

/// Records why startup is waiting for the intake log, and logs the reason if it has changed.
pub(crate) fn waits(intake: &Intake, why: &str) {
    if intake.status.set_boot_reason(Some(why.to_owned())) {
        tracing::warn!("not ready: {why}");
    }
}

async fn start_publishers(
    core: &Rc<Running>,
    intake: &Arc<Intake>,
    partition: u32,
) -> Result<(), StartError> {
    let (intake, owners) = (Arc::clone(intake), core.process.owners.clone());
    let opened = ask::every_core(core, TIMEOUT, move |core| {
        let (core, intake) = (owners.of(&core), Arc::clone(&intake));
        Box::pin(async move { start_publisher(&core, &intake, partition).await })
    });
    for (index, opened) in opened.await.into_iter().enumerate() {
        opened?.map_err(|error| StartError::Publisher(index, error))?;
    }
    Ok(())
}

async fn start_publisher(
    core: &Rc<Running>,
    intake: &Intake,
    partition: u32,
) -> Result<(), AskError> {
    let number = core.index() as u16;
    let ask = || intake.adapter.publisher(number, partition, &intake.node);
    core.publisher
        .open(retry_while_busy(core.host(), ask).await?);
    Ok(())
}

/// Repeats a request until the intake log's thread accepts it. All cores request their clients at the same
/// time, and with many cores the requests do not fit its queue.
async fn retry_while_busy<T, F>(host: &dyn Host, ask: impl Fn() -> F) -> Result<T, AskError>
where
    F: Future<Output = Result<T, AskError>>,
{
    loop {
        match ask().await {
            Err(AskError::Busy) => host.sleep(POLL_INTERVAL).await,
            answer => return answer,
        }
    }
}

/// Whether the refusal needs an operator's action, so that a restart would not help.
fn needs_operator(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Truncated { .. } | Refusal::Recreated { .. } | Refusal::NotRecovered
    )
}

/// Reports the refusal periodically until the node is stopped. Never returns.
async fn stay_unready(
    core: &Rc<Running>,
    intake: &Arc<Intake>,
    refusal: &Refusal,
    why: &str,
) -> Result<(), StartError> {
    let why = core.config().in_commands(why);
    intake
        .status
        .set_obstacle(Obstacle::of(refusal), Some(why.clone()));
    intake.status.set_phase(Phase::Refused);
    loop {
        tracing::error!("not ready, operator action required: {why}");
        core.host().sleep(LOG_INTERVAL).await;
    }
}

/// The startup line that states the durability guarantee.
fn guarantee(config: &Config, intake: &Intake) -> String {
    if let Some(log) = intake.adapter.bucket() {
        return super::banner::bucket_line(config, &log.describe());
    }
    let log = match intake.is_verifying {
        true => intake.adapter.log().describe(),
        false => format!("`{}` (intake topic settings UNVERIFIED)", intake.topic.name),
    };
    dual_line(&DualGuarantee {
        data_dir: &config.node.data_dir,
        log: &log,
        is_on_this_host: intake.adapter.is_on_this_host(),
        backup_interval_ms: config.backup.interval_ms,
        backup_max_age_ms: intake.topic.expected.backup_max_age_ms,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::cell::Cell;

    use ankusa_wal::sim::SimWorld;

    use super::*;

    #[test]
    fn store_of_another_node_is_refused_by_name() {
        assert!(refuse_foreign(None, "b").is_ok());
        assert!(refuse_foreign(Some("b"), "b").is_ok());
        let text = refuse_foreign(Some("a"), "b").unwrap_err().to_string();
        assert!(text.starts_with("intake_node_mismatch: "), "{text}");
        assert!(text.contains("`a`") && text.contains("`b`"), "{text}");
    }

    #[test]
    fn a_request_to_a_busy_log_client_is_repeated() {
        let world = SimWorld::new(1);
        let host = world.host();
        let asked = Cell::new(0);
        let ask = || async {
            asked.set(asked.get() + 1);
            match asked.get() {
                4 => Ok(()),
                _ => Err(AskError::Busy),
            }
        };
        let answer = world.block_on(retry_while_busy(&*host, ask)).unwrap();
        assert!(answer.is_ok());
    }
}
