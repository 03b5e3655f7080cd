//! Requests that were dropped before their verification are a gap if their client is verified soon after. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;

use crate::ingest::gaps::{CLIENTS_MAX, Clients};
use crate::platform::gaps::{Cause, Gap, Record};

/// How long a client is remembered after its last dropped request.
const MEMORY_MS: u64 = 60_000;

/// When the requests of each client were dropped.
#[derive(Default)]
pub(super) struct Dropped(BTreeMap<IpAddr, Range<u64>>);

impl Dropped {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn observe(&mut self, of_cores: Vec<Clients>, now_ms: u64, record: &mut Record) {
        for (&client, &at_ms) in of_cores.iter().flat_map(|own| &own.dropped) {
            if self.0.len() < CLIENTS_MAX || self.0.contains_key(&client) {
                self.0.entry(client).or_insert(at_ms..now_ms).end = now_ms;
            }
        }
        for client in of_cores.iter().flat_map(|own| &own.verified) {
            if let Some(period) = self.0.remove(client) {
                record.add(None, Gap::new(Cause::Dropped, period));
            }
        }
        self.0
            .retain(|_, period| now_ms.abs_diff(period.end) < MEMORY_MS);
    }
}
