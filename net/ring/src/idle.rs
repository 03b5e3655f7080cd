//! Chooses how a core waits, so that an idle core counts as idle.
//!
//! Linux counts a sleep in `io_uring_enter` as I/O wait if the ring has any request, and a core's ring always has
//! one. Since Linux 6.15, a flag prevents that. Before, `poll` does, at the cost of a second system call.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_millis(100);
/// A core that waits more often in a window is busy, and saves the second system call.
const IDLE_WAITS_MAX: u32 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// In `io_uring_enter`, counted as I/O wait.
    Counted,
    /// In `io_uring_enter`, with `IORING_ENTER_NO_IOWAIT`.
    Flagged,
    /// In `poll` on the ring's descriptor.
    Polled,
}

pub(crate) struct Waits {
    has_flag: bool,
    window_end: Instant,
    in_window: u32,
    in_last_window: u32,
}

impl Waits {
    pub(crate) fn new(has_flag: bool, now: Instant) -> Waits {
        #[cfg(test)]
        let has_flag = has_flag && !crate::tests::IS_OLD_KERNEL.get();
        Waits {
            has_flag,
            window_end: now + WINDOW,
            in_window: 0,
            in_last_window: 0,
        }
    }

    /// A wait that submits disk I/O is real I/O wait, for which Linux also keeps the CPU's frequency up.
    pub(crate) fn choose(&mut self, is_for_disk: bool, clock: impl FnOnce() -> Instant) -> Wait {
        if is_for_disk {
            return Wait::Counted;
        }
        if self.has_flag {
            return Wait::Flagged;
        }
        let now = clock();
        if now >= self.window_end {
            self.window_end = now + WINDOW;
            self.in_last_window = std::mem::take(&mut self.in_window);
        }
        self.in_window += 1;
        match self.in_window.max(self.in_last_window) > IDLE_WAITS_MAX {
            true => Wait::Counted,
            false => Wait::Polled,
        }
    }
}
