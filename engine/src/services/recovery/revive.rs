//! Dead letters of a source that was not configured when a recovery brought them back, and is now.
//!
//! Such a hook has one dead delivery, to a sink that stands for the missing source. Replayed, it is
//! written again under a fresh seq with the source's sinks of today; the next replay of the log
//! counts it as present. Runs on the shard's core.
//!
//! Invariants: the old one ends only once its copy is durable, because a fence takes back a hook and
//! not the end of a delivery; and it gets one copy, however often it is replayed.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;

use ankusa_wal::format::envelope;
use ankusa_wal::format::record::{hook_len, record_len};
use ankusa_wal::state::RowState;
use ankusa_wal::{
    Delivery, DeliveryState, Disk, Envelope, GroupBuilder, HookExtra, HookId, Host, Outcome,
    Record, Resequenced, Seq, ShardId, SinkName, SinkNo, Store, TaskClass,
};

use super::NO_SOURCE;
use crate::commit::group::driver::Commit;
use crate::shard::Shard;

/// Room for the records beside the hook.
const BESIDE_BYTES: usize = 4096;

/// The sinks of a source of today, by tenant and name; `None` while it is not configured.
pub type Sources = Rc<dyn Fn(&[u8], &[u8]) -> Option<Vec<Box<[u8]>>>>;

/// Brings hooks back to their source.
#[derive(Clone)]
pub struct Reviver {
    host: Rc<dyn Host>,
    sources: Sources,
    /// Two replays may have found the same one.
    under_way: Rc<RefCell<HashSet<(ShardId, Seq)>>>,
}

impl Reviver {
    /// With the sources as they are whenever it is asked.
    pub fn new(host: Rc<dyn Host>, sources: Sources) -> Reviver {
        Reviver {
            host,
            sources,
            under_way: Rc::default(),
        }
    }

    /// Whether a delivery to this sink waits for its source.
    pub fn is_waiting(name: &SinkName) -> bool {
        *name.name == *NO_SOURCE
    }

    /// Whether the source is configured by now.
    pub fn is_back(&self, name: &SinkName) -> bool {
        (self.sources)(&name.tenant, &name.source).is_some()
    }

    /// Brings these back, one after the other; each is due once its group is durable. What cannot
    /// be read or written now stays a dead letter.
    pub fn start<D: Disk>(&self, shard: &Shard<D>, hooks: Vec<(Seq, SinkNo)>) {
        let (commit, sources, id) = (shard.commit.clone(), Rc::clone(&self.sources), shard.id);
        let under_way = Rc::clone(&self.under_way);
        let task = async move {
            for (seq, sink) in hooks {
                if !under_way.borrow_mut().insert((id, seq)) {
                    continue;
                }
                if let Err(why) = revive(&commit, &sources, seq, sink).await {
                    tracing::warn!(shard = %id, %seq, why, "cannot replay a source_unknown dead letter");
                }
                under_way.borrow_mut().remove(&(id, seq));
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(task));
    }
}

async fn revive<D: Disk>(
    commit: &Commit<D>,
    sources: &Sources,
    seq: Seq,
    waiting: SinkNo,
) -> Result<(), &'static str> {
    let store = commit.store();
    // It may have been replayed twice, or purged, since it was asked for.
    let Some(id) = id_of_dead(store, seq, waiting) else {
        return Ok(());
    };
    let copied = store.state().meta().resequenced(seq, id);
    let new = match copied {
        // Nothing but its end is missing: a crash or a fence came before that.
        Some(new) => new,
        None => match copy(commit, sources, seq, waiting).await? {
            Some(new) => new,
            None => return Ok(()),
        },
    };
    end(commit, Resequenced { old: seq, id, new }, waiting).await;
    Ok(())
}

