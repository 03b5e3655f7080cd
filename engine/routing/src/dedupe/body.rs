//! Reads a request body in chunks, decompressing gzip on the way.
//!
//! Memory use is constant, and both the work per chunk and the total expansion are limited. The
//! stored and delivered body stays compressed. Pure; runs on a shard core.

use std::io::{self, ErrorKind, Read};

use ankusa_syntax::SCAN_STEP_BYTES;
use flate2::read::MultiGzDecoder;

use super::MissingKey;

/// A gzip body is searched up to this multiple of its size, within the two limits below.
const EXPANSION_MAX: usize = 100;
const EXPANDED_BYTES_MIN: usize = 1 << 20;
const EXPANDED_BYTES_MAX: usize = 32 << 20;

/// Compressed bytes read per chunk. A gzip stream can consume any amount without producing output.
const INPUT_STEP_BYTES: usize = 2048;

/// The decoded chunks of one body.
pub enum Chunks<'b> {
    Plain(std::slice::Chunks<'b, u8>),
    Gzip(Box<Gzip<'b>>),
}

pub struct Gzip<'b> {
    decoder: MultiGzDecoder<Input<'b>>,
    buffer: Vec<u8>,
    /// Decompressed bytes that may still be read.
    left: usize,
}

/// Detects gzip by its magic number, with which neither JSON nor a form can start.
pub fn is_gzip(body: &[u8]) -> bool {
    body.starts_with(b"\x1f\x8b")
}

/// The most that the limit on the ratio allows a gzip body to expand to.
pub(crate) fn expansion_limit(body: &[u8]) -> usize {
    body.len()
        .saturating_mul(EXPANSION_MAX)
        .max(EXPANDED_BYTES_MIN)
}

impl<'b> Chunks<'b> {
    pub fn of(body: &'b [u8]) -> Self {
        Chunks::up_to(body, expansion_limit(body).min(EXPANDED_BYTES_MAX))
    }

    /// `bytes_max` limits only a decompressed body. The limit on the ratio does not apply.
    pub fn up_to(body: &'b [u8], bytes_max: usize) -> Self {
        if !is_gzip(body) {
            return Chunks::Plain(body.chunks(SCAN_STEP_BYTES));
        }
        Chunks::Gzip(Box::new(Gzip {
            decoder: MultiGzDecoder::new(Input(body.take(INPUT_STEP_BYTES as u64))),
            buffer: vec![0; SCAN_STEP_BYTES],
            left: bytes_max,
        }))
    }

    /// Returns the next chunk, which may be empty, or `None` at the end of the body.
    pub fn next_chunk(&mut self) -> Result<Option<&[u8]>, MissingKey> {
        match self {
            Chunks::Plain(chunks) => Ok(chunks.next()),
            Chunks::Gzip(gzip) => gzip.next_chunk(),
        }
    }
}

impl Gzip<'_> {
    fn next_chunk(&mut self) -> Result<Option<&[u8]>, MissingKey> {
        self.decoder.get_mut().0.set_limit(INPUT_STEP_BYTES as u64);
        let wanted = self.left.clamp(1, self.buffer.len());
        match self.decoder.read(&mut self.buffer[..wanted]) {
            Ok(0) => Ok(None),
            Ok(_) if self.left == 0 => Err(MissingKey::ExpansionLimit),
            Ok(len) => {
                self.left -= len;
                Ok(Some(&self.buffer[..len]))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(Some(&[])),
            Err(_) => Err(MissingKey::InvalidGzip),
        }
    }
}

/// Compressed input that suspends the decoder when the allowance of a step is used up.
struct Input<'b>(io::Take<&'b [u8]>);

impl Read for Input<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self.0.limit() {
            0 => Err(ErrorKind::WouldBlock.into()),
            _ => self.0.read(out),
        }
    }
}
