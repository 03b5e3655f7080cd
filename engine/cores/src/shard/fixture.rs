//! The parts of a shard on a simulated disk, for the tests of this crate and of those above it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::group::{GroupLimits, QueueLimits};
use ankusa_config::Config;
use ankusa_delivery::ReplayId;
use ankusa_delivery::dispatch::{
    Attempt, AttemptOutcome, Limits, NO_SOURCE, Plan, RetryPolicy, SinkTable, Target,
};
use ankusa_runtime::metrics::{Registry, SinkLabel};
use ankusa_wal::disk::sim::SimDisk;
use ankusa_wal::sim::SimHost;
use ankusa_wal::{Envelope, HookId, Host, SinkName, StoreConfig};

use super::ShardParts;
use super::observe::CoreObserver;

/// A sink that records the ids and the bodies that it receives.
#[derive(Default)]
pub struct Given(pub RefCell<Vec<HookId>>, pub RefCell<Vec<Vec<u8>>>);

impl Target for Given {
    fn deliver<'a>(&'a self, envelope: &'a [u8], _: Option<ReplayId>) -> Attempt<'a> {
        Box::pin(async move {
            let hook = Envelope::parse(envelope).expect("a stored hook");
            self.0.borrow_mut().push(hook.id);
            self.1.borrow_mut().push(hook.body.to_vec());
            AttemptOutcome::Delivered
        })
    }
}

/// Has every sink except the placeholder for an unknown source.
pub(super) struct OneSink(pub Rc<Given>, pub SinkLabel);

impl SinkTable for OneSink {
    fn plan(&self, name: &SinkName) -> Option<Plan> {
        (*name.name != *NO_SOURCE).then(|| Plan {
            target: Rc::clone(&self.0) as Rc<dyn Target>,
            concurrency: 8,
            retry: RetryPolicy::default(),
            timeout_ms: 1_000,
            paused: false,
            label: self.1,
        })
    }
}

/// A shard in `disk` mode that delivers to `given`.
pub fn parts(
    host: &Rc<SimHost>,
    disk: &SimDisk,
    given: &Rc<Given>,
    registry: &Arc<Registry>,
    config: &Config,
) -> ShardParts<SimDisk> {
    ShardParts {
        disk: disk.clone(),
        host: Rc::clone(host) as Rc<dyn Host>,
        store: StoreConfig {
            store_uuid: [5; 16],
            segment_bytes: 256 << 10,
            group_bytes_max: 32 << 10,
            min_free_bytes: 0,
            ..StoreConfig::default()
        },
        queue: QueueLimits {
            records_max: 100,
            bytes_max: 1 << 20,
            deadline_us: 15_000_000,
        },
        group: GroupLimits {
            bytes_max: 32 << 10,
            records_max: 64,
        },
        deliveries: Limits::default(),
        observer: CoreObserver::new(registry, 0, config).expect("core 0 has metrics"),
        sinks: Rc::new(OneSink(Rc::clone(given), registry.sink("x"))),
        log: None,
    }
}
