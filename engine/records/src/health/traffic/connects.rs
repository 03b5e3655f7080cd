//! Decides whether the connections that fail before their first request are those of senders. Pure.
//!
//! Scanners cause such failures on every public port. A sender differs in that it fails in the same way again and again,
//! while a scanner tries one thing after another, or comes once. Only the failures since the last accepted hook count.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ankusa_cores::ingest::ConnectFailures;
use ankusa_net::server::ConnectFailure;

use super::history::WINDOW_MS;

/// Connections must fail this often, over at least this time.
const FAILURES_MIN: u64 = 10;
const SPAN_MS_MIN: u64 = 30_000;
/// At this limit, the client that failed longest ago is forgotten.
const CLIENTS_MAX: usize = 1024;

/// Failures with one cause, and no other between them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Run {
    pub cause: ConnectFailure,
    pub connections: u64,
    pub first_ms: u64,
    pub last_ms: u64,
    /// The client that failed last.
    pub client: IpAddr,
}

impl Run {
    fn is_lasting(&self) -> bool {
        self.cause != ConnectFailure::Other
            && self.connections >= FAILURES_MIN
            && self.last_ms >= self.first_ms + SPAN_MS_MIN
    }

    fn join(&mut self, other: &Run) {
        self.connections += other.connections;
        self.first_ms = self.first_ms.min(other.first_ms);
        if other.last_ms >= self.last_ms {
            (self.last_ms, self.client) = (other.last_ms, other.client);
        }
    }

    /// Whether the failures of different clients add up, because a provider can send from many addresses. They do not for
    /// the causes that are typical of scanners, which also come from many addresses.
    fn adds_up(&self) -> bool {
        use ConnectFailure::{
            CertificateRejected, MissingProxyHeader, PlainRequest, UnexpectedProxyHeader,
        };
        matches!(
            self.cause,
            CertificateRejected | PlainRequest | MissingProxyHeader | UnexpectedProxyHeader
        )
    }
}

/// The last run of each client.
#[derive(Debug, Default)]
pub(super) struct FailedConnects(BTreeMap<IpAddr, Run>);

impl FailedConnects {
    pub(super) fn record(&mut self, now_ms: u64, failures: &ConnectFailures) {
        self.0.retain(|_, run| now_ms < run.last_ms + WINDOW_MS);
        for (&client, &(cause, connections)) in failures {
            let new = Run {
                cause,
                connections,
                first_ms: now_ms,
                last_ms: now_ms,
                client,
            };
            match self.0.get_mut(&client) {
                Some(run) if run.cause == cause => run.join(&new),
                // Behind a proxy, a scanner has the address of the senders, and must not end their problem.
                Some(run) if run.is_lasting() => {}
                _ => drop(self.0.insert(client, new)),
            }
        }
        while self.0.len() > CLIENTS_MAX {
            let oldest = self.0.values().min_by_key(|run| run.last_ms);
            let oldest = oldest.expect("the map is not empty").client;
            self.0.remove(&oldest);
        }
    }

    pub(super) fn note_hook(&mut self) {
        self.0.clear();
    }

    /// One run for each cause that keeps senders out, the most frequent first.
    pub(super) fn lasting(&self) -> Vec<Run> {
        let mut sums = Vec::<Run>::new();
        let runs = self.0.values();
        for run in runs.filter(|run| run.adds_up() || run.is_lasting()) {
            match sums.iter_mut().find(|sum| sum.cause == run.cause) {
                Some(sum) => sum.join(run),
                None => sums.push(*run),
            }
        }
        sums.retain(Run::is_lasting);
        sums.sort_by_key(|sum| std::cmp::Reverse(sum.connections));
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConnectFailure::{CertificateRejected, Other, TlsOnPlainPort};

    /// Records 40 failures. `failure` gives the client and the cause of each.
    fn after(every_ms: u64, failure: impl Fn(u8) -> (u8, ConnectFailure)) -> FailedConnects {
        let mut failed = FailedConnects::default();
        for n in 0..40 {
            let (client, cause) = failure(n);
            let failures = [(IpAddr::from([192, 0, 2, client]), (cause, 1))];
            failed.record(u64::from(n) * every_ms, &failures.into());
        }
        failed
    }

    #[test]
    fn only_a_lasting_failure_with_one_cause_is_that_of_a_sender() {
        let varied = [CertificateRejected, TlsOnPlainPort, Other];
        for (name, failed, is_sender) in [
            ("one sender", after(1_000, |_| (1, TlsOnPlainPort)), true),
            ("a pool", after(60_000, |n| (n, CertificateRejected)), true),
            (
                "a scanner after it",
                after(1_000, |n| (1, if n < 35 { TlsOnPlainPort } else { Other })),
                true,
            ),
            ("a burst", after(100, |_| (1, CertificateRejected)), false),
            (
                "a rare visitor",
                after(600_000, |n| (n, CertificateRejected)),
                false,
            ),
            (
                "many scanners",
                after(1_000, |n| (n, TlsOnPlainPort)),
                false,
            ),
            (
                "a thorough scanner",
                after(2_000, |n| (1, varied[usize::from(n / 5) % 3])),
                false,
            ),
            ("noise", after(1_000, |_| (1, Other)), false),
        ] {
            assert_eq!(failed.lasting().len(), usize::from(is_sender), "{name}");
        }
    }

    #[test]
    fn a_hook_or_a_quiet_hour_ends_it() {
        let [mut accepted, mut quiet] =
            [(); 2].map(|()| after(1_000, |_| (1, CertificateRejected)));
        accepted.note_hook();
        quiet.record(39_000 + WINDOW_MS, &ConnectFailures::new());
        assert_eq!([accepted.lasting(), quiet.lasting()], [[], []]);
    }
}
