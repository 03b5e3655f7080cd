//! The work of a node, apart from hooks, that a rescue does not take over.
//!
//! A *rescue* copies a node's undelivered hooks to another node. Undelivered lifecycle events and unfinished replay
//! jobs stay behind, so heartbeats report them, and the rescue warns the operator.

use ankusa_config::Config;
use ankusa_cores::Core;
use ankusa_health::lifecycle;
use ankusa_jobs::replay;
use ankusa_wal::State;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unfinished {
    lifecycle_events: u64,
    /// The ids of the replay jobs that have not ended.
    replays: Vec<String>,
}

impl Unfinished {
    /// Reads the unfinished work from `state`, which must be that of shard 0. The jobs that read the archive or the
    /// history run there.
    pub fn of(config: &Config, state: &State) -> Unfinished {
        let jobs = replay::parts(state).filter(|(_, part)| !part.state.is_ended());
        Unfinished {
            lifecycle_events: lifecycle::pending(config, state),
            replays: jobs.map(|(_, part)| part.id.to_string()).collect(),
        }
    }

    /// Reads the unfinished work of this node. Must run on core 0.
    pub fn of_core(core: &Core) -> Unfinished {
        let home = core.home();
        (home.map(|home| Unfinished::of(&core.config(), &home.store.state()))).unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        *self == Unfinished::default()
    }

    /// What the operator must do about each kind of work.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let (events, replays) = (self.lifecycle_events, self.replays.join(", "));
        let events = (events > 0).then(|| {
            format!("{events} lifecycle events were not delivered, so their consumer must read the sources again")
        });
        let replays = (!replays.is_empty())
            .then(|| format!("replay {replays} had not finished, and must be started again"));
        events.into_iter().chain(replays)
    }
}
