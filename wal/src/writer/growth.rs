//! How much the WAL has grown since the last checkpoint, which decides when the next one is due. Does no I/O.
//!
//! Each shard's writer has its own, and uses it only on the shard's core.

#[derive(Clone, Copy, Default)]
pub(crate) struct Growth {
    bytes: u64,
    segments: u32,
}

impl Growth {
    pub(crate) fn bytes(self) -> u64 {
        self.bytes
    }

    pub(crate) fn segments(self) -> u32 {
        self.segments
    }

    pub(crate) fn appended(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    pub(crate) fn started_segment(&mut self) {
        self.segments += 1;
    }

    /// A checkpoint has succeeded that began when the growth was `covered`. What was appended while it was being
    /// written counts towards the next one.
    pub(crate) fn checkpointed(&mut self, covered: Growth) {
        self.bytes -= covered.bytes;
        self.segments -= covered.segments;
    }
}
