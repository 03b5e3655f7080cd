//! Encodes and decodes an object: zstd frames of JSON lines, then an index in a skippable frame.
//!
//! The index has a 32-bit fingerprint of each id and dedupe key, so a lookup downloads the index
//! and usually one frame. Never runs on a reactor core.

use std::io;

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::BackupStore;
use zstd::bulk::Compressor;
use zstd::zstd_safe::CParameter;

use super::ArchiveError;
use super::layout::{Entry, Period};
use super::line::Line;

const LEVEL: i32 = 1;
/// A frame ends with the line that reaches this size.
const FRAME_BYTES: usize = 512 << 10;
/// The limit on a frame or index that is read. The largest body is 64 MiB, and its encoding as JSON at most doubles it.
const READ_BYTES_MAX: u32 = 160 << 20;
pub(super) const SKIPPABLE_MAGIC: u32 = 0x184D_2A5A;
/// The last bytes of an object: the format and its version.
const FORMAT: u32 = u32::from_le_bytes(*b"ANK1");
const FOOTER_BYTES: usize = 12;
/// The size of the first read, which covers the index of a small object.
const TAIL_BYTES: u64 = 32 << 10;

/// The CRC-32 of the concatenated parts.
pub(crate) fn fingerprint(parts: &[&[u8]]) -> u32 {
    let mut crc = flate2::Crc::new();
    parts.iter().for_each(|part| crc.update(part));
    crc.sum()
}

pub(super) fn key_fingerprint(source: &[u8], key: &[u8]) -> u32 {
    fingerprint(&[source, b"\0", key])
}

fn put_words(out: &mut Vec<u8>, words: &[u32]) {
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

fn words(bytes: &[u8]) -> Vec<u32> {
    bytes
        .as_chunks()
        .0
        .iter()
        .map(|word| u32::from_le_bytes(*word))
        .collect()
}

pub(crate) fn compressor() -> io::Result<Compressor<'static>> {
    let mut compressor = Compressor::new(LEVEL)?;
    compressor.set_parameter(CParameter::ChecksumFlag(true))?;
    Ok(compressor)
}

/// The compressed frames of an object, and their index.
#[derive(Default)]
pub(crate) struct Container {
    frames: Vec<u8>,
    index: Vec<u8>,
}

impl Container {
    /// Creates a container with room for an object of this size.
    pub(crate) fn with_capacity(bytes: usize) -> Container {
        Container {
            frames: Vec::with_capacity(bytes),
            index: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, frame: &[u8], text_size: usize, hooks: &[[u32; 2]]) {
        let sizes = [frame.len(), text_size, hooks.len()];
        put_words(&mut self.index, &sizes.map(|size| size as u32));
        put_words(&mut self.index, hooks.as_flattened());
        self.frames.extend_from_slice(frame);
    }

    /// Appends the index, and returns the finished object. `format` names the kind of its lines and their version.
    pub(crate) fn finish(self, format: u32) -> Vec<u8> {
        let (mut bytes, size) = (self.frames, self.index.len() as u32);
        put_words(&mut bytes, &[SKIPPABLE_MAGIC, size + FOOTER_BYTES as u32]);
        bytes.extend(&self.index);
        put_words(&mut bytes, &[size, fingerprint(&[&self.index]), format]);
        bytes
    }
}

/// An object of hooks under construction. After an error it must be dropped.
pub(super) struct Builder {
    compressor: Compressor<'static>,
    container: Container,
    /// The number of the open frame.
    pub(super) frame: usize,
    /// The text and fingerprints of the open frame.
    text: Vec<u8>,
    fingerprints: Vec<[u32; 2]>,
    first_ms: u64,
    last_ms: u64,
}

impl Builder {
    pub(super) fn new() -> io::Result<Builder> {
        Ok(Builder {
            compressor: compressor()?,
            container: Container::default(),
            frame: 0,
            text: Vec::new(),
            fingerprints: Vec::new(),
            first_ms: u64::MAX,
            last_ms: 0,
        })
    }

    /// Adds a hook and returns its uncompressed size.
    pub(super) fn push(&mut self, line: &Line<'_>) -> io::Result<usize> {
        let start = self.text.len();
        line.write(&mut self.text)?;
        self.text.push(b'\n');
        let size = self.text.len() - start;
        let key = line
            .dedupe_key
            .as_ref()
            .map_or(0, |key| key_fingerprint(&line.source.0, &key.0));
        self.fingerprints.push([fingerprint(&[&line.id.0]), key]);
        let at_ms = received_ms(&line.id.0);
        (self.first_ms, self.last_ms) = (self.first_ms.min(at_ms), self.last_ms.max(at_ms));
        if self.text.len() >= FRAME_BYTES {
            self.end_frame()?;
        }
        Ok(size)
    }

    fn end_frame(&mut self) -> io::Result<()> {
        let frame = self.compressor.compress(&self.text)?;
        self.container
            .add(&frame, self.text.len(), &self.fingerprints);
        self.frame += 1;
        self.text.clear();
        self.fingerprints.clear();
        Ok(())
    }

