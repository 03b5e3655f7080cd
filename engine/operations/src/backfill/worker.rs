//! The task that runs the backfills of one source, one at a time. Runs on core 0.
//!
//! A *run* lists GitHub's deliveries of a period, and requests the failed events again. An *automatic* run starts at
//! the stored position, only on the fleet's leader, and moves the position when it completes. A *manual* run examines
//! the period that an operator gave, and interrupts an automatic one.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_config::backfill::BackfillConfig;
use ankusa_config::managed;
use ankusa_runtime::metrics::BackfillFault;
use ankusa_runtime::names::SourceId;
use ankusa_wal::Host;
use futures_lite::FutureExt;

use super::Backfills;
use super::github::{GitHub, Redelivery, RunError};
use super::plan::{Event, Events, Position, Requests, Step, next_step};

const TICK: Duration = Duration::from_millis(250);
/// The most pages that one run reads. Older deliveries are left out.
const PAGES_MAX: usize = 2000;
/// The longest delay after a failed run.
const RETRY_MS_MAX: u64 = 60_000;
/// The most failed events that a report lists.
const LISTED_MAX: usize = 100;
/// How long a period that was left out is reported.
const GAP_SHOWN_MS: u64 = 86_400_000;

/// The report of a run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// When the run began, in milliseconds since 1970.
    pub began_ms: u64,
    /// The start of the period that the run examines, in milliseconds since 1970.
    pub since_ms: u64,
    /// The run only lists the failed events, and requests no redelivery.
    pub dry_run: bool,
    /// False while the run is in progress.
    pub has_ended: bool,
    /// The delivery attempts that GitHub has listed in the period.
    pub examined: u64,
    /// Set if the run stopped at the limit on pages: the time of the oldest delivery that it examined.
    pub cut_at_ms: Option<u64>,
    /// The events without a successful attempt.
    pub failed: u64,
    /// The oldest failed events.
    pub listed: Vec<Event>,
    /// The redeliveries that GitHub accepted.
    pub requested: u64,
    /// The redeliveries that GitHub refused, or may have throttled.
    pub refused: u64,
    /// Why the run ended early.
    pub error: Option<String>,
}

/// The state of one source's backfill, which its task shares with the admin API.
pub struct Worker {
    /// The source whose events are requested.
    pub name: SourceId,
    /// The source's `backfill` settings. If they change, a new worker replaces this one.
    pub config: Arc<BackfillConfig>,
    /// The last automatic run that ended.
    pub last: RefCell<Option<Run>>,
    /// The automatic runs that have failed in a row.
    pub failures: Cell<u32>,
    /// The run that an operator last asked for.
    pub manual: RefCell<Option<Run>>,
    /// Where the next automatic run continues. It is stored when a run completes.
    pub position: RefCell<Position>,
    /// The end of a pause that GitHub asked for, on the monotonic clock.
    pub paused_until_us: Cell<u64>,
    /// Set when the source's settings have changed or were removed. The worker's task then ends.
    pub(super) is_retired: Cell<bool>,
    /// The redeliveries that this worker has requested, by the GUID of the event.
    requests: RefCell<HashMap<String, Requests>>,
}

impl Worker {
    /// Creates a worker that continues from `stored`, the source's `Position` as JSON. The position is ignored if
    /// it belongs to another webhook.
    pub(super) fn new(
        name: SourceId,
        config: Arc<BackfillConfig>,
        stored: Option<&[u8]>,
    ) -> Worker {
        let webhook = format!("{}{}", config.url.authority(), config.url.path_and_query);
        let stored = stored.and_then(|json| serde_json::from_slice::<Position>(json).ok());
        let stored = stored.filter(|position| position.webhook == webhook);
        Worker {
            name,
            config,
            last: RefCell::default(),
            failures: Cell::new(0),
            manual: RefCell::default(),
            position: RefCell::new(stored.unwrap_or(Position {
                webhook,
                ..Position::default()
            })),
            paused_until_us: Cell::new(0),
            is_retired: Cell::new(false),
            requests: RefCell::default(),
        }
    }

    /// Whether a run that an operator asked for is waiting or in progress.
    pub fn has_manual_run(&self) -> bool {
        self.manual
            .borrow()
            .as_ref()
            .is_some_and(|run| !run.has_ended)
    }

