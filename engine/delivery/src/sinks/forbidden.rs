//! Replaces a managed sink whose broker is not in `egress.brokers`, or whose source cannot be decrypted.
//!
//! Such a sink is also paused, but a resume over the API can outlast a reload. This target has no
//! broker client, so it cannot publish whatever the scheduler does.

use std::sync::Arc;

use crate::ReplayId;
use crate::dispatch::{Attempt, AttemptCause, AttemptOutcome, SinkHealth, Target};

const RETRY_INTERVAL_MS: u64 = 30_000;

/// Postpones every delivery without using up an attempt.
pub(super) struct Forbidden {
    pub(super) health: Option<Arc<SinkHealth>>,
}

impl Target for Forbidden {
    fn deliver<'a>(&'a self, _: &'a [u8], _: Option<ReplayId>) -> Attempt<'a> {
        tracing::debug!(
            "delivery postponed: the broker is not in egress.brokers, or the source is locked"
        );
        Box::pin(std::future::ready(AttemptOutcome::NotMade {
            cause: AttemptCause::Egress,
            again_ms: RETRY_INTERVAL_MS,
        }))
    }

    fn health(&self) -> Option<Arc<SinkHealth>> {
        self.health.clone()
    }
}
