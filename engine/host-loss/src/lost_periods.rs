//! Records in the data directory when hooks may have been lost, for `status` and fleet dedupe.
//!
//! *Fleet dedupe* keeps the dedupe keys of all nodes in Redis. It must know the lost periods, or it would drop a resent
//! event as a duplicate of the hook that was lost. Restores, recoveries and repairs run while the node is stopped and
//! Redis may be down, so they write `lost-periods.json` before they accept a loss. The running node publishes the
//! file's periods to Redis. A period stays *open* until the node starts, because the previous host may acknowledge
//! hooks until then. Blocking; runs offline, before the cores start, or on the Redis thread.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ankusa_config::{Config, DedupeScope};
use ankusa_fleet_dedupe::{
    Fleet, FleetError, Holder, Period, Periods, RecordComparison, Registration, Successor,
    unique_id, wall_ms,
};
use ankusa_health::{QuarantineLoss, WARNING_MS};
use ankusa_runtime::eprintln;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::{Home, StoreFacts, shard_dir};
use ankusa_wal::disk::flush;
use ankusa_wal::{HookId, ShardId, State, TableId};
use serde::{Deserialize, Serialize};

use super::recent_losses::RecentLoss;

pub use ankusa_fleet_dedupe::MARGIN_MS;

const FILE: &str = "lost-periods.json";

/// `lost-periods.json` could not be replaced durably.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", .path.display())]
pub struct WriteError {
    /// The path of the file.
    pub path: PathBuf,
    /// The error of the step that failed.
    pub source: io::Error,
}

/// The hooks that may be lost.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loss {
    /// When the restored backup began. `None` if hooks of any age may be lost.
    pub backup_ms: Option<u64>,
    /// The oldest hook in the backup's quarantine. If a hook was released after the backup and then lost, its
    /// dedupe key in Redis has such an old ID, so the period must begin there.
    pub oldest_quarantined: Option<HookId>,
}

impl Loss {
    /// Takes the quarantine of a restored shard into account.
    pub fn add_quarantine(&mut self, state: &State) {
        let first = state.table(TableId::QUARANTINE).iter().next();
        let first = first.and_then(|(key, _)| key.try_into().ok().map(HookId));
        self.oldest_quarantined = self.oldest_quarantined.into_iter().chain(first).min();
    }
}

/// When the newest quarantined hook of a shard was received.
pub fn newest_quarantined_ms(state: &State) -> Option<u64> {
    let (key, _) = state.table(TableId::QUARANTINE).before(None).next()?;
    Some(Period::time_of(HookId(key.try_into().ok()?)))
}

/// The content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LostPeriods {
    /// The periods in which hooks may have been lost. Fleet dedupe accepts a resent event of these periods as new.
    pub periods: Periods,
    /// The loss since the node last started, if any.
    open: Option<OpenPeriod>,
    /// The latest loss that a running node has reported. It is the source of the warning in `status`.
    warning: Option<Warning>,
    /// The UUID of this data directory, once it has been compared with the one that Redis has for the node. A
    /// difference means that the node has lost an earlier directory, and this field keeps that loss from being recorded
    /// at every start.
    compared_store: Option<String>,
    /// Set if the store was restored from a backup whose release did not write quarantined hooks to the intake log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantine: Option<QuarantineLoss>,
    /// The number of the backup from which the store was restored, and when that backup began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<(u64, u64)>,
    /// Whether the operator has chosen to repeat the deliveries that were made since that backup; see
    /// [`Request::repeats_deliveries`]. It applies until the store has recovered.
    ///
    /// [`Request::repeats_deliveries`]: crate::restore::Request::repeats_deliveries
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeats_deliveries: bool,
    /// Set if the store was restored from the final backup of a clean stop. The hooks that it describes are lost only
    /// if the node ran again after that stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<RecentLoss>,
    /// The IDs of the node's leases in Redis at its last stop. Fleet dedupe writes each key under a lease, and all
    /// hooks of these leases were in this directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stopped_leases: Vec<u32>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Warning {
    since_ms: u64,
    /// The time from which providers should resend. Zero if it is unknown.
    resend_from_ms: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct OpenPeriod {
    id: u32,
    /// The time from which providers should resend. Zero if it is unknown.
    resend_from_ms: u64,
}