    /// The start and end of a period that a recent run could not examine.
    pub fn recent_gap_ms(&self, now_ms: u64) -> Option<[u64; 2]> {
        let [found_ms, from_ms, to_ms] = self.position.borrow().gap_ms?;
        (now_ms < found_ms + GAP_SHOWN_MS).then_some([from_ms, to_ms])
    }

    pub(super) fn has_fault(&self, fault: BackfillFault, now_ms: u64) -> bool {
        match fault {
            BackfillFault::Failing => self.failures.get() > 0,
            BackfillFault::GaveUp => !self.position.borrow().given_up.is_empty(),
            BackfillFault::Gap => self.recent_gap_ms(now_ms).is_some(),
        }
    }

    pub(super) async fn serve(self: Rc<Self>, node: Rc<Backfills>) {
        let (host, mut due_us, mut unready_checks) = (node.core.host(), 0, 0);
        let is_wanted = || !self.is_retired.get() && !node.core.is_stopping();
        let may_run = || is_wanted() && node.is_ready.get();
        let may_lead = || may_run() && node.membership.is_leader();
        let until_not = async |condition: &dyn Fn() -> bool| {
            while condition() {
                host.sleep(TICK).await;
            }
            Err(RunError::Interrupted)
        };
        while is_wanted() {
            if !node.membership.is_leader() {
                // The leader runs the backfill, so this node's position and last result become out of date and are
                // discarded.
                let mut position = self.position.borrow_mut();
                (position.since_ms, position.open) = (None, Vec::new());
                self.last.take();
                self.failures.set(0);
            }
            if self.has_manual_run() {
                let result = self.run_manual(&node).or(until_not(&may_run)).await;
                self.end(&self.manual, result);
            } else if !may_lead() {
                due_us = 0;
            } else if host.mono_us() >= due_us || node.unready_checks.get() != unready_checks {
                unready_checks = node.unready_checks.get();
                let report = RefCell::new(Some(Run::default()));
                let may_continue = || may_lead() && !self.has_manual_run();
                let result = self.run(&node, &report).or(until_not(&may_continue)).await;
                if !matches!(result, Err(RunError::Interrupted)) {
                    let limit_ms = if result.is_ok() {
                        u64::MAX
                    } else {
                        RETRY_MS_MAX
                    };
                    due_us = host.mono_us() + self.config.interval_ms.min(limit_ms) * 1000;
                    self.failures.set(if result.is_ok() {
                        0
                    } else {
                        self.failures.get() + 1
                    });
                    self.end(&report, result);
                    self.last.swap(&report);
                }
            }
            host.sleep(TICK).await;
        }
    }

    fn end(&self, report: &RefCell<Option<Run>>, result: Result<(), RunError>) {
        let SourceId { tenant, source } = &self.name;
        update(report, |run| {
            (run.has_ended, run.error) = (true, result.err().map(|error| error.to_string()));
            let (failed, requested, refused) = (run.failed, run.requested, run.refused);
            match &run.error {
                Some(error) => tracing::warn!(tenant, source, requested, error, "backfill failed"),
                None if requested + refused > 0 => {
                    tracing::info!(
                        tenant,
                        source,
                        failed,
                        requested,
                        refused,
                        "backfill requested redeliveries"
                    );
                }
                None => {}
            }
        });
    }

    fn client<'a>(&'a self, node: &'a Backfills) -> GitHub<'a> {
        let settings = node.core.config();
        let proxy = settings.outbound.proxy.clone();
        let outbound = node.core.outbound(settings.egress.clone(), proxy);
        GitHub::new(
            &self.config,
            node.core.host(),
            outbound,
            &self.paused_until_us,
        )
    }

    /// Requests every failed event of a period once, regardless of earlier attempts.
    async fn run_manual(&self, node: &Backfills) -> Result<(), RunError> {
        let (github, report) = (self.client(node), &self.manual);
        let (since_ms, dry_run) = update(report, |run| (run.since_ms, run.dry_run));
        for event in self
            .find_failed(&github, Events::default(), since_ms, report)
            .await?
        {
            if !dry_run {
                self.redeliver(node, &github, &event, report).await?;
            }
        }
        Ok(())
    }

