//! The replay of dead letters to another source or sink of the same tenant.
//!
//! A hook's sinks are fixed when it is stored, so a step stores a copy with the same id for the new
//! sinks and then discards the dead letters.
//!
//! The copies must be durable before the dead letters are discarded, or a failed write would lose the hooks. They go to
//! the core's *home shard*, the one that takes its new hooks. Runs on the shard's core.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::error::Error;
use std::rc::Rc;

use ankusa_commit::rows::Batch;
use ankusa_cores::Core;
use ankusa_cores::ingest::SourceTable;
use ankusa_cores::shard::Shard;
use ankusa_delivery::End;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::names::SourceId;
use ankusa_wal::format::{envelope, mismatch};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::Row;
use ankusa_wal::{Envelope, HookDraft, HookId, Host, ReadError, Record, Seq, SinkNo, State};

use super::filters::is_held_back;
use super::job::{Page, Replayer, Selection, Step};
use super::walk::{Verdict, Walk, selected};
use crate::decisions::Finder;
use crate::revive::Reviver;

/// The size limit of the hooks of one step. A larger hook gets a step of its own.
const STEP_BYTES: usize = 256 << 10;
/// The space that a commit must have beyond the hook itself, for its sinks and a longer source name.
const OVERHEAD_BYTES: usize = 8 << 10;

/// The state of one job in one shard.
pub struct Redirect {
    core: Rc<Core>,
    shard: Rc<Shard<NodeDisk>>,
    /// The shard of this core that takes new hooks, and therefore the copies.
    home: Rc<Shard<NodeDisk>>,
    /// The position among the dead letters. It is not stored: after a restart, a new walk finds only those that were
    /// not moved.
    walk: Cell<Walk>,
}

/// The selected dead letters of one hook, and the sinks that replace them.
struct Move {
    seq: Seq,
    from: Vec<SinkNo>,
    to: BTreeSet<SinkNo>,
    /// Whether the hook was recovered without its source, so that no filter has been applied to it.
    is_unrouted: bool,
}

/// Where a dead letter goes.
enum Target {
    NotSelected,
    Missing,
    Sinks(Vec<SinkNo>),
}

impl Replayer for Redirect {
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>> {
        Box::pin(async move { self.next_page(page).await })
    }

    fn upcoming(self: Rc<Self>, page: Page) -> LocalFuture<Vec<HookId>> {
        Box::pin(async move {
            // The node is still starting. `step` returns the error for that.
            let Some(sources) = self.sources() else {
                return Vec::new();
            };
            let walk = self.look_ahead(&sources, &page).await;
            let ids = walk.upcoming();
            self.walk.set(walk);
            ids
        })
    }

    fn rewind(&self) {
        self.walk.take();
    }
}

impl Redirect {
    /// Creates the state of a job in `shard`. The copies go to the core's home shard, or else to `shard` itself.
    pub fn new(core: Rc<Core>, shard: Rc<Shard<NodeDisk>>) -> Redirect {
        Redirect {
            home: core.home().unwrap_or_else(|_| Rc::clone(&shard)),
            core,
            shard,
            walk: Cell::default(),
        }
    }

    async fn next_page(&self, page: Page) -> Result<Step, Box<dyn Error>> {
        let (moves, mut step) = self.search(&page).await?;
        let mut finder = Finder::new(&self.core.config(), &self.shard.store);
        if page.dry_run {
            finder
                .retain(&mut step.made_due, page.decisions(), |row| *row)
                .await;
            step.moved = step.made_due.len() as u64;
            step.decisions = finder.tally;
        }
        let Some(replay) = page.replay.filter(|_| !moves.is_empty()) else {
            return Ok(step);
        };
        let mut copies = Batch::default();
        for Move {
            seq,
            mut from,
            to,
            is_unrouted,
        } in moves
        {
            finder
                .retain(&mut from, page.decisions(), |sink| (seq, *sink))
                .await;
            if from.is_empty() {
                continue;
            }
            let Some(mut copy) = self.copy(seq, &page.selection).await? else {
                step.skipped += from.len() as u64;
                continue;
            };
            // A mismatch is a hook with the dedupe key of another hook but other content. It may be sent only if the
            // operator has selected it by its ID or by the reason `mismatch`. The dead letter of a hook that was
            // recovered without its source does not show that it is a mismatch, so a job can select it by accident. In
            // that case the copy is not released, and stays a mismatch.
            if !is_unrouted || page.selection.names_mismatch(envelope::peek(&copy).0) {
                mismatch::release(&mut copy);
            }
            let mut to = Vec::from_iter(to);
            if page.selection.skips_decisions {
                let of_home = Finder::new(&self.core.config(), &self.home.store);
                to = of_home.without_deciders(self.core.host(), &copy, &to).await;
            }
            let was_held_back = |sink: &SinkNo| is_held_back(&self.shard.store.state(), seq, *sink);
            if is_unrouted
                || from.iter().any(was_held_back)
                || Envelope::parse(&copy).is_ok_and(|hook| hook.filter_mark().is_some())
            {
                super::apply_filters(&self.core, &self.home, &mut copy, &mut to).await;
            }
            // No sink of the target wants the hook. It stays a dead letter, because the archive does not have it under
            // its new source.
            if to.is_empty() {
                step.skipped += from.len() as u64;
                continue;
            }
            copies.hook(copy, to);
            step.moved += from.len() as u64;
            for sink in from {
                let end = End::Moved.delivery(seq, sink, 0, self.core.host().wall_ms());
                step.batch.record(Record::Delivery(end));
            }
        }
        if step.moved == 0 {
            return Ok(step);
        }
        // IMPORTANT: the copies must be durable before the caller commits the records that discard the dead letters.
        // After a failed write, the shard drops the hooks of that commit but keeps its delivery records, so a single
        // commit could lose the hooks.
        let deliveries = super::split::write_copies(&self.home, copies, replay).await?;
        if self.home.id == self.shard.id {
            step.deliveries = deliveries;
        }
        Ok(step)
    }

