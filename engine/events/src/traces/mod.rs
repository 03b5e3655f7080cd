//! Exports a span for each request and delivery attempt over OTLP/HTTP.
//!
//! The history's encoder threads encode the spans of sampled hooks, and a task on core 0 sends them.
//! Nothing waits for the collector: spans that do not fit in the queue are dropped and counted.

mod spans;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::traces::TracesConfig;
use ankusa_cores::{Core, FetchError, Outbound};
use ankusa_delivery::history::{Batch, Event};
use ankusa_delivery::sinks::parse_retry_after;
use ankusa_limits::Backoff;
use ankusa_ring::lock;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_wal::{Host, SinkName, TaskClass};
use bytes::Bytes;
use http::{HeaderValue, Method};

use self::spans::Span;

const REQUEST_SPANS_MAX: usize = 512;
/// The limit on spans that wait, in requests of full size.
const REQUESTS_MAX: usize = 32;
const POLL: Duration = Duration::from_millis(250);
const LOCK_RETRY: Duration = Duration::from_millis(1);
const RETRIES: Backoff = Backoff {
    first_ms: 2 * POLL.as_millis() as u64,
    max_ms: 30_000,
};
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const JSON_ONLY: &str = "; the node sends JSON, so a service that takes only protobuf needs an OpenTelemetry Collector in between";

/// The spans of one request, separated by commas.
struct Encoded {
    count: usize,
    json: Vec<u8>,
}

pub struct Exporter {
    config: Arc<TracesConfig>,
    registry: Arc<Registry>,
    /// The requests that wait to be sent. Core 0 only tries this lock, so that it never blocks.
    queue: Mutex<VecDeque<Encoded>>,
    error: Mutex<Option<String>>,
}

impl Exporter {
    pub(super) fn new(config: &Arc<TracesConfig>, registry: &Arc<Registry>) -> Arc<Exporter> {
        Arc::new(Exporter {
            config: Arc::clone(config),
            registry: Arc::clone(registry),
            queue: Mutex::default(),
            error: Mutex::default(),
        })
    }

    /// Why the last request failed.
    pub fn error(&self) -> Option<String> {
        lock(&self.error).clone()
    }

