//! Applies the current filters of a source to the hooks of a replay. Runs on the shard's core.
//!
//! A sink's *filter* decides whether it wants a hook. A hook can be queued for a sink although the filter did not
//! accept it, for example if the filter could not be evaluated. It then has a *mark*, the [`FilterMark`] in its
//! envelope, and the filter is applied again at each attempt. A delivery that the filter stops is *held back* as a dead
//! letter.

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_wal::format::envelope;
use ankusa_wal::format::filter_mark::{DEAD_REASON, FilterMark};
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, Envelope, Seq, SinkNo, State};

/// Removes the sinks that do not want the hook, and renews its mark. `sinks` are numbers in `shard`.
pub async fn apply_filters<D: Disk>(
    core: &Core,
    shard: &Shard<D>,
    hook: &mut Vec<u8>,
    sinks: &mut Vec<SinkNo>,
) {
    let (_, tenant, source) = envelope::peek(hook);
    let sources = core.sources();
    let source = sources.and_then(|sources| sources.find(tenant, source));
    let filters = source.as_ref().and_then(|source| source.filters.as_ref());
    let filters = filters.map(|filters| &*filters.config);
    let has_archive = source.as_ref().is_some_and(|source| source.archive);
    let skipped = ankusa_routing::refilter(filters, has_archive, hook, core.host()).await;
    let state = shard.store.state();
    sinks.retain(|no| (state.names().get(*no)).is_none_or(|sink| !skipped.contains(&sink.name)));
}

/// Whether the hook's delivery to this sink is a dead letter because of the sink's filter.
pub(super) fn is_held_back(state: &State, seq: Seq, sink: SinkNo) -> bool {
    let row = state.row_of(seq, sink).map(|row| state.row(row).state);
    matches!(row, Some(RowState::Failed { reason, .. }) if reason == DEAD_REASON)
}

/// Whether a dead letter must stay one, because a filter has held it back and still rejects it.
///
/// Returns false for a hook with a mark, because its next attempt applies the filter. A hook has no mark if the filter
/// first failed after the hook was stored, as in a recovery. Its filter must be applied here, because nothing shows the
/// failure once the delivery is due again.
pub(super) async fn stays_held_back<D: Disk>(
    core: &Core,
    shard: &Shard<D>,
    seq: Seq,
    sink: SinkNo,
) -> bool {
    if !is_held_back(&shard.store.state(), seq, sink) {
        return false;
    }
    let Ok(mut hook) = shard.store.read(seq).await.map(|hook| hook.to_vec()) else {
        return true;
    };
    let mark = |hook: &[u8]| Envelope::parse(hook).ok()?.filter_mark();
    if mark(&hook).is_some() {
        return false;
    }
    let mut sinks = vec![sink];
    apply_filters(core, shard, &mut hook, &mut sinks).await;
    sinks.is_empty() || mark(&hook) == Some(FilterMark::Unwanted)
}
