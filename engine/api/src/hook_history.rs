//! Builds the [`HookHistory`] of one hook from the places that know it. Pure.
//!
//! A *place* is the store, the history, the quarantine, the archive or the dedupe keys, and `found_in` lists those that
//! had the hook. If several places have a value for the same member, the one that was added first is kept.

use ankusa_events::history::Trace;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_wal::HookId;

use super::{ArchivedHook, Hook, HookHistory, HookRelease, HookRequest, Quarantined};

impl HookHistory {
    /// Starts the view of a hook that is still in a shard's store. The caller sets `id` and `state`.
    pub fn of_stored(id: HookId, hook: Hook) -> HookHistory {
        let mut view = HookHistory {
            shard: Some(hook.shard),
            seq: Some(hook.seq),
            segment: hook.segment,
            is_durable: Some(hook.is_durable),
            deliveries: hook.deliveries,
            halves: hook.halves,
            read_error: hook.read_error,
            headers: hook.headers,
            ..HookHistory::default()
        };
        match hook.request {
            Some(request) => view.add_request(id, "store", request),
            None => view.add_place(id, "store", None, None, None),
        }
        view
    }

    /// Starts the view of a hook that is in quarantine. The caller sets `id`.
    pub fn of_quarantined(hook: Quarantined) -> HookHistory {
        HookHistory {
            state: "quarantined".into(),
            found_in: vec!["quarantine".into()],
            received_at: Some(hook.received_at),
            tenant: Some(hook.tenant),
            source: Some(hook.source),
            size: Some(hook.size),
            read_error: hook.read_error,
            method: hook.method,
            target: hook.target,
            content_type: hook.content_type,
            client: hook.client,
            headers: hook.headers,
            quarantine_reason: Some(hook.reason),
            ..HookHistory::default()
        }
    }

    /// The view of an erased hook, which shows only what its id tells.
    pub fn of_erased(id: HookId) -> HookHistory {
        let mut view = HookHistory {
            id: id.to_string(),
            state: "erased".into(),
            ..HookHistory::default()
        };
        view.add_place(id, "history", None, None, None);
        view
    }

    /// Adds what the history on disk has, except for the events.
    pub fn add_trace(&mut self, trace: Trace) {
        if let Some(state) = trace
            .state_after_release()
            .filter(|_| self.found_in.is_empty())
        {
            self.state = state.into();
        }
        self.release = trace.is_released().then(|| HookRelease {
            at: trace.released_at,
            quarantine_reason: trace.quarantined.clone(),
        });
        if trace.refused.is_some() {
            self.state = "refused".into();
            (self.client, self.target) = (trace.client, trace.path);
        }
        if trace.sinks.is_none() {
            self.quarantine_reason = self.quarantine_reason.take().or(trace.quarantined);
        }
        (self.refusal_reason, self.event_type) = (trace.refused, trace.event_type);
        (self.group, self.batch_id) = (trace.group, trace.batch);
        self.size = self.size.or(trace.size);
        self.commit_ms = trace.commit_ms;
        self.add_place(trace.id, "history", trace.tenant, trace.source, trace.key);
    }

    /// Adds the request and the object's name from the archive.
    pub fn add_archived(&mut self, id: HookId, hook: ArchivedHook) {
        self.add_request(id, "archive", hook.request);
        self.object = Some(hook.object);
        self.headers = self.headers.take().or(hook.headers);
    }

    fn add_request(&mut self, id: HookId, place: &str, request: HookRequest) {
        self.received_at.get_or_insert(request.received_at);
        self.size.get_or_insert(request.size);
        self.method.get_or_insert(request.method);
        self.target.get_or_insert(request.target);
        self.content_type.get_or_insert(request.content_type);
        self.verification.get_or_insert(request.verification);
        self.client.get_or_insert(request.client);
        self.mismatch_of = self.mismatch_of.take().or(request.mismatch_of);
        let (tenant, source) = (Some(request.tenant), Some(request.source));
        self.add_place(id, place, tenant, source, request.dedupe_key);
    }

    /// Records that `place` has the hook.
    pub fn add_place(
        &mut self,
        id: HookId,
        place: &str,
        tenant: Option<String>,
        source: Option<String>,
        dedupe_key: Option<String>,
    ) {
        self.found_in.push(place.into());
        self.received_at.get_or_insert(received_ms(&id.0));
        self.tenant = self.tenant.take().or(tenant);
        self.source = self.source.take().or(source);
        self.dedupe_key = self.dedupe_key.take().or(dedupe_key);
    }
}
