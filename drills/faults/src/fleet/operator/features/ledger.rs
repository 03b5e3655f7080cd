//! The events that got a 2xx and the losses that the node named, judged against the arrivals. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::consumer::{Arrival, SINKS, endpoint};
use super::events::Event;

/// A statement of the node that up to `count` of some events are or may be lost.
struct NamedLoss {
    bodies: BTreeSet<String>,
    count: usize,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// By body.
    acked: BTreeMap<String, Event>,
    named: Vec<NamedLoss>,
    /// The deliveries that the operator meant to purge.
    purged: BTreeSet<Arrival>,
}

#[derive(Debug, Default)]
pub(super) struct Verdict {
    acked: usize,
    /// Events that are missing at a sink, although nothing named their loss.
    missing: usize,
    named: usize,
    purged: usize,
    /// Arrivals that were never sent, or that belong to another source or tenant.
    invented: usize,
    pub(super) faults: Vec<String>,
}

impl Ledger {
    pub(super) fn ack(&mut self, event: &Event) {
        self.acked.insert(event.body.clone(), event.clone());
    }

    /// Records that the node named the loss of up to `count` of the `events`.
    pub(super) fn name_loss<'a>(
        &mut self,
        events: impl IntoIterator<Item = &'a Event>,
        count: usize,
    ) {
        let bodies = events.into_iter().map(|event| event.body.clone()).collect();
        self.named.push(NamedLoss { bodies, count });
    }

    pub(super) fn purge(&mut self, delivery: Arrival) {
        self.purged.insert(delivery);
    }

    pub(super) fn judge(&self, arrivals: &BTreeSet<Arrival>) -> Verdict {
        let mut verdict = Verdict {
            acked: self.acked.len(),
            ..Verdict::default()
        };
        let mut counts: Vec<usize> = self.named.iter().map(|loss| loss.count).collect();
        let mut unexplained = arrivals.clone();
        for (body, event) in &self.acked {
            let due = SINKS.map(|sink| (endpoint(event.source, sink), body.clone()));
            let absent: Vec<_> = due.iter().filter(|due| !unexplained.remove(due)).collect();
            let Some((sink, _)) = absent.iter().find(|due| !self.purged.contains(due)) else {
                verdict.purged += usize::from(!absent.is_empty());
                continue;
            };
            let mut losses = self.named.iter().zip(&mut counts);
            match losses.find(|(loss, left)| **left > 0 && loss.bodies.contains(body)) {
                Some((_, left)) => (*left, verdict.named) = (*left - 1, verdict.named + 1),
                None => {
                    verdict.missing += 1;
                    verdict.faults.push(format!("missing at {sink}: {body}"));
                }
            }
        }
        verdict.invented = unexplained.len();
        let invented = unexplained.iter();
        (verdict.faults).extend(invented.map(|(sink, body)| format!("not sent to {sink}: {body}")));
        verdict
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict {
            acked,
            missing,
            named,
            purged,
            invented,
            ..
        } = self;
        write!(
            f,
            "acked={acked} missing={missing} invented={invented} named={named} purged={purged}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::order;
    use super::*;

    #[test]
    fn a_loss_is_excused_only_as_far_as_it_was_named() {
        let events = ["1", "2", "3"].map(|id| order(id, "created"));
        let mut ledger = Ledger::default();
        events.iter().for_each(|event| ledger.ack(event));
        let at = |sink: &str, event: &Event| (sink.to_owned(), event.body.clone());
        let mut arrivals = BTreeSet::from([at("Orders/app", &events[0])]);
        assert_eq!(ledger.judge(&arrivals).missing, 3);
        ledger.purge(at("Orders/audit", &events[0]));
        ledger.purge(at("Orders/audit", &events[1]));
        ledger.name_loss(&events[..1], 3);
        assert_eq!(ledger.judge(&arrivals).missing, 2);
        ledger.name_loss(&events, 1);
        assert_eq!(ledger.judge(&arrivals).missing, 1);
        ledger.name_loss(&events, 1);
        assert!(ledger.judge(&arrivals).faults.is_empty());
        arrivals.insert(at("Pay/app", &events[0]));
        assert_eq!(ledger.judge(&arrivals).invented, 1);
    }
}
