//! The append-only file that holds one partition of the memory log.
//!
//! ```text
//! file   magic "ankusaml" | first position u64 | frame…
//! frame  length u32 | crc32 u32 | position u64 | written at, ms u64 | headers u16 |
//!        { name length u16 | name | value length u32 | value }… | record value
//! ```
//!
//! Integers are little-endian. `length` and the checksum both cover the rest of the frame after the
//! checksum. Positions are consecutive, starting with the one in the file header.
//!
//! Opening a file truncates a torn tail. Damage that is followed by an intact frame is an error.
//! Blocking; runs on the log's thread.

mod read;

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ankusa_wal::disk::flush;

pub(super) use read::Reader;

const MAGIC: &[u8; 8] = b"ankusaml";
const FILE_HEAD: u64 = 16;
const FRAME_HEAD: usize = 8;
const FRAME_FIXED: usize = 18;
/// A longer frame counts as damage.
const FRAME_MAX: usize = 1 << 30;

pub(super) struct PartitionFile {
    path: PathBuf,
    file: File,
    first: u64,
    /// The file offset of each record, followed by the end offset.
    starts: Vec<u64>,
    buffer: Vec<u8>,
    buffered: Vec<u64>,
}

fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Makes a rename or a new file durable.
pub(super) fn sync_dir(path: &Path) -> io::Result<()> {
    flush::sync_all(&File::open(path)?)
}

