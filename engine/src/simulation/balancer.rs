//! A balancer that polls `/ready`, and forwards requests whatever the answer is.

use ankusa_health::readiness;
use ankusa_runtime::gaps::{Cause, subtract};
use ankusa_wal::{Host, TaskClass};

use super::process::Process;
use super::{World, world};

const INTERVAL_MS: u64 = 500;
/// A gap begins at the sample before the first 503. It can end one cached answer and one sample late.
const MARGIN_MS: u64 = 2_000 + INTERVAL_MS;

impl World {
    pub(super) fn start_balancer(&self) {
        self.sim.spawn(async {
            let world = world();
            loop {
                let serving =
                    Vec::from_iter(world.serving().into_iter().map(|own| (own.wall_ms(), own)));
                world.sleep_ms(INTERVAL_MS).await;
                for (previous_ms, process) in serving.iter().filter(|(_, own)| own.is_serving()) {
                    world.poll_ready(process, *previous_ms);
                }
            }
        });
    }

    fn poll_ready(&self, process: &Process, previous_ms: u64) {
        let now_ms = process.wall_ms();
        // A gap beside a jump of the clock can include the skipped time.
        if self.may_be_unready(process) || now_ms > previous_ms + 2 * INTERVAL_MS {
            process
                .faults
                .borrow_mut()
                .push(previous_ms - MARGIN_MS..now_ms + MARGIN_MS);
        }
        let core = process.cores.borrow()[0].clone();
        let answer = readiness::ask(&core, &core.services.health);
        let poll = async {
            if !answer.await.ready {
                world().count("unready");
            }
        };
        process.spawn(TaskClass::Dispatch, Box::pin(poll));
    }
}

impl Process {
    /// Whether each `unready` gap of this running process lies within a fault of its own disk or log.
    pub(super) fn was_unready_only_in_faults(&self) -> bool {
        let record = self.cores.borrow()[0].gaps().record().clone();
        let mut gaps = record.of_node().filter(|gap| gap.cause == Cause::Unready);
        gaps.all(|gap| subtract(gap.period(), self.faults.borrow().clone()).is_empty())
    }
}
