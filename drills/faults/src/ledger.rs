//! The client's record of requests and responses, which the oracle compares with the deliveries.
//!
//! Every request has a unique number in its body, so a delivery can be traced to its request even if no
//! response arrived.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use ankusa_sim::requests::{MARK, body, content_type, mark, number_of, sha256};

/// The record of one request.
#[derive(Clone, Debug, Default)]
pub struct Sent {
    /// SHA-256 of the body.
    pub sha256: [u8; 32],
    /// The body size in bytes.
    pub bytes: usize,
    /// The dedupe key.
    pub key: Option<String>,
    /// Every response, in order.
    pub answers: Vec<Answer>,
    /// The number of attempts that got no response.
    pub unanswered: u32,
}

/// One response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// HTTP status.
    pub status: u16,
    /// The hook's id, in an ack.
    pub id: Option<String>,
    /// Whether the response reported a duplicate.
    pub duplicate: bool,
    /// The error code, in a refusal.
    pub error: Option<String>,
    /// The `Retry-After` header.
    pub retry_after: Option<String>,
}

impl Answer {
    /// Whether the status is 2xx. A provider checks nothing else.
    pub fn is_ack(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

impl Sent {
    /// Whether the request was acked, with or without a hook id.
    pub fn is_acked(&self) -> bool {
        self.answers.iter().any(Answer::is_ack)
    }

    /// The hook ids of all acks.
    pub fn acked_ids(&self) -> impl Iterator<Item = &str> {
        let acks = self.answers.iter().filter(|answer| answer.is_ack());
        acks.filter_map(|answer| answer.id.as_deref())
    }

    /// The hook id of the first ack that has one.
    pub fn acked(&self) -> Option<&str> {
        self.acked_ids().next()
    }
}

/// The ledger, shared by the client's threads.
#[derive(Clone, Default)]
pub struct Ledger {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    rows: BTreeMap<u64, Sent>,
    /// Request numbers, in the order of their first ack.
    acked: Vec<u64>,
    /// The number of responses by status and error code.
    answers: BTreeMap<String, usize>,
}

/// Summarizes a response, such as `201` or `503 store_full`, and notes a 503 without `Retry-After`.
fn in_words(answer: Option<&Answer>) -> String {
    let Some(answer) = answer else {
        return "no answer".to_owned();
    };
    let word = answer.error.as_deref().unwrap_or_default();
    let mut text = format!("{} {word}", answer.status).trim_end().to_owned();
    if answer.status == 503 && answer.retry_after.is_none() {
        text.push_str(" without Retry-After");
    }
    text
}

impl Ledger {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a request before it is sent or resent.
    pub fn sending(&self, number: u64, body: &[u8], key: Option<&str>) {
        let sha256 = sha256(body);
        let mut inner = self.lock();
        let row = inner.rows.entry(number).or_default();
        row.sha256 = sha256;
        row.bytes = body.len();
        row.key = key.map(str::to_owned);
    }

    /// Records the response to a request, or `None` if there was none.
    pub fn ended(&self, number: u64, answer: Option<Answer>) {
        let mut inner = self.lock();
        let row = inner.rows.entry(number).or_default();
        let was_acked = row.is_acked();
        let words = in_words(answer.as_ref());
        match answer {
            Some(answer) => row.answers.push(answer),
            None => row.unanswered += 1,
        }
        if !was_acked && row.is_acked() {
            inner.acked.push(number);
        }
        *inner.answers.entry(words).or_default() += 1;
    }

    /// The number of responses so far, by status and error code.
    pub fn answers(&self) -> BTreeMap<String, usize> {
        self.lock().answers.clone()
    }

    /// Requests acked so far.
    pub fn acked_count(&self) -> usize {
        self.lock().acked.len()
    }

    /// A copy of all requests, by number.
    pub fn rows(&self) -> BTreeMap<u64, Sent> {
        self.lock().rows.clone()
    }

    /// Discards the responses of all but the first `acked` acked requests, which then count as unanswered.
    pub fn forget_after(&self, acked: usize) {
        let mut inner = self.lock();
        let acked = acked.min(inner.acked.len());
        for number in inner.acked.split_off(acked) {
            if let Some(row) = inner.rows.get_mut(&number) {
                row.answers.clear();
            }
        }
    }

    /// Like [`Ledger::rows`], but as of the moment when `acked` requests were acked. Requests that were acked
    /// later count as unanswered.
    pub fn rows_at(&self, acked: usize) -> BTreeMap<u64, Sent> {
        let inner = self.lock();
        let mut rows = inner.rows.clone();
        for number in &inner.acked[acked.min(inner.acked.len())..] {
            if let Some(row) = rows.get_mut(number) {
                row.answers.clear();
            }
        }
        rows
    }
}
