//! Chooses the group and the sinks of a new or released hook, and records the choice once the hook is committed.
//!
//! The source's `group_by` gives the *group*, within which an ordered sink keeps the order. Its filters give the
//! *decision*, which says which sinks skip the hook. Nothing is counted before the commit, so a refused request
//! leaves no trace in the filters' counts. Runs on the request's core, and yields while it reads a large body.

use std::future::pending;
use std::rc::Rc;

use ankusa_config::routing::RoutingConfig;
use ankusa_routing::{Decision, GroupKey, RequestTurns, RoutingError};
use ankusa_runtime::metrics::CoreMetrics;
use ankusa_syntax::field_scan::FoundFields;
use ankusa_wal::Host;
use ankusa_wal::hook::Verification;
use futures_util::FutureExt as _;

use super::item::{HeaderSet, IngestItem, Kept};
use super::pipeline::accept::NewHook;
use super::sources::Source;

/// A committed hook that no sink wants.
pub struct SkippedHook<'a> {
    pub id: ankusa_wal::HookId,
    pub source: &'a Source,
    pub dedupe_key: &'a [u8],
    pub body_bytes: usize,
}

/// Records the filters' decisions on one core, in the metrics and through two callbacks.
pub struct RouteLog {
    pub metrics: Rc<CoreMetrics>,
    pub skipped: Box<dyn Fn(SkippedHook<'_>)>,
    /// Called for each sink that does not want a hook.
    pub filtered: Box<dyn Fn(ankusa_wal::HookId, ankusa_wal::SinkNo)>,
}

/// What the source's settings say about a hook. A part is `None` if it does not apply.
pub(super) struct Route {
    pub(super) group: Option<Result<GroupKey, RoutingError>>,
    pub(super) decision: Option<Decision>,
    /// The fields that were found in the body. Set only if the whole body was scanned.
    pub(super) found: Option<FoundFields>,
}

/// Applies `group_by`, and the filters if `has_filters`. Yields when other tasks are due.
pub(super) async fn route(
    host: &dyn Host,
    turns: &RequestTurns,
    config: &RoutingConfig,
    has_filters: bool,
    hook: &NewHook,
    kept: HeaderSet,
) -> Route {
    // First try to finish without yielding, which needs no allocation. If another task is due, that attempt is
    // abandoned, and the work starts again below in a future that can yield.
    let give_up = || async {
        if host.must_yield() {
            pending::<()>().await;
        }
    };
    if let Some(route) = read(turns, config, has_filters, hook, kept, give_up).now_or_never() {
        return route;
    }
    let pause = || ankusa_routing::yield_if_due(host);
    // Boxed, so that its state does not enlarge the future of every other request.
    Box::pin(read(turns, config, has_filters, hook, kept, pause)).await
}

async fn read<F: Future<Output = ()>>(
    turns: &RequestTurns,
    config: &RoutingConfig,
    has_filters: bool,
    hook: &NewHook,
    kept: HeaderSet,
    pause: impl Fn() -> F,
) -> Route {
    let source = &hook.source;
    let headers = Kept::new(&hook.request, source, kept).with(hook.tags.as_deref());
    let head = hook.request.head();
    let target = source.endpoint.stored_target(head.target());
    let content_type = head.header("content-type").unwrap_or_default();
    let stored =
        ankusa_routing::Request::incoming(&headers, content_type, &target, &hook.request.body);
    let mut reading = ankusa_routing::Reading::new(config, stored.awaited(turns));
    let group = match config.group_by {
        None => None,
        // A request that is not verified gets no group, so that a forged one cannot delay or replace a genuine hook
        // of that group.
        _ if hook.verification == Verification::Flagged => None,
        _ if (source.test.as_ref()).is_some_and(|test| test.skips_verification) => None,
        // A request that could not be split gets no group. `status` already reports that it was stored whole.
        _ if config.split.is_some() && hook.element().is_none() => None,
        _ => Some(reading.group(&pause).await),
    };
    let mut decision = match has_filters {
        true => Some(reading.select(&pause).await),
        false => source.filters.is_none().then(Decision::default),
    };
    if let Some(decision) = &mut decision {
        reading.add_event(decision, &pause).await;
    }
    Route {
        group,
        decision,
        found: reading.into_found(),
    }
}

impl RouteLog {
    pub(super) fn committed(&self, item: &IngestItem, decision: &Decision) {
        let Some(filters) = &item.source.filters else {
            return;
        };
        filters.count(
            decision,
            item.verification,
            &self.metrics,
            item.received_at_ms,
        );
        for (_, sink) in item
            .source
            .sinks
            .iter()
            .enumerate()
            .filter(|(at, _)| item.skipped.contains(*at))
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
