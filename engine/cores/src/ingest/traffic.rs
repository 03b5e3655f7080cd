//! Counts accepted and refused requests by source, and hooks for paths that no source has. `status` derives its
//! warnings about a source from these counts.
//!
//! A refused request is *marked* if it has something that its source expects in a hook, such as a signature.
//! Otherwise it is *stray*, and probably from a scanner. The *trailing* requests are those that were refused or
//! quarantined since the last accepted one, and show that a source is still failing.
//!
//! Each core counts for itself. In a *collection*, `ankusa_health::traffic` takes and resets the counts of all cores.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use ankusa_net::server::ConnectFailure;
use ankusa_runtime::metrics::{RefusalCause as Cause, SourceRefusal as Refusal, UnservedReason};
use ankusa_runtime::names::SourceId;
use ankusa_wal::Host;

use super::sources::Source;

/// Unknown paths that a core counts between two collections.
const PATHS_MAX: usize = 64;
/// Clients with failed connections that a core counts between two collections.
const CLIENTS_MAX: usize = 64;
/// A longer path is truncated.
const PATH_BYTES_MAX: usize = 160;

/// Requests to one source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// New hooks and duplicates.
    pub accepted: u64,
    /// The accepted requests that came from `ankusa send`. That command signs with the secret from the node's own
    /// configuration, so its requests do not show that the provider's requests pass.
    pub tests: u64,
    /// The refused requests, indexed by [`Refusal`].
    refused: [u32; Refusal::ALL.len()],
    /// The refused requests that look like a provider's and not like a scanner's, by [`Cause`].
    marked: [u32; Cause::ALL.len()],
    /// The stray requests from outside `allow_from`. They are counted only if the source expects nothing in particular
    /// in a hook, because only then can a stray request be the provider's.
    strays_outside: u32,
    /// Requests that were put in quarantine, which are neither accepted nor refused.
    pub quarantined: u64,
    /// The quarantined requests that look like a provider's.
    pub quarantined_plausible: u64,
}

impl Counts {
    /// Counts a refused request. `is_marked` tells whether it had something that the source expects in a hook.
    pub fn refuse(&mut self, refusal: Refusal, is_marked: bool) {
        let add = |count: &mut u32, by| *count = count.saturating_add(by);
        add(&mut self.refused[refusal as usize], 1);
        let cause = refusal.cause() as usize;
        add(&mut self.marked[cause], is_marked.into());
    }

    /// Adds every counter of `other`.
    pub fn add(&mut self, other: &Counts) {
        self.accepted += other.accepted;
        self.tests += other.tests;
        self.quarantined += other.quarantined;
        self.quarantined_plausible += other.quarantined_plausible;
        self.strays_outside = self.strays_outside.saturating_add(other.strays_outside);
        let ours = self.refused.iter_mut().chain(&mut self.marked);
        for (sum, count) in ours.zip(other.refused.iter().chain(&other.marked)) {
            *sum = sum.saturating_add(*count);
        }
    }

    /// The refusals that occurred, with their counts.
    pub fn refusals(&self) -> impl Iterator<Item = (Refusal, u64)> + use<> {
        let counts = Refusal::ALL
            .iter()
            .copied()
            .zip(self.refused.map(u64::from));
        counts.filter(|(_, count)| *count > 0)
    }

    /// The number of refused requests with this cause, whoever sent them.
    pub fn refused(&self, cause: Cause) -> u64 {
        let of_cause = self.refusals().filter(|(r, _)| r.cause() == cause);
        of_cause.map(|(_, count)| count).sum()
    }

    /// The number of marked refusals with this cause. Each has already been recorded as a possibly missed event,
    /// unless `on_intake_down: keep` has stored the request.
    pub fn marked(&self, cause: Cause) -> u64 {
        self.marked[cause as usize].into()
    }

