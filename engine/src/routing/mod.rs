//! Decides which sinks receive a hook, and builds what each receives.
//!
//! Everything here depends only on the stored request and the source's settings. Ingest, recovery,
//! a release from quarantine and an archive replay therefore reach the same [`Decision`]. A filter
//! that cannot be evaluated matches, so an error causes an extra delivery and never a loss.
//!
//! The functions await `pause` between the steps of a large body, so that the caller can yield.
//!
//! May import: `dedupe` and the modules below it.

mod body;
mod condition;
mod counts;
mod event_type;
mod form;
mod group;
mod gzip;
pub(crate) mod order;
mod request;
mod scans;
mod select;
mod shape;
mod split;
#[cfg(test)]
mod tests;
mod text;

use ankusa_wal::Host;

pub(crate) use condition::{Condition, is_decision, is_success};
pub(crate) use counts::Filters;
pub(crate) use event_type::{EventType, matches as matches_event_type};
pub(crate) use group::{GroupKey, HashedGroup, bucket_of};
pub(crate) use gzip::{BatchMemory, RequestTurns, Reserved};
pub(crate) use request::Request;
pub(crate) use scans::{BodyScan, BodyScans};
pub(crate) use select::{Decision, Skipped, skipped_sinks};
pub(crate) use shape::{Shaped, hints, shape};
#[cfg(test)]
pub(crate) use split::ORDINARY_ELEMENTS_MAX;
pub(crate) use split::{Piece, Shortage, SplitError, SplitLimits, split, split_within};
pub(crate) use text::Text;

use crate::config::routing::RoutingConfig;
use crate::dedupe::MissingKey;
use crate::expression::EvalError;

/// Applies a source's settings to a hook. The type, the group, the filters and the indexed fields share one
/// pass over the body.
pub(crate) struct Reading<'a> {
    config: &'a RoutingConfig,
    request: Request<'a>,
    body: body::Body<'a>,
}

impl<'a> Reading<'a> {
    pub(crate) fn new(config: &'a RoutingConfig, request: Request<'a>) -> Reading<'a> {
        Reading {
            config,
            request,
            body: body::Body::new(&request, &config.fields),
        }
    }

    pub(crate) async fn event_type<F: Future<Output = ()>>(
        &mut self,
        pause: impl Fn() -> F,
    ) -> Result<EventType, Unreadable> {
        let parts = &self.config.event_type;
        EventType::read_from(parts, &self.request, Some(&mut self.body), &pause).await
    }
}

/// Why a filter, a transform or a key has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RoutingError {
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
}

/// Why a part of the request cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreadable {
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
pub(crate) async fn yield_if_due(host: &dyn Host) {
    if host.must_yield() {
        host.yield_now().await;
    }
}

/// The `pause` of a caller that cannot yield.
pub(crate) async fn never_yield() {}
