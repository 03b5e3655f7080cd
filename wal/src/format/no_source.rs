//! How a hook is stored that was recovered although its source is not configured, so that its sinks are unknown.

/// The sink of its one dead letter. It is not a valid sink name.
pub const SINK: &[u8] = b"(no source)";

/// The reason of that dead letter.
pub const DEAD_REASON: u8 = 4;
