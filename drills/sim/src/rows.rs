//! A final phase of a seed: keyed rows and quarantined hooks under faults, kills and power cuts.
//!
//! Batch `n` quarantines hook `n`, may purge or release an earlier one, and records both in row `n`.
//! The rows that survive therefore determine exactly which hooks must be in quarantine.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_wal::format::envelope;
use ankusa_wal::state::Holds;
use ankusa_wal::{
    Envelope, HookDraft, HookExtra, HookId, Host, Seq, ShardId, State, TableId, TaskClass,
    Verification,
};

use super::book::Kind;
use super::run::{Over, Run};
use crate::requests;

const JOURNAL: TableId = TableId(u16::MAX);
const OPERATIONS: u8 = 48;

/// The batches that were reported as durable.
type Acked = Rc<RefCell<Vec<(ShardId, u8)>>>;

fn body(n: u8) -> Vec<u8> {
    requests::body(n.into(), 100 + usize::from(n % 4).pow(9))
}

fn envelope_of(n: u8) -> Vec<u8> {
    let headers: [(&[u8], &[u8]); 0] = [];
    let draft = HookDraft {
        id: HookId([n; 16]),
        received_at_ms: 0,
        tenant: b"default",
        source: b"plain",
        method: b"POST",
        target: b"/",
        headers: &headers,
        content_type: b"",
        body: &body(n),
        dedupe_key: None,
        dedupe_ttl_s: 0,
        verification: Verification::Flagged,
        client: ([127, 0, 0, 1], 1).into(),
        extra: HookExtra::default(),
    };
    let mut bytes = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, Seq(0), &mut bytes);
    bytes
}

fn batch(state: &State, n: u8) -> Batch {
    let mut batch = Batch::default();
    batch.quarantine(envelope_of(n), &[n]);
    let newest = state.table(table::QUARANTINE).before(None).next();
    let removed = newest.map(|(id, _)| id[0]).filter(|_| !n.is_multiple_of(3));
    match removed {
        Some(purged) if n % 3 == 1 => batch.delete(table::QUARANTINE, [purged; 16]),
        Some(released) => batch.hook(envelope_of(released), Vec::new()),
        None => {}
    }
    batch.put(JOURNAL, [n], removed.as_slice());
    batch
}

impl Run {
    pub(super) fn rows(&mut self) -> Result<(), Over> {
        let acked = Acked::default();
        for n in 1..=OPERATIONS {
            self.write_batch(n, &acked)?;
            let pause_us = self.rng.between(20, 6_000);
            self.world.run_for(Duration::from_micros(pause_us));
            match self.rng.below(16) {
                0 | 1 => self.hurt(),
                2 | 3 => self.ask_checkpoint(),
                4 => {
                    self.release_hangs();
                    self.world.run_for(Duration::from_secs(2));
                }
                5 => self.crash_and_check(&acked)?,
                _ => {}
            }
        }
        self.tally.row_batches += acked.borrow().len() as u64;
        self.crash_and_check(&acked)
    }

    fn write_batch(&mut self, n: u8, acked: &Acked) -> Result<(), Over> {
        let cores = &self.node.as_ref().ok_or(Over)?.cores;
        let core = &cores[self.rng.below(cores.len() as u64) as usize];
        let shard = core.shards.borrow().last().cloned().ok_or(Over)?;
        let (batch, acked) = (batch(&shard.store.state(), n), Rc::clone(acked));
        self.trace
            .note(format_args!("batch {n} to shard {}", shard.id));
        let write = async move {
            if shard.commit.write_rows(batch).await.is_ok() {
                acked.borrow_mut().push((shard.id, n));
            }
        };
        core.host.spawn(TaskClass::Ingest, Box::pin(write));
        Ok(())
    }

    fn crash_and_check(&mut self, acked: &Acked) -> Result<(), Over> {
        match self.rng.coin() {
            true => self.cut(),
            false => self.kill(),
        }
        self.boot()?;
        for shard in self.node.as_ref().ok_or(Over)?.shards() {
            let hooks = self.check_rows(shard.id, &shard.store.state(), acked);
            for (n, seq) in hooks {
                let stored = self
                    .world
                    .block_on(shard.store.read(seq))
                    .ok()
                    .and_then(Result::ok);
                if !stored
                    .is_some_and(|bytes| Envelope::parse(&bytes).is_ok_and(|e| e.body == body(n)))
                {
                    self.book
                        .broken(Kind::Altered, format!("quarantined hook {n}"));
                }
                if self
                    .dual
                    .as_ref()
                    .is_some_and(|dual| dual.log.holds(&[n; 16]))
                {
                    self.book.broken(
                        Kind::Invented,
                        format!("quarantined hook {n} is in the log"),
                    );
                }
            }
        }
        Ok(())
    }

    /// Compares a shard with its journal, and returns its quarantined hooks.
    fn check_rows(&self, shard: ShardId, state: &State, acked: &Acked) -> Vec<(u8, Seq)> {
        let journal = state.table(JOURNAL);
        for &(owner, n) in acked.borrow().iter() {
            if owner == shard && journal.get(&[n]).is_none() {
                self.book
                    .broken(Kind::Missing, format!("row {n} of shard {shard}"));
            }
        }
        let keys = |table| {
            state
                .table(table)
                .iter()
                .map(|(key, _)| key[0])
                .collect::<BTreeSet<_>>()
        };
        let removed: BTreeSet<u8> = journal
            .iter()
            .flat_map(|(_, value)| value)
            .copied()
            .collect();
        let (expected, indexed) = (&keys(JOURNAL) - &removed, keys(table::QUARANTINE));
        let hooks = state.hooks().filter_map(|slot| state.hook(slot));
        let mut hooks: Vec<_> = hooks
            .filter(|hook| hook.holds.has(Holds::QUARANTINE))
            .map(|hook| (hook.id.0[0], hook.seq))
            .collect();
        hooks.sort_unstable();
        if indexed != expected || !hooks.iter().map(|(n, _)| n).eq(&expected) {
            let text =
                format!("quarantine: expected {expected:?}, index {indexed:?}, hooks {hooks:?}");
            self.book.broken(Kind::Altered, text);
        }
        hooks
    }
}
