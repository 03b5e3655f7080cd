//! Decides what one sink must be told next about the node's problems.
//!
//! There is no queue. The ledger compares the current problems with those that the sink knows of, so an
//! outage of the sink needs no memory, and a refused event does not block others.
//!
//! Each difference is a [`Change`]: an *alert* that raises a problem, or an *all-clear* that clears it. A problem is
//! *redundant* if the alert of its cause says enough, and *shared* if one node of a fleet can report it for all.
//!
//! The alert for a delivery sink that cannot reach its server can also *name* other sinks with the same server.
//!
//! This file does no I/O and reads no clock. The sink's task calls it on core 0.

mod neighbors;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::Value;

use super::all_clear::{self, Open};
use super::sharing::{self, Notification, NotificationStage as Stage, Turn};
use super::{Notice, Notices, OfPeers};

/// A sink gets at most this many attempts in any `WINDOW_MS`.
const ATTEMPTS_MAX: usize = 20;
const WINDOW_MS: u64 = 60_000;
const RETRY_MS_MIN: u64 = 1000;
const RETRY_MS_MAX: u64 = 300_000;
/// The limit on the problems that a sink knows of. Further warnings wait until some have cleared.
const KNOWN_MAX: usize = 5000;
/// How often the other nodes are asked while an event waits for one of them.
pub(super) const ASK_INTERVAL_MS: u64 = 1000;
/// How many times a new problem waits for another node to raise it, before this node raises it.
const WAITS_MAX: u32 = 60;
/// How often the other nodes are asked after `WAITS_MAX` waits. Only an all-clear waits that long, if another node
/// still has the problem.
const SLOW_ASK_INTERVAL_MS: u64 = 15_000;
/// The additional delay before the alert for a problem that was redundant and has outlasted its cause. It applies only
/// if all events still arrive despite the problem. Background work such as a backup notices a repair only at its next
/// attempt, which can be a minute away, so the problem is likely to end by itself.
const CATCH_UP_MS: u64 = 120_000;

/// An event that the sink has not confirmed.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) id: String,
    pub(super) notice: Notice,
    pub(super) is_raised: bool,
    /// The wall time at which the change was first seen.
    pub(super) at_ms: u64,
    pub(super) failures: u32,
    /// Whether the problem has grown on this node since its last alert. This node then sends the alert even if
    /// another node has sent one.
    has_grown: bool,
    /// How many times the event has been postponed to wait for another node.
    waits: u32,
    due_ms: u64,
    /// For an all-clear, the text that says what has ended. For a repeated alert, the text that names the sinks
    /// which have recovered. Empty otherwise.
    summary: String,
}

impl Change {
    /// The `data` of the event.
    pub(super) fn data(&self) -> Value {
        let mut data = self.notice.data.clone();
        if !self.is_raised {
            return all_clear::data(data, &self.summary);
        }
        if !self.notice.named.is_empty() {
            let names = Vec::from_iter(self.notice.named.values().map(String::as_str)).join(", ");
            data["message"] = format!(
                "{} Also failing at the same server: {names}.",
                self.notice.message()
            )
            .into();
        }
        if !self.summary.is_empty() {
            let message = data["message"].as_str().unwrap_or_default();
            data["message"] = format!("{message} {}", self.summary).into();
        }
        data["summary"] = data["message"].clone();
        data
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The problems that were raised, and whether the sink has confirmed that.
    known: BTreeMap<String, (Notice, bool)>,
    changes: BTreeMap<String, Change>,
    attempts_ms: VecDeque<u64>,
}

impl Ledger {
    /// Creates the ledger of a sink that has confirmed the alerts in `raised`. In a fleet, another node may have
    /// cleared a shared problem while this one was stopped. Such a problem therefore counts as unconfirmed, and is
    /// raised again unless another node has an open alert for it.
    pub(super) fn new(raised: Notices, has_peers: bool) -> Ledger {
        let known = raised.into_iter().map(|(id, notice)| {
            let is_confirmed = !(has_peers && notice.is_shared());
            (id, (notice, is_confirmed))
        });
        Ledger {
            known: known.collect(),
            ..Ledger::default()
        }
    }

