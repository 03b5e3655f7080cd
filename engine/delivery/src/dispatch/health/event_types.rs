//! Tracks which event types the handler of a sink accepts, and which fail.
//!
//! A handler that was written for its provider often answers 4xx for the types that it does not
//! use. That is harmless, and must not look like a broken sink. A type that used to work and now
//! fails is a problem, however. These records let `status` tell the two apart. A type is blamed
//! only if another hook has succeeded since it began to fail, because otherwise the whole handler
//! may be down.
//!
//! The records begin when the node starts. All cores share them, behind a lock. There is no I/O and no
//! clock.
//!
//! An *event type* is the provider's name for a kind of event, such as `invoice.paid`. A handler
//! *declines* an event if it rejects it with a 4xx other than 408 and 429. Only successes, and HTTP
//! statuses that cannot mean overload, are recorded, because other failures say nothing about the
//! type.

use std::collections::BTreeMap;

use crate::dispatch::outcome::{AttemptCause, Attempted};

/// The limit on the types that are tracked for a sink. Further ones are ignored.
const TYPES_MAX: usize = 256;
/// The most types that `status` names.
const NAMED_MAX: usize = 20;
/// A type that has been accepted before counts as failing after this many of its hooks have failed
/// in a row.
const FAILURES_MIN: u32 = 3;

#[derive(Debug, Default)]
pub struct EventTypes {
    by_name: BTreeMap<String, TypeResults>,
    /// The number of delivered hooks, of all types.
    successes: u64,
    /// The number of hooks that were rejected since the last success, except those of types that
    /// the handler does not use. `results` reports a rejecting sink sooner if there are many.
    pub unexplained_rejections: u32,
}

#[derive(Debug, Default)]
struct TypeResults {
    was_accepted: bool,
    /// The hooks whose first attempt has failed since this type was last accepted.
    failures_in_a_row: u32,
    /// The value of the sink's `successes` at the first failure since this type was last accepted.
    failing_since: Option<u64>,
    /// The last failure was a 4xx with which handlers decline an event.
    is_declined: bool,
    /// The handler takes only some events of this type: it has accepted a new hook after declining
    /// one. A successful retry clears this, because it shows that the handler had only been broken.
    is_selective: bool,
}

impl TypeResults {
    fn fails_among_successes(&self, successes: u64) -> bool {
        self.failing_since.is_some_and(|since| since < successes)
    }

    /// Whether the handler seems not to use the type: it declines it, has never accepted it, and
    /// accepts others.
    fn is_unused(&self, successes: u64) -> bool {
        !self.was_accepted && self.is_declined && self.fails_among_successes(successes)
    }
}

impl EventTypes {
    /// Records an attempt. Returns whether it is the rejection of a type that has never been accepted.
    pub fn note(&mut self, name: &str, result: Attempted, attempt: u32) -> bool {
        match result {
            Attempted::Delivered => {
                self.successes += 1;
                self.unexplained_rejections = 0;
            }
            Attempted::Failed(failure)
                if failure.cause.status().is_some() && !failure.may_be_overload() => {}
            _ => return false,
        }
        if self.by_name.len() < TYPES_MAX && !self.by_name.contains_key(name) {
            self.by_name.insert(name.into(), TypeResults::default());
        }
        let Some(results) = self.by_name.get_mut(name) else {
            return false;
        };
        let Attempted::Failed(failure) = result else {
            *results = TypeResults {
                was_accepted: true,
                is_selective: attempt == 1 && (results.is_selective || results.is_declined),
                ..TypeResults::default()
            };
            return false;
        };
        results.is_declined =
            failure.is_rejection() && matches!(failure.cause, AttemptCause::Status(_));
        results.failing_since.get_or_insert(self.successes);
        if attempt == 1 {
            results.failures_in_a_row = results.failures_in_a_row.saturating_add(1);
            if failure.is_rejection() && !results.is_unused(self.successes) {
                self.unexplained_rejections = self.unexplained_rejections.saturating_add(1);
            }
        }
        failure.is_rejection() && !results.was_accepted
    }

    /// Forgets the failures, after `sink retry` or a reload that changes the sink's address or
    /// credentials.
    pub fn reset(&mut self) {
        self.unexplained_rejections = 0;
        for results in self.by_name.values_mut() {
            *results = TypeResults {
                was_accepted: results.was_accepted,
                ..TypeResults::default()
            };
        }
    }

    /// The types that fail, although another has succeeded since.
    pub fn failing(&self) -> Vec<String> {
        self.names(|of| {
            of.fails_among_successes(self.successes)
                && (!of.was_accepted || of.failures_in_a_row >= FAILURES_MIN)
        })
    }

    /// The failing types that the handler declines and has never accepted.
    pub fn unused(&self) -> Vec<String> {
        self.names(|of| of.is_unused(self.successes))
    }

    /// The types of which the handler accepts some events and declines others.
    pub(crate) fn partly_accepted(&self) -> Vec<String> {
        self.names(|of| of.is_selective)
    }

    fn names(&self, is_named: impl Fn(&TypeResults) -> bool) -> Vec<String> {
        let named = self.by_name.iter().filter(|(_, results)| is_named(results));
        named
            .take(NAMED_MAX)
            .map(|(name, _)| name.clone())
            .collect()
    }
}