    /// Queues the spans of a batch. Never runs on a core.
    pub(super) fn add<'a>(
        &self,
        batch: &'a Batch,
        name_of: impl Fn(&Event) -> Option<&'a SinkName>,
    ) {
        let sampled = batch
            .items
            .iter()
            .filter(|item| spans::has_span(item) && self.config.sampler.includes(item.id));
        let (mut json, mut dropped) = (Vec::new(), 0);
        for item in sampled {
            if dropped > 0 {
                dropped += 1;
            } else if let Some(span) = Span::of(batch, item, &name_of) {
                json.clear();
                // Writing to a vector cannot fail.
                let _ = serde_json::to_writer(&mut json, &span);
                dropped = usize::from(!push(&mut lock(&self.queue), &json));
            }
        }
        self.count(Metric::SpansDropped, dropped);
    }

    fn count(&self, metric: Metric, spans: usize) {
        self.registry.node_add_series(metric, 0, spans as u64);
    }

    /// Starts the task that sends the spans.
    pub fn start(self: &Arc<Self>, core: &Rc<Core>) {
        // Plain HTTP and private addresses are allowed whatever `egress` says. The operator has chosen the collector,
        // which is usually on the local network and has no TLS.
        let mut rules = core.config().egress.clone();
        rules.allow_http = true;
        rules.allow_private = true;
        let (outbound, exporter, host) = (
            core.outbound(rules, None),
            Arc::clone(self),
            core.shared_host(),
        );
        core.host().start(TaskClass::Dispatch, async move {
            let [head, tail] = spans::frame(&exporter.config.resource).map(Bytes::from);
            loop {
                let next = exporter
                    .queue
                    .try_lock()
                    .ok()
                    .map(|mut queue| queue.pop_front());
                let Some(Some(Encoded { count, json })) = next else {
                    host.sleep(if next.is_some() { POLL } else { LOCK_RETRY })
                        .await;
                    continue;
                };
                let body = Bytes::from([head.clone(), json.into(), tail.clone()].concat());
                let dropped = exporter.export(&*host, &outbound, &body).await.min(count);
                exporter.count(Metric::SpansExported, count - dropped);
                exporter.count(Metric::SpansDropped, dropped);
            }
        });
    }

    /// Sends one request, with the retries that OTLP specifies. Returns the number of spans that the collector has
    /// refused permanently, or `usize::MAX` for all.
    async fn export(&self, host: &dyn Host, outbound: &Outbound, body: &Bytes) -> usize {
        let (url, mut headers, mut failures) =
            (&self.config.url, self.config.headers.clone(), 0_u32);
        headers.insert("content-type", HeaderValue::from_static("application/json"));
        loop {
            let mut asked_ms = None;
            let error = match outbound
                .send(
                    Method::POST,
                    url,
                    headers.clone(),
                    body.clone(),
                    RESPONSE_BYTES_MAX,
                )
                .await
            {
                Ok(answer) if answer.status.is_success() => {
                    let (count, cause) = rejected(&answer.body);
                    *lock(&self.error) = (count > 0).then(|| {
                        format!("{}: {count} spans were rejected: {cause:?}", url.origin())
                    });
                    return count;
                }
                Ok(answer) => {
                    let value = answer.headers.get("retry-after");
                    asked_ms =
                        value.and_then(|value| parse_retry_after(value.as_bytes(), host.wall_ms()));
                    FetchError::Status(answer.status)
                }
                Err(error) => error,
            };
            ankusa_limits::log_limited!(warn, Duration::from_secs(60), %error, "cannot export traces; hooks are not affected");
            let hint = match &error {
                FetchError::Status(status) if matches!(status.as_u16(), 400 | 415) => JSON_ONLY,
                _ => "",
            };
            *lock(&self.error) = Some(format!("{}: {error}{hint}", url.origin()));
            if matches!(error, FetchError::Status(status) if !matches!(status.as_u16(), 429 | 502..=504))
            {
                return usize::MAX;
            }
            failures = failures.saturating_add(1);
            let delay_ms = RETRIES.delay_ms(failures).max(asked_ms.unwrap_or(0));
            host.sleep(Duration::from_millis(delay_ms)).await;
        }
    }
}

/// The count and the message of `partialSuccess`. The count is a string or a number.
fn rejected(response: &[u8]) -> (usize, String) {
    let response: serde_json::Value = serde_json::from_slice(response).unwrap_or_default();
    let partial = &response["partialSuccess"];
    let count = partial["rejectedSpans"]
        .to_string()
        .trim_matches('"')
        .parse()
        .unwrap_or(0);
    let message = partial["errorMessage"].as_str().unwrap_or_default();
    (
        count,
        message.chars().filter(|c| *c != '`').take(200).collect(),
    )
}

/// Appends a span. Returns false if the queue is full.
fn push(queue: &mut VecDeque<Encoded>, span: &[u8]) -> bool {
    let is_full = queue.len() == REQUESTS_MAX;
    match queue
        .back_mut()
        .filter(|last| last.count < REQUEST_SPANS_MAX)
    {
        Some(last) => {
            last.count += 1;
            last.json.push(b',');
            last.json.extend_from_slice(span);
        }
        None if is_full => return false,
        None => queue.push_back(Encoded {
            count: 1,
            json: span.into(),
        }),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_is_limited_and_each_request_is_a_list() {
        let mut queue = VecDeque::new();
        assert_eq!(
            (0..20_000).filter(|_| push(&mut queue, b"1")).count(),
            16_384
        );
        let expected = ["1"; REQUEST_SPANS_MAX].join(",");
        assert!(
            queue
                .iter()
                .all(|request| request.json == expected.as_bytes())
        );
    }
}