    /// Records the current problems. A change that is new is sent at `due_ms`, if it lasts until then.
    pub(super) fn observe(&mut self, current: &Notices, at_ms: u64, due_ms: u64) {
        // A problem that has grown is raised again. Its growth is measured from the smallest size that it has had since
        // the last event, so that size is updated here.
        for (id, (old, _)) in &mut self.known {
            if let Some(new) = current.get(id) {
                old.count = old.count.min(new.count);
                old.members.retain(|member| new.members.contains(member));
            }
        }
        let open = LazyCell::new(|| Open::new(current));
        let named = BTreeSet::from_iter(
            self.open_alerts()
                .flat_map(|(_, alert)| alert.named.keys().cloned()),
        );
        let mut earlier = std::mem::take(&mut self.changes);
        let gone = self.known.keys().filter(|id| !current.contains_key(*id));
        for id in current.keys().chain(gone) {
            // `outdated` is an earlier alert that named other sinks, some of which have recovered. It is sent again to
            // say so, but only if its own sink now fails for a reason other than the shared server. If the last failure
            // of that sink was still at the server, it has probably not retried yet, and an all-clear will follow.
            let has_own_cause = current.get(id).is_some_and(|new| new.server.is_none());
            let outdated = (self.known.get(id).map(|(old, _)| old))
                .filter(|old| has_own_cause && !old.named.is_empty())
                .filter(|old| old.was_alerted() && !open.recovered(old).is_empty());
            let (notice, is_raised) = match (self.known.get(id), current.get(id)) {
                (Some((old, _)), None) if open.replaces(old) => continue,
                (Some((old, _)), None) => (old, false),
                // An error that has become a warning is cleared first, because a sink that takes only errors would
                // otherwise never learn that the error has ended.
                (Some((old, _)), Some(new)) if old.is_error && !new.is_error => (old, false),
                (_, Some(new)) if new.is_muted => continue,
                (Some((old, true)), Some(new))
                    if old.is_error == new.is_error
                        && !new.has_outgrown(old)
                        && outdated.is_none()
                        && (!new.has_outlasted(old) || named.contains(id)) =>
                {
                    continue;
                }
                (_, Some(new)) => (new, true),
                (None, None) => continue,
            };
            let same = earlier
                .remove(id)
                .filter(|old| (old.is_raised, old.notice.is_error) == (is_raised, notice.is_error));
            let is_catching_up = notice.is_harmless
                && self
                    .known
                    .get(id)
                    .is_some_and(|(old, _)| notice.has_outlasted(old));
            let new = || Change {
                id: id.clone(),
                notice: match self.known.get(id) {
                    Some((old, _)) => notice.with_node(old.node()),
                    None => notice.clone(),
                },
                is_raised,
                at_ms,
                failures: 0,
                has_grown: self
                    .known
                    .get(id)
                    .is_some_and(|(old, _)| notice.has_outgrown(old)),
                waits: 0,
                due_ms: due_ms + if is_catching_up { CATCH_UP_MS } else { 0 },
                summary: String::new(),
            };
            let mut change = same.unwrap_or_else(new);
            change.notice.server.clone_from(&notice.server);
            if !is_raised {
                change.summary = open.summary(id, notice);
            } else if let Some(old) = outdated {
                let names = open.recovered(old).join(", ");
                change.summary = format!("These sinks have recovered: {names}.");
                change.notice = notice.with_node(old.node());
            }
            if is_raised && notice.is_redundant() {
                // A problem can become redundant while its alert is pending, because its cause can appear later. It is
                // not marked as redundant if the sink has already had an alert for it. The all-clear copies the data of
                // the last event, and the sink's filter would then skip it.
                let was_alerted = self.known.get(id).is_some_and(|(old, _)| old.was_alerted());
                change.notice.data["follows"] = notice.data["follows"].clone();
                change.notice.data["redundant"] = (!was_alerted).into();
            }
            self.changes.insert(id.clone(), change);
        }
    }

    /// The next event to send: first attempts before retries, and errors before warnings.
    pub(super) fn next(&mut self, now_ms: u64) -> Option<Change> {
        self.attempts_ms.retain(|at_ms| now_ms < at_ms + WINDOW_MS);
        if self.attempts_ms.len() >= ATTEMPTS_MAX {
            return None;
        }
        let has_room = |id| self.known.len() < KNOWN_MAX || self.known.contains_key(id);
        let due = self.changes.values().filter(|change| {
            change.due_ms <= now_ms && (change.notice.is_error || has_room(&change.id))
        });
        due.min_by_key(|change| (change.failures, !change.notice.is_error, change.due_ms))
            .map(|change| self.with_neighbors(change.clone()))
    }

