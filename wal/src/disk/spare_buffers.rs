//! Reuses write buffers on a core that uses epoll, where glommio's pool does not exist.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use glommio::io::DmaBuffer;

const BUFFERS_MAX: usize = 32;
/// A larger buffer returns to the heap, which costs little beside filling it.
const BUFFER_BYTES_MAX: usize = 128 << 10;

/// The buffers that were released last, oldest first.
#[derive(Default)]
pub(super) struct SpareBuffers(RefCell<VecDeque<Rc<DmaBuffer>>>);

impl SpareBuffers {
    /// A buffer of exactly this size, with its old content.
    pub(super) fn take(&self, bytes: usize) -> Option<Rc<DmaBuffer>> {
        let mut spare = self.0.borrow_mut();
        // A write whose future was dropped can still be using its buffer.
        let index = spare
            .iter()
            .rposition(|buffer| buffer.len() == bytes && Rc::strong_count(buffer) == 1)?;
        spare.remove(index)
    }

    pub(super) fn release(&self, buffer: &Rc<DmaBuffer>) {
        if buffer.len() > BUFFER_BYTES_MAX {
            return;
        }
        let mut spare = self.0.borrow_mut();
        if spare.len() == BUFFERS_MAX {
            spare.pop_front();
        }
        spare.push_back(Rc::clone(buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_only_after_its_write_has_ended() {
        let spare = SpareBuffers::default();
        let in_write = Rc::new(glommio::allocate_dma_buffer_global(4096));
        spare.release(&in_write);
        assert!(spare.take(4096).is_none());
        drop(in_write);
        assert!(spare.take(8192).is_none());
        assert!(spare.take(4096).is_some());
        assert!(spare.take(4096).is_none());
    }
}
