//! Delivers lifecycle events to `lifecycle.sinks`, at least once and in order.
//!
//! The events wait in the *outbox*, which is the lifecycle *trail* of shard 0: a stored list of the latest events,
//! numbered in order. Each sink has a stored cursor, and gets an event only after it has confirmed the previous
//! one. Every failure is retried, because a dead letter would break the order. Runs on core 0.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_config::lifecycle::{SOURCE, TENANT};
use ankusa_config::{Compat, Config};
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::{AttemptCause, AttemptOutcome, Parsed, Plan, Report, SinkTable};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::format::envelope;
use ankusa_wal::hook::{HookDraft, HookExtra, Verification};
use ankusa_wal::host::next_tick;
use ankusa_wal::state::TRAIL_ROWS_MAX;
use ankusa_wal::{
    Envelope, HookId, Host, Record, Seq, SinkName, SinkNo, State, TaskClass, TrailRow,
};
use aws_lc_rs::digest::{SHA256, digest};
use futures_lite::FutureExt;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// How often the outbox and the configuration are checked for changes.
const POLL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// One more event would push an undelivered one out of the outbox.
#[derive(Debug, thiserror::Error)]
#[error("{TRAIL_ROWS_MAX} lifecycle events are undelivered; repair or remove the lifecycle sink")]
pub struct OutboxFull;

/// Returns the WAL record that adds the event `io.ankusa.source.{verb}` to the outbox, or `None` if no lifecycle sink
/// is configured. `view` is the changed source as JSON, without its secrets.
pub fn source_event(
    host: &dyn Host,
    config: &Config,
    state: &State,
    verb: &str,
    actor: &str,
    view: &Value,
) -> Result<Option<Record>, OutboxFull> {
    if config.lifecycle.source.sinks.is_empty() {
        return Ok(None);
    }
    if pending(config, state) >= TRAIL_ROWS_MAX as u64 {
        return Err(OutboxFull);
    }
    let at_ms = host.wall_ms();
    let [tenant, name] = ["tenant", "source"].map(|key| view[key].as_str().unwrap_or_default());
    let event = json!({
        "specversion": "1.0",
        "type": format!("io.ankusa.source.{verb}"),
        "source": format!("/ankusa/{}", config.node.name),
        "id": format!("{:016x}{:016x}", host.random(), host.random()),
        "time": jiff::Timestamp::from_millisecond(at_ms as i64).unwrap_or_default().to_string(),
        "subject": format!("{tenant}.{name}"),
        "actor": actor,
        "revision": view["revision"],
        "data": view,
    });
    Ok(Some(Record::Lifecycle(TrailRow {
        no: state.meta().lifecycle_last() + 1,
        at_ms,
        body: event.to_string().into_bytes().into(),
    })))
}

/// The number of the last event that the sink confirmed; 0 for a new sink.
fn cursor(state: &State, sink: &str) -> u64 {
    let row = state.table(table::LIFECYCLE).get(sink.as_bytes());
    row.and_then(|row| row.try_into().ok())
        .map_or(0, u64::from_le_bytes)
}

/// The number of stored events that the slowest sink has not confirmed.
pub fn pending(config: &Config, state: &State) -> u64 {
    let last = state.meta().lifecycle_last();
    let sinks = config.lifecycle.source.sinks.iter();
    let behind = sinks.map(|sink| last.saturating_sub(cursor(state, &sink.name)));
    behind.max().unwrap_or(0).min(TRAIL_ROWS_MAX as u64)
}

/// Starts the delivery task on core 0. A reload restarts it with the new sinks.
pub fn start(core: &Rc<Core>) {
    let (0, Ok(home)) = (core.index(), core.home()) else {
        return;
    };
    let (host, core) = (core.host(), Rc::clone(core));
    host.start(TaskClass::Dispatch, async move {
        while !core.is_stopping() {
            let config = core.config();
            let outbox = Outbox {
                core: &core,
                home: &home,
                config,
            };
            let deliver = async {
                outbox.deliver_to_all().await;
                std::future::pending().await
            };
            outbox.monitor().or(deliver).await;
        }
    });
}

struct Outbox<'a> {
    core: &'a Core,
    home: &'a Shard<NodeDisk>,
    config: Arc<Config>,
}

impl Outbox<'_> {
    /// Updates the gauge until the configuration is replaced or the node stops.
    async fn monitor(&self) {
        let core = self.core;
        while !core.is_stopping() && Arc::ptr_eq(&self.config, &core.config()) {
            let pending = pending(&self.config, &self.home.store.state());
            core.metrics().set(Metric::LifecyclePending, pending);
            next_tick(core.host(), POLL).await;
        }
    }

    async fn deliver_to_all(&self) {
        let plans = plans(self.core, &self.config, |_| true).into_iter();
        join_all(plans.map(|(sink, plan)| self.deliver_to(sink, plan))).await;
    }

    async fn deliver_to(&self, sink: &str, plan: Plan) {
        let host = self.core.host();
        loop {
            // An event appears in the trail only once it is durable, so no sink gets an event that a crash could undo.
            let next = {
                let state = self.home.store.state();
                let mut events = state.meta().lifecycle_after(cursor(&state, sink));
                events.next().cloned()
            };
            let Some(event) = next else {
                host.sleep(POLL).await;
                continue;
            };
            let envelope = to_envelope(&event, &self.config);
            if is_wanted(host, &self.config, sink, &envelope).await {
                until_confirmed(host, sink, &plan, &envelope).await;
            }
            // The cursor is durable before the next event is sent, so only the last one can repeat.
            loop {
                let mut batch = Batch::default();
                batch.put(table::LIFECYCLE, sink, event.no.to_le_bytes());
                if self.home.commit.write_rows(batch).await.is_ok() {
                    break;
                }
                host.sleep(POLL).await;
            }
        }
    }
}

