//! Applies `split` and `group_by` to a verified request.
//!
//! A *batch* is a request that `split` divides into *elements*. Each element is an ordinary hook, and the response is
//! 2xx only if all of them are committed or duplicates. The limits [admit](super::admission) a batch whole, but a fault
//! can leave a part of it stored.
//!
//! A request with too many elements, or one that expands too much, continues in [`divide`].
//!
//! Runs on the core that received the request.

mod claim;
mod commit;
mod divide;
mod pace;
mod whole_key;

use std::time::Duration;

use ankusa_net::server::{Request, Response};
use ankusa_wal::hook::{Headers, Verification};
use ankusa_wal::{Disk, HookId};
use bytes::Bytes;
use futures_lite::FutureExt as _;

use self::commit::WINDOW;
pub(crate) use self::divide::{LargeBatches, Shared};
use super::accept::{NewHook, NotStored};
use super::{Ingest, Outcome};
use crate::config::split::Split;
use crate::dedupe::is_gzip;
use crate::ingest::item::{HeaderSet, Kept};
use crate::ingest::sources::Source;
use crate::ingest::{element, routes};
use crate::platform::budget::Amount;
use crate::platform::metrics::added::AddedMetric;
use crate::routing::{self, Piece, SplitError, SplitLimits};
use crate::syntax::{CREDENTIAL, describes_body};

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
