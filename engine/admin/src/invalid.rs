//! The `invalid_value` error, with the valid values of each key. Pure.

use ankusa_jobs::replay::job::Kind;

use super::reply::Refused;

/// As milliseconds, these times are before March 1973, so they must have been given in seconds.
const TIMES_IN_SECONDS: std::ops::Range<u64> = 1..100_000_000_000;

/// Builds the error for an invalid value of `key`. For a well-known key, it also says which values are expected.
pub(super) fn invalid(key: &str) -> Refused {
    let expected = match key {
        "tenant" | "source" => "a name of 1 to 64 letters, digits, - and _",
        "sink" => "a name of 1 to 64 letters, digits, - and _; not for the kind quarantine",
        "to_source" | "to_sink" => {
            "a name of 1 to 64 letters, digits, - and _; only for the kind dlq, together with source"
        }
        "since" | "until" => "milliseconds since 1970 or an RFC 3339 time",
        "delivered_since" | "delivered_until" => "a time like `since`; only for the kind events",
        "died_since" | "died_until" => {
            "milliseconds since 1970 or an RFC 3339 time; only for the kind dlq"
        }
        "status" => {
            "an HTTP error status (404), a class (5xx), a cause (timeout), filter, cancelled, mismatch or unknown; only for dead letters and events"
        }
        "reason" => &[Kind::Dlq, Kind::Quarantine]
            .map(|kind| format!("for {}: {}", kind.word(), kind.reasons().join(", ")))
            .join("; "),
        "id" => "a hook id (a UUID)",
        "ids" => "a list of 1 to 1000 hook ids",
        "key" => "a dedupe key",
        "kind" => "dlq, quarantine, archive or events",
        "event_type" => {
            "event types or patterns, separated by commas, of at most 4096 bytes; only for events"
        }
        "field" => {
            "NAME=VALUE, with an indexed field or *, and a value of 1 to 256 bytes; only for events"
        }
        "where" => "an expression of at most 4096 bytes; only for events",
        "text" => "1 to 4096 bytes; only for events",
        "state" => "running, paused or cancelled",
        "deliveries" => "dead_letter",
        "cursor" => "the value of next in the previous response",
        "all" => "either filters or all=true",
        "for_ms" => "milliseconds from 0 to 30 days",
        "headers" => "a list of NAME: VALUE",
        "revision" => "a whole number",
        "retry_now" => "true",
        "archived" | "kept" | "reveal" | "keep_secrets" | "body" | "details" | "dry_run"
        | "paused" => "true or false",
        _ => return Refused::bad("invalid_value").with("key", key),
    };
    invalid_because(key, format!("expected {expected}"))
}

pub(super) fn invalid_because(key: &str, reason: impl Into<String>) -> Refused {
    Refused::bad("invalid_value")
        .with("key", key)
        .with("reason", reason)
}

pub(super) fn out_of_range(key: &str, max: impl std::fmt::Display) -> Refused {
    invalid_because(key, format!("expected an integer from 1 to {max}"))
}

/// Refuses a period that is reversed or given in seconds. Each bound comes with its key.
pub(super) fn check_period(
    first: (&str, Option<u64>),
    last: (&str, Option<u64>),
) -> Result<(), Refused> {
    for (key, time) in [first, last] {
        if time.is_some_and(|time| TIMES_IN_SECONDS.contains(&time)) {
            return Err(invalid_because(
                key,
                "expected milliseconds since 1970, not seconds",
            ));
        }
    }
    if last.1.is_some() && last.1 < first.1 {
        return Err(invalid_because(
            last.0,
            format!("must not be earlier than {}", first.0),
        ));
    }
    Ok(())
}
