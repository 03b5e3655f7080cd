//! A client that writes messages in batches, for any [`Protocol`].
//!
//! Each destination has its own connections, so that a locked table delays no other. A batch is
//! whatever arrived while the previous one was written; nothing waits for a batch to fill. The
//! `concurrency` of the sinks limits the queues.

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use ankusa_brokers::producer::{Destination, Driver, Message, SendError};
use ankusa_ring::lock;
use ankusa_wal::host::LocalFuture;
use futures_lite::FutureExt;
use futures_util::future::{Either, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::slot::Slot;
use super::{Client, Failure, Sent};
use crate::sinks::PROBE_TIMEOUT_MS;

const BATCH_MESSAGES_MAX: usize = 512;
/// A batch ends with the message that exceeds this.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Shorter than the time after which firewalls and load balancers drop an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The result for each message of a batch, in order.
pub(super) type Results = Vec<Sent>;

/// Any future may be dropped. The connection is then dropped too.
pub(super) trait Protocol: Clone + Send + Sync + 'static {
    type Connection: Send;
    /// The error text for a timeout.
    const NO_ANSWER: &str;
    /// The limit on connections to one destination, including those that have timed out.
    const CONNECTIONS: usize = 1;

    fn connect(
        &self,
        slot: &Arc<Slot>,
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

    /// Ends a connection that is no longer needed.
    fn close(_: Self::Connection) -> impl Future<Output = ()> + Send {
        async {}
    }
}

type Request = (Message<'static>, oneshot::Sender<Sent>);

/// A slot that is not in use. If it is connected, the connection and the time of its last use.
type Free<'a, P> = (
    &'a Arc<Slot>,
    Option<(<P as Protocol>::Connection, Instant)>,
);

struct Queue {
    requests: mpsc::UnboundedSender<Request>,
    slots: Arc<[Arc<Slot>]>,
}

struct Shared<P> {
    protocol: P,
    timeout: Duration,
    /// By destination.
    queues: Mutex<HashMap<Arc<str>, Queue>>,
    /// The destinations whose connection for probes is in use.
    probed: Mutex<HashSet<String>>,
}

struct BatchClient<P> {
    shared: Arc<Shared<P>>,
    runtime: Handle,
    /// Dropping it ends the driver.
    _stop: oneshot::Sender<()>,
}

pub(super) fn client(
    protocol: &impl Protocol,
    timeout: Duration,
) -> io::Result<(Box<dyn Client>, Driver)> {
    let runtime = ankusa_runtime::tokio_runtime()?;
    let (stop, stopped) = oneshot::channel();
    let client = BatchClient {
        shared: Arc::new(Shared {
            protocol: protocol.clone(),
            timeout,
            queues: Mutex::default(),
            probed: Mutex::default(),
        }),
        runtime: runtime.handle().clone(),
        _stop: stop,
    };
    Ok((
        Box::new(client),
        Box::new(move || drop(runtime.block_on(stopped))),
    ))
}

fn no_answer<P: Protocol, T>() -> Result<T, SendError> {
    Err(SendError::Timeout(P::NO_ANSWER.into()))
}

impl<P: Protocol> Client for BatchClient<P> {
    fn send<'a>(
        &'a self,
        message: Message<'a>,
        timeout: LocalFuture<()>,
    ) -> LocalBoxFuture<'a, Sent> {
        let (message, (reply, result)) = (message.into_owned(), oneshot::channel());
        let mut queues = lock(&self.shared.queues);
        let queue = queues
            .entry(Arc::clone(&message.destination))
            .or_insert_with_key(|name| {
                let (requests, receiver) = mpsc::unbounded_channel();
                let slots: Arc<[Arc<Slot>]> = (0..P::CONNECTIONS).map(|_| Arc::default()).collect();
                let shared = Arc::clone(&self.shared);
                self.runtime
                    .spawn(shared.serve(Arc::clone(name), receiver, Arc::clone(&slots)));
                Queue { requests, slots }
            });
        // A failure drops `reply`.
        drop(queue.requests.send((message, reply)));
        let slots = Arc::clone(&queue.slots);
        Box::pin(async move {
            let answered = async { result.await.ok() }.or(async {
                timeout.await;
                None
            });
            match answered
                .await
                .unwrap_or_else(|| no_answer::<P, _>().map_err(Failure::Send))
            {
                Err(error @ Failure::Send(SendError::Timeout(_) | SendError::Broker(_))) => {
                    // A shorter wait does not explain a timeout.
                    let duration = self.shared.timeout / 2;
                    let reason = slots.iter().find_map(|slot| slot.blocked_for(duration));
                    Err(reason.map_or(error, Failure::Blocked))
                }
                sent => sent,
            }
        })
    }

    fn check<'a>(
        &'a self,
        destination: &'a str,
    ) -> LocalBoxFuture<'a, Result<Destination, SendError>> {
        let shared = Arc::clone(&self.shared);
        let destination = destination.to_owned();
        let check = async move { shared.check(&Arc::default(), &destination).await };
        let task = self
            .runtime
            .spawn(async { timeout(CHECK_TIMEOUT, check).await.ok() });
        Box::pin(async { task.await.ok().flatten().unwrap_or_else(no_answer::<P, _>) })
    }

    fn probe<'a>(&'a self, destination: &'a str) -> LocalBoxFuture<'a, bool> {
        let is_free = lock(&self.shared.probed).insert(destination.into());
        let task = is_free.then(|| {
            self.runtime
                .spawn(Arc::clone(&self.shared).probe(destination.into()))
        });
        Box::pin(async {
            match task {
                Some(task) => task.await.unwrap_or(false),
                None => false,
            }
        })
    }
}

