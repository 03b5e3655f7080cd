//! A client that writes messages in batches, for any [`Protocol`].
//!
//! Each destination has its own connections, so that a locked table delays no other. A batch is
//! whatever arrived while the previous one was written; nothing waits for a batch to fill. The
//! `concurrency` of the sinks limits the queues.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use ankusa_intake::internal::{Destination, into_owned};
use ankusa_intake::producer::{Driver, Message, SendError};
use ankusa_wal::host::LocalFuture;
use futures_lite::FutureExt;
use futures_util::future::{Either, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::{Client, Connector};
use crate::platform::system::lock;

const BATCH_MESSAGES_MAX: usize = 512;
/// A batch ends with the message that exceeds this.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Shorter than the time after which firewalls and load balancers drop an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The result for each message of a batch, in order.
pub(super) type Results = Vec<Result<(), SendError>>;

/// Any future may be dropped. The connection is then dropped too.
pub(super) trait Protocol: Clone + Send + Sync + 'static {
    type Connection: Send;
    /// The error text for a timeout.
    const NO_ANSWER: &str;
    /// The number of batches that are written to one destination at once.
    const CONNECTIONS: usize = 1;

    fn connect(
        &self,
        destination: &str,
        timeout: Duration,
    ) -> impl Future<Output = Result<Self::Connection, SendError>> + Send;

    /// An `Err` applies to the whole batch and closes the connection.
    fn write(
        &self,
        connection: &mut Self::Connection,
        batch: &[Message<'static>],
    ) -> impl Future<Output = Result<Results, SendError>> + Send;

    fn check(
        &self,
        connection: &mut Self::Connection,
        destination: &str,
    ) -> impl Future<Output = Result<Destination, SendError>> + Send;
}

type Request = (Message<'static>, oneshot::Sender<Result<(), SendError>>);

struct Shared<P> {
    protocol: P,
    timeout: Duration,
    /// By destination.
    queues: Mutex<HashMap<Arc<str>, mpsc::UnboundedSender<Request>>>,
}

struct BatchClient<P> {
    shared: Arc<Shared<P>>,
    runtime: Handle,
    /// Dropping it ends the driver.
    _stop: oneshot::Sender<()>,
}

impl<P: Protocol> Connector for P {
    fn client(&self, timeout: Duration) -> io::Result<(Box<dyn Client>, Driver)> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let client = BatchClient {
            shared: Arc::new(Shared {
                protocol: self.clone(),
                timeout,
                queues: Mutex::default(),
            }),
            runtime: runtime.handle().clone(),
            _stop: stop,
        };
        Ok((
            Box::new(client),
            Box::new(move || drop(runtime.block_on(stopped))),
        ))
    }
}

fn no_answer<P: Protocol, T>() -> Result<T, SendError> {
    Err(SendError::Timeout(P::NO_ANSWER.into()))
}

impl<P: Protocol> Client for BatchClient<P> {
    fn send<'a>(
        &'a self,
        message: Message<'a>,
        timeout: LocalFuture<()>,
    ) -> LocalBoxFuture<'a, Result<(), SendError>> {
        let (message, (reply, result)) = (into_owned(message), oneshot::channel());
        let mut queues = lock(&self.shared.queues);
        let queue = queues
            .entry(Arc::clone(&message.destination))
            .or_insert_with_key(|name| {
                let (queue, requests) = mpsc::unbounded_channel();
                self.runtime
                    .spawn(Arc::clone(&self.shared).serve(Arc::clone(name), requests));
                queue
            });
        // A failure drops `reply`.
        drop(queue.send((message, reply)));
        let answered = async { result.await.unwrap_or_else(|_| no_answer::<P, _>()) };
        Box::pin(answered.or(async {
            timeout.await;
            no_answer::<P, _>()
        }))
    }

    fn check<'a>(
        &'a self,
        destination: &'a str,
    ) -> LocalBoxFuture<'a, Result<Destination, SendError>> {
        let (protocol, destination) = (self.shared.protocol.clone(), destination.to_owned());
        let check = async move {
            let mut connection = protocol.connect(&destination, CHECK_TIMEOUT).await?;
            protocol.check(&mut connection, &destination).await
        };
        let task = self
            .runtime
            .spawn(async { timeout(CHECK_TIMEOUT, check).await.ok() });
        Box::pin(async { task.await.ok().flatten().unwrap_or_else(no_answer::<P, _>) })
    }
}

