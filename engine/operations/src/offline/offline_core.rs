//! Opens the shards of a stopped node, and connects them to the intake log. Runs on the single core of `ankusa
//! recover`.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::claims::ClaimRouter;
use ankusa_commit::dual::{CoreLog, CoreLogParts, NodeLog};
use ankusa_config::{Config, IntakeConfig};
use ankusa_cores::log::{Adapter, LogMetrics, Topic, dual_settings};
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::shard::{self, CoreObserver, Shard, ShardParts};
use ankusa_delivery::dispatch::{self, Plan, SinkTable};
use ankusa_host_loss::recovery::heal::{self, Healing};
use ankusa_runtime::eprintln;
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::metrics::{MetricsConfig, Registry};
use ankusa_storage::recover::OpenShard;
use ankusa_wal::data_dir::{StoreFacts, StoreOrigin, shard_dir};
use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::{Host, OpenError, ShardId};

use super::error::RecoverError;
use super::progress::check_progress_printer;

/// The environment that shards need offline. It has no listener, deliveries or other cores.
#[derive(Clone)]
pub(super) struct OfflineCore {
    config: Arc<Config>,
    host: Rc<CoreHost>,
    observer: Rc<CoreObserver>,
    pub(super) log: Rc<CoreLog>,
}

impl OfflineCore {
    pub(super) async fn start(
        config: &Arc<Config>,
        intake: &IntakeConfig,
        adapter: &Adapter,
        facts: &StoreFacts,
        host: &Rc<CoreHost>,
    ) -> Result<OfflineCore, RecoverError> {
        let settings = dual_settings(config).ok_or(RecoverError::NotDual)?;
        let registry = Registry::new(MetricsConfig {
            cores: 1,
            sources: Vec::new(),
            sinks: Vec::new(),
            with_intake: true,
        });
        let observer = CoreObserver::new(&registry, 0, config).map_err(RecoverError::Message)?;
        let (log, topic) = (adapter.log(), Topic::of(config, intake));
        let why = |error| RecoverError::Log(topic.what_to_do(&error));
        let verified = log.verify(topic.expected).await.map_err(why)?;
        let partition = match verified.existing_partition(facts.intake_partition) {
            Some(partition) => partition,
            None => {
                let assigned = log.assign_partition(&intake.node_id).await;
                assigned.map_err(why)?
            }
        };
        let head = log.bounds(partition).await.map_err(why)?.head;
        let publisher = adapter.publisher(0, partition, &intake.node_id).await;
        let node_log = NodeLog::new(settings, 1);
        // Another node with this ID may be writing to the log. Each shard stores the log position up to which it has
        // all records, and only the replay may advance that position. The limit keeps this process's own writes from
        // doing so.
        node_log.overlap.limit_offset(Some(0));
        node_log.note_head(head, node_log.ask_head());
        let keys = config.dedupe.max_keys as usize;
        let router = ClaimRouter::new(0, 1, keys, u64::MAX, Box::new(|_, _| {}));
        let core_log = CoreLog::new(CoreLogParts {
            node: node_log,
            core: 0,
            publisher: publisher.map_err(why)?,
            host: Rc::clone(host) as Rc<dyn Host>,
            claims: Rc::new(router),
            observer: Rc::new(LogMetrics(Rc::clone(&observer.metrics))),
        });
        core_log.start();
        Ok(OfflineCore {
            config: Arc::clone(config),
            host: Rc::clone(host),
            observer,
            log: core_log,
        })
    }

    pub(super) async fn open(
        &self,
        keeper: &HomeKeeper,
        id: ShardId,
        dir: &Path,
    ) -> Result<Rc<Shard<GlommioDisk>>, OpenError> {
        let disk = GlommioDisk::open(dir).map_err(|source| OpenError::Io {
            doing: "opening the directory",
            source,
        })?;
        let config = &self.config;
        let opened = Shard::open(ShardParts {
            disk,
            host: Rc::clone(&self.host) as Rc<dyn Host>,
            store: shard::store_config(config, &keeper.facts(), id, 1),
            queue: shard::queue_limits(config, 1),
            group: shard::group_limits(config),
            deliveries: dispatch::limits(&config.dispatch, config.dispatch.max_inflight, 1),
            sinks: Rc::new(NoSinks),
            observer: Rc::clone(&self.observer),
            log: Some(Rc::clone(&self.log)),
        });
        let shard = opened.await?;
        shard.commit.set_upgrade(keeper.format_upgrade());
        Ok(Rc::new(shard))
    }

    /// Opens a shard, and discards its damaged data if it does not open otherwise. What was discarded is recorded in
    /// the store's metadata. If the shard opens as it is but has hooks that cannot be read, the `Healing` lists them.
    pub(super) async fn open_or_heal(
        &self,
        keeper: &HomeKeeper,
        id: ShardId,
    ) -> Result<(Rc<Shard<GlommioDisk>>, Option<Healing>), RecoverError> {
        let (dir, facts) = (shard_dir(&self.config.node.data_dir, id), keeper.facts());
        // A restored store needs no check, because the restore has just read all of it.
        let is_doubtful = facts.origin == StoreOrigin::Existing;
        let found = is_doubtful
            .then(|| heal::find_damage(&dir, id, facts.uuid.0, &mut check_progress_printer(id)));
        match self.open(keeper, id, &dir).await {
            Ok(shard) => {
                let found = found.transpose().map_err(RecoverError::Message)?;
                Ok((shard, found.filter(|found| !found.unreadable.is_empty())))
            }
            Err(OpenError::Damaged(damage)) => {
                eprintln!(
                    "shard {id}: acked data is damaged: {damage}; repairing it from the intake log and the backups"
                );
                let mut note = |gave_up| keeper.note_gave_up(gave_up).map_err(|e| e.to_string());
                heal::heal(&dir, id, facts.uuid.0, &damage, &mut note)
                    .map_err(RecoverError::Message)?;
                let shard = self
                    .open(keeper, id, &dir)
                    .await
                    .map_err(|e| RecoverError::of_shard(id, &dir, e))?;
                Ok((shard, None))
            }
            Err(error) => Err(RecoverError::of_shard(id, &dir, error)),
        }
    }

    pub(super) fn opener(&self, keeper: &HomeKeeper) -> OpenShard<GlommioDisk> {
        let (core, keeper) = (self.clone(), keeper.clone());
        Box::new(move |id| {
            let (core, keeper) = (core.clone(), keeper.clone());
            Box::pin(async move {
                let dir = shard_dir(&core.config.node.data_dir, id);
                let opened = core.open(&keeper, id, &dir).await;
                Ok(opened.map_err(|e| RecoverError::of_shard(id, &dir, e).to_string())? as _)
            })
        })
    }
}

/// An empty sink table, because offline recovery delivers nothing.
struct NoSinks;

impl SinkTable for NoSinks {
    fn plan(&self, _name: &ankusa_wal::SinkName) -> Option<Plan> {
        None
    }
}
