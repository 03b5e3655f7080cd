//! Decides whether every event of a [`Report`] has arrived. Pure.
//!
//! Each count, loss and gap of a report limits the verdict: a waiting delivery allows at best `Pending`, and a dead
//! letter only `Failed`. The report's verdict is the worst of these limits. A *gap* is a period in which an event may
//! not have been stored; [`missed`] turns the gaps of a source into such a limit and a next step.
//!
//! There are three verdicts. The *plain* one covers the hooks that were accepted in the period. The *strict* one also
//! covers older hooks and the events that may have been missed, but ignores *stray* requests, which have no signature
//! or other sign of coming from the source's provider. The *expected* one is what the strict one becomes if the running
//! deliveries succeed.

pub mod advice;
pub mod missed;
pub mod silence;
#[cfg(test)]
mod tests;
pub mod warnings;

use std::ops::Range;

use ankusa_health::counts::Cause as Inexact;
use ankusa_jobs::scan::unfinished::Unfinished;
use ankusa_runtime::gaps::Cause;

use crate::Verdict::{self, Delivered, Failed, Pending};
use crate::{MissedEvents, Report};

/// If no hook was accepted, this many refusals fail the plain verdict even if none of the requests had a signature.
/// `status` uses the same number to tell a provider from stray requests.
const MANY_REFUSALS: u64 = 10;

/// What a report covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// A node without a fleet, or every node of a fleet.
    Whole,
    /// One node of a fleet, which does not know what became of the hooks that it handed over.
    OneNode,
    /// A fleet of which a node has not answered.
    Partial,
}

/// A reason why a report cannot confirm that everything has arrived, with the best verdicts that it allows.
struct Reason {
    text: String,
    plain: Verdict,
    strict: Verdict,
}

impl Reason {
    fn of_both(verdict: Verdict, text: &str) -> Reason {
        Reason {
            text: text.into(),
            plain: verdict,
            strict: verdict,
        }
    }

    fn of_strict(verdict: Verdict, text: &str) -> Reason {
        Reason {
            plain: Delivered,
            ..Reason::of_both(verdict, text)
        }
    }
}

