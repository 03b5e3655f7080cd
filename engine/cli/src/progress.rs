//! A progress bar on standard error. It is drawn only on a terminal, and erased when dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

pub(super) struct Progress(ProgressBar);

impl Progress {
    /// Shows a spinner and the elapsed time until the total is known.
    pub(super) fn new(what: impl Into<String>) -> Progress {
        let bar = ProgressBar::new_spinner()
            .with_message(what.into())
            .with_finish(ProgressFinish::AndClear);
        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
            bar.set_style(style);
        }
        if !bar.is_hidden() {
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        Progress(bar)
    }

    pub(super) fn rename(&mut self, what: &str) {
        self.0.set_message(what.to_owned());
    }

    pub(super) fn show(&mut self, done: u64, total: u64) {
        if self.0.length().is_none()
            && let Ok(style) = ProgressStyle::with_template("{msg} {bar:30} {percent}%, {eta} left")
        {
            self.0.set_style(style);
        }
        self.0.set_length(total.max(done));
        self.0.set_position(done);
    }

    pub(super) fn end(&mut self) {
        self.0.finish_and_clear();
    }
}
