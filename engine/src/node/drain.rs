//! The drain period before a shutdown: the node reports unready but still accepts hooks, so that a
//! load balancer can remove it without failed requests. Runs on the main thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{BACKUP_TIMEOUT, Node, SHUTDOWN_MARGIN, signals, systemd};
use crate::cores::message::Event;

/// How long a shutdown waits for the preparation of the final backup, which then continues beside it.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);

impl Node<'_> {
    /// Does most of the final backup while hooks are still accepted, unless the drain was interrupted or
    /// no restart follows.
    pub(super) fn prepare_last_backup(&mut self) {
        let is_retiring = self.fleet().is_some_and(|fleet| fleet.is_retiring());
        if !self.may_back_up() || !self.held.is_empty() || is_retiring {
            return;
        }
        systemd::stopping();
        for core in 0..self.cores {
            self.call(core, |core| core.ready.begin_drain());
        }
        self.backups
            .prepare_last(&self.state.system, PREPARE_TIMEOUT, || {
                self.watchdog.ping_if_due(&self.beats)
            });
    }

    /// Drains until `node.drain_ms` has passed, a second stop signal arrives or a core fails.
    pub(super) fn drain(&mut self) {
        let drain_ms = self.config.extensions().drain_ms;
        // Without backups, a node learns of no other. A drain period is of use only if there is one.
        let has_successor = self.fleet().map_or(drain_ms > 0, |fleet| {
            fleet
                .registry
                .view()
                .iter()
                .any(|(id, node)| *id != fleet.id && node.seems_to_serve())
        });
        self.state
            .gaps
            .has_successor
            .fetch_or(has_successor, Ordering::Relaxed);
        if drain_ms == 0 {
            return;
        }
        let period = Duration::from_millis(drain_ms);
        let shutdown = Duration::from_millis(self.config.node.shutdown_ms) + SHUTDOWN_MARGIN;
        systemd::stopping();
        systemd::extend_timeout(period + shutdown + BACKUP_TIMEOUT);
        for core in 0..self.cores {
            self.call(core, |core| core.ready.begin_drain());
        }
        tracing::info!(
            "draining for {drain_ms} ms: /ready returns 503 and hooks are still accepted; send \
             the signal again to stop now"
        );
        let end = self.state.system.now() + period;
        while let Some(left) = end.checked_duration_since(self.state.system.now()) {
            match self.receive(left) {
                // It also ends a retirement.
                Ok(event @ Event::Signal(signal)) if signals::stops(signal) => {
                    return self.held.push_back(event);
                }
                Ok(Event::Signal(_)) => tracing::warn!("reload ignored: the node is stopping"),
                Ok(event @ (Event::Failed { .. } | Event::Stopped { .. })) => {
                    return self.held.push_back(event);
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
}
