//! Stores requests that failed verification, for sources with `on_verify_failure: quarantine`.
//!
//! A request gets 202 only when it is durable in the core's shard. In `dual` mode, the intake log must then confirm an
//! encrypted copy; otherwise the request gets 503, but stays in quarantine. At a limit, new requests are refused;
//! nothing is evicted. Quarantined hooks claim no dedupe key.

pub(super) mod delete;
mod entry;
mod limits;
mod release;
mod summary;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_intake::{Answering, question};
use ankusa_net::server::Request;
use ankusa_recovery::quarantine::QuarantineKeys;
use ankusa_wal::format::envelope;
use ankusa_wal::format::record::hook_len;
use ankusa_wal::{Disk, HookExtra, HookId, Host, Seq, State, Store, TaskClass, planted};
use futures_lite::FutureExt;

pub use entry::Entry;
pub use limits::{QuarantineLimits, Usage, UsageBySource};
pub use release::{NotReleased, Released};
pub use summary::Summary;

use ankusa_commit::dual::ShardLog;
use ankusa_commit::group::Commit;
use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_config::{Config, Secret};
use ankusa_runtime::TokenBucket;
use ankusa_runtime::metrics::IngestOutcome as Outcome;
use ankusa_runtime::names::SourceId;

use super::Source;

/// While this much waits to be written on a core, further requests get 503 `overload`.
const QUEUE_BYTES_MAX: u64 = 16 << 20;
/// The size limit of a *group*, the queued requests that are written together. A single larger request is written
/// alone.
const GROUP_BYTES: usize = 256 << 10;

/// Receives the sequence number at which a request is durable in the shard, or the reason why it is not.
type Reply = Answering<Result<Seq, Outcome>>;

struct Queued {
    envelope: Vec<u8>,
    entry: Vec<u8>,
    reply: Reply,
}

/// The quarantine of one core.
pub struct Quarantine<D: Disk> {
    host: Rc<dyn Host>,
    /// The home shard, which takes new and released hooks.
    commit: Commit<D>,
    /// The home shard's connection to the intake log. Set only in `dual` mode.
    log: Option<Rc<ShardLog>>,
    /// All shards of the core.
    stores: Vec<Store<D>>,
    config: Box<dyn Fn() -> Arc<Config>>,
    limits: Arc<QuarantineLimits>,
    buckets: RefCell<HashMap<Vec<u8>, Arc<TokenBucket>>>,
    /// What this core has added to the totals in `limits`: stored hooks and those on their way to disk.
    counted: Cell<Usage>,
    /// This core's usage by source. Requests, releases and deletions change it at once; other changes need a scan.
    by_source: RefCell<UsageBySource>,
    /// The number of hooks in `by_source`.
    attributed: Cell<u64>,
    queue: RefCell<VecDeque<Queued>>,
    queue_bytes: Cell<u64>,
    is_writing: Cell<bool>,
    /// The hooks that are being released.
    releasing: RefCell<HashSet<HookId>>,
}

impl Usage {
    /// Adds the quarantined hooks of a shard.
    pub fn add_shard(&mut self, state: &State) {
        self.hooks += state.table(table::QUARANTINE).len() as u64;
        self.bytes += state.quarantined_bytes();
    }
}

/// The keys with which quarantined requests are encrypted in the intake log.
pub fn quarantine_keys(config: &Config) -> QuarantineKeys {
    QuarantineKeys::derive(config.backup_signing_keys().map(Secret::expose))
}

fn stored_bytes(envelope: &[u8]) -> u64 {
    hook_len(&HookExtra::default(), envelope.len()) as u64
}

impl<D: Disk> Quarantine<D> {
    /// Creates the quarantine of a core, and adds the hooks that `stores` already hold to the totals in `limits`.
    /// `commit` and `log` belong to the core's home shard. `config` returns the configuration in effect.
    pub fn new(
        host: Rc<dyn Host>,
        commit: Commit<D>,
        log: Option<Rc<ShardLog>>,
        stores: Vec<Store<D>>,
        config: Box<dyn Fn() -> Arc<Config>>,
        limits: Arc<QuarantineLimits>,
    ) -> Rc<Quarantine<D>> {
        let quarantine = Quarantine {
            host,
            commit,
            log,
            stores,
            config,
            limits,
            buckets: RefCell::default(),
            counted: Cell::default(),
            by_source: RefCell::default(),
            attributed: Cell::new(0),
            queue: RefCell::default(),
            queue_bytes: Cell::new(0),
            is_writing: Cell::new(false),
            releasing: RefCell::default(),
        };
        quarantine.recount();
        Rc::new(quarantine)
    }

