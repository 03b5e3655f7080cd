//! `status`: the health of the node on one screen.

use ankusa_api::{
    AckLatency, Acknowledgement, BackupStatus, Counters, IntakeStatus, NodeStatus,
    NotificationTest, Pace, Refusals, SinkStatus, SourceRefusals, Status, StoreStatus, UnknownPath,
};
use ankusa_problems::Code;
use ankusa_runtime::text::{counted, duration, size};

use super::{Context, Failure, Format, problems};
use crate::admin_client::call;
use crate::output::{date, fields, path, prose, table, table_with_optional, terminal_width, text};
use crate::scope::node_of;

const SINKS_SHOWN: usize = 12;
const REFUSALS_SHOWN: usize = 6;
/// A terminal omits these during an error, which would otherwise scroll out of view.
const DETAILS: [&str; 5] = ["Guarantee", "I/O", "Requests", "Ack latency", "Deliveries"];

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// For health checks. `node` ignores the problems of sources, sinks and other nodes in the exit code;
    /// `ready` checks only whether the node accepts hooks
    #[arg(long, value_name = "WHAT", value_parser = ["node", "ready"])]
    only: Option<String>,
    /// Acknowledge the problem with this id, so that for a time it does not fail the status, notify or fire AnkusaProblem
    #[arg(long, value_name = "ID", conflicts_with = "only")]
    ack: Option<String>,
    /// How long, up to 30d; 0 ends the acknowledgement [default: 24h]
    #[arg(long = "for", value_name = "DURATION", requires = "ack", value_parser = milliseconds)]
    for_ms: Option<u64>,
    /// Raise and clear a test error at the lifecycle sinks that take problem notifications, or at one
    #[arg(long, value_name = "SINK", conflicts_with_all = ["only", "ack"])]
    test_notification: Option<Option<String>>,
    #[command(flatten)]
    format: Format,
}

fn milliseconds(text: &str) -> Result<u64, &'static str> {
    let has_unit = text.ends_with(char::is_alphabetic) || text == "0";
    let parsed = ankusa_config::parse_duration_ms(text).filter(|_| has_unit);
    parsed.ok_or("expected a duration such as 2h or 7d")
}

fn acknowledge(context: &mut Context<'_>, id: &str, args: &StatusArgs) -> Result<(), Failure> {
    let for_ms = args.for_ms.unwrap_or(86_400_000);
    let status = context.get::<Status>("/v1/status")?.body;
    let is_cut = status.problems_total > status.problems.len();
    // The acknowledgement of such a code covers all its problems.
    let covers_code = Code::ALL
        .iter()
        .any(|code| code.word() == id && code.was_an_id());
    let is_current = (status.problems.iter())
        .any(|problem| problem.id == *id || covers_code && problem.code == *id);
    if for_ms > 0 && !is_cut && !is_current {
        return Err(Failure::Failed(
            "no current problem has this id; `ankusa status` prints each id in brackets",
        ));
    }
    let request = serde_json::json!({ "id": id, "for_ms": for_ms });
    let done = context.call::<Acknowledgement>("POST", "/v1/status/acknowledgements", request)?;
    let summary = match done.until {
        Some(until) => format!(
            "Problem {} is acknowledged until {}.",
            text(id),
            date(until)
        ),
        None => format!("Problem {} is not acknowledged.", text(id)),
    };
    context.print(args.format, &done.json, summary)
}

fn test_notification(
    context: &mut Context<'_>,
    sink: Option<&str>,
    format: Format,
) -> Result<(), Failure> {
    let request = serde_json::Value::from_iter(sink.map(|name| ("sink", name)));
    let done =
        context.call::<NotificationTest>("POST", "/v1/status/notifications/tests", request)?;
    let rows = done
        .items
        .iter()
        .map(|item| [text(&item.sink), text(&item.result), text(&item.error)]);
    let printed = context.print(format, &done.json, table(["SINK", "RESULT", "ERROR"], rows));
    let has = |result: &str| done.items.iter().any(|item| item.result == result);
    match (has("failed"), has("delivered")) {
        (true, _) => Err(Failure::Failed("a sink did not take the test")),
        (false, false) => Err(Failure::Failed("every sink's filter skipped the test")),
        (false, true) => printed,
    }
}

