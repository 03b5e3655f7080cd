//! Counts the events of the dual commit in a core's metrics.
//!
//! The *dual commit* writes each hook to the WAL and publishes it to the intake log. A *half* is one of those two
//! copies, and it is *reconciled* when a later attempt makes it after a failure. Runs on the core of the metrics.

use std::rc::Rc;

use ankusa_commit::dual::{Half, LogObserver};
use ankusa_intake::Class;
use ankusa_runtime::metrics::{self, CoreMetrics, IntakeClass, PublishOutcome};

/// Counts in these metrics the publishes, their failures and the reconciled halves.
pub struct LogMetrics(pub Rc<CoreMetrics>);

impl LogObserver for LogMetrics {
    fn published(&self, result: Result<(), Class>, micros: u64) {
        let (outcome, class) = match result {
            Ok(()) => return self.0.publish(PublishOutcome::Ok, micros),
            Err(Class::NotFound) => (PublishOutcome::NotFound, IntakeClass::NotFound),
            Err(Class::Unavailable) => (PublishOutcome::Unavailable, IntakeClass::Unavailable),
            Err(Class::Throttled { .. }) => (PublishOutcome::Throttled, IntakeClass::Throttled),
            Err(Class::Permanent(_)) => (PublishOutcome::Permanent, IntakeClass::Permanent),
        };
        self.0.publish(outcome, micros);
        self.0.intake_failure(class);
    }

    fn reconciled(&self, half: Half) {
        self.0.reconciled(match half {
            Half::Local => metrics::Half::Local,
            Half::Log => metrics::Half::Log,
        });
    }
}