    /// Frees the space of released and deleted hooks in the node's totals, and returns this core's
    /// usage.
    pub fn refresh(&self) -> Usage {
        if !self.is_writing.get() {
            self.recount();
        }
        self.counted.get()
    }

    /// Whether the usage by source is out of date.
    pub fn needs_scan(&self) -> bool {
        self.refresh().hooks != self.attributed.get()
    }

    /// This core's usage by source. It is out of date while [`Quarantine::needs_scan`] is true.
    pub fn by_source(&self) -> UsageBySource {
        self.by_source.borrow().clone()
    }

    /// Replaces the usage by source with `stored`, the result of a scan of this core's shards, plus the requests
    /// that are still queued.
    pub fn set_by_source(&self, mut stored: UsageBySource) {
        for hook in self.queue.borrow().iter() {
            let usage = Usage {
                hooks: 1,
                bytes: stored_bytes(&hook.envelope),
            };
            stored
                .entry(Entry::read(&[], &hook.entry).names())
                .or_default()
                .add(usage);
        }
        self.limits
            .replace_sources(&self.by_source.borrow(), &stored);
        self.attributed
            .set(stored.values().map(|usage| usage.hooks).sum());
        self.by_source.replace(stored);
    }

    /// Frees the room of a hook that has left the quarantine, without waiting for the next scan. If a scan has already
    /// left the hook out, it is subtracted twice. `needs_scan` then becomes true, and the next scan corrects the
    /// counts.
    pub fn free(&self, names: SourceId, bytes: u64) {
        self.refresh();
        let mut by_source = self.by_source.borrow_mut();
        let Some(own) = by_source.get_mut(&names) else {
            return;
        };
        let bytes = if own.hooks == 1 {
            own.bytes
        } else {
            bytes.min(own.bytes)
        };
        own.hooks -= 1;
        own.bytes -= bytes;
        if own.hooks == 0 {
            by_source.remove(&names);
        }
        let freed = [(names, Usage { hooks: 1, bytes })].into();
        self.limits.replace_sources(&freed, &UsageBySource::new());
        self.attributed.set(self.attributed.get() - 1);
    }

    /// Whether the store can take another quarantined hook of this size. The quarantine may use at most half of
    /// `wal.max_live_hooks`, and must leave verified hooks at least as much disk space as it uses itself.
    fn leaves_room(&self, bytes: u64, config: &Config) -> bool {
        let total = self.limits.total();
        let has_room = total.hooks < config.wal.max_live_hooks / 2
            && self.commit.admits_unverified(total.bytes + bytes);
        if !has_room {
            ankusa_limits::log_limited!(
                warn,
                super::refusals::LOG_INTERVAL,
                "the quarantine refuses requests, because the remaining disk space or wal.max_live_hooks is reserved for verified hooks"
            );
        }
        has_room
    }

    /// Counts a new hook, unless it exceeds a limit of the node or its tenant's share.
    fn reserve(&self, names: SourceId, bytes: u64, config: &Config) -> bool {
        let tenant = &names.tenant;
        let has_share = self.limits.has_share(tenant, bytes, &config.quarantine)
            || !config.shares_quarantine(tenant);
        if !has_share || !self.limits.reserve(bytes, &config.quarantine) {
            return false;
        }
        let usage = Usage { hooks: 1, bytes };
        self.limits
            .replace_sources(&UsageBySource::new(), &[(names.clone(), usage)].into());
        self.by_source
            .borrow_mut()
            .entry(names)
            .or_default()
            .add(usage);
        self.attributed.set(self.attributed.get() + 1);
        true
    }

    /// Recomputes this core's usage from its shards and its queue, and updates the node's totals. It must not run
    /// while a group is being written, because that group is no longer in the queue.
    fn recount(&self) {
        let mut usage = Usage {
            hooks: self.queue.borrow().len() as u64,
            bytes: self.queue_bytes.get(),
        };
        for store in &self.stores {
            usage.add_shard(&store.state());
        }
        self.limits.replace(self.counted.replace(usage), usage);
    }