    /// The number of refusals with this cause that count towards a warning: the marked ones and, for verification,
    /// `strays_outside`.
    pub fn plausible(&self, cause: Cause) -> u64 {
        match cause {
            Cause::Verification => self.marked(cause) + u64::from(self.strays_outside),
            _ => self.marked(cause),
        }
    }

    /// The accepted and the refused requests together. Quarantined requests are not included.
    pub fn requests(&self) -> u64 {
        self.accepted + self.refusals().map(|(_, count)| count).sum::<u64>()
    }
}

/// The requests to one source since the last collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// Every request of the period.
    pub all: Counts,
    /// The refused and quarantined requests after the last accepted request.
    pub trailing: Counts,
    /// Whether a quarantined hook was *released*, that is, has passed verification on a later attempt. Like an accepted
    /// request, that resets `trailing`.
    pub has_release: bool,
    /// The time of the last accepted request or release.
    pub accepted_us: Option<i64>,
    /// The time of the first trailing refusal.
    pub trailing_us: Option<i64>,
}

impl Delta {
    /// Adds the counts of another core. A run of refusals that began before the other core's last
    /// accepted request does not count as trailing.
    pub fn merge(&mut self, other: &Delta) {
        let mut sum = Delta {
            has_release: self.has_release || other.has_release,
            accepted_us: self.accepted_us.max(other.accepted_us),
            ..Delta::default()
        };
        for part in [&*self, other] {
            sum.all.add(&part.all);
            if part.trailing_us >= sum.accepted_us {
                sum.trailing.add(&part.trailing);
                sum.trailing_us = sum.trailing_us.into_iter().chain(part.trailing_us).min();
            }
        }
        *self = sum;
    }
}

/// Dropped requests and failed handshakes, by [`UnservedReason`].
#[derive(Clone, Copy, Debug, Default)]
pub struct UnservedCounts([u64; UnservedReason::ALL.len()]);

impl UnservedCounts {
    /// Adds the count of each reason in `other`.
    pub fn add(&mut self, other: &UnservedCounts) {
        for (sum, count) in self.0.iter_mut().zip(other.0) {
            *sum += count;
        }
    }

    /// The reasons that occurred, with their counts.
    pub fn reasons(&self) -> impl Iterator<Item = (UnservedReason, u64)> + use<> {
        let counts = UnservedReason::ALL.iter().copied().zip(self.0);
        counts.filter(|(_, count)| *count > 0)
    }
}

/// The number of each client's connections that failed before their first request, with one entry for each cause.
pub type ConnectFailures = BTreeMap<IpAddr, Vec<(ConnectFailure, u64)>>;

/// What one core counted since the last collection.
#[derive(Debug, Default)]
pub struct Batch {
    pub sources: Vec<(SourceId, Delta)>,
    /// The number of requests for each path that no source has. Bytes outside printable ASCII are escaped.
    pub unknown_paths: BTreeMap<String, u64>,
    pub unserved: UnservedCounts,
    pub connect_failures: ConnectFailures,
}

/// The counters of one core.
pub struct Traffic {
    host: Rc<dyn Host>,
    /// The sources whose `Source::traffic` is not empty.
    active: RefCell<Vec<Rc<Source>>>,
    unknown_paths: RefCell<BTreeMap<String, u64>>,
    unserved: RefCell<UnservedCounts>,
    connect_failures: RefCell<ConnectFailures>,
}

impl Traffic {
    pub(super) fn new(host: Rc<dyn Host>) -> Traffic {
        Traffic {
            host,
            active: RefCell::default(),
            unknown_paths: RefCell::default(),
            unserved: RefCell::default(),
            connect_failures: RefCell::default(),
        }
    }

    /// Counts a new hook or a duplicate.
    pub(super) fn accepted(&self, source: &Rc<Source>, started_us: u64, is_test: bool) {
        if is_test {
            source.counts.near_misses.note_test_hook();
        }
        self.update(source, |delta| {
            delta.all.accepted += 1;
            delta.all.tests += u64::from(is_test);
            delta.accepted_us = Some(started_us as i64);
            (delta.trailing, delta.trailing_us) = (Counts::default(), None);
        });
    }