pub(crate) fn run(context: &mut Context<'_>, args: &StatusArgs) -> Result<(), Failure> {
    if let Some(sink) = &args.test_notification {
        return test_notification(context, sink.as_deref(), args.format);
    }
    if let Some(id) = &args.ack {
        return acknowledge(context, id, args);
    }
    let format = args.format;
    if args.only.as_deref() == Some("ready") {
        let ready = call::<serde::de::IgnoredAny>(context.config, "GET", "/ready", None)?;
        return context.print(format, &ready.json, "The node is ready.");
    }
    let status = match args.only {
        // A health check must not wait for other nodes, or fail because of them.
        Some(_) => call::<Status>(context.config, "GET", "/v1/status", None)?,
        None => context.get::<Status>("/v1/status")?,
    };
    let nodes: Vec<NodeStatus> =
        serde_json::from_value(status.json["nodes"].clone()).unwrap_or_default();
    let mut screen = problems::verdict(&status);
    screen += &problems::list(context.config, &status, &status.json);
    screen += &format!("\n\n{}", summary(&status, &nodes));
    if !nodes.is_empty() {
        let headings = ["NODE", "STATE", "WAITING", "DEAD", "QUARANTINED"];
        let unanswered = status.json["scope"]["unanswered"]
            .as_array()
            .into_iter()
            .flatten();
        let unanswered = unanswered
            .map(|gap| [&text(&gap["node"]), "NO ANSWER", "-", "-", "-"].map(String::from));
        screen += &format!(
            "\n\n{}",
            table(headings, nodes.iter().map(node_row).chain(unanswered))
        );
    }
    let sinks = &status.sinks;
    if !sinks.is_empty() {
        let rows = sinks
            .iter()
            .take(SINKS_SHOWN)
            .enumerate()
            .map(|(row, sink)| sink_row(sink, node_of(&status.json, "sinks", row), status.now));
        screen += &format!(
            "\n\n{}",
            table_with_optional(
                [
                    "SINK",
                    "NODE",
                    "TYPE",
                    "BREAKER",
                    "WAITING",
                    "DEAD",
                    "LAST FAILURE"
                ],
                &["TYPE"],
                rows
            )
        );
        screen += &omitted(status.sinks_total, SINKS_SHOWN);
    }
    let mut paces = sinks
        .iter()
        .filter_map(pace_row)
        .take(SINKS_SHOWN)
        .peekable();
    if paces.peek().is_some() {
        let headings = ["SINK", "PACE", "LIMITED BY", "DRAINS IN"];
        screen += &format!("\n\n{}", table(headings, paces));
    }
    if let Some(sink) = sinks.iter().find(|sink| needs_auto_concurrency(sink)) {
        let advice = format!(
            "The fixed concurrency of {} causes a backlog. If its consumer can take more, set `concurrency: auto`.",
            path([&sink.tenant, &sink.source, &sink.sink])
        );
        screen += &format!("\n{}", prose(&advice));
    }
    screen += &refusals(&status.refusals);

    let printed = context.print(format, &status.json, screen);
    // A closed pipe must not hide the exit code.
    if status.healthy || status.node_healthy && args.only.is_some() {
        printed
    } else if status.node_healthy {
        Err(Failure::Failed(
            "a source, a sink or another node has an error",
        ))
    } else if !nodes.is_empty() {
        Err(Failure::Failed("the fleet is unhealthy"))
    } else {
        Err(Failure::Failed("the node is unhealthy"))
    }
}

/// A table of the sources and unknown paths that refused requests; empty if there are none.
fn refusals(refusals: &Refusals) -> String {
    let of_source = |source: &SourceRefusals| {
        let refused = source.refused.iter();
        let refused: Vec<_> = refused
            .map(|(reason, count)| format!("{count} {reason}"))
            .collect();
        [
            path([&source.tenant, &source.source]),
            text(source.accepted),
            refused.join(", "),
        ]
    };
    let of_path = |unknown: &UnknownPath| {
        let refused = format!("{} unknown_source", unknown.requests);
        [text(&unknown.path), "0".into(), refused]
    };
    let sources = refusals.sources.iter().map(of_source);
    let unserved = Vec::from_iter(
        refusals
            .unserved
            .iter()
            .map(|(reason, count)| format!("{count} {reason}")),
    );
    let rows: Vec<_> = std::iter::once(["(not known)".into(), "0".into(), unserved.join(", ")])
        .chain(sources)
        .filter(|[.., refused]| !refused.is_empty())
        .chain(refusals.unknown_paths.iter().map(of_path))
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    let more = omitted(rows.len(), REFUSALS_SHOWN);
    let headings = ["SOURCE", "ACCEPTED", "REFUSED IN THE LAST HOUR"];
    format!(
        "\n\n{}{more}",
        table(headings, rows.into_iter().take(REFUSALS_SHOWN))
    )
}

