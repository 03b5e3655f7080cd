//! Decides which sinks are owed an event, and whether the configuration allows what became of it.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::World;
use super::ledger::{Answer, Attempt, NamedLoss, Shape};
use super::setup::{DISCARD_AFTER_MS, Filter, Sink, Source};
use super::stored::{Stage, Stored};

/// A poll that is this recent may not have reached the node that discards.
const POLL_DELAY_MS: u64 = 2_000;

/// An allowed state of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Delivered,
    Erased,
    Purged,
    Superseded,
    Discarded,
    /// With its host, in a period that `status` has named.
    Lost,
    /// A dead letter, a hook behind one, or a quarantined hook. It waits for the operator.
    Held(Stage),
}

impl End {
    pub(super) fn name(self) -> &'static str {
        match self {
            End::Delivered => "end: delivered",
            End::Erased => "end: erased",
            End::Purged => "end: purged",
            End::Superseded => "end: superseded",
            End::Discarded => "end: discarded",
            End::Lost => "end: lost",
            End::Held(Stage::Quarantined) => "end: quarantined",
            End::Held(Stage::Dead) => "end: dead",
            End::Held(Stage::Mismatch) => "end: mismatch",
            End::Held(_) => "end: blocked",
        }
    }
}

impl World {
    pub(super) fn source_of(&self, event: usize) -> &Source {
        &self.setup.sources[self.ledger.borrow().request_of(event).source]
    }

    /// A duplicate, a kept or a quarantined event is owed only to the sinks that want it under every file.
    pub(super) fn is_owed(&self, event: usize, sink: &Sink) -> bool {
        let ledger = self.ledger.borrow();
        let has_revisions = self.setup.choices.has("rollout") && !self.source_of(event).is_managed;
        let is_wanted = |is_revised| ledger.is_wanted(event, sink, is_revised && has_revisions);
        let sends =
            &ledger.request_of(event).sends[ledger.events[event].resent_from.unwrap_or(0)..];
        if sends.iter().any(Attempt::is_still_kept) && is_wanted(false) && is_wanted(true) {
            return true;
        }
        sends.iter().filter_map(|send| send.ack).any(|ack| {
            match ack.file.filter(|_| ack.is_new()) {
                Some(file) => is_wanted(file.is_revised),
                None => is_wanted(false) && is_wanted(true),
            }
        })
    }

    /// Each delivery that is owed, with its end if it has an allowed one.
    pub(super) fn ends(&self, stored: &[(usize, Rc<Stored>)]) -> Vec<(usize, &Sink, Option<End>)> {
        let mut ends = Vec::new();
        for event in 0..self.ledger.borrow().events.len() {
            for sink in self
                .source_of(event)
                .sinks
                .iter()
                .filter(|sink| self.is_owed(event, sink))
            {
                let end = self
                    .own_end(event, sink, stored)
                    .or_else(|| self.end_by_successor(event, sink, stored));
                ends.push((event, sink, end));
            }
        }
        ends
    }

    fn own_end(&self, event: usize, sink: &Sink, stored: &[(usize, Rc<Stored>)]) -> Option<End> {
        let ledger = self.ledger.borrow();
        let seen = &ledger.events[event];
        // A hook whose source the node did not know has one row for all sinks.
        let is_own =
            |row: &Stored| row.sink == sink.name || self.source_of(event).sink(&row.sink).is_none();
        let mut rows = stored
            .iter()
            .filter(|(of, row)| *of == event && is_own(row))
            .map(|(_, row)| row)
            .peekable();
        if seen.count(sink, Answer::Confirmed) > 0 {
            Some(End::Delivered)
        } else if seen.is_unwanted {
            Some(End::Erased)
        } else if seen.purged.contains(&sink.name) {
            Some(End::Purged)
        } else if rows.peek().is_some() {
            let is_allowed = |stage: &Stage| match stage {
                Stage::Due => false,
                Stage::Blocked => sink.blocks,
                Stage::Dead => self.may_be_dead(event, sink),
                Stage::Mismatch => seen.shares_id,
                Stage::Quarantined => true,
            };
            rows.map(|row| row.stage).find(is_allowed).map(End::Held)
        } else if self.is_loss_named(event) && seen.resent_from.is_none() {
            Some(End::Lost)
        } else {
            self.may_be_discarded(event, sink).then_some(End::Discarded)
        }
    }

