//! Stores copies of another node's hooks in a core's home shard, within half of this node's limits.
//!
//! The other half stays free for the hooks that this node receives itself. A copy that exceeds the limit of its tenant
//! or of the quarantine is *deferred*, and the later ones continue. At the limit of the node, the write stops.
//!
//! [`write()`] runs on a core, for the thread `fleet-rescue`. The *home shard* is the one that takes that core's new
//! hooks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_cores::Core;
use ankusa_cores::ingest::Entry;
use ankusa_limits::budget::Amount;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::format::envelope;
use ankusa_wal::state::{DeadLetter, RowState};
use ankusa_wal::{Delivery, DeliveryState, Host, Seq};

use super::RescueError;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// A hook of the other node, with its unfinished deliveries and whether it is quarantined or still to be archived.
#[derive(Clone)]
pub(super) struct Copy {
    pub(super) envelope: Vec<u8>,
    /// The unfinished deliveries: the sink's name, the attempts so far, and the state.
    pub(super) deliveries: Vec<(Box<[u8]>, u16, RowState)>,
    pub(super) needs_archive: bool,
    /// The hook's row in the quarantine index, if it is quarantined.
    pub(super) quarantine: Option<Vec<u8>>,
    /// The hash of the hook's group, if one of its sinks keeps an order.
    pub(super) group: Option<u64>,
}

/// A limit of this node, half of which a rescue may use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Limit {
    #[error("wal.max_live_hooks or the disk space")]
    Node,
    #[error("quarantine.max_hooks or quarantine.max_bytes")]
    Quarantine,
    #[error("the max_queue or max_queue_bytes of tenant {0}; other tenants are not affected")]
    Tenant(String),
}

impl Copy {
    /// Whether there is nothing to store.
    pub(super) fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && !self.needs_archive && self.quarantine.is_none()
    }

    /// The limit that applies to this hook besides that of the node.
    pub(super) fn limit(&self) -> Option<Limit> {
        if self.quarantine.is_some() {
            return Some(Limit::Quarantine);
        }
        let (_, tenant, _) = envelope::peek(&self.envelope);
        let is_due = |(.., state): &(_, _, RowState)| matches!(state, RowState::Due { .. });
        (self.deliveries.iter().any(is_due))
            .then(|| Limit::Tenant(String::from_utf8_lossy(tenant).into()))
    }
}

/// The use of one limit.
#[derive(Clone, Copy)]
struct Usage {
    used: Amount,
    limit: Amount,
}

impl Usage {
    /// Counts a hook, unless that would exceed half of the limit. A first hook always fits.
    fn take(&mut self, bytes: u64) -> bool {
        let after = self.used.plus(Amount::new(1, bytes));
        let is_over = after.count > self.limit.count / 2 || after.bytes > self.limit.bytes / 2;
        if is_over && self.used.count > 0 {
            return false;
        }
        self.used = after;
        true
    }
}

#[derive(Default)]
pub(super) struct Written {
    /// How many copies were stored, or need not be.
    pub(super) stored: usize,
    /// The indexes of the copies that their own [`Copy::limit`] has kept out.
    pub(super) deferred: Vec<usize>,
}

