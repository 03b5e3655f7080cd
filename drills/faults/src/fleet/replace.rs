//! Loses a host under load, at a moment when its replacement needs both the backup and the log.

use std::ops::Range;
use std::time::Instant;

use anyhow::Result;

use super::brokers::{Brokers, is_bucket};
use super::host::{Host, Store};
use super::provider::Provider;
use super::until;
use crate::sink::Sink;

/// What is known about a lost host.
pub(super) struct Loss {
    /// From the request for the last backup until the node was dead.
    pub(super) since_backup: Range<Instant>,
    /// The redelivery bound: hooks undelivered in the backup, plus those sent since.
    pub(super) redeliveries_max: usize,
    /// A line for the drill's output.
    pub(super) summary: String,
}

/// Builds a backlog of `hooks` before a backup and as many after it, kills the node, removes its
/// data directory and trims the log up to the backup in `store`. The sink is left stalled.
pub(super) fn lose_host(
    host: &mut Host,
    store: Store,
    provider: &Provider,
    sink: &Sink,
    brokers: &mut Option<Box<dyn Brokers>>,
    hooks: usize,
    before_kill: impl FnOnce() -> Result<()>,
) -> Result<Loss> {
    sink.stall_after(0);
    provider.until_acked(hooks)?;
    if brokers.is_some() {
        // The trim must remove part of the backlog, so the offset must have reached it.
        let mut head = None;
        until("the node's offset to reach the backlog", || {
            let view = host.get("/v1/wal")?;
            head = head.or(view["intake"]["head"].as_u64());
            Ok(head.is_some() && view["intake"]["offset"].as_u64() >= head)
        })?;
    }
    let (requested, acked) = (Instant::now(), provider.ledger().acked_count());
    let backup = host.backup_now(store)?;
    // The backup does not know of these deliveries, so the replacement repeats them.
    sink.stall_after(hooks / 10);
    provider.until_acked(hooks)?;
    if is_bucket(brokers) {
        until("the node to trim its log", || {
            Ok(host.get("/v1/wal")?["intake"]["earliest"].as_u64() > Some(0))
        })?;
    }
    before_kill()?;
    host.kill()?;
    let since_backup = requested..Instant::now();
    let sent_since = provider.next_event() as usize - 1 - acked;
    host.lose()?;
    let mut summary = format!(
        "node {} lost with {} undelivered hooks in its backup and {sent_since} events sent since",
        host.id, backup.hooks
    );
    if let Some(brokers) = brokers.as_mut().filter(|log| !log.is_bucket()) {
        let Some(offset) = backup.offset else {
            anyhow::bail!("backup {} records no log offset", backup.number);
        };
        brokers.trim(backup.partition, offset)?;
        summary += &format!("; log trimmed through offset {offset}");
    }
    Ok(Loss {
        since_backup,
        redeliveries_max: backup.hooks + sent_since,
        summary,
    })
}
