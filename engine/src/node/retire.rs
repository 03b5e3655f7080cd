//! The last step of a node that is being *retired*, which means removed from the fleet for good.
//!
//! After its cores have stopped, the process waits until another node has its undelivered hooks. A stop signal ends
//! the wait, and the process then exits with a failure, because the node is not retired. Runs on the main thread.

use std::time::Duration;

use ankusa_cores::Event;
use ankusa_fleet::{Fleet, retire};
use ankusa_runtime::exit::Exit;

use super::{Node, fail, signals, systemd};

impl Node<'_> {
    /// `is_interrupted` is set if a stop signal arrived while the cores were stopping.
    pub(super) fn retire(&mut self, fleet: &Fleet, mut is_interrupted: bool) -> Exit {
        tracing::info!("retiring: waiting until another node has the remaining hooks");
        let wait = |period: Duration| {
            systemd::extend_timeout(Duration::from_secs(120));
            let event = self.receive(period);
            !std::mem::take(&mut is_interrupted)
                && !matches!(event, Ok(Event::Signal(signal)) if signals::stops(signal))
        };
        if let Err(error) = retire::finish(fleet, wait) {
            self.log_stopped();
            return fail(&format!("the node is not retired: {error}"));
        }
        self.set_drained();
        tracing::info!("retired; no undelivered hook depends on this node");
        // The unit restarts the node after exit code 0.
        match std::env::var_os("NOTIFY_SOCKET") {
            Some(_) => Exit::Retired,
            None => Exit::Ok,
        }
    }
}
