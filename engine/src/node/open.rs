//! Opens the shards of a core and restores their dedupe keys before the core accepts hooks.
//!
//! Runs on a shard core at startup. An additional shard that a replay needs is opened later.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ankusa_config::Config;
use ankusa_cores::shard::{self, Shard, ShardParts};
use ankusa_delivery::history::History;
use ankusa_delivery::sinks::CoreSinks;
use ankusa_runtime::disk::{self, NodeDisk};
use ankusa_wal::data_dir::{StoreFacts, shard_dir};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::HOOKS_ADMITTED_MAX;
use ankusa_wal::{Host, OpenError, ShardId, StoreConfig, mutations};

use super::error::StartError;
use super::running::Running;

/// Opens the shards whose number, modulo the number of cores, is this core's. The first is the home shard,
/// which takes new hooks. The others only drain.
pub(super) async fn open_shards(
    core: &Rc<Running>,
    facts: &StoreFacts,
    sinks: &Rc<CoreSinks>,
) -> Result<Vec<String>, StartError> {
    let cores = core.cores();
    let mut lines = Vec::new();
    for number in (core.index()..usize::from(facts.shards)).step_by(cores.max(1)) {
        lines.push(open_shard(core, facts, sinks, ShardId(number as u16)).await?);
    }
    Ok(lines)
}

/// Opens an additional shard on this core, after those opened at startup.
pub(super) fn open_additional_shard(
    core: Rc<Running>,
    facts: StoreFacts,
    id: ShardId,
) -> LocalFuture<Result<(), String>> {
    Box::pin(async move {
        let config = core.config();
        let sinks = Rc::new(core.sinks_of(&config, &config.catalog().in_file)?);
        let line = open_shard(&core, &facts, &sinks, id).await;
        let line = line.map_err(|error| error.to_string())?;
        tracing::info!(core = core.index(), "{line}");
        Ok(())
    })
}

/// Opens a shard and returns a log line that describes it.
async fn open_shard(
    core: &Rc<Running>,
    facts: &StoreFacts,
    sinks: &Rc<CoreSinks>,
    id: ShardId,
) -> Result<String, StartError> {
    let config = core.config();
    let dir = shard_dir(&config.node.data_dir, id);
    let begun = Instant::now();
    let disk = NodeDisk::of_shard(core.system(), &core.shared_host(), &dir).map_err(|source| {
        StartError::ShardDir {
            shard: id,
            dir: dir.clone(),
            source,
        }
    })?;
    let log = core.log.borrow().clone();
    let (sinks, deliveries) = core.deliveries(&config, sinks);
    let shard = Shard::open(ShardParts {
        disk,
        host: core.shared_host(),
        store: StoreConfig {
            // The node's budget enforces `wal.max_live_hooks`, which a reload can raise.
            max_live_hooks: HOOKS_ADMITTED_MAX.into(),
            ..shard::store_config(&config, facts, id, 1)
        },
        queue: shard::queue_limits(&config, 1),
        group: shard::group_limits(&config),
        deliveries,
        sinks,
        observer: Rc::clone(core.observer()),
        log,
    })
    .await
    .map_err(|error| StartError::OpenShard {
        shard: id,
        dir,
        advice: advice(&error, &config, id),
        source: Box::new(error),
    })?;
    shard.commit.set_upgrade(core.store().format_upgrade());
    if disk::has_volatile_cache(core.system(), facts) {
        shard.commit.serialize_small_groups();
    }
    if core
        .intake()
        .is_some_and(|intake| intake.adapter.bucket().is_some())
    {
        shard.commit.space_small_groups();
    }
    let history_bytes = config
        .history
        .max_bytes
        .div_ceil(u64::from(facts.shards.max(1)));
    shard
        .dispatch
        .history()
        .replace(History::new(history_bytes as usize, core.host().wall_ms()));
    let (report, took_ms) = (&shard.report, begun.elapsed().as_millis());
    let mut line = format!(
        "shard {id}: opened in {took_ms} ms, {} stored hooks",
        report.live_hooks
    );
    if report.frames_scanned > 0 {
        line += &format!(
            ", {} frames scanned ({} bytes)",
            report.frames_scanned, report.bytes_scanned
        );
    }
    if report.frames_rewritten > 0 || report.frames_dropped > 0 {
        line += &format!(
            ", {} rewritten, {} dropped",
            report.frames_rewritten, report.frames_dropped
        );
    }
    core.share_limits(&shard);
    shard.dispatch.set_hasher(core.hasher());
    let shard = Rc::new(shard);
    ankusa_events::history::attach(core, &core.services.events, &shard);
    core.add_shard(shard);
    Ok(line)
}

