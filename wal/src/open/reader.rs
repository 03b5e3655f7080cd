//! Reads a file sequentially in chunks of 1 MiB, with bounded memory.

use std::io;

use super::read_ahead::ReadAhead;
use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX};
use crate::format::FormatError;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::format::record::check_payload;

/// Reading ahead begins after this many bytes.
const AHEAD_AFTER_BYTES: u64 = 4 << 20;

/// A buffered reader that keeps a sliding window over one file.
pub(crate) struct SlotReader<D: Disk> {
    disk: D,
    file: D::File,
    len: u64,
    window: Vec<u8>,
    start: u64,
    /// Minimum size of a read.
    piece: usize,
    ahead: Option<ReadAhead<D>>,
    pub(crate) bytes_read: u64,
}

/// The result of looking for a frame at an offset.
pub(crate) enum FrameAt {
    /// An intact frame.
    Frame(FrameHeader),
    /// No intact frame. Holds the reason, and the frame header if that is intact.
    Bad(FormatError, Option<FrameHeader>),
}

impl<D: Disk> SlotReader<D> {
    pub(crate) fn new(disk: &D, file: &D::File, len: u64) -> SlotReader<D> {
        SlotReader {
            disk: disk.clone(),
            file: file.clone(),
            len: len / BLOCK_BYTES as u64 * BLOCK_BYTES as u64,
            window: Vec::new(),
            start: 0,
            piece: IO_BYTES_MAX,
            ahead: None,
            bytes_read: 0,
        }
    }

    /// A reader for a file of sealed blocks that is not being written. An unreadable sector fails only a
    /// request that includes it.
    pub(crate) fn of_blocks(disk: &D, file: &D::File) -> SlotReader<D> {
        let mut reader = SlotReader::new(disk, file, u64::MAX).reading_ahead();
        reader.piece = BLOCK_BYTES;
        reader
    }

    /// Enables read-ahead, which starts after the first few MiB and overlaps reads with the caller's work.
    /// The file must not be written meanwhile.
    pub(crate) fn reading_ahead(mut self) -> SlotReader<D> {
        self.ahead = Some(ReadAhead::new(&self.disk, &self.file, self.len));
        self
    }

    /// Reads at least `bytes` at `at`, unless the file ends first.
    async fn read(&mut self, at: u64, bytes: usize) -> io::Result<(D::Buf, usize)> {
        if self.bytes_read >= AHEAD_AFTER_BYTES
            && let Some(ahead) = &mut self.ahead
        {
            match ahead.read(at).await {
                Ok(read) => return Ok(read),
                // The fault may lie beyond the requested bytes.
                Err(_) => self.ahead = None,
            }
        }
        self.disk.read_at(&self.file, at, bytes).await
    }

    /// The length of the file in bytes, rounded down to whole blocks.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns `bytes` bytes at the block-aligned offset `pos`, or fewer at the end of the file.
    pub(crate) async fn get(&mut self, pos: u64, bytes: usize) -> io::Result<&[u8]> {
        let end = (pos + bytes as u64).min(self.len);
        let have = self.start + self.window.len() as u64;
        if pos < self.start || pos > have {
            self.window.clear();
            self.start = pos;
        } else if end > have && pos - self.start >= IO_BYTES_MAX as u64 / 2 {
            // Discard consumed data just before a read, when the fewest bytes have to be moved.
            self.window.drain(..(pos - self.start) as usize);
            self.start = pos;
        }
        while self.start + (self.window.len() as u64) < end {
            let at = self.start + self.window.len() as u64;
            if !at.is_multiple_of(BLOCK_BYTES as u64) {
                // The file ends within a block.
                break;
            }
            let missing = ((end - at) as usize).next_multiple_of(BLOCK_BYTES);
            let piece =
                (missing.clamp(self.piece, IO_BYTES_MAX) as u64).min(self.len - at) as usize;
            let (buf, got) = self.read(at, piece).await?;
            self.window.extend_from_slice(&buf.as_ref()[..got]);
            self.bytes_read += got as u64;
            if got == 0 {
                break;
            }
        }
        let from = ((pos - self.start) as usize).min(self.window.len());
        let to = ((end.max(pos) - self.start) as usize).min(self.window.len());
        Ok(&self.window[from..to])
    }

    /// Looks for a frame at `pos`, and verifies its header, store tag, length and all checksums.
    pub(crate) async fn frame_at(&mut self, pos: u64, tag: u32) -> io::Result<FrameAt> {
        let head = self.get(pos, BLOCK_BYTES).await?;
        let header = match FrameHeader::decode(head) {
            Ok(header) => header,
            Err(error) => return Ok(FrameAt::Bad(error, None)),
        };
        if header.store_tag != tag {
            let what = "frame of another store";
            return Ok(FrameAt::Bad(crate::format::bad(what), None));
        }
        let end = pos + header.frame_bytes();
        if end > self.len {
            let what = "frame beyond the end of its slot";
            return Ok(FrameAt::Bad(crate::format::bad(what), Some(header)));
        }
        let frame = self.get(pos, header.frame_bytes() as usize).await?;
        let payload = frame.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        Ok(match check_payload(&header, payload) {
            Ok(()) => FrameAt::Frame(header),
            Err(error) => FrameAt::Bad(error, Some(header)),
        })
    }

    /// The payload of a frame that [`SlotReader::frame_at`] has just found.
    pub(crate) async fn payload(&mut self, pos: u64, header: &FrameHeader) -> io::Result<&[u8]> {
        let bytes = header.payload_bytes as usize;
        let frame = self.get(pos, header.frame_bytes() as usize).await?;
        let payload = frame.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + bytes);
        payload.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))
    }
}
