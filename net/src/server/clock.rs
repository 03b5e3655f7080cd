//! The coarse clock of one core's server: monotonic milliseconds and the value of the `Date` header. The server's
//! periodic timeout check calls `tick`, so a request needs no system call for the time. Only that core uses it.

use std::cell::Cell;
use std::io::Write as _;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use httpdate::HttpDate;

/// Length of an HTTP date.
pub(crate) const DATE_LEN: usize = 29;

pub(crate) struct Clock {
    start: Instant,
    is_manual: Cell<bool>,
    now_ms: Cell<u64>,
    date_s: Cell<u64>,
    date: Cell<[u8; DATE_LEN]>,
}

impl Clock {
    pub(crate) fn new() -> Self {
        let clock = Clock {
            start: Instant::now(),
            is_manual: Cell::new(false),
            now_ms: Cell::new(0),
            date_s: Cell::new(u64::MAX),
            date: Cell::new([0; DATE_LEN]),
        };
        clock.tick();
        clock
    }

    /// Milliseconds since the server began, as of the last `tick`.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    pub(crate) fn date(&self) -> [u8; DATE_LEN] {
        self.date.get()
    }

    /// Adds `ms` and detaches the clock from real time permanently. For tests.
    pub(crate) fn advance_manually(&self, ms: u64) {
        self.is_manual.set(true);
        self.now_ms.set(self.now_ms.get() + ms);
    }

    /// Reads the clocks. Returns the milliseconds since the last call.
    pub(crate) fn tick(&self) -> u64 {
        let before_ms = self.now_ms.get();
        if !self.is_manual.get() {
            self.now_ms
                .set(u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX));
        }
        let wall_s = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |d| d.as_secs());
        if wall_s != self.date_s.get() {
            self.date_s.set(wall_s);
            self.date.set(http_date(wall_s));
        }
        self.now_ms.get() - before_ms
    }
}

/// Formats Unix seconds as an HTTP date, such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn http_date(unix_s: u64) -> [u8; DATE_LEN] {
    /// The end of the year 9999. `httpdate` panics after it.
    const LATEST_S: u64 = 253_402_300_799;
    let date = HttpDate::from(UNIX_EPOCH + Duration::from_secs(unix_s.min(LATEST_S)));
    let mut out = [0; DATE_LEN];
    write!(&mut out[..], "{date}").expect("an HTTP date has a fixed length");
    out
}

#[cfg(test)]
mod tests {
    use super::http_date;

    #[test]
    fn dates_are_those_of_the_calendar() {
        let check = |unix_s, expected: &str| {
            assert_eq!(std::str::from_utf8(&http_date(unix_s)).unwrap(), expected)
        };
        check(0, "Thu, 01 Jan 1970 00:00:00 GMT");
        check(784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT");
        check(951_782_399, "Mon, 28 Feb 2000 23:59:59 GMT");
        check(951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT");
        check(1_798_761_599, "Thu, 31 Dec 2026 23:59:59 GMT");
        check(u64::MAX, "Fri, 31 Dec 9999 23:59:59 GMT");
        check(4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT");
    }
}
