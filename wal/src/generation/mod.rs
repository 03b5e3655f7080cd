//! Dedupe generations: files that keep dedupe rows after the segments of their hooks have been reused.
//!
//! Each row is appended once, in the order in which groups became durable. A file is sealed at a size or age
//! limit. It is dropped as a whole when all its rows have expired, or when the newer files hold the maximum
//! number of rows. Invariants:
//! - Only rows of durable groups are pushed, because the state returns no others.
//! - [`Generations::flush`] returns exactly what is synced, and a checkpoint lists that.
//! - Rows that a checkpoint does not list are in the WAL after its start, and are written again from there.
//!   An open may therefore discard them, and ignores a torn tail beyond the listed bytes.
//! - After a failed write or sync, a file is never written or synced again. Its rows go to the next file.
//! - If no file can be created, rows are appended to the newest existing one. The checkpoints that free space
//!   in a full store must not depend on a free inode.
//! - A tombstone, the row that removes a key, outlives every row that it could apply to.
//!
//! This module does not look up keys. The engine has the table of live keys, which it fills at startup from
//! [`Rows`] and from the WAL. One task at a time uses a `Generations`, on the shard core in the maintenance
//! queue.

mod layout;
mod limit;
mod read;
#[cfg(test)]
mod tests;

pub use layout::{ROW_BYTES, is_gone};
pub use limit::DedupeUsage;
pub use read::{GenerationDamage, GenerationFault, Rows};

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;

use crate::checkpoint::GenerationRef;
use crate::checkpoint::block::{BLOCK_HEAD_BYTES, BlockHead, Payload, peek, seal};
use crate::disk::{BLOCK_BYTES, Disk, DiskBuf, create};
use crate::host::Host;
use crate::ids::ShardId;
use crate::mutations;
use crate::record::DedupeRow;

use layout::{Head, kind};

/// Limit on rows waiting to be written, which is reached only while writes fail. Above it, the oldest rows
/// are dropped and counted, which can cause duplicates.
pub const QUEUE_ROWS_MAX: usize = 1 << 20;

/// Bytes of one write.
const WRITE_BYTES: usize = 128 << 10;

const SUFFIX: &str = ".dedupe";

/// The name of generation `number`.
pub fn file_name(number: u64) -> String {
    format!("{number:016x}{SUFFIX}")
}

/// The number of a generation, from its file name.
pub fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let is_ours = digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    if is_ours {
        u64::from_str_radix(digits, 16).ok()
    } else {
        None
    }
}

/// The identity and limits of a shard's dedupe generations.
#[derive(Clone, Copy, Debug)]
pub struct GenerationConfig {
    /// The shard that the generations belong to.
    pub shard: ShardId,
    /// The uuid of the store that they belong to.
    pub store_uuid: [u8; 16],
    /// A generation is sealed when it reaches this size.
    pub bytes_max: u64,
    /// A generation is sealed when it reaches this age.
    pub age_ms_max: u64,
    /// The oldest generation is dropped while the newer ones hold at least this many rows.
    pub rows_max: u64,
}

impl GenerationConfig {
    /// Seals a generation at 32 MiB (760,000 rows) or after six hours, with no limit on the total rows.
    pub fn new(shard: ShardId, store_uuid: [u8; 16]) -> GenerationConfig {
        GenerationConfig {
            shard,
            store_uuid,
            bytes_max: 32 << 20,
            age_ms_max: 6 * 3600 * 1000,
            rows_max: u64::MAX,
        }
    }

    /// Limits the total number of rows. Files are dropped as a whole, so each is sealed at a quarter of the
    /// limit at most.
    pub fn keeping(self, rows_max: u64) -> GenerationConfig {
        let quarter = rows_max.saturating_mul(ROW_BYTES as u64) / 4;
        GenerationConfig {
            bytes_max: quarter.clamp(64 << 10, self.bytes_max.max(64 << 10)),
            rows_max,
            ..self
        }
    }
}

