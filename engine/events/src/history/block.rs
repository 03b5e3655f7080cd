//! A block: one zstd frame of lines about the hooks of one hour, with its index entries.
//!
//! The history's *open file* is a sequence of blocks, which later become the frames of sealed objects. Each block can
//! be decoded alone, so damage loses only that block. Its *terms* are what the search index needs of its lines. This
//! file does no I/O.

use std::io;
use std::sync::OnceLock;

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_wal::HookId;
use zstd::bulk::Compressor;

use super::trace::{Trace, id_of};
use crate::archive::layout::{HOUR_MS, Period};
use crate::archive::object::{compressor, fingerprint};
use crate::index::{Contents, Extractor};

/// The last bytes of an object of the history: the format and its version.
pub(crate) const FORMAT: u32 = u32::from_le_bytes(*b"ANH1");
/// A block ends with the line that reaches this size.
pub(super) const TEXT_BYTES: usize = 128 << 10;
/// No block has more text.
const TEXT_BYTES_MAX: usize = 4 << 20;
const FRAME_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];

pub(super) struct Block {
    pub(super) hour: u64,
    pub(super) frame: Vec<u8>,
    pub(super) text_size: usize,
    terms: OnceLock<Option<Contents>>,
    /// For each line, the millisecond of its id within the hour, and the fingerprint of its key.
    pub(super) hooks: Vec<[u32; 2]>,
}

/// The index entry of a line.
pub(super) fn index_entry(id: HookId, key: &[u8]) -> [u32; 2] {
    let key = if key.is_empty() {
        0
    } else {
        fingerprint(&[key])
    };
    [(received_ms(&id.0) % HOUR_MS) as u32, key]
}

/// The times of the hooks in these index entries.
pub(super) fn times(hour: u64, hooks: &[[u32; 2]]) -> impl Iterator<Item = u64> {
    hooks
        .iter()
        .map(move |hook| hour * HOUR_MS + u64::from(hook[0]))
}

impl Block {
    /// The block's search terms. For a block that was recovered after a crash, they are extracted from its text. `None`
    /// if it has an invalid line.
    pub(super) fn terms(&self) -> Option<&Contents> {
        let extract = || {
            let mut terms = Extractor::default();
            terms.add_history(&self.text().ok()?)?;
            Some(terms.take())
        };
        self.terms.get_or_init(extract).as_ref()
    }

    pub(super) fn text(&self) -> io::Result<Vec<u8>> {
        zstd::bulk::decompress(&self.frame, self.text_size)
    }

    pub(super) fn period(&self) -> Period {
        let times = || times(self.hour, &self.hooks);
        times().min().unwrap_or(0)..=times().max().unwrap_or(0)
    }

    /// Rebuilds the block that starts at the beginning of `bytes`.
    fn decode(bytes: &[u8]) -> Option<Block> {
        let frame = bytes.get(..zstd::zstd_safe::find_frame_compressed_size(bytes).ok()?)?;
        let size = zstd::zstd_safe::get_frame_content_size(frame).ok()??;
        let text = zstd::bulk::decompress(frame, (size as usize).min(TEXT_BYTES_MAX)).ok()?;
        let lines = || text.split_inclusive(|byte| *byte == b'\n');
        let entry = |line| {
            let trace = Trace::parse(line)?;
            Some(index_entry(
                trace.id,
                trace.key.unwrap_or_default().as_bytes(),
            ))
        };
        Some(Block {
            terms: OnceLock::new(),
            hour: received_ms(&id_of(lines().next()?)?.0) / HOUR_MS,
            frame: frame.to_vec(),
            text_size: text.len(),
            hooks: lines().map(entry).collect::<Option<_>>()?,
        })
    }
}

/// The intact blocks of an open file, and the number of bytes that belong to none.
pub(super) fn recover(mut bytes: &[u8]) -> (Vec<Block>, usize) {
    let (mut blocks, mut skipped) = (Vec::new(), 0);
    while !bytes.is_empty() {
        match bytes
            .starts_with(&FRAME_MAGIC)
            .then(|| Block::decode(bytes))
            .flatten()
        {
            Some(block) => {
                bytes = &bytes[block.frame.len()..];
                blocks.push(block);
            }
            None => (bytes, skipped) = (&bytes[1..], skipped + 1),
        }
    }
    (blocks, skipped)
}

/// A block under construction.
pub(super) struct BlockBuilder {
    compressor: Compressor<'static>,
    /// The compressor's output, which needs room for text that does not compress.
    frame: Vec<u8>,
    pub(super) text: Vec<u8>,
    pub(super) terms: Extractor,
    pub(super) hooks: Vec<[u32; 2]>,
}

impl BlockBuilder {
    pub(super) fn new() -> io::Result<BlockBuilder> {
        Ok(BlockBuilder {
            compressor: compressor()?,
            frame: Vec::new(),
            text: Vec::new(),
            terms: Extractor::default(),
            hooks: Vec::new(),
        })
    }

    /// Returns the block, unless it is empty, and starts the next.
    pub(super) fn finish(&mut self, hour: u64) -> io::Result<Option<Block>> {
        if self.hooks.is_empty() {
            return Ok(None);
        }
        self.frame.clear();
        self.frame
            .reserve(zstd::zstd_safe::compress_bound(self.text.len()));
        let compressed = self
            .compressor
            .compress_to_buffer(&self.text, &mut self.frame);
        let (text_size, hooks) = (self.text.len(), self.hooks.clone());
        self.text.clear();
        self.hooks.clear();
        let terms = self.terms.take();
        compressed?;
        Ok(Some(Block {
            terms: OnceLock::from(Some(terms)),
            hour,
            frame: self.frame.clone(),
            text_size,
            hooks,
        }))
    }
}
