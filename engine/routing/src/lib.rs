//! Decides what a stored request means: its [`dedupe`] key, the elements of a batch, its group, which sinks receive
//! it, and what each receives.
//!
//! Everything here depends only on the stored request and the source's settings. Ingest, recovery, a release from
//! quarantine and an archive replay therefore reach the same [`Decision`]. A filter that cannot be evaluated neither
//! skips the hook nor lets it through: the hook is queued, and [`check_filter`] makes its delivery a dead letter.
//!
//! Runs on the caller's thread, usually a core. The functions await `pause` between the steps of a large body, so that
//! the caller can yield.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

mod body;
mod condition;
mod counts;
pub mod dedupe;
mod event_type;
mod form;
mod group;
mod gzip;
mod json_values;
pub mod order;
mod refilter;
mod request;
mod scans;
mod select;
mod shape;
mod split;
#[cfg(test)]
mod tests;
mod text;

use ankusa_wal::Host;

pub use condition::{Condition, is_decision, is_success};
pub use counts::Filters;
pub use event_type::EventType;
pub use group::{GroupKey, HashedGroup, bucket_of};
pub use gzip::{BatchMemory, RequestTurns, Reserved};
pub use json_values::JsonValues;
pub use refilter::refilter;
pub use request::Request;
pub use scans::{BodyScan, BodyScans};
pub use select::{Decision, Skipped, check_filter, skipped_sinks};
pub use shape::{Shaped, hints, shape};
pub use split::{
    ORDINARY_ELEMENTS_MAX, Piece, Shortage, SplitError, SplitLimits, split, split_within,
};
pub use text::Text;

use ankusa_config::routing::RoutingConfig;
use ankusa_syntax::expression::EvalError;

use crate::dedupe::MissingKey;

/// Applies a source's settings to a hook. The type, the group, the filters and the indexed fields share one
/// pass over the body.
pub struct Reading<'a> {
    config: &'a RoutingConfig,
    request: Request<'a>,
    body: body::Body<'a>,
}

impl<'a> Reading<'a> {
    pub fn new(config: &'a RoutingConfig, request: Request<'a>) -> Reading<'a> {
        Reading {
            config,
            request,
            body: body::Body::new(&request, &config.fields),
        }
    }

    pub async fn event_type<F: Future<Output = ()>>(
        &mut self,
        pause: impl Fn() -> F,
    ) -> Result<EventType, Unreadable> {
        let parts = &self.config.event_type;
        EventType::read_from(parts, &self.request, Some(&mut self.body), &pause).await
    }
}

/// Why a filter, a transform or a key has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoutingError {
    #[error("the event type cannot be read: {0}")]
    EventType(Unreadable),
    #[error(transparent)]
    Body(#[from] Unreadable),
    #[error(transparent)]
    Evaluation(#[from] EvalError),
    #[error("the result is undefined; a field that the expression reads is missing")]
    Undefined,
    #[error("the key is not a number or a string of 1 to 1024 bytes without control characters")]
    InvalidKey,
    #[error("the group is not a number or a string of 1 to 256 bytes without control characters")]
    InvalidGroup,
    #[error("it is a batch that is stored whole, and only some of its elements match")]
    PartOfBatch,
    #[error("the filter does not match")]
    NoMatch,
}

/// Why a part of the request cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error(transparent)]
    Missing(#[from] MissingKey),
    #[error("the header is repeated")]
    RepeatedHeader,
    #[error("the body is a form, which has no nested fields")]
    NestedInForm,
    #[error("the body is a form of more than 2 MiB")]
    LargeForm,
    #[error("the body is incomplete, or longer than max_response_bytes")]
    CutResponse,
    #[error("it is empty, longer than 200 bytes or not printable text")]
    InvalidType,
    #[error("the hook is a batch that is stored whole, not an element")]
    WholeBatch,
    #[error("the body has an array where the expression expects an object")]
    Array,
}

/// The `pause` of a task on a core.
pub async fn yield_if_due(host: &dyn Host) {
    if host.must_yield() {
        host.yield_now().await;
    }
}

/// The `pause` of a caller that cannot yield.
pub async fn never_yield() {}
