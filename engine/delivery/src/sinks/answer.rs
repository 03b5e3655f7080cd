//! Maps an HTTP sink's response to an outcome.
//!
//! | Status | Outcome |
//! |---|---|
//! | 2xx | delivered |
//! | 400 401 403 404 410 413 422 | rejected permanently |
//! | 3xx | retried |
//! | 408 429 5xx | retried, after `Retry-After` if present |
//! | anything else | retried |
//!
//! A redirect is not followed, because that would send the hook elsewhere or as a GET. Once the operator
//! corrects the URL, the waiting hooks are delivered without a replay.
//!
//! A sink's `retry_statuses` and `permanent_statuses` override this table. The functions are pure.

use std::time::{Duration, SystemTime};

use ankusa_config::delivery::StatusRules;

use crate::dispatch::{AttemptCause, AttemptOutcome, RETRY_AFTER_MS_MAX};

/// The outcome of a response under the default rules. `now_ms` is the wall-clock time, needed if `Retry-After` is a date.
#[inline]
pub(crate) fn judge_by_table(
    status: u16,
    retry_after: Option<&[u8]>,
    now_ms: u64,
) -> AttemptOutcome {
    match status {
        200..=299 => AttemptOutcome::Delivered,
        300..=399 => AttemptOutcome::retry(AttemptCause::Redirect(status)),
        400 | 401 | 403 | 404 | 410 | 413 | 422 => AttemptOutcome::Permanent {
            cause: AttemptCause::Status(status),
        },
        _ => AttemptOutcome::Retry {
            cause: AttemptCause::Status(status),
            retry_after_ms: match status {
                408 | 429 | 500..=599 => retry_after.and_then(|v| parse_retry_after(v, now_ms)),
                _ => None,
            },
        },
    }
}

/// As [`judge`], with the sink's own status rules applied first.
pub(super) fn judge_with(
    rules: &StatusRules,
    status: u16,
    retry_after: Option<&[u8]>,
    now_ms: u64,
) -> AttemptOutcome {
    let cause = AttemptCause::Status(status);
    match rules.is_retried(status) {
        None => judge_by_table(status, retry_after, now_ms),
        Some(false) => AttemptOutcome::Permanent { cause },
        Some(true) => AttemptOutcome::Retry {
            cause,
            retry_after_ms: retry_after.and_then(|value| parse_retry_after(value, now_ms)),
        },
    }
}

/// Parses `Retry-After` into milliseconds from now, at most `RETRY_AFTER_MS_MAX`. A past date gives 0.
/// Returns `None` if the value is neither a number of seconds nor an HTTP date.
pub fn parse_retry_after(value: &[u8], now_ms: u64) -> Option<u64> {
    let text = std::str::from_utf8(value).ok()?.trim_ascii();
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        let seconds = text.parse::<u64>().unwrap_or(u64::MAX);
        return Some(seconds.saturating_mul(1000).min(RETRY_AFTER_MS_MAX));
    }
    let date = httpdate::parse_http_date(text).ok()?;
    let now = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(now_ms))?;
    let wait = date.duration_since(now).unwrap_or_default();
    Some(
        u64::try_from(wait.as_millis()).map_or(RETRY_AFTER_MS_MAX, |ms| ms.min(RETRY_AFTER_MS_MAX)),
    )
}
