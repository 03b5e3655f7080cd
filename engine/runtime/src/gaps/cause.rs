//! Why an event may not have been stored.

use serde::{Deserialize, Serialize};

/// Why events may have been missed. Later releases can add causes.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename = "GapCause", rename_all = "snake_case")]
pub enum Cause {
    Restart,
    Stop,
    Crash,
    Restore,
    Stall,
    Certificate,
    Unready,
    Dropped,
    Refused,
    RateLimited,
    Verification,
    ProviderKey,
    TooLarge,
    UnknownSource,
    InvalidRequest,
    Silence,
    QuarantineExpired,
    MissingSink,
    Connection,
    Starting,
    #[default]
    #[serde(other)]
    Other,
}

impl Cause {
    /// Whether the node took no requests, so that a balancer would have used another one. A balancer may not
    /// notice a bad certificate.
    pub fn is_absence(self) -> bool {
        use Cause::{Crash, Restart, Restore, Stall, Stop, Unready};
        matches!(self, Restart | Stop | Crash | Restore | Stall | Unready)
    }

    /// Whether the report lists it under `down`.
    pub fn is_down(self) -> bool {
        use Cause::{Certificate, Crash, Restart, Restore, Stall, Stop};
        matches!(self, Restart | Stop | Crash | Restore | Stall | Certificate)
    }

    /// Whether it affects every source.
    pub fn is_of_node(self) -> bool {
        self.is_down() || matches!(self, Cause::Unready | Cause::Dropped | Cause::Connection)
    }

    /// Whether the node knows of it only from the requests that it has refused.
    pub fn is_refusal(self) -> bool {
        self.is_unverified() || matches!(self, Cause::Refused | Cause::Dropped)
    }

    /// Whether its gaps consist of single requests. `Starting` is no refusal, because it is known to end with the start.
    pub fn is_of_requests(self) -> bool {
        self.is_refusal() || self == Cause::Starting
    }

    /// Whether a sender without the secret can cause it while the node serves.
    pub fn is_unverified(self) -> bool {
        use Cause::{
            Connection, InvalidRequest, ProviderKey, RateLimited, TooLarge, UnknownSource,
            Verification,
        };
        matches!(
            self,
            RateLimited
                | Verification
                | ProviderKey
                | TooLarge
                | UnknownSource
                | InvalidRequest
                | Connection
        )
    }
}
