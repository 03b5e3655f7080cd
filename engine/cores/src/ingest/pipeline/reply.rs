//! Returns the response of a sink to the request that caused the delivery. The shard's *dispatcher*, which schedules
//! the deliveries, passes that response here.
//!
//! A request that is not a decision is an *event*, and is delivered and retried as usual. The request only observes the
//! first attempt, so a missed reply or a closed connection cannot lose the hook.
//!
//! A *decision* is a request whose provider acts on the answer, such as a card authorization. It gets the sink's answer
//! or an error. It gets the node's own 2xx only if the rule for decisions is a default and the sink's filter leaves the
//! request out. It is stored with `DECISION_MARK` as its first header, which keeps the dispatcher from sending it after
//! its request has ended.
//!
//! Runs on the core that received the request.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::reply::{DecisionRule, ReplyRule};
use ankusa_delivery::reply::{Replier, Reply, ReplyTerms};
use ankusa_net::server::{Request, Response};
use ankusa_routing::{Decision, Skipped};
use ankusa_runtime::metrics::{IngestOutcome as Outcome, ReplyResult};
use ankusa_wal::hook::Verification;
use ankusa_wal::{Disk, HookId, Host, SinkNo};
use futures_channel::oneshot;
use futures_lite::FutureExt;

use super::Ingest;
use super::accept::NewHook;
use crate::ingest::item::Kept;
use crate::ingest::{Source, answers};

/// What replaces the node's own response to a stored request.
pub(super) enum Answer {
    /// The sink's reply. If none arrives in time, the node's own response stands.
    Reply(PendingReply),
    /// The node's own response stands, but is sent only after the first delivery attempt, or at the timeout.
    Delay(PendingReply),
    /// The sink's reply, or else an error response. `None` if the sink does not get the hook, for example because it is
    /// filtered out or quarantined.
    Decision(Option<PendingReply>),
}

impl Answer {
    pub(super) async fn wait(self, host: &dyn Host) -> Option<Response> {
        let reply = match self {
            Answer::Reply(mut pending) => return pending.wait(host).await.ok(),
            Answer::Delay(mut pending) => {
                // The sink's response is not returned, so only a timeout counts as a missed reply.
                pending.result = pending
                    .wait(host)
                    .await
                    .err()
                    .filter(|missed| *missed == ReplyResult::Timeout);
                return None;
            }
            Answer::Decision(Some(mut pending)) => pending.wait(host).await,
            Answer::Decision(None) => Err(ReplyResult::Held),
        };
        Some(reply.unwrap_or_else(|missed| answers::unanswered(missed == ReplyResult::Timeout)))
    }
}

pub(super) struct PendingReply {
    replier: Rc<dyn Replier>,
    id: HookId,
    sink: SinkNo,
    reply: oneshot::Receiver<Reply>,
    deadline_us: u64,
    result: Option<ReplyResult>,
}

impl PendingReply {
    async fn wait(&mut self, host: &dyn Host) -> Reply {
        // Set the result first, so that it counts as a timeout if this future is dropped during the wait.
        self.result = Some(ReplyResult::Timeout);
        let left = Duration::from_micros(self.deadline_us.saturating_sub(host.mono_us()));
        let expiry = async {
            host.sleep(left).await;
            Ok(Err(ReplyResult::Timeout))
        };
        let reply = (&mut self.reply)
            .or(expiry)
            .await
            .unwrap_or(Err(ReplyResult::Held));
        self.result = Some(*reply.as_ref().err().unwrap_or(&ReplyResult::Returned));
        reply
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.replier.forget(self.id, self.sink, self.result);
    }
}

impl Source {
    /// The source's first rule for returning a sink's response, if it has one. Also `None` for a test hook of the
    /// admin API, whose caller may not be allowed to read responses.
    pub(in crate::ingest) fn reply_rule(&self) -> Option<&Arc<ReplyRule>> {
        let rule = self.endpoint.config.replies.first();
        rule.filter(|_| self.test.is_none())
    }

    /// The rule of the first sink that receives a hook. If the filters leave it out of all, the first rule.
    pub(in crate::ingest) fn reply_rule_for(&self, skipped: Skipped) -> Option<&Arc<ReplyRule>> {
        let first = self.reply_rule()?;
        let mut rules = self.endpoint.config.replies.iter();
        rules
            .find(|rule| !skipped.contains(rule.sink_index))
            .or(Some(first))
    }
}

