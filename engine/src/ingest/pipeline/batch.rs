//! Applies `split` and `group_by` to a verified request.
//!
//! Each element is an ordinary hook, and the response is 2xx only if all of them are committed or duplicates.
//! The limits [admit](super::admission) a batch whole, but a fault can leave a part of it stored. No element holds
//! its claim while it waits for another, so batches that overlap cannot deadlock.

use std::rc::Rc;
use std::time::Duration;

use ankusa_net::server::{Request, Response};
use ankusa_wal::hook::{Headers, Verification};
use ankusa_wal::{Disk, HookId, mutations};
use bytes::Bytes;
use futures_lite::FutureExt as _;
use futures_util::future::join_all;

use super::accept::{NewHook, NotStored, Submitted};
use super::admission::Admission;
use super::{Ingest, Outcome};
use crate::config::routing::RoutingConfig;
use crate::config::split::Split;
use crate::dedupe::is_gzip;
use crate::ingest::element::{self, Element};
use crate::ingest::item::{HeaderSet, Kept};
use crate::ingest::mint::Minter;
use crate::ingest::sources::Source;
use crate::ingest::tags::Tags;
use crate::ingest::{answers, fingerprint, routes};
use crate::platform::budget::Amount;
use crate::platform::metrics::added::AddedMetric;
use crate::routing::{self, SplitError, SplitLimits};
use crate::syntax::{CREDENTIAL, describes_body};

/// The elements that are submitted together. The next ones are prepared while these are written.
const WINDOW: usize = 256;

/// What became of the elements so far.
#[derive(Default)]
struct Tally {
    first: Option<HookId>,
    duplicates: usize,
    failure: Option<NotStored>,
}