    /// Records the start of an attempt to send `change`. The problem counts as known from now on: an attempt that
    /// fails may still reach the sink, which must then get an all-clear.
    pub(super) fn begin(&mut self, change: &Change, now_ms: u64) {
        self.attempts_ms.push_back(now_ms);
        self.known
            .insert(change.id.clone(), (change.notice.clone(), false));
    }

    /// Records that the sink has confirmed the event, or that its filter has skipped it.
    pub(super) fn done(&mut self, change: &Change) {
        self.changes.remove(&change.id);
        match change.is_raised {
            true => self
                .known
                .insert(change.id.clone(), (change.notice.clone(), true)),
            false => self.known.remove(&change.id),
        };
    }

    pub(super) fn failed(&mut self, id: &str, now_ms: u64, retry_after_ms: u64) {
        if let Some(change) = self.changes.get_mut(id) {
            let delay_ms = (RETRY_MS_MIN << change.failures.min(16)).max(retry_after_ms);
            change.due_ms = now_ms + delay_ms.min(RETRY_MS_MAX);
            change.failures += 1;
        }
    }

    /// Returns the state of each shared problem by its ID, for the other nodes of the fleet. Events that have
    /// failed or that a filter has skipped are left out, because other nodes cannot rely on them.
    pub(super) fn shared(&self) -> BTreeMap<String, Notification> {
        let describe = |id: &String| {
            let (notice, stage) = match (self.known.get(id), self.changes.get(id)) {
                (_, Some(change)) if change.failures > 0 => return None,
                (_, Some(change)) if !change.is_raised => (&change.notice, Stage::Clearing),
                (Some((_, false)), Some(change)) => (&change.notice, Stage::Sending),
                (_, Some(change)) => (&change.notice, Stage::Pending),
                (Some((notice, true)), None) => (notice, Stage::Raised),
                (_, None) => return None,
            };
            notice.is_shared().then(|| (id.clone(), notice.at(stage)))
        };
        self.known
            .keys()
            .chain(self.changes.keys().take(KNOWN_MAX))
            .filter_map(describe)
            .collect()
    }

    /// Whether the change still applies.
    pub(super) fn has(&self, change: &Change) -> bool {
        self.changes
            .get(&change.id)
            .is_some_and(|own| own.at_ms == change.at_ms)
    }

    /// Decides whether this node sends the event of the shared problem `id`, given what the other nodes have told the
    /// sink. If the result is `Turn::Wait`, the event becomes due again later.
    pub(super) fn take_turn(&mut self, id: &str, peers: &OfPeers, now_ms: u64) -> Turn {
        let Some(change) = self.changes.get_mut(id) else {
            return Turn::Wait;
        };
        if change.has_grown {
            return Turn::Send;
        }
        let own = change.notice.at(if change.is_raised {
            Stage::Pending
        } else {
            Stage::Clearing
        });
        let others = Vec::from_iter(
            peers
                .iter()
                .filter_map(|(is_lower, all)| Some((*is_lower, all.as_ref()?.get(id)?))),
        );
        let is_overdue = change.waits >= WAITS_MAX;
        // A node that has not answered may still have the problem, so an all-clear waits for it until it is overdue.
        let may_be_held =
            !change.is_raised && !is_overdue && peers.iter().any(|(_, all)| all.is_none());
        let turn = match sharing::turn(&own, self.known.contains_key(id), &others) {
            Turn::Send if may_be_held => Turn::Wait,
            turn => turn,
        };
        match turn {
            Turn::Wait if is_overdue && change.is_raised => Turn::Send,
            Turn::Wait => {
                change.waits = change.waits.saturating_add(1);
                change.due_ms = now_ms
                    + if is_overdue {
                        SLOW_ASK_INTERVAL_MS
                    } else {
                        ASK_INTERVAL_MS
                    };
                Turn::Wait
            }
            turn => turn,
        }
    }

