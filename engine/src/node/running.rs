//! The state that the node needs to start, reload and stop its cores, and that the services cannot reach.
//!
//! Each core has one [`Running`], which stays on its thread and holds its `Control`. All cores share one [`Process`].
//! A message to a core gets only the `Core`, so [`Owners`] finds the `Running` that belongs to it.

use std::cell::RefCell;
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ankusa_admin::Services;
use ankusa_commit::dual::CoreLog;
use ankusa_cores::ingest::StartupRefusals;
use ankusa_cores::log::LazyPublisher;
use ankusa_cores::{Control, Core, Event, Flag, PerCore, Place, Prepared};
use ankusa_net::server::Gauges;
use ankusa_net::tls::CurrentIdentity;
use ankusa_runtime::RecentHooks;
use ankusa_runtime::retention::RetentionHold;

/// What the cores of a process share to start and stop.
pub(crate) struct Process {
    pub(crate) owners: Owners,
    /// The serving cores that have not finished their deliveries for a shutdown.
    pub(super) busy_cores: AtomicU64,
    pub(super) retention: Arc<RetentionHold>,
    /// A checksum of the URL of each recent hook with a dedupe key.
    pub(super) recent_urls: Arc<RecentHooks>,
    pub(super) startup_refusals: Option<Arc<StartupRefusals>>,
    /// The certificate of the admin port.
    pub(super) admin_tls: Option<CurrentIdentity>,
}

/// The owner of one core.
pub(crate) struct Running {
    control: Control,
    pub(crate) services: Services,
    pub(super) process: Arc<Process>,
    /// The core's client of the intake log.
    pub(super) log: RefCell<Option<Rc<CoreLog>>>,
    /// The publisher of `log`. It fails every record until its client has started.
    pub(super) publisher: Rc<LazyPublisher>,
    /// Set when the recovery at the start is complete.
    pub(super) may_serve: Flag,
    /// The gauges of the core's HTTP server.
    pub(super) server: RefCell<Option<Arc<Gauges>>>,
    /// The admin port, on the core that serves it.
    pub(super) admin: Rc<RefCell<Option<ankusa_net::web::WebServer>>>,
    /// A reloaded configuration that is prepared but not yet applied.
    pub(super) prepared: Place<Prepared>,
}

impl Running {
    pub(super) fn new(control: Control, services: Services, process: Arc<Process>) -> Rc<Running> {
        let running = Rc::new(Running {
            control,
            services,
            process,
            log: RefCell::default(),
            publisher: Rc::default(),
            may_serve: Flag::default(),
            server: RefCell::default(),
            admin: Rc::default(),
            prepared: Place::default(),
        });
        running
            .process
            .owners
            .0
            .get(&running)
            .replace(Rc::downgrade(&running));
        running
    }

    /// Sends an event to the main thread.
    pub(super) fn tell(&self, event: Event) {
        // The receiver is dropped only when the process exits.
        let _ = self.services.main_thread.send(event);
    }
}

impl Deref for Running {
    type Target = Control;

    fn deref(&self) -> &Control {
        &self.control
    }
}

/// Finds the owner of the core on which a message has arrived.
#[derive(Clone)]
pub(crate) struct Owners(PerCore<RefCell<Weak<Running>>>);

impl Owners {
    pub(crate) fn new(cores: usize) -> Owners {
        Owners(PerCore::new(cores))
    }

    pub(crate) fn of(&self, core: &Core) -> Rc<Running> {
        let owner = self.0.get(core).borrow().upgrade();
        owner.expect("the task that receives a core's messages holds its owner")
    }
}
