//! The recent requests of a source, and whether its refusals need an operator. This file does no I/O, and runs on core
//! 0.
//!
//! Scanners cause refusals at every public port, so the rules must tell them from a provider whose hooks fail:
//!
//! - The *window* is the last hour, counted in *slots* of five minutes.
//! - The *streak* is the refusals since the last accepted hook. It can be older than the window.
//! - A refusal is *plausible* if the request may be the provider's, usually because it is *marked*: it has a signature
//!   or something else that the source expects. A request without a mark is a *stray*.
//! - An *incident* is the refusals of one cause since its last repair.
//! - A [`Finding`] is a cause that is reported. It is *ongoing* if the provider's hooks still fail.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ankusa_cores::ingest::{Counts, Delta};
use ankusa_runtime::metrics::{RefusalCause as Cause, SourceRefusal as Refusal};

/// How long requests are counted.
pub const WINDOW_MS: u64 = 3_600_000;
pub(super) const SLOT_MS: u64 = WINDOW_MS / 12;
/// How long refusals are remembered if no accepted hook follows. A source may get one hook a day.
pub(super) const STREAK_MS: u64 = 24 * WINDOW_MS;
/// The number of refusals that is significant even if the source also accepts hooks. Fewer may be stray requests.
const MANY: u64 = 10;
/// This many refusals are not a single mistake.
const SEVERAL: u64 = 3;
/// A streak of this length is *lasting*. A provider retries for longer, so a few refusals within a shorter time may
/// be strays.
const LASTING_MS: u64 = 10 * 60_000;
/// If a source also accepts hooks, an incident ends once no refusal has occurred for three times the longest pause
/// between its refusals. That quiet time is at least this long.
const QUIET_MS_MIN: u64 = 60_000;
/// If a source has refused every hook for this long, its fault is not intermittent, so the next accepted hook shows a
/// repair.
const UNBROKEN_MS: u64 = 30_000;
const PATHS_MAX: usize = 128;

/// The requests of one source.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The start and the counts of each slot of the window that had a request, oldest first.
    slots: VecDeque<(u64, Counts)>,
    /// The refusals since the last hook that was accepted, or released from quarantine.
    streak: Counts,
    /// When the streak began.
    streak_ms: u64,
    updated_ms: u64,
    /// How long a problem must last to be notified.
    notice_ms: u64,
    /// The current incident of each cause, indexed by `Cause`.
    incidents: [Incident; Cause::ALL.len()],
}

/// The refusals of one cause since its last repair.
#[derive(Clone, Copy, Debug, Default)]
struct Incident {
    refused: u64,
    plausible: u64,
    last_ms: u64,
    longest_pause_ms: u64,
    reported: Option<Reported>,
    /// Whether only a test hook has been accepted since the refusals. That does not show that the provider's hooks
    /// pass verification, so the incident stays open.
    awaits_provider: bool,
    /// Whether a provider's hook was accepted after `SEVERAL` plausible refusals.
    others_verify: bool,
}

/// When the incident became a finding, or when its `is_ongoing` last changed.
#[derive(Clone, Copy, Debug)]
struct Reported {
    since_ms: u64,
    is_ongoing: bool,
}

impl Incident {
    fn add(&mut self, now_ms: u64, refused: u64, plausible: u64) {
        let pause_ms = now_ms.saturating_sub(self.last_ms);
        if pause_ms >= WINDOW_MS {
            *self = Incident::default();
        }
        // Once the incident has several plausible refusals, strays no longer update `last_ms`. Otherwise a scanner
        // would keep the incident open after the provider's hooks pass again.
        if plausible > 0 || refused > 0 && self.plausible < SEVERAL {
            if self.refused > 0 {
                self.longest_pause_ms = self.longest_pause_ms.max(pause_ms);
            }
            self.last_ms = now_ms;
        }
        self.refused += refused;
        self.plausible += plausible;
    }

