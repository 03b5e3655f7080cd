//! Faults of a destination. Each lasts until its value is dropped.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;

use crate::intake::rig::Brokers;

pub(super) struct Fault<'a> {
    end: Box<dyn Fn() -> Result<()> + 'a>,
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        if let Err(error) = (self.end)() {
            eprintln!("cannot end the fault: {error:#}");
        }
    }
}

impl<'a> Fault<'a> {
    fn ended_by(end: impl Fn() -> Result<()> + 'a) -> Fault<'a> {
        Fault { end: Box::new(end) }
    }

    pub(super) fn set(flag: &'a AtomicBool) -> Fault<'a> {
        flag.store(true, Ordering::Release);
        Fault::ended_by(|| {
            flag.store(false, Ordering::Release);
            Ok(())
        })
    }

    pub(super) fn freeze_brokers(brokers: &'a Brokers) -> Result<Fault<'a>> {
        let apply = move |verb| {
            ["1", "2", "3"]
                .iter()
                .try_for_each(|id| brokers.call(&[verb, id]).map(drop))
        };
        let fault = Fault::ended_by(move || apply("resume"));
        apply("pause")?;
        Ok(fault)
    }
}
