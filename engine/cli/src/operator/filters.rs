//! Arguments that several commands share.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ankusa_api::{Names, Status};
use ankusa_config::parse_duration_ms;
use ankusa_delivery::dispatch::retry::dead_code::StatusFilter;
use ankusa_jobs::replay::job::{OUTCOMES, STATES, parse_field};
use ankusa_routing::Condition;
use ankusa_runtime::eprint;
use ankusa_runtime::text::counted;
use ankusa_syntax::expression::SyntaxError;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};

use super::requests::Filter;
use super::tenant::scope;
use super::{Context, Failure};
use crate::args::{hook_id, name, sink_name, source_name};

#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// Filter by tenant. A purge, replay or release needs it if --source or --sink matches several
    #[arg(long, value_parser = name)]
    tenant: Option<String>,
    /// Filter by source
    #[arg(long, value_parser = source_name)]
    source: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct HookFilter {
    #[command(flatten)]
    names: NameArgs,
    /// Only hooks received at or after this time: an age (2h, 7d), a date in UTC, today, yesterday, or RFC 3339 (2026-12-01T09:00Z)
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<u64>,
    /// Only hooks received at or before this time; a date includes the whole day
    #[arg(long, value_name = "TIME", value_parser = end_time)]
    until: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct DeadFilter {
    #[command(flatten)]
    hooks: HookFilter,
    /// Filter by sink
    #[arg(long, value_parser = sink_name)]
    sink: Option<String>,
    /// Filter by the last failure: a status (404), a class (5xx), a cause (timeout), filter, cancelled, mismatch or unknown
    #[arg(long, value_parser = status)]
    status: Option<Value>,
}

#[derive(Debug, Args)]
pub(crate) struct EventFilter {
    #[command(flatten)]
    hooks: HookFilter,
    /// Only hooks that --sink, or any sink, confirmed at or after this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    delivered_since: Option<u64>,
    /// Only hooks that --sink, or any sink, confirmed at or before this time
    #[arg(long, value_name = "TIME", value_parser = end_time)]
    delivered_until: Option<u64>,
    /// Only hooks with a delivery to this sink; for `resend`, the destination
    #[arg(long, value_parser = sink_name)]
    sink: Option<String>,
    /// Filter by event type; * matches any text, and commas separate alternatives
    #[arg(long = "type", value_name = "TYPE", value_parser = NonEmptyStringValueParser::new())]
    event_type: Option<String>,
    /// Filter by the result of the source's group_by
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Only the elements of the batch with this id
    #[arg(long, value_name = "ID", value_parser = hook_id)]
    batch: Option<String>,
    /// Filter by the state of the hook
    #[arg(long, value_parser = STATES)]
    state: Option<String>,
    /// Only the hooks behind this count of `ankusa report`, at --sink or at any sink
    #[arg(long, value_parser = OUTCOMES)]
    outcome: Option<String>,
    /// Only hooks with an attempt that failed with this status (404), class (5xx) or cause (timeout), or with a
    /// dead letter whose status is cancelled or mismatch
    #[arg(long, value_parser = status)]
    status: Option<Value>,
    /// Filter by the reason for which a request was refused or put in quarantine
    #[arg(long, value_parser = name)]
    reason: Option<String>,
    /// Filter by a field in the source's index, such as customer=cus_1. The name * means any field
    #[arg(long, value_name = "NAME=VALUE", value_parser = field)]
    field: Option<String>,
    /// Only hooks whose body has this text, in any letter case, also inside JSON escapes and form values. It reads
    /// stored and archived requests, and is refused for the read-only token
    #[arg(long, allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    text: Option<String>,
    /// Only hooks for which this expression is true, such as "body.customer == 'cus_1'". It reads
    /// stored and archived requests, and is refused for the read-only token
    #[arg(long = "where", value_name = "EXPRESSION", value_parser = condition)]
    condition: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Page {
    /// Maximum number of entries, 1 to 1000
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) limit: u16,
    /// Continue after an earlier page
    #[arg(long)]
    pub(super) cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Only this hook; repeat it or separate ids with commas
    #[arg(long = "id", value_name = "ID", value_delimiter = ',', value_parser = hook_id)]
    pub(super) ids: Option<Vec<String>>,
    /// Select everything; required if there is no filter
    #[arg(long, conflicts_with = "ids")]
    pub(super) all: bool,
    /// Only count what would be deleted
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, short)]
    pub(super) yes: bool,
}

