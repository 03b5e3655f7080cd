//! The last step of a restore: opens each restored shard, records the new *incarnation* in it and pauses its replay
//! jobs. The incarnation is a number that each restore raises. The first shard also gets the lifecycle event and
//! the audit record.
//!
//! Blocking; the shards are opened on a temporary executor.

use std::rc::Rc;

use ankusa_config::Config;
use ankusa_cores::shard::store_config;
use ankusa_fleet_dedupe::Successor;
use ankusa_health::{QuarantineLoss, uptime};
use ankusa_jobs::replay::restored::pause_all;
use ankusa_recovery::restore::{Plan, RestoreError, Trail, stamp};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::executor::{self, CoreHost};
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::Restoring;
use ankusa_wal::open::read_only;
use ankusa_wal::{Host, ShardId};
use serde_json::{Value, json};

use crate::lost_periods::{Loss, LostPeriods, newest_quarantined_ms};
use crate::restore::{Request, Restored};

/// A restore of the final backup within this time of a clean stop counts as a planned replacement of the host, which
/// causes no warning about lost hooks. After a longer time, it is more likely that the node has run again without
/// reaching the backup store.
const PLANNED_MS: u64 = 3_600_000;

/// Writes the new incarnation to every shard in `into`, and records the restore in `lost-periods.json`. That
/// includes a period of possible loss, unless the intake log has the hooks since the backup.
pub(super) fn stamp_shards(
    system: &System,
    config: &Config,
    restored: &Restored,
    request: Request,
    into: &Restoring,
) -> Result<(), RestoreError> {
    let (config, facts) = (config.clone(), restored.plan.facts.clone());
    let is_lossy = config.intake.is_none() || !restored.was_dual;
    let age_ms = system
        .wall_ms()
        .abs_diff(restored.plan.manifest.began_at_ms);
    let is_planned = restored.is_final && restored.skipped.is_empty() && age_ms < PLANNED_MS;
    let mut loss = Loss {
        backup_ms: Some(restored.plan.manifest.began_at_ms),
        oldest_quarantined: None,
    };
    let ids = (0..facts.shards).map(ShardId);
    let dirs: Vec<_> = ids.map(|id| (id, into.shard_dir(id))).collect();
    let body = |value: Value| Some(value.to_string().into_bytes().into_boxed_slice());
    let mut trail = Trail {
        event: body(event(&restored.plan, system.wall_ms())),
        audit: body(audit_record(restored, request.actor)),
    };
    let is_in_log = !is_lossy && restored.plan.manifest.logs_quarantine();
    let mut quarantine = (!is_lossy && !is_in_log).then(|| QuarantineLoss {
        backup_ms: restored.plan.manifest.began_at_ms,
        restored_ms: system.wall_ms(),
        newest_ms: None,
    });
    let backup = (
        restored.plan.manifest.number,
        restored.plan.manifest.began_at_ms,
    );
    let own = system.clone();
    let choice = config.probe_backend().map_err(|error| RestoreError::Io {
        doing: "opening",
        path: config.node.data_dir.display().to_string(),
        source: std::io::Error::other(error),
    })?;
    let stamped = executor::run_core(system, choice.backend(), "restore", move || async move {
        let host = CoreHost::on(&own);
        for (id, dir) in dirs {
            let disk =
                NodeDisk::of_shard(&own, &host, &dir).map_err(|source| RestoreError::Io {
                    doing: "opening",
                    path: dir.display().to_string(),
                    source,
                })?;
            let store = store_config(&config, &facts, id, 1);
            let host = Rc::clone(&host) as Rc<dyn Host>;
            if facts.format > 1
                && !is_in_log
                && (is_lossy || config.may_quarantine() || config.managed.is_writable)
            {
                let read = read_only(&disk, &host, &store).await;
                let (state, _) = read.map_err(|source| RestoreError::Open {
                    shard: id,
                    source: source.into(),
                })?;
                loss.add_quarantine(&state);
                if let Some(own) = &mut quarantine {
                    own.newest_ms = own.newest_ms.max(newest_quarantined_ms(&state));
                }
            }
            let trail = std::mem::take(&mut trail);
            stamp(disk, host, store, facts.incarnation, trail, pause_all).await?;
        }
        let dir = &config.node.data_dir;
        uptime::note_restore(dir, backup.1, ankusa_events::history::last_seal_ms).map_err(
            |source| RestoreError::Io {
                doing: "writing",
                path: dir.display().to_string(),
                source,
            },
        )?;
        let mut file = LostPeriods::read(dir);
        let had_loss = file.is_open();
        file.restored_from = Some(backup);
        file.repeats_deliveries = request.repeats_deliveries;
        if is_lossy {
            let node = config.store_prefix();
            file = file.with_host(&node, Successor::Restore, loss, own.wall_ms());
        }
        if is_planned && !is_in_log {
            file.set_planned(backup.1, own.wall_ms(), is_lossy, had_loss);
        } else if !is_lossy {
            file.quarantine = quarantine;
        }
        file.write(dir).map_err(|error| RestoreError::Io {
            doing: "writing",
            path: error.path.display().to_string(),
            source: error.source,
        })
    });
    let failed = |why: String| RestoreError::Stamp {
        shard: ShardId(0),
        why,
    };
    stamped.map_err(failed)?
}

fn audit_record(restored: &Restored, actor: &str) -> Value {
    let mut detail = detail(&restored.plan);
    detail["store"] = json!(restored.role.name());
    detail["place"] = json!(restored.place);
    detail["hooks"] = json!(restored.plan.manifest.hooks());
    detail["skipped"] = json!(restored.skipped);
    json!({
        "actor": actor,
        "remote_ip": null,
        "action": "backup.restore",
        "tenant": null,
        "resource": restored.plan.manifest.node,
        "result": "ok",
        "detail": detail,
    })
}

/// The lifecycle event, in CloudEvents format.
fn event(plan: &Plan, now_ms: u64) -> Value {
    let at = jiff::Timestamp::from_millisecond(now_ms as i64).unwrap_or_default();
    let uuid = ankusa_recovery::backup::hex(&plan.facts.uuid.0);
    json!({
        "specversion": "1.0",
        "type": "io.ankusa.instance.restored",
        "source": format!("/ankusa/{}", plan.manifest.node),
        "id": format!("{uuid}-{}", plan.facts.incarnation),
        "time": at.to_string(),
        "data": detail(plan),
    })
}

fn detail(plan: &Plan) -> Value {
    json!({
        "node": plan.manifest.node,
        "incarnation": plan.facts.incarnation,
        "backup": plan.manifest.number,
        "backup_began_at": plan.manifest.began_at_ms,
        "offset": plan.manifest.offset(),
    })
}
