//! The record of a run: requests, responses, deliveries and violations.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use crate::{envelope, requests};

/// A hook's id.
pub type Id = [u8; 16];

/// The kind of a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Acked and never delivered.
    Missing,
    /// Delivered or read with content that differs from the request.
    Altered,
    /// Delivered and never sent.
    Invented,
    /// A second hook for one dedupe key.
    DuplicateHook,
    /// Acked before the hook was durable.
    EarlyAck,
    /// Delivered before the hook was durable.
    EarlyDelivery,
    /// A redelivery that neither a crash nor a lost sink response explains, or a request above the
    /// sink's configured rate.
    ExtraDelivery,
    /// One seq for two hooks, or two for one.
    SeqReused,
    /// The store did not open after ordinary faults.
    Refused,
    /// A start, stop, retry or drain never ended.
    Stuck,
    /// Unsafe use of the disk, such as retrying a failed sync.
    Contract,
    /// Reopening the store changed it, or its counters differ from its content.
    NotIdempotent,
    /// An assertion failed.
    Panicked,
}

/// One violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The kind of violation.
    pub kind: Kind,
    /// The details.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}

/// One response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// HTTP status.
    pub status: u16,
    /// The hook's id, in a 201.
    pub id: Option<Id>,
    /// Whether the response reported a duplicate.
    pub duplicate: bool,
}

/// One request, with all its attempts.
#[derive(Clone, Debug)]
pub struct Sent {
    /// SHA-256 of the body.
    pub sha256: [u8; 32],
    /// The body size in bytes.
    pub bytes: usize,
    /// The source's name.
    pub source: &'static str,
    /// The dedupe key.
    pub key: Option<String>,
    /// Every response.
    pub answers: Vec<Answer>,
    /// The number of attempts.
    pub sent_count: u32,
    /// The number of attempts in flight.
    pub open_count: u32,
}

impl Sent {
    /// Whether any attempt got a 201.
    pub fn is_acked(&self) -> bool {
        self.answers.iter().any(|answer| answer.status == 201)
    }
}

/// One delivery.
#[derive(Clone, Debug)]
pub struct Delivered {
    /// The life of the node in which the delivery happened.
    pub life: u32,
    /// The shard that delivered the hook.
    pub shard: u16,
    /// The hook's seq in that shard.
    pub seq: u64,
    /// The hook's id.
    pub id: Id,
    /// The number of the hook's request.
    pub number: u64,
    /// The sink's name.
    pub sink: &'static str,
}

