//! The *keeper*: one background thread that does the blocking work of the intake log's *publishers*, its producers on
//! the cores. The keeper refreshes metadata and OAUTHBEARER tokens, creates new librdkafka clients and closes old
//! ones.
//!
//! Its queue is bounded. A client reads payloads without copying them, so they must stay allocated until it has
//! reported the result of their records. If a closing client does not do that in time, they are leaked, because it may
//! still read them.
//!
//! The thread ends when the `KafkaLog` and its publishers are dropped. It is started before the cores are pinned, so
//! that the threads of new clients are not pinned either.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_intake::attempts::{Attempts, Key};
use ankusa_intake::log::{Class, Failure};
use ankusa_ring::lock;
use atomic_waker::AtomicWaker;

use super::admin::TRANSPORT;
use super::raw::RawClient;
use super::settings::KafkaSettings;

/// The capacity of the keeper's queue.
const WAITING_MAX: usize = 256;
/// The timeout of a metadata refresh, which blocks the other jobs in the queue.
const REFRESH_WAIT: Duration = Duration::from_millis(200);
/// How long a closing client may take to release all payloads.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

const CLOSED: Failure = Failure {
    class: Class::Unavailable,
    reason: "the client is closed",
};

pub(super) enum BlockingJob {
    /// Refresh the client's metadata to find the leader, then clear the flag.
    RefreshMetadata {
        client: Arc<RawClient>,
        is_pending: Arc<AtomicBool>,
    },
    /// Give a client a new token.
    RefreshToken(Arc<RawClient>),
    /// Create a new client for a core.
    CreateClient {
        core: u16,
        wake: Arc<AtomicWaker>,
        slot: Arc<ReplacementSlot>,
    },
    /// Close a client.
    CloseClient(Box<RetiredClient>),
}

#[derive(Default)]
pub(super) struct ReplacementSlot {
    is_requested: AtomicBool,
    is_ready: AtomicBool,
    client: Mutex<Option<RawClient>>,
}

/// Passes a new client from the keeper to a core.
#[derive(Default)]
pub(super) struct Replacement(Arc<ReplacementSlot>);

impl Replacement {
    /// Takes the new client if it is ready.
    pub(super) fn take(&self) -> Option<RawClient> {
        if !self.0.is_ready.swap(false, Ordering::AcqRel) {
            return None;
        }
        self.0.is_requested.store(false, Ordering::Release);
        lock(&self.0.client).take()
    }

    /// Requests a new client. Returns false if one is already requested or the keeper's queue is
    /// full.
    pub(super) fn request(
        &self,
        jobs: &SyncSender<BlockingJob>,
        core: u16,
        wake: &Arc<AtomicWaker>,
    ) -> bool {
        if self.0.is_requested.swap(true, Ordering::AcqRel) {
            return false;
        }
        let job = BlockingJob::CreateClient {
            core,
            wake: Arc::clone(wake),
            slot: Arc::clone(&self.0),
        };
        let sent = jobs.try_send(job).is_ok();
        if !sent {
            self.0.is_requested.store(false, Ordering::Release);
        }
        sent
    }
}

/// A client that is no longer used for new records, together with its publish attempts, which own the payloads that it
/// may still read.
pub(super) struct RetiredClient {
    pub(super) client: Arc<RawClient>,
    pub(super) attempts: Attempts,
}

impl RetiredClient {
    /// Closes the client on the keeper, or on a new thread if the keeper's queue is full.
    pub(super) fn close(self, jobs: &SyncSender<BlockingJob>) {
        let job = match jobs.try_send(BlockingJob::CloseClient(Box::new(self))) {
            Ok(()) => return,
            Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) => job,
        };
        let BlockingJob::CloseClient(retired) = job else {
            return;
        };
        let spawned = std::thread::Builder::new()
            .name("ankusa-kafka-end".into())
            .spawn(move || retired.finish_closing());
        if let Err(error) = spawned {
            tracing::error!(%error, "cannot start a thread to close a Kafka client");
        }
    }

    /// Waits until the client has released all payloads, then destroys it.
    fn finish_closing(mut self) {
        self.client.purge();
        let begun = Instant::now();
        while self.attempts.held().0 > 0 && begun.elapsed() < CLOSE_TIMEOUT {
            let attempts = &mut self.attempts;
            self.client.drain(
                usize::MAX,
                |report| {
                    attempts.settle(Key(report.opaque), Err(CLOSED));
                },
                |_| (),
            );
            if attempts.held().0 > 0 {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        if self.attempts.held().0 > 0 {
            // The client may still read the payloads, so both are leaked.
            tracing::error!(
                records = self.attempts.held().0,
                "a Kafka client did not close in time; its memory stays allocated"
            );
            std::mem::forget(Arc::clone(&self.client));
        }
    }
}

impl Drop for RetiredClient {
    fn drop(&mut self) {
        if self.attempts.held().0 > 0 {
            std::mem::forget(std::mem::take(&mut self.attempts));
        }
    }
}

/// Starts the keeper thread and returns its queue.
pub(super) fn start(settings: Arc<KafkaSettings>) -> std::io::Result<SyncSender<BlockingJob>> {
    let (jobs, queue) = sync_channel(WAITING_MAX);
    std::thread::Builder::new()
        .name("ankusa-kafka-keep".into())
        .spawn(move || {
            while let Ok(job) = queue.recv() {
                run(&settings, job);
            }
        })?;
    Ok(jobs)
}

/// The part of a core's `client.id` that identifies it in the brokers' logs.
pub(super) fn core_role(core: u16) -> String {
    format!("core{core}")
}

/// Runs one job. Blocking.
pub(super) fn run(settings: &KafkaSettings, job: BlockingJob) {
    match job {
        BlockingJob::RefreshMetadata { client, is_pending } => {
            if client.refresh(REFRESH_WAIT) == Err(TRANSPORT) {
                client.add_bootstrap_brokers(settings);
            }
            is_pending.store(false, Ordering::Release);
        }
        BlockingJob::RefreshToken(client) => {
            if let Err(why) = client.give_token(settings) {
                tracing::warn!("cannot refresh the OAUTHBEARER token: {why}");
            }
        }
        BlockingJob::CreateClient { core, wake, slot } => {
            match RawClient::new(settings, &core_role(core), Arc::clone(&wake)) {
                Ok(client) => {
                    *lock(&slot.client) = Some(client);
                    slot.is_ready.store(true, Ordering::Release);
                }
                Err(error) => {
                    tracing::error!(error, core, "cannot create a new Kafka client");
                    slot.is_requested.store(false, Ordering::Release);
                }
            }
            wake.wake();
        }
        BlockingJob::CloseClient(retired) => retired.finish_closing(),
    }
}