impl<P: Protocol> Shared<P> {
    async fn check(&self, slot: &Arc<Slot>, destination: &str) -> Result<Destination, SendError> {
        let mut connection = self
            .protocol
            .connect(slot, destination, CHECK_TIMEOUT)
            .await?;
        let checked = self.protocol.check(&mut connection, destination).await;
        P::close(connection).await;
        checked
    }

    /// Returns only when the probe's connection has ended. The caller has its own timeout.
    async fn probe(self: Arc<Self>, destination: String) -> bool {
        let slot = Arc::<Slot>::default();
        let mut check = Box::pin(self.check(&slot, &destination));
        let mut result = timeout(Duration::from_millis(PROBE_TIMEOUT_MS), &mut check).await;
        if result.is_err() && slot.is_connected() {
            // A pooler would confirm a shutdown at once, so let the server end its statement first.
            result = timeout(CHECK_TIMEOUT, &mut check).await;
        }
        if result.is_err() {
            drop(slot.abandon(check).await);
        }
        lock(&self.probed).remove(&destination);
        matches!(result, Ok(Ok(_)))
    }

    /// Writes the messages for one destination until it is idle.
    async fn serve(
        self: Arc<Self>,
        destination: Arc<str>,
        mut requests: mpsc::UnboundedReceiver<Request>,
        slots: Arc<[Arc<Slot>]>,
    ) {
        let mut free: Vec<Free<'_, P>> = slots.iter().map(|slot| (slot, None)).collect();
        let mut busy = FuturesUnordered::new();
        loop {
            let may_write = !free.is_empty();
            let first = {
                let mut request = pin!(timeout(IDLE_TIMEOUT, requests.recv()));
                let next = poll_fn(|cx| match busy.poll_next_unpin(cx) {
                    Poll::Ready(Some(slot)) => Poll::Ready(Either::Left(slot)),
                    _ if may_write => request.as_mut().poll(cx).map(Either::Right),
                    _ => Poll::Pending,
                });
                match next.await {
                    Either::Left(slot) => {
                        free.push(slot);
                        continue;
                    }
                    Either::Right(request) => request.ok().flatten(),
                }
            };
            let Some(first) = first else {
                for slot in free.extract_if(.., |(_, connection)| connection.is_some()) {
                    busy.push(Either::Left(self.close(slot)));
                }
                let mut queues = lock(&self.queues);
                if requests.is_empty() && busy.is_empty() {
                    queues.remove(&destination);
                    return;
                }
                continue;
            };
            let batch = take_batch(first, &mut requests);
            if !batch.is_empty()
                && let Some(slot) = free.pop()
            {
                busy.push(Either::Right(self.answer(slot, batch)));
            }
            let is_idle = |(_, since): &(_, Instant)| since.elapsed() >= IDLE_TIMEOUT;
            for slot in free.extract_if(.., |(_, connection)| {
                connection.as_ref().is_some_and(is_idle)
            }) {
                busy.push(Either::Left(self.close(slot)));
            }
        }
    }

    /// Writes a batch and reports the results.
    async fn answer<'a>(&self, (slot, old): Free<'a, P>, batch: Vec<Request>) -> Free<'a, P> {
        let (batch, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let mut write = Box::pin(self.write(slot, old.map(|(old, _)| old), &batch));
        let (connection, results) = match timeout(self.timeout, &mut write).await {
            Ok(Ok((used, results))) => (Some((used, Instant::now())), results),
            Ok(Err(error)) => (None, vec![Err(error.into()); batch.len()]),
            Err(_) => {
                drop(replies);
                drop(slot.abandon(write).await);
                slot.clear();
                return (slot, None);
            }
        };
        for (reply, result) in replies.into_iter().zip(results) {
            drop(reply.send(result));
        }
        if connection.is_none() {
            slot.clear();
            sleep(RECONNECT_DELAY).await;
        }
        (slot, connection)
    }

    async fn close<'a>(&self, (slot, old): Free<'a, P>) -> Free<'a, P> {
        if let Some((connection, _)) = old {
            let mut close = Box::pin(P::close(connection));
            if timeout(self.timeout, &mut close).await.is_err() {
                drop(slot.abandon(close).await);
            }
        }
        slot.clear();
        (slot, None)
    }

    async fn write(
        &self,
        slot: &Arc<Slot>,
        old: Option<P::Connection>,
        batch: &[Message<'static>],
    ) -> Result<(P::Connection, Results), SendError> {
        if let Some(mut old) = old {
            let start = Instant::now();
            match self.protocol.write(&mut old, batch).await {
                // The server may have closed the connection while it was idle.
                Err(SendError::Connect(_)) if start.elapsed() < self.timeout => {}
                results => return Ok((old, results?)),
            }
        }
        let mut new = self
            .protocol
            .connect(slot, &batch[0].destination, self.timeout)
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

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use ankusa_config::sink_types::Transport;
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_hung_server_gets_one_probe_until_it_closes_that_connection() -> io::Result<()> {
        let server = TcpListener::bind("127.0.0.1:0")?;
        let config = ankusa_config::testing::for_test(&format!(
            "sources: {{ a: {{ verify: {{ type: none }}, sinks: [{{ type: redis, url: 'redis://{}', stream: s }}] }} }}",
            server.local_addr()?
        ));
        let broker = config.sources[0].sinks[0].broker().expect("a broker");
        let Transport::Client(settings) = broker.kind.transport() else {
            panic!("Redis has a client");
        };
        let (client, driver) = super::super::create(settings, Duration::from_secs(30))?;
        std::thread::spawn(driver);
        for _ in 0..2 {
            let first = client.probe("s");
            let hung = server.accept()?;
            assert_eq!(block_on(poll_once(client.probe("s"))), Some(false));
            drop(hung);
            assert!(!block_on(first));
        }
        Ok(())
    }
}
