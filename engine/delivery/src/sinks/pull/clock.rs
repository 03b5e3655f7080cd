//! The clock of the pull port's thread: Tokio's, or that of the simulation.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ankusa_runtime::system::System;
use ankusa_wal::TaskClass;

#[derive(Clone, Default)]
pub struct Clock(Arc<OnceLock<System>>);

impl Clock {
    pub fn simulate(&self, system: &System) {
        assert!(self.0.set(system.clone()).is_ok(), "the clock is in use");
    }

    pub fn system(&self) -> &System {
        self.0.get_or_init(System::default)
    }

    pub fn now(&self) -> Instant {
        self.system().now()
    }

    pub async fn sleep(&self, duration: Duration) {
        let Some(simulator) = self.system().simulator() else {
            return tokio::time::sleep(duration).await;
        };
        // The simulation's timers are not `Send`, so one runs in a task of its own.
        let (alive, ended) = futures_channel::oneshot::channel::<()>();
        {
            let timer = simulator.host().sleep(duration);
            let task = async move {
                timer.await;
                drop(alive);
            };
            simulator.host().spawn(TaskClass::Dispatch, Box::pin(task));
        }
        let _ = ended.await;
    }
}