impl PartitionFile {
    /// Opens or creates the file, and truncates a torn tail.
    pub(super) fn open(path: PathBuf) -> io::Result<PartitionFile> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)?;
        let len = file.metadata()?.len();
        let mut log = PartitionFile {
            path,
            file,
            first: 0,
            starts: vec![FILE_HEAD],
            buffer: Vec::new(),
            buffered: Vec::new(),
        };
        if len < FILE_HEAD {
            log.write_head()?;
            return Ok(log);
        }
        let mut head = [0u8; FILE_HEAD as usize];
        log.file.read_exact_at(&mut head, 0)?;
        let (magic, first) = head.split_at(8);
        if magic != MAGIC {
            return Err(damaged(format!("{} is not a log", log.path.display())));
        }
        log.first = u64::from_le_bytes(first.try_into().unwrap_or_default());
        log.scan(len)?;
        Ok(log)
    }

    fn write_head(&mut self) -> io::Result<()> {
        let mut head = MAGIC.to_vec();
        head.extend_from_slice(&self.first.to_le_bytes());
        self.file.set_len(0)?;
        self.file.write_all_at(&head, 0)?;
        flush::sync_all(&self.file)?;
        match self.path.parent() {
            Some(parent) => sync_dir(parent),
            None => Ok(()),
        }
    }

    fn scan(&mut self, len: u64) -> io::Result<()> {
        let mut reader = Reader::new(&self.file, FILE_HEAD, len)?;
        while reader.at() < len {
            let at = reader.at();
            match reader.frame()?.map(|body| position_of(&body)) {
                Some(position) if position == self.head() => self.starts.push(reader.at()),
                _ => {
                    self.refuse_damage(at, len)?;
                    tracing::warn!(
                        file = %self.path.display(), at, bytes = len - at,
                        "truncating an incomplete record at the end of the memory log"
                    );
                    self.file.set_len(at)?;
                    return flush::sync_all(&self.file);
                }
            }
        }
        Ok(())
    }

    /// Fails if an intact frame follows the bad one at `bad`. That is damage and not a torn write.
    fn refuse_damage(&self, bad: u64, len: u64) -> io::Result<()> {
        let mut rest = vec![0u8; (len - bad) as usize];
        self.file.read_exact_at(&mut rest, bad)?;
        for at in 1..rest.len().saturating_sub(FRAME_HEAD + FRAME_FIXED) {
            if let Some(position) = whole_frame(&rest[at..])
                && position > self.head()
            {
                return Err(damaged(format!(
                    "{}: record {} at byte {bad} cannot be read, record {position} after it can",
                    self.path.display(),
                    self.head(),
                )));
            }
        }
        Ok(())
    }

    /// The first position that the file holds.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// The position of the next record.
    pub(super) fn head(&self) -> u64 {
        self.first + (self.starts.len() - 1 + self.buffered.len()) as u64
    }

    /// The size of the file, without buffered records.
    pub(super) fn bytes(&self) -> u64 {
        self.starts.last().copied().unwrap_or(FILE_HEAD)
    }

    /// Buffers a record and returns its position. [`PartitionFile::flush`] writes it.
    pub(super) fn append<'a>(
        &mut self,
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
        value: &[u8],
        now_ms: u64,
    ) -> u64 {
        let position = self.head();
        let start = self.buffer.len();
        let out = &mut self.buffer;
        out.extend_from_slice(&[0; FRAME_HEAD]);
        out.extend_from_slice(&position.to_le_bytes());
        out.extend_from_slice(&now_ms.to_le_bytes());
        let count_at = out.len();
        out.extend_from_slice(&[0; 2]);
        let mut count = 0u16;
        for (name, value) in headers {
            count += 1;
            out.extend_from_slice(&(name.len() as u16).to_le_bytes());
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(&(value.len() as u32).to_le_bytes());
            out.extend_from_slice(value);
        }
        out[count_at..count_at + 2].copy_from_slice(&count.to_le_bytes());
        out.extend_from_slice(value);
        let body = start + FRAME_HEAD;
        let length = (out.len() - body) as u32;
        let crc = crc32fast::hash(&out[body..]);
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
        out[start + 4..body].copy_from_slice(&crc.to_le_bytes());
        self.buffered.push(out.len() as u64);
        position
    }

    /// Writes the buffered records, and syncs them if `sync` is set.
    pub(super) fn flush(&mut self, sync: bool) -> io::Result<()> {
        if self.buffered.is_empty() {
            return Ok(());
        }
        let base = self.bytes();
        let done = self.file.write_all_at(&self.buffer, base).and_then(|()| {
            if sync {
                flush::sync_data(&self.file)
            } else {
                Ok(())
            }
        });
        if done.is_ok() {
            self.starts
                .extend(self.buffered.iter().map(|end| base + end));
        } else {
            // It is unknown how much reached the file, so discard all of it.
            self.file.set_len(base)?;
        }
        self.buffer.clear();
        self.buffered.clear();
        done
    }

    /// Drops the records below `first`.
    pub(super) fn drop_below(&mut self, first: u64) -> io::Result<()> {
        let first = first.clamp(self.first, self.head());
        let dropped = (first - self.first) as usize;
        if dropped == 0 {
            return Ok(());
        }
        let from = self.starts[dropped];
        let path = self.path.with_extension("new");
        let mut kept = vec![0u8; (self.bytes() - from) as usize];
        self.file.read_exact_at(&mut kept, from)?;
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)?;
        file.write_all(MAGIC)?;
        file.write_all(&first.to_le_bytes())?;
        file.write_all(&kept)?;
        // IMPORTANT: the new file must be durable before it replaces the old one.
        flush::sync_all(&file)?;
        std::fs::rename(&path, &self.path)?;
        if let Some(parent) = self.path.parent() {
            sync_dir(parent)?;
        }
        self.file = file;
        self.first = first;
        let starts = self.starts.split_off(dropped);
        self.starts = starts.iter().map(|at| at - from + FILE_HEAD).collect();
        Ok(())
    }

    /// Drops the records at and above `head`, as a power loss of all replicas could.
    pub(super) fn lose_from(&mut self, head: u64) -> io::Result<()> {
        let head = head.clamp(self.first, self.head());
        self.starts.truncate((head - self.first) as usize + 1);
        self.file.set_len(self.bytes())?;
        flush::sync_all(&self.file)
    }

    /// Empties the file and restarts at position 0.
    pub(super) fn recreate(&mut self) -> io::Result<()> {
        self.first = 0;
        self.starts = vec![FILE_HEAD];
        self.write_head()
    }

    /// A reader over the current records, starting at `position`.
    pub(super) fn reader(&self, position: u64) -> io::Result<Reader> {
        let at = self.starts[(position.clamp(self.first, self.head()) - self.first) as usize];
        Reader::new(&self.file, at, self.bytes())
    }
}

fn frame_head(head: &[u8]) -> (usize, u32) {
    let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap_or_default());
    (word(0) as usize, word(4))
}

fn position_of(body: &[u8]) -> u64 {
    u64::from_le_bytes(body[..8].try_into().unwrap_or_default())
}

fn whole_frame(bytes: &[u8]) -> Option<u64> {
    let (length, crc) = frame_head(bytes.get(..FRAME_HEAD)?);
    if !(FRAME_FIXED..=FRAME_MAX).contains(&length) {
        return None;
    }
    let body = bytes.get(FRAME_HEAD..FRAME_HEAD + length)?;
    (crc32fast::hash(body) == crc).then(|| position_of(body))
}

#[cfg(test)]
mod tests;
