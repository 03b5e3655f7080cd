//! What the provider, the consumers and the operator have seen. Its unit is the provider's event, which can
//! be stored under several hook IDs, or share one with other events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use ankusa_wal::HookId;
use serde_json::Value;

use super::process::Process;
use super::refusals::Excuse;
use super::setup::{File, Filter, Sink};

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) requests: Vec<Request>,
    pub(super) events: Vec<Event>,
    /// The events in each hook that was delivered or read from a store.
    pub(super) contents: BTreeMap<HookId, Vec<usize>>,
    /// The erasures that were confirmed for the whole fleet.
    pub(super) erased: BTreeMap<HookId, Erasure>,
    /// When each queue was polled, by source and sink.
    pub(super) polls_ms: BTreeMap<(&'static str, &'static str), Vec<u64>>,
    /// When each host was told to retire.
    pub(super) retirements_ms: BTreeMap<usize, Vec<u64>>,
    pub(super) losses: BTreeSet<NamedLoss>,
    /// The losses that a report has named only in a note.
    pub(super) noted: BTreeSet<NamedLoss>,
    pub(super) violations: Vec<String>,
}

pub(super) struct Request {
    /// An index into the sources of the setup.
    pub(super) source: usize,
    pub(super) events: Range<usize>,
    pub(super) shape: Shape,
    pub(super) body: String,
    pub(super) sends: Vec<Attempt>,
    /// It was also sent to a node that did not serve.
    pub(super) has_met_down_node: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Expected,
    /// The array is not where `split` expects it.
    OtherMember,
    NotJson,
}

/// One attempt of the provider. It may have stored events even without an ack.
pub(super) struct Attempt {
    pub(super) process: Rc<Process>,
    pub(super) began_ms: u64,
    pub(super) ended_ms: u64,
    /// The node's clock at the beginning.
    pub(super) wall_ms: u64,
    pub(super) ack: Option<Ack>,
    /// The node certainly had the right secret.
    pub(super) is_verified: bool,
    /// Why it was allowed to fail.
    pub(super) excuse: Option<Excuse>,
    /// It was refused, and the node must deliver it nevertheless.
    pub(super) is_kept: bool,
}

/// A 2xx response.
#[derive(Clone, Copy)]
pub(super) struct Ack {
    /// Of the first element, if there is a batch.
    pub(super) id: HookId,
    pub(super) batch: Option<HookId>,
    pub(super) is_quarantined: bool,
    pub(super) duplicates: u64,
    /// `None` during a reload.
    pub(super) file: Option<File>,
}

#[derive(Default)]
pub(super) struct Event {
    pub(super) request: usize,
    pub(super) kind: Option<&'static str>,
    pub(super) group: Option<u8>,
    pub(super) has_id: bool,
    /// Another event has the same ID, so either may be kept as a mismatch.
    pub(super) shares_id: bool,
    /// The value of its ID, if it has one.
    pub(super) id: usize,
    pub(super) receipts: Vec<Receipt>,
    /// The sinks that have rejected it with a status that the node must retry.
    pub(super) retried_rejections: Vec<&'static str>,
    /// The operator has tried to erase it.
    pub(super) is_unwanted: bool,
    /// The sinks for which the operator has tried to purge it.
    pub(super) purged: Vec<&'static str>,
    /// Likewise, to cancel it.
    pub(super) cancelled: Vec<String>,
    /// The index of the first send after the operator asked for it again. Earlier ones no longer count.
    pub(super) resent_from: Option<usize>,
}

pub(super) struct Receipt {
    pub(super) sink: &'static str,
    pub(super) id: HookId,
    pub(super) answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Confirmed,
    Failed,
    Rejected,
}

#[derive(Clone)]
pub(super) struct Erasure {
    pub(super) at_ms: u64,
    /// The nodes that answered.
    pub(super) answered: Value,
}

/// The hooks that `status` has reported as possibly lost.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
pub(super) struct NamedLoss {
    pub(super) node: String,
    pub(super) from: Option<u64>,
    pub(super) until: Option<u64>,
    pub(super) only_quarantined: bool,
}

impl Attempt {
    /// Only a disk protects a hook that was kept during an outage of the log.
    pub(super) fn is_still_kept(&self) -> bool {
        self.is_kept && !self.process.has_lost_disk()
    }
}

impl Ack {
    /// The ID that stands for all events of the request.
    pub(super) fn request_id(&self) -> HookId {
        self.batch.unwrap_or(self.id)
    }

    /// Whether all events were committed by this request.
    pub(super) fn is_new(&self) -> bool {
        !self.is_quarantined && self.duplicates == 0
    }
}

impl Request {
    pub(super) fn acks(&self) -> impl Iterator<Item = Ack> {
        self.sends.iter().filter_map(|send| send.ack)
    }

    /// Whether it has the expected shape, and cannot have failed verification.
    pub(super) fn is_regular(&self, source: &super::setup::Source) -> bool {
        let is_verified = |send: &Attempt| {
            send.ack
                .and_then(|ack| ack.file)
                .is_some_and(|file| !file.has_wrong_secret)
        };
        self.shape == Shape::Expected
            && (source.on_verify_failure != Some("accept_flag")
                || self.sends.iter().all(is_verified))
    }
}

impl Event {
    pub(super) fn count(&self, sink: &Sink, answer: Answer) -> usize {
        self.receipts
            .iter()
            .filter(|receipt| receipt.sink == sink.name && receipt.answer == answer)
            .count()
    }
}

impl Ledger {
    /// Whether another event with the same ID can have got the key before this one.
    pub(super) fn may_be_mismatch(&self, event: usize) -> bool {
        let (own, request) = (&self.events[event], self.request_of(event));
        // A release from quarantine claims the key at any later time.
        let claimed_ms = |send: &Attempt| match send.ack {
            Some(ack) if !ack.is_quarantined => send.ended_ms,
            _ => u64::MAX,
        };
        let claimed_ms = request
            .sends
            .iter()
            .map(claimed_ms)
            .max()
            .unwrap_or(u64::MAX);
        let is_rival = |other: &Event| {
            let mut sends = self.requests[other.request].sends.iter();
            other.id == own.id
                && other.request != own.request
                && sends.any(|send| send.began_ms <= claimed_ms)
        };
        own.shares_id && self.events.iter().any(is_rival)
    }

    pub(super) fn sends(&self) -> impl Iterator<Item = &Attempt> {
        self.requests.iter().flat_map(|request| &request.sends)
    }

    pub(super) fn request_of(&self, event: usize) -> &Request {
        &self.requests[self.events[event].request]
    }

    /// Whether a sink must get an event that is accepted under one revision of the file.
    pub(super) fn is_wanted(&self, event: usize, sink: &Sink, is_revised: bool) -> bool {
        let passes = match (sink.filter, self.events[event].kind) {
            (None, _) | (Some(Filter::Events), None) => true,
            (Some(_), kind) => kind == Some(sink.wanted_type(is_revised)),
        };
        passes && (is_revised || !sink.is_added)
    }
}
