//! Keeps the backlog within the memory limit, by adjusting the node's limit on live hooks.
//!
//! The limit normally follows the calculated size of the index, so it is the same after a restart. The
//! measured usage is a second bound, for what that calculation misses.
//!
//! A *live* hook is one that the store still holds, and each has an entry in the store's *index* in memory. The thread
//! `memory` measures the process four times per second.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_config::fit::{HOOK_BYTES, SINK_BYTES};
use ankusa_config::memory::{self, MemoryLimit};
use ankusa_cores::NodeState;
use ankusa_limits::budget::{Amount, HOOKS_MIN, PAUSE_PERCENT, Resource};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_ring::lock;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::metrics::{Metric, Registry};

const INTERVAL: Duration = Duration::from_millis(250);
/// Returning freed memory to the system delays allocations, so it is done at most once in this many intervals.
const TRIM_INTERVALS: u32 = 20;
const WARNING_PERCENT: u64 = PAUSE_PERCENT;
const REFUSAL_PERCENT: u64 = 90;

#[derive(Clone, Copy, Debug)]
struct Limits {
    memory: MemoryLimit,
    index_bytes: Option<u64>,
    hooks: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: u64,
    hooks: u64,
    deliveries: u64,
}

impl Limits {
    fn of(config: &Config, memory: MemoryLimit) -> Limits {
        Limits {
            memory,
            index_bytes: config.index_bytes_max(),
            hooks: config.wal.max_live_hooks,
        }
    }

    fn is_above(&self, usage: Usage, percent: u64) -> bool {
        usage.bytes >= self.memory.bytes / 100 * percent
    }

    /// Returns how many live hooks fit in memory, assuming that new hooks have as many sinks as the stored ones.
    /// Returns `HOOKS_MIN` if the memory is nearly full, and `u64::MAX` if the index has no limit.
    fn capacity(&self, usage: Usage) -> u64 {
        if self.is_above(usage, REFUSAL_PERCENT) {
            return HOOKS_MIN;
        }
        let further_sinks = usage.deliveries.saturating_sub(usage.hooks);
        let hook_bytes = HOOK_BYTES + SINK_BYTES * further_sinks / usage.hooks.max(1);
        self.index_bytes
            .map_or(u64::MAX, |bytes| (bytes / hook_bytes).max(HOOKS_MIN))
    }

    fn problem(&self, usage: Usage) -> Option<Problem> {
        let capacity = self.capacity(usage);
        let consequence = if usage.hooks >= capacity / 100 * WARNING_PERCENT {
            format!(
                "It stores {} hooks, and for lack of memory responds 503 at {capacity}.",
                usage.hooks
            )
        } else if self.is_above(usage, WARNING_PERCENT) {
            format!(
                "From {REFUSAL_PERCENT} %, it responds 503 while it stores {HOOKS_MIN} hooks or more."
            )
        } else {
            return None;
        };
        Some(Problem::warning(
            Code::MemoryLow,
            Subject::Node,
            format!(
                "The node uses {} MiB of memory, and {} allows {} MiB. {consequence}",
                usage.bytes >> 20,
                self.memory.origin,
                self.memory.bytes >> 20
            ),
            Advice::new()
                .step("Fix failing sinks and replay their dead letters, or add memory and restart.")
                .run("Find the settings that need too much", "ankusa doctor"),
        ))
    }
}

struct Watch {
    limits: Mutex<Limits>,
    usage: Mutex<Usage>,
}

/// The handle of the thread that watches the memory. Without a known limit there is none.
#[derive(Clone, Default)]
pub struct MemoryWatch(Option<Arc<Watch>>);

/// Starts the thread, if the memory limit is known.
pub fn start(
    state: &NodeState,
    config: &Config,
    registry: &Arc<Registry>,
) -> io::Result<MemoryWatch> {
    let Some(limit) = config.memory_limit() else {
        return Ok(MemoryWatch(None));
    };
    registry.node_set_series(Metric::MemoryLimit, 0, limit.bytes);
    memory::fit_allocator(limit);
    let watch = Arc::new(Watch {
        limits: Mutex::new(Limits::of(config, limit)),
        usage: Mutex::default(),
    });
    let handle = MemoryWatch(Some(Arc::clone(&watch)));
    let budget = state.budgets().get(Resource::LiveHooks);
    let headroom = Arc::clone(state.headroom());
    let registry = Arc::clone(registry);
    let system = state.system().clone();
    state.system().spawn("memory", move || {
        let mut until_trim = 0u32;
        loop {
            let limits = *lock(&watch.limits);
            let usage = Usage {
                bytes: memory::anonymous_bytes().unwrap_or(0),
                hooks: registry.total(Metric::StoreHooks, 0),
                deliveries: registry.total(Metric::StoreDeliveries, 0),
            };
            until_trim = until_trim.saturating_sub(1);
            if until_trim == 0 && limits.is_above(usage, WARNING_PERCENT) {
                memory::release_freed();
                until_trim = TRIM_INTERVALS;
                continue;
            }
            *lock(&watch.usage) = usage;
            headroom.set_memory(usage.bytes, limit.bytes);
            // Hold the lock while setting the limit on live hooks. Otherwise this thread could overwrite the limit that
            // a reload has just set with one that it calculated from the old settings.
            let current = lock(&watch.limits);
            budget.set_limit(Amount::new(
                current.capacity(usage).min(current.hooks),
                u64::MAX,
            ));
            drop(current);
            if let Some(problem) = limits.problem(usage) {
                ankusa_limits::log_limited!(warn, Duration::from_secs(60), "{}", problem.message);
            }
            system.sleep(INTERVAL);
        }
    })?;
    Ok(handle)
}

impl MemoryWatch {
    /// Applies a reloaded `wal.max_live_hooks`.
    pub fn reload(&self, state: &NodeState, config: &Config) {
        let mut hooks = config.wal.max_live_hooks;
        if let Some(watch) = &self.0 {
            let mut limits = lock(&watch.limits);
            *limits = Limits::of(config, limits.memory);
            hooks = hooks.min(limits.capacity(*lock(&watch.usage)));
        }
        let budget = state.budgets().get(Resource::LiveHooks);
        budget.set_limit(Amount::new(hooks, u64::MAX));
    }

    /// The warning that the node is close to its limit, or at it.
    pub fn problem(&self) -> Option<Problem> {
        let watch = self.0.as_ref()?;
        let usage = *lock(&watch.usage);
        lock(&watch.limits).problem(usage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_precedes_each_refusal() {
        let limits = Limits {
            memory: MemoryLimit {
                bytes: 1000,
                origin: "the cgroup",
            },
            index_bytes: Some(10_000 * HOOK_BYTES),
            hooks: 10_000,
        };
        for (bytes, hooks, sinks, capacity, warns) in [
            (100, 0, 0, 10_000, false),
            (799, 7999, 1, 10_000, false),
            (100, 8000, 1, 10_000, true),
            (100, 4000, 5, 5000, true),
            (800, 0, 0, 10_000, true),
            (900, 0, 0, HOOKS_MIN, true),
        ] {
            let usage = Usage {
                bytes,
                hooks,
                deliveries: hooks * sinks,
            };
            assert_eq!(limits.capacity(usage), capacity, "{usage:?}");
            assert_eq!(limits.problem(usage).is_some(), warns, "{usage:?}");
        }
    }
}
