//! Divides the memory limit among the index, the dedupe keys and the buffers. Pure.

use super::{MIB, Setting};
use crate::Config;
use crate::memory::MemoryLimit;

const CONNECTION_PERCENT: u64 = 15;
/// Enough for the verification of one request, and for a few hundred connections.
const CONNECTION_BYTES_MIN: u64 = 8 * MIB;
/// It also limits the time that a core takes to rank its unverified streams.
const CONNECTION_BYTES_PER_CORE_MAX: u64 = 256 * MIB;

const TRANSFER_PERCENT: u64 = 5;
/// The buffers of one upload or download.
pub const FILE_TRANSFER_BYTES: u64 = 40 * MIB;
const FILE_TRANSFERS_MAX: u64 = 8;
/// A small request with its thread and its connection.
const REQUEST_BYTES: u64 = 4 * MIB;
const REQUESTS_MAX: u64 = 16;

/// The index entry of a hook with one sink, and what each further sink adds with its place in the scheduler.
pub const HOOK_BYTES: u64 = 96;
pub const SINK_BYTES: u64 = 24;
const KEY_BYTES: u64 = 48;
/// What no key limits: the side threads, and the I/O buffers and caches of each core.
const PROCESS_BYTES: u64 = 64 * MIB;
const CORE_BYTES: u64 = 48 * MIB;
const INDEX_PERCENT: u64 = 30;
const KEYS_PERCENT: u64 = 25;
const QUEUE_PERCENT: u64 = 10;
const PENDING_PERCENT: u64 = 5;
/// The shares of the queue, the pending hooks and the deliveries, which are unused until recovery has ended.
const RECOVERY_PERCENT: u64 = 20;
const RECOVERY_BYTES_MAX: u64 = 1024 * MIB;
/// After a restart, the node publishes its pending hooks before it accepts new ones.
const PENDING_BYTES_MAX: u64 = 1024 * MIB;
/// About the ratio of the defaults of the two pending limits.
const PENDING_RECORDS_PER_MIB: u64 = 195;

/// The part of the memory for one setting.
struct Share {
    setting: Setting,
    percent: u64,
    /// The memory per unit of the setting.
    unit_bytes: u64,
    /// The lowest value that works with the other settings.
    min: u64,
}

impl Config {
    /// Applies `node.memory_bytes`, or else the limit that was detected.
    pub fn fit_memory(&mut self, detected: Option<MemoryLimit>) {
        let origin = "node.memory_bytes";
        let chosen = self.effective_number(origin);
        let Some(limit) = chosen
            .map(|bytes| MemoryLimit { bytes, origin })
            .or(detected)
        else {
            return;
        };
        self.runtime.fit.memory = Some(limit);
        for share in self.memory_shares(limit) {
            let value = self.share_bytes(limit, share.percent) / share.unit_bytes;
            self.lower_default(share.setting, value.max(share.min));
        }
        self.show_preset_bodies();
        // For these sources, the pending limits decide how long an outage loses no event.
        if self
            .catalog()
            .iter()
            .any(|source| self.keeps_in_outage(source.as_written()))
        {
            let bytes = self
                .share_bytes(limit, PENDING_PERCENT)
                .min(PENDING_BYTES_MAX);
            self.raise_default(Setting::Pending, bytes);
            self.raise_default(
                Setting::PendingRecords,
                bytes / MIB * PENDING_RECORDS_PER_MIB,
            );
        }
    }

    /// `None` before [`Config::fit_memory`].
    pub fn memory_limit(&self) -> Option<MemoryLimit> {
        self.runtime.fit.memory
    }

    /// The memory for the index of stored hooks. `None` if the operator has set their number.
    pub fn index_bytes_max(&self) -> Option<u64> {
        let limit = self
            .memory_limit()
            .filter(|_| self.has_default(Setting::LiveHooks))?;
        Some(self.share_bytes(limit, INDEX_PERCENT))
    }

    /// The largest form that is parsed for verification. That takes twice its size, which must leave half of the
    /// memory for connections to others.
    pub fn form_bytes_max(&self) -> u64 {
        self.connection_bytes_max() / 4
    }

