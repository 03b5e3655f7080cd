//! Compares the client's requests and responses with the sink's deliveries.
//!
//! The oracle shares no code with the node. A hook that was sent but never acked may be delivered. A delivery
//! that was never sent counts as invented.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::again::Asked;
use crate::ledger::{Sent, content_type, mark, number_of, sha256};

/// The redeliveries allowed per crash: 32 attempts in flight to each of two sinks, plus results that are not
/// yet written. Every drill delivers far more before a crash, so a node that loses its delivery results is
/// detected.
pub const AGAIN: usize = 256;

/// One delivery, as the sink saw it.
#[derive(Clone, Debug, Default)]
pub struct Delivered {
    /// The hook's id.
    pub id: String,
    /// The body.
    pub body: Vec<u8>,
    /// The idempotency key header.
    pub idempotency_key: String,
    /// The content type.
    pub content_type: String,
    /// The header [`MARK`](crate::ledger::MARK).
    pub mark: String,
}

/// The result of comparing requests with deliveries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Requests acked.
    pub acked: usize,
    /// Acked requests that were delivered with the id of their ack.
    pub recovered: usize,
    /// Acked and never delivered.
    pub missing: usize,
    /// Delivered with another body, content type, header or key than was sent.
    pub altered: usize,
    /// Delivered and never sent.
    pub invented: usize,
    /// Extra hook ids for one dedupe key, or for one request without a key.
    pub duplicate_hooks: usize,
    /// Deliveries beyond the first of a hook.
    pub extra_deliveries: usize,
    /// The most extra deliveries that the drill allows.
    pub extra_deliveries_max: usize,
    /// Acked dedupe keys that were resent.
    pub keys_asked: usize,
    /// Resent keys that were not reported as a duplicate of the original hook.
    pub keys_forgotten: usize,
    /// Descriptions of the first few violations.
    pub examples: Vec<String>,
}

impl Verdict {
    pub(crate) fn print_examples(&self, prefix: &str) {
        for example in &self.examples {
            println!("{prefix}{example}");
        }
    }

    /// Whether every guarantee was kept.
    pub fn holds(&self) -> bool {
        self.missing == 0
            && self.altered == 0
            && self.invented == 0
            && self.duplicate_hooks == 0
            && self.keys_forgotten == 0
            && self.extra_deliveries <= self.extra_deliveries_max
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let most = match self.extra_deliveries_max {
            usize::MAX => "any number".to_owned(),
            most => format!("at most {most}"),
        };
        write!(
            f,
            "acked={} recovered={} missing={} altered={} invented={} duplicate_hooks={} \
             extra_deliveries={} ({most})",
            self.acked,
            self.recovered,
            self.missing,
            self.altered,
            self.invented,
            self.duplicate_hooks,
            self.extra_deliveries,
        )?;
        match self.keys_asked {
            0 => Ok(()),
            asked => write!(f, " keys_forgotten={} of {asked}", self.keys_forgotten),
        }
    }
}

