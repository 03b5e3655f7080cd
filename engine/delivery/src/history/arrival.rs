//! What the history records about the arrival of a request.

use ankusa_wal::{HookId, Seq};

/// What became of a request.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    Accepted {
        seq: Seq,
        sinks: u16,
        commit_us: u32,
    },
    Quarantined(&'static str),
    Refused(&'static str),
}

/// What became of a hook that was released from quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleasedAs {
    /// It is stored under its id.
    Hook,
    /// Its event had already been accepted.
    Duplicate,
    /// It was a batch, and its elements are stored under their own ids.
    Elements,
}

impl ReleasedAs {
    /// The state of a hook that gets no deliveries. It is stored in the history.
    pub fn state(self) -> Option<&'static str> {
        match self {
            ReleasedAs::Hook => None,
            ReleasedAs::Duplicate => Some("duplicate"),
            ReleasedAs::Elements => Some("split"),
        }
    }
}

/// A request, without its headers, query and body. Unknown values are empty.
pub struct Arrival<'a> {
    pub id: HookId,
    pub fate: Fate,
    pub tenant: &'a [u8],
    pub source: &'a [u8],
    pub body_bytes: Option<u64>,
    /// The dedupe key and the event type. For a refusal, the client's address and an unknown path.
    pub details: [&'a [u8]; 2],
    /// The group, the id of the batch, and the sink that decides the hook.
    pub tags: [&'a [u8]; 3],
}
