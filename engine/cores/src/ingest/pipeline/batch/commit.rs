//! Commits the elements of a batch window by window, and answers for all of them.
//!
//! A *batch* is a request that `split` has divided into *elements*, each of which becomes a hook. A *window* is the
//! elements that are submitted together. The response is 2xx only if every element is committed or a duplicate.
//!
//! Runs on the core that received the request.

use std::rc::Rc;

use ankusa_config::split::Split;
use ankusa_limits::budget::Amount;
use ankusa_net::server::{Request, Response};
use ankusa_routing::Piece;
use ankusa_runtime::metrics::{IngestOutcome as Outcome, Metric};
use ankusa_wal::{Disk, HookId, Host, planted};

use super::claim::{Candidate, Holders, Window};
use super::{content_type, element_head};
use crate::ingest::element::Element;
use crate::ingest::mint::Minter;
use crate::ingest::pipeline::Ingest;
use crate::ingest::pipeline::accept::{NewHook, NotStored, Submitted};
use crate::ingest::pipeline::admission::Admission;
use crate::ingest::tags::Tags;
use crate::ingest::{answers, fingerprint};

/// The size of a *window*, the elements that are submitted together. The next window is prepared while one is written.
pub(super) const WINDOW: usize = 256;

/// What the hooks of one batch have in common.
pub(super) struct Template<'a> {
    request: &'a NewHook,
    rule: &'a Split,
    head: Request,
    /// If some lines of the body are invalid, they are stored together as one last hook. These are its headers.
    head_of_rest: Option<Request>,
}

impl<'a> Template<'a> {
    pub(super) fn new(
        request: &'a NewHook,
        rule: &'a Split,
        head: Request,
        pieces: &[Piece],
    ) -> Template<'a> {
        let head_of_rest = pieces
            .last()
            .filter(|last| last.flaw.is_some())
            .and_then(|_| element_head(&request.request, &request.source, content_type(request)));
        Template {
            request,
            rule,
            head,
            head_of_rest,
        }
    }

    async fn hook_of(&self, element: Element, fingerprint: u32, host: &dyn Host) -> NewHook {
        let request = self.request;
        let head = element
            .flaw()
            .and(self.head_of_rest.as_ref())
            .unwrap_or(&self.head);
        NewHook {
            request: head.with_body(element.body().clone()),
            source: Rc::clone(&request.source),
            id: match request.is_from_quarantine && planted!(ReleaseMintsElementIds) {
                true => {
                    let random = fingerprint::random_bits(host, element.body()).await;
                    Minter::new(0).mint(request.received_at_ms, random)
                }
                false => element.id(fingerprint),
            },
            // Each element has its own deadline, or every retry of a slow batch would end at the same element.
            started_us: host.mono_us(),
            tags: Some(Box::new(Tags::of(element))),
            ..*request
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
    /// Whether a hook was queued and then not committed.
    has_failed_commit: bool,
}

impl Tally {
    /// Whether the finished batch has committed every element as a new hook.
    pub(super) fn has_stored_all(&self) -> bool {
        self.failure.is_none() && self.duplicates == 0
    }

    /// Records the failure of an element. The first failure decides the response. The exception is `Kept`, which tells
    /// the sender that `on_intake_down: keep` has stored the whole batch. That is untrue if another element has failed
    /// differently, so any other failure replaces it.
    fn fail(&mut self, failure: NotStored) {
        if !matches!(failure, NotStored::Kept(_)) {
            self.failure
                .take_if(|first| matches!(first, NotStored::Kept(_)));
        }
        self.failure.get_or_insert(failure);
    }
}

impl<D: Disk> Ingest<D> {
    /// Commits the elements window by window. `next_window` gets the number of submitted elements, and returns the
    /// size of the next window.
    pub(super) async fn commit_batch(
        &self,
        template: Template<'_>,
        pieces: Vec<Piece>,
        size: Amount,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
        next_window: &mut dyn FnMut(usize) -> usize,
    ) -> Tally {
        let hook = template.request;
        let admission = Admission::new(size);
        let mut tally = Tally {
            count: pieces.len(),
            ..Tally::default()
        };
        let mut elements = Element::all(hook.id, pieces).peekable();
        let mut holders = Holders::default();
        let mut written = Window::default();
        let mut submitted = 0;
        while elements.peek().is_some()
            && !written.ends_batch
            && (!tally.has_failed_commit || hook.is_kept_in_outage())
        {
            let size = next_window(submitted);
            assert!(size > 0, "an empty window would never end the batch");
            submitted += size;
            let next = elements.by_ref().take(size);
            let candidates = self.candidates(&template, next, is_wanted).await;
            let window = self.submit_window(candidates, &mut holders, &admission);
            let previous = std::mem::replace(&mut written, window.await);
            self.await_commits(previous, &mut tally).await;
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
        let outcome = match tally.duplicates == tally.count && tally.count > 0 {
            true => Outcome::Duplicate,
            false => Outcome::Committed,
        };
        let first = tally.first.unwrap_or(hook.id);
        (
            Some(outcome),
            answers::batch(first, hook.id, tally.count, tally.duplicates),
        )
    }

    /// Makes a hook of each wanted element, and finds its group, its sinks and its dedupe key.
    async fn candidates(
        &self,
        template: &Template<'_>,
        elements: impl Iterator<Item = Element>,
        is_wanted: &mut dyn FnMut(HookId) -> bool,
    ) -> Vec<Candidate> {
        let host = &*self.host;
        let mut candidates = Vec::with_capacity(elements.size_hint().0);
        for element in elements {
            ankusa_routing::yield_if_due(host).await;
            let fingerprint = element.fingerprint(template.rule, host).await;
            let mut hook = template.hook_of(element, fingerprint, host).await;
            if !is_wanted(hook.id) {
                continue;
            }
            candidates.push(Candidate {
                position: candidates.len(),
                prepared: self.prepare(&mut hook).await,
                hook,
                fingerprint,
                mismatch: None,
            });
        }
        candidates
    }

    async fn await_commits(&self, window: Window, tally: &mut Tally) {
        for submitted in window.results.into_iter().flatten() {
            let is_queued = submitted.is_ok();
            if let Ok(Submitted { item, .. }) = &submitted
                && let Some(flaw) = item
                    .tags
                    .as_ref()
                    .and_then(|tags| tags.rest.as_ref()?.flaw())
            {
                item.source
                    .counts
                    .rests
                    .add_example(self.host.wall_ms(), flaw.of_hook(item.id));
            }
            let id = match async { self.await_commit(submitted?).await }.await {
                Ok(id) => {
                    self.count(Metric::BatchElements, 1);
                    id
                }
                Err(NotStored::Duplicate(original)) => {
                    tally.duplicates += 1;
                    original
                }
                Err(_) if planted!(BatchIgnoresFailure) => continue,
                Err(failure) => {
                    tally.has_failed_commit |= is_queued;
                    tally.fail(failure);
                    continue;
                }
            };
            tally.first.get_or_insert(id);
        }
    }
}
