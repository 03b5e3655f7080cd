//! Causes of failed deliveries that were added after release 0.2.0. Pure.
//!
//! A new variant of [`Cause`] would break exhaustive matches. An added cause is therefore carried as a
//! [`Cause::Status`] above the range of HTTP. The methods of `Cause` and the stored byte of a dead
//! letter look it up in [`TABLE`], so a new cause needs only a row there and a constant.

use super::Cause;

/// The status that carries the first row. An HTTP status has three digits.
const FIRST_CARRIER: u16 = 1000;

/// One added cause.
pub(crate) struct AddedCause {
    /// Its name in `last_failure`, logs and filters.
    pub word: &'static str,
    /// Whether another hook could succeed. If not, an open breaker holds every hook.
    pub may_depend_on_hook: bool,
}

/// The position of a row is stored in dead letters, so new rows go at the end.
pub(crate) const TABLE: &[AddedCause] = &[
    AddedCause {
        word: "throttled",
        may_depend_on_hook: false,
    },
    AddedCause {
        word: "transform",
        may_depend_on_hook: true,
    },
    AddedCause {
        word: "token",
        may_depend_on_hook: false,
    },
    AddedCause {
        word: "success_when",
        may_depend_on_hook: true,
    },
];

impl Cause {
    /// The broker refused the message because the client exceeds a quota.
    pub(crate) const THROTTLED: Cause = Cause::from_added(0);
    /// The sink's `transform` failed for this hook, so nothing was sent.
    pub(crate) const TRANSFORM: Cause = Cause::from_added(1);
    /// The sink has no usable bearer token.
    pub(crate) const TOKEN: Cause = Cause::from_added(2);
    /// The status is 2xx, but the sink's `success_when` is not true.
    pub(crate) const NO_SUCCESS: Cause = Cause::from_added(3);

    /// The cause in this row of [`TABLE`].
    pub(crate) const fn from_added(row: usize) -> Cause {
        Cause::Status(FIRST_CARRIER + row as u16)
    }

    /// The row of this cause, if it is an added one.
    pub(crate) fn added(self) -> Option<&'static AddedCause> {
        match self {
            Cause::Status(carrier) => TABLE.get(usize::from(carrier.checked_sub(FIRST_CARRIER)?)),
            _ => None,
        }
    }
}
