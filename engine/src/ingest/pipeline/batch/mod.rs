//! Applies `split` and `group_by` to a verified request.
//!
//! A *batch* is a request that `split` divides into *elements*. Each element is an ordinary hook, and the response is
//! 2xx only if all of them are committed or duplicates. The limits [admit](super::admission) a batch whole, but a fault
//! can leave a part of it stored. An element's commit never waits for the claim of another element, so two batches with
//! the same keys cannot deadlock.
//!
//! A request with too many elements, or one that expands too much, continues in [`divide`].
//!
//! Runs on the core that received the request.

mod divide;
mod pace;
mod whole_key;

use std::rc::Rc;
use std::time::Duration;

use ankusa_net::server::{Request, Response};
use ankusa_wal::hook::{Headers, Verification};
use ankusa_wal::{Disk, HookId, Host, mutations};
use bytes::Bytes;
use futures_lite::FutureExt as _;
use futures_util::future::join_all;

pub(crate) use self::divide::{LargeBatches, Shared};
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
use crate::routing::{self, Piece, SplitError, SplitLimits};
use crate::syntax::{CREDENTIAL, describes_body};

/// The size of a *window*, the elements that are submitted together. The next window is prepared while one is written.
pub(super) const WINDOW: usize = 256;

/// A request that has been split. Nothing of it is stored yet.
pub(super) struct Batch {
    /// The headers that the elements share.
    head: Request,
    /// The body of each element. Never empty. If the last one has a `flaw`, it holds the invalid lines.
    pieces: Vec<Piece>,
}

impl Batch {
    /// Fails if the headers of all elements together would exceed `limits.head_bytes`.
    pub(super) fn new(
        hook: &NewHook,
        rule: &Split,
        pieces: Vec<Piece>,
        limits: SplitLimits,
    ) -> Result<Batch, SplitError> {
        let content_type = element::content_type(content_type(hook), rule);
        let head = element_head(&hook.request, &hook.source, content_type)
            .filter(|head| head.head_bytes().len() * pieces.len() <= limits.head_bytes)
            .ok_or(SplitError::LargeHead)?;
        Ok(Batch { head, pieces })
    }

    /// The number of hooks, and their approximate size.
    pub(super) fn size(&self) -> Amount {
        let head_bytes = self.head.head_bytes().len();
        let sizes = self
            .pieces
            .iter()
            .map(|piece| head_bytes + piece.body.len() + piece.context.len());
        Amount::new(self.pieces.len() as u64, sizes.sum::<usize>() as u64)
    }
}

/// What the hooks of one batch have in common.
struct Template<'a> {
    request: &'a NewHook,
    rule: &'a Split,
    head: Request,
    /// If some lines of the body are invalid, they are stored together as one last hook. These are its headers.
    head_of_rest: Option<Request>,
    /// The body of the request, if that is a single object. Release 0.4.0 stored such a request whole, with the hash
    /// of this body as its dedupe key. `previous_key` looks up that key too, so that a provider's retry after an upgrade
    /// is still a duplicate.
    single: Option<Bytes>,
    admission: Rc<Admission>,
}

impl<'a> Template<'a> {
    fn new(request: &'a NewHook, rule: &'a Split, batch: Batch) -> (Template<'a>, Vec<Piece>) {
        let admission = Admission::new(batch.size(), request.is_from_quarantine);
        let Batch { head, pieces } = batch;
        let head_of_rest = pieces
            .last()
            .filter(|last| last.flaw.is_some())
            .and_then(|_| element_head(&request.request, &request.source, content_type(request)));
        let template = Template {
            request,
            rule,
            head,
            head_of_rest,
            single: pieces[0].is_single.then(|| request.request.body.clone()),
            admission,
        };
        (template, pieces)
    }

    async fn hook_of(&self, element: Element, host: &dyn Host) -> NewHook {
        let request = self.request;
        let head = element
            .flaw()
            .and(self.head_of_rest.as_ref())
            .unwrap_or(&self.head);
        NewHook {
            request: ankusa_net::internal::with_body(head, element.body().clone()),
            source: Rc::clone(&request.source),
            id: match request.is_from_quarantine && mutations::is("release_mints_element_ids") {
                true => {
                    let random = fingerprint::random_bits(host, element.body()).await;
                    Minter::new(0).mint(request.received_at_ms, random)
                }
                false => element.id(self.rule, host).await,
            },
            // Each element has its own deadline, or every retry of a slow batch would end at the same element.
            started_us: host.mono_us(),
            tags: Some(Box::new(Tags {
                admission: Some(Rc::clone(&self.admission)),
                single: self.single.clone(),
                ..Tags::of(element)
            })),
            ..*request
        }
    }

