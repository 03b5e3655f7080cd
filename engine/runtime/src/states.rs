//! The states that a node reports about itself and its peers. Code decides on these types; their words appear only
//! in responses.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! states {
    ($($(#[$doc:meta])* $name:ident { $($(#[$own:meta])* $variant:ident = $word:literal,)+ })+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$own])* #[serde(rename = $word)] $variant,)+
        }

        impl $name {
            pub fn word(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.word())
            }
        }
    )+};
}

states! {
    Mode {
        Disk = "disk",
        Dual = "dual",
        None = "none",
    }

    /// From best to worst.
    StoreState {
        Up = "up",
        Recovering = "recovering",
        Full = "full",
        Stalled = "stalled",
        Down = "down",
    }

    LogState {
        Up = "up",
        Recovering = "recovering",
        Down = "down",
    }

    /// Of the newest backup in any store.
    BackupState {
        Off = "off",
        NoneYet = "none",
        Fresh = "fresh",
        /// Older than `backup.max_age_ms`.
        Stale = "stale",
    }

    /// From best to worst.
    SinkBreaker {
        Closed = "closed",
        HalfOpen = "half_open",
        Open = "open",
    }

    PeerState {
        Live = "live",
        Silent = "silent",
        Rescued = "rescued",
        Retired = "retired",
        NoHeartbeat = "no_heartbeat",
    }

    /// Whether a node without heartbeats runs.
    Presence {
        Running = "running",
        /// It has stopped recently, or this node may be its replacement.
        Unknown = "unknown",
        Absent = "absent",
    }

    RescueState {
        Waiting = "waiting",
        Requested = "requested",
        Running = "running",
        Complete = "complete",
        Incomplete = "incomplete",
        Reopened = "reopened",
    }

    SettingsState {
        Current = "current",
        Unavailable = "unavailable",
        Invalid = "invalid",
        Forked = "forked",
    }
}

/// A state in a response, which can come from a newer release. An unknown word is passed on unchanged.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Reported<T> {
    Known(T),
    Unknown(String),
}

impl<T: Copy> Reported<T> {
    pub fn known(&self) -> Option<T> {
        match self {
            Reported::Known(state) => Some(*state),
            Reported::Unknown(_) => None,
        }
    }
}

impl<T> Default for Reported<T> {
    fn default() -> Self {
        Reported::Unknown(String::new())
    }
}

impl<T> From<T> for Reported<T> {
    fn from(state: T) -> Self {
        Reported::Known(state)
    }
}

impl<T: Copy + PartialEq> PartialEq<T> for Reported<T> {
    fn eq(&self, state: &T) -> bool {
        self.known() == Some(*state)
    }
}

impl<T: fmt::Display> fmt::Display for Reported<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reported::Known(state) => state.fmt(f),
            Reported::Unknown(word) => f.write_str(word),
        }
    }
}

impl<T> schemars::JsonSchema for Reported<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        String::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_of_a_newer_release_is_passed_on() -> serde_json::Result<()> {
        for (word, known) in [
            ("no_heartbeat", Some(PeerState::NoHeartbeat)),
            ("newer", None),
        ] {
            let state: Reported<PeerState> = serde_json::from_value(word.into())?;
            assert_eq!(state.known(), known);
            assert_eq!(state.to_string(), word);
            assert_eq!(serde_json::to_value(state)?, word);
        }
        Ok(())
    }
}
