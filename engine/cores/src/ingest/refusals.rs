//! Log lines for refused requests. Anyone can cause them, so they are rate-limited. The query is
//! never logged, because it may contain a token.
//!
//! Runs on a shard core.

use std::net::IpAddr;
use std::time::Duration;

use ankusa_config::VerifyConfig;
use ankusa_net::server::{Head, HeadLimit, Unserved};
use ankusa_runtime::metrics::UnservedReason;

use super::sources::Source;
use super::{answers, handshake};

pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(10);

const PATH_BYTES_MAX: usize = 200;

/// Logs a request for an unknown path. A `POST`, or a request that looks like a hook, gets a log line with a separate
/// rate limit, so that the requests of crawlers do not hide it.
pub(super) fn not_found(head: &Head<'_>, is_hook: bool) {
    let path = head.path();
    let path = path[..path.len().min(PATH_BYTES_MAX)].escape_ascii();
    if is_hook || head.method() == b"POST" {
        ankusa_limits::log_limited!(warn, LOG_INTERVAL, %path, "hook refused: no source has this path; check the URL at the provider");
    } else {
        ankusa_limits::log_limited!(info, LOG_INTERVAL, %path, "request refused: no source has this path");
    }
}

/// Logs a request that may be for a managed source that the node has not read yet.
pub(super) fn unread_source(head: &Head<'_>) {
    let path = head.path();
    let path = path[..path.len().min(PATH_BYTES_MAX)].escape_ascii();
    ankusa_limits::log_limited!(warn, LOG_INTERVAL, %path, "request refused with 503: the node has not yet read the shared settings, which may have a source with this path, or cannot decrypt that source");
}

/// Logs a 413. `bytes` is the announced length, if there is one. `node_limit` is `http.max_body_bytes`.
pub(super) fn too_large(source: &Source, bytes: Option<u64>, limit: u64, node_limit: u64) {
    let endpoint = &source.endpoint;
    let Some(left_out) = endpoint.too_large_log.admit(LOG_INTERVAL) else {
        return;
    };
    let parses_json =
        matches!(&endpoint.config.verify, VerifyConfig::Custom(own) if own.parses_json());
    let cause = if limit == endpoint.parsed_bytes_max && parses_json {
        "the fixed limit for a body that is parsed as JSON for verification; make the sender send smaller requests"
    } else if limit == endpoint.parsed_bytes_max {
        "the limit for a form that is parsed for verification, which grows with the node's memory and cores"
    } else if Some(limit) == endpoint.config.max_body_bytes {
        "the source's max_body_bytes"
    } else if limit == endpoint.body_bytes_max(node_limit) {
        "http.max_body_bytes"
    } else if limit == handshake::BODY_BYTES_MAX as u64 && !endpoint.config.handshakes.is_empty() {
        "the fixed limit for a handshake, or the tenant's max_body_bytes in rate_limits"
    } else {
        "the tenant's max_body_bytes, in rate_limits or in its override"
    };
    let (tenant, source) = (source.tenant.escape_ascii(), source.name.escape_ascii());
    tracing::warn!(left_out, %tenant, %source, bytes, limit, "hook refused with 413: the body exceeds {cause}");
}

/// Logs the 413 for a body with too many JSON values or form fields.
pub(super) fn too_many_values(source: &Source) {
    let limit = ankusa_syntax::document::VALUES_MAX;
    if let Some(left_out) = source.endpoint.too_large_log.admit(LOG_INTERVAL) {
        let (tenant, source) = (source.tenant.escape_ascii(), source.name.escape_ascii());
        tracing::warn!(left_out, %tenant, %source, limit, "hook refused with 413: the body has too many values to be parsed for verification; the limit is fixed, so make the sender send smaller requests");
    }
}

/// Logs a request that looks like a hook of its source, but has a wrong method or cannot be read.
pub(super) fn invalid(source: &Source, reason: &'static str) {
    let tenant = source.tenant.escape_ascii();
    let source = source.name.escape_ascii();
    ankusa_limits::log_limited!(warn, LOG_INTERVAL, %tenant, %source, reason, "hook refused: the request has a wrong method, or is invalid or incomplete");
}

/// Logs a 431.
pub(super) fn head_too_large(limit: HeadLimit) {
    let (setting, limit) = answers::head_setting(limit);
    ankusa_limits::log_limited!(
        warn,
        LOG_INTERVAL,
        limit,
        "request refused with 431: its head exceeds {setting}"
    );
}

/// Logs a 408.
pub(super) fn timeout() {
    ankusa_limits::log_limited!(
        info,
        LOG_INTERVAL,
        "request refused with 408: it exceeded http.limits.head_timeout_ms or http.limits.body_timeout_ms"
    );
}

/// Logs a request that was dropped at a limit, and returns the reason to count. A failed TLS handshake or PROXY
/// protocol header is not logged here, because the listener logs it.
pub(super) fn unserved(cause: Unserved, client: IpAddr) -> UnservedReason {
    let (reason, limit) = match cause {
        Unserved::ConnectionLimit => (UnservedReason::ConnectionLimit, "http.limits.connections"),
        Unserved::ConnectionMemory => (
            UnservedReason::ConnectionMemory,
            "the memory for connections, which grows with the node's memory and cores",
        ),
        Unserved::BodyMemory => (UnservedReason::BodyMemory, "queue.max_bytes"),
        Unserved::HandshakeTimeout | Unserved::HandshakeExpired => {
            return UnservedReason::HandshakeTimeout;
        }
        Unserved::TlsIncompatible => return UnservedReason::TlsIncompatible,
        Unserved::TlsAlert => return UnservedReason::TlsAlert,
        Unserved::TlsInvalid => return UnservedReason::TlsInvalid,
        Unserved::ProxyHeader => return UnservedReason::ProxyHeader,
    };
    ankusa_limits::log_limited!(warn, LOG_INTERVAL, %client, "dropped an unverified request at the limit of {limit}");
    reason
}