    /// Notes that a quarantined hook has passed verification, which shows that the source has been repaired.
    pub(super) fn verified_again(&self, source: &Rc<Source>) {
        self.update(source, |delta| {
            delta.has_release = true;
            delta.accepted_us = Some(self.host.mono_us() as i64);
            (delta.trailing, delta.trailing_us) = (Counts::default(), None);
        });
    }

    pub(super) fn unserved(&self, reason: UnservedReason) {
        self.unserved.borrow_mut().0[reason as usize] += 1;
    }

    pub(super) fn connect_failed(&self, failure: ConnectFailure, client: IpAddr) {
        let mut failures = self.connect_failures.borrow_mut();
        if failures.len() < CLIENTS_MAX || failures.contains_key(&client) {
            let counts = failures.entry(client).or_default();
            match counts.iter_mut().find(|(cause, _)| *cause == failure) {
                Some((_, count)) => *count += 1,
                None => counts.push((failure, 1)),
            }
        }
    }

    /// Counts a request that was put in quarantine.
    pub(super) fn quarantined(&self, source: &Rc<Source>, is_plausible: bool) {
        self.not_accepted(source, |counts| {
            counts.quarantined += 1;
            counts.quarantined_plausible += u64::from(is_plausible);
        });
    }

    pub(super) fn refused(&self, source: &Rc<Source>, refusal: Refusal, is_marked: bool) {
        let may_be_hook =
            !is_marked && refusal == Refusal::AddressNotAllowed && source.expects_no_mark();
        self.not_accepted(source, |counts| {
            counts.refuse(refusal, is_marked);
            counts.strays_outside = counts.strays_outside.saturating_add(may_be_hook.into());
        });
    }

    fn not_accepted(&self, source: &Rc<Source>, count: impl Fn(&mut Counts)) {
        self.update(source, |delta| {
            count(&mut delta.all);
            count(&mut delta.trailing);
            delta
                .trailing_us
                .get_or_insert_with(|| self.host.mono_us() as i64);
        });
    }

    /// Counts a request that looks like a misdirected hook.
    pub(super) fn not_found(&self, path: &[u8]) {
        let path = &path[..path.len().min(PATH_BYTES_MAX)];
        let (path, mut paths) = (
            path.escape_ascii().to_string(),
            self.unknown_paths.borrow_mut(),
        );
        if paths.len() < PATHS_MAX || paths.contains_key(&path) {
            *paths.entry(path).or_default() += 1;
        }
    }

    /// Returns the counts and resets them. Each core has its own clock, so the times are converted
    /// to a shared one, which reads `now_us`.
    pub fn take(&self, now_us: i64) -> Batch {
        let offset_us = now_us - self.host.mono_us() as i64;
        let of_source = |source: Rc<Source>| {
            let names = SourceId::lossy(&source.tenant, &source.name);
            let mut delta = source.traffic.take().unwrap_or_default();
            for time_us in [&mut delta.accepted_us, &mut delta.trailing_us] {
                *time_us = time_us.map(|us| us + offset_us);
            }
            (names, delta)
        };
        Batch {
            sources: self.active.take().into_iter().map(of_source).collect(),
            unknown_paths: self.unknown_paths.take(),
            unserved: self.unserved.take(),
            connect_failures: self.connect_failures.take(),
        }
    }

    fn update(&self, source: &Rc<Source>, change: impl FnOnce(&mut Delta)) {
        change(source.traffic.borrow_mut().get_or_insert_with(|| {
            self.active.borrow_mut().push(Rc::clone(source));
            Delta::default()
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verification_failure_is_counted_under_its_own_name() {
        for reason in crate::ingest::verify::reason_labels() {
            let cause = Refusal::from_word(reason).map(Refusal::cause);
            assert_eq!(cause, Some(Cause::Verification), "{reason:?}");
        }
    }
}