impl NameArgs {
    pub(super) fn with_sink(self, sink: Option<String>) -> Names {
        Names {
            tenant: self.tenant,
            source: self.source,
            sink,
        }
    }
}

impl HookFilter {
    pub(super) fn into_filter(self) -> Filter {
        Filter {
            since: self.since,
            until: self.until,
            ..self.names.with_sink(None).into()
        }
    }
}

impl DeadFilter {
    pub(super) fn into_filter(self) -> Filter {
        let mut filter = self.hooks.into_filter();
        (filter.names.sink, filter.status) = (self.sink, self.status);
        filter
    }
}

impl EventFilter {
    pub(super) fn into_filter(self) -> Filter {
        let mut filter = self.hooks.into_filter();
        filter.names.sink = self.sink;
        Filter {
            status: self.status,
            reason: self.reason,
            event_type: self.event_type,
            group: self.group,
            batch: self.batch,
            state: self.state,
            outcome: self.outcome,
            condition: self.condition,
            text: self.text,
            field: self.field,
            delivered_since: self.delivered_since,
            delivered_until: self.delivered_until,
            ..filter
        }
    }
}

/// Limits a filter to the hooks that have arrived by the node's clock, so that a command acts on those that it has
/// counted, however long the operator takes to confirm.
pub(super) fn pin_arrivals(context: &Context<'_>, filter: &mut Filter) -> Result<u64, Failure> {
    let now_ms = context.get::<Status>("/v1/status")?.now;
    // A period must not end before it starts.
    let last_ms = now_ms.max(filter.since.unwrap_or(0));
    filter.until = Some(filter.until.map_or(last_ms, |until| until.min(last_ms)));
    Ok(now_ms)
}

/// Like [`pin_arrivals`], and also excludes the deliveries that become dead letters later.
pub(super) fn pin_dead_letters(context: &Context<'_>, filter: &mut Filter) -> Result<(), Failure> {
    let now_ms = pin_arrivals(context, filter)?;
    // The node stores the time of a failure in whole seconds, so the count must wait for the end of this one.
    let rest_ms = 1000 - now_ms % 1000;
    filter.died_until = Some(now_ms + rest_ms - 1);
    std::thread::sleep(Duration::from_millis(rest_ms));
    Ok(())
}

/// Asks a question on the terminal. Returns `None` if there is no terminal.
pub(crate) fn ask(question: &str) -> io::Result<Option<bool>> {
    if !io::stdin().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(Some(matches!(
        answer.trim().to_ascii_lowercase().as_str(),
        "y" | "yes"
    )))
}

/// Fails unless the operator confirms a permanent deletion. `usage` says how to confirm without a terminal.
pub(super) fn confirm_deletion(question: &str, usage: &'static str) -> Result<(), Failure> {
    match ask(question)? {
        None => Err(Failure::Usage(usage)),
        Some(true) => Ok(()),
        Some(false) => Err(Failure::Failed("cancelled; nothing was deleted")),
    }
}

/// `usage` is the error for a command that selects nothing.
pub(super) fn require_filter_or_all(
    filter: &Filter,
    ids: Option<&[String]>,
    all: bool,
    usage: &'static str,
) -> Result<(), Failure> {
    match (*filter != Filter::default() || ids.is_some(), all) {
        (false, false) => Err(Failure::Usage(usage)),
        (true, true) => Err(Failure::Usage("--all cannot be combined with a filter")),
        _ => Ok(()),
    }
}

impl PurgeArgs {
    /// Requires either a filter or `--all`.
    pub(super) fn check(&self, filter: &Filter) -> Result<(), Failure> {
        let usage = "give a filter such as --source or --id, or --all";
        require_filter_or_all(filter, self.ids.as_deref(), self.all, usage)
    }

