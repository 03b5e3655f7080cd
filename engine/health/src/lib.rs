//! What a node knows about its own condition, and how it tells others.
//!
//! - [`readiness`] decides whether the node can commit a hook now, for `/ready`.
//! - [`traffic`] finds the sources that refuse their provider's hooks or receive none.
//! - [`counts`] keeps the hourly counts behind `ankusa report`.
//! - [`gaps`] and [`uptime`] record the *gaps*: the periods in which an event may not have been stored.
//! - [`memory`] keeps the backlog within the memory limit.
//! - [`lifecycle`] and [`notifications`] tell the lifecycle sinks about changed sources and about problems.
//!
//! [`Health`] is the handle that the cores and the other services share. The uptime and the memory watch each have a
//! thread. The readiness check and the counts run on every core, and the other tasks on core 0.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod counts;
pub mod gaps;
pub mod lifecycle;
mod losses;
pub mod memory;
pub mod notifications;
pub mod readiness;
mod ready_cache;
pub mod traffic;
pub mod uptime;

pub use losses::{QuarantineLoss, WARNING_MS, was_quarantining};

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use ankusa_backup::Backups;
use ankusa_cores::PerCore;
use ankusa_runtime::names::SourceId;

use crate::memory::MemoryWatch;
use crate::ready_cache::ReadyCache;
use crate::uptime::Uptime;

/// The handle of a node's readiness, uptime and memory watch. Clones share them.
#[derive(Clone)]
pub struct Health {
    backups: Backups,
    uptime: Arc<Uptime>,
    memory: MemoryWatch,
    quarantine_loss: Option<QuarantineLoss>,
    ready: PerCore<ReadyCache>,
    /// Each source with an ordered sink that has recently accepted a hook.
    ordered_sources: Arc<Mutex<BTreeSet<SourceId>>>,
}

impl Health {
    /// Creates the handle. `quarantine_loss` is set if the restore of this store may have lost quarantined hooks.
    pub fn new(
        cores: usize,
        backups: Backups,
        uptime: Arc<Uptime>,
        memory: MemoryWatch,
        quarantine_loss: Option<QuarantineLoss>,
    ) -> Health {
        Health {
            backups,
            uptime,
            memory,
            quarantine_loss,
            ready: PerCore::new(cores),
            ordered_sources: Arc::default(),
        }
    }

    /// When the node has served, and the time that it trusts.
    pub fn uptime(&self) -> &Arc<Uptime> {
        &self.uptime
    }

    /// Keeps the node within its memory limit.
    pub fn memory(&self) -> &MemoryWatch {
        &self.memory
    }

    /// Each source with an ordered sink that has recently accepted a hook.
    pub fn ordered_sources(&self) -> BTreeSet<SourceId> {
        ankusa_ring::lock(&self.ordered_sources).clone()
    }
}
