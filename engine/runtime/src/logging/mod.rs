//! Logging through a bounded queue that one thread writes to standard error.
//!
//! This module owns the subscriber (text or JSON lines), the log level and the writer thread. A core formats
//! a line and queues it. If the queue is full, the line is dropped and counted, so a blocked standard error
//! never stalls a shard. The number of dropped lines is a metric, and is logged when the queue has drained.
//!
//! Messages that traffic or faults can trigger repeatedly must use `ankusa_limits::log_limited!`,
//! which logs at most once per interval.
//!
//! Logging is set up once at startup and used from every thread.

mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use thiserror::Error;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

use super::escape;

pub(crate) use writer::{LineWriter, WriterThread};

/// Why logging could not be set up.
#[derive(Debug, Error)]
pub enum LogError {
    /// The writer thread could not be started.
    #[error("cannot start the logging thread: {0}")]
    Thread(#[from] io::Error),
    /// A global subscriber is already installed.
    #[error("logging is set up already")]
    AlreadySet,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    /// Human-readable text.
    Text {
        /// Whether to use ANSI colors.
        with_colours: bool,
    },
    /// One JSON object per line.
    Json,
}

static LINES: OnceLock<LineWriter> = OnceLock::new();

/// The number of log lines that this process has dropped.
pub fn dropped_count() -> u64 {
    LINES.get().map_or(0, LineWriter::dropped_count)
}

/// Escapes each line, so that no field can pass a control character to the reader's terminal.
struct Escaping(LineWriter, LineFormat);

impl io::Write for Escaping {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        let escaped = match self.1 {
            LineFormat::Json => escape::json(&text),
            LineFormat::Text { with_colours: true } => escape::text(&text, &['\n', '\x1b']),
            LineFormat::Text { .. } => escape::text(&text, &['\n']),
        };
        self.0.put(escaped.as_bytes());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log of the process. Dropping it does not flush: call [`Log::close`].
pub struct Log {
    thread: WriterThread,
    level: reload::Handle<LevelFilter, Registry>,
}

impl Log {
    /// Installs the process's subscriber, which writes to standard error.
    pub fn start(level: LevelFilter, format: LineFormat) -> Result<Log, LogError> {
        let note: fn(u64) -> String = match format {
            LineFormat::Text { .. } => |count| format!("{count} log lines were dropped\n"),
            LineFormat::Json => |count| {
                format!(
                    "{{\"level\":\"WARN\",\"message\":\"log lines were dropped\",\"count\":{count}}}\n"
                )
            },
        };
        let (writer, thread) = writer::start(io::stderr(), note)?;
        let writer = move || Escaping(writer.clone(), format);
        let (filter, level) = reload::Layer::new(level);
        // The HTTP/2 library warns about each unexpected frame, so any client could flood the log.
        let libraries = tracing_subscriber::filter::Targets::new()
            .with_default(LevelFilter::TRACE)
            .with_target("h2", LevelFilter::ERROR);
        let registry = tracing_subscriber::registry().with(filter).with(libraries);
        let set = match format {
            LineFormat::Text { with_colours } => registry
                .with(
                    fmt::layer()
                        .with_ansi(with_colours)
                        .with_target(false)
                        .with_writer(writer),
                )
                .try_init(),
            LineFormat::Json => {
                let layer = fmt::layer()
                    .json()
                    .flatten_event(true)
                    .with_current_span(false)
                    .with_span_list(false);
                registry.with(layer.with_writer(writer)).try_init()
            }
        };
        set.map_err(|_| LogError::AlreadySet)?;
        _ = LINES.set(thread.lines());
        Ok(Log { thread, level })
    }

    /// Changes the log level, as a configuration reload does.
    pub fn set_level(&self, level: LevelFilter) {
        // This fails only if the subscriber was dropped, and it lives as long as the process.
        _ = self.level.reload(level);
    }

    /// Writes the queued lines, waiting at most `timeout`. Lines logged after that are lost.
    pub fn close(self, timeout: Duration) {
        self.thread.close(timeout);
    }
}