    /// The memory for unverified connections, handshakes, streams and heads.
    pub fn connection_bytes_max(&self) -> u64 {
        let share = (self.memory_limit()).map_or(u64::MAX, |limit| {
            self.share_bytes(limit, CONNECTION_PERCENT)
        });
        share.clamp(
            CONNECTION_BYTES_MIN,
            CONNECTION_BYTES_PER_CORE_MAX * self.core_count().max(1),
        )
    }

    /// The memory for the parallel requests of one task to a bucket.
    pub fn transfer_bytes(&self) -> u64 {
        let share = self
            .memory_limit()
            .map_or(u64::MAX, |limit| self.share_bytes(limit, TRANSFER_PERCENT));
        share.min(FILE_TRANSFERS_MAX * FILE_TRANSFER_BYTES)
    }

    /// The memory in which a recovery or a rescue works out which deliveries a lost host has made.
    pub fn recovery_bytes(&self) -> usize {
        let share = self
            .memory_limit()
            .map_or(u64::MAX, |limit| self.share_bytes(limit, RECOVERY_PERCENT));
        share.min(RECOVERY_BYTES_MAX) as usize
    }

    /// How many files a task copies at once.
    pub fn parallel_files(&self) -> usize {
        (self.transfer_bytes() / FILE_TRANSFER_BYTES).max(1) as usize
    }

    /// How many small requests a task makes at once.
    pub fn parallel_requests(&self) -> usize {
        (self.transfer_bytes() / REQUEST_BYTES).clamp(1, REQUESTS_MAX) as usize
    }

    /// Advice if the node would exceed its memory with every setting at its limit.
    pub fn memory_excess(&self) -> Option<String> {
        let limit = self.memory_limit()?;
        let mut total = self.fixed_bytes();
        let mut keys = Vec::new();
        for share in self.memory_shares(limit) {
            let bytes = self.setting(share.setting) * share.unit_bytes;
            total += bytes;
            if !self.has_default(share.setting) && bytes > self.share_bytes(limit, share.percent) {
                keys.push(share.setting.path());
            }
        }
        if keys.is_empty() {
            keys = vec!["node.cores", "http.max_body_bytes"];
        }
        (total > limit.bytes).then(|| {
            format!(
                "the settings can take {} MiB of memory, but {} allows {} MiB; add memory, or lower {}",
                total / MIB,
                limit.origin,
                limit.bytes / MIB,
                keys.join(" or ")
            )
        })
    }

    /// The memory of a node that has room for this many dedupe keys.
    pub fn memory_for_keys(&self, keys: u64) -> u64 {
        let shares = keys.saturating_mul(KEY_BYTES * 100 / KEYS_PERCENT);
        shares.saturating_add(self.fixed_bytes().min(shares))
    }

    fn fixed_bytes(&self) -> u64 {
        PROCESS_BYTES + CORE_BYTES * self.core_count()
    }

    fn share_bytes(&self, limit: MemoryLimit, percent: u64) -> u64 {
        (limit.bytes - self.fixed_bytes().min(limit.bytes / 2)) / 100 * percent
    }

    /// The shares leave room for a start, which needs the memory of the keys twice.
    fn memory_shares(&self, limit: MemoryLimit) -> Vec<Share> {
        let table = |setting, percent, unit_bytes| Share {
            setting,
            percent,
            unit_bytes,
            min: 1000,
        };
        let buffer = |setting, percent, min| Share {
            setting,
            percent,
            unit_bytes: 1,
            min,
        };
        // The body limit of a preset shrinks to the queue's share, and the deliveries then need room for one such hook.
        let preset_bytes = (self.wanted_hook_bytes()).min(self.share_bytes(limit, QUEUE_PERCENT));
        let mut shares = vec![
            table(Setting::DedupeKeys, KEYS_PERCENT, KEY_BYTES),
            buffer(Setting::Queue, QUEUE_PERCENT, self.largest_hook_bytes()),
            buffer(
                Setting::Inflight,
                5,
                self.largest_hook_bytes().max(preset_bytes),
            ),
        ];
        if self.has_wal() {
            shares.push(table(Setting::LiveHooks, INDEX_PERCENT, HOOK_BYTES));
            shares.push(buffer(Setting::History, 3, MIB));
        }
        if let Some(intake) = &self.intake {
            shares.push(buffer(
                Setting::Pending,
                PENDING_PERCENT,
                intake.max_record_bytes,
            ));
        }
        shares
    }
}
