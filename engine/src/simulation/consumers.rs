//! The consumers: HTTP endpoints that confirm, fail or reject, and programs that poll a queue.

pub(super) mod handlers;

use ankusa_delivery::sinks::Endpoints;
use ankusa_net::client::{CallError, Response};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Envelope, HookId};

use super::ledger::{Answer, Receipt};
use super::process::{Handle, Process};
use super::provider::events_in;
use super::setup::{DISCARD_AFTER_MS, SINK_SECRET, Sink, Source};
use super::{World, world};

/// What all consumers do at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behavior {
    Confirm,
    Fail,
    Reject,
    /// Each request gets any answer.
    Mixed,
    /// Endpoints refuse connections, and nobody polls.
    Offline,
}

pub(super) const BEHAVIORS: [Behavior; 5] = [
    Behavior::Confirm,
    Behavior::Fail,
    Behavior::Reject,
    Behavior::Mixed,
    Behavior::Offline,
];

impl Endpoints for Handle {
    fn can_connect(&self) -> bool {
        world().count("probe");
        match handlers::current() {
            Some(handler) => handler.is_listening(),
            None => world().behavior.get() != Behavior::Offline,
        }
    }

    fn post(
        &self,
        path: &str,
        hook: &Envelope<'_>,
        timeout_ms: u64,
    ) -> LocalFuture<Result<Response, CallError>> {
        let (sender, world, sink) = (
            *self,
            world(),
            path.split(['/', '?']).nth(1).unwrap().to_owned(),
        );
        let (id, source, body) = (hook.id, hook.source.to_vec(), hook.body.to_vec());
        Box::pin(async move {
            let mut response = Response::default();
            if let Some(handler) = handlers::current() {
                response.status = handler.receive(events_in(&body)[0], timeout_ms).await?;
                return Ok(response);
            }
            if let Some(consumers) = world.consumers.get() {
                response.status = consumers.receive(sender.0, &sink, &body).await;
                return Ok(response);
            }
            let is_named =
                |(of, own): &(&Source, &Sink)| of.name.as_bytes() == source && own.name == sink;
            let (_, sink) = world.setup.sinks().find(is_named).unwrap();
            let (answer, is_offline) = (world.answer(), world.behavior.get() == Behavior::Offline);
            world.receive(Some(&sender.process()), sink, id, &body, answer);
            world.sim.sleep_us(200 + world.below(5_000)).await;
            // 0 is a timeout.
            let statuses: &[u16] = match (answer, sink.choices.has("statuses")) {
                _ if is_offline => {
                    return Err(CallError::Connect(
                        std::io::ErrorKind::ConnectionRefused.into(),
                    ));
                }
                (Answer::Confirmed, _) => &[200],
                (Answer::Failed, false) => &[503, 502, 500, 429, 409, 307, 0],
                (Answer::Failed, true) => &[503, 404, 200],
                (Answer::Rejected, false) => &[422, 404],
                (Answer::Rejected, true) => &[422, 409],
            };
            response.status = world.pick(statuses).unwrap();
            // The rejections of an adopted handler are retried, except for those in `permanent_statuses`.
            if answer == Answer::Rejected && sink.choices.has("adopted") && response.status != 409 {
                for event in events_in(&body) {
                    (world.ledger.borrow_mut().events[event].retried_rejections).push(sink.name);
                }
            }
            response.retry_after = (response.status == 429).then(|| b"60"[..].into());
            // As a reply, it also tells the provider the ID.
            let reply = || {
                serde_json::json!({
                    "id": id.to_string(), "sink": sink.name, "reply_to": events_in(&body),
                })
            };
            response.body = match answer {
                Answer::Confirmed => reply().to_string(),
                _ => "no".into(),
            }
            .into();
            if response.status == 307 {
                response.location = Some(b"/next"[..].into());
                response.body = serde_json::json!({ "id": id.to_string() })
                    .to_string()
                    .into();
            }
            if response.status == 0 {
                world.sleep_ms(timeout_ms).await;
                return Err(CallError::Timeout(timeout_ms));
            }
            Ok(response)
        })
    }
}

impl World {
    fn answer(&self) -> Answer {
        match self.behavior.get() {
            Behavior::Confirm => Answer::Confirmed,
            Behavior::Fail | Behavior::Offline => Answer::Failed,
            Behavior::Reject => Answer::Rejected,
            Behavior::Mixed => self
                .pick(&[Answer::Confirmed, Answer::Failed, Answer::Rejected])
                .unwrap(),
        }
    }

