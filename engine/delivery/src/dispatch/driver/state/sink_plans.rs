//! The configuration that each sink of a shard has at the moment. The *table* is the configuration of
//! all sinks, and a *plan* is the settings and the client that were built from it for one sink.
//!
//! A shard can have tens of thousands of sinks, and a reload may have to build each of them. A reload
//! therefore only replaces the table, and marks every sink as *outdated*. The dispatcher then
//! installs the new plans a few at a time, and that of any sink which it is about to use.
//!
//! Invariant: an outdated sink starts no attempt, because the reload may have paused or removed it,
//! or changed its address. The dispatcher checks [`SinkPlans::is_outdated`] before each start.
//!
//! Runs on the shard's core.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use ankusa_runtime::metrics::SourceSinkLabel;
use ankusa_wal::SinkNo;

use crate::dispatch::driver::plan::{Plan, SinkTable};
use crate::dispatch::scheduler::lanes::TenantNo;

pub(crate) struct SinkPlans {
    /// The configuration of the last reload.
    table: Rc<dyn SinkTable>,
    /// The installed plans, by sink number. `None` if the sink was removed or has not been looked up.
    plans: Vec<Option<Plan>>,
    outdated: BTreeSet<SinkNo>,
    /// The removed sinks that keep their plan for a grace period, each with the monotonic time of its end.
    /// The period lets a sink deliver the hooks whose commit had begun when it was removed.
    grace_ends_ms: BTreeMap<SinkNo, u64>,
    /// The cached metric labels, by sink number.
    labels: Vec<Option<SourceSinkLabel>>,
    tenants: HashMap<Box<[u8]>, TenantNo>,
}

impl SinkPlans {
    pub(crate) fn new(table: Rc<dyn SinkTable>) -> SinkPlans {
        SinkPlans {
            table,
            plans: Vec::new(),
            outdated: BTreeSet::new(),
            grace_ends_ms: BTreeMap::new(),
            labels: Vec::new(),
            tenants: HashMap::new(),
        }
    }

    pub(crate) fn table(&self) -> Rc<dyn SinkTable> {
        Rc::clone(&self.table)
    }

    /// Replaces the configuration. The installed plans of `sinks` become outdated.
    pub(crate) fn reload(&mut self, table: Rc<dyn SinkTable>, sinks: Vec<SinkNo>) {
        self.table = table;
        self.labels.clear();
        self.outdate(sinks);
    }

    /// Marks exactly these sinks as outdated.
    pub(crate) fn outdate(&mut self, sinks: Vec<SinkNo>) {
        self.outdated = BTreeSet::from_iter(sinks);
    }

    #[inline]
    pub(crate) fn is_outdated(&self, sink: SinkNo) -> bool {
        self.outdated.contains(&sink)
    }

    pub(crate) fn first_outdated(&self) -> Option<SinkNo> {
        self.outdated.first().copied()
    }

    /// Clears the mark, and returns whether the sink had it. The caller must then configure the sink.
    #[inline]
    pub(crate) fn take_outdated(&mut self, sink: SinkNo) -> bool {
        self.outdated.remove(&sink)
    }

    /// The installed plan.
    #[inline]
    pub(crate) fn plan(&self, sink: SinkNo) -> Option<&Plan> {
        self.plans.get(usize::from(sink.0))?.as_ref()
    }

    /// Installs a sink's plan, or `None` for a removed sink. That ends its grace period.
    pub(crate) fn install(&mut self, sink: SinkNo, plan: Option<Plan>) {
        let at = usize::from(sink.0);
        if self.plans.len() <= at {
            self.plans.resize(at + 1, None);
        }
        self.plans[at] = plan;
        self.grace_ends_ms.remove(&sink);
    }

    /// `None` unless the sink was removed and still has its plan.
    pub(crate) fn grace_end_ms(&self, sink: SinkNo) -> Option<u64> {
        self.grace_ends_ms.get(&sink).copied()
    }

    pub(crate) fn set_grace_end(&mut self, sink: SinkNo, end_ms: u64) {
        self.grace_ends_ms.insert(sink, end_ms);
    }

    #[inline]
    pub(crate) fn cached_label(&self, sink: SinkNo) -> Option<SourceSinkLabel> {
        *self.labels.get(usize::from(sink.0))?
    }

    /// Keeps a sink's metric label until the next reload. `None` forgets it.
    pub(crate) fn cache_label(&mut self, sink: SinkNo, label: Option<SourceSinkLabel>) {
        let at = usize::from(sink.0);
        if self.labels.len() <= at {
            self.labels.resize(at + 1, None);
        }
        self.labels[at] = label;
    }

    /// The scheduler's number for a tenant. The scheduler shares attempts fairly between tenants, and
    /// indexes them by this number. A new tenant gets the next one.
    pub(crate) fn tenant_no(&mut self, tenant: &[u8]) -> TenantNo {
        let next = TenantNo(self.tenants.len() as u32);
        match self.tenants.get(tenant) {
            Some(no) => *no,
            None => *self.tenants.entry(tenant.into()).or_insert(next),
        }
    }
}
