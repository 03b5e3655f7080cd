//! The identity of a delivery, for tables that can outlive its entry in the store's index. It is a
//! plain value, which is valid only within one shard and is used on that shard's core.

use ankusa_wal::{Seq, SinkNo};

/// Names the delivery of one hook to one sink. The store gives a `RowId`, the place of a delivery
/// in its index, to another hook as soon as its own hook has left, but a running shard never gives
/// this key to another hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RowKey {
    pub(crate) seq: Seq,
    pub(crate) sink: SinkNo,
}
