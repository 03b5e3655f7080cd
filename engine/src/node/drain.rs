//! The steps of a shutdown during which the node still serves: it copies ahead for the final backup, and it
//! drains, so that a load balancer can remove it without failed requests. Runs on the main thread.
//!
//! To *copy ahead* is to upload what the open shards have so far, so that little remains for the final backup. It is
//! repeated in *rounds*. During the *drain*, `/ready` fails but hooks are still accepted. A socket is *kept* if
//! systemd holds it for the next process, and providers' connections then wait instead of being refused.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ankusa_cores::Event;
use ankusa_runtime::metrics::Metric;

use super::{BACKUP_TIMEOUT, Node, SHUTDOWN_MARGIN, signals, systemd};

/// How long a node with a kept socket copies ahead. Providers wait for whatever remains.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node copies after its drain. Without a kept socket, the supervisor's timeout is unknown and may be short.
const SHORT_COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// The hooks that arrive in this time need no further round of copying.
const SHORT_ROUND: Duration = Duration::from_millis(500);
/// A remainder that has grown by less does not show that the store is slower than the traffic.
const GROWTH_BYTES_MAX: i64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A round of copying leaves the hooks that arrive during it, so its duration measures the remainder.
fn is_another_round_useful(last: Duration, before_last: Option<Duration>) -> bool {
    last > SHORT_ROUND && before_last.is_none_or(|before| last < before * 9 / 10)
}

/// Whether serving on would only make providers wait longer for the final backup.
fn is_falling_behind(elapsed: Duration, growth_bytes: i64) -> bool {
    elapsed > SHORT_COPY_TIMEOUT && growth_bytes > GROWTH_BYTES_MAX
}

