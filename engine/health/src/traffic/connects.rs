//! Decides whether the connections that fail before their first request are those of senders.
//!
//! Scanners cause such failures on every public port. A sender differs in that it fails in the same way again and again,
//! while a scanner tries one thing after another, or comes once. Only the failures since the last accepted hook count.
//!
//! A *run* is the failures of one client with one cause. It is *lasting* once it has ten failures over at least 30
//! seconds, and is then reported. This file does no I/O, and runs on core 0.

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
/// The limit on the clients that are reported singly for one cause. The later ones are reported together.
const NAMED_MAX: usize = 8;

/// Failures with one cause.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Run {
    /// How the connections failed.
    pub cause: ConnectFailure,
    /// The number of failed connections.
    pub connections: u64,
    /// When the first failure was collected, by the steady clock.
    pub first_ms: u64,
    /// When the last failure was collected, by the steady clock.
    pub last_ms: u64,
    /// The client that failed last.
    pub client: IpAddr,
    /// Whether this run is the sum of the clients that are not reported singly.
    pub is_of_others: bool,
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

    /// Whether runs with this cause are added up over clients even if none of them is lasting by itself. That finds a
    /// provider that sends from many addresses. The other causes are typical of scanners, whose failures would add up
    /// in the same way.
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

/// The failures from one client address. Behind a TCP load balancer, all senders, monitors and scanners share one
/// address.
#[derive(Debug, Default)]
struct Client {
    /// The lasting runs, at most one for each cause. Failures with other causes do not end them.
    lasting: Vec<Run>,
    /// The run that is not lasting yet. A failure with a cause that has no run replaces it.
    latest: Option<Run>,
}

impl Client {
    fn runs(&self) -> impl Iterator<Item = &Run> {
        self.lasting.iter().chain(&self.latest)
    }

    fn last_ms(&self) -> Option<u64> {
        self.runs().map(|run| run.last_ms).max()
    }

    fn add(&mut self, new: Run) {
        let mut runs = self.lasting.iter_mut().chain(&mut self.latest);
        match runs.find(|run| run.cause == new.cause) {
            Some(run) => run.join(&new),
            None => self.latest = Some(new),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct FailedConnects(BTreeMap<IpAddr, Client>);

impl FailedConnects {
    pub(super) fn record(&mut self, now_ms: u64, failures: &ConnectFailures) {
        let is_recent = |run: &Run| now_ms < run.last_ms + WINDOW_MS;
        self.0.retain(|_, own| {
            own.lasting.retain(is_recent);
            own.latest = own.latest.filter(is_recent);
            own.last_ms().is_some()
        });
        for (&client, counts) in failures {
            let own = self.0.entry(client).or_default();
            let is_further = |cause| own.lasting.iter().all(|run| run.cause != cause);
            let further_causes = counts
                .iter()
                .filter(|(cause, _)| is_further(*cause))
                .count();
            for &(cause, connections) in counts {
                own.add(Run {
                    cause,
                    connections,
                    first_ms: now_ms,
                    last_ms: now_ms,
                    client,
                    is_of_others: false,
                });
            }
            // If the client has failed in several ways that are not lasting yet, their order is unknown. Any of them
            // may have interrupted the others, so no new run is kept.
            own.latest.take_if(|_| further_causes > 1);
            own.lasting
                .extend(own.latest.take_if(|run| run.is_lasting()));
        }
        while self.0.len() > CLIENTS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, own)| own.last_ms());
            let oldest = *oldest.expect("the map is not empty").0;
            self.0.remove(&oldest);
        }
    }

    pub(super) fn note_hook(&mut self) {
        self.0.clear();
    }

    /// Returns the lasting runs, the newest first. For each cause, at most `NAMED_MAX` clients are listed singly. The
    /// remaining runs of that cause are joined into one, which is listed if it is lasting.
    pub(super) fn lasting(&self) -> Vec<Run> {
        let runs = self.0.values().flat_map(Client::runs);
        let mut runs = Vec::from_iter(runs.filter(|run| run.adds_up() || run.is_lasting()));
        runs.sort_by_key(|run| run.first_ms);
        let (mut named, mut others) = (Vec::<Run>::new(), Vec::<Run>::new());
        for run in runs {
            let has_room = named.iter().filter(|own| own.cause == run.cause).count() < NAMED_MAX;
            if run.is_lasting() && has_room {
                named.push(*run);
            } else if let Some(sum) = others.iter_mut().find(|sum| sum.cause == run.cause) {
                sum.join(run);
            } else {
                others.push(Run {
                    is_of_others: true,
                    ..*run
                });
            }
        }
        named.extend(others.into_iter().filter(Run::is_lasting));
        named.sort_by_key(|run| std::cmp::Reverse(run.first_ms));
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConnectFailure::{CertificateRejected, Other, TlsOnPlainPort};

    type Failure<'a> = &'a dyn Fn(u8) -> (u8, ConnectFailure);

    /// Records 40 failures. `failure` gives the client and the cause of each.
    fn after(every_ms: u64, failure: impl Fn(u8) -> (u8, ConnectFailure)) -> FailedConnects {
        let mut failed = FailedConnects::default();
        for n in 0..40 {
            let (client, cause) = failure(n);
            let failures = [(IpAddr::from([192, 0, 2, client]), vec![(cause, 1)])];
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
    fn a_monitor_hides_no_other_cause_or_client() {
        let address = |client: u8| IpAddr::from([192, 0, 2, client]);
        let varied = [TlsOnPlainPort, Other];
        let cases: [(&str, Failure<'_>, usize); 5] = [
            ("behind a balancer", &|_| (1, TlsOnPlainPort), 2),
            ("another client", &|_| (2, CertificateRejected), 2),
            ("a pool", &|n| (2 + n, CertificateRejected), 2),
            ("a scanner", &|n| (1, varied[usize::from(n / 5) % 2]), 1),
            ("many scanners", &|n| (2 + n, TlsOnPlainPort), 1),
        ];
        for (name, failure, expected) in cases {
            let mut failed = after(1_000, |_| (1, CertificateRejected));
            for n in 0..40 {
                let mut failures = ConnectFailures::new();
                for (client, cause) in [(1, CertificateRejected), failure(n)] {
                    failures
                        .entry(address(client))
                        .or_default()
                        .push((cause, 1));
                }
                failed.record(40_000 + u64::from(n) * 1_000, &failures);
            }
            assert_eq!(failed.lasting().len(), expected, "{name}");
        }
    }

    #[test]
    fn failed_connections_are_forgotten_after_an_accepted_hook_or_a_quiet_hour() {
        let [mut accepted, mut quiet] =
            [(); 2].map(|()| after(1_000, |_| (1, CertificateRejected)));
        accepted.note_hook();
        quiet.record(39_000 + WINDOW_MS, &ConnectFailures::new());
        assert_eq!([accepted.lasting(), quiet.lasting()], [[], []]);
    }
}