    /// Whether the sink's filter may fail for the hook of the event.
    pub(super) fn may_be_undecided(&self, event: usize, sink: &Sink) -> bool {
        let ledger = self.ledger.borrow();
        sink.filter.is_some_and(|filter| {
            !ledger.request_of(event).is_regular(self.source_of(event))
                || self.is_invalid_line(event)
                || (matches!(filter, Filter::Events) && ledger.events[event].kind.is_none())
        })
    }

    pub(super) fn may_be_dead(&self, event: usize, sink: &Sink) -> bool {
        let (ledger, source) = (self.ledger.borrow(), self.source_of(event));
        let seen = &ledger.events[event];
        seen.count(sink, Answer::Rejected) > 0
            || seen.count(sink, Answer::Failed) >= source.max_attempts
            // A lease also expires if its message is lost between two nodes.
            || (sink.is_pull && source.choices.has("few_attempts"))
            || (sink.choices.has("transform") && !ledger.request_of(event).is_regular(source))
            || self.may_be_undecided(event, sink)
            || sink.is_added
            || seen.cancelled.iter().any(|name| name == sink.name)
    }

    /// Whether the event was sent to a disk that is gone, and `status` has named that node and time. In `dual`
    /// mode, no hook may be lost.
    pub(super) fn is_loss_named(&self, event: usize) -> bool {
        self.is_loss_in(event, &self.ledger.borrow().losses, |_| true) || self.is_loss_noted(event)
    }

    pub(super) fn is_loss_in(
        &self,
        event: usize,
        losses: &BTreeSet<NamedLoss>,
        applies: impl Fn(&Attempt) -> bool,
    ) -> bool {
        let ledger = self.ledger.borrow();
        let covers = |loss: &NamedLoss, send: &Attempt| {
            // The ends of the period come from the clocks of other processes.
            let error_ms = self
                .processes
                .borrow()
                .iter()
                .map(|other| other.skew_ms.abs_diff(send.process.skew_ms))
                .max()
                .unwrap();
            let ended_ms = send.wall_ms.saturating_add(send.ended_ms - send.began_ms);
            loss.node == send.process.id()
                && !self.has_log(&send.process)
                && (send.ack.is_some_and(|ack| ack.is_quarantined) || !loss.only_quarantined)
                && loss
                    .from
                    .is_none_or(|from| from <= ended_ms.saturating_add(error_ms))
                && loss
                    .until
                    .is_none_or(|until| send.wall_ms <= until + error_ms)
        };
        let mut sends = ledger.request_of(event).sends.iter();
        sends.any(|send| {
            send.process.has_lost_disk()
                && applies(send)
                && losses.iter().any(|loss| covers(loss, send))
        })
    }

    /// Whether the queue has been idle for long enough since the event was first sent.
    pub(super) fn may_be_discarded(&self, event: usize, sink: &Sink) -> bool {
        let ledger = self.ledger.borrow();
        let polls_ms = ledger
            .polls_ms
            .get(&(self.source_of(event).name, sink.name));
        let times_ms = [
            &[0][..],
            polls_ms.map_or(&[][..], |polls| polls),
            &[self.now_ms()],
        ]
        .concat();
        let sent_ms = ledger
            .request_of(event)
            .sends
            .first()
            .map_or(u64::MAX, |send| send.began_ms);
        let is_idle =
            |gap: &[u64]| gap[1] + POLL_DELAY_MS >= sent_ms.max(gap[0] + DISCARD_AFTER_MS);
        sink.discards() && times_ms.windows(2).any(is_idle)
    }

