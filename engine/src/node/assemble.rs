//! Starts the services and cores of a node from what the process has opened, and runs the node. The
//! fleet simulation enters here too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use ankusa_backup::Placement;
use ankusa_config::{Config, cpus};
use ankusa_cores::log::Intake;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::{Backups, Event, Message, NodeState, Outside, ReloadNo};
use ankusa_events::archive::Archive;
use ankusa_events::history;
use ankusa_host_loss::lost_periods::LostPeriods;
use ankusa_operations::reload::requests::Requests;
use ankusa_runtime::executor;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::logging::Log;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::metrics::Registry;

use super::beats::Beats;
use super::port::IngestPort;
use super::run_core::{self, Listener, Start};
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
}

/// Starts the threads beside the cores, and adds their handles to the node's state.
fn start_services(r: &mut Resources<'_>) -> Result<(Backups, Archive), String> {
    // Without enough memory, these threads would fail first, with an error that names no limit.
    executor::check_memory("a core")?;
    let (config, cores, state) = (&r.config, r.cpus.len(), &mut r.state);
    let backups = ankusa_backup::start(
        &state.system,
        config,
        &r.home,
        &r.mesh,
        &r.registry,
        |core, shard| {
            Box::pin(async move { ankusa_health::gaps::copy::write(&core, &shard).await })
        },
    )?;
    let archive = Archive::start(state, config, cores, &r.registry)
        .map_err(|error| format!("cannot start the archive: {error}"))?;
    let shards = usize::from(r.home.facts().shards);
    let history = history::start(state, config, cores, shards, &archive, &r.registry)
        .map_err(|error| format!("cannot start the history threads: {error}"))?;
    (archive.watch_volume(state, config, shards, history.clone(), &r.registry))
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    if let Some(history) = history {
        state.services.insert(history);
    }
    let lost = LostPeriods::read(&config.node.data_dir);
    if let Some(planned) = lost.planned {
        state.services.insert(planned);
    }
    if let Some(loss) = lost.quarantine {
        state.services.insert(loss);
    }
    state.services.insert(archive.clone());
    let (placement, own) = (Arc::new(std::sync::OnceLock::new()), Arc::clone(config));
    state.services.insert(Arc::clone(&placement));
    // On its own thread, because a network file system can hang.
    let inspect = move || {
        placement.get_or_init(|| Placement::inspect_when_mounted(&own));
    };
    (state.system.spawn("placement", inspect))
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    state.services.insert(r.reloads.clone());
    let parts = ankusa_fleet::NodeParts {
        keeper: r.home.clone(),
        mesh: r.mesh.clone(),
        cores,
        headroom: Arc::clone(state.headroom()),
        backups: backups.clone(),
        intake: r.intake.clone(),
    };
    ankusa_fleet::start(state, config, parts).map_err(|error| error.to_string())?;
    Ok((backups, archive))
}

/// Runs the node until it stops. `home` keeps the data directory locked until then.
pub(super) fn run(mut r: Resources<'_>) -> Exit {
    let (backups, archive) = match cpus::within(&r.spared.clone(), || start_services(&mut r)) {
        Ok(started) => started,
        Err(why) => return fail(&why),
    };
    let (state, listener, cores) = (Arc::new(r.state), Listener::of(r.port), r.cpus.len());
    let (beats, (events, inbox)) = (Beats::new(cores), r.events);
    for (index, cpu) in r.cpus.into_iter().enumerate() {
        let start = Start {
            index,
            config: Arc::clone(&r.config),
            facts: r.home.facts(),
            home: r.home.clone(),
            mesh: r.mesh.clone(),
            events: events.clone(),
            registry: Arc::clone(&r.registry),
            health_body: r.health_body,
            outside: r.outside.clone(),
            beats: beats.clone(),
            intake: r.intake.clone(),
            backups: backups.clone(),
        };
        let (node, listener, dedupe) = (Arc::clone(&state), listener.clone(), r.dedupe.clone());
        let main = move || run_core::run_on(start, node, listener, dedupe);
        let name = format!("core-{index}");
        if let Err(why) = executor::start_core(&state.system, state.backend, &name, cpu, main) {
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
        inbox,
        held: VecDeque::new(),
        trials: Default::default(),
        cores,
        is_socket_stored: r.is_socket_stored,
        registry: r.registry,
        beats,
        backups,
        archive,
        intake: r.intake,
        dedupe: r.dedupe,
        watchdog: Watchdog::new(),
        log: r.log,
        state,
        reloads: r.reloads,
        status: String::new(),
    };
    node.run()
}
