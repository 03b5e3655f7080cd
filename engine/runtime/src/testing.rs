//! Fixtures for the tests of this crate and of those above it. The product does not call them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use ankusa_sha256::Method;
use ankusa_wal::hook::HookExtra;
use ankusa_wal::{HookDraft, HookId, SinkNo, Verification};
use futures_util::FutureExt as _;

use super::hasher::{Hasher, Turn};
use super::metrics::{MetricsConfig, Registry};
use super::system::System;
use crate::executor::{Backend, run_core};

/// Runs a test on a temporary core, on the back end that this host allows.
pub fn on_test_core<T: Send + 'static, F: Future<Output = T> + 'static>(
    main: impl FnOnce() -> F + Send + 'static,
) -> T {
    run_core(&System::REAL, backend(), "test", main).unwrap_or_else(|error| panic!("{error}"))
}

pub(super) fn backend() -> Backend {
    match ankusa_ring::testing::has_io_uring() {
        true => Backend::IoUring,
        false => Backend::Epoll,
    }
}

pub fn one_core() -> Arc<Registry> {
    Registry::new(MetricsConfig {
        cores: 1,
        ..MetricsConfig::default()
    })
}

/// A hook of the source `t/s`.
pub fn draft<'a>(id: HookId, body: &'a [u8], sinks: &'a [SinkNo]) -> HookDraft<'a> {
    HookDraft {
        id,
        received_at_ms: 1,
        tenant: b"t",
        source: b"s",
        method: b"POST",
        target: b"/",
        headers: &[],
        content_type: b"",
        body,
        dedupe_key: None,
        dedupe_ttl_s: 0,
        verification: Verification::None,
        client: ([127, 0, 0, 1], 1).into(),
        extra: HookExtra {
            sinks,
            ..HookExtra::default()
        },
    }
}

/// An executor whose turn the test ends.
#[derive(Default)]
pub struct ManualTurn {
    pub(super) ready_tasks: Cell<usize>,
    pub(super) work: RefCell<Vec<Box<dyn FnOnce()>>>,
    /// The number of tasks in each finished batch.
    pub batches: RefCell<Vec<usize>>,
}

impl Turn for ManualTurn {
    fn ready_tasks(&self) -> usize {
        self.ready_tasks.get()
    }

    fn after_ready(&self, work: Box<dyn FnOnce()>) {
        self.work.borrow_mut().push(work);
    }

    fn wake_first(&self, wakers: Vec<Waker>) {
        self.batches.borrow_mut().push(wakers.len());
    }
}

impl ManualTurn {
    /// A busy core, whose batches take messages of up to 1 KiB, and 4 KiB in all.
    pub fn busy() -> (Rc<ManualTurn>, Rc<Hasher>) {
        let turn = Rc::new(ManualTurn::default());
        turn.ready_tasks.set(10);
        let hasher = Hasher::new(Method::portable(1 << 10, 4 << 10), turn.clone());
        (turn, hasher)
    }

    pub(super) fn end(&self) {
        self.work.take().into_iter().for_each(|work| work());
    }

    /// Polls all tasks in each turn, until they have ended.
    pub fn run<F: Future>(&self, tasks: impl Iterator<Item = F>) -> Vec<F::Output> {
        let mut tasks = Vec::from_iter(tasks.map(|task| (Box::pin(task), None)));
        while tasks.iter().any(|(_, result)| result.is_none()) {
            for (task, result) in tasks.iter_mut().filter(|(_, result)| result.is_none()) {
                *result = task.now_or_never();
            }
            self.end();
        }
        tasks.into_iter().filter_map(|(_, result)| result).collect()
    }
}
