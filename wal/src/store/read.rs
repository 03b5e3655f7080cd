//! Reads a stored hook from the cache of recent groups or from disk, and verifies its checksum and its seq.
//! Relocation can move the hook and free its slot during a read, so a failed read is repeated if the hook's
//! location has changed.
//!
//! An *envelope* is the stored form of a hook, with its ID, headers and body. *Read-ahead* fetches the
//! hooks that follow a requested one too, into buffers that `spans` keeps, because a backlog is read in
//! order.
//!
//! Runs on the shard's core.

use std::io;
use std::ops::{Deref, Range};

use super::Store;
use super::inner::OpenStore;
use super::spans::Blocks;
use crate::DamageKind;
use crate::disk::{Disk, IO_BYTES_MAX};
use crate::error::{Damage, ReadError};
use crate::format::envelope::ENVELOPE_SEQ_OFFSET;
use crate::format::record::{RECORD_HEADER_BYTES, kind, read_record};
use crate::ids::Seq;
use crate::record::Location;
use crate::writer::cache::GroupBytes;

/// Limit on the attempts to read a hook that is relocated during the read.
const MOVES_MAX: usize = 4;

/// Larger records are read without read-ahead, because too few of them would fit into one read-ahead buffer.
const ALONE_BYTES: usize = 32 << 10;

enum Bytes<D: Disk> {
    Group(GroupBytes<D>),
    Buf(D::Buf),
    Copy(Vec<u8>),
}

/// The envelope of a stored hook; dereferences to its bytes ([`crate::Envelope::parse`] reads them in
/// place).
pub struct StoredHook<D: Disk> {
    bytes: Bytes<D>,
    envelope: Range<usize>,
}

impl<D: Disk> Deref for StoredHook<D> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let bytes = match &self.bytes {
            Bytes::Group(group) => group.frame(),
            Bytes::Buf(buf) => buf.as_ref(),
            Bytes::Copy(bytes) => bytes,
        };
        &bytes[self.envelope.clone()]
    }
}

impl<D: Disk> Store<D> {
    /// Reads a live hook from the cache of recent groups, or else from disk.
    ///
    /// # Cancel safety
    /// Dropping the future does not change the store.
    pub async fn read(&self, seq: Seq) -> Result<StoredHook<D>, ReadError> {
        let inner = &self.inner;
        for _ in 0..MOVES_MAX {
            let at = inner
                .state
                .borrow()
                .location(seq)
                .ok_or(ReadError::NotFound(seq))?;
            if let Some(hook) = inner.read_cached(seq, at) {
                return Ok(hook);
            }
            let result = inner.read_at(seq, at).await;
            let now = inner.state.borrow().location(seq);
            let is_moved =
                now.map(|now| (now.segment, now.offset)) != Some((at.segment, at.offset));
            if result.is_ok() || !is_moved {
                return result;
            }
        }
        Err(ReadError::NotFound(seq))
    }
}

impl<D: Disk> OpenStore<D> {
    fn read_cached(&self, seq: Seq, at: Location) -> Option<StoredHook<D>> {
        let mut writer = self.writer.borrow_mut();
        let Some((group, from)) = writer.cache.find(at.segment, at.offset) else {
            writer.stats.cache_misses += 1;
            return None;
        };
        writer.stats.cache_hits += 1;
        let envelope = envelope_range(group.frame(), from, at.len, seq).ok()?;
        Some(StoredHook {
            bytes: Bytes::Group(group),
            envelope,
        })
    }

    async fn read_at(&self, seq: Seq, at: Location) -> Result<StoredHook<D>, ReadError> {
        let failed = |source: io::Error| ReadError::Io { seq, source };
        // Try the read-ahead buffers first, which does not require opening the file.
        let mut is_ahead = true;
        if let Some(record) = self.spans.take(at).await {
            match envelope_range(&record, 0, at.len, seq) {
                Ok(envelope) => {
                    let bytes = Bytes::Copy(record);
                    return Ok(StoredHook { bytes, envelope });
                }
                // The record in the buffer is damaged, but the data on disk may be intact, so drop the
                // buffer and read the hook on its own.
                Err(_) => is_ahead = !self.spans.forget(at.segment, at.offset),
            }
        }
        let (name, file) = {
            let slots = self.slots.borrow();
            let slot = slots
                .of_segment(at.segment)
                .ok_or_else(|| ReadError::Damaged(damage("segment has no slot", None, at, seq)))?;
            (slot.no.file_name(), slot.file.clone())
        };
        let (file, is_own) = match file {
            Some(file) => (file, false),
            None => (self.disk.open(&name).await.map_err(failed)?, true),
        };
        let mut read = self.read_record(&file, at, seq, is_ahead).await;
        if matches!(read, Ok(Err(_))) && self.spans.forget(at.segment, at.offset) {
            read = self.read_record(&file, at, seq, false).await;
        }
        if is_own {
            self.disk.close(file).await;
        }
        read.map_err(failed)?
            .map_err(|what| ReadError::Damaged(damage(what, Some(name), at, seq)))
    }