    /// Returns the object and the period of its hooks.
    pub(super) fn finish(mut self) -> io::Result<(Vec<u8>, Period)> {
        if !self.text.is_empty() {
            self.end_frame()?;
        }
        Ok((self.container.finish(FORMAT), self.first_ms..=self.last_ms))
    }
}

/// The index entry of a frame.
pub struct Frame {
    offset: u64,
    size: u32,
    text_size: u32,
    /// The fingerprints of the id and the dedupe key of each line.
    pub hooks: Vec<[u32; 2]>,
}

impl Frame {
    /// Its place in the object.
    pub fn bytes(&self) -> std::ops::Range<u64> {
        self.offset..self.offset + u64::from(self.size)
    }
}

impl Entry {
    pub fn damaged(&self, cause: impl ToString) -> ArchiveError {
        ArchiveError::Damaged {
            path: self.path.clone(),
            cause: cause.to_string(),
        }
    }

    pub fn read(
        &self,
        store: &dyn BackupStore,
        offset: u64,
        size: u32,
    ) -> Result<Vec<u8>, ArchiveError> {
        if size > READ_BYTES_MAX || offset + u64::from(size) > self.size {
            return Err(self.damaged("invalid size in the index"));
        }
        if let Some(objects) = &self.whole
            && let Some(bytes) = objects.get(store, self)?
        {
            return Ok(bytes[offset as usize..][..size as usize].to_vec());
        }
        self.request(store, offset, size)
    }

    pub(super) fn request(
        &self,
        store: &dyn BackupStore,
        offset: u64,
        size: u32,
    ) -> Result<Vec<u8>, ArchiveError> {
        let mut bytes = vec![0; size as usize];
        if store
            .folder("")
            .open(&self.path)?
            .read_at(offset, &mut bytes)?
            < bytes.len()
        {
            return Err(self.damaged("it is truncated"));
        }
        Ok(bytes)
    }

    /// Reads and verifies the index of an object of hooks.
    pub fn frames(&self, store: &dyn BackupStore) -> Result<Vec<Frame>, ArchiveError> {
        self.index(store, FORMAT)
    }

    /// Reads and verifies the index of an object that must have this format.
    pub fn index(&self, store: &dyn BackupStore, format: u32) -> Result<Vec<Frame>, ArchiveError> {
        let start = self.size.saturating_sub(TAIL_BYTES);
        let mut tail = self.read(store, start, (self.size - start) as u32)?;
        let footer = tail.split_off(tail.len().saturating_sub(FOOTER_BYTES));
        let (size, checksum) = match words(&footer)[..] {
            [size, checksum, own] if own == format => (size, checksum),
            _ => return Err(self.damaged("it is truncated, or a newer version wrote it")),
        };
        let offset = self
            .size
            .saturating_sub(u64::from(size) + FOOTER_BYTES as u64);
        let index = match tail.len().checked_sub(size as usize) {
            Some(start) => tail.split_off(start),
            None => self.read(store, offset, size)?,
        };
        if fingerprint(&[&index]) != checksum {
            return Err(self.damaged("the index checksum does not match"));
        }
        parse_index(&words(&index)).ok_or_else(|| self.damaged("invalid index"))
    }

    /// Reads one frame without verifying it.
    pub fn compressed(
        &self,
        store: &dyn BackupStore,
        frame: &Frame,
    ) -> Result<Vec<u8>, ArchiveError> {
        self.read(store, frame.offset, frame.size)
    }

    /// Reads, verifies and decompresses one frame.
    pub fn text(&self, store: &dyn BackupStore, frame: &Frame) -> Result<Vec<u8>, ArchiveError> {
        self.decompress(frame, &self.compressed(store, frame)?)
    }

    pub(crate) fn decompress(&self, frame: &Frame, bytes: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let text = zstd::bulk::decompress(bytes, frame.text_size.min(READ_BYTES_MAX) as usize);
        text.map_err(|error| self.damaged(error))
    }

    /// The hooks of one frame.
    pub fn lines(
        &self,
        store: &dyn BackupStore,
        frame: &Frame,
    ) -> Result<Vec<Line<'static>>, ArchiveError> {
        self.parse(frame, &self.compressed(store, frame)?)
    }

    /// The hooks in the compressed `bytes` of a frame.
    pub(super) fn parse(
        &self,
        frame: &Frame,
        bytes: &[u8],
    ) -> Result<Vec<Line<'static>>, ArchiveError> {
        let text = self.decompress(frame, bytes)?;
        let lines = serde_json::Deserializer::from_slice(&text).into_iter();
        // The parser's message may quote a hook's content, so it is not passed on.
        match lines.collect::<Result<Vec<Line<'static>>, _>>() {
            Ok(lines) if lines.len() == frame.hooks.len() => Ok(lines),
            _ => Err(self.damaged("a frame does not contain the indexed hooks")),
        }
    }
}

fn parse_index(mut words: &[u32]) -> Option<Vec<Frame>> {
    let (mut frames, mut offset) = (Vec::new(), 0);
    while let Some((&[size, text_size, count], rest)) = words.split_first_chunk() {
        let hooks;
        (hooks, words) = rest.split_at_checked(count as usize * 2)?;
        frames.push(Frame {
            offset,
            size,
            text_size,
            hooks: hooks.as_chunks().0.to_vec(),
        });
        offset += u64::from(size);
    }
    (words.is_empty() && !frames.is_empty()).then_some(frames)
}
