//! What must hold at every moment of a run.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_wal::HookId;
use serde_json::{Value, json};

use super::ledger::{Ack, Answer, Attempt, Erasure, Shape};
use super::process::Process;
use super::setup::Sink;
use super::stored::Stage;
use super::{HEARTBEAT_MS, World};

/// How long a node may deliver an erased hook if it was not asked, because no other node knew that it
/// was running. It reads the erasures every three heartbeats, and applies them one round later.
const ERASURE_DELAY_MS: u64 = 8 * HEARTBEAT_MS;
/// After this time, nodes that reach the store know each other.
const LISTING_DELAY_MS: u64 = 5 * HEARTBEAT_MS;
/// A rescue may add a waiting delivery beside a dead letter. A resend makes further copies.
const COPIES_MAX: usize = 2;

fn names(nodes: &Value, id: &str) -> bool {
    nodes.as_array().unwrap().iter().any(|node| node == id)
}

/// A row may be between two owners for a moment. One whose result waits for a commit group stays so while the disk
/// stalls.
async fn check_owners(process: Rc<Process>) {
    let (world, mut rows) = (super::world(), process.misowned());
    for _ in 0..10 {
        if rows.is_empty() {
            return;
        }
        let stall_ms = process.device.stall.left_us() / 1000;
        world.sleep_ms(stall_ms + 50).await;
        let now = process.misowned();
        rows.retain(|row| now.contains(row));
    }
    if let Some((id, sink)) = rows.first() {
        world.violate(format!(
            "on node {}, the row of hook {id} for {sink:?} does not have one owner",
            process.id()
        ));
    }
}

impl World {
    /// Checks an event that reaches a consumer in the hook `id`.
    pub(super) fn check_receipt(
        &self,
        sender: Option<&Process>,
        sink: &Sink,
        id: HookId,
        event: usize,
    ) {
        let ordered = sender.filter(|_| sink.is_ordered);
        let fault = if let Some(erasure) = self
            .erasure_of(event, id)
            .filter(|erasure| self.must_know(sender, erasure))
        {
            format!("after its erasure at {} ms", erasure.at_ms)
        } else if self.is_filtered(event, sink) {
            "against the filter".into()
        } else if let Some(dead) =
            ordered.and_then(|sender| self.blocking_event(sender, sink, id, event))
        {
            format!("past the dead letter of event {dead}")
        } else if let Some(earlier) =
            ordered.and_then(|sender| self.overtaken_event(sender, sink, event))
        {
            format!("before event {earlier}")
        } else {
            return;
        };
        self.violate_for(event, format!("was sent to {} {fault}", sink.name));
    }

    /// An event that was sent only once is erased under whatever ID it has now.
    fn erasure_of(&self, event: usize, id: HookId) -> Option<Erasure> {
        let ledger = self.ledger.borrow();
        let request = ledger.request_of(event);
        let seen = ledger.events[event]
            .receipts
            .iter()
            .map(|receipt| receipt.id);
        let others = request
            .acks()
            .map(|ack| ack.request_id())
            .chain(seen)
            .filter(|_| request.sends.len() == 1);
        others
            .chain([id])
            .find_map(|id| ledger.erased.get(&id).cloned())
    }

    pub(super) fn must_know(&self, sender: Option<&Process>, erasure: &Erasure) -> bool {
        let is_overdue = |host: &super::Host| {
            self.now_ms() > erasure.at_ms.max(host.store.0.get()) + ERASURE_DELAY_MS
        };
        let Some(sender) = sender else {
            return self.hosts.iter().all(is_overdue);
        };
        let host = &self.hosts[sender.host];
        let was_told = match sender.started_ms > erasure.at_ms {
            true => host.store.0.get() <= sender.started_ms,
            false => {
                !sender.has_lost_disk()
                    && names(&erasure.answered, host.id)
                    && sender.served_ms.get().is_some_and(|ms| ms < erasure.at_ms)
            }
        };
        was_told || is_overdue(host)
    }

    fn is_filtered(&self, event: usize, sink: &Sink) -> bool {
        let kind = self.ledger.borrow().events[event].kind;
        let matches = |is_revised| kind == Some(sink.wanted_type(is_revised));
        sink.filter.is_some() && !matches(false) && !matches(true)
    }

    /// Whether two events are certainly in one group of an ordered sink.
    fn share_order(&self, one: usize, other: usize) -> bool {
        let (ledger, source) = (self.ledger.borrow(), self.source_of(one));
        let are_regular = [one, other]
            .iter()
            .all(|event| ledger.request_of(*event).is_regular(source));
        // A mismatch has no place in a group.
        let may_be_mismatch = ledger.may_be_mismatch(one) || ledger.may_be_mismatch(other);
        source.name == self.source_of(other).name
            && !may_be_mismatch
            && (!source.has_groups
                || (are_regular && ledger.events[one].group == ledger.events[other].group))
    }

    /// An earlier event of the group that is a dead letter on the sender.
    fn blocking_event(
        &self,
        sender: &Process,
        sink: &Sink,
        id: HookId,
        event: usize,
    ) -> Option<usize> {
        let mut rows = sink.blocks.then(|| sender.stored())?;
        rows.retain(|row| row.sink == sink.name);
        let own = rows
            .iter()
            .filter(|row| row.id == id && !matches!(row.stage, Stage::Dead | Stage::Mismatch));
        let (own, ledger) = (own.min_by_key(|row| row.seq)?, self.ledger.borrow());
        // `overtaken_event` compares the hooks of different shards.
        let dead = rows.iter().filter(|row| {
            row.stage == Stage::Dead && row.shard() == own.shard() && row.seq < own.seq
        });
        let mut dead = dead
            .filter_map(|row| ledger.contents.get(&row.id))
            .flatten()
            .copied();
        // With `debounce`, a hook whose filter fails has no place in a group.
        let has_place = |dead| !(sink.debounces && self.may_be_undecided(dead, sink));
        dead.find(|dead| self.share_order(event, *dead) && has_place(*dead))
    }

