//! Explains why a backup has been running for more than a minute: either `backup.bytes_per_s` or the speed of the store
//! or host limits it. Runs on the admin core.

use std::sync::atomic::Ordering;

use ankusa_backup::Shared;
use ankusa_ring::lock;
use ankusa_runtime::system::System;
use ankusa_runtime::text::size;

const REPORT_AFTER_S: u64 = 60;

pub(super) fn delay(store: &Shared, system: &System) -> Option<String> {
    let began = (*lock(&store.running))?;
    let now = store.mark(system);
    let limit = store.bytes_per_s.load(Ordering::Relaxed);
    describe(
        (now.at - began.at).as_secs(),
        now.bytes - began.bytes,
        limit,
        &store.place,
    )
}

fn describe(seconds: u64, bytes: u64, limit: u64, place: &str) -> Option<String> {
    if seconds < REPORT_AFTER_S {
        return None;
    }
    let rate = bytes / seconds;
    // The limit is named as the cause if the backup reaches at least half of that rate, because the pauses that the
    // limit imposes then take at least half of the time.
    let cause = match rate >= limit / 2 {
        true => "backup.bytes_per_s limits it; raise that and reload".into(),
        false => format!("the speed of {place}, or a busy CPU or disk, limits it"),
    };
    Some(format!(
        "a backup has been running for {} min at {} per second, and {cause}",
        seconds / 60,
        size(rate)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_backup_is_blamed_on_the_limit_only_near_it() {
        let text =
            |seconds, rate| describe(seconds, seconds * rate, 1000, "s3://b").unwrap_or_default();
        assert_eq!(text(59, 1000), "");
        assert!(text(600, 750).contains("backup.bytes_per_s limits it"));
        assert!(text(600, 0).contains("the speed of s3://b, or a busy CPU"));
    }
}
