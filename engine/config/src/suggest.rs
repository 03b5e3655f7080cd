//! Hints for mistyped keys and values, and for those of other Ankusa receivers.

use super::table::{join, row};

/// The candidate closest to `word`, if it is close enough for a typo.
pub(super) fn nearest<'a>(
    word: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    if word.len() > 64 {
        return None;
    }
    let lower = word.to_ascii_lowercase().replace('-', "_");
    let bound = 1 + lower.len() / 4;
    candidates
        .map(|c| (strsim::osa_distance(&lower, &c.to_ascii_lowercase()), c))
        .filter(|(d, _)| *d <= bound)
        .min()
        .map(|(_, c)| c)
}

const NOT_SHARED: &str = "managed sources are local to a node; remove it";

/// Keys of other Ankusa receivers that have a different name or no meaning here, each with its hint.
pub(super) const FOREIGN: &[(&str, &str)] = &[
    ("node.roles", "every node has all roles; remove it"),
    ("config_version", "the file has no version; remove it"),
    ("log.banner", "there is no banner; remove it"),
    ("egress.allow_insecure_http", "use egress.allow_http"),
    ("egress.allow_hosts", "use egress.allow"),
    (
        "admin.auth",
        "use admin.token, with admin.credentials or admin.oidc for named access",
    ),
    (
        "dispatch.retry.max_elapsed_ms",
        "retries are limited by count; use dispatch.retry.max_attempts",
    ),
    (
        "fleet.store",
        "use fleet.redis_url and fleet.namespace, with dedupe.scope: fleet",
    ),
    ("gateway", "there is no claim-check gateway; remove it"),
    ("health", "a failing sink never affects /ready; remove it"),
    ("source_store.url", NOT_SHARED),
    ("source_store.namespace", NOT_SHARED),
    ("source_store.tick_ms", NOT_SHARED),
    (
        "archive.store.s3.sse",
        "set the bucket's default encryption instead",
    ),
    (
        "archive.store.s3.session_token",
        "remove the credentials from the file, and set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN",
    ),
    ("listener", "use http.tls and node.drain_ms"),
    ("metrics", "metrics are served on admin.port; remove it"),
    ("tracing", "set OTEL_EXPORTER_OTLP_ENDPOINT instead"),
    (
        "sources.*.trust_url_tenant",
        "a source belongs to one tenant; define one for each tenant, or use managed sources",
    ),
    (
        "sources.*.store_headers",
        "is not supported; forward_headers limits the headers that sinks receive",
    ),
    ("sources.*.sinks.#.filter", "use events or when"),
    ("node.instance", "use node.name"),
    ("instance", "use node.name"),
    ("data_dir", "use node.data_dir"),
    ("port", "use http.port"),
    ("max_body_bytes", "use http.max_body_bytes"),
    (
        "batcher",
        "batching is automatic; see wal.group_max_records, queue.max_records and queue.max_bytes",
    ),
    ("batcher.max_batch", "use wal.group_max_records"),
    ("batcher.max_queue", "use queue.max_records"),
    ("batcher.max_queue_bytes", "use queue.max_bytes"),
    (
        "batcher.max_delay_ms",
        "groups are written without a delay; remove it",
    ),
    ("batcher.partitions", "use node.shards"),
    (
        "admin.enabled",
        "the admin listener is always on; it binds to loopback unless admin.ip says otherwise",
    ),
    (
        "admin.gauge_interval_ms",
        "gauges are computed at scrape time; remove it",
    ),
    (
        "storage",
        "use archive.store, archive.roll_bytes and archive.roll_ms",
    ),
    ("routes", "define each route under sources"),
    ("claim_check", "large bodies are delivered whole; remove it"),
    ("wal.segment_size", "use wal.segment_bytes"),
    ("wal.fsync", "use wal.sync"),
    (
        "dispatch.batch",
        "deliveries start as soon as there is capacity; remove it",
    ),
    ("dispatch.sink_concurrency", "use dispatch.concurrency"),
    (
        "dispatch.poll_ms",
        "delivery does not use polling; remove it",
    ),
    (
        "dedupe.ttl_seconds",
        "use sources.<name>.dedupe.ttl_seconds",
    ),
    ("dedupe.redis_url", "use fleet.redis_url"),
    ("dedupe.fleet", "use fleet"),
    ("sources.*.tenant_id", "use sources.<name>.tenant"),
    ("sources.*.verifier", "use sources.<name>.verify"),
    ("sources.*.dedup", "use sources.<name>.dedupe"),
    (
        "sources.*.verify.secrets",
        "use sources.<name>.verify.secret, which takes a list as well",
    ),
    (
        "sources.*.verify.tolerance",
        "use sources.<name>.verify.tolerance_seconds",
    ),
    (
        "sources.*.verify.tolerance_ms",
        "use sources.<name>.verify.tolerance_seconds",
    ),
    (
        "sources.*.dedupe.ttl",
        "use sources.<name>.dedupe.ttl_seconds",
    ),
    (
        "sources.*.sinks.#.timeout",
        "use sources.<name>.sinks[].timeout_ms",
    ),
    ("sources.*.sinks.#.publish_timeout_ms", "use timeout_ms"),
    (
        "sources.*.sinks.#.max_message_bytes",
        "use max_record_bytes",
    ),
    (
        "sources.*.sinks.#.inline_max_bytes",
        "every message contains the whole body; remove it",
    ),
    ("sources.*.sinks.#.max_inflight", "use concurrency"),
    (
        "sources.*.sinks.#.channel",
        "PUBLISH stores nothing, so hooks would be lost; use stream",
    ),
    ("sources.*.sinks.#.id", "use sources.<name>.sinks[].name"),
    ("tls", "use http.tls"),
    ("retry", "use dispatch.retry, or sources.<name>.retry"),
    ("sinks", "sinks belong to a source: sources.<name>.sinks"),
];

/// The hint for a key of another receiver.
pub(super) fn foreign(pattern: &str) -> Option<&'static str> {
    FOREIGN
        .iter()
        .find(|(key, _)| *key == pattern)
        .map(|(_, says)| *says)
}

/// Values used by other Ankusa receivers, as key, value and hint.
const FOREIGN_WORDS: &[(&str, &str, &str)] = &[
    ("sources.*.verify.type", "svix", "use standard_webhooks"),
    (
        "sources.*.dedupe.preset",
        "slack",
        "Slack's Events API has its id in the body: { json: event_id }",
    ),
    (
        "sources.*.verify.type",
        "gitlab",
        "GitLab sends a token: replace verify with provider: gitlab and secret, or use { type: bearer, header: X-Gitlab-Token, scheme: \"\" }",
    ),
    (
        "source_store.type",
        "redis",
        "use persistent, and send each change to every node",
    ),
    (
        "rate_limits.scope",
        "fleet",
        "use node, and divide each rate by the number of nodes",
    ),
    ("log.format", "pretty", "use text"),
    ("wal.sync", "fsync", "use fdatasync"),
];

/// The hint for a value of another receiver.
pub(super) fn foreign_word(pattern: &str, word: &str) -> Option<&'static str> {
    FOREIGN_WORDS
        .iter()
        .find(|(key, w, _)| *key == pattern && w.eq_ignore_ascii_case(word))
        .map(|(_, _, says)| *says)
}

/// If `word` is a valid `type` of the map at `pattern`, a hint to write it as `{ type: word }`.
pub(super) fn type_map(pattern: &str, word: &str) -> Option<String> {
    let word = row(&join(pattern, "type"))?.canonical(word)?;
    Some(format!("; did you mean {{ type: {word} }}?"))
}
