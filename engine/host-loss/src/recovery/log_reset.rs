//! Takes a backup after the intake log was recreated or lost records.
//!
//! Older backups hold positions of the previous log, so a replacement host could not start from them. Each such loss
//! begins a new *epoch*, in which the shards drop their *offsets*, their positions in the log. The backup must wait
//! until that is durable, or it would have the old positions too. Runs on core 0.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_backup::Backups;
use ankusa_cores::log::Intake;
use ankusa_cores::{Core, ask};
use ankusa_wal::{Host, TaskClass};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the task that requests a backup whenever the log's epoch or identity has changed.
pub fn start(core: &Rc<Core>, backups: &Backups, intake: &Arc<Intake>) {
    core.host().start(
        TaskClass::Dispatch,
        run(Rc::clone(core), backups.clone(), Arc::clone(intake)),
    );
}

async fn run(core: Rc<Core>, backups: Backups, intake: Arc<Intake>) {
    // The log identity is stored some time after the epoch changes, and the backup needs both.
    let mut backed_up = (0, core.store().facts().intake_log);
    loop {
        core.host().sleep(CHECK_INTERVAL).await;
        let current = (intake.log.epoch(), core.store().facts().intake_log);
        if current != backed_up
            && are_offsets_reset(&core, current.0).await
            && backups.now().is_some()
        {
            if let Some(secondary) = backups.secondary() {
                secondary.now();
            }
            tracing::info!("taking a backup because the intake log was recreated or lost records");
            backed_up = current;
        }
    }
}

/// Whether every shard has durably dropped its offset from before `epoch`.
pub(crate) async fn are_offsets_reset(core: &Rc<Core>, epoch: u64) -> bool {
    let answers = ask::every_core(core, ask::TIMEOUT, move |core| {
        Box::pin(async move {
            let shards = core.shards();
            let mut logs = shards.iter().filter_map(|shard| shard.log());
            logs.all(|log| log.is_in(epoch))
        })
    });
    answers.await.iter().all(|answer| *answer == Ok(true))
}
