//! The handles through which the admin API reaches the services of its node.

use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};

use ankusa_backup::{Backups, Placement};
use ankusa_cores::Event;
use ankusa_events::Events;
use ankusa_fleet::Membership;
use ankusa_health::Health;
use ankusa_host_loss::Losses;
use ankusa_operations::erasure::Erasures;
use ankusa_operations::reload::requests::Requests;
use ankusa_operations::replayers::JobServices;
use ankusa_problems::CertificateProblem;
use ankusa_runtime::executor::Backend;

use crate::pull;

/// The services of a node. It is assembled before the first core starts, and any thread may hold a clone.
#[derive(Clone)]
pub struct Services {
    /// Requests backups, and tells their age.
    pub backups: Backups,
    /// The archive and the history.
    pub events: Events,
    /// Readiness, uptime and memory.
    pub health: Health,
    /// The hooks that may have been lost with an earlier host.
    pub losses: Losses,
    /// The other nodes, and what is shared with them.
    pub membership: Membership,
    /// The erasures in progress.
    pub erasures: Erasures,
    /// The reloads that wait for the main thread.
    pub reloads: Requests,
    /// Wakes the main thread.
    pub main_thread: Sender<Event>,
    /// The pull port, if a sink needs it.
    pub pull: Option<Arc<pull::Port>>,
    /// Whether the backups are on the data's own disk. A thread sets it soon after the start.
    pub placement: Arc<OnceLock<Placement>>,
    /// With ACME, the reason why the certificate cannot be renewed, if there is one.
    pub certificate_problem: Option<CertificateProblem>,
    /// How the cores do their I/O.
    pub backend: Backend,
}

impl Services {
    /// The part that replay jobs use.
    pub fn for_jobs(&self) -> JobServices {
        JobServices {
            events: self.events.clone(),
            membership: self.membership.clone(),
            backups: self.backups.clone(),
        }
    }
}