    /// Stores a request. The outcome is [`Outcome::Quarantined`] if it is committed.
    pub(super) async fn store(
        self: &Rc<Self>,
        request: &Request,
        source: &Source,
        entry: Entry<'_>,
    ) -> Outcome {
        let config = (self.config)();
        if !limits::admit(
            &self.bucket(source),
            self.limits.now_ns(),
            &config.quarantine,
        ) {
            return Outcome::QuarantineRateLimited;
        }
        match self.commit.admit() {
            Err(ankusa_wal::Refusal::Full) => return Outcome::StoreFull,
            Err(_) => return Outcome::StoreUnavailable,
            Ok(()) if self.queue_bytes.get() >= QUEUE_BYTES_MAX => return Outcome::Overload,
            Ok(()) => {}
        }
        if !self.leaves_room(entry.size, &config) {
            return Outcome::QuarantineFull;
        }
        let envelope = entry::to_envelope(request, source, &entry);
        if !self.reserve(entry.names(), stored_bytes(&envelope), &config) {
            return Outcome::QuarantineFull;
        }
        let (reply, written) = question();
        let to_publish = self.log.as_ref().map(|log| (log, envelope.clone()));
        self.enqueue(Queued {
            envelope,
            entry: entry.value(),
            reply,
        });
        let committed = async {
            let written = written.await.unwrap_or(Err(Outcome::StoreUnavailable));
            match (written, to_publish) {
                (Err(refused), _) => refused,
                (Ok(_), None) => Outcome::Quarantined,
                (Ok(seq), Some((log, envelope))) => {
                    self.publish(log, seq, envelope, &entry.value()).await
                }
            }
        };
        let timeout = async {
            let deadline = Duration::from_millis(config.http.limits.request_deadline_ms);
            self.host.sleep(deadline).await;
            Outcome::StoreUnavailable
        };
        committed.or(timeout).await
    }

    /// Publishes an encrypted copy of a request that is durable at `seq` to the intake log. Returns `Quarantined`
    /// when the log has confirmed it.
    async fn publish(
        &self,
        log: &ShardLog,
        seq: Seq,
        mut envelope: Vec<u8>,
        entry: &[u8],
    ) -> Outcome {
        if planted!(QuarantineAcksOneCopy) {
            return Outcome::Quarantined;
        }
        let store = self.commit.store();
        envelope::assign(&mut envelope, seq, store.writer_id());
        let Some(sealed) = quarantine_keys(&(self.config)()).seal(&envelope, entry) else {
            return Outcome::IntakeUnavailable;
        };
        let confirmed = log.publish_quarantined(&store.state(), seq, &envelope, sealed.into());
        drop(envelope);
        match confirmed.await {
            true => Outcome::Quarantined,
            false => Outcome::IntakeUnavailable,
        }
    }

    fn bucket(&self, source: &Source) -> Arc<TokenBucket> {
        let mut buckets = self.buckets.borrow_mut();
        let bucket = buckets.entry([&*source.tenant, &*source.name].join(&b'/'));
        Arc::clone(bucket.or_insert_with_key(|key| self.limits.bucket(key)))
    }

    fn enqueue(self: &Rc<Self>, hook: Queued) {
        let (counted, bytes) = (self.counted.get(), stored_bytes(&hook.envelope));
        self.counted.set(Usage {
            hooks: counted.hooks + 1,
            bytes: counted.bytes + bytes,
        });
        self.queue_bytes.set(self.queue_bytes.get() + bytes);
        self.queue.borrow_mut().push_back(hook);
        if !self.is_writing.replace(true) {
            self.host
                .spawn(TaskClass::Commit, Box::pin(Rc::clone(self).write_queue()));
        }
    }

    /// Writes the queue, one group at a time, so that accepted hooks keep their turn at the disk.
    async fn write_queue(self: Rc<Self>) {
        while let Some((batch, replies)) = self.next_group() {
            let written = self.commit.write_rows(batch).await.map_err(|error| {
                ankusa_limits::log_limited!(warn, super::refusals::LOG_INTERVAL, %error, "cannot quarantine a hook");
                match error {
                    RowError::TooLarge | RowError::TableFull => Outcome::QuarantineFull,
                    RowError::Unavailable | RowError::Upgrade(_) => Outcome::StoreUnavailable,
                }
            });
            self.recount();
            for (at, reply) in replies.into_iter().enumerate() {
                let written = written.as_ref().map_err(|refused| *refused);
                reply.answer(Ok(written.map(|seqs| seqs[at])));
            }
        }
        self.is_writing.set(false);
    }

    fn next_group(&self) -> Option<(Batch, Vec<Reply>)> {
        let (mut batch, mut replies) = (Batch::default(), Vec::new());
        let mut queue = self.queue.borrow_mut();
        while let Some(hook) = queue.pop_front() {
            if !replies.is_empty() && batch.bytes() + hook.envelope.len() > GROUP_BYTES {
                queue.push_front(hook);
                break;
            }
            self.queue_bytes
                .set(self.queue_bytes.get() - stored_bytes(&hook.envelope));
            batch.quarantine(hook.envelope, &hook.entry);
            replies.push(hook.reply);
        }
        (!replies.is_empty()).then_some((batch, replies))
    }
}

impl<D: Disk> Quarantine<D> {
    /// Whether a release on this core is committing the hook at this moment.
    pub fn is_releasing(&self, id: HookId) -> bool {
        self.releasing.borrow().contains(&id)
    }
}