/// What the operator can do about a shard that does not open.
fn advice(error: &OpenError, config: &Config, id: ShardId) -> String {
    match (error, config.intake.is_some()) {
        (OpenError::Damaged(_), true) => {
            ". `ankusa recover` replaces the damaged data from the intake log and the backups; `ankusa wal verify` lists the damage".into()
        }
        (OpenError::Damaged(_), false) => {
            format!(". `ankusa wal verify` lists the damage; `ankusa wal repair --shard {id}` \
                 removes the damaged data and reports the lost hooks")
        }
        _ if is_disk_full(error) => format!(
            ". Each shard needs at least three segments of {} MiB. Add disk space, or for a new store lower wal.segment_bytes or node.cores",
            config.wal.segment_bytes >> 20
        ),
        _ => String::new(),
    }
}

fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<std::io::Error>() {
        Some(error) => error.kind() == std::io::ErrorKind::StorageFull,
        None => error.source().is_some_and(is_disk_full),
    }
}

/// Streams the unexpired dedupe rows of this core's shards to the cores that own their keys. Damaged or
/// missing rows are logged and skipped: they can cause a duplicate, but never lose a hook. Any other I/O
/// error fails the startup.
pub(super) async fn restore_claims(core: &Rc<Running>) -> Result<(), StartError> {
    let now_s = core.host().steady_ms() / 1000;
    let shards = core.shards();
    for shard in shards {
        let pause = || {
            mutations::point("boot.claims_slice");
            backpressure(core)
        };
        let restored = shard.restore_claims(core.claims(), now_s, pause).await;
        restored.map_err(|error| StartError::DedupeKeys(shard.id, Box::new(error)))?;
    }
    Ok(())
}

/// Announces that this core has sent all its dedupe rows, and waits until every core has.
pub(super) async fn all_claims(core: &Rc<Running>) {
    core.share_order();
    let now_s = core.host().steady_ms() / 1000;
    let shards = core.shards();
    for shard in shards {
        shard.restore_deferred(core.claims(), now_s);
        // No core may mint an ID before this, and the wait below ensures that.
        shard.dispatch.observe_stored_ids().await;
    }
    // IMPORTANT: call this after the recovery, which also restores keys. All rows must precede this message.
    core.claims().rows_done();
    core.claims().wait_for_all_rows().await;
}

/// Applies backpressure: waits until the other cores have room for more keys, then yields if due.
async fn backpressure(core: &Rc<Running>) {
    while core.port().held_back() > 0 || core.claims().must_pause_restore() {
        core.port().flush();
        core.host().sleep(Duration::from_millis(1)).await;
    }
    if core.host().must_yield() {
        core.host().yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use ankusa_wal::Damage;

    use super::*;

    #[test]
    fn a_damaged_shard_names_what_helps() {
        let damaged = OpenError::Damaged(Damage {
            kind: ankusa_wal::DamageKind::Data,
            what: "a frame",
            file: None,
            segment: None,
            offset: 0,
            lsns: None,
            seqs: None,
        });
        let disk = ankusa_config::testing::for_test("http: { ip: 127.0.0.1 }");
        let message = advice(&damaged, &disk, ShardId(3));
        assert!(
            message.contains("`ankusa wal repair --shard 3`"),
            "{message}"
        );
        assert!(
            !message.contains("restore"),
            "no backup is configured: {message}"
        );
        let dual = ankusa_config::testing::for_test(
            "wal: { type: dual }
http: { ip: 127.0.0.1 }
intake: { type: memory, node_id: n-1 }
backup: { enabled: true, max_age_ms: 1h, store: { type: local, root: /b }, signing_key: k }
",
        );
        assert!(advice(&damaged, &dual, ShardId(0)).contains("`ankusa recover`"));
    }
}