pub(super) fn omitted(count: usize, shown: usize) -> String {
    if count > shown {
        format!("\n({} more; use --json)", count - shown)
    } else {
        String::new()
    }
}

/// With several `nodes`, the counts are their sums and the other lines describe the first.
fn summary(status: &Status, nodes: &[NodeStatus]) -> String {
    if let Some(tenants) = &status.tenants {
        return fields([
            (
                "Tenants",
                text(Vec::from_iter(tenants.iter().cloned()).join(", ")),
            ),
            ("Guarantee", text(&status.promise)),
            ("Backlog", backlog(status)),
        ]);
    }
    let uptime = duration(status.now.saturating_sub(status.started_at));
    let own = nodes.first().map(|own| (own.healthy, own.node_healthy));
    let health = health(own.unwrap_or((status.healthy, status.node_healthy)));
    let rows = [
        (
            "Node",
            format!(
                "{} is {health} (version {}, wal.type {}, up {uptime})",
                text(nodes.first().map_or(&status.instance, |own| &own.node)),
                text(&status.version),
                text(&status.mode)
            ),
        ),
        ("Guarantee", text(&status.promise)),
        ("At risk", text(&status.at_risk)),
        ("I/O", io_settings(status)),
        ("Build", text(status.build_notice.as_ref())),
        ("Store", text(status.store.as_ref().map(store))),
        ("Intake log", text(status.intake.as_ref().map(intake))),
        ("Backup", backup(status.backup.as_ref())),
        ("Requests", requests(&status.counters)),
        ("Ack latency", latency(&status.ack_latency)),
        ("Deliveries", deliveries(&status.counters)),
        ("Backlog", backlog(status)),
    ];
    let is_brief = !status.healthy && terminal_width().is_some();
    fields(
        rows.into_iter()
            .filter(|(label, _)| !(is_brief && DETAILS.contains(label))),
    )
}

/// The arguments are `healthy` and `node_healthy`.
fn health(health: (bool, bool)) -> &'static str {
    match health {
        (true, _) => "healthy",
        (false, true) => "running",
        (false, _) => "UNHEALTHY",
    }
}

fn io_settings(status: &Status) -> String {
    let backend = text(&status.io_backend);
    match &status.wal_sync {
        Some(mode) => format!("{backend}, wal.sync {}", text(mode)),
        None => backend,
    }
}

fn intake(log: &IntakeStatus) -> String {
    format!(
        "{}, {}, {} pending, {} stuck",
        log.state, log.topic, log.pending, log.stuck
    )
}

fn requests(counters: &Counters) -> String {
    format!(
        "{} accepted, {} duplicate, {} rejected, {} unavailable",
        counters.accepted, counters.duplicate, counters.rejected, counters.unavailable
    )
}

fn deliveries(counters: &Counters) -> String {
    let failed = counted(counters.failed_attempts, "failed attempt");
    format!("{} delivered, {failed}", counters.delivered)
}

fn store(store: &StoreStatus) -> String {
    let [used, free] = [store.disk_bytes, store.free_bytes].map(size);
    let archive = store
        .archive_bytes
        .map(|bytes| format!(", {} in the archive", size(bytes)));
    format!(
        "{}, {used} used, {free} free{}",
        store.state,
        archive.unwrap_or_default()
    )
}

fn backup(backup: Option<&BackupStatus>) -> String {
    let state = match backup.map(|backup| (&backup.state, backup.age_ms)) {
        Some((state, Some(age_ms))) => format!("{}, {} old", text(state), duration(age_ms)),
        Some((_, None)) => "none yet".into(),
        None => "disabled".into(),
    };
    match backup.and_then(|backup| backup.delay.as_ref()) {
        Some(delay) => format!("{state}; {}", text(delay)),
        None => state,
    }
}

