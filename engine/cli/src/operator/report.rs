//! `ankusa report`: what became of the hooks of a period.

mod settle;

use std::time::{Duration, Instant};

use ankusa_api::verdict::advice::{self, explain_all};
use ankusa_api::verdict::missed::SOURCES_MAX;
use ankusa_api::{DownPeriod, Finding, InexactPeriod, MissedEvents, Report, Verdict, to_value};
use ankusa_health::counts::Cause as Inexact;
use ankusa_jobs::scan::unfinished::RUNNING_MS;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::{Cause, UNNAMED};
use clap::Args;
use serde::Serialize;
use serde_json::Value;

use super::filters::{HookFilter, time};
use super::requests::Filter;
use super::{Context, Failure, Format, problems};
use crate::admin_client::{CallError, Response};
use crate::args::{sink_name, source_name};
use crate::output::{date, escape, has_one_reader, path, prose, table};
use crate::scope;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PAGE_SOURCES: usize = 500;
/// The `hook list` commands that are printed without `--filters`.
const COMMANDS_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(mut_arg("since", |arg| arg.help("The start of the period, rounded down to the hour: an age (2h, 7d), a date in UTC, or RFC 3339 [default: 24h]")))]
#[command(mut_arg("until", |arg| arg.help("The end of the period, rounded up to the hour; a date includes the whole day")))]
#[command(mut_arg("tenant", |arg| arg.help("Filter by tenant")))]
#[command(mut_arg("source", |arg| arg.value_parser(|text: &str| if text == UNNAMED.source { Ok(text.to_owned()) } else { source_name(text) })))]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    hooks: HookFilter,
    /// Count only the deliveries to this sink
    #[arg(long, value_parser = sink_name)]
    sink: Option<String>,
    /// Also show the totals of each hour
    #[arg(long)]
    hourly: bool,
    /// Print the `hook list` command of every count, and not only for hooks that were not delivered
    #[arg(long)]
    filters: bool,
    /// Exit with 0 only if every hook has arrived: with 75 if some still wait, and with 1 if some are dead or may be lost
    #[arg(long)]
    check: bool,
    /// With --check, also fail if events may have been missed, or if older hooks still wait or are dead. Waits up to 30 seconds for running deliveries, and ignores hooks that arrive meanwhile
    #[arg(long, requires = "check")]
    strict: bool,
    /// List the gaps of the period, and record that they have been dealt with. They then no longer fail the strict check
    #[arg(long, conflicts_with_all = ["check", "sink", "hourly", "filters"])]
    settle: bool,
    /// With --settle, leave out everything from this exact time on [default: now]
    #[arg(long, value_name = "TIME", value_parser = time, requires = "settle")]
    before: Option<u64>,
    /// With --settle, do not ask for confirmation; required without a terminal
    #[arg(long, short, requires = "settle")]
    yes: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Serialize)]
struct Query {
    #[serde(flatten)]
    filter: Filter,
    before: Option<u64>,
    hourly: bool,
    limit: usize,
    cursor: Option<String>,
}

pub(crate) fn run(context: &mut Context<'_>, args: ReportArgs) -> Result<(), Failure> {
    let mut filter = args.hooks.into_filter();
    filter.names.sink = args.sink;
    if args.settle {
        let options = settle::Options {
            before: args.before,
            is_confirmed: args.yes,
            format: args.format,
        };
        return settle::run(context, filter, &options);
    }
    let mut report = match read(context, filter.clone(), args.hourly, None) {
        Err(CallError::Refused { status: 404, .. }) if scope::is_fleet() => {
            return Err(Failure::Failed(
                "the node is older than this command and has no report",
            ));
        }
        read => read?,
    };
    if args.strict {
        report = wait_for_running(context, filter.clone(), args.hourly, report)?;
    }
    let verdict = match args.strict {
        true => report
            .strict_verdict
            .ok_or(Failure::Failed("the report has no strict verdict"))?,
        false => report.verdict,
    };
    if report.items.iter().all(|item| item.sinks.is_empty()) {
        context.warn_if_unknown(&filter.names);
    }
    let text = render(context, &report, args.filters);
    context.print(args.format, &report.json, text)?;
    match report.requests.difference + report.deliveries.difference {
        0 if !args.check => Ok(()),
        0 if verdict == Verdict::Delivered => Ok(()),
        0 => Err(Failure::Check {
            summary: escape(&report.summary),
            is_pending: verdict == Verdict::Pending,
            is_shown: !args.format.json && has_one_reader(),
        }),
        _ => Err(Failure::Failed(
            "the counts do not add up, so hooks may be lost; see `ankusa status`",
        )),
    }
}

