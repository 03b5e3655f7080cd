//! The facts that only some hooks have. They are kept apart, so that an ordinary hook does not allocate them.
//!
//! A hook's *group* comes from `group_by`. An *element* is one part of a request that `split` has divided. A
//! *decision* is a request whose provider waits for the consumer's answer. A *mismatch* has the dedupe key of another
//! hook, but another body or URL. The tags belong to one request, on its core.

use ankusa_routing::GroupKey;
use ankusa_wal::format::filter_mark::FilterMark;

use super::element::Element;

/// The optional facts of one hook. A hook has no `Tags` at all unless its source has `split` or `group_by`, or one of
/// the other fields applies to it.
#[derive(Default)]
pub(super) struct Tags {
    pub(super) group: GroupKey,
    pub(super) is_decision: bool,
    /// For a decision, the names of the sinks that get it as an ordinary event. They are stored in the header
    /// `EVENT_SINKS`.
    pub(super) event_sinks: Box<str>,
    /// For a mismatch, the hook that had its dedupe key.
    pub(super) mismatch_of: Option<ankusa_wal::HookId>,
    /// For a request with a query, the reservation of the dedupe key that it would have without that query.
    pub(super) bare_key: Option<Box<super::pipeline::bare_key::BareClaim>>,
    pub(super) filter_mark: Option<FilterMark>,
    pub(super) element: Option<Element>,
    /// Set in place of `element` for the hook that holds the invalid lines of a split request.
    pub(super) rest: Option<Box<Element>>,
}

impl Tags {
    pub(super) fn of(element: Element) -> Tags {
        let mut tags = Tags::default();
        match element.flaw() {
            Some(_) => tags.rest = Some(Box::new(element)),
            None => tags.element = Some(element),
        }
        tags
    }
}
