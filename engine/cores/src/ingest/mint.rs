//! Generates hook ids: UUIDv7 (RFC 9562, section 5.7). The ids of one core increase, even within a millisecond or
//! when the clock steps back. They go back only if the clock does so by more than `JUMP_MS`.
//!
//! An id has 48 bits of milliseconds, a 12-bit counter, the core's number (8 bits) and 54 bits from the
//! caller's random value. The core's number keeps two cores from generating the same id. Pure.

use std::cell::Cell;

use ankusa_runtime::JUMP_MS;
use ankusa_wal::HookId;

/// The lowest value of the counter, which has only its highest bit set. That bit shows that the ID's *fingerprint*, the
/// checksum of the body in its last bytes, can be compared between nodes. It is clear in the IDs of releases up to
/// 0.2.0, whose counter starts below 256, and in the ID of one part of a split request.
const COUNTER_MIN: u16 = 0x0800;

/// Whether the ID has the bit of `COUNTER_MIN`, so that its fingerprint can be compared.
pub(super) fn is_current_format(id: HookId) -> bool {
    u16::from_be_bytes([id.0[6], id.0[7]]) & COUNTER_MIN != 0
}

/// Generates the hook ids of one core.
#[derive(Debug)]
pub(crate) struct Minter {
    core: u8,
    last_ms: Cell<u64>,
    counter: Cell<u16>,
}

impl Minter {
    /// Creates the generator for `core`.
    pub(crate) fn new(core: u8) -> Minter {
        Minter {
            core,
            last_ms: Cell::new(0),
            counter: Cell::new(COUNTER_MIN),
        }
    }

    /// The next id. `random` is 64 fresh random bits.
    pub(crate) fn mint(&self, now_ms: u64, random: u64) -> HookId {
        let mut ms = now_ms.max(self.last_ms.get());
        if ms - now_ms > JUMP_MS {
            ms = now_ms;
        }
        let mut counter = if ms == self.last_ms.get() {
            self.counter.get() + 1
        } else {
            COUNTER_MIN | (random >> 56) as u16
        };
        if counter > 0x0FFF {
            ms += 1;
            counter = COUNTER_MIN;
        }
        self.last_ms.set(ms);
        self.counter.set(counter);
        self.with_stamp(ms << 16 | u64::from(0x7000 | counter), random)
    }

    /// Returns an id whose first 64 bits, which hold the time, the version and the counter, are `stamp`.
    pub(super) fn with_stamp(&self, stamp: u64, random: u64) -> HookId {
        let mut id = [0u8; 16];
        id[..8].copy_from_slice(&stamp.to_be_bytes());
        id[8..].copy_from_slice(&random.to_be_bytes());
        id[8] = 0x80 | (id[8] & 0x3F);
        id[9] = self.core;
        HookId(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_increase_within_a_millisecond_and_over_a_clock_that_steps_back() {
        let minter = Minter::new(3);
        let mut last = HookId::default();
        for n in 0..20_000u64 {
            let now = if n < 10_000 { 1_000 } else { 500 };
            let id = minter.mint(now, n.wrapping_mul(0x9E37_79B9_7F4A_7C15));
            assert!(id > last, "{id} after {last}");
            assert!(is_current_format(id), "{id}");
            last = id;
        }
    }

    #[test]
    fn the_version_and_variant_are_those_of_uuid_7_and_the_core_is_in_it() {
        let id = Minter::new(9).mint(0x0123_4567_89AB, u64::MAX);
        let text = id.to_string();
        assert_eq!(&text[..15], "01234567-89ab-7");
        assert_eq!(id.0[8] & 0xC0, 0x80);
        assert_eq!(id.0[9], 9);
    }
}
