//! What the dual commit reports for the metrics of its caller.

use ankusa_intake::Class;

/// One of the two copies of a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Half {
    /// The write to the WAL.
    Local,
    /// The publish to the intake log.
    Log,
}

/// Receives the events of one core's dual commit. Its methods must be cheap.
pub trait LogObserver {
    /// An attempt to publish has ended after `micros`.
    fn published(&self, result: Result<(), Class>, micros: u64);

    /// A carried hook has got a half that it lacked.
    fn reconciled(&self, half: Half);
}
