//! Links each problem to the open problem from which it follows, so that one incident needs one alert. Pure.
//!
//! A problem *follows* from another if that one explains it, as a full disk explains a failed backup. Two kinds are
//! restricted, so that they keep their own alerts. A warning that the node will soon refuse hooks can follow only from
//! the problem that reports that refusal. A report of lost or missed events never follows from another problem.

use std::collections::BTreeMap;

use super::{Code, Listed, Problem, Severity, Subject};

/// The open problem from which another one follows, directly or through a chain.
#[derive(Clone, Debug)]
pub struct Cause {
    /// The ID of the problem at the start of the chain, which follows from no other.
    pub id: String,
    /// Whether the problem that follows needs no alert of its own: it is no more severe than one of its causes, and
    /// reports no loss.
    pub is_redundant: bool,
}

/// What the problems of a node can have in common.
#[derive(Default)]
pub struct Circumstances {
    /// The intake log is in `backup.store`, so an outage of that store also affects the log.
    pub has_bucket_log: bool,
    /// `archive.store` and `backup.store` are in the same kind of service, so one outage is assumed to affect both.
    pub has_one_store: bool,
    /// Another node reports `configuration_outdated`.
    pub is_peer_behind: bool,
    /// For each sink that cannot reach its server, its tenant and that server.
    pub servers_down: BTreeMap<Subject, String>,
}

const DISK: &[Code] = &[Code::StoreFull, Code::StoreUnavailable];
const SINK: &[Code] = &[
    Code::SinkFailing,
    Code::SinkRejecting,
    Code::SinkForbidden,
    Code::SinkWithoutToken,
    Code::SinkWithoutPullPort,
];

impl Circumstances {
    /// The codes that show that `backup.store` is unavailable. If `code` is one of them, only the codes before it
    /// in the list are returned, so that two of them cannot follow from each other.
    fn store_signs(&self, code: Code) -> Vec<Code> {
        let signs = [
            self.has_bucket_log.then_some(Code::IntakeUnavailable),
            self.has_one_store.then_some(Code::ArchiveFailing),
            Some(Code::HeartbeatFailing),
            Some(Code::BackupFailed),
        ];
        signs
            .into_iter()
            .flatten()
            .take_while(|sign| *sign != code)
            .collect()
    }

    /// The codes from which `code` can follow. They form no cycle.
    fn causes(&self, code: Code) -> Vec<Code> {
        use Code::*;
        let store = &self.store_signs(code)[..];
        let archive = if self.has_one_store { store } else { &[] };
        let refusals = &[
            DISK,
            &[
                IntakeUnavailable,
                FleetDedupeDown,
                CoreUnavailable,
                TenantAtQuota,
                SourceClosed,
            ],
        ]
        .concat()[..];
        match code {
            HeartbeatFailing | SettingsUnavailable | ErasuresNotApplied | CertificateNotStored
            | IntakeNotTrimmed => store.into(),
            BackupFailed | BackupStale | ConfigurationNotStored | ErasureOverdue => {
                [DISK, store].concat()
            }
            ArchiveFailing => [DISK, archive].concat(),
            ArchiveBehind | ArchiveRetentionFailing | HistoryNotArchived | IndexFailing => {
                [DISK, &[ArchiveFailing], archive].concat()
            }
            HistoryFailing | ArchiveFillsDisk | BacklogNearLimit | MemoryLow => DISK.into(),
            IntakeStuck | IntakeReplicasMissing => [DISK, &[IntakeUnavailable]].concat(),
            NotReady => vec![
                CoreUnavailable,
                BackupStale,
                BackupFailed,
                CertificateExpired,
            ],
            HooksUnavailable => refusals.into(),
            SourceSilent => [
                refusals,
                &[
                    NotReady,
                    CertificateExpired,
                    VerificationFailing,
                    SourceQuarantining,
                ],
            ]
            .concat(),
            UnknownSource | VerificationFailing | PeerSourcesDiffer | PeerSettingsDiffer => {
                vec![ConfigurationOutdated]
            }
            SourceQuarantining => vec![ConfigurationOutdated, SourceClosed],
            Quarantined => vec![SourceQuarantining],
            SinkRejecting => vec![SinkFailing],
            SinkTimingOut
            | SinkRepliesMissed
            | SinkRetryAfter
            | SinkEventTypesFailing
            | SinkGroupsBlocked
            | SinkGroupsFull
            | DeadLetters => SINK.into(),
            BacklogOld => [
                SINK,
                &[
                    SinkRetrying,
                    SinkTimingOut,
                    SinkNotPolled,
                    SinkPollsRefused,
                    SinkGroupsBlocked,
                ],
            ]
            .concat(),
            PeerMissing => vec![PeerSilent],
            PeerRescueRunning | PeerPullFailing => vec![PeerSilent, PeerMissing],
            _ => Vec::new(),
        }
    }
}

/// Returns `subject` and the subjects that contain it: the node, and its tenant if it has one.
fn scopes(subject: &Subject) -> Vec<Subject> {
    let tenant = subject.owners().tenant.cloned().map(Subject::Tenant);
    [subject.clone(), Subject::Node]
        .into_iter()
        .chain(tenant)
        .collect()
}

