//! A simulated archive store behind the node's real feeder. It is slow, confirms out of order, and
//! forgets unfinished writes when the node dies.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::group::Commit;
use ankusa_events::archive::{Batch, Feeder, Outlet};
use ankusa_wal::disk::sim::SimDisk;
use ankusa_wal::{Host, TaskClass};

use super::book::{Book, Hex, Kind};

const WRITES_MAX: usize = 3;
const TICK: Duration = Duration::from_millis(50);
/// The duration of a write. The longest stands for an outage.
const DELAYS_MS: [u64; 5] = [0, 1, 20, 200, 5_000];

struct SimArchive {
    host: Rc<dyn Host>,
    book: Rc<Book>,
    writes: Rc<Cell<usize>>,
}

impl Outlet for SimArchive {
    fn has_room(&self) -> bool {
        self.writes.get() < WRITES_MAX
    }

    fn send(&self, batch: Batch) {
        let (book, writes) = (Rc::clone(&self.book), Rc::clone(&self.writes));
        let delay_ms = DELAYS_MS[self.host.random() as usize % DELAYS_MS.len()];
        let delay = self.host.sleep(Duration::from_millis(delay_ms));
        writes.set(writes.get() + 1);
        let write = async move {
            delay.await;
            for envelope in batch.envelopes() {
                if let Some((_, id, _)) = book.recognise(envelope) {
                    let life = book.life.get();
                    if book.archived.borrow_mut().insert(id, life) == Some(life) {
                        let text = format!("{} was archived twice in life {life}", Hex(&id));
                        book.broken(Kind::ExtraDelivery, text);
                    }
                }
                batch.receipt().confirm_one();
            }
            writes.set(writes.get() - 1);
        };
        self.host.spawn(TaskClass::Maintenance, Box::pin(write));
    }
}

/// Archives the hooks of a shard until the node dies.
pub(super) fn start(host: &Rc<dyn Host>, commit: Commit<SimDisk>, book: &Rc<Book>) {
    let mut feeder = Feeder::new(commit, Rc::clone(host));
    let archive = SimArchive {
        host: Rc::clone(host),
        book: Rc::clone(book),
        writes: Rc::default(),
    };
    let task = async move {
        loop {
            if !feeder.step(&archive).await {
                archive.host.sleep(TICK).await;
            }
        }
    };
    host.spawn(TaskClass::Dispatch, Box::pin(task));
}

/// After the drain, every acknowledged hook must be archived.
pub(super) fn judge(book: &Book) {
    let (requests, archived) = (book.requests.borrow(), book.archived.borrow());
    let answers = requests.values().flat_map(|sent| &sent.answers);
    for id in answers.filter_map(|answer| answer.id) {
        if !archived.contains_key(&id) {
            book.broken(Kind::Missing, format!("{} is not archived", Hex(&id)));
        }
    }
}
