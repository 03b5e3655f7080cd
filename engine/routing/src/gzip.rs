//! Decompresses whole bodies, within limits on the memory of a core.
//!
//! A body that is only read is dropped after a short computation, so its readers take turns. A core has one turn for
//! requests and one for all other work, and so holds at most two large bodies. With a single turn, a provider would
//! wait behind every running delivery.
//!
//! A batch is held until its elements are committed, so batches share a budget. The holder of a turn never waits for
//! that budget.

use std::any::Any;
use std::sync::Arc;

use ankusa_wal::Host;
use bytes::Bytes;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use crate::dedupe::{Chunks, MissingKey, expansion_limit, is_gzip};

/// The limit on a decompressed body that expressions read.
pub(super) const READ_BYTES_MAX: usize = 4 << 20;
/// A body up to this size takes about as much memory as its decoder, and does not wait for large ones.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The right to hold a large decompressed body. Dropping it lets the next reader begin.
pub(super) type Turn = Box<dyn Any>;

/// The requests of one core that wait for their `Turn`, in the order of their arrival.
#[derive(Default)]
pub struct RequestTurns(Arc<Mutex<()>>);

/// Where a reader waits for its [`Turn`].
#[derive(Clone, Copy)]
pub(super) enum TurnQueue<'a> {
    Requests(&'a RequestTurns),
    /// Deliveries and jobs use [`Host::exclusive_turn`].
    Background(&'a dyn Host),
}

impl TurnQueue<'_> {
    async fn wait(self) -> Turn {
        match self {
            TurnQueue::Requests(turns) => Box::new(Arc::clone(&turns.0).lock_owned().await),
            TurnQueue::Background(host) => host.exclusive_turn().await,
        }
    }
}

pub(super) async fn decompress<F: Future<Output = ()>>(
    body: &[u8],
    bytes_max: usize,
    pause: &impl Fn() -> F,
) -> Result<Vec<u8>, MissingKey> {
    let mut chunks = Chunks::up_to(body, bytes_max);
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next_chunk()? {
        bytes.extend_from_slice(chunk);
        pause().await;
    }
    Ok(bytes)
}

/// Sets `turn` if the body is large. A caller without a `queue` reads one body at a time anyway.
pub(super) async fn for_reading<F: Future<Output = ()>>(
    body: &[u8],
    queue: Option<TurnQueue<'_>>,
    turn: &mut Option<Turn>,
    pause: &impl Fn() -> F,
) -> Result<Vec<u8>, MissingKey> {
    assert!(turn.is_none(), "the task would wait for itself");
    if let Some(queue) = queue {
        match decompress(body, SMALL_BYTES_MAX, pause).await {
            Err(MissingKey::ExpansionLimit) => *turn = Some(queue.wait().await),
            small => return small,
        }
    }
    decompress(body, expansion_limit(body).min(READ_BYTES_MAX), pause).await
}

/// The bytes that the decompressed batches of one core may take.
pub struct BatchMemory {
    /// An additional quarter, so that small batches do not wait for large ones.
    small: Budget,
    large: Budget,
}

/// Its batches wait in the order of their arrival.
struct Budget {
    bytes: u32,
    free: Arc<Semaphore>,
}

/// A part of a [`BatchMemory`].
pub type Reserved = Option<OwnedSemaphorePermit>;

impl BatchMemory {
    pub fn new(bytes: u64) -> BatchMemory {
        BatchMemory {
            small: Budget::new(bytes / 4),
            large: Budget::new(bytes),
        }
    }

    pub fn unlimited() -> BatchMemory {
        BatchMemory::new(u64::MAX)
    }