/// Writes the hook again for the sinks of today. Its new seq once that is durable; `None`: it was
/// purged meanwhile.
async fn copy<D: Disk>(
    commit: &Commit<D>,
    sources: &Sources,
    seq: Seq,
    waiting: SinkNo,
) -> Result<Option<Seq>, &'static str> {
    let hook = commit.store().read(seq).await;
    let hook = hook.map_err(|_| "it cannot be read")?;
    let mut value = hook.to_vec();
    drop(hook);
    let envelope = Envelope::parse(&value).map_err(|_| "it cannot be read")?;
    let id = envelope.id;
    let names = sources(envelope.tenant, envelope.source).ok_or("its source was removed again")?;
    let (mut sinks, mut new) = (Vec::new(), Vec::new());
    for name in &names {
        let mut state = commit.store().state_mut();
        let given = state.sink_no(envelope.tenant, envelope.source, name);
        let (sink, record) = given.map_err(|_| "the limit on sink names is reached")?;
        sinks.push(sink);
        new.extend(record);
    }
    if !new.is_empty() {
        // In a group of their own, so that the hook's has room whatever its size.
        let bytes = new.iter().map(record_len).sum();
        let put = move |group: &mut GroupBuilder<D>| {
            new.into_iter().for_each(|name| group.record(name));
        };
        // Fenced, they wait in the store's queue, in front of every hook.
        commit.write_group(bytes, bytes, put).await;
    }
    let extra_sinks = sinks.clone();
    let len = hook_len(
        &HookExtra {
            sinks: &extra_sinks,
            ..HookExtra::default()
        },
        value.len(),
    );
    let store = commit.store().clone();
    let copied = Rc::new(Cell::new(None));
    let fresh_seq = Rc::clone(&copied);
    let put = move |group: &mut GroupBuilder<D>| {
        if id_of_dead(&store, seq, waiting).is_none() || !group.fits(len) {
            return;
        }
        let fresh = store.next_seq();
        envelope::assign(&mut value, fresh, store.writer_id());
        let extra = HookExtra {
            sinks: &sinks,
            ..HookExtra::default()
        };
        group.hook_again(fresh, &value, &extra);
        fresh_seq.set(Some(fresh));
        let mark = Record::Resequenced(Resequenced {
            old: seq,
            id,
            new: fresh,
        });
        // NOTE: a hook larger than a group leaves no room, and its mark comes with the end of the old
        // one; a crash between the two may show it as a dead letter once more.
        if group.fits(record_len(&mark)) {
            group.record(mark);
        }
    };
    match commit.write_hooks(len + BESIDE_BYTES, len, put).await {
        Outcome::Fenced => Err("a write failed"),
        Outcome::Durable if copied.get().is_some() => Ok(copied.get()),
        Outcome::Durable => match id_of_dead(commit.store(), seq, waiting) {
            Some(_) => Err("it did not fit into a group"),
            None => Ok(None),
        },
    }
}

/// Ends the dead letter whose copy is durable.
async fn end<D: Disk>(commit: &Commit<D>, mark: Resequenced, waiting: SinkNo) {
    let store = commit.store().clone();
    let put = move |group: &mut GroupBuilder<D>| {
        for record in missing(&store, mark, waiting) {
            if group.fits(record_len(&record)) {
                group.record(record);
            }
        }
    };
    commit.write_group(BESIDE_BYTES, BESIDE_BYTES, put).await;
    // What a fence kept out of the group goes with a later one.
    for record in missing(commit.store(), mark, waiting) {
        commit.store().enqueue(record);
    }
    commit.nudge();
}

/// What is still to be written once the copy is durable.
fn missing<D: Disk>(store: &Store<D>, mark: Resequenced, waiting: SinkNo) -> Vec<Record> {
    let is_marked = store
        .state()
        .meta()
        .resequenced(mark.old, mark.id)
        .is_some();
    let is_dead = id_of_dead(store, mark.old, waiting).is_some();
    let end = Delivery {
        seq: mark.old,
        sink: waiting,
        attempts: 0,
        due_ms: 0,
        state: DeliveryState::Discarded,
        reason: 0,
    };
    let mark = (!is_marked).then_some(Record::Resequenced(mark));
    let end = is_dead.then_some(Record::Delivery(end));
    mark.into_iter().chain(end).collect()
}

/// The hook whose delivery to the missing source is still a dead letter.
fn id_of_dead<D: Disk>(store: &Store<D>, seq: Seq, sink: SinkNo) -> Option<HookId> {
    let state = store.state();
    let row = state.row(state.row_of(seq, sink)?);
    let is_dead = matches!(row.state, RowState::Dead { .. });
    state.hook(row.slot).filter(|_| is_dead).map(|hook| hook.id)
}
