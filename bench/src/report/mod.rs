//! The output of a benchmark: `report.json`, `rounds.csv`, `percentiles.csv` and a table on the terminal.
//!
//! A figure is the median, minimum and maximum over the rounds of one run. It is always reported with that
//! spread, the host description and the settings. A p99 is one value, from the requests of all rounds together.

mod columns;
mod goal;
mod summary;
mod write;

pub use columns::{Row, Value, load_row, number, text};
pub(crate) use goal::Goal;
pub use summary::{Figure, Summary};
pub use write::{Report, ReportError, default_out};