fn backlog(status: &Status) -> String {
    let queue = &status.queue;
    let mut counts = format!(
        "{} waiting, {} dead, {} quarantined",
        queue.waiting, queue.dead, queue.quarantined
    );
    if let count @ 1.. = queue.quarantined_not_backed_up {
        counts += &format!(" ({count} not backed up)");
    }
    let mut problems = status.problems.iter();
    if problems.any(|problem| problem.code == "core_unavailable") {
        counts = format!("incomplete, because a core does not respond; at least {counts}");
    }
    match queue.waiting {
        0 => counts,
        _ if status.tenants.is_some() => counts,
        _ => format!(
            "{counts}; the oldest has waited {}",
            duration(queue.oldest_age_ms)
        ),
    }
}

fn latency(acks: &AckLatency) -> String {
    let [p50, p99, max] =
        [acks.p50_us, acks.p99_us, acks.max_us].map(|us| us.unwrap_or(0) as f64 / 1000.0);
    match acks.count {
        0 => "no hooks in the last minute".into(),
        count => format!(
            "p50 {p50:.2} ms, p99 {p99:.2} ms, max {max:.2} ms ({count} in the last minute)"
        ),
    }
}

fn needs_auto_concurrency(sink: &SinkStatus) -> bool {
    let limited_by = sink
        .pace
        .as_ref()
        .and_then(|pace| pace.limited_by.as_deref());
    limited_by == Some("concurrency")
        && !sink
            .kind
            .as_deref()
            .is_some_and(ankusa_config::sink_types::is_local)
}

/// The pace of a sink whose deliveries wait for it.
fn pace_row(sink: &SinkStatus) -> Option<[String; 4]> {
    let pace = sink.pace.as_ref()?;
    let limited_by = pace.limited_by.as_ref()?;
    let rate = pace
        .rate_limit
        .map(|rate| format!("{} per second, ", per_second(rate)));
    Some([
        path([&sink.tenant, &sink.source, &sink.sink]),
        format!("{} per second", per_second(pace.per_second)),
        format!(
            "{limited_by} (at most {}{} at once)",
            rate.unwrap_or_default(),
            pace.concurrency_limit
        ),
        drain_time(pace),
    ])
}

/// Unlike `drain_ms`, allows for the hooks that keep arriving.
fn drain_time(pace: &Pace) -> String {
    let arrivals = pace.arrivals_per_second;
    match pace.drain_ms {
        None => "unknown".into(),
        Some(drain_ms) if arrivals == 0.0 => duration(drain_ms),
        Some(_) if arrivals >= pace.per_second => {
            format!("growing: {} per second arrive", per_second(arrivals))
        }
        Some(drain_ms) => {
            duration((drain_ms as f64 * pace.per_second / (pace.per_second - arrivals)) as u64)
        }
    }
}

fn per_second(rate: f64) -> f64 {
    if rate < 1.0 {
        rate
    } else {
        (rate * 10.0).round() / 10.0
    }
}

fn node_row(node: &NodeStatus) -> [String; 5] {
    let (state, queue) = (health((node.healthy, node.node_healthy)), &node.queue);
    let [waiting, dead, quarantined] = [queue.waiting, queue.dead, queue.quarantined].map(text);
    [text(&node.node), state.into(), waiting, dead, quarantined]
}

fn sink_row(sink: &SinkStatus, node: String, now_ms: u64) -> [String; 7] {
    let mut breaker = text(&sink.breaker);
    if sink.paused {
        breaker += ", paused";
    } else if let Some(at_ms) = sink
        .retry_after_until
        .filter(|at_ms| *at_ms > now_ms + 1000)
    {
        breaker += &format!(", Retry-After ends in {}", duration(at_ms - now_ms));
    } else if let Some(at_ms) = sink.next_probe_at {
        breaker += &format!(", probe in {}", duration(at_ms.saturating_sub(now_ms)));
    }
    let mut failure = text(&sink.failure.last_failure);
    if let Some(at_ms) = sink.failure.last_failure_at {
        failure += &format!(", {} ago", duration(now_ms.saturating_sub(at_ms)));
    }
    [
        path([&sink.tenant, &sink.source, &sink.sink]),
        node,
        sink.kind.as_deref().unwrap_or("removed").into(),
        breaker,
        text(sink.waiting),
        text(sink.dead),
        failure,
    ]
}