impl<D: Disk> Ingest<D> {
    /// Commits the elements of `hook`, whose id becomes that of the batch, or else the whole hook. Leaves
    /// out the elements for whose id `is_wanted` is false.
    pub(in crate::ingest) async fn accept_batch(
        &self,
        hook: &mut NewHook,
        rule: &Split,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
    ) -> (Option<Outcome>, Response) {
        let (source, pause) = (&hook.source, || routing::yield_if_due(&*self.host));
        let of_batch = hook
            .request
            .head()
            .header("content-type")
            .unwrap_or_default();
        let found = async {
            if hook.verification == Verification::Flagged {
                return Err(SplitError::Flagged);
            }
            let encoding = hook.request.head().header("content-encoding");
            let limits = SplitLimits::REQUEST.of_request(self.body_bytes_max(source), encoding);
            let memory = &self.services.batch_memory;
            let (pieces, reserved) =
                routing::split_within(memory, rule, &hook.request.body, limits, pause).await?;
            let fits =
                |head: &Request| head.head_bytes().len() * pieces.len() <= limits.repeated_bytes;
            let head = element_head(&hook.request, source, element::content_type(of_batch, rule))
                .filter(fits);
            Ok((head.ok_or(SplitError::LargeHead)?, pieces, reserved))
        };
        let late = async {
            self.until_wait_is_late(hook).await;
            None
        };
        let (head, pieces, _reserved) = match async { Some(found.await) }.or(late).await {
            Some(Ok(found)) => found,
            Some(Err(error)) => return self.accept_whole(hook, rule, &error).await,
            None => return self.answer(hook, NotStored::Unavailable(Outcome::Overload)),
        };
        let head_of_rest = pieces
            .last()
            .filter(|last| last.flaw.is_some())
            .and_then(|_| element_head(&hook.request, source, of_batch));
        let head_of =
            |element: &Element| element.flaw().and(head_of_rest.as_ref()).unwrap_or(&head);
        let count = pieces.len();
        let single = pieces[0].is_single.then(|| hook.request.body.clone());
        let sizes = pieces
            .iter()
            .map(|piece| head.head_bytes().len() + piece.body.len() + piece.context.len());
        let admission = Admission::new(
            Amount::new(count as u64, sizes.sum::<usize>() as u64),
            hook.is_released,
        );
        let prepare = async |element: Element| NewHook {
            request: ankusa_net::internal::with_body(head_of(&element), element.body().clone()),
            source: Rc::clone(source),
            id: match hook.is_released && mutations::is("release_mints_element_ids") {
                true => {
                    let random = fingerprint::random_bits(&*self.host, element.body()).await;
                    Minter::new(0).mint(hook.received_at_ms, random)
                }
                false => element.id(rule, &*self.host).await,
            },
            // Each element has its own deadline, or every retry of a slow batch would end at the same element.
            started_us: self.host.mono_us(),
            tags: Some(Box::new(Tags {
                admission: Some(Rc::clone(&admission)),
                single: single.clone(),
                ..Tags::of(element)
            })),
            ..*hook
        };
        // One at a time, the elements are committed in their order. That is slow only if a claim must wait.
        let is_serial =
            self.claims.is_local() || source.routing().is_some_and(RoutingConfig::has_sequence);
        let mut elements = Element::all(hook.id, pieces).peekable();
        let (mut tally, mut written) = (Tally::default(), Vec::new());
        // Nobody resends the rest of such a batch, so it continues after an element that is carried.
        let is_kept = hook.is_kept_in_outage();
        let ends_batch = |submitted: &Result<Submitted, NotStored>| match submitted {
            Err(NotStored::Unavailable(Outcome::IntakePending)) => !is_kept,
            Err(NotStored::Unavailable(_) | NotStored::Limited(_)) => true,
            Err(NotStored::Duplicate(_) | NotStored::Kept(_)) | Ok(_) => false,
        };
        while elements.peek().is_some() && (tally.failure.is_none() || is_kept) {
            let (mut window, mut claiming) = (Vec::with_capacity(count.min(WINDOW)), Vec::new());
            for element in elements.by_ref().take(WINDOW) {
                let mut element = prepare(element).await;
                match is_serial {
                    _ if !is_wanted(element.id) => {}
                    true => window.push(self.submit(&mut element).await),
                    false => claiming.push(async move { self.submit(&mut element).await }),
                }
                if window.last().is_some_and(ends_batch) {
                    break;
                }
                pause().await;
            }
            window.extend(join_all(claiming).await);
            let has_refusal = window.iter().any(ends_batch);
            self.confirm_all(std::mem::replace(&mut written, window), &mut tally)
                .await;
            if has_refusal {
                break;
            }
        }
        self.confirm_all(written, &mut tally).await;
        if let Some(failure) = tally.failure {
            return self.answer(hook, failure);
        }
        let outcome = match tally.duplicates == count {
            true => Outcome::Duplicate,
            false => Outcome::Committed,
        };
        let first = tally.first.unwrap_or(hook.id);
        (
            Some(outcome),
            answers::batch(first, hook.id, count, tally.duplicates),
        )
    }

    /// Completes at the deadline of a request that can wait for the memory to decompress its body.
    async fn until_wait_is_late(&self, hook: &NewHook) {
        if hook.is_released || !is_gzip(&hook.request.body) {
            return std::future::pending().await;
        }
        let waited = Duration::from_micros(self.host.mono_us().saturating_sub(hook.started_us));
        let left = self.services.request_deadline.saturating_sub(waited);
        self.host.sleep(left).await;
    }

    /// The body limit of the source and its tenant.
    pub(in crate::ingest) fn body_bytes_max(&self, source: &Source) -> u64 {
        let of_source = source
            .endpoint
            .body_bytes_max(self.limits.get().body_bytes_max);
        let of_tenant = self
            .services
            .limiter
            .as_ref()
            .and_then(|own| own.body_bytes_max(source));
        of_source.min(of_tenant.unwrap_or(u64::MAX))
    }

    async fn accept_whole(
        &self,
        hook: &mut NewHook,
        rule: &Split,
        error: &SplitError,
    ) -> (Option<Outcome>, Response) {
        self.count(AddedMetric::BatchesUnsplit, 1);
        let (outcome, response) = self.accept(hook).await;
        // A hook that only the intake log has failed to confirm is delivered too.
        let may_be_stored = matches!(
            outcome,
            Some(Outcome::Committed | Outcome::IntakeUnavailable)
        );
        if may_be_stored && !matches!(error, SplitError::Empty | SplitError::Flagged) {
            rule.failures
                .add_example(self.host.wall_ms(), error.of_hook(hook.id));
        }
        (outcome, response)
    }