    /// Ends the incident after a repair. If it has been a finding for less than `notice_ms`, it is kept for now, so
    /// that it lasts long enough for a notification to be sent.
    fn end(&mut self, now_ms: u64, notice_ms: u64) {
        if now_ms >= self.reported.map_or(now_ms, |own| own.since_ms) + notice_ms {
            *self = Incident::default();
        } else {
            self.last_ms = now_ms;
            self.awaits_provider = false;
        }
    }

    /// Whether the incident is still open, although there may have been no refusal for a while.
    fn is_recent(&self, now_ms: u64, notice_ms: u64) -> bool {
        let quiet_ms = QUIET_MS_MIN.max(3 * self.longest_pause_ms).max(notice_ms);
        // An incident that has only strays stays open during a pause. Otherwise its warning would end after each scan,
        // and the next scan would cause another notification.
        self.plausible == 0 || self.awaits_provider || now_ms < self.last_ms + quiet_ms
    }
}

/// Refusals of one cause that need an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of fault that the refusals have in common.
    pub cause: Cause,
    /// The most frequent refusal of this cause.
    pub reason: Refusal,
    /// The number of requests that were refused for this cause.
    pub refused: u64,
    /// All requests in the window; `None` if `refused` counts from before the window.
    pub requests: Option<u64>,
    /// Whether the source still refuses its provider's hooks.
    pub is_ongoing: bool,
    /// Whether a provider's hook was accepted after the first few refusals.
    pub others_verify: bool,
}

impl History {
    /// Adds the requests in `delta`, and ends the incidents that an accepted hook shows to be repaired. `notice_ms`
    /// is how long a problem must last before it is notified.
    pub(super) fn record(&mut self, now_ms: u64, delta: &Delta, notice_ms: u64) {
        self.expire(now_ms);
        self.notice_ms = notice_ms;
        for &cause in Cause::ALL {
            let was_unbroken = self.has_refused_throughout(cause);
            let incident = &mut self.incidents[cause as usize];
            incident.others_verify |=
                incident.plausible >= SEVERAL && delta.all.accepted > delta.all.tests;
            incident.add(now_ms, delta.all.refused(cause), delta.all.plausible(cause));
            if delta.all.accepted > 0 && (was_unbroken || incident.awaits_provider) {
                match cause {
                    Cause::RateLimited => {}
                    Cause::Verification if delta.all.tests == delta.all.accepted => {
                        incident.awaits_provider = true;
                    }
                    _ => incident.end(now_ms, notice_ms),
                }
            }
        }
        let ends_streak = delta.all.accepted > 0 || delta.has_release;
        if self.streak == Counts::default() || ends_streak {
            self.streak_ms = now_ms;
        }
        let start_ms = now_ms - now_ms % SLOT_MS;
        match self.slots.back_mut() {
            Some((last_ms, counts)) if *last_ms == start_ms => counts.add(&delta.all),
            _ => self.slots.push_back((start_ms, delta.all)),
        }
        if ends_streak {
            self.streak = Counts::default();
        }
        self.streak.add(&delta.trailing);
        self.updated_ms = now_ms;
        if delta.all.refusals().next().is_some() {
            self.note_findings(now_ms);
        }
    }

    fn note_findings(&mut self, since_ms: u64) {
        for Finding {
            cause, is_ongoing, ..
        } in self.findings(since_ms)
        {
            let reported = &mut self.incidents[cause as usize].reported;
            reported.take_if(|own| own.is_ongoing != is_ongoing);
            reported.get_or_insert(Reported {
                since_ms,
                is_ongoing,
            });
        }
    }

    /// Whether the refusals have not alternated with accepted hooks, so that an accepted one shows a repair.
    fn has_refused_throughout(&self, cause: Cause) -> bool {
        let refused = self.streak.refused(cause);
        refused >= SEVERAL && 2 * refused > self.window().refused(cause)
            || refused >= MANY && self.updated_ms >= self.streak_ms + UNBROKEN_MS
    }

    /// Ends the incident of `cause`, so that its refusals so far no longer lead to a warning.
    pub(super) fn note_repair(&mut self, cause: Cause) {
        self.incidents[cause as usize] = Incident::default();
    }