/// Everything that is observed outside the node.
#[derive(Default)]
pub struct Book {
    /// The requests, by the number in their body.
    pub requests: RefCell<BTreeMap<u64, Sent>>,
    /// The deliveries, in order.
    pub deliveries: RefCell<Vec<Delivered>>,
    /// For each hook and sink, the life of the node in which each confirmed delivery happened.
    pub confirmed: RefCell<BTreeMap<(Id, &'static str), Vec<u32>>>,
    /// The pairs of hook and sink that were rejected permanently.
    pub refused: RefCell<BTreeSet<(Id, &'static str)>>,
    /// Attempts, by hook and sink.
    pub attempts: RefCell<BTreeMap<(Id, &'static str), u32>>,
    /// Lives that ended with a clean stop.
    pub clean_lives: RefCell<BTreeSet<u32>>,
    /// Lives after which the host and its disks were lost.
    pub host_losses: RefCell<BTreeSet<u32>>,
    /// Hooks whose dedupe key may get a second hook: their claim was given up, or their only copy was lost.
    pub given_up: RefCell<BTreeSet<Id>>,
    /// The number of the node's current life.
    pub life: Cell<u32>,
    /// The 429 responses that must not count as attempts.
    pub overloads: Cell<u64>,
    /// Archived hooks, and the life in which each was last written.
    pub(super) archived: RefCell<BTreeMap<Id, u32>>,
    violations: RefCell<Vec<Violation>>,
}

impl Book {
    /// Creates an empty record.
    pub fn new() -> Rc<Book> {
        Rc::default()
    }

    /// Records a violation. Only the first 50 are kept.
    pub fn broken(&self, kind: Kind, text: String) {
        let mut violations = self.violations.borrow_mut();
        if violations.len() < 50 {
            violations.push(Violation { kind, text });
        }
    }

    /// The violations so far.
    pub fn violations(&self) -> Vec<Violation> {
        self.violations.borrow().clone()
    }

    /// Records that a request is sent or resent.
    pub fn sending(&self, number: u64, body: &[u8], source: &'static str, key: Option<&str>) {
        let mut requests = self.requests.borrow_mut();
        let row = requests.entry(number).or_insert_with(|| Sent {
            sha256: requests::sha256(body),
            bytes: body.len(),
            source,
            key: key.map(str::to_owned),
            answers: Vec::new(),
            sent_count: 0,
            open_count: 0,
        });
        row.sent_count += 1;
        row.open_count += 1;
    }

    /// Records a response.
    pub fn answered(&self, number: u64, answer: Answer) {
        if let Some(row) = self.requests.borrow_mut().get_mut(&number) {
            row.open_count = row.open_count.saturating_sub(1);
            row.answers.push(answer);
        }
    }

    /// Records the end of the node's current life. Requests in flight get no response.
    pub fn hung_up(&self) {
        for row in self.requests.borrow_mut().values_mut() {
            row.open_count = 0;
        }
        self.life.set(self.life.get() + 1);
    }

    /// Parses an envelope and records a violation if it differs from its request. Returns the hook's seq, id
    /// and request number.
    pub fn recognise(&self, envelope: &[u8]) -> Option<(u64, Id, u64)> {
        let Some(hook) = envelope::read(envelope) else {
            self.broken(Kind::Altered, "not an envelope".into());
            return None;
        };
        let requests = self.requests.borrow();
        let number = requests::number_of(hook.body);
        let Some((number, sent)) = number.and_then(|n| Some((n, requests.get(&n)?))) else {
            self.broken(Kind::Invented, format!("{}", Hex(&hook.id)));
            return None;
        };
        let is_same = hook.body.len() == sent.bytes
            && requests::sha256(hook.body) == sent.sha256
            && hook.tenant == b"default"
            && hook.source == sent.source.as_bytes()
            && hook.method == b"POST"
            && hook.target == target(sent.source, number).as_bytes()
            && hook.content_type == requests::content_type(number).as_bytes()
            && hook.key == sent.key.as_deref().map(str::as_bytes)
            && is_same_headers(&hook.headers, &headers(number, sent.key.as_deref()));
        if !is_same {
            self.broken(
                Kind::Altered,
                format!("{} of request {number}", Hex(&hook.id)),
            );
        }
        Some((hook.seq, hook.id, number))
    }

    /// Records that a hook has given up its claim, so its dedupe key may get a second hook.
    pub fn gave_up(&self, id: Id) {
        self.given_up.borrow_mut().insert(id);
    }

    /// Host losses before this life.
    pub fn losses_before(&self, life: u32) -> usize {
        self.host_losses.borrow().range(..life).count()
    }

    /// Whether a hook has reached some sink.
    pub fn is_delivered(&self, id: &Id) -> bool {
        self.deliveries.borrow().iter().any(|d| d.id == *id)
    }
}

/// Path and query of a request.
pub fn target(source: &str, number: u64) -> String {
    format!("/webhooks/{source}?n={number}")
}

/// The request headers that are stored with the hook.
pub fn headers(number: u64, key: Option<&str>) -> Vec<(&'static str, String)> {
    let key = key.map(|key| ("x-key", key.to_owned()));
    let mark = (requests::MARK, requests::mark(number));
    key.into_iter().chain([mark]).collect()
}

fn is_same_headers(kept: &[(&[u8], &[u8])], sent: &[(&str, String)]) -> bool {
    let sent = sent.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes()));
    kept.iter().copied().eq(sent)
}

/// Formats a hook id as a UUID.
pub struct Hex<'a>(pub &'a Id);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, byte) in self.0.iter().enumerate() {
            if matches!(at, 4 | 6 | 8 | 10) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// Parses a hook id from UUID text.
pub fn parse_id(text: &str) -> Option<Id> {
    let digits: Vec<u8> = text.bytes().filter(|b| *b != b'-').collect();
    let mut id = [0; 16];
    if digits.len() != 32 {
        return None;
    }
    for (byte, pair) in id.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()?;
    }
    Some(id)
}