    fn sources(&self) -> Option<Rc<SourceTable>> {
        self.core.sources()
    }

    fn judge(&self, sources: &SourceTable, page: &Page, row: Row) -> Verdict {
        match self.target(sources, page, row) {
            Target::NotSelected => Verdict::Ignore,
            Target::Missing => Verdict::Skip,
            Target::Sinks(_) => Verdict::Send,
        }
    }

    async fn look_ahead(&self, sources: &SourceTable, page: &Page) -> Walk {
        let mut walk = self.walk.take();
        let judge = |_: &State, row| self.judge(sources, page, row);
        (walk.look_ahead(&self.shard.store, self.core.host(), page, &judge)).await;
        walk
    }

    /// Finds the hooks of the next step. A dry run only lists their dead letters in the step.
    async fn search(&self, page: &Page) -> Result<(Vec<Move>, Step), Box<dyn Error>> {
        let sources = self.sources().ok_or("the node is starting")?;
        let mut walk = self.look_ahead(&sources, page).await;
        let (mut moves, mut step, mut bytes) = (Vec::<Move>::new(), Step::default(), 0);
        let state = self.shard.store.state();
        let judge = |_: &State, row| self.judge(&sources, page, row);
        while let Some((letter, row)) = walk.next(&state, page, &judge) {
            if page.dry_run {
                step.made_due.push((letter.seq, letter.sink));
            } else if moves.last().is_none_or(|last| last.seq != letter.seq) {
                bytes += state
                    .hook(row.slot)
                    .map_or(0, |hook| hook.location.len as usize);
                if moves.len() >= page.limit || (bytes > STEP_BYTES && !moves.is_empty()) {
                    walk.put_back(letter);
                    break;
                }
                let rows = state.rows(row.slot).map(|row| state.row(row));
                moves.push(self.plan(&sources, page, letter.seq, rows));
            }
        }
        step.skipped = std::mem::take(&mut walk.skipped);
        step.mismatches = std::mem::take(&mut walk.mismatches);
        step.is_end = walk.is_ended();
        // The position is in `walk`. The cursor only has to change, so that the job's task sees progress.
        step.cursor = self.core.host().random().to_le_bytes().into();
        self.walk.set(walk);
        Ok((moves, step))
    }

    /// Combines the selected rows of one hook, so that one copy serves all of them.
    fn plan(
        &self,
        sources: &SourceTable,
        page: &Page,
        seq: Seq,
        rows: impl Iterator<Item = Row>,
    ) -> Move {
        let mut plan = Move {
            seq,
            from: Vec::new(),
            to: BTreeSet::new(),
            is_unrouted: false,
        };
        for row in rows {
            if let Target::Sinks(sinks) = self.target(sources, page, row) {
                let state = self.shard.store.state();
                plan.from.push(row.sink);
                plan.is_unrouted = state.names().get(row.sink).is_some_and(Reviver::is_waiting);
                plan.to.extend(sinks);
            }
        }
        plan
    }

    fn target(&self, sources: &SourceTable, page: &Page, row: Row) -> Target {
        let (selection, state) = (&*page.selection, self.shard.store.state());
        let Some(old) = state.names().get(row.sink) else {
            return Target::NotSelected;
        };
        if selected(&state, page, row).is_none() {
            return Target::NotSelected;
        }
        let sinks_of = |source: &[u8], sink: Option<&[u8]>| {
            let names = SourceId::new(&*old.tenant, source);
            configured_sinks(&self.home.store.state(), sources, names, sink)
        };
        let to_sink = selection.to_sink.as_deref().map(str::as_bytes);
        // If the job has `to_sink` but no `sink` filter, it moves only the dead letters of sinks that are no longer
        // configured.
        let is_named = selection.sink.is_some() || to_sink.is_none();
        if !is_named && !sinks_of(&old.source, Some(&old.name)).is_empty() {
            return Target::NotSelected;
        }
        let source = selection.to_source.as_deref().map(str::as_bytes);
        // A hook that was recovered without its source has not reached any sink, so it goes to all sinks of the target
        // source.
        let sink = (!Reviver::is_waiting(old)).then(|| to_sink.unwrap_or(&old.name));
        match sinks_of(source.unwrap_or(&old.source), sink) {
            sinks if sinks.is_empty() => Target::Missing,
            sinks => Target::Sinks(sinks),
        }
    }