    /// Returns each cause for which the source counts as failing only because it has accepted nothing in the window and
    /// has refused many strays, together with the period of the streak. The strays may still be the provider's hooks,
    /// and unlike marked requests they record no *gap*, a period in which events may have been missed. The caller must
    /// therefore record that period as one.
    pub(super) fn failing_strays(
        &self,
        window: &Counts,
    ) -> impl Iterator<Item = (Cause, Range<u64>)> {
        let streak = &self.streak;
        let is_idle = window.accepted == 0;
        let refused = Cause::ALL
            .iter()
            .map(|&cause| (cause, streak.refused(cause), streak.marked(cause)));
        refused
            .chain([(
                Cause::Verification,
                streak.quarantined,
                streak.quarantined_plausible,
            )])
            .filter(move |&(cause, all, marked)| {
                cause != Cause::Unavailable
                    && is_idle
                    && all >= MANY
                    && !is_failing(0, marked, is_idle, self.is_lasting())
            })
            .map(|(cause, ..)| (cause, self.streak_ms..self.updated_ms))
    }

    /// Drops old counts. Returns whether any remain.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        self.slots
            .retain(|(start_ms, _)| now_ms < start_ms + WINDOW_MS);
        if now_ms >= self.updated_ms + STREAK_MS {
            self.streak = Counts::default();
        }
        !self.slots.is_empty() || self.streak != Counts::default()
    }

    /// Whether a hook was accepted in this slot or the previous one: the last five to ten minutes. A test hook does
    /// not count, because `ankusa send` bypasses the load balancer.
    pub(super) fn is_active(&self, now_ms: u64) -> bool {
        self.slots.iter().any(|(start_ms, counts)| {
            counts.accepted > counts.tests && now_ms < start_ms + 2 * SLOT_MS
        })
    }

    pub(super) fn window(&self) -> Counts {
        let mut sum = Counts::default();
        self.slots.iter().for_each(|(_, counts)| sum.add(counts));
        sum
    }

    fn is_lasting(&self) -> bool {
        self.updated_ms >= self.streak_ms + LASTING_MS
    }

    /// The number of requests that were quarantined since the last accepted hook, or `None` if they may be strays.
    pub(super) fn quarantining(&self, window: &Counts) -> Option<u64> {
        let (count, plausible) = (self.streak.quarantined, self.streak.quarantined_plausible);
        is_failing(count, plausible, window.accepted == 0, self.is_lasting()).then_some(count)
    }

    pub(super) fn findings(&self, now_ms: u64) -> Vec<Finding> {
        let window = self.window();
        let is_lasting = self.is_lasting();
        let of_cause = |cause: &Cause| {
            let incident = self.incidents[*cause as usize];
            let is_last = *cause != Cause::Unavailable
                && (self.streak.plausible(*cause) > 0 || self.streak.refused(*cause) >= MANY);
            // A rate limit that has refused one burst will also refuse the next, so its incident stays open during a
            // pause.
            let recurs = *cause == Cause::RateLimited;
            let open = Some(incident)
                .filter(|own| is_last || recurs || own.is_recent(now_ms, self.notice_ms));
            judge(
                *cause,
                &window,
                &self.streak,
                open.unwrap_or_default(),
                is_lasting,
            )
        };
        Cause::ALL.iter().filter_map(of_cause).collect()
    }
}

/// Whether the requests since the last accepted hook show that the provider's hooks fail. `in_streak` is their number,
/// and `plausible` of them may be the provider's. `is_idle` means that no hook was accepted in the window.
fn is_failing(in_streak: u64, plausible: u64, is_idle: bool, is_lasting: bool) -> bool {
    plausible >= MANY || is_idle && (plausible >= SEVERAL && is_lasting || in_streak >= MANY)
}