    /// An automatic run. It may be dropped at any point, because the position moves only at its end.
    async fn run(&self, node: &Backfills, report: &RefCell<Option<Run>>) -> Result<(), RunError> {
        let github = self.client(node);
        let host = node.core.host();
        let SourceId { tenant, source } = &self.name;
        let began_ms = host.wall_ms();
        let since_ms = self
            .position
            .borrow_mut()
            .start(self.config.window_ms, began_ms);
        update(report, |run| {
            (run.began_ms, run.since_ms) = (began_ms, since_ms)
        });
        let events = Events::with_open(&self.position.borrow().open);
        let failed = self.find_failed(&github, events, since_ms, report).await?;
        if let Some(cut_at_ms) = update(report, |run| run.cut_at_ms) {
            self.position.borrow_mut().gap_ms = Some([began_ms, since_ms, cut_at_ms]);
        }
        let (mut open, mut kept) = (Vec::new(), HashMap::new());
        for event in &failed {
            let own = || {
                self.requests
                    .borrow()
                    .get(&event.guid)
                    .copied()
                    .unwrap_or_default()
            };
            let step = match self.position.borrow().given_up.contains_key(&event.guid) {
                true => Step::Ignore,
                false => next_step(&self.config, event, own(), host.wall_ms()),
            };
            match step {
                Step::Redeliver => self.redeliver(node, &github, event, report).await?,
                Step::GiveUp if self.position.borrow_mut().give_up(event) => {
                    let guid = &event.guid;
                    tracing::warn!(
                        tenant,
                        source,
                        guid,
                        "backfill gave up on an event after backfill.max_attempts redeliveries"
                    );
                }
                _ => {}
            }
            if matches!(step, Step::Redeliver | Step::Wait) {
                open.push(event.clone());
            }
            kept.insert(event.guid.clone(), own());
            if host.must_yield() {
                host.yield_now().await;
            }
        }
        self.requests.replace(kept);
        self.position.borrow_mut().advance(began_ms, open);
        let mut batch = Batch::default();
        let json = serde_json::to_vec(&*self.position.borrow()).unwrap_or_default();
        batch.put(table::BACKFILL, managed::key(tenant, source), json);
        let home = node.core.home().map_err(|_| RowError::Unavailable)?;
        home.commit.write_rows(batch).await?;
        Ok(())
    }

    async fn find_failed(
        &self,
        github: &GitHub<'_>,
        mut events: Events,
        since_ms: u64,
        report: &RefCell<Option<Run>>,
    ) -> Result<Vec<Event>, RunError> {
        let mut cursor = None;
        for pages in 1..=PAGES_MAX {
            let (deliveries, next) = github.page(cursor.as_deref()).await?;
            let oldest_ms = deliveries.last().map_or(u64::MAX, |oldest| oldest.at_ms);
            for delivery in deliveries
                .into_iter()
                .filter(|delivery| delivery.at_ms >= since_ms)
            {
                if delivery.has_succeeded {
                    self.position.borrow_mut().given_up.remove(&delivery.guid);
                }
                update(report, |run| run.examined += 1);
                events.add(delivery);
            }
            cursor = next.filter(|_| oldest_ms >= since_ms);
            if cursor.is_none() {
                break;
            } else if pages == PAGES_MAX {
                update(report, |run| run.cut_at_ms = Some(oldest_ms));
            }
        }
        let failed = events.into_failed();
        update(report, |run| {
            run.failed = failed.len() as u64;
            run.listed = failed.iter().take(LISTED_MAX).cloned().collect();
        });
        Ok(failed)
    }

    async fn redeliver(
        &self,
        node: &Backfills,
        github: &GitHub<'_>,
        event: &Event,
        report: &RefCell<Option<Run>>,
    ) -> Result<(), RunError> {
        let result = github.redeliver(event.id).await;
        // A 5xx response from GitHub also counts as an attempt. Otherwise a delivery that always causes one would never
        // be given up, and would end every run before the later events.
        let is_attempt = match &result {
            Ok(result) => *result != Redelivery::MaybeThrottled,
            Err(error) => matches!(error, RunError::Status(status) if status.is_server_error()),
        };
        if is_attempt {
            let mut requests = self.requests.borrow_mut();
            let own = requests.entry(event.guid.clone()).or_default();
            (own.count, own.last_ms) = (own.count + 1, node.core.host().wall_ms());
        }
        let result = result?;
        update(report, |run| match result {
            Redelivery::Accepted => run.requested += 1,
            _ => run.refused += 1,
        });
        Ok(())
    }
}

fn update<T>(report: &RefCell<Option<Run>>, change: impl FnOnce(&mut Run) -> T) -> T {
    change(report.borrow_mut().get_or_insert_default())
}