impl Node<'_> {
    /// Copies ahead and drains. `serving` cores have started. Returns the timeout of the final backup.
    pub(super) fn prepare_stop(&mut self, serving: usize) -> Duration {
        let drain = Duration::from_millis(self.config.node.drain_ms);
        let shutdown = Duration::from_millis(self.config.node.shutdown_ms) + SHUTDOWN_MARGIN;
        systemd::stopping();
        systemd::extend_timeout(
            COPY_TIMEOUT + drain + SHORT_COPY_TIMEOUT + shutdown + BACKUP_TIMEOUT,
        );
        if self.is_socket_stored && self.may_copy_ahead(serving) {
            self.copy_while_remainder_shrinks();
        }
        if serving > 0 {
            self.drain(serving);
        }
        let began = self.state.system().now();
        let has_just_copied = self.is_socket_stored && drain.is_zero();
        if !has_just_copied && self.may_copy_ahead(serving) {
            self.fail_readiness();
            self.copy_round(began + SHORT_COPY_TIMEOUT);
        }
        match self.is_socket_stored {
            true => BACKUP_TIMEOUT,
            false => self.state.system().until(began + BACKUP_TIMEOUT),
        }
    }

    fn may_copy_ahead(&self, serving: usize) -> bool {
        let is_retiring = self.fleet().is_some_and(|fleet| fleet.is_retiring());
        serving == self.cores && self.may_back_up() && self.held.is_empty() && !is_retiring
    }

    fn copy_while_remainder_shrinks(&mut self) {
        tracing::info!(
            "uploading ahead of the final backup, for at most {} s: hooks are still accepted; send \
             the signal again to stop now",
            COPY_TIMEOUT.as_secs()
        );
        let end = self.state.system().now() + COPY_TIMEOUT;
        let mut previous = None;
        while let Some(took) = self.copy_round(end)
            && is_another_round_useful(took, previous)
        {
            previous = Some(took);
        }
    }

    /// Returns how long the round took, or `None` if no other may follow. An unfinished one continues beside the
    /// shutdown.
    fn copy_round(&mut self, end: Instant) -> Option<Duration> {
        let began = self.state.system().now();
        let uncopied_bytes = self.uncopied_bytes();
        let mut has_ended = self.services.backups.copy_ahead(self.state.system());
        self.serve_until(end, |node| {
            let elapsed = node.state.system().now() - began;
            has_ended() || is_falling_behind(elapsed, node.uncopied_bytes() - uncopied_bytes)
        });
        let may_continue = has_ended() && !self.is_interrupted() && self.state.system().now() < end;
        may_continue.then(|| self.state.system().now() - began)
    }

    /// The bytes written to the WAL minus those copied. Only the changes of this number have a meaning, because a
    /// backup omits finished segments.
    fn uncopied_bytes(&self) -> i64 {
        let appended = self.registry.total(Metric::StoreAppendedBytes, 0);
        appended as i64
            - self
                .services
                .backups
                .shared
                .copied_bytes
                .load(Ordering::Relaxed) as i64
    }

    fn fail_readiness(&self) {
        for core in 0..self.cores {
            self.call(core, |core| core.services.health.begin_drain(core));
        }
    }

    /// Drains until `node.drain_ms` has passed, a second stop signal arrives or a core fails.
    fn drain(&mut self, serving: usize) {
        let drain_ms = self.config.node.drain_ms;
        // Without backups, a node learns of no other. A drain period is of use only if there is one.
        let has_successor = self.fleet().map_or(drain_ms > 0, |fleet| {
            fleet
                .registry
                .view()
                .iter()
                .any(|(id, node)| *id != fleet.id && node.seems_to_serve())
        });
        self.state
            .gaps()
            .has_successor
            .fetch_or(has_successor, Ordering::Relaxed);
        let is_retiring = self.fleet().is_some_and(|fleet| fleet.is_retiring());
        let has_served = serving == self.cores;
        if self.is_socket_stored && drain_ms == 0 && has_served && !has_successor && !is_retiring {
            for core in 0..self.cores {
                self.call(core, |core| core.services.health.stay_ready(core));
            }
        }
        if drain_ms == 0 || self.is_interrupted() {
            return;
        }
        self.fail_readiness();
        tracing::info!(
            "draining for {drain_ms} ms: /ready returns 503 and hooks are still accepted; send \
             the signal again to stop now"
        );
        let end = self.state.system().now() + Duration::from_millis(drain_ms);
        self.serve_until(end, |_| false);
    }

    fn is_interrupted(&self) -> bool {
        self.held.iter().any(interrupts)
    }

    /// Returns when `is_done` is true, at `end`, or after an interruption.
    fn serve_until(&mut self, end: Instant, mut is_done: impl FnMut(&Self) -> bool) {
        while !is_done(self) {
            let left = self.state.system().until(end);
            if left.is_zero() || self.is_interrupted() {
                return;
            }
            match self.receive(left.min(POLL_INTERVAL)) {
                // The later steps handle it. A signal also ends a retirement.
                Ok(event) if interrupts(&event) => self.held.push_back(event),
                Ok(Event::Signal(_)) => tracing::warn!("reload ignored: the node is stopping"),
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// A second stop signal, or the failure of a core.
fn interrupts(event: &Event) -> bool {
    match event {
        Event::Signal(signal) => signals::stops(*signal),
        other => matches!(other, Event::Failed { .. } | Event::Stopped { .. }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_cut_short_only_if_the_remainder_has_clearly_grown() {
        for (seconds, growth_bytes, expected) in [
            (2, 9 << 20, false),
            (6, 9 << 20, true),
            (50, 8192, false),
            (50, -9 << 20, false),
        ] {
            let elapsed = Duration::from_secs(seconds);
            assert_eq!(
                is_falling_behind(elapsed, growth_bytes),
                expected,
                "{seconds} s, {growth_bytes}"
            );
        }
    }

    #[test]
    fn rounds_continue_while_the_remainder_is_large_and_shrinks() {
        for (last_ms, before_ms, expected) in [
            (200, None, false),
            (13_000, None, true),
            (4_000, Some(13_000), true),
            (400, Some(1_200), false),
            (12_000, Some(13_000), false),
            (20_000, Some(13_000), false),
        ] {
            let before = before_ms.map(Duration::from_millis);
            let is_useful = is_another_round_useful(Duration::from_millis(last_ms), before);
            assert_eq!(is_useful, expected, "{last_ms} ms after {before:?}");
        }
    }
}
