//! Starts the services and cores of a node from what the process has opened, and runs the node. The
//! fleet simulation enters here too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use ankusa_admin::Services;
use ankusa_backup::Placement;
use ankusa_config::{Config, cpus};
use ankusa_cores::log::Intake;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::{CoreParts, Event, Message, NodeState, Outside, ReloadNo};
use ankusa_events::Events;
use ankusa_health::Health;
use ankusa_host_loss::Losses;
use ankusa_host_loss::lost_periods::LostPeriods;
use ankusa_operations::erasure::Erasures;
use ankusa_operations::reload::requests::Requests;
use ankusa_runtime::executor;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::logging::Log;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::metrics::Registry;
use ankusa_runtime::retention::RetentionHold;

use super::beats::Beats;
use super::port::IngestPort;
use super::run_core::{self, Listener, Start};
use super::running::{Owners, Process};
use super::systemd::Watchdog;
use super::{Node, fail};

pub(super) struct Resources<'a> {
    pub(super) config: Arc<Config>,
    pub(super) state: NodeState,
    pub(super) home: HomeKeeper,
    /// The CPU to which each core is pinned.
    pub(super) cpus: Vec<Option<usize>>,
    /// The CPUs of the other threads.
    pub(super) spared: Vec<usize>,
    pub(super) mesh: Mesh<Message>,
    pub(super) events: (Sender<Event>, Receiver<Event>),
    pub(super) reloads: Requests,
    pub(super) registry: Arc<Registry>,
    pub(super) intake: Option<Arc<Intake>>,
    pub(super) outside: Outside,
    pub(super) port: Option<IngestPort>,
    /// A supervisor keeps the ingest socket for the next process.
    pub(super) is_socket_stored: bool,
    pub(super) health_body: &'static str,
    pub(super) dedupe: Option<ankusa_fleet_dedupe::Fleet>,
    pub(super) log: Option<&'a Log>,
    pub(super) owners: Owners,
    pub(super) backend: executor::Backend,
    pub(super) hashing: Option<ankusa_sha256::Method>,
    /// Whether this process has found its data directory empty.
    pub(super) was_empty: bool,
    pub(super) uptime: Arc<ankusa_health::uptime::Uptime>,
    pub(super) memory: ankusa_health::memory::MemoryWatch,
    pub(super) startup_refusals: Option<Arc<ankusa_cores::ingest::StartupRefusals>>,
    pub(super) admin_tls: Option<ankusa_net::tls::CurrentIdentity>,
    pub(super) acme: Option<Arc<super::acme::Control>>,
    pub(super) certificate_problem: Option<ankusa_problems::CertificateProblem>,
    pub(super) pull: Option<Arc<ankusa_admin::pull::Port>>,
    /// Replaces the sockets to other nodes in a simulation.
    pub(super) network: Option<Box<dyn ankusa_fleet::peers::Network>>,
}

/// Starts the threads beside the cores, and returns their handles.
fn start_services(
    r: &mut Resources<'_>,
    retention: &Arc<RetentionHold>,
) -> Result<Services, String> {
    // Without enough memory, these threads would fail first, with an error that names no limit.
    executor::check_memory("a core")?;
    let (config, cores, state) = (&r.config, r.cpus.len(), &r.state);
    let backups = ankusa_backup::start(
        state.system(),
        config,
        &r.home,
        &r.mesh,
        &r.registry,
        |core, shard| {
            Box::pin(async move { ankusa_health::gaps::copy::write(&core, &shard).await })
        },
    )?;
    let shards = usize::from(r.home.facts().shards);
    let events = Events::start(state, config, cores, shards, retention, &r.registry)
        .map_err(|error| error.to_string())?;
    let lost = LostPeriods::read(&config.node.data_dir);
    let losses = Losses::new(&lost, r.was_empty, backups.clone());
    let health = Health::new(
        cores,
        backups.clone(),
        Arc::clone(&r.uptime),
        r.memory.clone(),
        lost.quarantine,
    );
    let placement = Arc::new(std::sync::OnceLock::new());
    let (found, own) = (Arc::clone(&placement), Arc::clone(config));
    // On its own thread, because a network file system can hang.
    let inspect = move || {
        found.get_or_init(|| Placement::inspect_when_mounted(&own));
    };
    state
        .system()
        .spawn("placement", inspect)
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    let parts = ankusa_fleet::NodeParts {
        keeper: r.home.clone(),
        mesh: r.mesh.clone(),
        cores,
        headroom: Arc::clone(state.headroom()),
        backups: backups.clone(),
        intake: r.intake.clone(),
        events: events.clone(),
        health: health.clone(),
        losses: losses.clone(),
        retention: Arc::clone(retention),
        main_thread: r.events.0.clone(),
        network: r.network.take(),
    };
    let membership =
        ankusa_fleet::start(state, config, parts).map_err(|error| error.to_string())?;
    Ok(Services {
        erasures: Erasures::new(events.clone(), membership.clone(), backups.clone()),
        backups,
        events,
        health,
        losses,
        membership,
        reloads: r.reloads.clone(),
        main_thread: r.events.0.clone(),
        pull: r.pull.take(),
        placement,
        certificate_problem: r.certificate_problem.take(),
        backend: r.backend,
    })
}

/// Runs the node until it stops. `home` keeps the data directory locked until then.
pub(super) fn run(mut r: Resources<'_>) -> Exit {
    let retention = Arc::new(RetentionHold::new(
        r.config.backup.enabled && r.config.has_wal(),
    ));
    let services = match cpus::within(&r.spared.clone(), || start_services(&mut r, &retention)) {
        Ok(started) => started,
        Err(why) => return fail(&why),
    };
    let (state, listener, cores) = (Arc::new(r.state), Listener::of(r.port), r.cpus.len());
    let beats = Beats::new(cores);
    let process = Arc::new(Process {
        owners: r.owners.clone(),
        busy_cores: 0.into(),
        retention,
        recent_urls: Arc::default(),
        startup_refusals: r.startup_refusals,
        admin_tls: r.admin_tls,
    });
    for (index, cpu) in r.cpus.into_iter().enumerate() {
        let start = Start {
            index,
            parts: CoreParts {
                config: Arc::clone(&r.config),
                node: Arc::clone(&state),
                store: r.home.clone(),
                facts: r.home.facts(),
                mesh: r.mesh.clone(),
                registry: Arc::clone(&r.registry),
                outside: r.outside.clone(),
                intake: r.intake.clone(),
                hashing: r.hashing,
            },
            services: services.clone(),
            process: Arc::clone(&process),
            health_body: r.health_body,
            beats: beats.clone(),
        };
        let (listener, dedupe) = (listener.clone(), r.dedupe.clone());
        let main = move || run_core::run_on(start, listener, dedupe);
        let name = format!("core-{index}");
        if let Err(why) = executor::start_core(state.system(), r.backend, &name, cpu, main) {
            return fail(&why);
        }
    }
    // The port must close when the last core stops accepting.
    drop(listener);
    let node = Node {
        body_bytes_held_max: ankusa_cores::body_bytes_held_max(&r.config, 1),
        config: r.config,
        reload: ReloadNo::default(),
        mesh: r.mesh,
        inbox: r.events.1,
        held: VecDeque::new(),
        trials: Default::default(),
        cores,
        is_socket_stored: r.is_socket_stored,
        registry: r.registry,
        beats,
        services,
        owners: r.owners,
        acme: r.acme,
        intake: r.intake,
        dedupe: r.dedupe,
        watchdog: Watchdog::new(),
        log: r.log,
        state,
        status: String::new(),
    };
    node.run()
}
