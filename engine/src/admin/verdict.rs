//! Decides from a report's counts and findings whether every hook has arrived. Pure.

use super::api::{Report, Resend, Verdict};
use crate::records::uptime::Cause;

/// `status` takes fewer unverified requests for stray ones.
const MANY_REFUSALS: u64 = 10;

/// A name, a number of hooks, and the best verdict that they allow.
type Count = (&'static str, u64, Verdict);

/// What a report covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// A node without a fleet, or every node of a fleet.
    Whole,
    /// One node of a fleet, which does not know what became of the hooks that it handed over.
    OneNode,
    /// A fleet of which a node has not answered.
    Partial,
}

fn above_0(counts: impl IntoIterator<Item = Count>) -> Vec<Count> {
    counts
        .into_iter()
        .filter(|(_, count, _)| *count > 0)
        .collect()
}

fn worst(counts: &[Count]) -> Verdict {
    let verdicts = counts.iter().map(|(.., verdict)| *verdict);
    verdicts.max().unwrap_or(Verdict::Delivered)
}

/// The counts above 0, such as `3 waiting, 1 dead`.
fn listed(counts: &[Count]) -> String {
    Vec::from_iter(
        counts
            .iter()
            .map(|(name, count, _)| format!("{count} {name}")),
    )
    .join(", ")
}

impl Report {
    /// Sets `verdict`, `strict_verdict` and `summary`.
    pub(crate) fn judge(&mut self, coverage: Coverage) {
        let requests = &self.requests;
        let undelivered = self.undelivered(coverage);
        let missing = [undelivered.clone(), self.quarantined()].concat();
        let older = above_0([
            ("waiting", self.older.waiting, Verdict::Pending),
            ("dead", self.older.dead, Verdict::Failed),
        ]);
        let (uncounted, doubt) = self.uncounted(coverage);
        let (missed, warning) = self.not_received();
        // Anyone can send a request that is refused, so refusals count only if nothing else has arrived.
        let refuses_all = self.is_idle()
            && (requests.refused > requests.refused_unsigned || requests.refused >= MANY_REFUSALS);
        let mut sentences = Vec::new();
        if !missing.is_empty() {
            sentences.push(format!("Not delivered: {}.", listed(&missing)));
        }
        sentences.extend(doubt.map(String::from));
        if refuses_all {
            sentences.push("No hook was accepted.".into());
        }
        if sentences.is_empty() {
            sentences.push(self.all_clear().into());
        }
        if !older.is_empty() {
            sentences.push(format!(
                "Not delivered from before this period: {}.",
                listed(&older)
            ));
        }
        match (requests.refused, requests.refused_verified) {
            (0, _) => {}
            (all, 0) => sentences.push(format!("Refused requests: {all}.")),
            (all, own) => sentences.push(format!(
                "Refused requests: {all}, of which {own} had passed verification."
            )),
        }
        sentences.extend(warning.map(String::from));
        self.summary = sentences.join(" ");
        self.verdict = match refuses_all {
            true => Verdict::Failed,
            false => worst(&missing).max(uncounted),
        };
        self.strict_verdict = [worst(&undelivered), worst(&older), uncounted, missed]
            .into_iter()
            .max();
    }

    /// Whether `report --check --strict` exits with 0.
    #[cfg(test)]
    pub(crate) fn passes_strict(&self) -> bool {
        self.strict_verdict == Some(Verdict::Delivered)
    }

    fn is_idle(&self) -> bool {
        let requests = &self.requests;
        [requests.accepted, requests.duplicates, requests.quarantined] == [0; 3]
    }

    /// The verdict on the events that a provider has sent and no node has accepted.
    fn not_received(&self) -> (Verdict, Option<&'static str>) {
        let requests = &self.requests;
        let resend = self.missed.iter().map(|missed| missed.resend).max();
        let fails_verification = self.findings.iter().any(|found| found.fails_strict);
        // A crash loses the latest counts of refusals. The sender of a refused request is unknown if an earlier
        // release counted it, or if the provider's key was unavailable.
        let is_unrecorded = !self.inexact.is_empty()
            || self.down_kept_since > self.since
            || self
                .down
                .iter()
                .any(|period| period.cause != Cause::Restart)
            || requests.refused
                > requests
                    .refused_unsigned
                    .saturating_add(requests.refused_unverified);
        let has_dropped = self.unverified.dropped_of_verified_clients > 0;
        if fails_verification || has_dropped || resend >= Some(Resend::Unknown) {
            (Verdict::Failed, Some("Events may have been missed."))
        } else if resend.is_some() {
            (
                Verdict::Pending,
                Some("There was an outage, but its events should arrive without a manual resend."),
            )
        } else if is_unrecorded {
            (
                Verdict::Pending,
                Some("It is not known whether events were missed."),
            )
        } else {
            (Verdict::Delivered, None)
        }
    }

    /// A quarantined request that an operator has deleted was never accepted, and is left out.
    fn quarantined(&self) -> Vec<Count> {
        above_0([
            (
                "in quarantine",
                self.requests.in_quarantine,
                Verdict::Pending,
            ),
            ("expired", self.requests.expired, Verdict::Failed),
        ])
    }