impl LostPeriods {
    /// Reads the file. One that cannot be read counts as a loss of unknown extent.
    pub fn read(dir: &Path) -> LostPeriods {
        let path = dir.join(FILE);
        let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.unwrap_or_else(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => LostPeriods::default(),
            _ => {
                tracing::warn!(
                    "cannot read {}: {error}; all existing dedupe keys in Redis count as absent",
                    path.display()
                );
                LostPeriods::default().with(Loss::default(), wall_ms())
            }
        })
    }

    /// Adds a loss to the file, durably.
    pub fn record(dir: &Path, loss: Loss) -> Result<(), WriteError> {
        LostPeriods::read(dir).with(loss, wall_ms()).write(dir)
    }

    /// Adds the hooks that were lost with the host of `node`. That host may still be running. `successor` tells whether
    /// its hooks were taken over by a restore or copied by another node.
    pub(super) fn with_host(
        mut self,
        node: &str,
        successor: Successor,
        loss: Loss,
        now_ms: u64,
    ) -> LostPeriods {
        self.open.get_or_insert_with(|| OpenPeriod {
            id: Period::id_for(node, successor, u128::from_be_bytes(unique_id().0) as u32),
            resend_from_ms: u64::MAX,
        });
        self.with(loss, now_ms)
    }

    /// Whether a loss was recorded since the node last started.
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Records a *planned replacement*, a restore of the final backup of a clean stop at `stop_ms`. It causes no
    /// warning, but fleet dedupe still gets its period. `is_lossy` is false if only quarantined hooks can be
    /// missing. `had_loss` is true if a period was open before the restore, and that period then stays open.
    pub(super) fn set_planned(
        &mut self,
        stop_ms: u64,
        now_ms: u64,
        is_lossy: bool,
        had_loss: bool,
    ) {
        self.open = self.open.filter(|_| had_loss);
        self.planned = Some(RecentLoss {
            only_quarantined: !is_lossy,
            is_likely: false,
            after_clean_stop: true,
            from: stop_ms,
            at: now_ms,
        });
    }

    fn with(mut self, loss: Loss, now_ms: u64) -> LostPeriods {
        let backup_ms = loss.backup_ms.unwrap_or(0);
        let resend_from_ms = backup_ms.saturating_sub(MARGIN_MS);
        let open = self.open.get_or_insert_with(|| OpenPeriod {
            id: u128::from_be_bytes(unique_id().0) as u32,
            resend_from_ms,
        });
        open.resend_from_ms = open.resend_from_ms.min(resend_from_ms);
        let quarantined_ms = loss.oldest_quarantined.map_or(u64::MAX, Period::time_of);
        let period = Period {
            id: open.id,
            from_ms: open.resend_from_ms.min(quarantined_ms),
            to_ms: now_ms.max(backup_ms).saturating_add(MARGIN_MS),
        };
        self.periods.merge([period], now_ms);
        self
    }

    /// Replaces the file atomically.
    pub fn write(&self, dir: &Path) -> Result<(), WriteError> {
        let (path, temporary) = (dir.join(FILE), dir.join(format!("{FILE}.new")));
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            flush::sync_all(&file)?;
            fs::rename(&temporary, &path)?;
            flush::sync_all(&File::open(dir)?)
        };
        write().map_err(|source| WriteError { path, source })
    }

    /// Ends the open period as the node starts, and returns the file.
    pub fn close(system: &System, config: &Config, facts: &StoreFacts) -> LostPeriods {
        let (dir, now_ms) = (&config.node.data_dir, system.wall_ms());
        let mut file = LostPeriods::read(dir);
        if let Some(open) = file.open.filter(|open| open.resend_from_ms > 0) {
            tracing::warn!("{}", open.advice());
        }
        if !facts.gave_up.is_empty() {
            file = file.with(Loss::default(), now_ms);
        }
        if file.open.is_some() {
            file.end_open_period(now_ms);
            // A full disk must not stop the node. The period then ends at a later start.
            if let Err(error) = file.write(dir) {
                tracing::warn!("{error}");
            }
        }
        file
    }

    /// Ends the open period, if there is one, and starts the warning about it. The warning includes an earlier loss
    /// that is still being reported.
    fn end_open_period(&mut self, now_ms: u64) {
        let Some(open) = self.open.take() else {
            return;
        };
        let period = Period {
            id: open.id,
            from_ms: open.resend_from_ms,
            to_ms: now_ms + MARGIN_MS,
        };
        self.periods.merge([period], now_ms);
        let current = self
            .warning
            .filter(|w| now_ms.saturating_sub(w.since_ms) < WARNING_MS);
        let earlier_ms = current.map_or(u64::MAX, |warning| warning.resend_from_ms);
        self.warning = Some(Warning {
            since_ms: now_ms,
            resend_from_ms: open.resend_from_ms.min(earlier_ms),
        });
    }

    /// Sets the gauges from which `status` and the alert report a loss.
    pub fn set_gauges(&self, registry: &Registry) {
        if let Some(warning) = self.warning {
            let set = |metric, ms: u64| registry.node_set_series(metric, 0, ms / 1000);
            set(Metric::PossibleLossResendFrom, warning.resend_from_ms);
            set(Metric::PossibleLoss, warning.since_ms);
        }
    }

    /// Returns what fleet dedupe registers in Redis for this node, or `None` if the node has no WAL. If Redis shows
    /// that the node ran on another data directory before, the hooks of that directory are recorded as lost.
    pub fn registration(
        &self,
        system: &System,
        config: &Config,
        facts: &StoreFacts,
        registry: &Arc<Registry>,
    ) -> Option<Registration> {
        let name = config.store_prefix();
        let store = hex::encode(facts.uuid.0);
        let is_compared = self.compared_store.as_ref() == Some(&store);
        let (mut file, dir) = (self.clone(), config.node.data_dir.clone());
        file.compared_store = Some(store.clone());
        let (node, registry, system) = (name.clone(), Arc::clone(registry), system.clone());
        let record: RecordComparison = Box::new(move |is_replacement| {
            if is_replacement {
                tracing::warn!(
                    "Redis shows that node {node} ran on another store before, so undelivered \
                     hooks of any age may be lost. All existing dedupe keys in Redis count as \
                     absent. Ask the providers to resend the events that the consumers lack"
                );
                let now_ms = system.wall_ms();
                file = file.with(Loss::default(), now_ms);
                file.end_open_period(now_ms);
                file.set_gauges(&registry);
            }
            if let Err(error) = file.write(&dir) {
                tracing::warn!("{error}");
            }
            file.periods
        });
        config.has_wal().then(|| Registration {
            holder: Holder {
                restore_period_end_ms: self.periods.restore_end_ms(&name),
                has_intake_log: config.intake.is_some(),
                stopped_leases: self.stopped_leases.clone(),
                node: name,
                store,
            },
            record: (!is_compared).then_some(record).into(),
        })
    }
}

