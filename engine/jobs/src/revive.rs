//! Resends dead letters that were recovered while their source was not configured, once it is again.
//!
//! Such a hook has one dead delivery, to a placeholder sink. Resending writes a copy of the hook under a new
//! seq, with the source's current sinks. A later replay of the intake log counts the hook as present. Runs on
//! the shard's core.
//!
//! Invariants: the old delivery is discarded only after the copy is durable, because after a failed write the shard
//! drops the hooks of that write but keeps the records that end deliveries. A hook gets only one copy, however often it
//! is resent.
//!
//! A *group* is the records that a shard writes together. A *fence* is the shard's reaction to a failed write. The
//! *mark* of a copy is the `Resequenced` record that links the old seq to the new one.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::group::Commit;
use ankusa_config::Config;
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::End;
use ankusa_delivery::dispatch::NO_SOURCE;
use ankusa_wal::format::envelope;
use ankusa_wal::format::record::{hook_len, record_len};
use ankusa_wal::state::DeadCursor;
use ankusa_wal::{
    CopyKind, Disk, Envelope, GroupBuilder, HookExtra, HookId, Host, Outcome, Record, Resequenced,
    Seq, ShardId, SinkName, SinkNo, Store, TaskClass,
};

/// Group space reserved for the records that accompany the hook.
const EXTRA_BYTES: usize = 4096;

/// Returns the current sink names of a source, given its tenant and name. `None` if it is not configured.
pub type Sources = Rc<dyn Fn(&[u8], &[u8]) -> Option<Vec<Box<[u8]>>>>;

/// Resends dead letters whose source is configured again.
#[derive(Clone)]
pub struct Reviver {
    host: Rc<dyn Host>,
    sources: Sources,
    /// Returns the configuration whose filters apply.
    config: Option<Rc<dyn Fn() -> Arc<Config>>>,
    /// The hooks being copied now. Two replay jobs may select the same hook.
    in_progress: Rc<RefCell<HashSet<(ShardId, Seq)>>>,
}

impl Reviver {
    /// Creates a reviver. `sources` is called on each use, so it reflects configuration changes.
    pub fn new(host: Rc<dyn Host>, sources: Sources) -> Reviver {
        Reviver {
            host,
            sources,
            config: None,
            in_progress: Rc::default(),
        }
    }

    /// Applies the filters of the configuration that `config` returns.
    pub(crate) fn with_filters(self, config: impl Fn() -> Arc<Config> + 'static) -> Reviver {
        let config = Some(Rc::new(config) as Rc<dyn Fn() -> Arc<Config>>);
        Reviver { config, ..self }
    }

    /// A reviver that uses the configuration in effect on a core.
    pub fn of_core(core: &Rc<Core>) -> Reviver {
        let (own, current) = (Rc::clone(core), Rc::clone(core));
        let sources: Sources =
            Rc::new(move |tenant, name| own.config().catalog().recovery_sinks(tenant, name));
        Reviver::new(core.shared_host(), sources).with_filters(move || current.config())
    }

    /// Applies the source's filters, and updates the filter result in the hook's envelope. Returns the sinks that skip
    /// the hook, and whether its copy must be archived. The original may have been recovered while the archive was
    /// disabled.
    async fn skipped(&self, hook: &mut Vec<u8>) -> (Vec<Box<[u8]>>, bool) {
        let Some(config) = self.config.as_ref().map(|config| config()) else {
            return (Vec::new(), false);
        };
        let (_, tenant, source) = envelope::peek(hook);
        let filters = config.filters(tenant, source);
        let has_archive = config.archive.enabled;
        let skipped =
            ankusa_routing::refilter(filters.as_deref(), has_archive, hook, &*self.host).await;
        let archive = has_archive && !skipped.is_empty();
        (skipped, archive)
    }

    /// Whether `name` is the placeholder sink of an unconfigured source.
    pub fn is_waiting(name: &SinkName) -> bool {
        *name.name == *NO_SOURCE
    }

