//! Tries the permissions that a starting node needs on a broker, for `doctor` and `rehearse`. Blocking.

use std::pin::pin;
use std::time::{Duration, Instant};

use ankusa_intake::{AskError, From, IntakeLog, ReplayRequest};
use futures_lite::future::{block_on, poll_once};

/// How long a broker has to refuse the read of an empty partition.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Appends a probe record, which every reader skips.
///
/// IMPORTANT: do not call this for a log in a bucket. The running node would find an object that it has not
/// written, and conclude that another node has its ID.
pub fn try_write(log: &dyn IntakeLog, node: &str) -> Result<(), AskError> {
    let partition = block_on(log.assign_partition(node))?;
    block_on(log.confirmed_head(partition)).map(drop)
}

/// Reads the newest record of the node's partition, or waits for the first.
pub fn try_read(log: &dyn IntakeLog, node: &str) -> Result<(), AskError> {
    let partition = block_on(log.assign_partition(node))?;
    let bounds = block_on(log.bounds(partition))?;
    let position = bounds.head.saturating_sub(1).max(bounds.earliest);
    let mut replay = log.replay(ReplayRequest {
        node: node.into(),
        partition,
        from: From::Position(position),
        below: Some(position + 1),
        chunk_records: 1,
        chunk_bytes: 1,
        is_urgent: false,
    });
    let mut chunk = pin!(replay.next());
    if position < bounds.head {
        return block_on(chunk).transpose().map(drop);
    }
    let started = Instant::now();
    while started.elapsed() < EMPTY_TIMEOUT {
        match block_on(poll_once(&mut chunk)) {
            Some(Some(Err(error @ AskError::Denied(_)))) => return Err(error),
            Some(_) => break,
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Ok(())
}
