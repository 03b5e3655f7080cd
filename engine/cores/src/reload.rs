//! Numbers reloads, so that a core that finishes an abandoned reload late changes nothing.
//!
//! A reload has two steps. Every core *prepares* the new configuration, and only if all succeed does each *apply* it.
//! The main thread can abandon a reload while a slow core is still preparing it, and then begin the next one.
//!
//! A core therefore keeps a prepared configuration only if it belongs to the latest reload ([`Place`]), and the main
//! thread counts only the answers to the current reload ([`Round`]). Pure.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_delivery::sinks::CoreSinks;

use crate::ingest::SourceTable;

/// The number of a reload, unique within a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReloadNo(pub u64);

impl ReloadNo {
    /// The number of the next reload.
    pub fn next(self) -> ReloadNo {
        ReloadNo(self.0 + 1)
    }
}

/// A configuration that a core has prepared but not yet applied.
pub struct Prepared {
    /// The new configuration.
    pub config: Arc<Config>,
    /// Its sources, built for this core.
    pub sources: Rc<SourceTable>,
    /// Its sinks, built for this core.
    pub sinks: Rc<CoreSinks>,
}

/// Holds a core's prepared configuration until all cores have prepared theirs.
#[derive(Debug)]
pub struct Place<T> {
    wanted: Cell<Option<ReloadNo>>,
    made: RefCell<Option<T>>,
}

impl<T> Default for Place<T> {
    fn default() -> Place<T> {
        Place {
            wanted: Cell::new(None),
            made: RefCell::new(None),
        }
    }
}

impl<T> Place<T> {
    /// Makes `number` the current reload, and discards what an earlier one prepared.
    pub fn expect(&self, number: ReloadNo) {
        self.wanted.set(Some(number));
        *self.made.borrow_mut() = None;
    }

    /// Stores what was prepared for a reload, or drops it if that reload is not the current one.
    pub fn put(&self, number: ReloadNo, made: T) {
        if self.wanted.get() == Some(number) {
            *self.made.borrow_mut() = Some(made);
        }
    }

    /// Cancels the reload `number` if it is the current one.
    pub fn abandon(&self, number: ReloadNo) {
        if self.wanted.get() == Some(number) {
            self.wanted.set(None);
            *self.made.borrow_mut() = None;
        }
    }

    /// Takes what was prepared for the reload `number`.
    pub fn take(&self, number: ReloadNo) -> Option<T> {
        if self.wanted.get() != Some(number) {
            return None;
        }
        self.wanted.set(None);
        self.made.borrow_mut().take()
    }
}

/// The answers of the cores to one reload.
#[derive(Debug)]
pub struct Round {
    number: ReloadNo,
    left: Vec<usize>,
}

impl Round {
    /// Starts a round in which none of the `cores` has answered.
    pub fn new(number: ReloadNo, cores: usize) -> Round {
        Round {
            number,
            left: (0..cores).collect(),
        }
    }

    /// Records a core's answer. A late answer to another reload is ignored.
    ///
    /// # Errors
    /// The core failed to prepare the configuration, so the reload must be cancelled.
    pub fn answer(
        &mut self,
        number: ReloadNo,
        core: usize,
        result: Result<(), String>,
    ) -> Result<(), String> {
        if number != self.number {
            return Ok(());
        }
        result.map_err(|why| format!("core {core}: {why}"))?;
        self.left.retain(|left| *left != core);
        Ok(())
    }

    /// The number of cores that have not answered.
    pub fn left(&self) -> usize {
        self.left.len()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const FIRST: ReloadNo = ReloadNo(1);
    const SECOND: ReloadNo = ReloadNo(2);

    #[test]
    fn a_late_result_of_an_abandoned_reload_is_neither_counted_nor_kept() {
        let mut round = Round::new(SECOND, 2);
        round.answer(FIRST, 1, Ok(())).unwrap();
        round.answer(FIRST, 0, Err("cannot".into())).unwrap();
        assert_eq!(round.left(), 2);
        let place = Place::default();
        place.expect(FIRST);
        place.abandon(FIRST);
        place.expect(SECOND);
        place.put(SECOND, "second");
        place.put(FIRST, "first");
        place.abandon(FIRST);
        assert_eq!(place.take(FIRST), None);
        assert_eq!(place.take(SECOND), Some("second"));
        assert_eq!(place.take(SECOND), None, "once");
    }

    #[test]
    fn reload_is_over_when_every_core_has_answered_and_off_when_one_cannot() {
        let mut round = Round::new(FIRST, 2);
        round.answer(FIRST, 1, Ok(())).unwrap();
        round.answer(FIRST, 1, Ok(())).unwrap();
        assert_eq!(round.left(), 1);
        let off = round.answer(FIRST, 0, Err("no room".into()));
        assert_eq!(off, Err("core 0: no room".into()));
        round.answer(FIRST, 0, Ok(())).unwrap();
        assert_eq!(round.left(), 0);
    }

    #[test]
    fn a_configuration_prepared_for_an_abandoned_reload_is_dropped() {
        let place = Place::default();
        place.expect(FIRST);
        place.abandon(FIRST);
        place.put(FIRST, "late");
        assert_eq!(place.take(FIRST), None);
        place.expect(SECOND);
        assert_eq!(place.take(SECOND), None);
    }
}
