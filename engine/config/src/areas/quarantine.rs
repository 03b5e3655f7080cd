//! `quarantine.*`: the limits on hooks that are kept after they failed verification.

use crate::key::{Key, Unit};
use crate::values::Reader;

/// `quarantine.*`. All limits apply to the whole node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuarantineConfig {
    /// Hooks per second and source.
    pub rate: u64,
    /// Hooks that a source may add at once.
    pub burst: u64,
    /// The total stored size.
    pub max_bytes: u64,
    /// The number of hooks.
    pub max_hooks: u64,
    /// Days until a hook is deleted; 0 disables deletion.
    pub retention_days: u64,
    /// The file sets no retention, so a request that may be a provider's acknowledged event never expires.
    pub keeps_acknowledged: bool,
}

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::int("quarantine.rate", 1, 1_000_000, Unit::Of("hooks"), "Hooks per second that each source may add to the quarantine. Further requests get 429.").or("20").live(),
    Key::int("quarantine.burst", 1, 1_000_000, Unit::Of("hooks"), "Hooks that a source may add at once before `rate` applies.").or("100").live(),
    Key::int("quarantine.max_bytes", 1 << 10, 1 << 40, Unit::Bytes, "Maximum stored size of the node's quarantined hooks. Further requests get 503.").or("1073741824").live(),
    Key::int("quarantine.max_hooks", 1, 1_000_000, Unit::Of("hooks"), "Maximum number of the node's quarantined hooks. Further requests get 503.").or("250000").live(),
    Key::int("quarantine.retention_days", 0, 3650, Unit::Of("days"), "Days after which a quarantined hook is deleted; with 0, never. If absent, only stray requests and decisions are deleted.").or("14").live(),
];

impl QuarantineConfig {
    pub fn read(r: &Reader<'_>) -> QuarantineConfig {
        QuarantineConfig {
            rate: r.int("rate"),
            burst: r.int("burst"),
            max_bytes: r.int("max_bytes"),
            max_hooks: r.int("max_hooks"),
            retention_days: r.int("retention_days"),
            keeps_acknowledged: !r.has("retention_days"),
        }
    }
}