    /// Whether this result of one element keeps the later ones from being submitted.
    fn is_ended_by(&self, submitted: &Result<Submitted, NotStored>) -> bool {
        match submitted {
            // Under `on_intake_down: keep`, the provider is not expected to retry. The later elements must then be
            // stored even if this one's key belongs to a carried hook.
            Err(NotStored::Unavailable(Outcome::IntakePending)) => {
                !self.request.is_kept_in_outage()
            }
            Err(NotStored::Unavailable(_) | NotStored::Limited(_)) => true,
            Err(NotStored::Duplicate(_) | NotStored::Kept(_)) | Ok(_) => false,
        }
    }
}

/// What became of the elements so far.
#[derive(Default)]
pub(super) struct Tally {
    /// The number of elements in the batch.
    count: usize,
    first: Option<HookId>,
    duplicates: usize,
    failure: Option<NotStored>,
}

impl Tally {
    /// Whether the finished batch has committed every element as a new hook.
    pub(super) fn has_stored_all(&self) -> bool {
        self.failure.is_none() && self.duplicates == 0
    }
}

impl<D: Disk> Ingest<D> {
    /// Splits `hook` and commits its elements. The ID of `hook` becomes that of the batch. A request that cannot be
    /// split is committed whole. Leaves out the elements for whose ID `is_wanted` is false. A release from quarantine
    /// uses that to skip the elements that are erased or already stored.
    pub(in crate::ingest) async fn accept_batch(
        &self,
        hook: &mut NewHook,
        rule: &Split,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
    ) -> (Option<Outcome>, Response) {
        let split = async { Some(self.split_request(hook, rule).await) };
        let late = async {
            self.until_wait_is_late(hook).await;
            None
        };
        match split.or(late).await {
            Some(Ok((batch, _reserved))) => {
                let tally = self
                    .commit_batch(hook, rule, batch, is_wanted, &mut |_| WINDOW)
                    .await;
                self.answer_batch(hook, tally)
            }
            // Boxed, so that its state does not enlarge the future of every other batch.
            Some(Err(error)) => Box::pin(self.accept_large(hook, rule, error, is_wanted)).await,
            None => self.answer(hook, NotStored::Unavailable(Outcome::Overload)),
        }
    }

    async fn split_request(
        &self,
        hook: &NewHook,
        rule: &Split,
    ) -> Result<(Batch, routing::Reserved), SplitError> {
        if hook.verification == Verification::Flagged {
            return Err(SplitError::Flagged);
        }
        let limits = self.ordinary_limits(hook);
        let memory = &self.services.batch_memory;
        let pause = || routing::yield_if_due(&*self.host);
        let (pieces, reserved) =
            routing::split_within(memory, rule, &hook.request.body, limits, pause).await?;
        Ok((Batch::new(hook, rule, pieces, limits)?, reserved))
    }

    /// The limits on the number and the size of the elements, beyond which a request is a large batch.
    pub(super) fn ordinary_limits(&self, hook: &NewHook) -> SplitLimits {
        let encoding = hook.request.head().header("content-encoding");
        SplitLimits::REQUEST.of_request(self.body_bytes_max(&hook.source), encoding)
    }

    /// Commits the elements window by window. `next_window` gets the number of submitted elements, and returns the
    /// size of the next window.
    pub(super) async fn commit_batch(
        &self,
        hook: &NewHook,
        rule: &Split,
        batch: Batch,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
        next_window: &mut dyn FnMut(usize) -> usize,
    ) -> Tally {
        let (template, pieces) = Template::new(hook, rule, batch);
        let mut tally = Tally {
            count: pieces.len(),
            ..Tally::default()
        };
        let mut elements = Element::all(hook.id, pieces).peekable();
        let mut written = Vec::new();
        let mut submitted = 0;
        while elements.peek().is_some() && (tally.failure.is_none() || hook.is_kept_in_outage()) {
            let size = next_window(submitted);
            assert!(size > 0, "an empty window would never end the batch");
            submitted += size;
            let next = elements.by_ref().take(size);
            let window = self.submit_window(&template, next, is_wanted).await;
            let has_refusal = window.iter().any(|result| template.is_ended_by(result));
            self.await_commits(std::mem::replace(&mut written, window), &mut tally)
                .await;
            if has_refusal {
                break;
            }
        }
        self.await_commits(written, &mut tally).await;
        tally
    }

