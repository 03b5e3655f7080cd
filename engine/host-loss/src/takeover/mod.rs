//! Handles two live processes that use one `intake.node_id`, such as a replacement and a host that was believed lost.
//!
//! The node's *prefix* is its folder in the primary backup store, and an owner file there names one process. That
//! process is the *survivor*, and the other is *superseded*. The superseded process stops acknowledging hooks, and
//! leaves a *note* in the prefix with the log position of its hooks (`ownership`). The survivor reads the intake log
//! while it serves (`watch`), and stores the hooks that it lacks (`adopt`).
//!
//! An unavailable backup store never stops acknowledgements. The tasks run on core 0.

mod adopt;
mod advice;
pub mod liveness;
mod ownership;
mod prefix;
mod verdict;
mod watch;

pub use ownership::stop_acking;
pub use prefix::{PrefixClient, Survey};

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_backup::Backups;
use ankusa_cores::Core;
use ankusa_cores::log::Intake;
use ankusa_runtime::erased::ErasedIds;
use ankusa_wal::{Host, TaskClass};
use futures_lite::FutureExt;

use watch::Watch;

/// Interval at which the tasks check whether work is due.
const TICK: Duration = Duration::from_millis(50);

/// How long every record of the log is read after the last sign of another process. This covers the time that process
/// needs to notice the takeover and finish its commits.
const OVERLAP_US: u64 = 15_000_000;

/// How long a clean stop waits for the log to be read.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the tasks that check the owner and watch the log. Call it when startup recovery has read the log below
/// `position`.
pub fn start(
    core: &Rc<Core>,
    erased: &Arc<ErasedIds>,
    backups: &Backups,
    intake: &Arc<Intake>,
    prefix: PrefixClient,
    survey: &Survey,
    position: u64,
) {
    let watch = Rc::new(Watch::new(core, erased, backups, intake, position));
    // If the prefix was used before, its previous owner may still be running. Read every new record, and keep the
    // shards from storing a log position beyond the records that were read.
    let is_takeover = !survey.is_unused();
    if is_takeover {
        watch.extend();
    }
    intake
        .log
        .overlap
        .limit_offset(is_takeover.then_some(position));
    let check = ownership::run(Rc::clone(&watch), prefix, position, is_takeover);
    core.host().start(TaskClass::Dispatch, check);
    core.host()
        .start(TaskClass::Dispatch, async move { watch.run().await });
}

/// Waits, for at most `STOP_TIMEOUT`, until the log has been read to its end for hooks of another process. The
/// shards can then store that position, so that a clean stop leaves nothing to replay.
pub async fn wait_until_read(intake: &Intake, host: &dyn Host) {
    let (overlap, head) = (&intake.log.overlap, intake.log.head());
    let read = async {
        while Some(overlap.offset_limit()) < head && !overlap.is_superseded() {
            host.sleep(TICK).await;
        }
    };
    read.or(host.sleep(STOP_TIMEOUT)).await;
}