/// Reads the rows of these generations, oldest first, without changing any file. For the offline tools.
pub(crate) fn rows_of<D: Disk>(
    disk: &D,
    config: GenerationConfig,
    listed: &[GenerationRef],
) -> Rows<D> {
    Rows::new(disk.clone(), config, listed.to_vec())
}

struct Current<D: Disk> {
    file: D::File,
    is: GenerationRef,
    /// Bytes written, synced or not.
    written: u64,
    blocks: u32,
    born_ms: u64,
}

/// The generations of one shard.
pub struct Generations<D: Disk> {
    disk: D,
    config: GenerationConfig,
    sealed: Vec<GenerationRef>,
    /// Generations that are no longer listed. Their files are kept until no checkpoint lists them.
    retired: Vec<GenerationRef>,
    /// The row count of each generation that has been counted.
    rows: BTreeMap<u64, u64>,
    current: Option<Current<D>>,
    next_number: u64,
    /// The newest file, if it must not be appended to because an operation on it failed or was cancelled.
    spoilt: Option<u64>,
    /// Rows not known to be synced.
    queue: VecDeque<DedupeRow>,
    rows_dropped: u64,
}

impl<D: Disk> Generations<D> {
    /// Opens the generations that a checkpoint lists and removes all other generation files. The rows of
    /// those are still in the WAL after the checkpoint's start.
    pub async fn open(
        disk: D,
        config: GenerationConfig,
        listed: &[GenerationRef],
    ) -> io::Result<Generations<D>> {
        let mut next_number = 1;
        for entry in disk.list().await? {
            let Some(number) = parse_name(&entry.name) else {
                continue;
            };
            next_number = next_number.max(number + 1);
            if !listed.iter().any(|g| g.number == number) {
                disk.remove(&entry.name).await?;
            }
        }
        let after_listed = listed.iter().map(|g| g.number + 1).max().unwrap_or(1);
        Ok(Generations {
            disk,
            config,
            sealed: listed.to_vec(),
            retired: Vec::new(),
            rows: BTreeMap::new(),
            current: None,
            next_number: next_number.max(after_listed),
            spoilt: None,
            queue: VecDeque::new(),
            rows_dropped: 0,
        })
    }

    /// Prevents appending to the existing files. A skipped checkpoint may have listed more of their bytes,
    /// and a backup may contain those bytes.
    pub fn spoil(&mut self) {
        self.spoilt = self.sealed.last().map(|newest| newest.number);
    }

    /// The rows of the listed generations, oldest generation first.
    pub fn rows(&self) -> Rows<D> {
        Rows::new(self.disk.clone(), self.config, self.sealed.clone())
    }

    /// Queues rows of durable groups, in their order. They are written and synced by the next flush.
    pub fn push(&mut self, rows: impl IntoIterator<Item = DedupeRow>) {
        self.queue.extend(rows);
        while self.queue.len() > QUEUE_ROWS_MAX {
            // Never drop a tombstone. Without it, a retry would be answered as a duplicate of a hook that
            // does not exist.
            let Some(oldest) = self.queue.iter().position(|row| !is_gone(row)) else {
                return;
            };
            self.queue.remove(oldest);
            self.rows_dropped += 1;
        }
    }

    /// Rows waiting to be written.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The number of rows dropped because the queue was full or the row limit was reached.
    pub fn rows_dropped(&self) -> u64 {
        self.rows_dropped
    }

    /// The synced generations in ascending order, for a checkpoint to list.
    pub fn listing(&self) -> Vec<GenerationRef> {
        let current = self.current.as_ref().map(|c| c.is).filter(|g| g.bytes > 0);
        self.sealed.iter().copied().chain(current).collect()
    }

