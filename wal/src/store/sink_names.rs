//! Frees the names of sinks that no longer exist, so that their numbers can be reused.
//!
//! No record is written: later checkpoints omit the name. A crash before them brings it back.

use super::Store;
use crate::checkpoint::CHECKPOINTS_KEPT;
use crate::disk::Disk;
use crate::error::CheckpointError;
use crate::ids::SinkNo;
use crate::state::State;

/// Whether a live hook has a delivery to `sink`, finished or not.
pub fn sink_has_rows(state: &State, sink: SinkNo) -> bool {
    state.has_rows(sink)
}

/// Removes the name of `sink`, unless it has rows. The name's record must be durable, and the caller must
/// not use the number again.
pub fn free_sink_name(state: &mut State, sink: SinkNo) {
    state.free_name(sink);
}

/// Makes the numbers of freed names reusable. It first replaces both retained checkpoints, so that neither a
/// crash nor a repair can give the hooks of one sink to another. `forget` runs before that, if there are such
/// numbers, and drops what the caller remembers about them.
pub async fn reuse_sink_numbers<D: Disk>(
    store: &Store<D>,
    forget: impl Future<Output = ()>,
) -> Result<(), CheckpointError> {
    let withheld = store.state().withheld();
    if !withheld.is_empty() {
        forget.await;
        for _ in 0..CHECKPOINTS_KEPT {
            store.checkpoint().await?;
        }
        store.state_mut().allow_reuse(&withheld);
    }
    Ok(())
}