    /// Whether the sink's source is configured now.
    pub fn is_back(&self, name: &SinkName) -> bool {
        (self.sources)(&name.tenant, &name.source).is_some()
    }

    /// Copies these hooks one at a time in a background task. Each copy becomes due once it is durable. A
    /// hook that cannot be read or written stays a dead letter.
    pub fn start<D: Disk>(&self, shard: &Shard<D>, hooks: Vec<(Seq, SinkNo)>) {
        self.start_on(shard.id, &shard.commit, hooks);
    }

    pub(super) fn start_on<D: Disk>(
        &self,
        id: ShardId,
        commit: &Commit<D>,
        hooks: Vec<(Seq, SinkNo)>,
    ) {
        let (commit, reviver) = (commit.clone(), self.clone());
        let in_progress = Rc::clone(&self.in_progress);
        let task = async move {
            for (seq, sink) in hooks {
                if !in_progress.borrow_mut().insert((id, seq)) {
                    continue;
                }
                while let Err(shortage) = commit.room_for_moves().await {
                    ankusa_limits::log_limited!(
                        warn,
                        Duration::from_secs(60),
                        "a replay is paused: {shortage}"
                    );
                    reviver.host.sleep(Duration::from_secs(1)).await;
                }
                if let Err(why) = revive(&commit, &reviver, seq, sink).await {
                    tracing::warn!(shard = %id, %seq, why, "cannot replay a source_unknown dead letter");
                }
                in_progress.borrow_mut().remove(&(id, seq));
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(task));
    }
}

/// Resends a core's hooks that wait for one of the selected sources.
pub async fn all(core: &Rc<Core>, is_selected: impl Fn(&SinkName) -> bool) {
    let (reviver, shards) = (Reviver::of_core(core), core.shards());
    for shard in shards {
        let state = || shard.store.state();
        let is_wanted = |name: &&SinkName| Reviver::is_waiting(name) && is_selected(name);
        let sinks: HashSet<SinkNo> = state()
            .names()
            .iter()
            .filter(is_wanted)
            .map(|n| n.sink)
            .collect();
        // Wait until the dispatcher has turned the waiting deliveries into dead letters.
        while sinks
            .iter()
            .any(|sink| state().sink_counts(*sink).waiting > 0)
        {
            core.host().sleep(Duration::from_millis(100)).await;
        }
        let (mut cursor, mut hooks) = (DeadCursor::NEWEST, Vec::new());
        while !sinks.is_empty() {
            let rows;
            (rows, cursor) = state().dead_letters(cursor, 512);
            if rows.is_empty() {
                break;
            }
            let rows = rows.into_iter().map(|row| state().row(row));
            let rows = rows.filter(|row| sinks.contains(&row.sink));
            hooks.extend(rows.filter_map(|row| Some((state().hook(row.slot)?.seq, row.sink))));
            core.host().yield_now().await;
        }
        hooks.reverse();
        reviver.start(&shard, hooks);
    }
}

async fn revive<D: Disk>(
    commit: &Commit<D>,
    reviver: &Reviver,
    seq: Seq,
    waiting: SinkNo,
) -> Result<(), &'static str> {
    let store = commit.store();
    // The hook may have been resent by another job, or purged, since it was selected.
    let Some(id) = id_of_dead(store, seq, waiting) else {
        return Ok(());
    };
    let copied = store.state().meta().resequenced(seq, id);
    let new = match copied {
        // The copy exists, but a crash or a fence came before the old delivery was discarded.
        Some(new) => new,
        None => match copy(commit, reviver, seq, waiting).await? {
            Some(new) => new,
            None => return Ok(()),
        },
    };
    end(commit, Resequenced { old: seq, id, new }, waiting).await;
    Ok(())
}

