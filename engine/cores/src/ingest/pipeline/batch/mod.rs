//! Applies `split` and `group_by` to a verified request.
//!
//! A *batch* is a request that `split` divides into *elements*. Each element is an ordinary hook, and the response is
//! 2xx only if all of them are committed or duplicates. The limits in `admission` accept or refuse all elements
//! together, but a fault can still leave only some of them stored.
//!
//! [`divide`] decides whether a batch is split, [`claim`] claims the keys of its elements, and [`commit`] waits for them.
//!
//! Runs on the core that received the request.

mod claim;
mod commit;
mod divide;
mod pace;
mod room;
mod whole_key;

use ankusa_net::server::{Request, Response};
use ankusa_wal::hook::Headers;
use ankusa_wal::{Disk, HookId};
use bytes::Bytes;

use self::commit::{Template, WINDOW};
pub(in crate::ingest) use self::divide::{Divided, Hold, NotDivided, Origin, Whole};
use ankusa_config::split::Split;
use ankusa_limits::budget::Amount;
use ankusa_ring::lock;
use ankusa_routing::SplitError;
use ankusa_runtime::metrics::{IngestOutcome as Outcome, Metric};
use ankusa_syntax::{CREDENTIAL, describes_body};

use self::pace::Pace;
use super::Ingest;
use super::accept::NewHook;
use crate::ingest::item::{HeaderSet, Kept};
use crate::ingest::sources::Source;
use crate::ingest::{element, routes};

