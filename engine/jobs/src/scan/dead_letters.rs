//! Lists and counts the dead letters of one shard, the most recent failure first. Runs on the shard's core.
//!
//! For one page of the admin API, each shard makes an [`Offer`] of its next matches, and the caller merges the offers.
//! A *cursor* is a position in the shard's list of dead letters, and is 0 at its end.

use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::retry::dead_code::StatusFilter;
use ankusa_wal::state::{DeadCursor, DeadLetter, Hook, Row};
use ankusa_wal::{Disk, Host, State};

use crate::replay::Wanted;

/// Limit on the dead letters that one shard examines for one page.
const SCAN_ROWS_MAX: usize = 100_000;

/// Dead letters examined between yield points.
const SLICE: usize = 256;

/// Selects dead letters.
#[derive(Clone)]
pub struct DeadFilter {
    /// The tenant, source and sink whose deliveries are selected.
    pub wanted: Wanted,
    /// The first time of receipt, which is included, in milliseconds since 1970.
    pub since: Option<u64>,
    /// The last time of receipt, which is included.
    pub until: Option<u64>,
    /// The last time at which a delivery became a dead letter.
    pub died_until: Option<u64>,
    /// How the last attempt must have failed.
    pub status: Option<StatusFilter>,
}

impl DeadFilter {
    /// Whether it selects by names only.
    pub fn is_by_name(&self) -> bool {
        [self.since, self.until, self.died_until] == [None; 3] && self.status.is_none()
    }

    /// Whether the delivery `row` of `hook` is a dead letter that passes every filter.
    pub fn matches(&self, state: &State, hook: &Hook, row: &Row) -> bool {
        let Some(DeadLetter { reason, at_s }) = row.state.dead_letter() else {
            return false;
        };
        self.has_hook_and_sink(state, hook, row)
            && died_ms(at_s, &hook.id.0) <= self.died_until.unwrap_or(u64::MAX)
            && self.status.is_none_or(|status| status.matches(reason))
    }

    /// Whether the names and the time of receipt match, whatever the state of the delivery.
    pub(super) fn has_hook_and_sink(&self, state: &State, hook: &Hook, row: &Row) -> bool {
        // A repair of the store can discard the name of a sink. Its deliveries then match only if no name is asked for.
        let name = state.names().get(row.sink);
        name.map_or(self.wanted.is_all(), |name| self.wanted.is(name))
            && (self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX))
                .contains(&received_ms(&hook.id.0))
    }
}

/// How many dead letters the selected sinks have.
pub fn count(state: &State, wanted: &Wanted) -> u64 {
    if wanted.is_all() {
        return state.counts().rows_dead;
    }
    let names = state.names().iter().filter(|name| wanted.is(name));
    names
        .map(|name| state.sink_counts(name.sink).dead_letters())
        .sum()
}

/// One shard's candidates for a page.
pub struct Offer<T> {
    /// The number of the shard that was scanned.
    pub shard: u16,
    /// The cursor at which the scan began.
    pub from: u64,
    /// Newest first: the time of the final failure, the cursor after the entry, and its view.
    pub letters: Vec<(u32, u64, T)>,
    /// The cursor at which the scan stopped.
    pub to: u64,
}

/// Scans a shard from `from` for up to `limit` matches. `view` converts each, and can leave it out by returning `None`.
pub async fn offer<D: Disk, T>(
    host: &dyn Host,
    shard: &Shard<D>,
    filter: &DeadFilter,
    from: DeadCursor,
    limit: usize,
    view: impl Fn(&State, &Hook, &Row) -> Option<T>,
) -> Offer<T> {
    let mut offer = Offer {
        shard: shard.id.0,
        from: from.0,
        letters: Vec::new(),
        to: from.0,
    };
    if count(&shard.store.state(), &filter.wanted) == 0 {
        offer.to = 0;
    }
    let mut scanned = 0;
    while scanned < SCAN_ROWS_MAX && offer.letters.len() < limit && offer.to > 0 {
        scan_batch(shard, filter, limit, &view, &mut offer);
        scanned += SLICE;
        if host.must_yield() {
            host.yield_now().await;
        }
    }
    offer
}

fn scan_batch<D: Disk, T>(
    shard: &Shard<D>,
    filter: &DeadFilter,
    limit: usize,
    view: impl Fn(&State, &Hook, &Row) -> Option<T>,
    offer: &mut Offer<T>,
) {
    let state = shard.store.state();
    for _ in 0..SLICE {
        if offer.letters.len() == limit {
            return;
        }
        let (rows, next) = state.dead_letters(DeadCursor(offer.to), 1);
        let Some(&row_id) = rows.first() else {
            offer.to = 0;
            return;
        };
        offer.to = next.0;
        let row = state.row(row_id);
        let Some(hook) = state.hook(row.slot) else {
            continue;
        };
        let Some(DeadLetter { at_s, .. }) = row.state.dead_letter() else {
            continue;
        };
        if !filter.matches(&state, &hook, &row) {
            continue;
        }
        let letter = view(&state, &hook, &row);
        offer
            .letters
            .extend(letter.map(|letter| (at_s, next.0, letter)));
    }
}

/// When a delivery became a dead letter. The time is stored in whole seconds, so it is raised to the hook's
/// receive time if it would otherwise be earlier.
pub fn died_ms(at_s: u32, id: &[u8; 16]) -> u64 {
    (u64::from(at_s) * 1000).max(received_ms(id))
}

/// The receive time of a hook, which is the first 48 bits of its id.
pub fn received_ms(id: &[u8; 16]) -> u64 {
    u64::from_be_bytes([0, 0, id[0], id[1], id[2], id[3], id[4], id[5]])
}
