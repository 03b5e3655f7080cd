//! The provider: makes up events, sends them alone or in batches, and repeats requests.

use std::rc::Rc;

use ankusa_net::server::{Handler, HeadDecision};
use ankusa_wal::{HookId, Host};
use aws_lc_rs::hmac;
use serde_json::{Value, json};

use super::ledger::{Ack, Attempt, Event, Ledger, Request, Shape};
use super::process::Process;
use super::setup::{GROUP_BYTES, SECRET};
use super::{World, world};

/// How often a request is sent before the provider leaves it to the end of the run.
const SENDS_MAX: usize = 3;
/// The character that makes a body large.
pub(super) const PADDING: &str = "~";

/// Signs a request as GitHub and as Stripe, and passes it to the pipeline of a core.
pub(super) fn post(
    core: &ankusa_cores::Core,
    source: &str,
    body: String,
) -> impl Future<Output = ankusa_net::server::Response> + use<> {
    post_bytes(core, source, body.into())
}

pub(super) fn post_bytes(
    core: &ankusa_cores::Core,
    source: &str,
    body: Vec<u8>,
) -> impl Future<Output = ankusa_net::server::Response> + use<> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let signature = hex::encode(hmac::sign(&key, &body));
    let now_s = core.host().wall_ms() / 1000;
    let with_time = [format!("{now_s}.").as_bytes(), &body].concat();
    let for_stripe = hex::encode(hmac::sign(&key, &with_time));
    let head = format!(
        "POST {}/{source} HTTP/1.1\r\nhost: node\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
         stripe-signature: t={now_s},v1={for_stripe}\r\n\
         x-request: {}\r\nx-hub-signature-256: sha256={signature}\r\n\r\n",
        core.config().http.prefix,
        body.len(),
        &signature[..16],
    );
    let request =
        ankusa_net::server::Request::of(head.into(), body.into(), ([127, 0, 0, 1], 40_000).into())
            .unwrap();
    let ingest = core.ingest().unwrap();
    async move {
        match ingest.on_head(&request.head()) {
            HeadDecision::Body { admitted, .. } => ingest.handle(request, admitted).await,
            HeadDecision::Refuse(response) => response,
        }
    }
}

/// The numbers of the events in a body of any shape.
pub(super) fn events_in(body: &[u8]) -> Vec<usize> {
    let number = |rest: &str| rest.split('>').next().unwrap().parse().unwrap();
    str::from_utf8(body)
        .unwrap()
        .split("<event ")
        .skip(1)
        .map(number)
        .collect()
}

impl World {
    /// Adds a request with new events to the ledger, and returns its number.
    pub(super) fn new_request(&self) -> usize {
        if self.setup.has_large_hooks() && self.below(4) == 0 {
            // With its envelope, the hook is a little smaller or a little larger than a group.
            return self.request_with(1, (GROUP_BYTES - self.below(1_200)) as usize);
        }
        self.request_with(4, 0)
    }

    /// The same with at most `events_max` events, each enlarged by `padding` bytes.
    pub(super) fn request_with(&self, events_max: u64, padding: usize) -> usize {
        let at = self.below(self.setup.sources.len() as u64) as usize;
        let (source, mut ledger) = (&self.setup.sources[at], self.ledger.borrow_mut());
        let is_wrong = |one_in| source.choices.has("wrong_shapes") && self.below(one_in) == 0;
        let (request, first) = (ledger.requests.len(), ledger.events.len());
        let events = first..first + 1 + source.split.map_or(0, |_| self.below(events_max) as usize);
        let mut items = Vec::new();
        for number in events.clone() {
            let twin = self.twin(&ledger, at);
            let event = Event {
                request,
                shares_id: twin.is_some(),
                id: twin.unwrap_or(number),
                kind: self
                    .pick(&["paid", "paid", "sent"])
                    .filter(|_| !is_wrong(8)),
                group: self.pick(&[1, 2]).filter(|_| !is_wrong(4)),
                has_id: !is_wrong(8),
                ..Event::default()
            };
            let mut item = json!({
                "text": format!("<event {number}>{}", PADDING.repeat(padding)), "id": event.has_id.then_some(twin.unwrap_or(number)),
                "type": event.kind, "shop": "s", "order": event.group,
            });
            item.as_object_mut()
                .unwrap()
                .retain(|_, value| !value.is_null());
            items.push(item);
            ledger.events.push(event);
            if let Some(twin) = twin {
                ledger.events[twin].shares_id = true;
            }
        }
        let (mut shape, body) = match source.split {
            None => (Shape::Expected, items.remove(0)),
            Some("lines") => (Shape::Expected, items.into()),
            Some(_) if is_wrong(5) => (Shape::OtherMember, json!({ "items": items })),
            Some("$") if items.len() == 1 && is_wrong(2) => (Shape::Expected, items.remove(0)),
            Some("$") => (Shape::Expected, items.into()),
            Some("events") => (Shape::Expected, json!({ "events": items })),
            Some(_) => {
                let entries = items.chunks(2).map(|items| json!({ "events": items }));
                (
                    Shape::Expected,
                    json!({ "entry": Value::from_iter(entries) }),
                )
            }
        };
        let mut body = match body.as_array().filter(|_| source.split == Some("lines")) {
            Some(items) => Vec::from_iter(items.iter().map(Value::to_string)).join("\r\n"),
            None => body.to_string(),
        };
        if is_wrong(12) {
            shape = Shape::NotJson;
            body.insert(0, '!');
        }
        ledger.requests.push(Request {
            source: at,
            events,
            shape,
            body,
            sends: Vec::new(),
            has_met_down_node: false,
        });
        request
    }

