//! A store's connection to its log, which ends with the store.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll};

use ankusa_intake::{Answer, Outgoing, Publisher, SinksOf};

/// A publisher that can be released. The engine's tasks can outlive their store, and would otherwise keep the log open.
pub(crate) struct Connection(RefCell<Option<Rc<dyn Publisher>>>);

impl Connection {
    pub(crate) fn new(publisher: Rc<dyn Publisher>) -> Connection {
        Connection(RefCell::new(Some(publisher)))
    }

    /// Releases the publisher. Later records get no answer, so the next open publishes them.
    pub(crate) fn close(&self) {
        self.0.take();
    }

    fn if_open<T>(&self, call: impl FnOnce(&dyn Publisher) -> T) -> Option<T> {
        self.0.borrow().as_deref().map(call)
    }
}

impl Publisher for Connection {
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        now_us: u64,
        deadline_us: u64,
    ) {
        self.if_open(|log| log.publish(records, sinks, now_us, deadline_us));
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        self.if_open(|log| log.poll_answers(cx, out))
            .unwrap_or(Poll::Pending)
    }

    fn tick(&self, now_us: u64, out: &mut Vec<Answer>) {
        self.if_open(|log| log.tick(now_us, out));
    }

    fn outstanding(&self) -> (usize, usize) {
        self.if_open(|log| log.outstanding()).unwrap_or_default()
    }

    fn note_head(&self, head: u64) {
        self.if_open(|log| log.note_head(head));
    }

    fn forget_head(&self) {
        self.if_open(|log| log.forget_head());
    }
}

/// The core's client of the log, and its publisher.
pub(crate) struct LogClient {
    pub(crate) core_log: Rc<ankusa_commit::dual::CoreLog>,
    pub(crate) connection: Rc<Connection>,
}

impl Drop for LogClient {
    fn drop(&mut self) {
        self.core_log.stop();
        self.connection.close();
    }
}