    /// The envelope of a hook under its new source. `None` if it is gone, damaged or too large.
    async fn copy(&self, seq: Seq, selection: &Selection) -> Result<Option<Vec<u8>>, ReadError> {
        let (store, shard) = (&self.shard.store, self.shard.id);
        let stored = match store.read(seq).await {
            Ok(stored) => stored,
            Err(ReadError::NotFound(_)) => return Ok(None),
            Err(error) => {
                tracing::error!(%shard, %seq, %error, "cannot read a dead letter; run `ankusa wal verify`");
                return Ok(None);
            }
        };
        if stored.len() + OVERHEAD_BYTES > store.record_bytes_max() {
            tracing::warn!(%shard, %seq, "the replay skips a hook that is larger than wal.segment_bytes");
            return Ok(None);
        }
        let Some(source) = &selection.to_source else {
            return Ok(Some(stored.to_vec()));
        };
        let prefix = self.core.config().http.prefix.clone();
        let hook = Envelope::parse(&stored).ok();
        Ok(hook.map(|hook| with_source(&hook, source.as_bytes(), prefix.as_bytes())))
    }
}

/// The numbers in the home shard of the configured sinks of a source: all, or the one with this name.
fn configured_sinks(
    state: &State,
    sources: &SourceTable,
    SourceId { tenant, source }: SourceId<&[u8]>,
    sink: Option<&[u8]>,
) -> Vec<SinkNo> {
    let source = sources.find(tenant, source);
    let mut sinks = source.map(|s| s.sinks.to_vec()).unwrap_or_default();
    let has_name = |no, name: &[u8]| state.names().get(no).is_some_and(|s| *s.name == *name);
    sinks.retain(|no| sink.is_none_or(|name| has_name(*no, name)));
    sinks
}

/// Encodes a hook as if it had been received by `source`.
fn with_source(hook: &Envelope<'_>, source: &[u8], prefix: &[u8]) -> Vec<u8> {
    let headers = StoredHeaders(hook);
    let old = SourceId::new(hook.tenant, hook.source);
    let draft = HookDraft {
        source,
        target: &rename_in_path(hook.target, prefix, old, source),
        ..hook.draft_with(&headers)
    };
    let mut bytes = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, Seq(0), &mut bytes);
    bytes
}

struct StoredHeaders<'a>(&'a Envelope<'a>);

impl ankusa_wal::hook::Headers for StoredHeaders<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.headers().for_each(|(name, value)| each(name, value));
    }
}

/// Replaces the source's segment of a request target. Sinks derive the sub-path from that segment.
fn rename_in_path(target: &[u8], prefix: &[u8], old: SourceId<&[u8]>, new: &[u8]) -> Vec<u8> {
    let query_at = target.iter().position(|byte| *byte == b'?');
    let (path, query) = target.split_at(query_at.unwrap_or(target.len()));
    let (prefix, rest) = match path.strip_prefix(prefix) {
        Some(rest) if rest.starts_with(b"/") => (prefix, rest),
        _ => (&[][..], path),
    };
    let mut segments: Vec<&[u8]> = rest.split(|byte| *byte == b'/').collect();
    let at = match segments[..] {
        [_, first, second, ..] if (first, second) == (old.tenant, old.source) => Some(2),
        _ => segments.iter().position(|segment| *segment == old.source),
    };
    if let Some(at) = at {
        segments[at] = new;
    }
    [prefix, &segments.join(&b'/'), query].concat()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_source_segment_of_the_path_is_renamed() {
        for (prefix, tenant, target, expected) in [
            ("/in", "acme", "/in/pay?a=/pay", "/in/new?a=/pay"),
            ("/in", "acme", "/in/acme/pay/pay", "/in/acme/new/pay"),
            ("/in", "pay", "/in/pay/pay/x", "/in/pay/new/x"),
            ("/pay", "acme", "/pay/pay/x", "/pay/new/x"),
            ("", "acme", "/pay/x", "/new/x"),
            ("/in", "acme", "/inbox/pay/x", "/inbox/new/x"),
        ] {
            let names = ankusa_runtime::names::SourceId::new(tenant.as_bytes(), b"pay".as_slice());
            let renamed =
                super::rename_in_path(target.as_bytes(), prefix.as_bytes(), names, b"new");
            assert_eq!(renamed, expected.as_bytes(), "{target}");
        }
    }
}