/// Compares the requests `sent` with the deliveries.
pub fn judge(
    sent: &BTreeMap<u64, Sent>,
    delivered: &[Delivered],
    extra_deliveries_max: usize,
) -> Verdict {
    let mut verdict = Verdict {
        extra_deliveries_max,
        ..Verdict::default()
    };
    let mut by_id: BTreeMap<&str, usize> = BTreeMap::new();
    let mut ids_by_number: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    let mut keys_by_id: BTreeMap<&str, &str> = BTreeMap::new();
    for hook in delivered {
        *by_id.entry(&hook.id).or_default() += 1;
        let number = number_of(&hook.body).filter(|n| sent.contains_key(n));
        let Some((number, row)) = number.and_then(|n| Some((n, sent.get(&n)?))) else {
            verdict.invented += 1;
            verdict.example(format!("invented: {}", hook.id));
            continue;
        };
        if let Some(what) = altered(hook, number, row) {
            verdict.altered += 1;
            verdict.example(format!("{what} altered: {} (request {number})", hook.id));
        }
        ids_by_number.entry(number).or_default().insert(&hook.id);
        if let Some(key) = &row.key {
            keys_by_id.insert(&hook.id, key);
        }
    }
    // A request without a key is sent once, so it must have at most one hook id.
    let mut ids_by_key: BTreeMap<(Option<&str>, u64), BTreeSet<&str>> = BTreeMap::new();
    for (number, row) in sent {
        let ids = ids_by_number.get(number);
        if row.is_acked() {
            verdict.acked += 1;
            // Every acked id must be delivered. A duplicate's id may belong to another request with its key.
            let is_there = |id: &str| {
                ids.is_some_and(|ids| ids.contains(id))
                    || row.key.is_some() && keys_by_id.get(id).copied() == row.key.as_deref()
            };
            match row.acked_ids().find(|id| !is_there(id)) {
                Some(id) => verdict.miss(format!("missing: {id} (request {number})")),
                None if row.acked().is_none() && ids.is_none() => {
                    verdict.miss(format!("missing: acked without an id (request {number})"));
                }
                None => verdict.recovered += 1,
            }
        }
        let key = row.key.as_deref();
        let of = (key, if key.is_some() { 0 } else { *number });
        let known = ids_by_key.entry(of).or_default();
        known.extend(ids.into_iter().flatten());
        known.extend(row.acked_ids());
    }
    for ((key, number), ids) in ids_by_key {
        if ids.len() > 1 {
            verdict.duplicate_hooks += ids.len() - 1;
            let of = key.map_or(format!("request {number}"), |key| format!("key {key}"));
            verdict.example(format!("{of} has {} hooks: {ids:?}", ids.len()));
        }
    }
    verdict.extra_deliveries = by_id.values().map(|count| count - 1).sum();
    verdict
}

/// Names the first part of a delivery that differs from the request, if any.
fn altered(hook: &Delivered, number: u64, row: &Sent) -> Option<&'static str> {
    let key = match &row.key {
        Some(key) => format!("default:keyed:{key}"),
        None => hook.id.clone(),
    };
    [
        (sha256(&hook.body) == row.sha256, "body"),
        (hook.content_type == content_type(number), "content type"),
        (hook.mark == mark(number), "header"),
        (hook.idempotency_key == key, "idempotency key"),
    ]
    .into_iter()
    .find_map(|(is_same, what)| (!is_same).then_some(what))
}

impl Verdict {
    /// Adds the result of resending acked keys.
    pub fn add(&mut self, asked: Asked) {
        self.keys_asked += asked.keys;
        self.keys_forgotten += asked.forgotten.len();
        for text in asked.forgotten {
            self.example(text);
        }
    }

    fn miss(&mut self, example: String) {
        self.missing += 1;
        self.example(example);
    }