    pub(super) fn confirm(&self, what: &str, names: &Names) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let scope = match names.tenant.is_none() && self.ids.is_none() {
            true => " (all tenants)".into(),
            false => scope(names),
        };
        confirm_deletion(
            &format!("Permanently delete {what}{scope}?"),
            "a purge is permanent; confirm it with --yes, or count with --dry-run",
        )
    }

    /// The result of a purge as JSON and as text.
    pub(super) fn summary(&self, count: u64, noun: &str, names: &Names) -> (Value, String) {
        let (verb, purged) = if self.dry_run {
            ("Would purge", 0)
        } else {
            ("Purged", count)
        };
        (
            json!({ "dry_run": self.dry_run, "matched": count, "purged": purged, "tenant": names.tenant }),
            format!("{verb} {}{}.", counted(count, noun), scope(names)),
        )
    }
}

/// Like [`time`], but a date means the end of that day.
fn end_time(text: &str) -> Result<u64, &'static str> {
    time(&format!("{}T23:59:59.999Z", as_date(text))).or_else(|_| time(text))
}

/// Replaces `today` and `yesterday` with their dates in UTC.
fn as_date(text: &str) -> String {
    let hours = match text.to_ascii_lowercase().as_str() {
        "today" => 0,
        "yesterday" => 24,
        _ => return text.into(),
    };
    let at = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(hours);
    format!("{:.10}", at.to_string())
}

/// Parses a time into milliseconds since 1970. A date means the start of that day in UTC. A time of
/// day without an offset is ambiguous and rejected.
pub(super) fn time(text: &str) -> Result<u64, &'static str> {
    let millis = |at: jiff::Timestamp| u64::try_from(at.as_millisecond()).ok();
    let age = || {
        let age =
            Some(text.trim_end_matches(" ago")).filter(|age| age.ends_with(char::is_alphabetic))?;
        millis(jiff::Timestamp::now())?.checked_sub(parse_duration_ms(age)?)
    };
    let from_api = text.parse().ok().filter(|_| text.len() == 13);
    from_api
        .or_else(|| millis(text.replace(" UTC", "Z").parse().ok()?))
        .or_else(|| millis(format!("{}T00:00Z", as_date(text)).parse().ok()?))
        .or_else(age)
        .ok_or(
            "expected an age (7d), a date (2026-12-01) or a time with an offset (2026-12-01T09:00Z)",
        )
}

fn field(text: &str) -> Result<String, &'static str> {
    parse_field(text)
        .map(|_| text.into())
        .ok_or("expected NAME=VALUE, with a value of 1 to 256 bytes")
}

fn condition(text: &str) -> Result<String, SyntaxError> {
    Condition::compile(text).map(|_| text.into())
}

fn status(text: &str) -> Result<Value, &'static str> {
    match StatusFilter::parse(text) {
        Some(StatusFilter::Status(status)) => Ok(status.into()),
        Some(filter) => Ok(filter.to_string().into()),
        None => Err(
            "expected an HTTP error status (404), a class (5xx), a cause (timeout, connect, tls), filter, cancelled, mismatch or unknown",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_times_are_rejected() {
        for text in [
            "2026-01-01",
            "2026-01-01T00:00Z",
            "2026-01-01 02:00:00+02:00",
            "2026-01-01 00:00:00 UTC",
            "1767225600000",
        ] {
            assert_eq!(time(text), Ok(1_767_225_600_000), "{text}");
        }
        assert_eq!(end_time("2025-12-31"), Ok(1_767_225_599_999));
        assert_eq!(end_time("2026-01-01T00:00Z"), Ok(1_767_225_600_000));
        assert!(time("2d") < time("yesterday") && end_time("Yesterday") < time("today"));
        assert_eq!(end_time("yesterday").map(|ms| (ms + 1) % 86_400_000), Ok(0));
        assert!(time("7d ago").is_ok() && time("7d") < time("1h30m"));
        for text in [
            "",
            "5",
            "1767225600",
            "2026-01-01T00:00",
            "1M",
            "-2h",
            "99999d",
        ] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