impl OpenPeriod {
    fn advice(self) -> String {
        match self.resend_from_ms {
            0 => {
                "undelivered hooks of any age may be lost. Ask the providers to resend the events \
                  that the consumers lack"
                    .into()
            }
            from_ms => format!(
                "hooks that this node acknowledged since {time} may be lost. Ask the providers to \
                 resend all events since {time}",
                time = ankusa_runtime::text::time(from_ms)
            ),
        }
    }
}

/// Stops fleet dedupe, and records the IDs of its leases. When the next process finds them in the file, it knows that
/// the directory has the hooks of those leases, and was not replaced by an older copy.
pub fn stop_dedupe(fleet: Fleet, dir: &Path) {
    let stopped_leases = fleet.stop();
    if stopped_leases.is_empty() {
        return;
    }
    let file = LostPeriods {
        stopped_leases,
        ..LostPeriods::read(dir)
    };
    if let Err(error) = file.write(dir) {
        tracing::warn!("{error}; other nodes may accept retries of earlier hooks as new");
    }
}

/// Records a loss if a shard has no WAL files and the operator has created the file `start-anew` in it, to give up its
/// hooks. Call this before the data directory is opened, because opening removes that file.
pub fn record_abandoned_shards(dir: &Path) -> Result<(), WriteError> {
    let shards = Home::peek(dir).map_or(0, |facts| facts.shards);
    let has_slot = |shard: &Path| {
        let mut files = std::fs::read_dir(shard).into_iter().flatten().flatten();
        files.any(|file| ankusa_wal::is_slot_file(&file.file_name().to_string_lossy()))
    };
    let is_abandoned = |shard: PathBuf| shard.join("start-anew").exists() && !has_slot(&shard);
    if (0..shards).any(|shard| is_abandoned(shard_dir(dir, ShardId(shard)))) {
        LostPeriods::record(dir, Loss::default())?;
    }
    Ok(())
}

/// Tells the operator of an offline command what to resend, if a period is open, and publishes it.
pub fn announce(config: &Config) {
    let file = LostPeriods::read(&config.node.data_dir);
    if let Some(open) = file.open {
        eprintln!("warning: {}", open.advice());
        publish(config, file.periods);
    }
}

