//! The losses that a node reports for a day after a restore or a repair.
//!
//! A [`RecentLoss`] is a period in which acknowledged hooks may have been lost. It can concern all hooks or only the
//! quarantined ones. Its times are milliseconds since 1970. A *planned replacement* restores the final backup of a
//! clean stop, so it loses hooks only if the node has run again after that stop.
//!
//! `lost-periods.json` is in no backup, so the losses are also stored in a row of shard 0, and sent in the heartbeat
//! that the other nodes read. They then stay visible if the node is lost again, stopped or retired. Runs on core 0.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_cores::Core;
use ankusa_health::{QuarantineLoss, WARNING_MS, was_quarantining};
use ankusa_problems::Loss;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Host, State};
use serde::{Deserialize, Serialize};

use super::lost_periods::MARGIN_MS;

const KEY: &str = "restores";
const INTERVAL: Duration = Duration::from_secs(5);
/// Used in place of `INTERVAL` until a planned replacement has ended its first backup. That backup can reveal a loss
/// (see `has_had_twin`), which should be stored without delay.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(default)]
#[expect(missing_docs, reason = "doc comments would change the API schema")]
pub struct RecentLoss {
    pub only_quarantined: bool,
    /// Whether the node was quarantining hooks shortly before.
    pub is_likely: bool,
    /// Whether this was a planned replacement, which loses hooks only if the node ran again after its clean stop.
    pub after_clean_stop: bool,
    /// The time from which providers should resend, or 0 if it is unknown.
    pub from: u64,
    /// When the node found the loss.
    pub at: u64,
}

impl RecentLoss {
    /// The end of the period. It is later than `at`, because the previous host can still acknowledge hooks for a
    /// while after its replacement has started.
    pub fn until_ms(&self) -> u64 {
        self.at.saturating_add(MARGIN_MS)
    }

    /// When `status` stops reporting the loss, a day after it was found.
    pub fn shown_until_ms(&self) -> u64 {
        self.at.saturating_add(WARNING_MS)
    }

    /// The loss in the form that a problem has. `node` is the ID of the node that held the hooks.
    pub fn of_node(&self, node: &str) -> Loss {
        Loss {
            node: node.into(),
            from: Some(self.from).filter(|ms| *ms > 0),
            until: Some(self.until_ms()),
            only_quarantined: self.only_quarantined,
        }
    }
}

/// Drops the losses that are older than a day, and merges the others that agree in `after_clean_stop` and
/// `only_quarantined`. Pure.
pub fn merge(all: impl IntoIterator<Item = RecentLoss>, now_ms: u64) -> Vec<RecentLoss> {
    let mut kinds = BTreeMap::<_, RecentLoss>::new();
    for loss in all
        .into_iter()
        .filter(|loss| now_ms < loss.shown_until_ms())
    {
        let sum = kinds
            .entry((loss.after_clean_stop, loss.only_quarantined))
            .or_insert(loss);
        (sum.from, sum.at) = (sum.from.min(loss.from), sum.at.max(loss.at));
        sum.is_likely |= loss.is_likely;
    }
    kinds.into_values().collect()
}

/// Reads the losses that the node has stored. `state` must be that of shard 0.
pub fn stored(state: &State) -> Vec<RecentLoss> {
    let row = state.table(table::DROPS).get(KEY.as_bytes());
    row.and_then(|row| serde_json::from_slice(row).ok())
        .unwrap_or_default()
}

/// The losses of the last day: those in the home shard of `core`, and those that this process has found.
/// Only shard 0 stores them, so call this on core 0.
pub fn of_core(core: &Core, losses: &Losses) -> Vec<RecentLoss> {
    let mut all = core
        .home()
        .map(|home| stored(&home.store.state()))
        .unwrap_or_default();
    let registry = core.registry();
    let [at, from] = [Metric::PossibleLoss, Metric::PossibleLossResendFrom]
        .map(|metric| registry.total(metric, 0) * 1000);
    if at > 0 {
        all.push(RecentLoss {
            from,
            at,
            ..RecentLoss::default()
        });
    }
    if let Some(loss) = losses.quarantine {
        let is_likely = was_quarantining(loss.newest_ms, loss.backup_ms);
        if is_likely || core.config().may_quarantine() {
            all.push(RecentLoss {
                only_quarantined: true,
                is_likely,
                after_clean_stop: false,
                from: loss.backup_ms,
                at: loss.restored_ms,
            });
        }
    }
    let planned = losses
        .planned
        .as_ref()
        .map(|loss| match has_had_twin(losses) {
            true => RecentLoss {
                after_clean_stop: false,
                from: loss.from.saturating_sub(MARGIN_MS),
                ..*loss
            },
            false => *loss,
        });
    all.extend(planned.filter(|loss| !loss.only_quarantined || core.config().may_quarantine()));
    merge(all, core.host().wall_ms())
}

/// What the start of this process has learned about hooks that were lost with a host.
#[derive(Clone)]
pub struct Losses {
    planned: Option<RecentLoss>,
    quarantine: Option<QuarantineLoss>,
    was_empty: bool,
    backups: ankusa_backup::Backups,
}

impl Losses {
    /// Takes the losses from `periods`. `was_empty` tells whether this process has found its data directory empty.
    pub fn new(
        periods: &crate::lost_periods::LostPeriods,
        was_empty: bool,
        backups: ankusa_backup::Backups,
    ) -> Losses {
        Losses {
            planned: periods.planned,
            quarantine: periods.quarantine,
            was_empty,
            backups,
        }
    }
}

/// Whether another host restored the same backup and ran before this one. The hooks that it accepted are in no backup,
/// so they are lost even after a clean stop. Each restore raises a number, the *incarnation*, so a directory that was
/// just restored can find its own number in the backup store only if such a host wrote it.
fn has_had_twin(losses: &Losses) -> bool {
    losses.was_empty
        && losses
            .backups
            .shared
            .follows_own_incarnation
            .load(Ordering::SeqCst)
}

/// Keeps the row of losses in shard 0 current until the core stops. A failed write is repeated in the next round.
/// Returns at once on any core but core 0.
pub async fn store(core: Rc<Core>, losses: Losses) {
    let (0, Ok(home)) = (core.index(), core.home()) else {
        return;
    };
    while !core.is_stopping() {
        let may_find_twin =
            losses.was_empty && losses.planned.as_ref().is_some() && losses.backups.runs().1 == 0;
        let current = of_core(&core, &losses);
        let is_new = !current.is_empty() && current != stored(&home.store.state());
        if is_new {
            let mut batch = Batch::default();
            batch.put(table::DROPS, KEY, serde_json::json!(current).to_string());
            let _ = home.commit.write_rows(batch).await;
        }
        core.host()
            .sleep(if may_find_twin {
                FIRST_INTERVAL
            } else {
                INTERVAL
            })
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_shown_for_a_day() {
        let loss = RecentLoss {
            at: 1_000,
            ..RecentLoss::default()
        };
        let after_hours = |hours: u64| merge([loss], loss.at + hours * 3_600_000);
        assert_eq!((after_hours(23), after_hours(24)), (vec![loss], vec![]));
    }
}