    /// Checks and records a hook that reaches a consumer. The sender of a pulled message is not known.
    fn receive(
        &self,
        sender: Option<&Process>,
        sink: &Sink,
        id: HookId,
        body: &[u8],
        answer: Answer,
    ) {
        let (events, from) = (events_in(body), sender.map_or("a queue", Process::id));
        let kind = if sink.is_pull { "pulled" } else { "received" };
        self.note_events(
            events.iter().copied(),
            kind,
            format_args!("{id} at {} from {from}: {answer:?}", sink.name),
        );
        for &event in &events {
            self.check_receipt(sender, sink, id, event);
            let receipt = Receipt {
                sink: sink.name,
                id,
                answer,
            };
            self.ledger.borrow_mut().events[event]
                .receipts
                .push(receipt);
        }
        self.ledger.borrow_mut().contents.insert(id, events);
    }

    pub(super) fn start_pull_consumers(&self) {
        for (at, _) in self
            .setup
            .sinks()
            .enumerate()
            .filter(|(_, (_, sink))| sink.is_pull)
        {
            self.sim.spawn(async move {
                let world = world();
                let (source, sink) = world.setup.sinks().nth(at).unwrap();
                world.poll_queue(source, sink).await;
            });
        }
    }

    /// A slow consumer takes one message at a time, often enough that nothing may be discarded.
    async fn poll_queue(&self, source: &Source, sink: &Sink) {
        let queue = format!("{}/{}/{}", source.tenant, source.name, sink.name);
        let (mut is_busy, is_late) = (false, sink.choices.has("late_deletes"));
        loop {
            let is_slow =
                sink.choices.pick("slow", &[true, true, false]) && !self.is_settling.get();
            let (count, pause_ms) = if is_slow {
                (1, DISCARD_AFTER_MS * 2 / 5)
            } else {
                (10, 500)
            };
            self.sleep_ms(if std::mem::take(&mut is_busy) && !is_slow {
                10
            } else {
                pause_ms
            })
            .await;
            let Some(process) = self
                .pick(&self.serving())
                .filter(|_| self.behavior.get() != Behavior::Offline)
            else {
                continue;
            };
            let began_ms = self.now_ms();
            let Some(messages) = process.receive(&queue, SINK_SECRET, count, 0).await else {
                continue;
            };
            tracing::debug!("{began_ms} ms: polled {queue} at {}", process.id());
            self.ledger
                .borrow_mut()
                .polls_ms
                .entry((source.name, sink.name))
                .or_default()
                .push(began_ms);
            let mut confirmed = Vec::new();
            for pulled in messages {
                let id = HookId::parse(pulled.message["id"].as_str().unwrap()).unwrap();
                let answer = if self.answer() == Answer::Confirmed {
                    Answer::Confirmed
                } else {
                    Answer::Failed
                };
                self.receive(None, sink, id, &pulled.body, answer);
                let is_delayed = is_late && !self.is_settling.get() && self.below(3) == 0;
                if is_delayed || (is_late && answer == Answer::Confirmed) {
                    let task =
                        settle_later(queue.clone(), pulled.receipt.clone(), answer, is_delayed);
                    self.sim.spawn(task);
                }
                confirmed
                    .extend((answer == Answer::Confirmed && !is_delayed).then_some(pulled.receipt));
            }
            for receipt in confirmed {
                is_busy = process.delete(&queue, SINK_SECRET, &receipt).await;
            }
        }
    }
}

/// Postpones a message before or after the end of its lease. A confirmed one is then deleted again and again, at
/// any node, so that its receipt meets restarted and restored stores.
async fn settle_later(queue: String, receipt: String, answer: Answer, postpones: bool) {
    let world = world();
    world.sleep_ms(world.below(1_500)).await;
    if let Some(process) = world.pick(&world.serving()).filter(|_| postpones)
        && process
            .postpone(&queue, SINK_SECRET, &receipt, world.below(4))
            .await
    {
        world.count("postponed");
    }
    while answer == Answer::Confirmed && !world.is_settling.get() {
        world.sleep_ms(world.below(5_000)).await;
        if let Some(process) = world.pick(&world.serving())
            && process.delete(&queue, SINK_SECRET, &receipt).await
        {
            world.count("late delete");
        }
    }
}
