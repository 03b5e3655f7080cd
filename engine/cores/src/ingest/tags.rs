//! The group of a new hook, and its place in a batch.

use ankusa_routing::GroupKey;
use ankusa_wal::format::filter_mark::FilterMark;

use super::element::Element;

/// Only the hooks of a source with `split` or `group_by` have this, and those with a mark.
#[derive(Default)]
pub(super) struct Tags {
    pub(super) group: GroupKey,
    pub(super) is_decision: bool,
    /// For a decision, the value of the header `EVENT_SINKS`.
    pub(super) event_sinks: Box<str>,
    /// For a mismatch, the hook that had its dedupe key.
    pub(super) mismatch_of: Option<ankusa_wal::HookId>,
    pub(super) bare_key: Option<Box<super::pipeline::bare_key::BareClaim>>,
    pub(super) filter_mark: Option<FilterMark>,
    pub(super) element: Option<Element>,
    /// Set in place of `element` for the invalid lines of a batch.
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
