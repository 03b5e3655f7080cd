//! Applies `split` and `group_by` to a verified request.
//!
//! A batch is not atomic. Each element is an ordinary hook, and the response is 2xx only if all of them are
//! committed or duplicates. No element holds its claim while it waits for another, so batches that overlap
//! cannot deadlock.

use std::rc::Rc;

use ankusa_net::server::{Request, Response};
use ankusa_wal::hook::{Headers, Verification};
use ankusa_wal::{Disk, HookId};
use bytes::Bytes;
use futures_util::future::join_all;

use super::accept::{NewHook, NotStored, Submitted};
use super::{Ingest, Outcome};
use crate::config::grouping::Split;
use crate::config::routing::RoutingConfig;
use crate::ingest::item::Kept;
use crate::ingest::mint::Minter;
use crate::ingest::sources::Source;
use crate::ingest::tags::{Element, Tags};
use crate::ingest::{answers, fingerprint, routes};
use crate::platform::metrics::added::AddedMetric;
use crate::routing::{self, SplitError};
use crate::syntax::describes_body;

/// The elements that are submitted together. The next ones are prepared while these are written.
const WINDOW: usize = 256;
/// Limit on the headers of all elements of a request.
const HEADS_BYTES_MAX: usize = 32 << 20;

/// What became of the elements so far.
#[derive(Default)]
struct Tally {
    first: Option<HookId>,
    duplicates: usize,
    failure: Option<NotStored>,
}

impl<D: Disk> Ingest<D> {
    /// Commits the elements of `hook`, whose id becomes that of the batch, or else the whole hook. `minter`
    /// makes their ids.
    pub(in crate::ingest) async fn accept_batch(
        &self,
        hook: NewHook,
        rule: &Split,
        minter: &Minter,
    ) -> (Option<Outcome>, Response) {
        let (source, pause) = (&hook.source, || routing::yield_if_due(&*self.host));
        let found = async {
            if hook.verification == Verification::Flagged {
                return Err(SplitError::Flagged);
            }
            let bodies = routing::split(rule, &hook.request.body, pause).await?;
            let fits = |head: &Request| head.head_bytes().len() * bodies.len() <= HEADS_BYTES_MAX;
            let head = element_head(&hook.request, source).filter(fits);
            Ok((head.ok_or(SplitError::LargeHead)?, bodies))
        };
        let (head, bodies) = match found.await {
            Ok(found) => found,
            Err(error) => {
                self.count(AddedMetric::BatchesUnsplit, 1);
                if !matches!(error, SplitError::Empty | SplitError::Flagged) {
                    rule.failures.add(self.host.wall_ms(), &error);
                }
                return self.accept(hook).await;
            }
        };
        let count = bodies.len();
        let prepare = async |(element, body): (Element, Bytes)| {
            let random = fingerprint::random_bits(&*self.host, &body).await;
            let element = Some(element);
            NewHook {
                request: ankusa_net::internal::with_body(&head, body),
                source: Rc::clone(source),
                id: minter.mint(hook.received_at_ms, random),
                is_released: false,
                tags: Some(Box::new(Tags {
                    element,
                    is_released: hook.is_released,
                    ..Tags::default()
                })),
                ..hook
            }
        };
        // One at a time, the elements are committed in their order. That is slow only if a claim must wait.
        let is_serial =
            self.claims.is_local() || source.routing().is_some_and(RoutingConfig::has_sequence);
        let mut elements = Element::all(hook.id, count).zip(bodies).peekable();
        let (mut tally, mut written) = (Tally::default(), Vec::new());
        while elements.peek().is_some() && tally.failure.is_none() {
            let (mut window, mut claiming) = (Vec::with_capacity(count.min(WINDOW)), Vec::new());
            for element in elements.by_ref().take(WINDOW) {
                let element = prepare(element).await;
                match is_serial {
                    true => window.push(self.submit(element).await),
                    false => claiming.push(self.submit(element)),
                }
                if window.last().is_some_and(is_refused) {
                    break;
                }
                pause().await;
            }
            window.extend(join_all(claiming).await);
            let has_refusal = window.iter().any(is_refused);
            self.confirm_all(std::mem::replace(&mut written, window), &mut tally)
                .await;
            if has_refusal {
                break;
            }
        }
        self.confirm_all(written, &mut tally).await;
        if let Some(failure) = tally.failure {
            return self.answer(failure);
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

    async fn confirm_all(&self, window: Vec<Result<Submitted, NotStored>>, tally: &mut Tally) {
        for submitted in window {
            let id = match async { self.confirm(submitted?).await }.await {
                Ok(id) => {
                    self.count(AddedMetric::BatchElements, 1);
                    id
                }
                Err(NotStored::Duplicate(original)) => {
                    tally.duplicates += 1;
                    original
                }
                Err(_) if ankusa_wal::mutations::is("batch_ignores_failure") => continue,
                Err(failure) => {
                    tally.failure.get_or_insert(failure);
                    continue;
                }
            };
            tally.first.get_or_insert(id);
        }
    }

    /// Finds the hook's group, and puts its bucket into the id.
    pub(super) async fn assign_group(&self, hook: &mut NewHook) {
        let Some((config, Some(rule))) = hook.source.routing().map(|r| (r, &r.group_by)) else {
            return;
        };
        let tags = hook.tags.get_or_insert_default();
        let group = match routing::plain_group(rule, &hook.request.body) {
            // A forged request must not take the turn or the place of a genuine hook.
            _ if hook.verification == Verification::Flagged => Ok(Default::default()),
            Some(group) => Ok(group),
            None => {
                let headers = Kept::of(&hook.request, &hook.source).with(Some(tags));
                let pause = || routing::yield_if_due(&*self.host);
                let read = async |stored: &routing::Request<'_>| {
                    routing::group(config, stored, pause).await
                };
                // Boxed, so that its state does not enlarge the future of every other request.
                Box::pin(routes::as_stored(
                    &hook.request,
                    &hook.source,
                    &headers,
                    read,
                ))
                .await
            }
        };
        match group {
            Ok(group) => tags.group = group,
            Err(error) => {
                self.count(AddedMetric::GroupMissing, 1);
                rule.failures.add(self.host.wall_ms(), &error);
            }
        }
        if !hook.is_released {
            hook.id = tags.group.mark(hook.id);
        }
    }

    fn count(&self, metric: AddedMetric, by: u64) {
        if let Some(metrics) = self.metrics.get() {
            metrics.add_at(metric, 0, by);
        }
    }
}

fn is_refused(submitted: &Result<Submitted, NotStored>) -> bool {
    matches!(
        submitted,
        Err(NotStored::Unavailable(_) | NotStored::Limited(_))
    )
}

/// A request with the headers that also hold for an element.
fn element_head(request: &Request, source: &Source) -> Option<Request> {
    let signatures = source.endpoint.verify.signature_headers();
    let fixed = b" HTTP/1.1\r\nhost: batch\r\ncontent-type: application/json\r\n";
    let mut head = [b"POST ", request.head().target(), fixed].concat();
    Kept::of(request, source).visit(&mut |name, value| {
        if !describes_body(name, &signatures) {
            head.extend([name, b":", value, b"\r\n"].concat());
        }
    });
    head.extend(b"\r\n");
    // The parser's offsets have 16 bits.
    u16::try_from(head.len()).ok()?;
    Request::of(head.into(), Bytes::new(), request.peer)
}