    fn undelivered(&self, coverage: Coverage) -> Vec<Count> {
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
        above_0([
            ("UNACCOUNTED FOR", difference, Verdict::Failed),
            ("waiting", deliveries.waiting, Verdict::Pending),
            ("dead", deliveries.dead, Verdict::Failed),
            ("discarded", deliveries.discarded, Verdict::Failed),
            ("damaged", deliveries.damaged, Verdict::Failed),
            ("purged", deliveries.purged, Verdict::Failed),
            ("erased", deliveries.erased, Verdict::Failed),
            ("handed over", handed_over, Verdict::Pending),
        ])
    }

    /// The verdict on the hooks that the counts may lack.
    fn uncounted(&self, coverage: Coverage) -> (Verdict, Option<&'static str>) {
        if ankusa_wal::mutations::is("verdict_trusts_counts") {
            return (Verdict::Delivered, None);
        }
        let has_gap = |cause| self.inexact.iter().any(|period| period.cause == cause);
        let has_finding = |verdict| self.findings.iter().any(|found| found.verdict == verdict);
        if has_finding(Verdict::Failed) || has_gap("host_loss") || has_gap("data_loss") {
            (
                Verdict::Failed,
                Some("Acknowledged hooks may be lost or stranded."),
            )
        } else if has_finding(Verdict::Pending)
            || has_gap("not_counted")
            || coverage == Coverage::Partial
            || self.kept_since > self.since
        {
            (
                Verdict::Pending,
                Some("Hooks may be waiting, because the counts are incomplete."),
            )
        } else {
            (Verdict::Delivered, None)
        }
    }

    fn all_clear(&self) -> &'static str {
        let Report {
            requests,
            deliveries,
            ..
        } = self;
        if deliveries.filtered > 0 || deliveries.superseded > 0 {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strict_verdict_covers_missed_events_and_ignores_strangers() -> serde_json::Result<()> {
        use Verdict::{Delivered, Failed, Pending};
        for (members, plain, strict) in [
            (r#""older":{"waiting":1}"#, Delivered, Pending),
            (r#""older":{"dead":1}"#, Delivered, Failed),
            (r#""deliveries":{"dead":1}"#, Failed, Failed),
            (r#""missed":[{"resend":"provider"}]"#, Delivered, Pending),
            (r#""missed":[{"resend":"unknown"}]"#, Delivered, Failed),
            (r#""down":[{"cause":"restart"}]"#, Delivered, Delivered),
            (r#""down":[{"cause":"stop"}]"#, Delivered, Pending),
            (r#""down_kept_since":1"#, Delivered, Pending),
            (r#""inexact":[{"cause":"crash"}]"#, Delivered, Pending),
            (r#""unverified":{"dropped":99}"#, Delivered, Delivered),
            (r#""requests":{"expired":1}"#, Failed, Delivered),
            // The counts of release 0.6.0.
            (
                r#""requests":{"accepted":1,"refused":1}"#,
                Delivered,
                Pending,
            ),
            (
                r#""requests":{"refused":10,"refused_unsigned":10}"#,
                Failed,
                Delivered,
            ),
            (
                r#""requests":{"refused":10,"refused_unverified":10}"#,
                Failed,
                Delivered,
            ),
        ] {
            let mut report: Report = serde_json::from_str(&format!("{{{members}}}"))?;
            report.judge(Coverage::Whole);
            assert_eq!(
                (report.verdict, report.strict_verdict),
                (plain, Some(strict)),
                "{members}"
            );
            assert_eq!(report.passes_strict(), strict == Delivered);
        }
        Ok(())
    }

    #[test]
    fn the_worst_count_or_finding_decides() -> serde_json::Result<()> {
        use Coverage::{OneNode, Partial, Whole};
        use Verdict::{Delivered, Failed, Pending};
        for (json, coverage, expected) in [
            ("{}", Whole, Delivered),
            ("{}", Partial, Pending),
            (r#"{"kept_since":1}"#, Whole, Pending),
            (
                r#"{"requests":{"accepted":1,"refused":9}}"#,
                Whole,
                Delivered,
            ),
            (r#"{"requests":{"refused":9}}"#, Whole, Failed),
            (r#"{"requests":{"purged":1}}"#, Whole, Delivered),
            (r#"{"deliveries":{"purged":1}}"#, Whole, Failed),
            (r#"{"deliveries":{"waiting":1}}"#, Whole, Pending),
            (r#"{"deliveries":{"waiting":1,"dead":1}}"#, Partial, Failed),
            (r#"{"deliveries":{"handed_over":1}}"#, Whole, Delivered),
            (r#"{"deliveries":{"handed_over":1}}"#, OneNode, Pending),
            (r#"{"inexact":[{"cause":"crash"}]}"#, Whole, Delivered),
            (r#"{"inexact":[{"cause":"host_loss"}]}"#, Whole, Failed),
            (
                r#"{"findings":[{"verdict":"delivered"}]}"#,
                Whole,
                Delivered,
            ),
            (r#"{"findings":[{"verdict":"failed"}]}"#, Whole, Failed),
        ] {
            let mut report: Report = serde_json::from_str(json)?;
            report.judge(coverage);
            assert_eq!(report.verdict, expected, "{json}: {}", report.summary);
        }
        Ok(())
    }
}
