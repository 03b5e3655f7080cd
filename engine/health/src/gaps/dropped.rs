//! Decides whether requests that were dropped before their verification are a *gap*, a period in which an event may
//! have been missed.
//!
//! Such a request may be from a provider or from a scanner. It counts as a provider's if a request from the same
//! address is verified within a minute. This file does no I/O, and runs on core 0.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;

use ankusa_cores::ingest::{CLIENTS_MAX, Clients};
use ankusa_runtime::gaps::{Cause, Gap, Record};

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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: usize) -> IpAddr {
        Ipv4Addr::from(number as u32).into()
    }

    fn drop_requests(dropped: &mut Dropped, numbers: Range<usize>, now_ms: u64) {
        let clients = Clients {
            dropped: numbers.map(|number| (client(number), now_ms)).collect(),
            ..Clients::default()
        };
        dropped.observe(vec![clients], now_ms, &mut Record::default());
    }

    /// Whether a verified request of the client makes a gap.
    fn makes_gap(dropped: &mut Dropped, number: usize, now_ms: u64) -> bool {
        let clients = Clients {
            verified: [client(number)].into(),
            ..Clients::default()
        };
        let mut record = Record::default();
        dropped.observe(vec![clients], now_ms, &mut record);
        record.has_news
    }

    #[test]
    fn a_full_table_keeps_its_clients_and_has_room_again_after_a_minute() {
        let mut dropped = Dropped::default();
        drop_requests(&mut dropped, 0..CLIENTS_MAX + 1, 0);
        assert!(!makes_gap(&mut dropped, CLIENTS_MAX, 1));
        // A client that the full table has is still renewed.
        drop_requests(&mut dropped, 0..1, MEMORY_MS);
        assert!(!makes_gap(&mut dropped, 1, MEMORY_MS));
        drop_requests(&mut dropped, CLIENTS_MAX..CLIENTS_MAX + 1, MEMORY_MS);
        assert!(makes_gap(&mut dropped, 0, MEMORY_MS + 1));
        assert!(makes_gap(&mut dropped, CLIENTS_MAX, MEMORY_MS + 1));
        assert!(dropped.is_empty());
    }
}
