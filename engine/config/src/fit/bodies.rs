//! Fits the body limit of a preset to the node. Pure.
//!
//! Such a limit is a default, so it follows the other limits, and never makes a configuration invalid.

use super::super::rules::ENVELOPE_BYTES;
use crate::{Config, Place, SourceConfig};

impl Config {
    /// The largest body that a preset can allow on this node.
    pub fn preset_room_bytes(&self) -> u64 {
        let usual = self.http.max_body_bytes;
        if !self.is_unset("http.max_body_bytes") {
            return usual;
        }
        let segment = self.has_wal().then_some(self.wal.segment_bytes - 1);
        let hook_bytes = (self.queue.max_bytes)
            .min(self.dispatch.max_inflight_bytes)
            .min(segment.unwrap_or(u64::MAX));
        let record_bytes = (self.intake.as_ref()).map_or(u64::MAX, |own| own.max_record_bytes);
        (hook_bytes.saturating_sub(self.http.limits.head_bytes))
            .min(record_bytes)
            .saturating_sub(ENVELOPE_BYTES)
            .max(usual)
    }

    /// The body limit of a source, unless it is `http.max_body_bytes`.
    pub fn own_body_bytes(&self, source: &SourceConfig) -> Option<u64> {
        source.max_body_bytes.or_else(|| {
            let bytes = source.preset_body_bytes?.min(self.preset_room_bytes());
            (bytes > self.http.max_body_bytes).then_some(bytes)
        })
    }

    /// The body limit of a source.
    pub fn body_bytes(&self, source: &SourceConfig) -> u64 {
        self.own_body_bytes(source)
            .unwrap_or(self.http.max_body_bytes)
    }

    /// The size of the largest hook that the preset of a source in the file asks for, or 0.
    pub(super) fn wanted_hook_bytes(&self) -> u64 {
        let sources = self.sources.iter();
        let wanted = sources.filter_map(|source| source.preset_body_bytes);
        (wanted.max())
            .filter(|_| self.is_unset("http.max_body_bytes"))
            .map_or(0, |bytes| {
                bytes + self.http.limits.head_bytes + ENVELOPE_BYTES
            })
    }

    /// Updates the limits that `print-config` shows. Call it after a change of any limit that they follow.
    pub(crate) fn show_preset_bodies(&mut self) {
        let presets = (self.sources.iter()).filter(|own| own.preset_body_bytes.is_some());
        let limits = std::collections::HashMap::<_, _>::from_iter(presets.map(|own| {
            let place = Place::of_provider(&own.sender);
            let path = format!("sources.{}.max_body_bytes", own.name);
            (path, self.own_body_bytes(own).map(|bytes| (bytes, place)))
        }));
        // A reload compares the loaded data and not these values, so it sees no change.
        for entry in &mut self.effective {
            (entry.value, entry.place) = match limits.get(&entry.path) {
                Some(Some((bytes, place))) => ((*bytes).into(), place.clone()),
                Some(None) => (serde_json::Value::Null, Place::Default),
                None => continue,
            };
        }
    }

    /// Describes each source of the file that refuses bodies which its provider can send, by its name.
    pub fn short_preset_bodies(&self) -> impl Iterator<Item = (String, String)> {
        self.sources
            .iter()
            .filter_map(|source| Some((source.name.clone(), self.body_shortfall(source)?)))
    }

    /// What to do if the node has no room for the bodies of a preset.
    pub(crate) fn body_shortfall(&self, source: &SourceConfig) -> Option<String> {
        let (wanted, limit) = (source.preset_body_bytes?, self.body_bytes(source));
        let (provider, mib) = (&source.sender, wanted >> 20);
        (limit < wanted).then(|| format!(
            "{provider} can send bodies of {mib} MiB, but the node allows {limit} bytes: set `max_body_bytes: {mib}MiB`, and raise any limit that check-config then names"
        ))
    }
}