    /// Writes and syncs all queued rows, and returns the synced generations. After an error the rows stay
    /// queued, and the next call writes them to a new file.
    ///
    /// # Cancel safety
    /// If the future is dropped, the rows stay queued and the current file is not written again.
    pub async fn flush(&mut self, host: &dyn Host) -> io::Result<Vec<GenerationRef>> {
        if !self.queue.is_empty() {
            // IMPORTANT: take the file out of `self.current` during the flush, so that it is not written
            // again after a failure or cancellation.
            let current = match self.current.take() {
                Some(current) => current,
                None => self.begin(host).await?,
            };
            let is = current.is;
            self.sealed.retain(|g| g.number != is.number);
            self.sealed_if_useful(is);
            self.spoilt = Some(is.number);
            let current = self.append(host, current).await?;
            self.spoilt = None;
            self.sealed.retain(|g| g.number != is.number);
            // Free the queue's memory. At 48 bytes per row, it would keep the space for a minute's keys.
            self.queue = VecDeque::new();
            let is_full = current.written >= self.config.bytes_max
                || host.wall_ms().saturating_sub(current.born_ms) >= self.config.age_ms_max;
            if is_full {
                self.sealed.push(current.is);
                self.disk.close(current.file).await;
            } else {
                self.current = Some(current);
            }
        }
        Ok(self.listing())
    }

    /// Removes every sealed generation whose last row has expired at `now_s`, and returns their number. A
    /// missing file is not an error: the newest checkpoint may list one that was removed later, or that a
    /// repair renamed.
    pub async fn drop_expired(&mut self, now_s: u64) -> io::Result<usize> {
        let mut dropped = 0;
        while let Some(at) = self.sealed.iter().position(|g| g.last_expiry_s <= now_s) {
            self.remove(&self.sealed[at]).await?;
            let gone = self.sealed.remove(at);
            self.rows.remove(&gone.number);
            dropped += 1;
        }
        Ok(dropped)
    }

    /// Lists the synced part of a file as sealed while the file is being appended to, so that it stays listed
    /// if the append fails.
    fn sealed_if_useful(&mut self, before: GenerationRef) {
        if before.bytes > 0 {
            self.sealed.push(before);
        }
    }

