//! The log sink, for inspecting incoming hooks.
//!
//! It logs a hook's metadata and the start of its body. The delivery is confirmed once the line is passed to
//! the logger, so it is only as durable as the operator's logging.
//!
//! Runs on a shard core.

use super::Delivery;
use super::origin::Origin;
use super::shaping::Additions;
use crate::dispatch::AttemptOutcome;

/// Bytes of a body that are printed.
const SHOWN_BYTES: usize = 512;

/// Prints hooks.
pub struct LogSink {
    name: Box<str>,
    /// `http.prefix`.
    prefix: String,
}

impl LogSink {
    pub(super) fn new(name: &str, prefix: String) -> LogSink {
        LogSink {
            name: name.into(),
            prefix,
        }
    }

    /// Prints one hook.
    pub(super) fn attempt(&self, delivery: &Delivery<'_>, added: Additions<'_>) -> AttemptOutcome {
        let hook = &delivery.hook;
        let shown = &hook.body[..hook.body.len().min(SHOWN_BYTES)];
        let origin = Origin::of(hook, &self.prefix);
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let context = hook
            .headers()
            .find(|(name, _)| *name == ankusa_syntax::BATCH_CONTEXT);
        tracing::info!(
            sink = %self.name,
            id = %hook.id,
            tenant = %String::from_utf8_lossy(hook.tenant),
            source = %String::from_utf8_lossy(hook.source),
            event_type = added.event_type,
            path = text(origin.path),
            sub_path = origin.sub_path.map(text),
            query = origin.query.map(text),
            client_ip = %origin.client_ip,
            verification = origin.verification,
            flagged = origin.is_flagged,
            content_type = %hook.content_type.escape_ascii(),
            batch_context = context.map(|(_, value)| text(value)),
            size = hook.body.len(),
            body = %shown.escape_ascii(),
            "hook"
        );
        AttemptOutcome::Delivered
    }
}