    /// Reads the hook at `at` from disk. The inner error describes a damaged record.
    async fn read_record(
        &self,
        file: &D::File,
        at: Location,
        seq: Seq,
        ahead: bool,
    ) -> io::Result<Result<StoredHook<D>, &'static str>> {
        let (bytes, from) = self.read_span(file, at, ahead).await?;
        let slice = match &bytes {
            Bytes::Buf(buf) => buf.as_ref(),
            Bytes::Copy(bytes) => bytes,
            Bytes::Group(group) => group.frame(),
        };
        let envelope = envelope_range(slice, from, at.len, seq);
        Ok(envelope.map(|envelope| StoredHook { bytes, envelope }))
    }

    /// Reads the blocks that contain a record. Also returns the record's offset in them. With `ahead`, a
    /// small record may come from read-ahead.
    async fn read_span(
        &self,
        file: &D::File,
        at: Location,
        ahead: bool,
    ) -> io::Result<(Bytes<D>, usize)> {
        let blocks = Blocks::of(at);
        let (start, span) = (blocks.start, blocks.bytes());
        let from = (at.offset - start) as usize;
        if ahead
            && span <= ALONE_BYTES
            && let Some(record) = self.read_ahead(file, at).await
        {
            return Ok((Bytes::Copy(record), 0));
        }
        if span <= IO_BYTES_MAX {
            let (buf, got) = self.disk.read_at(file, start, span).await?;
            if got < from + at.len as usize {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            return Ok((Bytes::Buf(buf), from));
        }
        let mut bytes = Vec::with_capacity(span);
        while bytes.len() < span {
            let piece = (span - bytes.len()).min(IO_BYTES_MAX);
            let (buf, got) = self
                .disk
                .read_at(file, start + bytes.len() as u64, piece)
                .await?;
            if got == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            bytes.extend_from_slice(&buf.as_ref()[..got]);
        }
        Ok((Bytes::Copy(bytes), from))
    }
}

/// Verifies the hook record at `from` and returns the range of its envelope in `bytes`.
fn envelope_range(
    bytes: &[u8],
    from: usize,
    len: u32,
    seq: Seq,
) -> Result<Range<usize>, &'static str> {
    let end = from + len as usize;
    let within = bytes.get(..end).ok_or("truncated record")?;
    let (record, _) = read_record(within, from).map_err(|error| error.what)?;
    if record.kind != kind::HOOK || from + record.len != end {
        return Err("record does not match the index");
    }
    // The checksum covers the envelope, which was valid when it was stored. The caller parses it.
    let stored_seq = record
        .body
        .get(ENVELOPE_SEQ_OFFSET..)
        .and_then(<[u8]>::first_chunk);
    if stored_seq != Some(&seq.0.to_le_bytes()) {
        return Err("hook does not match the index");
    }
    let start = from + RECORD_HEADER_BYTES + record.extra.len();
    Ok(start..end)
}

/// The envelope in the bytes at a hook's [`Location`], or `None` if they are damaged.
pub fn envelope_of_record(record: &[u8], seq: Seq) -> Option<&[u8]> {
    record.get(envelope_range(record, 0, record.len().try_into().ok()?, seq).ok()?)
}

fn damage(what: &'static str, file: Option<String>, at: Location, seq: Seq) -> Damage {
    Damage {
        kind: DamageKind::Data,
        what,
        file,
        segment: Some(at.segment),
        offset: at.offset,
        lsns: Some((at.lsn, at.lsn)),
        seqs: Some((seq, seq.next())),
    }
}
