//! Reads the minutes in which release 0.7.0 has refused verified requests.
//!
//! That release stored a bit mask for each hour among a source's counts. This file converts such a mask into *gaps*,
//! the periods in which an event may have been missed. It does no I/O.

use ankusa_cores::ingest::MINUTE_MS;
use ankusa_runtime::gaps::{Cause, Gap};
use ankusa_wal::state::tally::HOUR_MS;

/// Returns a gap for each minute of `hour` whose bit is set in `minutes`. Hours are numbered from 1970.
pub(super) fn gaps(hour: u32, minutes: u64) -> impl Iterator<Item = Gap> {
    let refused = (0..60_u64).filter(move |minute| (minutes >> minute) & 1 == 1);
    refused.map(move |minute| {
        let start_ms = u64::from(hour) * HOUR_MS + minute * MINUTE_MS;
        Gap::new(Cause::Refused, start_ms..start_ms + MINUTE_MS)
    })
}