fn judge(
    cause: Cause,
    window: &Counts,
    streak: &Counts,
    open: Incident,
    is_lasting: bool,
) -> Option<Finding> {
    let (refused, in_streak) = (window.refused(cause), streak.refused(cause));
    let (plausible, is_idle) = (streak.plausible(cause), window.accepted == 0);
    // A delivery loop counts as ongoing even if hooks are accepted, because the loop itself sends them.
    let is_ongoing =
        cause == Cause::DeliveryLoop || is_failing(in_streak, plausible, is_idle, is_lasting);
    let unrepaired = refused.min(open.refused);
    let is_large_share = unrepaired >= MANY && unrepaired * 10 >= window.requests();
    let is_majority = outweighs(window.plausible(cause).min(open.plausible), window.accepted);
    // A retry of an oversized hook fails again, so even one is a lost event.
    let is_lost = cause == Cause::TooLarge && window.plausible(cause) > 0;
    let is_reported = match cause {
        // A 503 is reported here only if it affects a large share of the requests. The fault that causes it is a
        // separate problem in `status`, and most providers retry.
        Cause::Unavailable => is_large_share,
        _ => is_ongoing || is_large_share || is_majority || is_lost || is_idle && plausible > 0,
    };
    let counts = if in_streak > refused { streak } else { window };
    let of_cause = counts.refusals().filter(|(r, _)| r.cause() == cause);
    let (reason, _) = of_cause.max_by_key(|(_, count)| *count)?;
    is_reported.then(|| Finding {
        cause,
        reason,
        refused: refused.max(in_streak),
        requests: (in_streak <= refused).then(|| window.requests()),
        is_ongoing: is_ongoing && cause != Cause::Unavailable,
        others_verify: open.others_verify && !is_ongoing,
    })
}

/// The requests for paths that no source has. A path is forgotten an hour after its last request.
#[derive(Debug, Default)]
pub(super) struct UnknownPaths {
    paths: BTreeMap<String, PathRequests>,
}

/// The requests for one unknown path.
#[derive(Debug, Default)]
struct PathRequests {
    count: u64,
    last_ms: u64,
}

impl UnknownPaths {
    /// Counts `requests` for `path`. If the table is full, the path with the fewest requests is dropped, so that a
    /// scan of many paths does not displace a provider's.
    pub(super) fn record(&mut self, now_ms: u64, path: String, requests: u64) {
        let seen = self.paths.entry(path).or_default();
        seen.count += requests;
        seen.last_ms = now_ms;
        if self.paths.len() > PATHS_MAX {
            let rarest = self
                .paths
                .iter()
                .min_by_key(|(_, seen)| (seen.count, seen.last_ms));
            if let Some(path) = rarest.map(|(path, _)| path.clone()) {
                self.paths.remove(&path);
            }
        }
    }

    /// Drops old paths and those that have a source now. Returns the others, most requests first.
    pub(super) fn list(
        &mut self,
        now_ms: u64,
        has_source: impl Fn(&str) -> bool,
    ) -> Vec<(String, u64)> {
        self.paths
            .retain(|path, seen| now_ms < seen.last_ms + WINDOW_MS && !has_source(path));
        let counts = self.paths.iter();
        let mut list: Vec<_> = counts
            .map(|(path, seen)| (path.clone(), seen.count))
            .collect();
        list.sort_by_key(|(_, requests)| std::cmp::Reverse(*requests));
        list
    }
}

/// Whether the requests for an unknown path need an operator, given that the node has accepted `accepted` hooks.
pub(super) fn is_misdirected(requests: u64, accepted: u64) -> bool {
    requests >= MANY || outweighs(requests, accepted)
}

