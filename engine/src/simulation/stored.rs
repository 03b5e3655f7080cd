//! Reads what the stores of the running nodes hold.

use std::rc::Rc;

use ankusa_cores::shard::Shard;
use ankusa_limits::budget::Amount;
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::state::{Holds, RowState};
use ankusa_wal::{Envelope, HookId, Seq, SinkNo};

use super::World;
use super::process::Process;
use super::provider::events_in;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Due,
    /// Behind a dead letter of its group.
    Blocked,
    Dead,
    /// A dead letter that only a replay of mismatches sends.
    Mismatch,
    Quarantined,
}

/// An unfinished delivery or a quarantined hook.
pub(super) struct Stored {
    pub(super) host: usize,
    pub(super) id: HookId,
    pub(super) seq: Seq,
    /// Empty for a quarantined hook.
    pub(super) sink: String,
    pub(super) stage: Stage,
    shard: Rc<Shard<NodeDisk>>,
}

impl Stored {
    pub(super) fn shard(&self) -> ankusa_wal::ShardId {
        self.shard.id
    }

    pub(super) fn is_durable(&self) -> bool {
        let state = self.shard.store.state();
        let hook = state
            .slot_of_seq(self.seq)
            .and_then(|slot| state.hook(slot));
        hook.is_some_and(|hook| hook.is_durable)
    }
}

impl Process {
    pub(super) fn shards(&self) -> Vec<Rc<Shard<NodeDisk>>> {
        self.cores
            .borrow()
            .iter()
            .flat_map(|core| core.shards())
            .collect()
    }

    /// The due rows that the dispatcher has lost track of, or holds in two places.
    pub(super) fn misowned(&self) -> Vec<(HookId, SinkNo)> {
        let mut found = Vec::new();
        // A fenced store applies no outcome.
        let is_working =
            |shard: &Rc<Shard<NodeDisk>>| self.is_serving() && !shard.store.is_fenced();
        for shard in self.shards().into_iter().filter(is_working) {
            let state = shard.store.state();
            for id in state.hooks().flat_map(|slot| state.rows(slot)) {
                let (row, hook) = (state.row(id), state.hook(state.row(id).slot).unwrap());
                if matches!(row.state, RowState::Due { .. })
                    && !shard.dispatch.has_one_owner(id, hook.seq, row.sink)
                {
                    found.push((hook.id, row.sink));
                }
            }
        }
        found
    }

    /// The number and size of a tenant's hooks that are owed to a sink.
    pub(super) fn backlog(&self, tenant: &str) -> Amount {
        let unfinished = self.hooks_with(tenant, |state| state != RowState::Finished);
        unfinished.minus(self.mismatches(tenant))
    }

    pub(super) fn mismatches(&self, tenant: &str) -> Amount {
        self.hooks_with(tenant, |state| matches!(state, RowState::Mismatch { .. }))
    }

    fn hooks_with(&self, tenant: &str, is_wanted: fn(RowState) -> bool) -> Amount {
        let mut backlog = Amount::default();
        for shard in self.shards() {
            let state = shard.store.state();
            let is_open = |row| {
                let row = state.row(row);
                is_wanted(row.state)
                    && *state.names().get(row.sink).unwrap().tenant == *tenant.as_bytes()
            };
            for slot in state.hooks().filter(|slot| state.rows(*slot).any(is_open)) {
                backlog = backlog.plus(Amount::new(
                    1,
                    state.hook(slot).unwrap().location.len.into(),
                ));
            }
        }
        backlog
    }

    /// Whether a core is releasing this hook from quarantine.
    pub(super) fn is_releasing(&self, id: HookId) -> bool {
        self.cores.borrow().iter().any(|core| {
            let ingest = core.ingest();
            let quarantine = ingest
                .as_ref()
                .and_then(|ingest| ingest.services.quarantine.as_ref());
            quarantine.is_some_and(|quarantine| quarantine.is_releasing(id))
        })
    }

    pub(super) fn stored(&self) -> Vec<Stored> {
        let mut found = Vec::new();
        for shard in self.shards() {
            let state = shard.store.state();
            for (slot, hook) in state
                .hooks()
                .filter_map(|slot| Some((slot, state.hook(slot)?)))
            {
                let mut add = |sink: &[u8], stage| {
                    let sink = String::from_utf8_lossy(sink).into();
                    found.push(Stored {
                        host: self.host,
                        id: hook.id,
                        seq: hook.seq,
                        sink,
                        stage,
                        shard: Rc::clone(&shard),
                    });
                };
                if hook.holds.has(Holds::QUARANTINE) {
                    add(b"", Stage::Quarantined);
                }
                for row in state.rows(slot).map(|row| state.row(row)) {
                    let stage = match row.state {
                        RowState::Finished => continue,
                        RowState::Mismatch { .. } => Stage::Mismatch,
                        RowState::Failed { .. } => Stage::Dead,
                        _ if shard.dispatch.group_wait(hook.seq, row.sink)
                            == Some("dead_letter") =>
                        {
                            Stage::Blocked
                        }
                        _ => Stage::Due,
                    };
                    add(&state.names().get(row.sink).unwrap().name, stage);
                }
            }
        }
        found
    }
}

impl World {
    /// What all serving nodes hold, once for each event in a hook.
    pub(super) async fn stored_events(&self) -> Vec<(usize, Rc<Stored>)> {
        let mut found = Vec::new();
        for process in self.serving() {
            for stored in process.stored().into_iter().map(Rc::new) {
                if !self.ledger.borrow().contents.contains_key(&stored.id) {
                    let own = Rc::clone(&stored);
                    let read =
                        process.call(async move { own.shard.store.read(own.seq).await.ok() });
                    let Some(bytes) = read.await.flatten() else {
                        continue;
                    };
                    let events = events_in(Envelope::parse(&bytes).unwrap().body);
                    self.ledger.borrow_mut().contents.insert(stored.id, events);
                }
                found.extend(
                    self.ledger.borrow().contents[&stored.id]
                        .iter()
                        .map(|event| (*event, Rc::clone(&stored))),
                );
            }
        }
        found
    }
}
