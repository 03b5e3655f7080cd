//! Draws random disk faults.

use ankusa_wal::disk::sim::{FaultPlan, FaultRates, SimDiskConfig};
use ankusa_wal::sim::SimRng;

/// A fault rate of one half, in units of 1/10,000, so that the fault triggers soon.
const SOON: u32 = 5_000;

/// Draws a plan in which one kind of fault triggers soon, one to three times.
pub fn draw(rng: &mut SimRng) -> FaultPlan {
    let rates = match rng.below(16) {
        0 | 1 => FaultRates {
            write_eio: SOON,
            ..FaultRates::default()
        },
        2 => FaultRates {
            enospc: SOON,
            ..FaultRates::default()
        },
        3 | 4 => FaultRates {
            short: SOON,
            ..FaultRates::default()
        },
        5..8 => FaultRates {
            sync_eio: SOON,
            ..FaultRates::default()
        },
        8 => FaultRates {
            late: SOON,
            ..FaultRates::default()
        },
        9 => FaultRates {
            name_eio: SOON,
            ..FaultRates::default()
        },
        10 => FaultRates {
            read_eio: SOON,
            ..FaultRates::default()
        },
        11 => FaultRates {
            read_flip: SOON,
            ..FaultRates::default()
        },
        12 => FaultRates {
            delay: SOON,
            ..FaultRates::default()
        },
        13 => FaultRates {
            long_delay: SOON / 10,
            ..FaultRates::default()
        },
        14 => FaultRates {
            hang: SOON / 10,
            ..FaultRates::default()
        },
        _ => FaultRates::mixed(300),
    };
    let count = if rng.coin() { 1 } else { rng.between(1, 3) };
    FaultPlan::none().rates(rates).drawn_max(count)
}

/// Draws faults for a startup: every kind except corrupt reads.
pub fn draw_for_boot(rng: &mut SimRng) -> FaultPlan {
    let rates = FaultRates {
        read_eio: 100,
        hang: 20,
        ..FaultRates::mixed(200)
    };
    FaultPlan::none().rates(rates).drawn_max(rng.between(1, 2))
}

/// Draws a disk configuration with its own latency seed.
pub fn disk_config(rng: &mut SimRng) -> SimDiskConfig {
    SimDiskConfig::new(rng.next_u64())
}