/// A name, a number of hooks, and the best verdict that they allow.
type Count = (&'static str, u64, Verdict);

fn worst(verdicts: impl IntoIterator<Item = Verdict>) -> Verdict {
    verdicts.into_iter().max().unwrap_or(Delivered)
}

/// The verdict on the counts above 0, and a sentence such as `Not delivered: 3 waiting, 1 dead.`
fn list(title: &str, counts: &[Count]) -> Option<(Verdict, String)> {
    let counts = counts.iter().filter(|(_, count, _)| *count > 0);
    let verdict = counts.clone().map(|(.., verdict)| *verdict).max()?;
    let parts = Vec::from_iter(counts.map(|(name, count, _)| format!("{count} {name}")));
    Some((verdict, format!("{title}: {}.", parts.join(", "))))
}

impl Report {
    /// Sets the verdicts and their texts, and adds the silences of all nodes to `missed`.
    pub fn judge(&mut self, coverage: Coverage) {
        if coverage == Coverage::Whole {
            let silences = silence::of_all_nodes(&self.watched, &self.period_of_gaps());
            missed::merge(&mut self.missed, silences.open);
            missed::merge(&mut self.settled, silences.settled);
        }
        let reasons = [
            self.uncounted(coverage),
            self.nothing_accepted(),
            self.not_received(coverage),
        ];
        let reasons = Vec::from_iter(reasons.into_iter().flatten());
        let of_period = Unfinished {
            running: 0,
            delayed: self.deliveries.waiting,
            dead: self.deliveries.dead,
            in_quarantine: self.requests.in_quarantine,
        };
        let unfinished = self.unfinished_for_strict(of_period);
        let expired = self
            .requests
            .expired
            .saturating_sub(self.requests.expired_stray);
        let plain = self.undelivered(coverage, of_period, self.requests.expired);
        let strict = self.undelivered(coverage, unfinished, expired);
        let expected = self.undelivered(
            coverage,
            Unfinished {
                running: 0,
                ..unfinished
            },
            expired,
        );

        let verdict = |counts: &Option<(Verdict, String)>, of_reason: fn(&Reason) -> Verdict| {
            worst(
                reasons
                    .iter()
                    .map(of_reason)
                    .chain(counts.as_ref().map(|own| own.0)),
            )
        };
        let expected_verdict = verdict(&expected, |reason| reason.strict);
        self.verdict = verdict(&plain, |reason| reason.plain);
        self.strict_verdict = Some(verdict(&strict, |reason| reason.strict));
        self.expected_verdict = Some(expected_verdict);
        assert!(self.expected_verdict <= self.strict_verdict);

        let mut texts = expected
            .into_iter()
            .chain(reasons.iter().map(|own| (own.strict, own.text.clone())));
        self.headline = match texts.find(|(verdict, _)| *verdict == expected_verdict) {
            Some((_, text)) => text,
            None if unfinished.running > 0 => {
                "Every accepted hook was delivered or is being delivered.".into()
            }
            None => self.all_clear().into(),
        };
        let shown = if self.before.is_some() { strict } else { plain };
        self.summary = self.summarize(shown.map(|(_, text)| text), reasons);
    }

    /// The period in which a gap counts: that of the report, but ending at `before` if that is earlier.
    pub fn period_of_gaps(&self) -> Range<u64> {
        self.since..self.before.unwrap_or(u64::MAX).min(self.until + 1)
    }

    /// Whether there are gaps with a cause that `is_wanted` accepts, and an operator has *settled* all of them, which
    /// records that they have been dealt with. The refused or dropped requests behind those gaps then no longer fail
    /// the strict verdict.
    fn has_settled(&self, is_wanted: impl Fn(Cause) -> bool) -> bool {
        let has = |list: &[MissedEvents]| {
            list.iter()
                .flat_map(|own| &own.causes)
                .any(|cause| is_wanted(*cause))
        };
        has(&self.settled) && !has(&self.missed)
    }

    /// Whether `report --check --strict` exits with 0.
    pub fn passes_strict(&self) -> bool {
        self.strict_verdict == Some(Delivered)
    }

    /// Returns the undelivered hooks that count for the strict verdict. If the nodes have scanned their stores, the
    /// result is based on that scan, `self.unfinished`, which leaves out stray requests and the hooks that arrived
    /// after `before`. Otherwise it is `of_period` plus the hooks from before the period.
    fn unfinished_for_strict(&self, of_period: Unfinished) -> Unfinished {
        let counted = Unfinished {
            delayed: of_period.delayed.saturating_add(self.older.waiting),
            dead: of_period.dead.saturating_add(self.older.dead),
            ..of_period
        };
        match self.unfinished {
            None => counted,
            Some(found) if self.before.is_some() => found,
            // The hourly counts were read just after the scan and are more recent. The number of dead deliveries is
            // therefore taken from them, and each waiting delivery that the scan did not find delayed counts as
            // running.
            Some(found) => Unfinished {
                running: counted.delayed.saturating_sub(found.delayed),
                dead: counted.dead,
                ..found
            },
        }
    }

    /// Returns the verdict and the sentence for the hooks that were not delivered, or `None` if there are none. A
    /// quarantined request that an operator has deleted was never accepted, and is left out.
    fn undelivered(
        &self,
        coverage: Coverage,
        open: Unfinished,
        expired: u64,
    ) -> Option<(Verdict, String)> {
        let Report {
            requests,
            deliveries,
            ..
        } = self;
        let handed_over = match coverage {
            Coverage::OneNode => deliveries.handed_over.saturating_add(requests.handed_over),
            Coverage::Whole | Coverage::Partial => 0,
        };
        let difference = requests.difference.saturating_add(deliveries.difference);
        let waiting = open.running.saturating_add(open.delayed);
        let purged = deliveries
            .purged
            .saturating_sub(deliveries.purged_cancelled);
        let counts = [
            ("UNACCOUNTED FOR", difference, Failed),
            ("waiting", waiting, Pending),
            ("dead", open.dead, Failed),
            ("discarded", deliveries.discarded, Failed),
            ("damaged", deliveries.damaged, Failed),
            ("purged", purged, Failed),
            ("erased", deliveries.erased, Failed),
            ("handed over", handed_over, Pending),
            ("in quarantine", open.in_quarantine, Pending),
            ("expired", expired, Failed),
        ];
        list("Not delivered", &counts)
    }

    /// Returns a reason if hooks may be lost, or missing from the counts.
    fn uncounted(&self, coverage: Coverage) -> Option<Reason> {
        if ankusa_wal::planted!(VerdictTrustsCounts) {
            return None;
        }
        let inexact = self
            .inexact
            .iter()
            .map(|period| match period.cause.known() {
                Some(Inexact::HostLoss | Inexact::DataLoss) => Failed,
                Some(Inexact::NotCounted) => Pending,
                Some(Inexact::Crash) | None => Delivered,
            });
        let is_partial = coverage == Coverage::Partial || self.kept_since > self.since;
        let findings = self.findings.iter().map(|found| found.verdict);
        let verdict = worst(findings.chain(inexact).chain(is_partial.then_some(Pending)));
        let text = match verdict {
            Failed => "Acknowledged hooks may be lost or stranded.",
            Pending => "Hooks may be waiting, because the counts are incomplete.",
            Delivered => return None,
        };
        Some(Reason::of_both(verdict, text))
    }

    /// Returns a reason if requests were refused and nothing else has arrived. The plain verdict counts refusals
    /// only in that case, because anyone can send a request that is refused.
    fn nothing_accepted(&self) -> Option<Reason> {
        let requests = &self.requests;
        let has_refused =
            requests.refused > requests.refused_unsigned || requests.refused >= MANY_REFUSALS;
        (self.is_idle() && has_refused).then(|| Reason {
            strict: worst(
                (requests.refused > requests.refused_stray
                    && !self.has_settled(Cause::is_of_requests))
                .then_some(Failed),
            ),
            ..Reason::of_both(Failed, "No hook was accepted.")
        })
    }

    /// Whether there may be gaps that the report does not list.
    fn is_unrecorded(&self, coverage: Coverage) -> bool {
        let requests = &self.requests;
        // Release 0.6.0 counted refused requests without noting whether they had passed verification. If such requests
        // remain in the total, any of them may have been a provider's event.
        let senders = [
            requests.refused_verified,
            requests.refused_unverified,
            requests.refused_unsigned,
        ];
        let lacks_senders = requests.refused > senders.into_iter().fold(0, u64::saturating_add);
        let period = self.period_of_gaps();
        let has_silence = self.watched.iter().any(|own| {
            own.silent
                .iter()
                .any(|silence| own.is_open(silence.range(), &period))
        });
        self.down_kept_since > self.since
            || lacks_senders && !self.has_settled(|cause| cause == Cause::ProviderKey)
            || self.findings.iter().any(|found| found.holds_strict)
            || coverage != Coverage::Whole && has_silence
    }

    /// Returns a reason if a provider may have sent events that no node has stored. It limits only the strict
    /// verdict.
    fn not_received(&self, coverage: Coverage) -> Option<Reason> {
        let of_gaps = worst(self.missed.iter().map(|missed| missed.resend.verdict()));
        let is_refusing = self.findings.iter().any(|found| found.fails_strict)
            || self.unverified.dropped_of_verified_clients > 0
                && !self.has_settled(|cause| cause == Cause::Dropped);
        let may_fail_again = self.missed.iter().any(|missed| missed.may_continue());
        let (verdict, text) = match of_gaps {
            _ if is_refusing || of_gaps == Failed => (Failed, "Events may have been missed."),
            Pending if may_fail_again => (
                Pending,
                "Requests have failed. Their retries arrive only if the cause has ended.",
            ),
            Pending => (
                Pending,
                "There was an outage, but its events should arrive without a manual resend.",
            ),
            _ if self.is_unrecorded(coverage) => {
                (Pending, "It is not known whether events were missed.")
            }
            _ => return None,
        };
        Some(Reason::of_strict(verdict, text))
    }

    fn summarize(&self, undelivered: Option<String>, reasons: Vec<Reason>) -> String {
        let (of_both, of_strict): (Vec<_>, Vec<_>) =
            reasons.into_iter().partition(|own| own.plain > Delivered);
        let mut sentences = Vec::from_iter(undelivered);
        sentences.extend(of_both.into_iter().map(|reason| reason.text));
        if sentences.is_empty() {
            sentences.push(self.all_clear().into());
        }
        let quarantined = self.unfinished.map_or(0, |own| own.in_quarantine);
        let older = [
            ("waiting", self.older.waiting, Pending),
            ("dead", self.older.dead, Failed),
            (
                "in quarantine",
                quarantined.saturating_sub(self.requests.in_quarantine),
                Pending,
            ),
        ];
        sentences
            .extend(list("Not delivered from before this period", &older).map(|(_, text)| text));
        match (self.requests.refused, self.requests.refused_verified) {
            (0, _) => {}
            (all, 0) => sentences.push(format!("Refused requests: {all}.")),
            (all, own) => sentences.push(format!(
                "Refused requests: {all}, of which {own} had passed verification."
            )),
        }
        if let kept @ 1.. = self.requests.refused_kept {
            sentences.push(format!("Refused requests whose hook was kept: {kept}."));
        }
        sentences.extend(of_strict.into_iter().map(|reason| reason.text));
        sentences.join(" ")
    }

    fn is_idle(&self) -> bool {
        let requests = &self.requests;
        [requests.accepted, requests.duplicates, requests.quarantined] == [0; 3]
    }

    fn all_clear(&self) -> &'static str {
        let Report {
            requests,
            deliveries,
            ..
        } = self;
        if deliveries.waiting > 0 || deliveries.dead > 0 {
            "Only hooks that arrived during this check are not delivered yet."
        } else if deliveries.purged_cancelled > 0 {
            "Apart from cancelled hooks and mismatches that were purged, no accepted hook is missing."
        } else if deliveries.filtered > 0 || deliveries.superseded > 0 {
            "Every accepted hook was delivered, filtered or superseded."
        } else if deliveries.accepted > 0 || deliveries.delivered > 0 {
            "Every accepted hook was delivered."
        } else if self.is_idle() && requests.refused == 0 {
            "No requests were counted."
        } else {
            "There was nothing to deliver."
        }
    }
}
