//! Verifies a quarantined hook again and commits it like a new request, under its original id.
//!
//! The store removes the quarantined copy in the same group that writes the accepted one, so a crash cannot leave both
//! or neither in a shard.
//!
//! A *group* is the records that the WAL writes and syncs together. Runs on the core that has the hook.

use ankusa_delivery::history::ReleasedAs;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_runtime::names::SourceId;
use ankusa_wal::{Disk, Envelope, HookId};

use super::entry;
use crate::ingest::pipeline::accept::NewHook;
use crate::ingest::{Ingest, Screening};

/// Why a hook stays in quarantine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReleased {
    /// The hook still fails verification, cannot be read, or its source no longer exists.
    #[error("the hook does not pass verification")]
    Unverified,
    /// An earlier release has no final result yet, so the caller should try again later.
    #[error("an earlier release of a hook has not finished yet")]
    InProgress,
    /// This tenant has reached the limit on its undelivered hooks.
    #[error(
        "tenant {0} is at its max_queue or max_queue_bytes; raise the limit, or clear its waiting hooks and dead letters"
    )]
    Quota(String),
    /// The commit was refused with this outcome.
    #[error("cannot commit a released hook: {}", .0.word())]
    Refused(Outcome),
}

/// A hook that has passed verification.
pub struct Released {
    /// Its tenant and its source.
    pub names: SourceId,
    /// Whether it became one hook, was split into elements, or was a duplicate.
    pub form: ReleasedAs,
    /// Its id or, if it was split, those of its elements that were neither erased nor already stored.
    pub hooks: Vec<HookId>,
}

impl<D: Disk> Ingest<D> {
    /// Verifies a quarantined hook with the current settings of its source, as of its time of
    /// receipt. Unless `dry_run` is set, a valid hook is then committed. A duplicate of an accepted
    /// hook also counts as released.
    ///
    /// # Cancel safety
    /// Must run to completion.
    pub async fn release(
        &self,
        envelope: &Envelope<'_>,
        dry_run: bool,
        is_erased: impl Fn(HookId) -> bool,
    ) -> Result<Released, NotReleased> {
        let source = self.sources().find(envelope.tenant, envelope.source);
        let (Some(quarantine), Some(source), Some(request)) = (
            self.services.quarantine.as_ref(),
            source,
            entry::to_request(envelope),
        ) else {
            return Err(NotReleased::Unverified);
        };
        let (id, received_at_ms, host) = (envelope.id, envelope.received_at_ms, &*quarantine.host);
        let screening = source.screen(&request, received_at_ms / 1000, Some(host));
        let Screening::Store { verification, .. } = screening.await else {
            return Err(NotReleased::Unverified);
        };
        let released = |form, hooks| Released {
            names: SourceId::lossy(envelope.tenant, envelope.source),
            form,
            hooks,
        };
        if dry_run {
            return Ok(released(ReleasedAs::Hook, vec![id]));
        }
        let is_quarantined = || {
            let mut stores = quarantine.stores.iter();
            stores.any(|store| store.state().quarantined(id).is_some())
        };
        let is_copy_durable = |id| {
            let state = quarantine.commit.store().state();
            let copy = state.slot_of_id(id).and_then(|slot| state.hook(slot));
            copy.map(|copy| copy.is_durable)
        };
        if is_copy_durable(id) == Some(true) {
            return Ok(released(ReleasedAs::Hook, vec![id]));
        }
        if quarantine.commit.admit().is_err() {
            return Err(NotReleased::Refused(Outcome::StoreUnavailable));
        }
        if is_copy_durable(id).is_some()
            || !is_quarantined()
            || !quarantine.releasing.borrow_mut().insert(id)
        {
            return Err(NotReleased::InProgress);
        }
        let location = quarantine.stores.iter().find_map(|store| {
            let state = store.state();
            state.location(state.quarantined(id)?)
        });
        let mut hook = NewHook {
            request,
            source: std::rc::Rc::clone(&source),
            id,
            is_from_quarantine: true,
            received_at_ms,
            verification,
            started_us: host.mono_us(),
            tags: None,
            was_kept: false,
        };
        self.mark_decision(&mut hook).await;
        let mut elements = Vec::new();
        let mut is_wanted = |element| {
            let is_wanted = !is_erased(element) && is_copy_durable(element) != Some(true);
            elements.extend(is_wanted.then_some(element));
            is_wanted
        };
        let (outcome, _) = match source.split() {
            // A request that is split stays in quarantine here. The caller deletes it after its last element is
            // stored.
            Some(rule) => self.accept_batch(&mut hook, rule, &mut is_wanted).await,
            None => self.accept(&mut hook).await,
        };
        quarantine.releasing.borrow_mut().remove(&id);
        if let Some(location) = location.filter(|_| !is_quarantined()) {
            quarantine.free(
                SourceId::lossy(envelope.tenant, envelope.source),
                location.len.into(),
            );
        }
        let (form, hooks) = match elements.is_empty() {
            true => (ReleasedAs::Hook, vec![id]),
            false => (ReleasedAs::Elements, elements),
        };
        self.traffic.verified_again(&source);
        match outcome {
            Some(Outcome::Committed) => Ok(released(form, hooks)),
            Some(Outcome::Duplicate) => Ok(released(ReleasedAs::Duplicate, hooks)),
            // The commit has reported a failure, but the hook is in the WAL and has left the quarantine. The node keeps
            // publishing it to the intake log, so it counts as released.
            _ if !is_quarantined() => Ok(released(form, hooks)),
            // A release is exempt from every limit in `rate_limits` except the backlog quota.
            Some(Outcome::RateLimited) => Err(NotReleased::Quota(
                String::from_utf8_lossy(envelope.tenant).into(),
            )),
            refused => Err(NotReleased::Refused(refused.unwrap_or(Outcome::Overload))),
        }
    }
}
