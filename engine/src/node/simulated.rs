//! Like [`serve`](super::serve), for a node of the fleet simulation. It skips what belongs to a real
//! process: signal handlers, sockets, CPU placement and the checks of the host.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use ankusa_config::{Config, descriptors};
use ankusa_cores::log::Intake;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::{Event, Message, NodeState, Outside};
use ankusa_delivery::sinks::{Endpoints, FileWriters};
use ankusa_fleet::peers::Network;
use ankusa_health::uptime;
use ankusa_host_loss::lost_periods;
use ankusa_net::dns::ResolverThreads;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::Home;

use super::assemble::{self, Resources};
use super::{fail, new_registry, restore, start_dedupe};

/// What the simulation gives a process.
pub(crate) struct Machine<N> {
    pub(crate) system: System,
    pub(crate) network: N,
    pub(crate) is_socket_stored: bool,
    pub(crate) intake: Option<Arc<Intake>>,
    pub(crate) resolver: ResolverThreads,
    pub(crate) owners: super::running::Owners,
    pub(crate) mesh: Mesh<Message>,
    pub(crate) events: (Sender<Event>, Receiver<Event>),
}

pub(crate) fn serve(
    config: Config,
    machine: Machine<impl Network + Endpoints + Copy + 'static>,
) -> Exit {
    let (system, cores) = (machine.system, machine.mesh.cores());
    let was_empty = ankusa_host_loss::restore::is_needed(&config);
    if let ControlFlow::Break(exit) = restore::before_open(&system, &config, &machine.events.1) {
        return exit;
    }
    let home = Home::open(&config.node.data_dir, cores as u16, |bytes| {
        system.fill_random(bytes)
    });
    let home = match home.and_then(|mut home| home.grow(cores as u16).map(|()| home)) {
        Ok(home) => HomeKeeper::on(system.clone(), home),
        Err(error) => return fail(&error.to_string()),
    };
    let (registry, shards) = (
        new_registry(&config, cores),
        usize::from(home.facts().shards),
    );
    let dedupe = match start_dedupe(&system, &config, &home, &registry) {
        Ok(dedupe) => dedupe,
        Err(error) => return fail(&error.to_string()),
    };
    let outside = Outside {
        shares: descriptors::share_out(65_536, &config, cores, shards),
        resolver: machine.resolver,
        tls: None,
        files: FileWriters::default(),
        sinks: ankusa_delivery::sinks::Registry::with_endpoints(Box::new(machine.network)).into(),
    };
    let (mut system, config, gaps) = (system, Arc::new(config), Arc::default());
    let data_dir = &config.node.data_dir;
    let uptime = match uptime::start(
        &mut system,
        &gaps,
        data_dir,
        None,
        ankusa_events::history::last_seal_ms,
    ) {
        Ok(uptime) => uptime,
        Err(error) => return fail(&error.to_string()),
    };
    // The simulated host has its own trusted time.
    system.trusted = Default::default();
    let pull =
        ankusa_admin::pull::Port::simulated(&config, &outside, &system, Box::new(machine.network));
    let state = NodeState::new(system, &config, shards, gaps);
    let exit = assemble::run(Resources {
        state,
        outside,
        config: Arc::clone(&config),
        home: home.clone(),
        cpus: vec![None; cores],
        spared: Vec::new(),
        mesh: machine.mesh,
        events: machine.events,
        reloads: Default::default(),
        registry,
        intake: machine.intake,
        port: None,
        is_socket_stored: machine.is_socket_stored,
        health_body: "",
        dedupe: dedupe.clone(),
        log: None,
        owners: machine.owners,
        backend: Default::default(),
        // The limits are so low that batches fill, and that some bodies exceed them.
        hashing: Some(ankusa_sha256::Method::portable(512, 1024)),
        was_empty,
        uptime,
        memory: Default::default(),
        startup_refusals: None,
        admin_tls: None,
        acme: None,
        certificate_problem: None,
        pull,
        network: Some(Box::new(machine.network)),
    });
    if let Some(dedupe) = dedupe {
        lost_periods::stop_dedupe(dedupe, data_dir);
    }
    exit
}