/// Reads the report again until the hooks from before the `first` one have arrived, have failed, or are late.
fn wait_for_running(
    context: &Context<'_>,
    mut filter: Filter,
    hourly: bool,
    first: Response<Report>,
) -> Result<Response<Report>, CallError> {
    if first.strict_verdict != Some(Verdict::Pending) {
        return Ok(first);
    }
    let deadline = Instant::now() + Duration::from_millis(RUNNING_MS);
    filter.since = Some(first.since);
    filter.until = Some(first.until);
    loop {
        let report = read(context, filter.clone(), hourly, Some(first.now))?;
        if report.strict_verdict == report.expected_verdict || Instant::now() >= deadline {
            return Ok(report);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Reads all pages.
fn read(
    context: &Context<'_>,
    filter: Filter,
    hourly: bool,
    before: Option<u64>,
) -> Result<Response<Report>, CallError> {
    let mut query = Query {
        filter,
        before,
        hourly,
        limit: PAGE_SOURCES,
        cursor: None,
    };
    let mut items = Vec::new();
    loop {
        let mut page = context.call::<Report>("GET", "/v1/report", &query)?;
        items.extend(page.json["items"].as_array().into_iter().flatten().cloned());
        if page.next.is_none() {
            page.json["items"] = items.into();
            return Response::parse(page.json);
        }
        (query.filter.since, query.filter.until) = (Some(page.since), Some(page.until));
        query.cursor = page.body.next;
    }
}

/// The members of `counts` that are above 0 and not `shown`, such as `3 filtered, 1 purged`.
fn others(counts: &Value, shown: &[&str]) -> String {
    let mut counts = counts.clone();
    if let Some((all, tests)) = counts["filtered"]
        .as_u64()
        .zip(counts["rejected_tests"].as_u64())
    {
        counts["filtered"] = all.saturating_sub(tests).into();
    }
    let members = counts.as_object().into_iter().flatten();
    let rest = members.filter(|(name, count)| **count != 0 && !shown.contains(&name.as_str()));
    let parts = Vec::from_iter(
        rest.filter(|(name, _)| {
            !name.starts_with("refused_")
                && !matches!(name.as_str(), "expired_stray" | "purged_cancelled")
        })
        .map(|(name, count)| match name.as_str() {
            "difference" => format!("{count} UNACCOUNTED FOR"),
            "rejected_tests" if *count == 1 => "1 rejected test".into(),
            name => format!("{count} {}", name.replace('_', " ")),
        }),
    );
    if parts.is_empty() {
        "-".into()
    } else {
        parts.join(", ")
    }
}

fn requests_table(title: &str, rows: impl Iterator<Item = (String, Value)>) -> String {
    const SHOWN: [&str; 4] = ["accepted", "duplicates", "quarantined", "refused"];
    let rows = rows.map(|(name, counts)| {
        let [accepted, duplicates, quarantined, refused] =
            SHOWN.map(|member| counts[member].to_string());
        [
            name,
            accepted,
            duplicates,
            quarantined,
            refused,
            others(&counts, &SHOWN),
        ]
    });
    table(
        [
            title,
            "ACCEPTED",
            "DUPLICATES",
            "QUARANTINED",
            "REFUSED",
            "DETAILS",
        ],
        rows,
    )
}

fn deliveries_table(title: &str, rows: impl Iterator<Item = (String, Value)>) -> String {
    const SHOWN: [&str; 6] = [
        "accepted",
        "replayed",
        "taken_over",
        "delivered",
        "waiting",
        "dead",
    ];
    let rows = rows.map(|(name, counts)| {
        let [accepted, replayed, taken_over, delivered, waiting, dead] =
            SHOWN.map(|member| counts[member].to_string());
        let [replayed, taken_over] =
            [replayed, taken_over].map(|count| if count == "0" { "-".into() } else { count });
        [
            name,
            accepted,
            replayed,
            taken_over,
            delivered,
            waiting,
            dead,
            others(&counts, &SHOWN),
        ]
    });
    table(
        [
            title,
            "ACCEPTED",
            "REPLAYED",
            "TAKEN OVER",
            "DELIVERED",
            "WAITING",
            "DEAD",
            "OTHER ENDS",
        ],
        rows,
    )
}

fn render(context: &Context<'_>, report: &Report, has_all_filters: bool) -> String {
    let has_one_tenant = report.items.iter().all(|item| item.tenant == "default")
        && report.missed.iter().all(|own| own.tenant == "default")
        && context.has_only_default_tenant();
    let advise = |message: &str, mut advice: Advice| {
        if has_one_tenant {
            advice.omit_default_tenant();
        }
        problems::render(context.config, "", message, &advice)
    };
    let mut parts = vec![format!(
        "Hooks received from {} to {}",
        date(report.since),
        date(report.until)
    )];
    let (sources, hours) = (|| report.items.iter(), || report.hours.iter());
    let sinks = sources().flat_map(|item| {
        let sinks = item.sinks.iter();
        sinks.map(|own| {
            (
                path([&item.tenant, &item.source, &own.sink]),
                to_value(&own.deliveries),
            )
        })
    });
    parts.extend([
        requests_table(
            "SOURCE",
            sources().map(|item| (path([&item.tenant, &item.source]), to_value(&item.requests))),
        ),
        deliveries_table("SINK", sinks),
        requests_table(
            "HOUR",
            hours().map(|hour| (date(hour.at), to_value(&hour.requests))),
        ),
        deliveries_table(
            "HOUR",
            hours().map(|hour| (date(hour.at), to_value(&hour.deliveries))),
        ),
    ]);
    let lists = commands(report, has_all_filters);
    parts.extend((!lists.steps.is_empty()).then(|| advise("To list the hooks:", lists)));
    let mut notes = Vec::from_iter(report.inexact.iter().map(inexact));
    notes.extend(report.down.iter().map(down));
    if report.kept_since > report.since {
        notes.push(format!(
            "Counts before {} are no longer kept.",
            date(report.kept_since)
        ));
    }
    if report.down_kept_since > report.since {
        notes.push(format!(
            "Down periods before {} are not recorded.",
            date(report.down_kept_since)
        ));
    }
    for (count, label) in [
        (
            report.unverified.dropped,
            "Unverified requests that were dropped at a limit",
        ),
        (
            report.unverified.dropped_of_verified_clients,
            "Dropped requests from an address that had sent verified hooks",
        ),
        (report.unverified.failed_handshakes, "Failed TLS handshakes"),
    ] {
        notes.extend((count > 0).then(|| format!("{label}: {count}.")));
    }
    notes.extend(
        report
            .settled
            .iter()
            .map(|own| format!("Settled: {}", describe_gap(own))),
    );
    parts.push(Vec::from_iter(notes.iter().map(|note| prose(note))).join("\n"));
    for missed in &report.missed {
        let advice = missed.advice.clone();
        parts.push(advise(
            &open_gap(missed),
            advice.then(settle_step(report, missed)),
        ));
    }
    if report.missed.len() >= SOURCES_MAX {
        parts.push(prose(&format!(
            "A report lists the gaps of at most {SOURCES_MAX} sources. To see others, add --tenant or --source, or settle these first."
        )));
    }
    for found in &report.findings {
        let advice = found.advice.clone();
        parts.push(advise(&finding(found), advice));
    }
    parts.push(prose(&escape(&report.summary)));
    parts.retain(|part| !part.trim().is_empty());
    parts.join("\n\n")
}

fn describe_gap(missed: &MissedEvents) -> String {
    let periods = Vec::from_iter(
        missed
            .periods
            .iter()
            .map(|own| format!("from {} to {}", date(own.from), date(own.until))),
    );
    let refused = match missed.refused {
        0 => String::new(),
        count => format!(" Verified requests that it refused: {count}."),
    };
    let colon = if missed.causes.is_empty() { "" } else { ": " };
    let causes = explain_all(&missed.causes);
    escape(&format!(
        "{} may have missed events {}{colon}{causes}.{refused}",
        missed.subject(),
        periods.join(", ")
    ))
}

fn open_gap(missed: &MissedEvents) -> String {
    let mut text = describe_gap(missed);
    if missed.daily_until > 0 {
        text += &format!(
            " This leaves the daily check at {}.",
            date(missed.daily_until)
        );
    }
    text
}

fn settle_step(report: &Report, missed: &MissedEvents) -> Advice {
    if missed.continues || report.now == 0 {
        return Advice::new();
    }
    let mut advice = advice::settle(
        missed,
        report.since,
        report.now.min(report.period_of_gaps().end),
    );
    for command in advice.steps.iter_mut().flat_map(|step| &mut step.command) {
        *command = format!("{command} {}", options("")).trim_end().into();
    }
    advice
}

fn finding(found: &Finding) -> String {
    let label = match found.verdict {
        Verdict::Delivered if !found.fails_strict && !found.holds_strict => "Note",
        _ => "Problem",
    };
    let node = found
        .node
        .as_ref()
        .map(|id| format!(" on {id}"))
        .unwrap_or_default();
    format!("{label}{node}: {}", found.message)
}

fn node_name(id: Option<&str>) -> String {
    id.map_or_else(|| "the node".into(), |id| format!("node {id}"))
}

fn down(period: &DownPeriod) -> String {
    let node = node_name(period.node.as_deref());
    let cause = match period.cause {
        Cause::Restart => "restarted, and requests waited",
        Cause::Crash => "crashed",
        Cause::Restore => "was lost after its last backup",
        Cause::Certificate => "had no valid certificate",
        Cause::Stall => "was suspended",
        _ => "was stopped",
    };
    let label = match period.cause {
        Cause::Restore => "No record",
        _ => "Down",
    };
    let [from, until] = [period.from, period.until].map(date);
    escape(&format!("{label} from {from} to {until}: {node} {cause}."))
}

fn inexact(period: &InexactPeriod) -> String {
    let node = node_name(period.node.as_deref());
    let cause = match period.cause.known() {
        Some(Inexact::Crash) => {
            "crashed. The counts of duplicates, refusals, filtered hooks and ends in quarantine may be too low"
        }
        Some(Inexact::HostLoss) => {
            "was restored or rescued from a backup. Later hooks may be lost, uncounted or counted twice"
        }
        Some(Inexact::DataLoss) => {
            "lost stored data, as in a repair. Hooks may be missing or counted twice"
        }
        _ => "has no complete counts of this period, as before an upgrade",
    };
    escape(&format!(
        "Inexact from {} to {}: {node} {cause}.",
        date(period.from),
        date(period.until)
    ))
}

/// The commands that list the hooks behind the counts.
fn commands(report: &Report, has_all: bool) -> Advice {
    let mut lists = Advice::new();
    for item in &report.items {
        let sinks = item
            .sinks
            .iter()
            .map(|sink| (&sink.filters, to_value(&sink.deliveries)));
        for (filters, counts) in [(&item.filters, to_value(&item.requests))]
            .into_iter()
            .chain(sinks)
        {
            for (member, query) in filters {
                if has_all
                    || !["accepted", "delivered", "quarantined", "released"]
                        .contains(&member.as_str())
                {
                    let (count, name) = (&counts[member], member.replace('_', " "));
                    let options = options(query);
                    lists = lists.run(
                        format!("{count} {name}"),
                        format!("ankusa hook list {options}"),
                    );
                }
            }
        }
    }
    if !has_all && lists.steps.len() > COMMANDS_MAX {
        lists.steps.truncate(COMMANDS_MAX);
        lists = lists.step("For the other counts, add --filters.");
    }
    for (count, name, command) in [
        (report.older.waiting, "waiting", "ankusa hook waiting"),
        (report.older.dead, "dead", "ankusa dlq list"),
    ] {
        if count > 0 {
            lists = lists.run(format!("{count} {name} from before this period"), command);
        }
    }
    if report
        .unfinished
        .is_some_and(|own| own.in_quarantine > report.requests.in_quarantine)
    {
        lists = lists.run(
            "In quarantine from before this period",
            "ankusa quarantine list",
        );
    }
    lists
}

/// The options of `hook list` for a query of `GET /v1/events`.
fn options(query: &str) -> String {
    let target = scope::target(&format!("?{query}"));
    let mut all = Vec::from_iter(form_urlencoded::parse(&target.as_bytes()[1..]).map(
        |(key, value)| {
            let time = value
                .parse()
                .ok()
                .filter(|_| key == "since" || key == "until");
            match time.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()) {
                Some(time) => format!("--{key} {time}"),
                None if value.starts_with(char::is_alphanumeric) => format!("--{key} {value}"),
                None => format!("--{key}='{value}'"),
            }
        },
    ));
    all.extend((!scope::is_fleet() && target[1..] == *query).then(|| "--node".into()));
    all.join(" ")
}
