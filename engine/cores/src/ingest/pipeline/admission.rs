//! Queues a hook for its commit, within the limits of its tenant and of the node. A tenant's *quota* limits its
//! *backlog*, the hooks that are not delivered yet. A *reservation* counts a new hook in that backlog until the hook is
//! stored. The node limits its commit queue, its live hooks and, in `dual` mode, the hooks that lack a copy.
//!
//! A *batch* is a request that `split` has divided into *elements*, each of which becomes a hook. The limits are
//! checked for the first element that is not a duplicate, and that result holds for all of them. An admitted batch can
//! therefore exceed its tenant's quota, and its other elements wait for room in the node's queues. Otherwise each retry
//! of a batch that is larger than a limit would store the same part of it.
//!
//! Runs on the core that received the request.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::group::{Item, NotTaken};
use ankusa_limits::budget::{Amount, Lease};
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_wal::Disk;

use super::Ingest;
use super::accept::{NewHook, NotStored};
use crate::ingest::item::IngestItem;
use crate::ingest::limits::Limiter;
use crate::ingest::sources::Source;

/// How long an element of an admitted batch waits for room.
const ROOM_TIMEOUT_US: u64 = 5_000_000;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const ROOM_INTERVAL: Duration = Duration::from_millis(1);

/// Whether the limits have admitted a batch. Its elements share this.
pub(super) struct Admission {
    /// The number of elements and their approximate size.
    size: Amount,
    result: Cell<Option<Result<(), NotStored>>>,
    /// Counts the elements that are not queued yet in the tenant's backlog.
    rest: RefCell<Option<Lease>>,
}

impl Admission {
    pub(super) fn new(size: Amount) -> Admission {
        Admission {
            size,
            result: Cell::new(None),
            rest: RefCell::new(None),
        }
    }
}

/// The result of queuing a hook. Without a WAL, it has a reservation that counts the hook against its tenant's quota
/// until the caller drops it. With a WAL, the commit keeps the reservation.
type Queued = Result<Option<Lease>, NotStored>;

impl<D: Disk> Ingest<D> {
    pub(super) fn enqueue(&self, item: &Rc<IngestItem>, started_us: u64) -> Queued {
        let reservation = self.check(|limiter| match item.is_mismatch() {
            true => Ok(self.exceed_quota(item, || amount_of(item))),
            false => limiter.reserve(&item.source, item.request.peer.ip(), &**item),
        });
        let reservation = reservation.map_err(NotStored::Limited)?;
        match self
            .commit
            .submit(Rc::clone(item) as Rc<dyn Item>, started_us)
        {
            Ok(()) => Ok(self.hold_until_stored(reservation)),
            Err(refused) => Err(self.not_taken(refused)),
        }
    }

    pub(super) async fn enqueue_element(&self, item: &Rc<IngestItem>, batch: &Admission) -> Queued {
        let since_us = self.host.mono_us();
        // The first element that gets here is checked against the limits, and its result holds for the whole batch. The
        // exception is a *mismatch*, which has the dedupe key of another hook but another body or URL. It has already
        // passed separate limits, so it is queued and the next element decides.
        let Some(decided) = (batch.result.get()).or(item.is_mismatch().then_some(Ok(()))) else {
            let wal = self.commit.wal();
            let has_room = wal.is_none_or(|wal| wal.has_room(batch.size.count));
            let queued = match has_room {
                true => self.enqueue(item, since_us),
                false => Err(NotStored::Unavailable(Outcome::StoreFull)),
            };
            batch
                .result
                .set(Some(queued.as_ref().map(|_| ()).map_err(|why| *why)));
            if queued.is_ok() {
                batch
                    .rest
                    .replace(self.exceed_quota(item, || batch.size.minus(amount_of(item))));
            }
            return queued;
        };
        decided?;
        let mut now_us = since_us;
        while let Err(refused) = self.commit.submit(Rc::clone(item) as Rc<dyn Item>, now_us) {
            if now_us - since_us >= ROOM_TIMEOUT_US {
                return Err(self.not_taken(refused));
            }
            self.host.sleep(ROOM_INTERVAL).await;
            now_us = self.host.mono_us();
        }
        let reservation = self.exceed_quota(item, || amount_of(item));
        if let Some(rest) = batch.rest.borrow_mut().as_mut() {
            rest.give(amount_of(item));
        }
        Ok(self.hold_until_stored(reservation))
    }

    /// Whether the node can keep `hook` as a dead letter. Mismatches, and hooks that no sink wants, are dead
    /// letters from the start. They stay until an operator acts, and a sender may never stop adding them. They may
    /// therefore use only half of the store and of their tenant's `quota`. Without a WAL, none can be kept.
    fn has_room_for_dead_letter(
        &self,
        hook: &NewHook,
        quota: fn(&Limiter, &Source) -> Option<Lease>,
    ) -> bool {
        let size = Amount::new(1, hook.request.body.len() as u64);
        let limiter = self.services.limiter.as_ref();
        let backlog = limiter.and_then(|limiter| quota(limiter, &hook.source));
        self.commit
            .wal()
            .is_some_and(|wal| wal.stays_half_empty(size))
            && backlog.is_none_or(|backlog| backlog.budget().stays_half_empty(size))
    }

    /// Whether the node can keep `hook` as a mismatch. Mismatches are counted apart from their tenant's backlog, so
    /// that they never make the tenant refuse a hook.
    pub(super) fn has_room_for_mismatch(&self, hook: &NewHook) -> bool {
        self.has_room_for_dead_letter(hook, Limiter::mismatches)
    }

    #[inline]
    pub(super) fn check_room_if_unwanted(&self, hook: &NewHook) -> Result<(), NotStored> {
        if !hook.is_unwanted() || self.has_room_for_dead_letter(hook, Limiter::backlog) {
            return Ok(());
        }
        ankusa_limits::log_limited!(
            warn,
            LOG_INTERVAL,
            tenant = %hook.source.tenant.escape_ascii(),
            source = %hook.source.name.escape_ascii(),
            "a hook that no sink wants gets 503, because the node has no room to keep it as a dead letter; enable the archive, or set on_no_match: discard"
        );
        Err(NotStored::Unwanted)
    }

    /// Adds to the tenant's backlog, or to its mismatches, regardless of its quota.
    fn exceed_quota(&self, item: &IngestItem, amount: impl FnOnce() -> Amount) -> Option<Lease> {
        let limiter = self.services.limiter.as_ref()?;
        let mut lease = match item.is_mismatch() {
            true => limiter.mismatches(&item.source)?,
            false => limiter.backlog(&item.source)?,
        };
        lease.set(amount());
        Some(lease)
    }

    fn hold_until_stored(&self, reservation: Option<Lease>) -> Option<Lease> {
        let Some(commit) = self.commit.wal() else {
            return reservation;
        };
        commit.hold_until_stored(reservation?);
        None
    }

    fn not_taken(&self, refused: NotTaken) -> NotStored {
        let NotTaken::Intake(reason) = refused else {
            // The store had room when this request was checked, but another request may have reached
            // `wal.max_live_hooks` since then. Report that as a full store and not as overload.
            let is_full = self.commit.wal().is_some_and(|wal| !wal.has_room(1));
            return NotStored::Unavailable(if is_full {
                Outcome::StoreFull
            } else {
                Outcome::Overload
            });
        };
        self.observer.refused(reason.word());
        NotStored::Unavailable(Outcome::IntakeUnavailable)
    }
}

fn amount_of(item: &IngestItem) -> Amount {
    Amount::new(1, item.record_bytes() as u64)
}