    fn example(&mut self, text: String) {
        if self.examples.len() < 10 {
            self.examples.push(text);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::ledger::{Answer, Ledger, body};

    fn acked(ledger: &Ledger, number: u64, key: Option<&str>, id: &str) {
        ledger.sending(number, &body(number, 64), key);
        answered(ledger, number, 201, Some(id));
    }

    fn answered(ledger: &Ledger, number: u64, status: u16, id: Option<&str>) {
        let answer = Answer {
            status,
            id: id.map(str::to_owned),
            duplicate: false,
            error: None,
            retry_after: None,
        };
        ledger.ended(number, Some(answer));
    }

    fn delivery(number: u64, id: &str) -> Delivered {
        Delivered {
            id: id.into(),
            body: body(number, 64),
            idempotency_key: id.into(),
            content_type: content_type(number),
            mark: mark(number),
        }
    }

    fn keyed(number: u64, key: &str, id: &str) -> Delivered {
        Delivered {
            idempotency_key: format!("default:keyed:{key}"),
            ..delivery(number, id)
        }
    }

    #[test]
    fn every_kind_of_broken_promise_is_counted_and_a_kept_one_is_not() {
        let ledger = Ledger::default();
        acked(&ledger, 1, None, "a");
        acked(&ledger, 2, None, "b");
        ledger.sending(3, &body(3, 64), None);
        ledger.ended(3, None);
        let rows = ledger.rows();
        let all = [delivery(1, "a"), delivery(2, "b"), delivery(3, "c")];
        assert!(
            judge(&rows, &all, 0).holds(),
            "an unacked hook may be delivered"
        );
        assert_eq!(judge(&rows, &all[..1], 0).missing, 1);
        assert_eq!(
            judge(&rows, &[all.as_slice(), &all[..1]].concat(), 0).extra_deliveries,
            1
        );
        let invented = [all.as_slice(), &[delivery(9, "x")]].concat();
        assert_eq!(judge(&rows, &invented, 0).invented, 1);
        let other_id = [delivery(1, "z"), delivery(2, "b")];
        assert_eq!(
            judge(&rows, &other_id, 0).missing,
            1,
            "another id is not the one acked"
        );
    }

    #[test]
    fn a_change_of_anything_that_was_sent_is_seen() {
        let ledger = Ledger::default();
        acked(&ledger, 1, None, "a");
        acked(&ledger, 2, Some("k"), "b");
        let rows = ledger.rows();
        let sent = [delivery(1, "a"), keyed(2, "k", "b")];
        assert!(judge(&rows, &sent, 0).holds());
        let changes: [fn(&mut Delivered); 4] = [
            |hook| hook.body.truncate(60),
            |hook| hook.content_type.push('x'),
            |hook| hook.mark = mark(3),
            |hook| hook.idempotency_key = "default:keyed:other".into(),
        ];
        for change in changes {
            let mut altered = sent.to_vec();
            altered.iter_mut().for_each(change);
            assert_eq!(judge(&rows, &altered, 0).altered, 2);
        }
    }

    #[test]
    fn a_forgotten_key_is_a_broken_promise() {
        let mut verdict = Verdict::default();
        let asked = |forgotten| Asked { keys: 3, forgotten };
        verdict.add(asked(Vec::new()));
        assert!(verdict.holds());
        verdict.add(asked(vec!["key k".into()]));
        assert!(!verdict.holds());
    }

    #[test]
    fn two_hooks_for_one_key_are_duplicates() {
        let ledger = Ledger::default();
        acked(&ledger, 1, Some("k"), "a");
        let rows = ledger.rows();
        assert!(judge(&rows, &[keyed(1, "k", "a")], 0).holds());
        let twice = [keyed(1, "k", "a"), keyed(1, "k", "b")];
        assert_eq!(judge(&rows, &twice, 0).duplicate_hooks, 1);
    }

    #[test]
    fn an_ack_without_an_id_or_with_another_status_is_an_ack() {
        let ledger = Ledger::default();
        for (number, status) in [(1, 201), (2, 200), (3, 204)] {
            ledger.sending(number, &body(number, 64), None);
            answered(&ledger, number, status, None);
        }
        assert_eq!(ledger.acked_count(), 3);
        let rows = ledger.rows();
        let verdict = judge(&rows, &[delivery(1, "a")], 0);
        assert_eq!((verdict.acked, verdict.missing), (3, 2));
    }

    #[test]
    fn the_id_of_a_hook_with_another_key_does_not_stand_for_a_duplicate() {
        let ledger = Ledger::default();
        acked(&ledger, 1, Some("k"), "a");
        acked(&ledger, 2, Some("k"), "a");
        acked(&ledger, 3, Some("other"), "a");
        let verdict = judge(&ledger.rows(), &[delivery(1, "a")], 0);
        assert_eq!((verdict.recovered, verdict.missing), (2, 1));
    }

    #[test]
    fn every_id_that_a_request_was_told_must_be_there() {
        let ledger = Ledger::default();
        acked(&ledger, 1, Some("k"), "a");
        answered(&ledger, 1, 201, Some("b"));
        let verdict = judge(&ledger.rows(), &[delivery(1, "a")], 0);
        assert_eq!((verdict.missing, verdict.duplicate_hooks), (1, 1));
    }

    #[test]
    fn one_request_without_a_key_that_became_two_hooks_is_noticed() {
        let ledger = Ledger::default();
        acked(&ledger, 1, None, "a");
        let twice = [delivery(1, "a"), delivery(1, "b")];
        assert_eq!(judge(&ledger.rows(), &twice, 0).duplicate_hooks, 1);
    }
}