/// Stores or defers the copies in `range`, until the node's limit keeps one out. The limits in `full` have deferred an
/// earlier copy, so they defer all.
pub(super) async fn write(
    core: Rc<Core>,
    erased: Arc<ErasedIds>,
    copies: Arc<[Copy]>,
    range: Range<usize>,
    mut full: BTreeSet<Limit>,
) -> Result<Written, RescueError> {
    let home = core.home().map_err(|_| RowError::Unavailable)?;
    let room = home.commit.room_for_copies().await?;
    let config = core.config();
    let gauge = |metric| core.registry().total(metric, 0);
    let capacity = (gauge(Metric::StoreFreeBytes) + gauge(Metric::StoreDiskBytes))
        .saturating_sub(gauge(Metric::StoreMinFreeBytes));
    // Each core multiplies its own usage by the number of cores, so that it need not ask the others.
    let cores = core.cores() as u64;
    // Mismatches (requests with another hook's dedupe key but other content) are not counted. They stay until an
    // operator acts, so they could otherwise fill the half of the limit that a rescue may use, and block it
    // indefinitely.
    let own = {
        let state = home.store.state();
        let mismatches = state.mismatches();
        Amount::new(state.live_hooks(), state.live_bytes())
            .minus(Amount::new(mismatches.hooks, mismatches.bytes))
    };
    let of_node = gauge(Metric::StoreHooks).saturating_sub(home.commit.mismatches().count);
    let mut node = Usage {
        used: Amount::new((own.count * cores).max(of_node), own.bytes * cores),
        limit: Amount::new(config.wal.max_live_hooks, capacity),
    };
    let quarantine = Usage {
        used: Amount::new(
            gauge(Metric::QuarantineHooks),
            gauge(Metric::QuarantineBytes),
        ),
        limit: Amount::new(config.quarantine.max_hooks, config.quarantine.max_bytes),
    };
    // Times of death are limited to now, because the other node's clock may have been ahead.
    let now_ms = core.host().wall_ms();
    let mut usages = BTreeMap::new();
    let (mut batch, mut written) = (Batch::default(), Written::default());
    for (at, copy) in range.clone().zip(&copies[range]) {
        let ((id, tenant, source), len) =
            (envelope::peek(&copy.envelope), copy.envelope.len() as u64);
        if let Some(limit) = copy.limit() {
            let usage = usages.entry(limit.clone()).or_insert_with(|| match &limit {
                Limit::Tenant(tenant) => of_tenant(&core, tenant),
                _ => quarantine,
            });
            if full.contains(&limit) || !(erased.contains(id) || usage.take(len)) {
                full.insert(limit);
                written.deferred.push(at);
                continue;
            }
        }
        let is_needed = !copy.is_empty() && !erased.contains(id);
        if is_needed && (written.stored as u64 >= room || !node.take(len)) {
            break;
        }
        written.stored += 1;
        if !is_needed {
            continue;
        }
        if let Some(entry) = &copy.quarantine {
            // The quarantine index has one row per id, so the hook is skipped if this node already has it in
            // quarantine.
            if home
                .store
                .state()
                .table(table::QUARANTINE)
                .get(&id.0)
                .is_none()
            {
                let entry = Entry {
                    is_copy: true,
                    ..Entry::read(&id.0, entry)
                };
                batch.quarantine_copy(copy.envelope.clone(), &entry.value());
            }
            continue;
        }
        let mut deliveries = Vec::new();
        for (name, attempts, state) in &copy.deliveries {
            let sink = home.sink_no(tenant, source, name);
            let (state, due_ms, reason) = match (*state, state.dead_letter()) {
                (_, Some(DeadLetter { at_s, reason })) => (
                    DeliveryState::Dead,
                    now_ms.min(u64::from(at_s) * 1000),
                    reason,
                ),
                (RowState::Due { due_ms }, None) => (DeliveryState::Due, due_ms, 0),
                _ => continue,
            };
            deliveries.push(Delivery {
                seq: Seq(0),
                sink: sink.map_err(|_| RescueError::SinkNames)?,
                attempts: *attempts,
                due_ms,
                state,
                reason,
            });
        }
        batch.copy(copy.envelope.clone(), deliveries, copy.needs_archive);
    }
    let _sink_names = home.hold_sink_names();
    // The number of a sink must be durable before a hook that refers to it.
    if home.store.has_names_queued() && !home.commit.flush(FLUSH_TIMEOUT).await {
        return Err(RowError::Unavailable.into());
    }
    if batch.bytes() > 0 {
        home.commit.write_rows(batch).await?;
    }
    Ok(written)
}

fn of_tenant(core: &Core, tenant: &str) -> Usage {
    let limits = core.rate_limits();
    let (limit, _) = limits.of_tenant(tenant);
    Usage {
        used: limits.backlog(tenant).used(),
        limit: Amount::new(
            limit.max_queue.unwrap_or(u64::MAX),
            limit.max_queue_bytes.unwrap_or(u64::MAX),
        ),
    }
}