    pub(super) fn has_failures(&self) -> bool {
        self.changes.values().any(|change| change.failures > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes problems, of which those in capitals are errors, and returns the events that are due. The
    /// sink refuses those of `bad`.
    fn step(ledger: &mut Ledger, now_ms: u64, problems: &str) -> Vec<String> {
        let notice = |name: &str| Notice {
            is_error: name.starts_with(char::is_uppercase),
            is_muted: name == "acked",
            data: name.into(),
            ..Notice::default()
        };
        let current = problems
            .split_whitespace()
            .map(|name| (name.to_lowercase(), notice(name)));
        ledger.observe(&current.collect(), now_ms, now_ms + 10);
        let mut sent = Vec::new();
        while let Some(change) = ledger.next(now_ms) {
            ledger.begin(&change, now_ms);
            match change.id.as_str() {
                "bad" => ledger.failed("bad", now_ms, 0),
                _ => ledger.done(&change),
            }
            let sign = if change.is_raised { '+' } else { '-' };
            sent.push(format!(
                "{sign}{}",
                change.notice.data.as_str().unwrap_or_default()
            ));
        }
        sent
    }

    #[test]
    fn only_changes_that_last_are_sent_and_a_refused_one_blocks_nothing() {
        let mut ledger = Ledger::default();
        for (now_ms, problems, expected) in [
            (0, "a brief acked", ""),
            (10, "a acked", "+a"),
            (20, "", ""),
            (30, "a", ""),
            (40, "A", ""),
            (50, "A", "+A"),
            (60, "a", ""),
            (70, "a", "-A"),
            (80, "a BAD", ""),
            (90, "a BAD", "+BAD +a"),
            (1089, "a BAD", ""),
            (1090, "a BAD", "+BAD"),
            (1100, "", ""),
            (1110, "", "-BAD -a"),
        ] {
            assert_eq!(
                step(&mut ledger, now_ms, problems).join(" "),
                expected,
                "{now_ms}"
            );
        }
    }

    #[test]
    fn a_restart_or_a_missed_answer_does_not_leave_a_shared_problem_cleared() {
        let notice = Notice {
            is_error: false,
            data: "a".into(),
            ..Notice::default()
        };
        let mut ledger = Ledger::new([("a".into(), notice)].into(), true);
        let sent = [(0, "a"), (10, "a"), (20, "")]
            .map(|(now_ms, all)| step(&mut ledger, now_ms, all).concat());
        assert_eq!(sent, ["", "+a", ""]);
        let unanswered = vec![(false, None)];
        let waits = (0..100).position(|_| ledger.take_turn("a", &unanswered, 30) == Turn::Send);
        assert_eq!(waits, Some(WAITS_MAX as usize));
    }

    #[test]
    fn a_redundant_problem_is_sent_if_it_outlasts_its_cause_and_an_alert_is_always_cleared() {
        // One letter for each check: `w` is a warning, `r` a redundant warning, `R` a redundant error.
        for (checks, to_filtered, to_others) in [
            ("rrrr..", "", "+-"),
            ("wrrrw..", "", "+-"),
            ("rrww..", "+-", "+-"),
            ("wwrrww..", "+-", "+-"),
            ("wwRR..", "++-", "++-"),
        ] {
            for (has_filter, expected) in [(true, to_filtered), (false, to_others)] {
                let mut ledger = Ledger::default();
                let mut sent = String::new();
                for (now_ms, state) in (0..).zip(checks.chars()) {
                    let notice = Notice {
                        is_error: state == 'R',
                        data: serde_json::json!({ "redundant": state != 'w' }),
                        ..Notice::default()
                    };
                    let current = Notices::from_iter((state != '.').then(|| ("a".into(), notice)));
                    ledger.observe(&current, now_ms, now_ms + 1);
                    if let Some(mut change) = ledger.next(now_ms) {
                        change.notice.is_skipped = has_filter && change.notice.is_redundant();
                        if !change.notice.is_skipped {
                            sent.push(if change.is_raised { '+' } else { '-' });
                        }
                        ledger.done(&change);
                    }
                }
                assert_eq!(sent, expected, "{checks} {has_filter}");
            }
        }
    }

    #[test]
    fn background_work_gets_time_to_notice_a_repair() {
        let notices = |is_redundant: bool| {
            let notice = Notice {
                is_harmless: true,
                is_skipped: is_redundant,
                data: serde_json::json!({ "redundant": is_redundant }),
                ..Notice::default()
            };
            Notices::from([("backup_failed".into(), notice)])
        };
        let mut ledger = Ledger::new(notices(true), false);
        ledger.observe(&notices(false), 0, 1);
        assert!(ledger.next(CATCH_UP_MS).is_none());
        assert!(ledger.next(CATCH_UP_MS + 1).is_some());
    }

    #[test]
    fn a_burst_is_spread_over_minutes_with_errors_first() {
        let problems = Vec::from_iter((0..29).map(|n| format!("w{n}"))).join(" ") + " Z";
        let mut ledger = Ledger::default();
        let sent = [0, 10, 60_009, 60_010].map(|now_ms| step(&mut ledger, now_ms, &problems));
        assert_eq!(sent.each_ref().map(Vec::len), [0, 20, 0, 10]);
        assert_eq!(sent[1][0], "+Z");
    }
}
