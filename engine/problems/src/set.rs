//! Collects the problems that one caller may see, applies the acknowledgements, and sorts them. Pure.
//!
//! The set has no limit of its own: it holds at most one problem for each code and subject.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::{Code, Problem, Scope, Severity};

/// In the sorted list, only this many problems with the same code and severity come first. The rest follow the problems
/// with other codes, so that one frequent code does not hide the others.
const LEADING_PER_CODE: usize = 3;

/// A problem in a [`Set`], with its acknowledgement.
#[derive(Clone, Debug)]
pub struct Listed {
    /// The problem as its check has reported it.
    pub problem: Problem,
    /// When the operator's acknowledgement ends. `None` if there is no current one.
    pub acknowledged_until: Option<u64>,
}

impl Listed {
    /// Whether it is an error that nobody has acknowledged.
    pub fn is_failure(&self) -> bool {
        self.problem.severity == Severity::Error && self.acknowledged_until.is_none()
    }
}

/// The problems that the checks have found for one caller, at most one for each ID.
#[derive(Default)]
pub struct Set {
    /// The tenants to which the caller is limited. `None` if the caller may see everything.
    tenants: Option<BTreeSet<String>>,
    /// The end of each current acknowledgement, by problem ID.
    acknowledged: BTreeMap<String, u64>,
    listed: Vec<Listed>,
    /// The index in `listed`, by problem ID.
    indexes: BTreeMap<String, usize>,
}

impl Set {
    /// Creates an empty set. With `tenants`, it drops the problems that those tenants may not see. `acknowledged`
    /// has the end of each current acknowledgement, by problem ID.
    pub fn new(tenants: Option<BTreeSet<String>>, acknowledged: BTreeMap<String, u64>) -> Set {
        Set {
            tenants,
            acknowledged,
            ..Set::default()
        }
    }

    /// Adds a problem, unless the caller may not see it. Of several problems with one ID, the first of the highest
    /// severity is kept.
    pub fn report(&mut self, problem: Problem) {
        let is_visible = match (&self.tenants, problem.subject.owners().tenant) {
            (None, _) => true,
            (Some(own), Some(tenant)) => own.contains(tenant),
            // This problem has no tenant, but its check gets only the paths below the caller's tenants.
            (Some(_), None) if problem.code == Code::UnknownSource => true,
            (Some(_), None) => problem.code.concerns_all_tenants(),
        };
        if !is_visible {
            return;
        }
        let id = problem.id();
        let ids = std::iter::once(&id).chain(&problem.former_id);
        let acknowledged_until = ids
            .filter_map(|id| self.acknowledged.get(id))
            .max()
            .copied();
        match self.indexes.entry(id) {
            Entry::Vacant(entry) => {
                entry.insert(self.listed.len());
                self.listed.push(Listed {
                    problem,
                    acknowledged_until,
                });
            }
            Entry::Occupied(entry) => {
                let earlier = &mut self.listed[*entry.get()].problem;
                if problem.severity < earlier.severity {
                    *earlier = problem;
                }
            }
        }
    }

    /// The problems so far, in the order in which they were first reported.
    pub fn iter(&self) -> impl Iterator<Item = &Problem> {
        self.listed.iter().map(|listed| &listed.problem)
    }

    /// All problems, the most urgent first.
    pub fn into_sorted(self) -> Vec<Listed> {
        let mut counts = BTreeMap::<(bool, Severity, Code), usize>::new();
        let mut rank = |Listed {
                            problem,
                            acknowledged_until,
                        }: &Listed| {
            let (is_acknowledged, severity) = (acknowledged_until.is_some(), problem.severity);
            let count = counts
                .entry((is_acknowledged, severity, problem.code))
                .or_default();
            *count += 1;
            let is_of_node = problem.code.scope() == Scope::Node;
            (
                is_acknowledged,
                severity,
                *count > LEADING_PER_CODE,
                problem.loss.is_none(),
                !is_of_node,
            )
        };
        let mut ranked = BTreeMap::<_, Vec<_>>::new();
        for listed in self.listed {
            ranked.entry(rank(&listed)).or_default().push(listed);
        }
        ranked.into_values().flatten().collect()
    }
}

impl Extend<Problem> for Set {
    fn extend<T: IntoIterator<Item = Problem>>(&mut self, problems: T) {
        problems
            .into_iter()
            .for_each(|problem| self.report(problem));
    }
}

#[cfg(test)]
mod tests {
    use ankusa_runtime::names::SinkId;

    use super::super::{Subject, is_in_name};
    use super::*;

    fn error(code: Code, subject: Subject) -> Problem {
        Problem::error(code, subject, "", "")
    }

    fn failures(mut set: Set, problems: impl IntoIterator<Item = Problem>) -> Vec<String> {
        set.extend(problems);
        let failures = set.into_sorted().into_iter().filter(Listed::is_failure);
        failures.map(|listed| listed.problem.id()).collect()
    }

    #[test]
    fn an_acknowledgement_covers_one_subject_and_a_former_id_covers_all() {
        let both = ["ingest", "intake"]
            .map(|name| error(Code::CertificateExpired, Subject::Certificate(name.into())));
        let after = |id: &str| failures(Set::new(None, [(id.into(), 1)].into()), both.clone());
        assert_eq!(
            after("certificate_expired:ingest"),
            ["certificate_expired:intake"]
        );
        assert!(after("certificate_expired").is_empty());
    }

    #[test]
    fn a_tenant_sees_its_own_problems_and_outages() {
        let app = |tenant, source| Subject::sink(SinkId::new(tenant, source, "app"));
        let all = [
            error(Code::SinkFailing, app("acme", "pay")),
            error(Code::SinkFailing, app("default", "acme")),
            error(Code::PeerSilent, Subject::Peer("acme".into())),
            error(Code::BackupFailed, Subject::Node),
            error(Code::StoreFull, Subject::Node),
        ];
        let set = Set::new(Some(["acme".into()].into()), BTreeMap::new());
        assert_eq!(
            failures(set, all),
            ["store_full", "sink_failing:acme/pay/app"]
        );
    }

    #[test]
    fn many_paths_have_distinct_valid_ids_and_displace_no_other_code() {
        let paths = (0..500).map(|n| {
            error(
                Code::UnknownSource,
                Subject::Path("/a".to_owned() + &"$ ".repeat(n)),
            )
        });
        let ids = failures(
            Set::default(),
            paths.chain([error(Code::PeerSilent, Subject::Peer("b".into()))]),
        );
        assert_eq!(
            (ids.len(), &*ids[0], &*ids[LEADING_PER_CODE]),
            (501, "unknown_source:/a", "peer_silent:b")
        );
        assert!(ids.concat().chars().all(|c| c == ':' || is_in_name(c)));
    }
}
