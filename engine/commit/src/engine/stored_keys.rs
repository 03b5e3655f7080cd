//! Loads the dedupe keys of a shard's store at startup.

use std::io::ErrorKind;

use ankusa_wal::generation::{GenerationDamage, GenerationFault, is_gone};
use ankusa_wal::state::HookSlot;
use ankusa_wal::{DedupeRow, Disk, OpenError, Seq, planted};

use super::Engine;
use crate::claims::{Claim, ClaimRouter, KeyHash};

/// Dedupe rows restored between two chances to yield.
const ROWS_SLICE: usize = 1024;

impl<D: Disk> Engine<D> {
    /// Passes the stored dedupe rows to the cores that own their keys, oldest first, and awaits `rest` after
    /// each slice. Call it once after opening, before [`ClaimRouter::rows_done`].
    ///
    /// Damaged or missing rows can cause a duplicate but never lose a hook, so they are logged and startup
    /// continues. Any other I/O error fails the startup, as it does for a segment: the next attempt may read
    /// the rows, and without them a provider's retry would be stored twice.
    pub async fn restore_claims<F: Future<Output = ()>>(
        &self,
        router: &ClaimRouter,
        now_s: u64,
        rest: impl Fn() -> F,
    ) -> Result<(), OpenError> {
        let Some((mut rows, newest)) = self.store.take_boot_dedupe() else {
            return Ok(());
        };
        // Keys are spread evenly over the cores, so this shard's count estimates this core's.
        router.begin_restore(rows.rows_max(now_s) + newest.len());
        let mut last = None;
        let mut restore = |rows: &[DedupeRow]| {
            let usable = rows.iter().filter(|row| {
                if self.is_given_up(row, &mut last) {
                    return false;
                }
                let is_unconfirmed = self.is_unconfirmed(row.seq);
                if is_unconfirmed {
                    self.deferred.borrow_mut().push(**row);
                }
                !is_unconfirmed
            });
            restore_stored(router, usable, now_s);
        };
        while let Some(block) = rows.next_block(now_s).await {
            match block {
                Ok(block) => restore(&block),
                Err(GenerationDamage {
                    what: GenerationFault::Io(source),
                    ..
                }) if source.kind() != ErrorKind::NotFound => {
                    return Err(OpenError::Io {
                        doing: "reading dedupe rows (if the error persists, `ankusa wal verify` \
                             names the file and `ankusa wal repair` discards its rows)",
                        source,
                    });
                }
                Err(damage) => {
                    tracing::error!(shard = %self.id, %damage, "dedupe rows are lost; provider retries of those events will be stored \
                         again");
                }
            }
            rest().await;
        }
        for slice in newest.chunks(ROWS_SLICE) {
            restore(slice);
            rest().await;
        }
        router.end_restore();
        Ok(())
    }

    /// Whether a repair discarded the hook of a row: it is neither live nor finished. Its key must stay
    /// free for the provider's retry or a replay of the intake log. `last` is the slot of the previous
    /// live hook, which usually saves an index lookup.
    fn is_given_up(&self, row: &DedupeRow, last: &mut Option<HookSlot>) -> bool {
        let state = self.store.state();
        if is_gone(row) || state.finished().contains(row.seq) {
            return false;
        }
        *last = match *last {
            Some(last) => state.slot_behind(last, row.seq),
            None => state.slot_of_seq(row.seq),
        };
        last.is_none()
    }

    /// Whether the hook is live in this shard but not confirmed in the intake log.
    fn is_unconfirmed(&self, seq: Seq) -> bool {
        let state = self.store.state();
        self.work.is_some() && !state.meta().is_confirmed(seq) && state.slot_of_seq(seq).is_some()
    }

    /// Restores the dedupe rows that [`Engine::restore_claims`] held back, after the boot has
    /// republished the local hooks. The key of a stuck hook becomes pending, unless a later hook has
    /// it. The key of an unreadable hook stays free.
    pub fn restore_deferred(&self, router: &ClaimRouter, now_s: u64) {
        let Some(log) = self.log() else { return };
        let mut stuck = Vec::new();
        for row in self.deferred.take() {
            if log.halves(row.id).is_some() || log.parked(row.seq).is_some() {
                stuck.push(row);
            } else if !log.lacks(row.seq) {
                restore_stored(router, std::iter::once(&row), now_s);
            }
        }
        for row in stuck {
            restore_stored(router, std::iter::once(&row), now_s);
            let (key, id) = (KeyHash(row.hash), row.id);
            router.carry(Claim { key, id });
        }
    }
}

impl ClaimRouter {
    /// Restores the keys of hooks that were recovered from the intake log.
    pub fn restore_rows(&self, rows: &[DedupeRow], now_s: u32) {
        for (key, id, expiry_s) in rows.iter().map(stored_key) {
            self.restore(key, id, expiry_s, now_s);
        }
    }
}

fn restore_stored<'a>(router: &ClaimRouter, rows: impl Iterator<Item = &'a DedupeRow>, now_s: u64) {
    if planted!(ForgetKeys) {
        return;
    }
    router.restore_all(rows.map(stored_key), now_s as u32);
}

fn stored_key(row: &DedupeRow) -> (KeyHash, ankusa_wal::HookId, u32) {
    let expiry_s = u32::try_from(row.expires_at_s).unwrap_or(u32::MAX);
    (KeyHash(row.hash), row.id, expiry_s)
}
