//! Chooses the sinks of a new or released hook, and records the choice once the hook is committed.

use std::future::pending;
use std::rc::Rc;

use ankusa_net::server::Request;
use ankusa_wal::Host;
use futures_util::FutureExt as _;

use super::item::{IngestItem, Kept};
use super::pipeline::accept::NewHook;
use super::sources::Source;
use crate::platform::metrics::CoreMetrics;
use crate::routing::{self, Decision, Filters};

/// A committed hook that no sink wants.
pub(crate) struct SkippedHook<'a> {
    pub(crate) id: ankusa_wal::HookId,
    pub(crate) source: &'a Source,
    pub(crate) dedupe_key: &'a [u8],
    pub(crate) body_bytes: usize,
}

/// Where a core records its decisions.
pub(crate) struct RouteLog {
    pub(crate) metrics: Rc<CoreMetrics>,
    pub(crate) skipped: Box<dyn Fn(SkippedHook<'_>)>,
    /// Called for each sink that does not want a hook.
    pub(crate) filtered: Box<dyn Fn(ankusa_wal::HookId, ankusa_wal::SinkNo)>,
}

/// Applies the filters without an allocation. Gives up if the task has to yield first.
pub(super) fn decide_at_once(
    host: &dyn Host,
    filters: &Filters,
    hook: &NewHook,
) -> Option<Decision> {
    let pause = || async {
        if host.must_yield() {
            pending::<()>().await;
        }
    };
    select(filters, hook, pause).now_or_never()
}

/// Applies the filters, and yields when other tasks are due.
pub(super) async fn decide(host: &dyn Host, filters: &Filters, hook: &NewHook) -> Decision {
    select(filters, hook, || routing::yield_if_due(host)).await
}

async fn select<F: Future<Output = ()>>(
    filters: &Filters,
    hook: &NewHook,
    pause: impl Fn() -> F,
) -> Decision {
    let headers = Kept::of(&hook.request, &hook.source).with(hook.tags.as_deref());
    let select =
        async |stored: &routing::Request<'_>| routing::select(&filters.config, stored, pause).await;
    as_stored(&hook.request, &hook.source, &headers, select).await
}

/// Calls `read` with the request as it will be stored.
pub(super) async fn as_stored<T>(
    request: &Request,
    source: &Source,
    headers: &Kept<'_>,
    read: impl AsyncFnOnce(&routing::Request<'_>) -> T,
) -> T {
    let head = request.head();
    let target = source.endpoint.stored_target(head.target());
    let content_type = head.header("content-type").unwrap_or_default();
    read(&routing::Request::incoming(
        headers,
        content_type,
        &target,
        &request.body,
    ))
    .await
}

impl RouteLog {
    pub(super) fn committed(&self, item: &IngestItem, decision: &Decision) {
        let Some(filters) = &item.source.filters else {
            return;
        };
        filters.count(decision, &self.metrics, item.received_at_ms);
        for (_, sink) in item
            .source
            .sinks
            .iter()
            .enumerate()
            .filter(|(at, _)| decision.skips(*at))
        {
            (self.filtered)(item.id, *sink);
        }
        if item.skipped.keep(&item.source.sinks).next().is_none() {
            (self.skipped)(SkippedHook {
                id: item.id,
                source: &item.source,
                dedupe_key: item.dedupe.as_ref().map_or(&[], |d| d.key.as_bytes()),
                body_bytes: item.request.body.len(),
            });
        }
    }
}