    /// An unfinished event of the group that the sender's store accepted before this one.
    fn overtaken_event(&self, sender: &Process, sink: &Sink, event: usize) -> Option<usize> {
        let ledger = self.ledger.borrow();
        let only_send = |event| match &ledger.request_of(event).sends[..] {
            [send]
                if send.ack?.is_new()
                    && (send.process.host, send.process.disk) == (sender.host, sender.disk) =>
            {
                Some(send)
            }
            _ => None,
        };
        let own = only_send(event).filter(|_| !sink.debounces)?;
        // A retirement moves the hooks to another node, which does not order them with later ones.
        let has_stayed = |send: &&Attempt| {
            let between = send.process.started_ms..own.process.started_ms;
            let mut times = ledger
                .retirements_ms
                .get(&sender.host)
                .into_iter()
                .flatten();
            !times.any(|ms| between.contains(ms))
        };
        (0..event).find(|&earlier| {
            let seen = &ledger.events[earlier];
            let is_in_batch = seen.request == ledger.events[event].request
                && !self.is_invalid_line(earlier)
                && own.ack.is_some_and(|ack| ack.batch.is_some());
            only_send(earlier)
                .filter(has_stayed)
                .is_some_and(|send| is_in_batch || send.ended_ms < own.began_ms)
                && self.share_order(event, earlier)
                && self.is_owed(earlier, sink)
                && seen.count(sink, Answer::Confirmed) == 0
                && !seen.is_unwanted
                && !seen.purged.contains(&sink.name)
                && (sink.blocks || !self.may_be_dead(earlier, sink))
        })
    }

    /// Checks a consumer's response that has reached the provider. `check_dedupe` finds one to a duplicate.
    pub(super) fn check_reply(&self, request: usize, ack: Ack, reply: &Value) {
        self.count("reply");
        let event = self.ledger.borrow().requests[request].events.start;
        let source = self.source_of(event);
        let is_unverified = source.on_verify_failure.is_some()
            && !source.is_managed
            && ack.file.is_some_and(|file| file.has_wrong_secret);
        let is_own = reply["reply_to"] == json!([event]) && reply["sink"] == source.sinks[0].name;
        if !source.choices.has("reply") || is_unverified || !is_own {
            self.violate_for(event, format!("must not get the reply {reply}"));
        }
    }

    /// Checks an attempt whose events were all stored as new.
    pub(super) fn check_dedupe(&self, request: usize, attempt: usize) {
        let ledger = self.ledger.borrow();
        let request = &ledger.requests[request];
        let (source, own, first) = (
            &self.setup.sources[request.source],
            &request.sends[attempt],
            request.events.start,
        );
        let has_seen = |kinds: &[&str]| {
            kinds
                .iter()
                .any(|kind| self.counts.borrow().contains_key(*kind))
        };
        let is_shared = self.setup.has_fleet_dedupe
            && !has_seen(&[
                "cut",
                "kill",
                "power cut",
                "lose",
                "takeover",
                "Redis loses its keys",
            ]);
        let has_key = source.choices.has("dedupe")
            && source.on_verify_failure != Some("accept_flag")
            && request.shape == Shape::Expected
            && ledger.events[first].has_id
            && !ledger.events[first].is_unwanted
            && !has_seen(&["clocks advance"]);
        let is_known = |earlier: &Attempt| {
            earlier.ack.is_some_and(|ack| ack.is_new())
                && (is_shared || Rc::ptr_eq(&earlier.process, &own.process))
        };
        if has_key && request.sends.iter().any(is_known) {
            drop(ledger);
            self.violate_for(first, "was not recognized as a duplicate".into());
        }
    }

    /// Checks the response of `asked` to a `status` that began at `began_ms`.
    pub(super) fn check_status(&self, asked: &Process, began_ms: u64, status: &Value) {
        if status["scope"]["unanswered"] != json!([]) {
            return;
        }
        let readable_ms = |process: &Process| self.hosts[process.host].store.0.get();
        // A list from before an outage of the store cannot have the nodes that have started since.
        let listed_ms = match readable_ms(asked) + LISTING_DELAY_MS <= began_ms {
            true => began_ms,
            false => asked.started_ms,
        };
        for peer in self.serving() {
            let (id, served_ms) = (peer.id(), peer.served_ms.get().unwrap());
            let is_known = served_ms.max(readable_ms(&peer)) + LISTING_DELAY_MS <= listed_ms;
            if is_known && !names(&status["scope"]["answered"], id) {
                self.violate(format!(
                    "a result without node {id} was reported as complete"
                ));
            }
        }
    }

    /// Checks that no node holds too many copies of a delivery, and that each due one has one owner.
    pub(super) fn check_stores(&self) {
        for process in self.serving() {
            self.sim.spawn(check_owners(Rc::clone(&process)));
            let mut copies = BTreeMap::<_, usize>::new();
            for stored in process.stored() {
                *copies.entry((stored.id, stored.sink)).or_default() += 1;
            }
            if let Some(((id, _), count)) = copies.iter().find(|(_, count)| **count > COPIES_MAX)
                && !self.counts.borrow().contains_key("resend")
            {
                self.violate(format!(
                    "node {} holds {count} copies of hook {id}",
                    process.id()
                ));
            }
        }
    }
}