/// Records and publishes a loss for `ankusa backup set-aside`, which gives up the hooks that only the backups held.
/// The command may run on another host than the node, so a failure is only reported.
pub fn announce_set_aside(config: &Config) {
    let dir = &config.node.data_dir;
    if config.dedupe.scope == DedupeScope::Fleet || dir.exists() {
        let file = LostPeriods::read(dir).with(Loss::default(), wall_ms());
        if let Err(error) = file.write(dir) {
            eprintln!("warning: {error}; the node will not report the lost period when it starts");
        }
        publish(config, file.periods);
    }
}

/// Publishes to Redis that hooks of `node` are lost, because the *rescue* that copied them to this node was
/// incomplete.
pub fn publish_of_peer(
    system: &System,
    config: &Config,
    node: &str,
    loss: Loss,
) -> Result<(), FleetError> {
    let periods = LostPeriods::default()
        .with_host(node, Successor::Rescue, loss, system.wall_ms())
        .periods;
    match (config.dedupe.scope, &config.dedupe.redis_url) {
        (DedupeScope::Fleet, Some(url)) => Fleet::publish(system, url, &config.dedupe, periods),
        _ => Ok(()),
    }
}

fn publish(config: &Config, periods: Periods) {
    let (DedupeScope::Fleet, Some(url)) = (config.dedupe.scope, &config.dedupe.redis_url) else {
        return;
    };
    match Fleet::publish(&System::REAL, url, &config.dedupe, periods) {
        Ok(()) => eprintln!("Redis has the lost period, so all nodes accept the resent events"),
        Err(error) => eprintln!(
            "warning: cannot write the lost period to Redis: {error}. Until this node has started \
             and connected to Redis, other nodes drop resent events as duplicates"
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn ranges(periods: &Periods) -> Vec<(u64, u64)> {
        let periods: Vec<Period> = serde_json::from_value(serde_json::json!(periods)).unwrap();
        periods.iter().map(|p| (p.from_ms, p.to_ms)).collect()
    }

    #[test]
    fn a_period_spans_the_quarantine_the_backup_and_a_clock_that_is_behind() {
        let mut loss = Loss {
            backup_ms: Some(9 * HOUR_MS),
            oldest_quarantined: None,
        };
        let file = LostPeriods::default().with(loss, 8 * HOUR_MS);
        let expected = (9 * HOUR_MS - MARGIN_MS, 9 * HOUR_MS + MARGIN_MS);
        assert_eq!(ranges(&file.periods), [expected]);
        loss.oldest_quarantined = Some(HookId((u128::from(HOUR_MS) << 80).to_be_bytes()));
        let file = file.with(loss, 10 * HOUR_MS);
        assert_eq!(ranges(&file.periods), [(HOUR_MS, 10 * HOUR_MS + MARGIN_MS)]);
        let advice = file.open.unwrap().advice();
        assert!(advice.ends_with("since 1970-01-01T08:45:00Z"), "{advice}");
    }

    #[test]
    fn the_leases_that_release_0_13_has_stored_at_a_stop_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let stored = r#"{
  "periods": [],
  "open": null,
  "warning": null,
  "compared_store": "a185b361cde6000e7f787a490f1f85ff",
  "stopped_leases": [
    4144248250
  ]
}"#;
        fs::write(dir.path().join(FILE), stored).unwrap();
        let file = LostPeriods::read(dir.path());
        assert_eq!(file.stopped_leases, [4_144_248_250]);
        assert!(file.open.is_none());
    }

    #[test]
    fn only_the_first_start_extends_a_period_and_a_damaged_file_covers_all_keys() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = ankusa_config::testing::for_test("http: { ip: 127.0.0.1 }");
        config.node.data_dir = dir.path().into();
        let close =
            || ranges(&LostPeriods::close(&System::REAL, &config, &StoreFacts::fresh(1)).periods);
        assert_eq!(close(), []);
        let restored_ms = wall_ms() - 5 * HOUR_MS;
        let loss = Loss {
            backup_ms: Some(restored_ms),
            oldest_quarantined: None,
        };
        let file = LostPeriods::default().with(loss, restored_ms);
        file.write(dir.path()).unwrap();
        let closed = close();
        assert!(closed[0].1 > wall_ms() && closed.len() == 1);
        assert!(LostPeriods::read(dir.path()).open.is_none());
        assert_eq!(close(), closed);
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(close()[0].0, 0);
    }
}