    /// Sometimes an earlier event of the source, whose ID the next event reuses. The checksum in the ID of an element
    /// is too short to show every difference, so only sources without `split` have them.
    fn twin(&self, ledger: &Ledger, source: usize) -> Option<usize> {
        let own = &self.setup.sources[source];
        if !own.choices.has("reused_keys") || own.split.is_some() || self.below(4) > 0 {
            return None;
        }
        let requests = ledger
            .requests
            .iter()
            .filter(|request| request.source == source);
        self.pick(&Vec::from_iter(
            requests.map(|request| request.events.start),
        ))
    }

    /// Sends a request once, and returns whether it needs no retry.
    pub(super) async fn send(&self, number: usize, process: &Rc<Process>) -> bool {
        let Some(core) = self
            .pick(&process.cores.borrow())
            .filter(|_| process.is_serving())
        else {
            self.check_absence(process);
            self.ledger.borrow_mut().requests[number].has_met_down_node = true;
            return false;
        };
        let (file, at, sent) = {
            let ledger = &mut *self.ledger.borrow_mut();
            let request = &mut ledger.requests[number];
            // A retry would store the erased data again.
            if ledger.events[request.events.clone()]
                .iter()
                .any(|event| event.is_unwanted)
            {
                return true;
            }
            request.sends.push(Attempt {
                process: Rc::clone(process),
                began_ms: self.now_ms(),
                ended_ms: u64::MAX,
                wall_ms: process.wall_ms(),
                ack: None,
                is_verified: false,
                excuse: None,
                is_kept: false,
            });
            let source = &self.setup.sources[request.source];
            let sent = post(
                &core,
                &format!("{}/{}", source.tenant, source.name),
                request.body.clone(),
            );
            (process.settled_file(), request.sends.len() - 1, sent)
        };
        drop(core);
        self.count("request");
        let before = self.conditions(number, process);
        let response = process.call(sent).await;
        let status = response.as_ref().map_or(0, |response| response.status());
        let body = response
            .and_then(|response| serde_json::from_slice::<Value>(response.body()).ok())
            .unwrap_or_default();
        let id = |name: &str| body[name].as_str().and_then(HookId::parse);
        // The provider does not follow a redirect of the handler, and does not send the event again.
        let ack = (status / 100 == 2 || status == 307).then(|| Ack {
            id: id("id").unwrap(),
            batch: id("batch_id"),
            is_quarantined: status == 202,
            duplicates: body["duplicates"]
                .as_u64()
                .unwrap_or((body["duplicate"] == true).into()),
            file: file.filter(|_| file == process.settled_file()),
        });
        let outcome = match ack {
            Some(ack) if ack.is_quarantined => "quarantined",
            Some(ack) if ack.duplicates > 0 => "duplicate",
            Some(_) => "accepted",
            None if status == 429 => "limited",
            None => "not accepted",
        };
        let events = self.ledger.borrow().requests[number].events.clone();
        self.note_events(
            events,
            outcome,
            format_args!("by {}: {status} {body}", process.id()),
        );
        if let Some(ack) = ack.filter(|_| !body["reply_to"].is_null()) {
            self.check_reply(number, ack, &body);
        }
        if ack.is_some_and(|ack| ack.is_new()) {
            self.check_dedupe(number, at);
        }
        let conditions = [before, self.conditions(number, process)];
        self.ledger.borrow_mut().requests[number].sends[at].is_verified =
            conditions.iter().all(|at| !at.may_fail_verification);
        if ack.is_none() {
            self.check_refusal(number, at, status, conditions);
        }
        let mut ledger = self.ledger.borrow_mut();
        let send = &mut ledger.requests[number].sends[at];
        (send.ended_ms, send.ack) = (self.now_ms(), ack);
        ack.is_some() || send.is_kept
    }

    /// Sends a new request, or sometimes an old one, in the background. Retries go to any node.
    pub(super) fn send_request(&self, process: &Rc<Process>) {
        let old = self.below(6 * self.ledger.borrow().requests.len() as u64 + 1) as usize;
        let is_repeated = |old: &Request| self.setup.sources[old.source].choices.has("retries");
        let is_repeated = self
            .ledger
            .borrow()
            .requests
            .get(old)
            .is_some_and(is_repeated);
        let number = if is_repeated { old } else { self.new_request() };
        let mut process = Rc::clone(process);
        self.sim.spawn(async move {
            let world = world();
            for _ in 0..SENDS_MAX {
                if world.send(number, &process).await {
                    return;
                }
                world.sleep_ms(world.below(400)).await;
                process = world.pick(&world.serving()).unwrap_or(process);
            }
        });
    }

    /// Sends a request to a host within four seconds, while the results of an action unfold.
    pub(super) fn send_later(&self, at: usize) {
        self.sim.after(self.below(4_000_000), move || {
            let world = world();
            if let Some(process) = world.hosts[at]
                .process()
                .filter(|_| !world.is_settling.get())
            {
                world.send_request(&process);
            }
        });
    }

    pub(super) async fn send_requests(&self) {
        for process in self.hosts.iter().filter_map(|host| host.process()) {
            self.check_absence(&process);
        }
        for process in self.serving() {
            for _ in 0..self.below(3) {
                self.send_request(&process);
            }
        }
        self.sim.sleep_us(self.below(12_000)).await;
    }
}