    /// Responds for all elements of a batch.
    pub(super) fn answer_batch(
        &self,
        hook: &mut NewHook,
        tally: Tally,
    ) -> (Option<Outcome>, Response) {
        if let Some(failure) = tally.failure {
            return self.answer(hook, failure);
        }
        let outcome = match tally.duplicates == tally.count {
            true => Outcome::Duplicate,
            false => Outcome::Committed,
        };
        let first = tally.first.unwrap_or(hook.id);
        (
            Some(outcome),
            answers::batch(first, hook.id, tally.count, tally.duplicates),
        )
    }

    /// Begins the commit of `elements`, and returns the result for each in their order.
    async fn submit_window(
        &self,
        template: &Template<'_>,
        elements: impl Iterator<Item = Element>,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
    ) -> Vec<Result<Submitted, NotStored>> {
        // Submitting one element at a time keeps their order, but is slow if each claim needs a round trip to another
        // core or to Redis. In that case the elements are claimed concurrently, unless the source needs their order.
        let routing = template.request.source.routing();
        let is_serial = self.claims.is_local() || routing.is_some_and(RoutingConfig::has_sequence);
        let mut window = Vec::with_capacity(elements.size_hint().0);
        let mut claiming = Vec::new();
        for element in elements {
            let mut element = template.hook_of(element, &*self.host).await;
            match is_serial {
                _ if !is_wanted(element.id) => {}
                true => window.push(self.submit(&mut element).await),
                false => claiming.push(async move { self.submit(&mut element).await }),
            }
            if window.last().is_some_and(|last| template.is_ended_by(last)) {
                break;
            }
            routing::yield_if_due(&*self.host).await;
        }
        window.extend(join_all(claiming).await);
        window
    }

    /// Completes at the request's deadline if its body is gzip, because it may then have to wait for memory to
    /// decompress. Never completes for other bodies, or for a hook from quarantine.
    async fn until_wait_is_late(&self, hook: &NewHook) {
        if hook.is_from_quarantine || !is_gzip(&hook.request.body) {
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

    /// Commits a request as one hook, because `error` has kept it from being split. `status` shows the error.
    pub(super) async fn accept_whole(
        &self,
        hook: &mut NewHook,
        rule: &Split,
        error: &SplitError,
    ) -> (Option<Outcome>, Response) {
        self.count(AddedMetric::BatchesUnsplit, 1);
        let (outcome, response) = self.accept(hook).await;
        // After `IntakeUnavailable`, the hook may be on the disk, and is then delivered despite the 503.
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

    async fn await_commits(&self, window: Vec<Result<Submitted, NotStored>>, tally: &mut Tally) {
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
            let id = match async { self.await_commit(submitted?).await }.await {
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
                    // The first failure decides the response. But `Kept` would report that `on_intake_down: keep` has
                    // stored the whole batch, so any other failure replaces it.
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

    /// Finds the hook's `group_by` group, and applies the source's filters. Some bits of the group's hash go into the
    /// hook's ID, so that the dispatcher, which schedules the deliveries, can serve the groups in turn without reading
    /// their hooks.
    pub(super) async fn group_and_filter(
        &self,
        hook: &mut NewHook,
        kept: HeaderSet,
    ) -> Option<routing::Decision> {
        // Without a WAL, the code that delivers the hook applies the filters, because it has its own list of sinks.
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
            if !hook.is_from_quarantine {
                hook.id = tags.group.mark(hook.id);
            }
        }
        // Save what was found in the body under the hook's ID, so that the archive need not parse it again. A hook from
        // quarantine keeps its ID although a new `split` can give it another body, so its entry could describe other
        // bytes.
        if let Some((scans, found)) = self.services.body_scans.as_ref().zip(route.found)
            && hook.source.archive
            && !hook.is_from_quarantine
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

fn content_type(hook: &NewHook) -> &[u8] {
    let head = hook.request.head();
    head.header("content-type").unwrap_or_default()
}

/// A request without a body, with those headers of `request` that also hold for an element. It leaves out the headers
/// that describe the whole body, such as its signature.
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
        // The value of a stored credential is the original header, as `NAME:VALUE`.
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