/// Writes a copy of the hook for the source's current sinks. Returns the new seq once the copy is durable, or
/// `None` if the hook was purged in the meantime.
async fn copy<D: Disk>(
    commit: &Commit<D>,
    reviver: &Reviver,
    seq: Seq,
    waiting: SinkNo,
) -> Result<Option<Seq>, &'static str> {
    let hook = commit.store().read(seq).await;
    let hook = hook.map_err(|_| "it cannot be read")?;
    let mut value = hook.to_vec();
    drop(hook);
    let (skipped, archive) = reviver.skipped(&mut value).await;
    let envelope = Envelope::parse(&value).map_err(|_| "it cannot be read")?;
    let id = envelope.id;
    let names = (reviver.sources)(envelope.tenant, envelope.source);
    let mut names = names.ok_or("its source was removed again")?;
    names.retain(|name| !skipped.contains(name));
    let (mut sinks, mut new) = (Vec::new(), Vec::new());
    for name in &names {
        let mut state = commit.store().state_mut();
        let given = state.sink_no(envelope.tenant, envelope.source, name);
        let (sink, record) = given.map_err(|_| "the limit on sink names is reached")?;
        sinks.push(sink);
        new.extend(record);
    }
    if !new.is_empty() {
        // Write new sink names in their own group, so that a hook of any size fits in the next one.
        let bytes = new.iter().map(record_len).sum();
        let put = move |group: &mut GroupBuilder<D>| {
            new.into_iter().for_each(|name| group.record(name));
        };
        // After a fence, the names wait in the store's queue and are written before any hook.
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
            archive,
            ..HookExtra::default()
        };
        group.add_copy(fresh, &value, &extra, CopyKind::Replayed);
        fresh_seq.set(Some(fresh));
        let mark = Record::Resequenced(Resequenced {
            old: seq,
            id,
            new: fresh,
        });
        // NOTE: a hook larger than a group leaves no room for the mark, which is then written when the old
        // delivery is discarded. After a crash in between, the hook may be listed as a dead letter again.
        if group.fits(record_len(&mark)) {
            group.record(mark);
        }
    };
    match commit.write_hooks(len + EXTRA_BYTES, len, put).await {
        Outcome::Fenced => Err("a write failed"),
        Outcome::Durable if copied.get().is_some() => Ok(copied.get()),
        Outcome::Durable => match id_of_dead(commit.store(), seq, waiting) {
            Some(_) => Err("it did not fit into a group"),
            None => Ok(None),
        },
    }
}

/// Discards the dead letter after its copy is durable.
async fn end<D: Disk>(commit: &Commit<D>, mark: Resequenced, waiting: SinkNo) {
    let store = commit.store().clone();
    let put = move |group: &mut GroupBuilder<D>| {
        for record in missing(&store, mark, waiting) {
            if group.fits(record_len(&record)) {
                group.record(record);
            }
        }
    };
    commit.write_group(EXTRA_BYTES, EXTRA_BYTES, put).await;
    // Queue any record that a fence kept out of the group, for a later group.
    for record in missing(commit.store(), mark, waiting) {
        commit.store().enqueue(record);
    }
    commit.nudge();
}

/// The records that still have to be written after the copy is durable.
fn missing<D: Disk>(store: &Store<D>, mark: Resequenced, waiting: SinkNo) -> Vec<Record> {
    let is_marked = store
        .state()
        .meta()
        .resequenced(mark.old, mark.id)
        .is_some();
    let is_dead = id_of_dead(store, mark.old, waiting).is_some();
    let end = End::Moved.delivery(mark.old, waiting, 0, 0);
    let mark = (!is_marked).then_some(Record::Resequenced(mark));
    let end = is_dead.then_some(Record::Delivery(end));
    mark.into_iter().chain(end).collect()
}

/// The hook's id, if its delivery to the placeholder sink is still a dead letter.
fn id_of_dead<D: Disk>(store: &Store<D>, seq: Seq, sink: SinkNo) -> Option<HookId> {
    let state = store.state();
    let row = state.row(state.row_of(seq, sink)?);
    let is_dead = row.state.is_dead_letter();
    state.hook(row.slot).filter(|_| is_dead).map(|hook| hook.id)
}