pub use room::Room;
pub(crate) use room::Shared;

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
        let content_type = element::content_type(content_type(hook), rule);
        let Some(head) = element_head(&hook.request, &hook.source, content_type) else {
            return self.accept_whole(hook, &SplitError::LargeHead).await;
        };
        let origin = match hook.is_from_quarantine {
            true => Origin::Quarantine,
            false => Origin::Request {
                started_us: hook.started_us,
                is_kept_in_outage: hook.is_kept_in_outage(),
            },
        };
        let target = hook
            .source
            .endpoint
            .stored_target(hook.request.head().target());
        let whole = Whole {
            origin,
            source: &hook.source,
            rule,
            verification: hook.verification,
            content_encoding: hook.request.head().header("content-encoding"),
            method: hook.request.head().method(),
            target: &target,
            body: &hook.request.body,
            head_bytes: head.head_bytes().len(),
        };
        let mut whole_key = None;
        let claim_whole_key = async || {
            let claimed = self.claim_whole_key(hook).await;
            whole_key = claimed.map_err(NotDivided::Answered)?;
            Ok(())
        };
        let Divided { pieces, size, hold } = match self.divide(&whole, claim_whole_key).await {
            Ok(divided) => divided,
            Err(NotDivided::Answered(not_stored)) => return self.answer(hook, not_stored),
            Err(NotDivided::Whole(error)) => {
                // `whole_key` reserves the dedupe key that the batch has as a single hook. `accept` is about to claim
                // the same key, so free it first.
                drop(whole_key);
                // Restart the deadline. The wait behind other large batches must not use up the time of the commit.
                hook.started_us = self.host.mono_us();
                return self.accept_whole(hook, &error).await;
            }
        };
        let template = Template::new(hook, rule, head, &pieces);
        let mut next_window = self.windows(&hold, size, origin);
        let tally = self
            .commit_batch(template, pieces, size, is_wanted, &mut next_window)
            .await;
        if let Some(whole_key) = whole_key
            && tally.has_stored_all()
            && !hook.source.endpoint.config.retries_on_duplicate
        {
            whole_key.promote(self.now_s());
        }
        self.answer_batch(hook, tally)
    }

    /// Returns a function that gives the size of the next *window*, the elements that are submitted together, from
    /// the number submitted so far.
    fn windows(&self, hold: &Hold, size: Amount, origin: Origin) -> impl FnMut(usize) -> usize {
        let room = self.services.batch_room.as_ref();
        let allowed_us = self.allowed_us();
        let mut paced = room
            .filter(|_| matches!(hold, Hold::Large { .. }))
            .map(|room| {
                let now_us = self.host.mono_us();
                let end_us = now_us + self.left_us(origin).unwrap_or(allowed_us);
                (
                    &room.shared,
                    Pace::new(size, room.shared.windows, now_us..end_us),
                )
            });
        move |submitted| {
            let Some((shared, pace)) = &mut paced else {
                return WINDOW;
            };
            let now_us = self.host.mono_us();
            lock(&shared.estimate).note(pace, submitted, allowed_us, now_us);
            pace.next_window(submitted, now_us)
        }
    }

    /// Commits a request as one hook, because `error` has kept it from being split. `status` shows the error.
    async fn accept_whole(
        &self,
        hook: &mut NewHook,
        error: &SplitError,
    ) -> (Option<Outcome>, Response) {
        self.count(Metric::BatchesUnsplit, 1);
        let (outcome, response) = self.accept(hook).await;
        // After `IntakeUnavailable`, the hook may be on the disk, and is then delivered despite the error.
        let may_be_stored = matches!(
            outcome,
            Some(Outcome::Committed | Outcome::IntakeUnavailable)
        );
        if may_be_stored {
            self.report_whole(hook.id, &hook.source, error);
        }
        (outcome, response)
    }

    /// Records for `status` why the batch `id` was stored whole. Causes that are no fault, such as an empty batch,
    /// are left out.
    pub(in crate::ingest) fn report_whole(&self, id: HookId, source: &Source, error: &SplitError) {
        if !matches!(
            error,
            SplitError::Empty | SplitError::OnlyContext | SplitError::NoLine | SplitError::Flagged
        ) {
            source
                .counts
                .unsplit
                .add_example(self.host.wall_ms(), error.of_hook(id));
        }
    }

    /// Finds the hook's `group_by` group, and applies the source's filters. Some bits of the group's hash go into the
    /// hook's ID, so that the dispatcher, which schedules the deliveries, can serve the groups in turn without reading
    /// their hooks.
    pub(super) async fn group_and_filter(
        &self,
        hook: &mut NewHook,
        kept: HeaderSet,
    ) -> Option<ankusa_routing::Decision> {
        // Without a WAL, the code that delivers the hook applies the filters, because it has its own list of sinks.
        let has_filters = hook.source.filters.is_some() && self.commit.wal().is_some();
        let config = hook.source.endpoint.config.routing.as_ref();
        let config = config.filter(|config| has_filters || config.group_by.is_some())?;
        let turns = &self.request_turns;
        let route = routes::route(&*self.host, turns, config, has_filters, hook, kept).await;
        if config.group_by.is_some() {
            let tags = hook.tags.get_or_insert_default();
            match route.group.transpose() {
                Ok(group) => tags.group = group.unwrap_or_default(),
                Err(error) => {
                    self.count(Metric::GroupMissing, 1);
                    hook.source
                        .counts
                        .ungrouped
                        .add(self.host.wall_ms(), &error);
                }
            }
            if !hook.is_from_quarantine {
                hook.id = tags.group.mark(hook.id);
            }
        }
        // Save where the fields are in the body, under the hook's ID, so that the archive need not parse the body
        // again. Skip a hook from quarantine. If `split` changes between two attempts to release it, the same ID can
        // get another body, and the saved positions would be wrong.
        if let Some((scans, found)) = self.services.body_scans.as_ref().zip(route.found)
            && hook.source.archive
            && !hook.is_from_quarantine
        {
            scans.insert(hook.id, config, found);
        }
        let mut decision = route.decision?;
        if hook.is_decision()
            && let Some(rule) = hook.source.reply_rule_for(decision.skipped())
        {
            decision.pass_to_decider(config, rule.sink_index);
        }
        if let Some(mark) = decision.mark(config, hook.source.archive) {
            hook.tags.get_or_insert_default().filter_mark = Some(mark);
        }
        Some(decision)
    }

    fn count(&self, metric: Metric, by: u64) {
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
    let signatures = source.endpoint.config.verify.signature_headers();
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
