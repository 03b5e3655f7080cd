//! Causes of failed deliveries that were added after release 0.2.0. Pure.
//!
//! A new variant of [`Cause`] would break exhaustive matches. An added cause is therefore carried as a
//! [`Cause::Status`] above the range of HTTP. The methods of `Cause` and the stored byte of a dead
//! letter look it up in [`TABLE`], so a new cause needs only a row there, a constant and its row in `meaning`.

use super::Cause;

/// The status that carries the first row. An HTTP status has three digits.
const FIRST_CARRIER: u16 = 1000;

/// The names in `last_failure`, logs and filters. Dead letters store the position, so new rows go at the end.
pub(crate) const TABLE: &[&str] = &["throttled", "transform", "token", "success_when"];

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

    /// The name of this cause, if it is an added one.
    pub(super) fn added_word(self) -> Option<&'static str> {
        match self {
            Cause::Status(carrier) => TABLE
                .get(usize::from(carrier.checked_sub(FIRST_CARRIER)?))
                .copied(),
            _ => None,
        }
    }
}
