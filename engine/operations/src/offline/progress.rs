//! The progress output of `ankusa recover`.

use std::cell::Cell;
use std::io::{self, IsTerminal};
use std::time::Instant;

use ankusa_cores::log::Topic;
use ankusa_recovery::port::Progress;
use ankusa_runtime::{eprint, eprintln};
use ankusa_wal::ShardId;

/// Returns a callback that shows the progress of a shard's damage check, if stderr is a terminal.
pub(super) fn check_progress_printer(shard: ShardId) -> impl FnMut(u64, u64) {
    let (is_terminal, mut shown) = (io::stderr().is_terminal(), None);
    move |done, of| {
        let percent = (done * 100).checked_div(of).unwrap_or(100);
        if is_terminal && shown.replace(percent) != Some(percent) {
            eprint!("\rshard {shard}: looking for damage, {percent} %\x1b[K\r");
        }
    }
}

/// Returns a callback that prints what recovery is waiting for and, on a terminal, its progress.
pub(super) fn progress_printer(topic: Topic) -> Box<dyn Fn(&Progress)> {
    let is_terminal = io::stderr().is_terminal();
    let printed_at = Cell::new(None::<Instant>);
    Box::new(move |progress| match progress {
        Progress::Waiting(refusal) => eprintln!("waiting: {}", topic.way_on(refusal)),
        // The warning was already logged where it arose.
        Progress::Warning(_) => {}
        Progress::Replaying {
            partition,
            read_below,
            head,
            counts,
        } => {
            // `read_below` can pass `head` if a running node has appended records since the start, as during
            // `rehearse`, which tests a restore while the node runs.
            let head = head.max(read_below);
            let is_due = printed_at
                .get()
                .is_none_or(|at| at.elapsed().as_millis() > 200);
            if is_terminal && (is_due || read_below >= head) {
                printed_at.set(Some(Instant::now()));
                let end = if read_below >= head { "\n" } else { "" };
                eprint!(
                    "\rpartition {partition}: position {read_below} of {head}, {} records, {} \
                     applied\x1b[K{end}",
                    counts.records, counts.applied
                );
            }
        }
        Progress::Republishing(shard) if is_terminal => {
            eprint!("\rshard {shard}: republishing stored hooks\x1b[K\r");
        }
        Progress::Republishing(_) => {}
    })
}