impl NewHook {
    /// For a decision, records the other sinks, which get it as an ordinary event. A later change of the settings
    /// then cannot make one of them the deciding sink. `filtered` is the result of the source's filters.
    pub(super) fn note_event_sinks(&mut self, filtered: Option<&Decision>) {
        let skipped = filtered.map(Decision::skipped).unwrap_or_default();
        let rule = self.source.reply_rule_for(skipped);
        let Some((tags, rule)) = (self.tags.as_mut().filter(|tags| tags.is_decision)).zip(rule)
        else {
            return;
        };
        let sinks = self.source.endpoint.config.sinks.iter().enumerate();
        let others =
            sinks.filter(|(index, _)| *index != rule.sink_index && !skipped.contains(*index));
        let names = Vec::from_iter(others.map(|(_, sink)| sink.name.as_str()));
        tags.event_sinks = names.join(",").into();
    }
}

impl<D: Disk> Ingest<D> {
    pub(super) async fn is_decision(&self, source: &Source, request: &Request) -> bool {
        let Some(rule) = source.reply_rule().and_then(|rule| rule.decisions.as_ref()) else {
            return false;
        };
        self.matches(rule, source, request).await
    }

    /// Whether a person waits for the response to this event, as after a checkout. The provider's preset names that
    /// event type, and the request gets `Answer::Delay`.
    async fn is_awaited(&self, source: &Source, request: &Request) -> bool {
        let Some(awaited) = source.reply_rule().and_then(|rule| rule.awaited.as_ref()) else {
            return false;
        };
        // Search the bytes first, so that the bodies of other event types are not parsed a second time.
        memchr::memmem::find(&request.body, awaited.event_type.as_bytes()).is_some()
            && self.matches(&awaited.rule, source, request).await
    }

    async fn matches(&self, rule: &DecisionRule, source: &Source, request: &Request) -> bool {
        let head = request.head();
        let headers = Kept::of(request, source);
        let target = source.endpoint.stored_target(head.target());
        let content_type = head.header("content-type").unwrap_or_default();
        let stored =
            ankusa_routing::Request::incoming(&headers, content_type, &target, &request.body)
                .awaited(&self.request_turns);
        ankusa_routing::is_decision(rule, stored, || ankusa_routing::yield_if_due(&*self.host))
            .await
    }

    pub(in crate::ingest) async fn mark_decision(&self, hook: &mut NewHook) {
        if self.is_decision(&hook.source, &hook.request).await {
            hook.tags.get_or_insert_default().is_decision = true;
        }
    }

    /// Like [`Ingest::accept`]. Sets `answer` if the hook is committed, and is a decision or gets a reply.
    pub(super) async fn accept_for_reply(
        &self,
        hook: &mut NewHook,
        answer: &mut Option<Answer>,
    ) -> (Option<Outcome>, Response) {
        self.mark_decision(hook).await;
        let is_decision = hook.is_decision();
        let prepared = self.prepare(hook).await;
        let skipped = (prepared.decision.as_ref().map(Decision::skipped)).unwrap_or_default();
        let source = Rc::clone(&hook.source);
        let rule = source.reply_rule_for(skipped);
        let gets_reply = is_decision || rule.is_some_and(|rule| rule.replies_to_events);
        let waits = gets_reply || self.is_awaited(&source, &hook.request).await;
        let submitted = match self.submit(hook, prepared).await {
            Ok(submitted) => submitted,
            Err(not_stored) => return self.answer(hook, not_stored),
        };
        let item = &submitted.item;
        // A flagged request has failed verification. Anyone may have sent it, so it must not see the sink's response.
        // A mismatch is not delivered, so it gets none.
        let rule = rule
            .filter(|_| waits && hook.verification != Verification::Flagged && !item.is_mismatch());
        let wanted_by = |rule: &ReplyRule| {
            let sink = source.sinks.get(rule.sink_index).copied();
            sink.filter(|_| !skipped.contains(rule.sink_index))
        };
        // If the sink's filter leaves the request out, the node's own response stands. For example, with `events:
        // [user.create]` the operator has not asked the handler to decide logins.
        let is_left_out =
            rule.is_some_and(|rule| rule.yields_to_filter && wanted_by(rule).is_none());
        let replier = self.services.replier.as_ref();
        let pending = rule.zip(replier).and_then(|(rule, replier)| {
            let sink = wanted_by(rule)?;
            let terms = ReplyTerms {
                rule: Arc::clone(rule),
                is_decision,
                deadline_us: hook.started_us + rule.timeout_ms * 1000,
            };
            Some(PendingReply {
                replier: Rc::clone(replier),
                id: item.id,
                sink,
                deadline_us: terms.deadline_us,
                reply: replier.expect(item.id, sink, terms),
                result: None,
            })
        });
        match self.await_commit(submitted).await {
            Ok(id) => {
                *answer = match is_decision {
                    true if is_left_out => None,
                    true => Some(Answer::Decision(pending)),
                    false if gets_reply => pending.map(Answer::Reply),
                    false => pending.map(Answer::Delay),
                };
                (Some(Outcome::Committed), answers::accepted(id))
            }
            Err(not_stored) => self.answer(hook, not_stored),
        }
    }
}