/// Returns the name and the delivery plan of each lifecycle sink that `is_selected` accepts and that is not paused.
pub(super) fn plans<'a>(
    core: &Core,
    config: &'a Arc<Config>,
    is_selected: impl Fn(&str) -> bool,
) -> Vec<(&'a str, Plan)> {
    let active = config
        .lifecycle
        .source
        .sinks
        .iter()
        .filter(|sink| !sink.paused && is_selected(&sink.name));
    let names: Vec<_> = active.map(|sink| sink.name.as_str()).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let table = match core.sinks_of(config, &[config.lifecycle.resolve(config)]) {
        Ok(table) => table,
        Err(error) => {
            tracing::error!(
                error,
                "cannot start the lifecycle sinks; events stay stored"
            );
            return Vec::new();
        }
    };
    let plan = |name: &str| {
        table.plan(&SinkName {
            sink: SinkNo(0),
            tenant: TENANT.as_bytes().into(),
            source: SOURCE.as_bytes().into(),
            name: name.as_bytes().into(),
        })
    };
    names
        .into_iter()
        .filter_map(|name| Some((name, plan(name)?)))
        .collect()
}

/// Whether the sink's filters, `events` and `when`, select the event in `envelope`.
pub(super) async fn is_wanted(
    host: &dyn Host,
    config: &Config,
    sink: &str,
    envelope: &[u8],
) -> bool {
    let Ok(hook) = Envelope::parse(envelope) else {
        return true;
    };
    let skipped = ankusa_routing::skipped_sinks(config.lifecycle.routing(), &hook, Some(host));
    skipped.await.iter().all(|name| **name != *sink.as_bytes())
}

pub(super) struct FailedAttempt {
    pub(super) text: String,
    /// The start of the response. A caller with the role `viewer` must not see it.
    pub(super) response: Option<String>,
    pub(super) retry_after_ms: u64,
}

/// Makes one attempt, and logs its failure. `number` starts at 1.
pub(super) async fn attempt(
    host: &dyn Host,
    sink: &str,
    plan: &Plan,
    envelope: &[u8],
    number: u32,
) -> Result<(), FailedAttempt> {
    let timeout = async {
        host.sleep(Duration::from_millis(plan.timeout_ms)).await;
        AttemptOutcome::retry(AttemptCause::Timeout)
    };
    let (mut event, mut report) = (Parsed::new(envelope), Report::default());
    event.attempt = number;
    let outcome = plan.attempt(&event, None, &mut report).or(timeout).await;
    let Some(cause) = outcome.cause() else {
        return Ok(());
    };
    let retry_after_ms = outcome.requested_delay_ms().unwrap_or(0);
    let response = report.excerpt();
    let error = report.error;
    ankusa_limits::log_limited!(warn, LOG_INTERVAL, sink, %cause, error, "cannot deliver a lifecycle event; retrying");
    Err(FailedAttempt {
        text: error.unwrap_or_else(|| cause.to_string()),
        response,
        retry_after_ms,
    })
}

async fn until_confirmed(host: &dyn Host, sink: &str, plan: &Plan, envelope: &[u8]) {
    let mut number = 1u32;
    while let Err(failure) = attempt(host, sink, plan, envelope, number).await {
        let delay_ms =
            plan.retry
                .delay_with_retry_after_ms(number, host.random(), failure.retry_after_ms);
        host.sleep(Duration::from_millis(delay_ms)).await;
        number = number.saturating_add(1);
    }
}

fn to_envelope(row: &TrailRow, config: &Config) -> Vec<u8> {
    let mut event = Value::Object(serde_json::from_slice(&row.body).unwrap_or_default());
    event["sequence"] = json!(row.no.to_string());
    wrap(event, config, &row.body, row.at_ms, row.no)
}

/// Wraps an event as a hook, so that every sink type can deliver it.
pub(super) fn wrap(
    mut event: Value,
    config: &Config,
    identity: &[u8],
    at_ms: u64,
    seq: u64,
) -> Vec<u8> {
    if config.compat == Compat::Reference {
        ankusa_config::compat::translate_event(&mut event);
    }
    let body = event.to_string();
    // The hook id is derived from `identity`, so it is the same in every attempt.
    let mut bits = [0; 10];
    bits.copy_from_slice(&digest(&SHA256, identity).as_ref()[..10]);
    let id = uuid::Builder::from_unix_timestamp_millis(at_ms, &bits).into_uuid();
    let headers: [(&[u8], &[u8]); 0] = [];
    let draft = HookDraft {
        id: HookId(id.into_bytes()),
        received_at_ms: at_ms,
        tenant: TENANT.as_bytes(),
        source: SOURCE.as_bytes(),
        method: b"POST",
        target: b"/",
        headers: &headers,
        content_type: b"application/cloudevents+json",
        body: body.as_bytes(),
        dedupe_key: None,
        dedupe_ttl_s: 0,
        verification: Verification::None,
        client: (Ipv4Addr::LOCALHOST, 0).into(),
        extra: HookExtra {
            sinks: &[],
            dedupe_hash: None,
            archive: false,
            log: false,
        },
    };
    let mut bytes = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, Seq(seq), &mut bytes);
    bytes
}
