//! The work of a node, apart from hooks, that a rescue does not take over.

use ankusa_wal::State;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::cores::Core;
use crate::health::lifecycle;
use crate::jobs::redrive;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Unfinished {
    lifecycle_events: u64,
    /// The ids of the replay jobs that have not ended.
    replays: Vec<String>,
}

impl Unfinished {
    /// `state` is that of shard 0, where the jobs run that read the archive or the history.
    pub(crate) fn of(config: &Config, state: &State) -> Unfinished {
        let jobs = redrive::parts(state).filter(|(_, part)| !part.state.is_ended());
        Unfinished {
            lifecycle_events: lifecycle::pending(config, state),
            replays: jobs.map(|(_, part)| part.id.to_string()).collect(),
        }
    }

    /// Runs on core 0.
    pub(crate) fn of_core(core: &Core) -> Unfinished {
        let home = core.home();
        (home.map(|home| Unfinished::of(&core.config.borrow(), &home.store.state())))
            .unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Unfinished::default()
    }

    /// What the operator must do about each kind of work.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let (events, replays) = (self.lifecycle_events, self.replays.join(", "));
        let events = (events > 0).then(|| {
            format!("{events} lifecycle events were not delivered, so their consumer must read the sources again")
        });
        let replays = (!replays.is_empty())
            .then(|| format!("replay {replays} had not finished, and must be started again"));
        events.into_iter().chain(replays)
    }
}
