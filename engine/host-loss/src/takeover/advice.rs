//! Words the message for a refused recovery, with the operator's next step.
//!
//! A recovery is refused if the intake log lacks records that the store needs, or is another log. The node's newest
//! backup can show why: whether it is from a clean stop, after which no hook is missing, and which topic the node
//! used. The *prefix* is the node's folder in the backup store. Pure.

use ankusa_backup::last_run::RunInfo;
use ankusa_cores::log::Topic;
use ankusa_recovery::Refusal;
use ankusa_recovery::backup::Manifest;
use ankusa_runtime::text::time;
use ankusa_wal::data_dir::StoreFacts;

const ALLOW_GAP: &str = "stop the node and run `ankusa recover --allow-gap`";
const OTHER_ENVIRONMENT: &str = "If this host belongs to another environment, do not continue: it \
    would deliver that node's hooks and take over its backups. Give it its own backup.store or \
    intake.node_id, and empty its data directory";

/// The newest backup of a prefix.
pub(super) struct Newest {
    pub(super) manifest: Manifest,
    pub(super) run: Option<RunInfo>,
}

impl Newest {
    /// Describes the backup if it is the final one of a clean stop.
    fn clean_stop(&self) -> Option<String> {
        let Manifest {
            number,
            began_at_ms,
            ..
        } = self.manifest;
        self.run.as_ref()?.ended_with(&self.manifest).then(|| {
            format!(
                "The store has the content of backup {number}, which is from a clean stop at {}",
                time(began_at_ms)
            )
        })
    }
}

/// The message for a refusal, with the next step.
pub(super) fn explain(
    refusal: &Refusal,
    topic: &Topic,
    store: &StoreFacts,
    newest: Option<&Newest>,
) -> String {
    let newest = newest.filter(|newest| {
        let backup = &newest.manifest.store;
        backup.uuid == store.uuid && backup.intake_log == store.intake_log
    });
    match *refusal {
        Refusal::Truncated { wanted, earliest } => {
            // A store's *incarnation* is a number that a restore or `ankusa take-over` raises. If the backup has a
            // lower one and reaches the start of the log, another host kept running after `take-over` was run here, and
            // its backup has the missing hooks.
            if let Some(Newest { manifest, .. }) = newest
                && manifest.store.incarnation < store.incarnation
                && manifest.offset().is_some_and(|at| at + 1 >= earliest)
            {
                return format!(
                    "intake_truncated: this store needs the intake log from position {wanted}, but the log starts at {earliest}. Backup {} has the hooks in between. To copy them, stop this node, run `ankusa take-over`, even if you did before, and start the node at once. Only if that backup is damaged, {ALLOW_GAP}",
                    manifest.number
                );
            }
            let has_its_offset = |n: &&Newest| n.manifest.offset().map_or(0, |at| at + 1) <= wanted;
            match newest.filter(has_its_offset).and_then(Newest::clean_stop) {
                Some(stop) => format!(
                    "intake_truncated: this store needs the intake log from position {wanted}, but \
                     the log starts at {earliest}. {stop}. No hook is missing, unless the node ran \
                     again without reaching the backup store. To continue, {ALLOW_GAP}"
                ),
                None => refusal.to_string(),
            }
        }
        Refusal::Recreated {
            offset,
            ref known,
            ref found,
            ..
        } => {
            let new = &topic.name;
            let old = newest.and_then(|newest| newest.run.as_ref()?.topic.as_ref());
            let old = old.filter(|old| *old != new);
            let has_its_offset = |n: &&Newest| n.manifest.offset().unwrap_or(0) <= offset;
            let stop = newest.filter(has_its_offset).and_then(Newest::clean_stop);
            let fleets = topic.fleet_in(known).zip(topic.fleet_in(found));
            if let Some(fleets) = fleets.filter(|(old, new)| old != new) {
                return other_fleet(fleets, old, stop);
            }
            let Some(old) = old else {
                return format!(
                    "{refusal}. First check that `{new}` and its servers are the ones \
                     that the node used. {OTHER_ENVIRONMENT}"
                );
            };
            let step = match stop {
                Some(stop) => format!("{stop}. If the node is moving to `{new}`, {ALLOW_GAP}"),
                None => format!(
                    "Hooks acknowledged since the backup may be only in `{old}`: to recover them, \
                     configure that topic again and restart. Only if the node had already run with \
                     `{new}`, or `{old}` no longer exists, {ALLOW_GAP}"
                ),
            };
            format!(
                "intake_recreated: the backup was made with the topic `{old}`, but this host is \
                 configured with `{new}`. {OTHER_ENVIRONMENT}. {step}"
            )
        }
        _ => topic.way_on(refusal),
    }
}

/// The message for a changed `intake.fleet`. `old_stream` is set if the stream has changed too.
fn other_fleet(
    (old, new): (&str, &str),
    old_stream: Option<&String>,
    stop: Option<String>,
) -> String {
    let stream = old_stream.map(|name| format!(" and intake.jetstream.stream to `{name}`"));
    let stream = stream.unwrap_or_default();
    let step = match stop {
        Some(stop) => format!("{stop}. If the node is moving to `{new}`, {ALLOW_GAP}"),
        None => format!(
            "Only if the node had already run with `{new}`, or those subjects are no longer \
             stored, {ALLOW_GAP}"
        ),
    };
    format!(
        "intake_recreated: the backup was made with intake.fleet `{old}`, but this host is \
         configured with `{new}`. {OTHER_ENVIRONMENT}. Hooks acknowledged since the backup may be \
         only in the subjects of `{old}`: to recover them, set intake.fleet to `{old}`{stream} and \
         restart. {step}"
    )
}
