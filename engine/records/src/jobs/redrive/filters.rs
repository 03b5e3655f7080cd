//! Applies the current filters of a source to a hook that a replay stores again.

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_wal::{Disk, Envelope, SinkNo};

/// Removes the sinks that do not want the hook. `sinks` are numbers in `shard`.
pub(crate) async fn apply_filters<D: Disk>(
    core: &Core,
    shard: &Shard<D>,
    envelope: &[u8],
    sinks: &mut Vec<SinkNo>,
) {
    let Ok(hook) = Envelope::parse(envelope) else {
        return;
    };
    let sources = core.ingest.borrow().as_ref().map(|ingest| ingest.sources());
    let source = sources.and_then(|sources| sources.find(hook.tenant, hook.source));
    let filters = source.as_ref().and_then(|source| source.filters.as_ref());
    let filters = filters.map(|filters| &*filters.config);
    let skipped = ankusa_routing::skipped_sinks(filters, &hook, Some(&*core.host)).await;
    let state = shard.store.state();
    sinks.retain(|no| (state.names().get(*no)).is_none_or(|sink| !skipped.contains(&sink.name)));
}
