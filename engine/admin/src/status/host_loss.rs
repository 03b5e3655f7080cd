//! The parts of the status about state that only backups protect against the loss of the host.
//!
//! It counts the quarantined hooks that no backup has yet, and reports the replay jobs that a restore has paused. Runs
//! on the admin core, which queries every core.

use std::collections::BTreeSet;
use std::rc::Rc;

use ankusa_api::Status;
use ankusa_cores::{Core, ask};
use ankusa_jobs::replay::restored;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_quarantine::unprotected;

use super::CORE_TIMEOUT;
use crate::Services;

/// The findings of the cores that responded.
#[derive(Default)]
pub(super) struct Report {
    not_backed_up: u64,
    restored_replays: BTreeSet<String>,
}

impl Report {
    pub(super) async fn gather(core: &Rc<Core>, services: &Services) -> Report {
        let answers = ask::every_core(core, CORE_TIMEOUT, {
            let services = services.clone();
            move |core| {
                let services = services.clone();
                Box::pin(async move {
                    let shards = core.shards();
                    let jobs = shards.iter().flat_map(|s| restored::jobs(&s.store.state()));
                    let ids: Vec<_> = jobs.map(|id| id.to_string()).collect();
                    (unprotected::count(&core, &services.backups), ids)
                })
            }
        });
        let mut report = Report::default();
        for (not_backed_up, ids) in answers.await.into_iter().flatten() {
            report.not_backed_up += not_backed_up;
            report.restored_replays.extend(ids);
        }
        report
    }

    pub(super) fn add_to(self, view: &mut Status) {
        // The total comes from a gauge that can lag, so it is raised to at least the number that has no backup.
        view.queue.quarantined = view.queue.quarantined.max(self.not_backed_up);
        view.queue.quarantined_not_backed_up = self.not_backed_up;
        view.restored_replays = self.restored_replays;
    }
}

pub(super) fn problems(status: &Status) -> impl Iterator<Item = Problem> {
    status.restored_replays.iter().map(|id| {
        Problem::warning(
            Code::ReplayRestored,
            Subject::Replay(id.clone()),
            restored::message(id),
            restored::advice(id),
        )
    })
}
