//! Carries results from a background thread to a core: a one-shot future for requests, and a
//! bounded stream of chunks for replays. Both work on any executor.
//!
//! A request that its thread drops resolves to `Closed`. A stream never holds more chunks than its
//! bound, and its producer stops when the reader is dropped.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_channel::{mpsc, oneshot};
use futures_util::{FutureExt, StreamExt};

use crate::log::{AskError, Chunk, Replay};
pub(crate) use ankusa_ring::lock;

/// A future that resolves to the result of a request to the log.
///
/// # Cancel safety
/// Dropping it discards the result but does not cancel the request.
pub struct Asked<T>(oneshot::Receiver<Result<T, AskError>>);

/// The sending half of an [`Asked`]. Dropping it resolves the request with [`AskError::Closed`].
pub struct Answering<T>(oneshot::Sender<Result<T, AskError>>);

// A panic cannot leave a one-shot channel half updated.
impl<T> std::panic::UnwindSafe for Asked<T> {}
impl<T> std::panic::RefUnwindSafe for Asked<T> {}
impl<T> std::panic::UnwindSafe for Answering<T> {}
impl<T> std::panic::RefUnwindSafe for Answering<T> {}

/// Creates the two halves of a request, for adapters and test doubles.
pub fn question<T>() -> (Answering<T>, Asked<T>) {
    let (sender, receiver) = oneshot::channel();
    (Answering(sender), Asked(receiver))
}

impl<T> Asked<T> {
    /// Creates a future that is already resolved.
    pub fn known(answer: Result<T, AskError>) -> Asked<T> {
        let (answering, asked) = question();
        answering.answer(answer);
        asked
    }
}

impl<T> Answering<T> {
    /// Sends the answer and wakes the waiting task, if there still is one.
    pub fn answer(self, answer: Result<T, AskError>) {
        let _ = self.0.send(answer);
    }
}

impl<T> Future for Asked<T> {
    type Output = Result<T, AskError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0
            .poll_unpin(cx)
            .map(|answer| answer.unwrap_or(Err(AskError::Closed)))
    }
}

struct Unpark(std::thread::Thread);

impl std::task::Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks the current thread until the future completes.
pub fn wait_for<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut cx = Context::from_waker(&waker);
    loop {
        match future.as_mut().poll(&mut cx) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::park(),
        }
    }
}

/// The receiving half of a replay that runs on a background thread.
pub struct FedReplay(mpsc::Receiver<Result<Chunk, AskError>>);

/// The sending half of a replay.
pub struct Feed(mpsc::Sender<Result<Chunk, AskError>>);

/// A stream that holds at most `bound` chunks.
pub fn stream(bound: usize) -> (Feed, FedReplay) {
    // The channel adds one slot for each sender.
    let (sender, receiver) = mpsc::channel(bound.saturating_sub(1));
    (Feed(sender), FedReplay(receiver))
}

impl Feed {
    /// Queues a chunk once there is space. Returns false if the reader is gone.
    pub async fn push(&mut self, chunk: Result<Chunk, AskError>) -> bool {
        poll_fn(|cx| self.0.poll_ready(cx)).await.is_ok() && self.0.start_send(chunk).is_ok()
    }

    /// The blocking form of [`Feed::push`].
    pub fn send(&mut self, chunk: Result<Chunk, AskError>) -> bool {
        wait_for(self.push(chunk))
    }

    /// Whether the reader still exists.
    pub fn is_read(&self) -> bool {
        !self.0.is_closed()
    }
}

impl Replay for FedReplay {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Chunk, AskError>>> {
        self.0.poll_next_unpin(cx)
    }
}
