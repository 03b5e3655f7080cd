//! The response bodies of the admin API, such as [`Status`], [`Report`] and [`Hook`]. The node serializes them and the
//! commands deserialize them. [`verdict`] decides from a report whether every event has arrived.
//!
//! The crate does no I/O and starts no task, so its code runs on the caller's thread.
//!
//! `openapi.json` and the console's types are generated from these structs, so a doc comment here is
//! the description that API users read. Members are serialized in the order of the fields.
//!
//! | Member | Field |
//! |---|---|
//! | Always present, can be null | `Option<T>` |
//! | Can be absent, never null | `Option<T>` with `skip_serializing_if` |
//! | Several that are present or absent together | `Option<Struct>` with `flatten`; it always deserializes to `Some` |
//! | One of a set of names | `Reported<T>`, or `String` if no code decides on it, with an `enum` in the schema. Both accept a new name. |

#![warn(unreachable_pub, clippy::print_stderr)]

/// Adds the derives of a response to each struct. A missing member gets its default value and an
/// unknown one is ignored, so that a command works with an older or newer node.
macro_rules! responses {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(default)]
        $item
    )*};
}

mod backfill;
mod events;
mod fleet;
mod hook_history;
mod hooks;
mod jobs;
mod node;
mod preview;
mod report;
mod sources;
mod status;
pub mod verdict;

pub use self::backfill::*;
pub use self::events::*;
pub use self::fleet::*;
pub use self::hooks::*;
pub use self::jobs::*;
pub use self::node::*;
pub use self::report::*;
pub use self::sources::*;
pub use self::status::*;
pub use ankusa_runtime::metrics::minutes::Minute;

responses! {
    /// The body of a response with an error status.
    pub struct Error {
        /// The error code.
        pub error: String,
        /// The query parameter or body field that caused the error.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub key: Option<String>,
        /// With `payload_too_large`, the size limit of a request body in bytes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub limit: Option<usize>,
        /// The cause or the valid values. The wording can change.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// Used instead of `reason` by some errors, such as those of managed sources.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub message: Option<String>,
        /// The replay job that the error refers to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub id: Option<String>,
        /// With `source_has_deliveries`, the deliveries that wait.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pending: Option<u64>,
        /// With `source_has_deliveries`, the attempts in progress.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub inflight: Option<u64>,
    }

    /// The names that identify a sink, or that a filter selects.
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    pub struct Names {
        /// The tenant that owns the source. Null if it is not known, or if a filter does not name one.
        pub tenant: Option<String>,
        /// The name of the source. Null if it is not known, or if a filter does not name one.
        pub source: Option<String>,
        /// The name of the sink. Null if it is not known, or if a filter does not name one.
        pub sink: Option<String>,
    }
}

impl Error {
    /// An error with only its code and, optionally, a reason.
    pub fn new(code: &str, reason: Option<String>) -> Error {
        Error {
            error: code.into(),
            reason,
            ..Error::default()
        }
    }
}

impl Names {
    /// The names of a stored sink. All are null if a repair has discarded them.
    pub fn of(name: Option<&ankusa_wal::SinkName>) -> Names {
        Names {
            tenant: name.map(|name| lossy(&name.tenant)),
            source: name.map(|name| lossy(&name.source)),
            sink: name.map(|name| lossy(&name.name)),
        }
    }

    /// The tenant, the source and the sink, in that order.
    pub fn parts(&self) -> [&Option<String>; 3] {
        [&self.tenant, &self.source, &self.sink]
    }
}

/// Stored bytes as a JSON string. Bytes that are not UTF-8 are replaced.
pub fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Converts a response to a JSON value. This cannot fail, because all map keys are strings.
pub fn to_value(body: impl serde::Serialize) -> serde_json::Value {
    serde_json::to_value(body).unwrap_or_default()
}