    /// Returns the plain body.
    pub(super) async fn expand<F: Future<Output = ()>>(
        &self,
        body: &Bytes,
        bytes_max: usize,
        pause: &impl Fn() -> F,
    ) -> Result<(Bytes, Reserved), MissingKey> {
        if !is_gzip(body) {
            return Ok((body.clone(), None));
        }
        if body.len() <= SMALL_BYTES_MAX {
            match self
                .small
                .expand(body, SMALL_BYTES_MAX.min(bytes_max), pause)
                .await
            {
                Err(MissingKey::ExpansionLimit) => {}
                small => return small,
            }
        }
        self.large.expand(body, bytes_max, pause).await
    }
}

impl Budget {
    fn new(bytes: u64) -> Budget {
        let bytes = u32::try_from(bytes.max(1)).unwrap_or(u32::MAX);
        Budget {
            bytes,
            free: Arc::new(Semaphore::new(bytes as usize)),
        }
    }

    /// A body that exceeds the whole budget takes all of it.
    async fn expand<F: Future<Output = ()>>(
        &self,
        body: &[u8],
        bytes_max: usize,
        pause: &impl Fn() -> F,
    ) -> Result<(Bytes, Reserved), MissingKey> {
        let bound = bytes_max.min(self.bytes as usize);
        let reserved = Arc::clone(&self.free)
            .acquire_many_owned(bound as u32)
            .await;
        let mut reserved = reserved.expect("the semaphore is never closed");
        let bytes = decompress(body, bytes_max, pause).await?;
        drop(reserved.split(bound.saturating_sub(bytes.len())));
        Ok((bytes.into(), Some(reserved)))
    }
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Write as _;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::never_yield;

    pub(crate) fn compress(plain: &[u8], level: u32) -> Bytes {
        let mut encoder =
            flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(level));
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap().into()
    }

    #[test]
    fn a_request_waits_for_other_requests_but_not_for_deliveries() {
        ankusa_runtime::testing::on_test_core(|| async {
            let host = ankusa_runtime::executor::CoreHost::new();
            let turns = RequestTurns::default();
            let body = compress(&vec![b' '; SMALL_BYTES_MAX + 1], 1);
            let read = |queue| {
                let mut turn = None;
                let read = for_reading(&body, Some(queue), &mut turn, &never_yield).now_or_never();
                read.and(turn)
            };
            let queues = [TurnQueue::Background(&*host), TurnQueue::Requests(&turns)];
            let held = queues.map(read);
            assert!(held.iter().all(Option::is_some));
            assert!(queues.map(read).iter().all(Option::is_none));
            drop(held);
            assert!(queues.map(read).iter().all(Option::is_some));
        });
    }

    #[test]
    fn a_batch_waits_until_its_largest_size_fits() {
        let memory = Budget::new(2_500);
        let expand = |body: &Bytes, limit| memory.expand(body, limit, &never_yield).now_or_never();
        let body = compress(&[b' '; 1_000], 1);
        let held = [expand(&body, 9_000), expand(&body, 1_500)];
        assert!(held.iter().all(|own| matches!(own, Some(Ok(_)))));
        assert!(expand(&body, 1_500).is_none());
        drop(held);
        let oversized = expand(&compress(&[b' '; 5_000], 1), 9_000);
        assert_eq!(oversized.unwrap().unwrap().0.len(), 5_000);
    }

    #[test]
    fn small_and_plain_batches_do_not_wait_for_large_ones() {
        let memory = BatchMemory::new(1 << 20);
        let expand = |body: &Bytes| memory.expand(body, 4 << 20, &never_yield).now_or_never();
        let large = compress(&vec![b' '; SMALL_BYTES_MAX + 1], 1);
        let small = compress(&vec![b' '; SMALL_BYTES_MAX], 1);
        let held = expand(&large).unwrap().unwrap();
        assert_eq!(held.0.len(), SMALL_BYTES_MAX + 1);
        assert!(expand(&large).is_none());
        let held_small = [(); 4].map(|()| expand(&small).unwrap().unwrap());
        assert!(expand(&small).is_none());
        assert!(expand(&"[1]".into()).is_some());
        drop((held, held_small));
        assert!(expand(&large).is_some());
    }
}