impl<P: Protocol> Shared<P> {
    /// Writes the messages for one destination until it is idle.
    async fn serve(
        self: Arc<Self>,
        destination: Arc<str>,
        mut requests: mpsc::UnboundedReceiver<Request>,
    ) {
        let (mut unused, mut writes) = (Vec::new(), FuturesUnordered::new());
        loop {
            let may_write = writes.len() < P::CONNECTIONS;
            let first = {
                let mut request = pin!(timeout(IDLE_TIMEOUT, requests.recv()));
                let next = poll_fn(|cx| match writes.poll_next_unpin(cx) {
                    Poll::Ready(Some(connection)) => Poll::Ready(Either::Left(connection)),
                    _ if may_write => request.as_mut().poll(cx).map(Either::Right),
                    _ => Poll::Pending,
                });
                match next.await {
                    Either::Left(connection) => {
                        unused.extend(connection);
                        continue;
                    }
                    Either::Right(request) => request.ok().flatten(),
                }
            };
            let Some(first) = first else {
                let mut queues = lock(&self.queues);
                if requests.is_empty() && writes.is_empty() {
                    queues.remove(&destination);
                    return;
                }
                continue;
            };
            let batch = take_batch(first, &mut requests);
            if !batch.is_empty() {
                unused.retain(|(_, since): &(_, Instant)| since.elapsed() < IDLE_TIMEOUT);
                writes.push(self.answer(unused.pop().map(|(connection, _)| connection), batch));
            }
        }
    }

    /// Writes a batch and reports the results. Returns the connection if it can be used again, and the time.
    async fn answer(
        &self,
        connection: Option<P::Connection>,
        batch: Vec<Request>,
    ) -> Option<(P::Connection, Instant)> {
        let (batch, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let written = timeout(self.timeout, self.write(connection, &batch)).await;
        let (connection, results) = match written.unwrap_or_else(|_| no_answer::<P, _>()) {
            Ok((used, results)) => (Some((used, Instant::now())), results),
            Err(error) => (None, vec![Err(error); batch.len()]),
        };
        for (reply, result) in replies.into_iter().zip(results) {
            drop(reply.send(result));
        }
        if connection.is_none() {
            sleep(RECONNECT_DELAY).await;
        }
        connection
    }

    async fn write(
        &self,
        old: Option<P::Connection>,
        batch: &[Message<'static>],
    ) -> Result<(P::Connection, Results), SendError> {
        if let Some(mut old) = old {
            match self.protocol.write(&mut old, batch).await {
                // The server may have closed the connection while it was idle.
                Err(SendError::Connect(_)) => {}
                results => return Ok((old, results?)),
            }
        }
        let mut new = self
            .protocol
            .connect(&batch[0].destination, self.timeout)
            .await?;
        let results = self.protocol.write(&mut new, batch).await?;
        Ok((new, results))
    }
}

/// Takes the waiting requests that fit one batch, without those that have timed out.
fn take_batch(first: Request, requests: &mut mpsc::UnboundedReceiver<Request>) -> Vec<Request> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let waiting = std::iter::once(first).chain(std::iter::from_fn(|| requests.try_recv().ok()));
    for request in waiting.filter(|(_, reply)| !reply.is_closed()) {
        bytes += request.0.value.len();
        batch.push(request);
        if batch.len() == BATCH_MESSAGES_MAX || bytes > BATCH_BYTES_MAX {
            break;
        }
    }
    batch
}