    /// Creates a new generation file. If the disk is full, reopens the newest existing one instead.
    async fn begin(&mut self, host: &dyn Host) -> io::Result<Current<D>> {
        match self.create(host).await {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.newest(host).await.ok_or(error)
            }
            begun => begun,
        }
    }

    async fn newest(&mut self, host: &dyn Host) -> Option<Current<D>> {
        let is = *self.sealed.last()?;
        if self.spoilt == Some(is.number) {
            return None;
        }
        let file = self.disk.open(&file_name(is.number)).await.ok()?;
        match self.count(&file, is).await {
            Some((blocks, rows)) => {
                self.rows.insert(is.number, rows);
                Some(Current {
                    file,
                    is,
                    written: is.bytes,
                    blocks,
                    born_ms: host.wall_ms(),
                })
            }
            None => {
                self.disk.close(file).await;
                None
            }
        }
    }

    /// Counts the blocks and rows in the listed part of a file. Returns `None` if it is unreadable or
    /// damaged.
    async fn count(&self, file: &D::File, is: GenerationRef) -> Option<(u32, u64)> {
        let (mut pos, mut blocks, mut rows) = (0, 0, 0);
        while pos < is.bytes {
            let (buf, filled) = self.disk.read_at(file, pos, BLOCK_BYTES).await.ok()?;
            let head = peek(&buf.as_ref()[..filled]).ok()?;
            if (head.salt, head.number) != (is.salt, blocks) {
                return None;
            }
            pos += head.block_bytes() as u64;
            blocks += 1;
            if head.kind == kind::ROWS {
                rows += u64::from(head.items);
            }
        }
        (pos == is.bytes).then_some((blocks, rows))
    }

    async fn create(&mut self, host: &dyn Host) -> io::Result<Current<D>> {
        let number = self.next_number;
        self.next_number += 1;
        let name = file_name(number);
        let file = create(&self.disk, &name).await?;
        mutations::point("generation.created");
        let is = GenerationRef {
            number,
            salt: host.random(),
            bytes: 0,
            last_expiry_s: 0,
        };
        self.rows.insert(number, 0);
        let born_ms = host.wall_ms();
        Ok(Current {
            file,
            is,
            written: 0,
            blocks: 0,
            born_ms,
        })
    }

    async fn append(&mut self, host: &dyn Host, mut current: Current<D>) -> io::Result<Current<D>> {
        match self.append_blocks(host, &mut current).await {
            Ok(()) => Ok(current),
            Err(error) => {
                self.disk.close(current.file).await;
                if current.is.bytes == 0 {
                    // No checkpoint lists the file. If removing it fails, the next open removes it.
                    let _ = self.disk.remove(&file_name(current.is.number)).await;
                    self.rows.remove(&current.is.number);
                }
                Err(error)
            }
        }
    }

    async fn append_blocks(&mut self, host: &dyn Host, current: &mut Current<D>) -> io::Result<()> {
        let is_new = current.blocks == 0;
        if is_new {
            let head = Head {
                shard: self.config.shard,
                store_uuid: self.config.store_uuid,
                number: current.is.number,
            };
            let mut buf = self.disk.alloc(layout::HEAD_BLOCK_BYTES);
            let mut payload = Payload::new(buf.as_mut(), 0);
            if let Some(mut put) = payload.take(layout::HEAD_BYTES) {
                layout::encode_head(&head, &mut put);
            }
            let payload_bytes = payload.at();
            self.write_block(current, buf, kind::HEAD, 1, payload_bytes)
                .await?;
        }
        let mut last_expiry_s = current.is.last_expiry_s;
        let outlive = self.sealed.iter().map(|g| g.last_expiry_s).max();
        let outlive = outlive.unwrap_or(0);
        let mut from = 0;
        while from < self.queue.len() {
            let mut buf = self.disk.alloc(WRITE_BYTES);
            let mut payload = Payload::new(buf.as_mut(), 0);
            let first = from;
            for row in self.queue.range(first..) {
                let Some(mut put) = payload.take(ROW_BYTES) else {
                    break;
                };
                layout::encode_row(row, &mut put);
                let expiry = if is_gone(row) {
                    outlive
                } else {
                    row.expires_at_s
                };
                last_expiry_s = last_expiry_s.max(expiry);
                from += 1;
            }
            let payload_bytes = payload.at();
            self.write_block(
                current,
                buf,
                kind::ROWS,
                (from - first) as u32,
                payload_bytes,
            )
            .await?;
            if host.must_yield() {
                host.yield_now().await;
            }
        }
        mutations::point("generation.written");
        self.disk.sync_in_background(&current.file).await?;
        mutations::point("generation.synced");
        if is_new {
            // IMPORTANT: the directory entry must also be durable before a checkpoint lists the file.
            self.disk.sync_dir().await?;
        }
        if let Some(rows) = self.rows.get_mut(&current.is.number) {
            *rows += from as u64;
        }
        current.is.bytes = current.written;
        current.is.last_expiry_s = last_expiry_s;
        Ok(())
    }

    async fn write_block(
        &self,
        current: &mut Current<D>,
        mut buf: D::Buf,
        kind: u8,
        items: u32,
        payload_bytes: u32,
    ) -> io::Result<()> {
        let head = BlockHead {
            salt: current.is.salt,
            number: current.blocks,
            kind,
            items,
            payload_bytes,
        };
        debug_assert!(head.block_bytes() > BLOCK_HEAD_BYTES);
        let bytes = seal(&head, buf.as_mut());
        buf.truncate(bytes);
        let written = self
            .disk
            .write_at(&current.file, Rc::new(buf), current.written)
            .await?;
        if written < bytes {
            return Err(io::ErrorKind::WriteZero.into());
        }
        current.written += bytes as u64;
        current.blocks += 1;
        Ok(())
    }
}