    async fn confirm_all(&self, window: Vec<Result<Submitted, NotStored>>, tally: &mut Tally) {
        for submitted in window {
            if let Ok(Submitted { item, .. }) = &submitted
                && let Some(flaw) = item
                    .tags
                    .as_ref()
                    .and_then(|tags| tags.rest.as_ref()?.flaw())
                && let Some(rule) = item.source.split()
            {
                rule.rests
                    .add_example(self.host.wall_ms(), flaw.of_hook(item.id));
            }
            let id = match async { self.confirm(submitted?).await }.await {
                Ok(id) => {
                    self.count(AddedMetric::BatchElements, 1);
                    id
                }
                Err(NotStored::Duplicate(original)) => {
                    tally.duplicates += 1;
                    original
                }
                Err(_) if mutations::is("batch_ignores_failure") => continue,
                Err(failure) => {
                    // A batch is kept only if all of its elements are.
                    if !matches!(failure, NotStored::Kept(_)) {
                        tally
                            .failure
                            .take_if(|first| matches!(first, NotStored::Kept(_)));
                    }
                    tally.failure.get_or_insert(failure);
                    continue;
                }
            };
            tally.first.get_or_insert(id);
        }
    }

    /// Finds the hook's group, puts its bucket into the id, and applies the filters.
    pub(super) async fn group_and_filter(
        &self,
        hook: &mut NewHook,
        kept: HeaderSet,
    ) -> Option<routing::Decision> {
        // Without a WAL, the acceptor applies the filters, because it has its own list of sinks.
        let has_filters = hook.source.filters.is_some() && self.commit.wal().is_some();
        let config = hook.source.endpoint.config.options.routing.as_ref();
        let config = config.filter(|config| has_filters || config.group_by.is_some())?;
        let turns = &self.request_turns;
        let route = routes::route(&*self.host, turns, config, has_filters, hook, kept).await;
        if let Some(rule) = &config.group_by {
            let tags = hook.tags.get_or_insert_default();
            match route.group.transpose() {
                Ok(group) => tags.group = group.unwrap_or_default(),
                Err(error) => {
                    self.count(AddedMetric::GroupMissing, 1);
                    rule.failures.add(self.host.wall_ms(), &error);
                }
            }
            if !hook.is_released {
                hook.id = tags.group.mark(hook.id);
            }
        }
        // A released hook keeps its id, although a new `split` can give it another body.
        if let Some((scans, found)) = self.services.body_scans.as_ref().zip(route.found)
            && hook.source.archive
            && !hook.is_released
        {
            scans.insert(hook.id, config, found);
        }
        route.decision
    }

    fn count(&self, metric: AddedMetric, by: u64) {
        if let Some(metrics) = &self.services.metrics {
            metrics.add_at(metric, 0, by);
        }
    }
}

/// A request with the headers that also hold for an element.
fn element_head(request: &Request, source: &Source, content_type: &[u8]) -> Option<Request> {
    let signatures = source.endpoint.verify.signature_headers();
    let mut head = [
        request.head().method(),
        b" ",
        request.head().target(),
        b" HTTP/1.1\r\nhost: batch\r\ncontent-type: ",
        content_type,
        b"\r\n",
    ]
    .concat();
    Kept::of(request, source).visit(&mut |name, value| {
        if name == CREDENTIAL {
            head.extend([value, b"\r\n"].concat());
        } else if !describes_body(name, &signatures) {
            head.extend([name, b":", value, b"\r\n"].concat());
        }
    });
    head.extend(b"\r\n");
    // The parser's offsets have 16 bits.
    u16::try_from(head.len()).ok()?;
    Request::of(head.into(), Bytes::new(), request.peer)
}