    /// `debounce` may drop an event for a later one with the same complete key, which must then have an end.
    pub(super) fn end_by_successor(
        &self,
        event: usize,
        sink: &Sink,
        stored: &[(usize, Rc<Stored>)],
    ) -> Option<End> {
        let has_end = |other| self.own_end(other, sink, stored).is_some();
        self.has_successor(event, sink, has_end)
            .then_some(End::Superseded)
    }

    /// Whether `holds` is true of an event that may have taken the place of this one.
    pub(super) fn has_successor(
        &self,
        event: usize,
        sink: &Sink,
        holds: impl Fn(usize) -> bool,
    ) -> bool {
        // A successor can be superseded in its turn.
        let (mut found, mut open) = (vec![event], vec![event]);
        while let Some(earlier) = open.pop() {
            for other in self.successors(earlier, sink).unwrap_or_default() {
                if found.contains(&other) {
                    continue;
                }
                if holds(other) {
                    return true;
                }
                found.push(other);
                open.push(other);
            }
        }
        false
    }

    /// Only the first line of a request can be invalid. The others become hooks of their own even then.
    pub(super) fn is_later_line(&self, event: usize) -> bool {
        self.source_of(event).split == Some("lines")
            && event > self.ledger.borrow().request_of(event).events.start
    }

    /// The hook of an invalid line follows those of the valid lines of its request.
    pub(super) fn is_invalid_line(&self, event: usize) -> bool {
        self.ledger.borrow().request_of(event).shape == Shape::NotJson && !self.is_later_line(event)
    }

    /// The events that may supersede this one, including a retry of it. `None` if it is not debounced.
    pub(super) fn successors(&self, event: usize, sink: &Sink) -> Option<Vec<usize>> {
        let ledger = self.ledger.borrow();
        let key = |event: usize| {
            let request = ledger.request_of(event);
            Some((
                request.source,
                ledger.events[event]
                    .group
                    .filter(|_| request.shape == Shape::Expected || self.is_later_line(event))?,
            ))
        };
        let own_key = key(event).filter(|_| sink.debounces)?;
        let may_quarantine = self.source_of(event).on_verify_failure == Some("quarantine");
        let may_move =
            |send: &Attempt| may_quarantine && send.ack.is_none_or(|ack| ack.is_quarantined);
        // A burst ends with its process, but a hook that waits for a retry is superseded by any later one in its store.
        // Hooks change stores only when a host has lost its disk, or retires.
        let has_left_store = |send: &Attempt| {
            let retirements_ms = ledger.retirements_ms.get(&send.process.host);
            send.process.has_lost_disk()
                || retirements_ms.is_some_and(|all| all.iter().any(|ms| *ms >= send.began_ms))
        };
        let has_failed = ledger.events[event].count(sink, Answer::Failed) > 0
            || ledger.events[event].retried_rejections.contains(&sink.name);
        let follows = |other: usize, own: &Attempt, later: &Attempt| {
            let is_later = later
                .wall_ms
                .saturating_add(later.ended_ms - later.began_ms)
                >= own.wall_ms;
            let may_share_store = own.process.host == later.process.host
                || has_left_store(own)
                || has_left_store(later);
            match std::ptr::eq(own, later) {
                true => other > event,
                false => {
                    is_later
                        && (Rc::ptr_eq(&own.process, &later.process)
                            || (has_failed && may_share_store)
                            || may_move(own)
                            || may_move(later))
                }
            }
        };
        let sends = |event| ledger.request_of(event).sends.iter();
        let successors = (0..ledger.events.len()).filter(|&other| {
            key(other) == Some(own_key)
                && sends(event).any(|own| sends(other).any(|later| follows(other, own, later)))
        });
        Some(successors.collect())
    }
}