fn outweighs(refused: u64, accepted: u64) -> bool {
    refused >= SEVERAL && refused > accepted
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn good(accepted: u64) -> Delta {
        let mut delta = Delta::default();
        delta.all.accepted = accepted;
        delta
    }

    fn bad(refusal: Refusal, is_plausible: bool, count: u64) -> Delta {
        let mut all = Counts::default();
        (0..count).for_each(|_| all.refuse(refusal, is_plausible));
        Delta {
            all,
            trailing: all,
            ..Delta::default()
        }
    }

    /// `Some(is_ongoing)` if the deltas, recorded in order, give a finding.
    fn verdict(deltas: &[Delta]) -> Option<bool> {
        let mut history = History::default();
        deltas.iter().for_each(|delta| history.record(0, delta, 0));
        history.findings(0).first().map(|found| found.is_ongoing)
    }

    #[test]
    fn refusals_of_a_provider_are_reported_and_stray_requests_are_not() {
        let wrong_secret = |count| bad(Refusal::NoMatch, true, count);
        let unsigned = |count| bad(Refusal::MissingSignature, false, count);
        let too_large = |is_signed| bad(Refusal::PayloadTooLarge, is_signed, 1);
        let limited = bad(Refusal::RateLimited, true, 28);
        let unavailable = |count| bad(Refusal::Unavailable, true, count);
        for (deltas, expected) in [
            (vec![wrong_secret(500)], Some(true)),
            (vec![wrong_secret(1)], Some(false)),
            (vec![wrong_secret(3)], Some(false)),
            (vec![good(1_000_000), wrong_secret(10)], Some(true)),
            (vec![wrong_secret(500), good(1)], None),
            (vec![wrong_secret(500), good(1), unsigned(1)], None),
            (
                vec![wrong_secret(20), good(1), wrong_secret(20), good(1)],
                Some(false),
            ),
            (vec![good(20), wrong_secret(5), unsigned(4)], None),
            (vec![good(1), wrong_secret(9)], Some(false)),
            (vec![unsigned(5)], None),
            (vec![unsigned(500)], Some(true)),
            (vec![good(1), unsigned(500)], Some(false)),
            (vec![good(10_000), unsigned(500)], None),
            (vec![good(2), limited], Some(true)),
            (vec![too_large(true), good(1_000_000)], Some(false)),
            (vec![too_large(false), good(20)], None),
            (vec![unavailable(3)], None),
            (vec![unavailable(500)], Some(false)),
        ] {
            assert_eq!(verdict(&deltas), expected, "{deltas:?}");
        }
    }

    #[test]
    fn a_test_hook_does_not_make_a_source_active() {
        let mut test = good(1);
        test.all.tests = 1;
        let mut history = History::default();
        history.record(0, &test, 0);
        assert!(!history.is_active(0));
        history.record(0, &good(1), 0);
        assert!(history.is_active(0));
    }

    #[test]
    fn ten_refusals_at_an_idle_source_make_a_gap_if_none_has_made_its_own() {
        for refusal in [Refusal::MissingSignature, Refusal::AddressNotAllowed] {
            for (is_marked, count, gaps) in [(false, 9, 0), (false, 10, 1), (true, 10, 0)] {
                let mut history = History::default();
                history.record(0, &bad(refusal, is_marked, count), 0);
                let found = history.failing_strays(&history.window()).count();
                assert_eq!(found, gaps, "{refusal:?} {is_marked} {count}");
            }
        }
    }

    #[test]
    fn a_source_with_rare_hooks_is_reported_until_it_accepts_one() {
        let mut history = History::default();
        for hours in [0, 5, 10] {
            history.record(hours * WINDOW_MS, &bad(Refusal::NoMatch, true, 1), 0);
        }
        assert!(history.expire(30 * WINDOW_MS));
        let found = history.findings(30 * WINDOW_MS)[0];
        assert_eq!(
            (found.refused, found.requests, found.is_ongoing),
            (3, None, true)
        );
        history.record(31 * WINDOW_MS, &good(1), 0);
        assert_eq!(history.findings(31 * WINDOW_MS), []);
    }

    #[test]
    fn refusals_beside_accepted_hooks_are_reported_while_they_recur() {
        for pause_ms in [2000, 5 * MINUTE_MS] {
            let mut history = History::default();
            for round in 0..10 {
                history.record(round * pause_ms, &bad(Refusal::NoMatch, true, 1), 0);
                history.record(round * pause_ms, &good(1), 0);
            }
            assert_eq!(history.findings(11 * pause_ms).len(), 1);
            assert_eq!(history.findings(12 * pause_ms + MINUTE_MS), []);
        }
    }

    #[test]
    fn an_accepted_hook_ends_only_an_incident_that_it_shows_repaired_and_that_was_notified() {
        let mut test = good(1);
        test.all.tests = 1;
        for (refusal, accepted, at_ms, reported_minutes) in [
            (Refusal::NoMatch, vec![good(1)], 40_000, 0),
            (Refusal::NoMatch, vec![good(1)], 20_000, 1),
            (Refusal::NoMatch, vec![test, test], 40_000, 50),
            (Refusal::NoMatch, vec![test, good(1)], 40_000, 0),
            (Refusal::RateLimited, vec![good(1)], 40_000, 50),
        ] {
            let mut history = History::default();
            history.record(0, &bad(refusal, true, 50), 30_000);
            for delta in &accepted {
                history.record(at_ms, delta, 30_000);
            }
            let is_reported =
                |minute: &u64| !history.findings(at_ms + minute * MINUTE_MS).is_empty();
            assert_eq!(
                (0..50).filter(is_reported).count(),
                reported_minutes,
                "{refusal:?} {accepted:?}"
            );
        }
    }

    #[test]
    fn a_warning_lasts_until_it_is_notified() {
        const NOTICE_MS: u64 = 160_000;
        let refusal = bad(Refusal::NoMatch, true, 1);
        for burst in [vec![refusal, good(1)], vec![refusal]] {
            let mut history = History::default();
            for second in 0..12 {
                burst
                    .iter()
                    .for_each(|delta| history.record(second * 1000, delta, NOTICE_MS));
            }
            history.record(12_000, &good(1), NOTICE_MS);
            assert_eq!(history.findings(NOTICE_MS).len(), 1);
            assert_eq!(history.findings(2 * NOTICE_MS), []);
        }
    }

    #[test]
    fn only_a_later_hook_suggests_a_second_sender() {
        let mut history = History::default();
        let refusals = bad(Refusal::NoMatch, true, 2);
        for expected in [false, true] {
            for delta in [good(1), refusals, refusals] {
                history.record(0, &delta, 1);
            }
            assert_eq!(history.findings(0)[0].others_verify, expected);
        }
    }

    #[test]
    fn old_refusals_expire() {
        let mut history = History::default();
        history.record(0, &bad(Refusal::NoMatch, true, 50), 0);
        history.record(MINUTE_MS, &good(1), 0);
        assert!(
            history.expire(59 * MINUTE_MS) && history.window().refused(Cause::Verification) == 50
        );
        assert!(!history.expire(60 * MINUTE_MS));
        history.record(WINDOW_MS, &bad(Refusal::NoMatch, true, 50), 0);
        assert!(!history.expire(WINDOW_MS + STREAK_MS));
    }

    #[test]
    fn a_hook_accepted_on_one_core_ends_only_the_earlier_refusals_of_the_others() {
        let accepted = Delta {
            accepted_us: Some(5),
            ..good(1)
        };
        for (refused_us, is_ongoing) in [(4, false), (6, true)] {
            let refused = Delta {
                trailing_us: Some(refused_us),
                ..bad(Refusal::NoMatch, true, 10)
            };
            for parts in [[refused, accepted], [accepted, refused]] {
                let mut sum = Delta::default();
                parts.iter().for_each(|part| sum.merge(part));
                assert_eq!(verdict(&[sum]), Some(is_ongoing));
            }
        }
    }

    #[test]
    fn a_scan_does_not_displace_a_misdirected_provider() {
        let mut paths = UnknownPaths::default();
        paths.record(0, "/webhooks/payment".into(), 2);
        (0..1000).for_each(|n| paths.record(1, format!("/webhooks/{n}"), 1));
        let list = paths.list(2, |_| false);
        assert_eq!(list.len(), PATHS_MAX);
        assert_eq!(list[0], ("/webhooks/payment".into(), 2));
        assert_eq!(paths.list(WINDOW_MS + 1, |_| false), []);
    }
}
