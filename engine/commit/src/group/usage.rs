//! Counts one shard's hooks in the node's budgets: the commit queue, live hooks and tenant backlogs.
//!
//! All cores share the budgets, and a *lease* is this shard's part of one. A hook is added to the leases when it is
//! queued. Whenever the commit task has run, the leases are set to what the queue and the store really have. That
//! also counts the hooks that a restart or a replay has added, and drops those that a fence has rolled back.
//!
//! Runs on the shard's core.

use std::collections::BTreeMap;
use std::sync::Arc;

use ankusa_limits::budget::{Amount, Budgets, Lease, Resource};
use ankusa_wal::{SinkNo, State};

use super::{Committer, Item};

const ONE_HOOK: Amount = Amount::new(1, 0);

pub(super) struct Usage {
    pub(super) budgets: Arc<Budgets>,
    queue: Lease,
    live: Lease,
    mismatches: Lease,
    /// The store counts each hook under its first sink, which identifies the tenant.
    backlogs: BTreeMap<SinkNo, Backlog>,
}

/// The part of a tenant's backlog that is in this shard.
struct Backlog {
    /// A sink's number can be reused for another tenant, so this is compared on each change.
    tenant: Box<[u8]>,
    owed: Lease,
    mismatches: Lease,
}

impl Usage {
    pub(super) fn new(budgets: &Arc<Budgets>, committer: &Committer, live_max: u64) -> Usage {
        let lease = |resource, count, bytes| {
            let budget = budgets.get(resource);
            budget.set_limit(Amount::new(count, bytes));
            Lease::new(budget)
        };
        let queue = committer.limits;
        Usage {
            budgets: Arc::clone(budgets),
            queue: lease(
                Resource::CommitQueue,
                queue.records_max as u64,
                queue.bytes_max as u64,
            ),
            live: lease(Resource::LiveHooks, live_max, u64::MAX),
            mismatches: Lease::new(budgets.get(Resource::Mismatches)),
            backlogs: BTreeMap::new(),
        }
    }

    /// Whether the node has reached its limit of live hooks.
    pub(super) fn is_full(&mut self) -> bool {
        !self.has_room(1)
    }

    /// Whether that limit allows this many more.
    pub(super) fn has_room(&mut self, hooks: u64) -> bool {
        let fits = self.live.take(Amount::new(hooks, 0));
        if fits {
            self.live.give(Amount::new(hooks, 0));
        }
        fits
    }

    /// Reserves room for one hook. If it is not queued after all, call [`Usage::update`].
    ///
    /// A background job limits its own hooks, so they take no room in the commit queue's budget.
    pub(super) fn reserve(&mut self, item: &dyn Item, bytes: usize) -> bool {
        (item.is_background() || self.queue.take(Amount::new(1, bytes as u64)))
            && self.live.take(ONE_HOOK)
    }

    pub(super) fn update(&mut self, committer: &mut Committer, state: &mut State) {
        let waiting = committer.waiting() as u64;
        let building = committer.building().map_or(0, |group| group.entries.len());
        self.queue.set(committer.limited);
        self.live.set(Amount::new(
            state.live_hooks() + waiting + building as u64,
            0,
        ));
        while let Some((sink, backlog)) = state.take_changed_backlog() {
            // The sink's number no longer has a name, because the sink was removed or a repair has discarded the
            // record of its name.
            let Some(name) = state.names().get(sink) else {
                self.backlogs.remove(&sink);
                continue;
            };
            let lease = |resource| Lease::new(self.budgets.get(resource));
            let new = || Backlog {
                tenant: name.tenant.clone(),
                owed: lease(Resource::TenantBacklog(name.tenant.clone())),
                mismatches: lease(Resource::TenantMismatches(name.tenant.clone())),
            };
            let entry = self.backlogs.entry(sink).or_insert_with(new);
            if entry.tenant != name.tenant {
                *entry = new();
            }
            let amount = |of: ankusa_wal::state::Backlog| Amount::new(of.hooks, of.bytes);
            entry.owed.set(amount(backlog.owed));
            entry.mismatches.set(amount(backlog.mismatches));
            self.mismatches.set(amount(state.mismatches()));
        }
        // A reservation counts a hook in its tenant's backlog until the store does. Drop the reservations only
        // after the leases are updated, so that the hook is counted at all times.
        if building == 0 {
            committer.reservations.clear();
        }
    }
}
