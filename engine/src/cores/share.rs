//! How the shards of the node share what it may deliver at once.
//!
//! A shard of each core takes hooks: the homes. The others, of a time with more cores, only drain, each with
//! one delivery at a time to a sink and together a quarter of what may be in flight; the homes have the rest.
//! Pure.

use std::rc::Rc;

use ankusa_wal::SinkName;

use crate::config::{Config, DispatchConfig};
use crate::cores::Core;
use crate::delivery::dispatch::{self, Limits, Plan, SinkTable};
use crate::delivery::sinks::CoreSinks;

/// The schedulers of the node's deliveries: one for each shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedulers {
    homes: usize,
    draining: usize,
}

impl Schedulers {
    /// Those of a node.
    pub fn new(cores: usize, shards: usize) -> Schedulers {
        let homes = cores.max(1);
        Schedulers {
            homes,
            draining: shards.saturating_sub(homes),
        }
    }

    /// All of them.
    pub fn count(self) -> usize {
        self.homes + self.draining
    }

    /// What a home may send to one sink at once, of `concurrency`.
    pub fn concurrency(self, concurrency: u64) -> u32 {
        let left = concurrency.saturating_sub(self.draining as u64);
        u32::try_from(left.div_ceil(self.homes as u64).max(1)).unwrap_or(u32::MAX)
    }

    /// What a shard may have in flight, of `inflight` deliveries.
    fn limits(self, config: &DispatchConfig, inflight: u64, is_home: bool) -> Limits {
        let to_drain = match self.draining {
            0 => 0,
            _ => inflight / 4,
        };
        match is_home {
            true => dispatch::limits(config, inflight - to_drain, self.homes),
            false => dispatch::limits(config, to_drain, self.draining),
        }
    }
}

/// The sinks as a shard that only drains has them.
struct Draining(Rc<CoreSinks>);

impl SinkTable for Draining {
    fn is_on_demand(&self, name: &SinkName) -> bool {
        self.0.is_on_demand(name)
    }

    fn plan(&self, name: &SinkName) -> Option<Plan> {
        let plan = self.0.plan(name)?;
        Some(Plan {
            concurrency: 1,
            ..plan
        })
    }
}

impl Core {
    /// The schedulers of the node.
    pub fn schedulers(&self) -> Schedulers {
        Schedulers::new(self.port.cores(), self.shards_of_node)
    }

    /// What a shard of this core delivers to, and how much at once.
    pub fn deliveries(
        &self,
        config: &Config,
        sinks: &Rc<CoreSinks>,
        is_home: bool,
    ) -> (Rc<dyn SinkTable>, Limits) {
        let inflight = self.outside.shares.inflight(config);
        let limits = self
            .schedulers()
            .limits(&config.dispatch, inflight, is_home);
        let table: Rc<dyn SinkTable> = match is_home {
            true => Rc::clone(sinks) as Rc<dyn SinkTable>,
            false => Rc::new(Draining(Rc::clone(sinks))),
        };
        (table, limits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_drain_leave_the_homes_what_is_configured() {
        let config = Config::tryout().dispatch;
        // Cores, shards; to one sink from a home; in flight of a home, and of one that drains.
        for (cores, shards, to_one_sink, of_home, of_other) in [
            (1, 1, 32, 4096, None),
            (4, 2, 8, 1024, None),
            (2, 16, 9, 1536, Some(74)),
            (1, 4, 29, 3072, Some(342)),
            (3, 40, 1, 1024, Some(28)),
        ] {
            let all = Schedulers::new(cores, shards);
            assert_eq!(all.count(), cores.max(shards));
            assert_eq!(all.concurrency(32), to_one_sink, "{all:?}");
            let inflight = |is_home| all.limits(&config, 4096, is_home).inflight_max;
            assert_eq!(inflight(true), of_home, "{all:?}");
            let other = (all.draining > 0).then(|| inflight(false));
            assert_eq!(other, of_other, "{all:?}");
        }
    }
}
