//! Reuses receive buffers. Each core's server has its own pool, and only that core uses it.
//!
//! The pool keeps an empty handle to each buffer that it gives out, and can reuse the buffer when that handle
//! is the last one. A buffer is given out empty, so the bytes of an earlier request cannot be read from it.

use std::collections::VecDeque;

use bytes::BytesMut;

/// Limits on the buffers that the pool refers to, in use or not.
const BUFFERS_MAX: usize = 256;
const TOTAL_BYTES_MAX: usize = 8 << 20;
/// A larger buffer is not reused.
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// The pool releases a buffer this long after it last gave it out.
const UNUSED_MS: u64 = 5_000;

struct Pooled {
    handle: BytesMut,
    size: usize,
    taken_ms: u64,
}

#[derive(Default)]
pub(super) struct Buffers {
    /// Least recently taken first.
    pooled: VecDeque<Pooled>,
    total_bytes: usize,
    now_ms: u64,
}

impl Buffers {
    /// Makes the capacity of `buffer` at least `capacity`, and keeps its content.
    pub(super) fn grow(&mut self, buffer: &mut BytesMut, capacity: usize) {
        if capacity > BUFFER_BYTES_MAX {
            buffer.reserve(capacity.saturating_sub(buffer.len()));
        } else if capacity > buffer.capacity() {
            let mut larger = self.take(capacity);
            larger.extend_from_slice(buffer);
            *buffer = larger;
        }
    }

    /// An empty buffer with exactly this capacity, which must not be zero.
    pub(super) fn take(&mut self, capacity: usize) -> BytesMut {
        // Four sizes per power of two waste at most a fifth of a buffer.
        let size = capacity.next_multiple_of(capacity.next_power_of_two().div_ceil(8));
        // The most recent buffer is the likeliest to be in the CPU cache.
        let free = (self.pooled.iter_mut())
            .rposition(|pooled| pooled.size == size && pooled.handle.try_reclaim(size));
        let mut buffer = match free.and_then(|at| self.pooled.remove(at)) {
            Some(pooled) => pooled.handle,
            None => {
                self.total_bytes += size;
                BytesMut::with_capacity(size)
            }
        };
        self.pooled.push_back(Pooled {
            handle: buffer.split_off(capacity),
            size,
            taken_ms: self.now_ms,
        });
        self.trim(self.now_ms);
        buffer
    }

    /// Releases the buffers that exceed a limit or have not been taken lately.
    pub(super) fn trim(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        while let Some(oldest) = self.pooled.front()
            && (self.pooled.len() > BUFFERS_MAX
                || self.total_bytes > TOTAL_BYTES_MAX
                || oldest.taken_ms + UNUSED_MS <= now_ms)
        {
            self.total_bytes -= oldest.size;
            self.pooled.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_empty_and_only_after_its_last_slice_is_dropped() {
        let mut buffers = Buffers::default();
        let mut first = buffers.take(12_000);
        first.extend_from_slice(b"secret");
        let (address, slice) = (first.as_ptr(), first.freeze().slice(1..));
        let mut second = buffers.take(12_000);
        second.resize(12_000, b'x');
        assert_eq!(slice, "ecret");
        drop(slice);
        let third = buffers.take(11_000);
        assert_eq!(
            (third.as_ptr(), third.len(), third.capacity()),
            (address, 0, 11_000)
        );
        assert_eq!(buffers.pooled.len(), 2);
    }

    #[test]
    fn the_pool_is_limited_and_becomes_empty_when_idle() {
        for (size, kept) in [
            (100, BUFFERS_MAX),
            (64 << 10, 128),
            (BUFFER_BYTES_MAX + 1, 0),
        ] {
            let mut buffers = Buffers::default();
            let mut bodies = vec![BytesMut::from("body"); 300];
            bodies.iter_mut().for_each(|body| buffers.grow(body, size));
            assert_eq!(buffers.pooled.len(), kept);
            buffers.trim(UNUSED_MS);
            assert_eq!((buffers.pooled.len(), buffers.total_bytes), (0, 0));
            assert!(
                bodies
                    .iter()
                    .all(|body| body[..] == *b"body" && body.capacity() >= size)
            );
        }
    }
}
