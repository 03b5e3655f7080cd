//! Lists the dead letters of one shard.

use ankusa_wal::state::{DeadCursor, RowState};
use ankusa_wal::{Disk, Host, SinkName};
use serde_json::{Value, json};

use crate::delivery::dispatch::DeadReason;
use crate::services::redrive::Wanted;
use crate::shard::Shard;

/// Dead letters that one shard looks at for one page.
const LOOK_MAX: usize = 100_000;

/// Looked at without a yield.
const SLICE: usize = 256;

/// What one shard offers for a page.
pub(crate) struct Offer {
    pub(crate) shard: u16,
    pub(crate) from: u64,
    /// Newest first: when it died, the place behind it, the letter.
    pub(crate) letters: Vec<(u32, u64, Value)>,
    /// Where the looking stopped.
    pub(crate) to: u64,
}

pub(crate) async fn offer<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    wanted: &Wanted,
    from: DeadCursor,
    limit: usize,
) -> Offer {
    let mut offer = Offer {
        shard: shard.id.0,
        from: from.0,
        letters: Vec::new(),
        to: from.0,
    };
    let mut looked = 0;
    while looked < LOOK_MAX && offer.letters.len() < limit && offer.to > 0 {
        look(shard, wanted, limit, &mut offer);
        looked += SLICE;
        host.yield_now().await;
    }
    offer
}

fn look<D: Disk>(shard: &Shard<D>, wanted: &Wanted, limit: usize, offer: &mut Offer) {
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
        let RowState::Dead { at_s, reason } = row.state else {
            continue;
        };
        // `None`: a repair gave the sink's name up.
        let name = state.names().get(row.sink);
        if !name.map_or(wanted.is_all(), |name| wanted.is(name)) {
            continue;
        }
        let text = |part: fn(&SinkName) -> &[u8]| {
            name.map(|name| String::from_utf8_lossy(part(name)).into_owned())
        };
        let letter = json!({
            "id": hook.id.to_string(),
            "tenant": text(|n| &n.tenant),
            "source": text(|n| &n.source),
            "sink": text(|n| &n.name),
            "reason": DeadReason::from_code(reason).map(DeadReason::word),
            "attempts": row.attempts,
            "received_at": received_ms(&hook.id.0),
            "died_at": died_ms(at_s, &hook.id.0),
            "shard": shard.id.0,
            "seq": hook.seq.0,
        });
        offer.letters.push((at_s, next.0, letter));
    }
}

/// When a delivery of this hook died. Kept in whole seconds, so that one that died in the second of
/// its receipt would seem to have died before it.
pub(crate) fn died_ms(at_s: u32, id: &[u8; 16]) -> u64 {
    (u64::from(at_s) * 1000).max(received_ms(id))
}

/// A hook's id begins with the time of its receipt.
pub(crate) fn received_ms(id: &[u8; 16]) -> u64 {
    u64::from_be_bytes([0, 0, id[0], id[1], id[2], id[3], id[4], id[5]])
}
