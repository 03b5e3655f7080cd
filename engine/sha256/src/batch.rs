//! The messages that are hashed together.
//!
//! A batch copies its messages. Their owners can therefore go away at any time, and a kernel reads each
//! message as one run of padded blocks that is in the CPU cache.

use std::cmp::Reverse;

use aws_lc_rs::digest::{SHA256, digest};

use crate::scheduler::Job;
use crate::{BLOCK_BYTES, Block, Digest, Method};

/// The padding has at least a marker byte and the length.
const PADDING_BYTES_MIN: usize = 9;
const INNER_PAD: u8 = 0x36;
const OUTER_PAD: u8 = 0x5c;

/// A message to hash.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// The key of an HMAC. Without it, the result is a plain SHA-256.
    pub secret: Option<&'a [u8]>,
    /// The message is the concatenation of these.
    pub parts: &'a [&'a [u8]],
}

impl Input<'_> {
    /// The bytes that it takes in a batch.
    #[inline]
    pub fn padded_bytes(&self) -> usize {
        let key_bytes = self.secret.map_or(0, |_| BLOCK_BYTES);
        padded(key_bytes + self.parts.iter().map(|part| part.len()).sum::<usize>())
    }
}

#[inline]
fn padded(bytes: usize) -> usize {
    (bytes + PADDING_BYTES_MIN).next_multiple_of(BLOCK_BYTES)
}

/// Collects messages. Its buffers are reused.
#[derive(Default)]
pub struct Batch {
    /// Each message, after the inner key block if it has a secret.
    inner: Messages,
    /// For each message with a secret: the outer key block, and room for the inner hash.
    outer: Messages,
}

impl Batch {
    /// Adds a message, and returns the index of its result.
    pub fn push(&mut self, input: Input<'_>) -> usize {
        let index = self.inner.spans.len();
        match input.secret.map(key_block) {
            None => self.inner.push(index, &[], input.parts),
            Some(key) => {
                let inner_key = key.map(|byte| byte ^ INNER_PAD);
                let outer_key = key.map(|byte| byte ^ OUTER_PAD);
                self.inner.push(index, &inner_key, input.parts);
                self.outer.push(index, &outer_key, &[&Digest::default()]);
            }
        }
        index
    }

    /// The number of messages.
    pub fn count(&self) -> usize {
        self.inner.spans.len()
    }

    /// The sum of [`Input::padded_bytes`] of its messages.
    pub fn padded_bytes(&self) -> usize {
        self.inner.bytes.len()
    }

    /// Hashes all messages and removes them.
    pub fn finish(&mut self, method: &Method) -> Vec<Digest> {
        let mut digests = vec![Digest::default(); self.count()];
        self.inner.finish(method, &mut digests);
        for span in &self.outer.spans {
            let inner_hash = span.start + BLOCK_BYTES..span.start + span.bytes;
            self.outer.bytes[inner_hash].copy_from_slice(&digests[span.index]);
        }
        self.outer.finish(method, &mut digests);
        digests
    }
}

/// The key as RFC 2104 prepares it.
fn key_block(secret: &[u8]) -> Block {
    let mut block = [0; BLOCK_BYTES];
    match secret.len() <= BLOCK_BYTES {
        true => block[..secret.len()].copy_from_slice(secret),
        false => block[..size_of::<Digest>()].copy_from_slice(digest(&SHA256, secret).as_ref()),
    }
    block
}

/// Padded messages, one after the other.
#[derive(Default)]
struct Messages {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

struct Span {
    start: usize,
    /// Without the padding.
    bytes: usize,
    /// The place of the result.
    index: usize,
}

impl Messages {
    fn push(&mut self, index: usize, key: &[u8], parts: &[&[u8]]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        let bytes = self.bytes.len() - start;
        let bits = (bytes as u64 * 8).to_be_bytes();
        self.bytes.push(0x80);
        self.bytes.resize(start + padded(bytes) - bits.len(), 0);
        self.bytes.extend_from_slice(&bits);
        self.spans.push(Span {
            start,
            bytes,
            index,
        });
    }

    fn finish(&mut self, method: &Method, digests: &mut [Digest]) {
        self.spans.sort_unstable_by_key(|span| Reverse(span.bytes));
        let blocks = |span: &Span| padded(span.bytes) / BLOCK_BYTES;
        let serial_count = method.serial_count(self.spans.iter().map(blocks));
        let (serial, in_lanes) = self.spans.split_at(serial_count);
        for span in serial {
            let message = &self.bytes[span.start..][..span.bytes];
            digests[span.index].copy_from_slice(digest(&SHA256, message).as_ref());
        }
        let mut jobs = in_lanes.iter().map(|span| Job {
            blocks: &self.bytes[span.start..].as_chunks().0[..blocks(span)],
            index: span.index,
        });
        method.kernel.run(&mut jobs, digests);
        self.bytes.clear();
        self.spans.clear();
    }
}