/// Sets `cause` in each problem that follows from another, and `server` in each problem of a sink that cannot reach
/// its server.
pub fn link(all: &mut [Listed], circumstances: &Circumstances) {
    // `open` finds a problem by its code and subject. The first problem of each code is also stored with `None` as the
    // subject, because a problem of the whole node can follow from a problem with any subject.
    let mut open = BTreeMap::new();
    let mut rules = BTreeMap::new();
    for (index, Listed { problem, .. }) in all.iter().enumerate() {
        open.insert((problem.code, Some(&problem.subject)), index);
        open.entry((problem.code, None)).or_insert(index);
        rules
            .entry(problem.code)
            .or_insert_with(|| circumstances.causes(problem.code));
    }
    let parents = Vec::from_iter(all.iter().map(|Listed { problem, .. }| {
        let scopes = scopes(&problem.subject);
        let find = |code: &Code| match problem.subject {
            Subject::Node => open.get(&(*code, None)).copied(),
            _ => scopes
                .iter()
                .find_map(|scope| open.get(&(*code, Some(scope))).copied()),
        };
        rules[&problem.code]
            .iter()
            .filter_map(find)
            .filter(|at| !all[*at].problem.may_be_repaired)
            .min_by_key(|at| all[*at].problem.severity)
    }));
    for index in 0..all.len() {
        let ancestors =
            std::iter::successors(parents[index], |at| parents[*at]).map(|at| &all[at].problem);
        let problem = &all[index].problem;
        let is_of_peer = circumstances.is_peer_behind
            && matches!(
                problem.code,
                Code::PeerSourcesDiffer | Code::PeerSettingsDiffer
            );
        let worst = ancestors
            .clone()
            .map(|cause| cause.severity)
            .min()
            .unwrap_or(Severity::Warning);
        let id = ancestors
            .last()
            .map(Problem::id)
            .or(is_of_peer.then(|| Code::ConfigurationOutdated.word().into()));
        let is_redundant = worst <= problem.severity && problem.loss.is_none();
        let server = circumstances.servers_down.get(&problem.subject);
        all[index].problem.server = server
            .filter(|_| {
                matches!(
                    problem.code,
                    Code::SinkFailing | Code::SinkRejecting | Code::SinkRetrying
                )
            })
            .cloned();
        all[index].problem.cause = id.map(|id| Cause { id, is_redundant });
    }
}

#[cfg(test)]
mod tests {
    use ankusa_runtime::names::SinkId;

    use super::Code::*;
    use super::*;
    use crate::Loss;
    use crate::Set;

    fn in_one_bucket() -> Circumstances {
        Circumstances {
            has_bucket_log: true,
            has_one_store: true,
            ..Circumstances::default()
        }
    }

    fn app(source: &str) -> Subject {
        Subject::sink(SinkId::new("default", source, "app"))
    }

    /// The IDs of the problems that are not redundant.
    fn alerts(problems: &[Problem], circumstances: &Circumstances) -> Vec<String> {
        let mut set = Set::default();
        set.extend(problems.iter().cloned());
        let mut all = set.into_sorted();
        link(&mut all, circumstances);
        all.retain(|own| {
            own.problem
                .cause
                .as_ref()
                .is_none_or(|cause| !cause.is_redundant)
        });
        all.iter().map(|own| own.problem.id()).collect()
    }

    #[test]
    fn the_causes_form_no_cycle() {
        fn visit(code: Code, depth: usize, circumstances: &Circumstances) {
            assert!(depth < 20, "{code:?}");
            for cause in circumstances.causes(code) {
                visit(cause, depth + 1, circumstances);
            }
        }
        for (code, _) in Code::ALERTS {
            visit(*code, 0, &in_one_bucket());
            visit(*code, 0, &Circumstances::default());
        }
    }

    #[test]
    fn an_outage_of_the_brokers_does_not_explain_one_of_the_bucket() {
        let problems = [
            IntakeUnavailable,
            IntakeStuck,
            ArchiveFailing,
            BackupFailed,
            BackupStale,
        ]
        .map(|code| Problem::error(code, Subject::Node, "", ""));
        assert_eq!(alerts(&problems, &in_one_bucket()), ["intake_unavailable"]);
        assert_eq!(
            alerts(&problems, &Circumstances::default()),
            ["intake_unavailable", "archive_failing", "backup_failed"]
        );
    }

    #[test]
    fn a_worse_problem_or_a_loss_is_not_redundant() {
        let problems = [
            Problem::warning(BackupFailed, Subject::Node, "", ""),
            Problem::error(BackupStale, Subject::Node, "", ""),
            Problem::warning(IntakeNotTrimmed, Subject::Node, "", "").with_loss(Loss::default()),
        ];
        assert_eq!(alerts(&problems, &in_one_bucket()).len(), 3);
    }

    #[test]
    fn a_quiet_sink_whose_breaker_is_still_closed_shares_the_alert_of_its_server() {
        let circumstances = Circumstances {
            servers_down: [(app("a"), "server".into())].into(),
            ..Circumstances::default()
        };
        for (code, source, is_shared) in [
            (SinkRetrying, "a", true),
            (SinkRetrying, "b", false),
            (DeadLetters, "a", false),
        ] {
            let mut set = Set::default();
            set.extend([Problem::warning(code, app(source), "", "")]);
            let mut all = set.into_sorted();
            link(&mut all, &circumstances);
            assert_eq!(all[0].problem.server.is_some(), is_shared, "{source}");
        }
    }

    #[test]
    fn a_sink_explains_only_its_own_problems() {
        let mut problems =
            Vec::from(["a", "b", "c"].map(|name| Problem::error(SinkFailing, app(name), "", "")));
        problems.extend(["b", "d"].map(|name| Problem::warning(DeadLetters, app(name), "", "")));
        problems.extend(
            [BacklogOld, DiskLow].map(|code| Problem::warning(code, Subject::Node, "", "")),
        );
        let circumstances = Circumstances {
            servers_down: ["a", "b"].map(|name| (app(name), "server".into())).into(),
            ..Circumstances::default()
        };
        assert_eq!(
            alerts(&problems, &circumstances),
            [
                "sink_failing:a/app",
                "sink_failing:b/app",
                "sink_failing:c/app",
                "disk_low",
                "dead_letters:d/app"
            ]
        );
    }
}
