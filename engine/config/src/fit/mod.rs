//! Fits default limits to the host. A key that the operator has set is never changed.
//!
//! This happens at startup and not in a load, because a command's shell has other limits than the service.

mod bodies;
pub(crate) mod many_cores;
pub(crate) mod memory;
mod sync;
#[cfg(test)]
mod tests;
pub(crate) mod volume;

pub use many_cores::FEW_CORES;
pub use memory::{FILE_TRANSFER_BYTES, HOOK_BYTES, SINK_BYTES};
pub use volume::{Volume, free_bytes};

use super::rules::ENVELOPE_BYTES;
use super::{Config, Cores, Place, cpus};
use crate::memory::MemoryLimit;

const MIB: u64 = 1 << 20;

/// What the node has found and changed at startup.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Fit {
    memory: Option<MemoryLimit>,
    lowered: Vec<(Setting, u64)>,
    raised: Vec<(Setting, u64)>,
    disk: Option<sync::DataDisk>,
}

/// A key whose default depends on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setting {
    Segment,
    LiveHooks,
    DedupeKeys,
    Queue,
    Inflight,
    Pending,
    PendingRecords,
    History,
}

impl Setting {
    fn path(self) -> &'static str {
        match self {
            Setting::Segment => "wal.segment_bytes",
            Setting::LiveHooks => "wal.max_live_hooks",
            Setting::DedupeKeys => "dedupe.max_keys",
            Setting::Queue => "queue.max_bytes",
            Setting::Inflight => "dispatch.max_inflight_bytes",
            Setting::Pending => "intake.pending.max_bytes",
            Setting::PendingRecords => "intake.pending.max_records",
            Setting::History => "history.max_bytes",
        }
    }
}

fn describe(values: &[(Setting, u64)]) -> Option<String> {
    let texts = Vec::from_iter(
        values
            .iter()
            .map(|(key, value)| format!("{} = {value}", key.path())),
    );
    (!texts.is_empty()).then(|| texts.join(", "))
}

impl Config {
    /// The lowered defaults as `key = value`, if there are any.
    pub fn lowered_defaults(&self) -> Option<String> {
        describe(&self.runtime.fit.lowered)
    }

    /// The same for the raised ones.
    pub fn raised_defaults(&self) -> Option<String> {
        describe(&self.runtime.fit.raised)
    }

    /// Gives a reloaded configuration the defaults of the running one.
    pub fn inherit_fit(&mut self, old: &Config) {
        let fit = &old.runtime.fit;
        for (setting, value) in &fit.lowered {
            self.lower_default(*setting, *value);
        }
        for (setting, value) in &fit.raised {
            self.raise_default(*setting, *value);
        }
        if let Some(disk) = fit.disk {
            self.fit_sync(disk);
        }
        self.runtime.fit = fit.clone();
        self.show_preset_bodies();
    }

    pub fn core_count(&self) -> u64 {
        match &self.node.cores {
            Cores::All => cpus::usable_count() as u64,
            Cores::Count(count) => u64::from(*count),
            Cores::List(list) => list.len() as u64,
        }
    }

    fn largest_hook_bytes(&self) -> u64 {
        self.largest_body().0 + self.http.limits.head_bytes + ENVELOPE_BYTES
    }

    fn effective_number(&self, path: &str) -> Option<u64> {
        let entry = self.effective.iter().find(|entry| entry.path == path)?;
        entry.value.as_u64()
    }

    fn setting(&self, setting: Setting) -> u64 {
        self.effective_number(setting.path()).unwrap_or(0)
    }

    fn has_default(&self, setting: Setting) -> bool {
        self.is_unset(setting.path())
    }

    fn is_unset(&self, path: &str) -> bool {
        let entry = self.effective.iter().find(|entry| entry.path == path);
        entry.is_some_and(|entry| entry.place == Place::Default)
    }

    fn lower_default(&mut self, setting: Setting, value: u64) {
        if !self.has_default(setting) || value >= self.setting(setting) {
            return;
        }
        if let Some(field) = self.field(setting) {
            *field = value.min(*field);
        }
        self.set_effective(setting.path(), value);
        self.runtime.fit.lowered.push((setting, value));
    }

    fn raise_default(&mut self, setting: Setting, value: u64) {
        let default = self.setting(setting);
        if !self.has_default(setting) || value <= default {
            return;
        }
        if let Some(field) = self.field(setting) {
            *field = value;
            self.set_effective(setting.path(), value);
            self.runtime.fit.raised.push((setting, value));
        }
    }

    fn field(&mut self, setting: Setting) -> Option<&mut u64> {
        match setting {
            Setting::Segment => Some(&mut self.wal.segment_bytes),
            Setting::LiveHooks => Some(&mut self.wal.max_live_hooks),
            Setting::DedupeKeys => Some(&mut self.dedupe.max_keys),
            Setting::Queue => Some(&mut self.queue.max_bytes),
            Setting::Inflight => Some(&mut self.dispatch.max_inflight_bytes),
            Setting::Pending => self
                .intake
                .as_mut()
                .map(|intake| &mut intake.pending_max_bytes),
            Setting::PendingRecords => self
                .intake
                .as_mut()
                .map(|intake| &mut intake.pending_max_records),
            Setting::History => Some(&mut self.history.max_bytes),
        }
    }

    fn set_effective(&mut self, path: &str, value: impl Into<serde_json::Value>) {
        // A reload compares the loaded data and not this value, so it sees no change.
        if let Some(entry) = self.effective.iter_mut().find(|entry| entry.path == path) {
            entry.value = value.into();
        }
    }
}
