//! Connects each kind of replay job to its implementation, and counts what a job would do. Runs on the core of each
//! shard.
//!
//! A *replay job* queues hooks for delivery again, from the dead letters, the quarantine, the archive or a search in
//! the history. `ankusa_jobs` runs the job, and calls a [`Replayer`] for each step. The replayers belong to crates
//! above it, so [`JobServices`] supplies them.

use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_events::archive::ArchiveReplay;
use ankusa_events::history::Resend;
use ankusa_fleet::within;
use ankusa_jobs::Tally;
use ankusa_jobs::replay::job::{Kind, Page, Replayer, Selection, start_time};
use ankusa_jobs::replay::runner::{Environment, Handles};
use ankusa_jobs::replay::{DeadLetters, Redirect, STEP_HOOKS_MAX};
use ankusa_jobs::revive::{Reviver, Sources};
use ankusa_quarantine::Release;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::erased::ErasedIds;
use ankusa_wal::Host;

/// The services that the replay jobs of a node use.
#[derive(Clone)]
pub struct JobServices {
    /// Reads the hooks that a job resends.
    pub events: ankusa_events::Events,
    /// Determines which nodes' archive objects this node resends.
    pub membership: ankusa_fleet::Membership,
    /// Backs up the copies of hooks that a job has stored.
    pub backups: ankusa_backup::Backups,
}

impl Environment for JobServices {
    fn replayer(
        &self,
        core: &Rc<Core>,
        shard: &Rc<Shard<NodeDisk>>,
        selection: &Selection,
    ) -> Option<Rc<dyn Replayer>> {
        let (core, shard, events) = (Rc::clone(core), Rc::clone(shard), self.events.clone());
        match selection.kind {
            Kind::Quarantine => {
                let erased = Arc::clone(events.erased());
                Some(Rc::new(Release {
                    core,
                    erased,
                    shard,
                }))
            }
            Kind::Archive => Some(Rc::new(ArchiveReplay::new(core, events, shard)?)),
            Kind::Events => {
                let writers = self.membership.history_writers(&core);
                Some(Rc::new(Resend::new(
                    core, events, shard, selection, writers,
                )?))
            }
            Kind::Dlq => Some(Rc::new(Redirect::new(core, shard))),
        }
    }

    fn erased(&self) -> &Arc<ErasedIds> {
        self.events.erased()
    }

    fn has_backups(&self) -> bool {
        self.backups.is_on()
    }

    fn request_backup(&self) -> Vec<u64> {
        let begun = self.backups.begun();
        self.backups.request_early(ankusa_backup::Trigger::Admin);
        begun
    }

    fn backup_outcome(&self, begun: &[u64]) -> Option<Result<(), String>> {
        self.backups.outcome_since(begun)
    }
}

/// How long a count waits for the archive. The admin API waits 10 seconds for the core.
const ARCHIVE_WAIT_US: u64 = 9_000_000;

/// The result of a dry run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Count {
    /// The hooks that the job would queue for delivery.
    pub matched: u64,
    /// The selected hooks that the job would leave where they are.
    pub skipped: u64,
    /// The mismatches that the job would leave out, because it does not name them.
    pub mismatches: u64,
    /// How many of the selected hooks are *decisions*, and how many were not read to find that out. A decision is a
    /// request whose provider acts on the sink's reply, such as a card authorization.
    pub decisions: Tally,
    /// False if the count reached its deadline, or could not examine some hooks.
    pub is_complete: bool,
}

/// Counts what a job would move and skip in a shard, until the monotonic time `deadline_us`.
pub async fn count(
    core: &Rc<Core>,
    jobs: &JobServices,
    shard: &Rc<Shard<NodeDisk>>,
    selection: Selection,
    deadline_us: u64,
) -> Result<Count, Box<dyn Error>> {
    let (host, kind, selection) = (core.host(), selection.kind, Rc::new(selection));
    let started_at_ms = start_time(&shard.store.state(), kind, host.wall_ms());
    let replayer = match selection.stores_cursor() {
        true => jobs.replayer(core, shard, &selection),
        false => {
            let reviver = Reviver::new(core.shared_host(), source_exists(core));
            let mut own = DeadLetters::new(Handles::of(shard), Some(reviver));
            own.site = Some(ankusa_jobs::replay::runner::Site {
                core: Rc::clone(core),
                shard: Rc::clone(shard),
                environment: Rc::new(jobs.clone()),
            });
            Some(Rc::new(own) as _)
        }
    };
    let replayer = replayer.ok_or_else(|| format!("the {} is not configured", kind.word()))?;
    let (mut cursor, mut has_gap) = (Vec::new(), false);
    let mut count = Count {
        is_complete: !kind.runs_on(shard.id.0),
        ..Count::default()
    };
    // Finding out whether a hook is a decision requires reading it. That stops after half of the time, so that the
    // count of a large backlog can still finish.
    let reads_until_us = host.mono_us().midpoint(deadline_us);
    let archive_until_us = host.mono_us() + ARCHIVE_WAIT_US;
    while !count.is_complete && host.mono_us() < deadline_us {
        let page = Page {
            selection: Rc::clone(&selection),
            started_at_ms,
            cursor,
            limit: STEP_HOOKS_MAX,
            until: None,
            dry_run: true,
            replay: None,
            counts_decisions: host.mono_us() < reads_until_us,
        };
        let step = Rc::clone(&replayer).step(page);
        // These kinds of job read the archive. Over a slow link, one step can exceed the time for the whole count, so
        // it has a timeout.
        let step = if kind.stores_copies() {
            let left = Duration::from_micros(archive_until_us.saturating_sub(host.mono_us()));
            match within(host, left, step).await {
                Ok(step) => step?,
                Err(_) => break,
            }
        } else {
            step.await?
        };
        has_gap |= step.has_gap;
        count.matched += step.moved;
        count.skipped += step.skipped;
        count.mismatches += step.mismatches;
        count.decisions += step.decisions;
        (cursor, count.is_complete) = (step.cursor, step.is_end);
        host.yield_now().await;
    }
    count.is_complete &= !has_gap;
    Ok(count)
}

/// Returns a lookup that tells whether a source is configured. It gives an empty list of sinks, because a count
/// does not need them.
fn source_exists(core: &Core) -> Sources {
    let sources = core.sources();
    Rc::new(move |tenant, name| sources.as_ref()?.find(tenant, name).map(|_| Vec::new()))
}
