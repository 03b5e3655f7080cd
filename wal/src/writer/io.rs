//! Writes and syncs a group. Each write is at most 1 MiB, and short writes are completed.
//!
//! These functions never retry a failure. After one, the caller must not write or sync the descriptor again,
//! because the kernel reports a failure only once. Runs on the shard's core.
//!
//! The WAL uses direct I/O, so every write must start and end at a boundary of a 4 KiB block.
//! `planted!` switches on a planted bug, and is false in a release build.

use std::io;
use std::rc::Rc;

use crate::config::SyncMode;
use crate::disk::{BLOCK_BYTES, Disk, DiskBuf};
use crate::planted;

/// Limit on the attempts to complete one buffer after short writes.
const COMPLETIONS_MAX: usize = 64;

/// Writes all of `buf` at `pos`. After a short write, it continues from the last block boundary reached, so
/// that every write stays aligned.
///
/// # Cancel safety
/// Not cancel safe: a write in flight continues after the future is dropped. Await it before the range is
/// used again.
pub(crate) async fn write_all<D: Disk>(
    disk: &D,
    file: &D::File,
    buf: Rc<D::Buf>,
    pos: u64,
) -> io::Result<()> {
    let len = (*buf).as_ref().len();
    let mut done = disk.write_at(file, Rc::clone(&buf), pos).await?;
    let mut tries = 0;
    while done < len {
        tries += 1;
        if done == 0 || tries > COMPLETIONS_MAX {
            return Err(io::Error::from(io::ErrorKind::WriteZero));
        }
        let from = done / BLOCK_BYTES * BLOCK_BYTES;
        let mut rest = disk.alloc(len - from);
        rest.truncate(len - from);
        rest.as_mut().copy_from_slice(&(*buf).as_ref()[from..]);
        let more = disk
            .write_at(file, Rc::new(rest), pos + from as u64)
            .await?;
        if from + more <= done && more < len - from {
            return Err(io::Error::from(io::ErrorKind::WriteZero));
        }
        done = from + more;
    }
    Ok(())
}

/// Makes the completed writes of `file` durable. With `O_DSYNC` they already are.
pub(crate) async fn sync<D: Disk>(disk: &D, file: &D::File, mode: SyncMode) -> io::Result<()> {
    if mode == SyncMode::Dsync || planted!(SkipSync) {
        return Ok(());
    }
    let first = disk.sync_data(file).await;
    if first.is_err() && planted!(RetryFailedSync) {
        return disk.sync_data(file).await;
    }
    first
}

/// Copies `bytes` into an aligned buffer. They must be whole blocks and fit in one write.
pub(crate) fn piece<D: Disk>(disk: &D, bytes: &[u8]) -> Rc<D::Buf> {
    let mut buf = disk.alloc(bytes.len());
    buf.truncate(bytes.len());
    buf.as_mut().copy_from_slice(bytes);
    Rc::new(buf)
}
