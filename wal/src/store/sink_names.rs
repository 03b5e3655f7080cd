//! Frees the names of sinks that no longer exist, so that their numbers can be reused.
//!
//! Hooks refer to a sink by a 16-bit number, which a *sink name* record defines. Freeing a name writes
//! no record: later checkpoints omit the name. A crash before them brings it back.
//!
//! Invariant: a freed number is not assigned again while a retained checkpoint may have its old name.
//! Otherwise this could happen:
//!
//! 1. A checkpoint says that the number 7 is the sink A.
//! 2. The name A is freed, the new sink B gets the number 7, and a hook is stored for B.
//! 3. The record of B's name is damaged, and `ankusa wal repair` discards it.
//! 4. The shard opens from the checkpoint, and delivers B's hook to A.
//!
//! Runs on the shard's core.

use super::Store;
use crate::checkpoint::CHECKPOINTS_KEPT;
use crate::disk::Disk;
use crate::error::CheckpointError;

impl<D: Disk> Store<D> {
    /// Makes the numbers of freed names, which are *withheld* until then, reusable. It first replaces both
    /// retained checkpoints, so that neither a crash nor a repair can give the hooks of one sink to
    /// another. `forget` runs before that, if there are such numbers, and must drop whatever the caller has
    /// stored under them. For example, the events of the history in memory have only the number of their
    /// sink, and would appear to belong to the new one.
    pub async fn reuse_sink_numbers(
        &self,
        forget: impl Future<Output = ()>,
    ) -> Result<(), CheckpointError> {
        let withheld = self.state().withheld();
        if !withheld.is_empty() {
            forget.await;
            for _ in 0..CHECKPOINTS_KEPT {
                self.checkpoint().await?;
            }
            self.state_mut().allow_reuse(&withheld);
        }
        Ok(())
    }
}
