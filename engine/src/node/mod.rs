//! Runs the process of `ankusa serve` on the main thread, from the checks of the host to the exit.
//!
//! 1. `start_and_run` binds the ingest port, restores an empty data directory, and opens what the cores share.
//! 2. `assemble` starts the services and one thread for each core. `run_core` is the life of such a thread.
//! 3. [`Node`] waits for signals and for events from the cores. The node is ready when every core serves.
//! 4. After a stop signal, the node drains, stops the cores and takes the final backup, in that order.
//!
//! The main thread handles no request. While it waits, it pings systemd's watchdog.

mod acme;
mod assemble;
mod banner;
pub(crate) mod beats;
pub(crate) mod boot;
mod certificate;
mod drain;
mod error;
mod final_backup;
mod host_limits;
pub(crate) mod log_boot;
mod open;
mod port;
mod process;
mod reload;
mod restore;
mod retire;
pub(crate) mod run_core;
pub(crate) mod running;
mod sample;
mod signals;
#[cfg(test)]
pub(crate) mod simulated;
mod stop;
mod systemd;
mod undelivered;

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use ankusa_admin::pull;
use ankusa_config::{Config, Cores, LogFormat, LogLevel, cpus, descriptors};
use ankusa_cores::ingest::StartupRefusals;
use ankusa_cores::log::{Intake, Phase};
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::{Event, Message, NodeState, Outside, ReloadNo};
use ankusa_delivery::sinks::FileWriters;
use ankusa_events::history;
use ankusa_fleet_dedupe::{Fleet, FleetError};
use ankusa_health::uptime;
use ankusa_host_loss::lost_periods::{self, LostPeriods};
use ankusa_net::client::TlsClient;
use ankusa_net::dns::ResolverThreads;
use ankusa_operations::reload::requests::Requests;
use ankusa_runtime::executor::{self, Backend};
use ankusa_runtime::exit::Exit;
use ankusa_runtime::gaps::Gaps;
use ankusa_runtime::logging::{LineFormat, Log};
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::metrics::{Metric, MetricsConfig, Registry};
use ankusa_runtime::system::System;
use ankusa_runtime::{FlagFile, eprintln};
use tracing::level_filters::LevelFilter;

use self::assemble::Resources;
use self::beats::Beats;
use self::port::IngestPort;
use systemd::Watchdog;

/// Timeout for writing the last log lines at exit.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the last backup of a clean stop may take, with its preparation.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Extra time after `node.shutdown_ms` before the process exits without waiting for its cores.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(10);

/// The address space that the stacks of the threads beside the cores take at least.
const SERVICE_STACK_BYTES: usize = 32 << 20;

/// Sets up logging, logs the warnings about the configuration, runs a node until a signal stops it, and flushes the log.
pub(crate) fn serve(warnings: &[String], config: Config) -> Exit {
    let log = match Log::start(level(config.log.level), format(config.log.format)) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("ankusa: {}", host_limits::with_remedy(&error.to_string()));
            return Exit::Failure;
        }
    };
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let exit = start_and_run(config, &log).unwrap_or_else(|error| fail(&error.to_string()));
    if exit != Exit::Ok {
        // If every start fails, clients must be refused instead of waiting.
        systemd::release_socket();
    }
    log.close(LOG_FLUSH_TIMEOUT);
    exit
}

fn level(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Trace => LevelFilter::TRACE,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    }
}

fn format(format: LogFormat) -> LineFormat {
    let is_terminal = std::io::stderr().is_terminal();
    match format {
        LogFormat::Json => LineFormat::Json,
        LogFormat::Auto if !is_terminal => LineFormat::Json,
        LogFormat::Text | LogFormat::Auto => LineFormat::Text {
            with_colours: is_terminal,
        },
    }
}

fn start_and_run(mut config: Config, log: &Log) -> Result<Exit, Box<dyn std::error::Error>> {
    ankusa_operations::tryout::check(&config)?;
    ankusa_operations::hidden_store::check(&config)?;
    boot::fit_to_host(&mut config);
    config.reset_catalog();
    let env = ankusa_config::Env::process();
    config.runtime.env_file = ankusa_config::env_edits::EnvFile::of(&env);
    config.read_credentials(&env);
    let (events, inbox) = channel();
    signals::watch(events.clone())
        .map_err(|error| format!("cannot install signal handlers: {error}"))?;
    let reloads = Requests::default();
    if let Err(error) =
        ankusa_operations::reload::socket::listen(&config.origin, reloads.clone(), events.clone())
    {
        tracing::warn!(
            "cannot open the socket for `ankusa reload --pid`; SIGHUP still works: {error}"
        );
    }
    // Without enough memory, a thread would fail first, with an error that names no limit.
    executor::check_memory_beside("a core", SERVICE_STACK_BYTES)?;
    let open_max = descriptors::raise();
    let choice = config.probe_backend()?;
    tracing::info!("{choice}");
    let backend = choice.backend();
    if let Some(notice) = ankusa_runtime::build::notice() {
        tracing::warn!("{notice}");
    }
    let health = serde_json::json!({"status": "ok", "instance": config.node.name});
    let health_body: &'static str = health.to_string().leak();
    let (refusals, gaps) = (Arc::<StartupRefusals>::default(), Arc::<Gaps>::default());
    // IMPORTANT: before any slow step, so that a liveness probe does not kill a restore or recovery.
    let (port, certificate) = IngestPort::open(
        &config,
        backend,
        health_body,
        Arc::clone(&refusals),
        Arc::clone(&gaps),
    )?;
    let was_empty = ankusa_host_loss::restore::is_needed(&config);
    if let std::ops::ControlFlow::Break(exit) = restore::before_open(&System::REAL, &config, &inbox)
    {
        return Ok(exit);
    }
    lost_periods::record_abandoned_shards(&config.node.data_dir)?;
    let prepared = boot::prepare(&config).map_err(|why| config.in_commands(&why))?;
    let (home, cpus) = (HomeKeeper::new(prepared.home), prepared.cpus);
    let config = Arc::new(config);
    let cores = cpus.len();
    let shards = usize::from(home.facts().shards);
    if let Some(why) = host_limits::too_few_files(open_max, cores) {
        return Err(why.into());
    }
    let shares = descriptors::share_out(open_max, &config, cores, shards);
    if let Some(text) = descriptors::shortage(open_max, &config, shares) {
        tracing::warn!("{text}");
    }
    // Keep client threads off the cores' CPUs if possible. Threads created later inherit this affinity.
    let spared = cpus::spared(&cpus::allowed(), &cpus);
    let intake = cpus::within(&spared, || Intake::open(&config, cores))?;
    // In `dual` mode, the durability guarantee is logged later, after the intake log is verified.
    if !config.has_wal() {
        tracing::info!("no WAL. A 2xx means: every sink has confirmed the hook.");
    } else if intake.is_none() {
        let backups = config.backup.enabled.then_some(config.backup.interval_ms);
        tracing::info!(
            "{}",
            banner::durability_line(&config.node.data_dir, backups)
        );
    }
    let registry = new_registry(&config, cores);
    let mut system = System::REAL;
    let hashing = ankusa_runtime::hasher::choose_method();
    let uptime = uptime::start(
        &mut system,
        &gaps,
        &config.node.data_dir,
        port.restart_hold,
        history::last_seal_ms,
    )
    .map_err(|error| format!("cannot start the uptime thread: {error}"))?;
    let state = NodeState::new(
        system,
        &config,
        if config.has_wal() { shards } else { cores },
        gaps,
    );
    let memory = ankusa_health::memory::start(&state, &config, &registry)
        .map_err(|error| format!("cannot start the thread that watches the memory: {error}"))?;
    let admin_tls = certificate::watch_optional("admin.tls", config.sharing.admin_tls.as_ref())
        .map_err(|error| format!("admin.tls: {error}"))?;
    let renewal = certificate.as_ref().and_then(|own| own.renewal.as_ref());
    let certificate_problem = renewal.map(|renewal| renewal.problem.clone());
    let acme = renewal.map(|renewal| Arc::clone(&renewal.control));
    if let Some(certificate) = certificate {
        let watched = certificate.watch(
            "http.tls",
            Some(Arc::clone(&registry)),
            Some(Arc::clone(&uptime)),
        );
        watched.map_err(|error| format!("cannot start the certificate reload thread: {error}"))?;
    }
    let resolver = ResolverThreads::start()
        .map_err(|error| format!("cannot start the DNS resolver threads: {error}"))?;
    let tls = TlsClient::load(None)
        .inspect_err(|error| tracing::warn!("sinks over https will fail: {error}"))
        .ok();
    let outside = Outside {
        shares,
        resolver,
        tls,
        files: FileWriters::default(),
        sinks: Arc::new(ankusa_delivery::sinks::Registry::on(&spared)),
    };
    let mut pull = None;
    if let Some(settings) = config.pull_port() {
        let open = || {
            let identity = certificate::watch_optional("pull.tls", settings.tls.as_ref())?;
            pull::Port::open(&settings, &config, &outside, identity)
        };
        let port = cpus::within(&spared, open)
            .map_err(|error| format!("cannot open the pull port {}: {error}", settings.address))?;
        pull = Some(port);
    }
    // This is the last step that can fail, because an exit without `stop_dedupe` counts as a crash.
    let start_fleet = || start_dedupe(state.system(), &config, &home, &registry);
    let fleet = cpus::within(&spared, start_fleet)
        .map_err(|error| format!("cannot start fleet dedupe: {error}"))?;
    // Under a CPU quota the host is shared, and every node would pin itself to the same first CPUs.
    let is_pinned = config.node.cores != Cores::All || cores == cpus::allowed().len();
    let is_pinned = is_pinned
        && executor::pinning_warning()
            .inspect(|warning| tracing::warn!("{warning}"))
            .is_none();
    registry.node_add_series(Metric::IoBackend, backend as usize, 1);
    let data_dir = config.node.data_dir.clone();
    let exit = assemble::run(Resources {
        config,
        state,
        // The data directory must stay locked while `stop_dedupe` writes to it.
        home: home.clone(),
        cpus: cpus.iter().map(|cpu| is_pinned.then_some(*cpu)).collect(),
        spared,
        mesh: Mesh::new(cores),
        events: (events, inbox),
        reloads,
        registry,
        intake,
        outside,
        is_socket_stored: port.is_stored,
        port: Some(port),
        health_body,
        dedupe: fleet.clone(),
        log: Some(log),
        owners: running::Owners::new(cores),
        backend,
        hashing,
        was_empty,
        uptime,
        memory,
        startup_refusals: Some(refusals),
        admin_tls,
        acme,
        certificate_problem,
        pull,
        network: None,
    });
    if let Some(fleet) = fleet {
        lost_periods::stop_dedupe(fleet, &data_dir);
    }
    Ok(exit)
}

/// Reports the hooks that may be lost, and starts fleet dedupe if it is configured.
fn start_dedupe(
    system: &System,
    config: &Config,
    home: &HomeKeeper,
    registry: &Arc<Registry>,
) -> Result<Option<Fleet>, FleetError> {
    let lost = LostPeriods::close(system, config, &home.facts());
    lost.set_gauges(registry);
    let node = lost.registration(system, config, &home.facts(), registry);
    Fleet::start(system, &config.dedupe, lost.periods, node, registry)
}

fn new_registry(config: &Config, cores: usize) -> Arc<Registry> {
    let registry = Registry::new(MetricsConfig {
        cores,
        sources: config.sources.iter().map(|s| s.name.clone()).collect(),
        sinks: sink_labels(config),
        with_intake: config.intake.is_some(),
    });
    add_labels(&registry, config);
    registry
}

struct Node<'a> {
    config: Arc<Config>,
    /// The memory limit for bodies with which the listeners were started.
    body_bytes_held_max: u64,
    /// The number of the latest reload.
    reload: ReloadNo,
    mesh: Mesh<Message>,
    inbox: Receiver<Event>,
    /// Events that arrived while the main thread was waiting for a different one.
    held: VecDeque<Event>,
    trials: ankusa_operations::reload::trials::Trials,
    cores: usize,
    is_socket_stored: bool,
    registry: Arc<Registry>,
    beats: Beats,
    services: ankusa_admin::Services,
    owners: running::Owners,
    acme: Option<Arc<acme::Control>>,
    intake: Option<Arc<Intake>>,
    dedupe: Option<Fleet>,
    watchdog: Watchdog,
    log: Option<&'a Log>,
    state: Arc<NodeState>,
    status: String,
}

impl Node<'_> {
    fn fleet(&self) -> Option<&Arc<ankusa_fleet::Fleet>> {
        self.services.membership.get()
    }

    fn pull(&self) -> Option<&Arc<pull::Port>> {
        self.services.pull.as_ref()
    }

    fn acme(&self) -> Option<&Arc<acme::Control>> {
        self.acme.as_ref()
    }

    fn run(mut self) -> Exit {
        self.acme().inspect(|acme| acme.start(self.fleet()));
        for core in 0..self.cores {
            self.call(core, |core| core.services.events.attach(core));
        }
        let mut serving = 0;
        let mut addresses: (Option<SocketAddr>, Option<SocketAddr>) = (None, None);
        loop {
            let Some(event) = self.next_event() else {
                return fail("all cores exited unexpectedly");
            };
            match event {
                Event::Opened { core, lines } => {
                    for line in lines {
                        tracing::info!(core, "{line}");
                    }
                }
                Event::Serving { ingest, admin, .. } => {
                    serving += 1;
                    addresses.0.get_or_insert(ingest);
                    addresses.1 = addresses.1.or(admin);
                    if serving == self.cores {
                        self.serves(addresses);
                    }
                }
                Event::Failed { core, why } => {
                    let why = self.config.in_commands(&why);
                    return fail(&format!("core {core}: {why}"));
                }
                Event::Stopped { core, why } => {
                    return fail(&format!("core {core} stopped: {}", why.unwrap_or_default()));
                }
                Event::Signal(signal) if signals::stops(signal) => {
                    self.services.reloads.close();
                    let backup_timeout = self.prepare_stop(serving);
                    return self.stop(backup_timeout);
                }
                Event::Signal(_) if serving < self.cores => {
                    tracing::warn!("reload: the node is still starting; send the signal again");
                }
                Event::Signal(_) => self.reload(),
                // This is a late answer to a reload that was given up.
                Event::Prepared { .. } => {}
            }
        }
    }

    fn serves(&mut self, addresses: (Option<SocketAddr>, Option<SocketAddr>)) {
        if let Some(port) = self.pull() {
            port.serve(self.fleet());
            for core in 0..self.cores {
                let port = Arc::clone(port);
                self.call(core, |core| {
                    core.host().start(
                        ankusa_wal::TaskClass::Dispatch,
                        pull::watch(Rc::clone(core), core.services.clone(), port),
                    );
                });
            }
        }
        if let Some(ingest) = addresses.0 {
            let listening = banner::listening_line(&self.config, ingest, addresses.1);
            self.status = format!("{listening}, using {}", self.services.backend.name());
            tracing::info!("{}", self.status);
            if self.services.backend == Backend::IoUring
                && !ankusa_wal::disk::rings::are_cooperative()
            {
                tracing::warn!(
                    "this kernel interrupts a core for every packet, which lowers throughput; upgrade to Linux 5.19 or newer"
                );
            }
            let mut stderr = std::io::stderr().lock();
            for line in banner::try_lines(&self.config, ingest, addresses.1) {
                // Keep serving even if standard error is closed.
                let _ = writeln!(stderr, "{line}");
            }
        }
        FlagFile::NewNode.take(&self.config.node.data_dir);
        self.services.reloads.open();
        systemd::ready(&self.status);
        self.services.health.uptime().set_serving(&self.config);
        self.services.backups.begin();
        self.fleet().inspect(|fleet| fleet.set_serving());
        self.services.health.uptime().save();
        for line in self.removed_backlogs(None) {
            tracing::warn!("{line}");
        }
    }

    /// Waits for the next event. Meanwhile pings the watchdog and updates the process's gauges.
    fn next_event(&mut self) -> Option<Event> {
        loop {
            self.apply_passed_trials();
            if let Some(event) = self.held.pop_front() {
                return Some(event);
            }
            if self.status.is_empty() {
                // Startup waits for an unavailable intake log indefinitely, so extend systemd's start
                // timeout.
                systemd::extend_timeout(self.watchdog.tick() * 4);
            }
            if self.state.system().simulator().is_none() {
                process::sample(&self.registry);
            }
            match self.receive(Duration::MAX) {
                Ok(event) => return Some(event),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    /// Pings the watchdog, and waits for an event until `timeout` or the next ping.
    fn receive(&mut self, timeout: Duration) -> Result<Event, RecvTimeoutError> {
        self.watchdog.ping_if_due(&self.beats);
        let timeout = timeout.min(self.watchdog.tick());
        self.state.system().recv_timeout(&self.inbox, timeout)
    }

    fn call(&self, core: usize, call: impl FnOnce(&Rc<running::Running>) + Send + 'static) {
        let owners = self.owners.clone();
        self.send(core, || {
            Message::Call(Box::new(move |core| call(&owners.of(core))))
        });
    }

    fn send(&self, core: usize, message: impl FnOnce() -> Message) {
        self.mesh
            .send_blocking(self.state.system(), core, message());
    }

    fn stop(mut self, backup_timeout: Duration) -> Exit {
        tracing::info!("stopping: hooks are accepted until the running deliveries end");
        if self.fleet().is_some_and(|fleet| fleet.is_retiring()) {
            systemd::release_socket();
        }
        self.pull().inspect(|port| port.stop());
        for core in 0..self.cores {
            self.send(core, || Message::Stop);
        }
        let deadline = self.state.system().now()
            + Duration::from_millis(self.config.node.shutdown_ms)
            + SHUTDOWN_MARGIN;
        let mut left = self.cores;
        let (mut exit, mut is_interrupted) = (Exit::Ok, false);
        while left > 0 {
            let wait = self.state.system().until(deadline);
            match self.held.pop_front().map_or_else(|| self.receive(wait), Ok) {
                Ok(Event::Stopped { core, why }) => {
                    left -= 1;
                    if let Some(why) = why {
                        tracing::warn!(core, "unclean shutdown: {why}");
                    }
                }
                Ok(Event::Failed { core, why }) => {
                    left -= 1;
                    exit = fail(&format!("core {core}: {why}"));
                }
                Ok(Event::Signal(signal)) => is_interrupted |= signals::stops(signal),
                Ok(_) => {}
                Err(_) if wait.is_zero() => {
                    return fail(&format!("{left} cores did not stop in time"));
                }
                Err(_) => {}
            }
        }
        if let Some(dedupe) = &self.dedupe {
            dedupe.abandon_claims();
        }
        self.last_backup(backup_timeout);
        self.services.health.uptime().save();
        self.fleet()
            .inspect(|fleet| ankusa_fleet::registry::stop(fleet));
        match self
            .fleet()
            .cloned()
            .filter(|fleet| fleet.is_retiring() && exit == Exit::Ok)
        {
            Some(fleet) => self.retire(&fleet, is_interrupted),
            None => {
                self.log_stopped();
                exit
            }
        }
    }

    /// Whether this process may take a backup. A backup makes it the owner of the node's folder in the backup store.
    /// In `dual` mode, a process that is not serving must not take that from one that is.
    fn may_back_up(&self) -> bool {
        let is_serving = |intake: &Arc<Intake>| intake.status.phase() == Phase::Serving;
        self.services.backups.is_on() && self.intake.iter().all(is_serving)
    }

    /// Closes the history and takes the final backup. The shards are closed, but their cores still answer
    /// the backup's requests.
    fn last_backup(&mut self, timeout: Duration) {
        let close_history = || {
            if let Some(history) = self.services.events.history() {
                history::close(history);
            }
        };
        if !self.may_back_up() {
            return close_history();
        }
        tracing::info!("taking the final backup");
        let early_end = self.early_end(timeout);
        let gives_up = |store: &_, began| early_end.as_ref()?.given_up_bytes(store, began);
        let (watchdog, beats) = (&mut self.watchdog, &self.beats);
        if !self.services.backups.last_on(
            self.state.system(),
            timeout,
            close_history,
            || watchdog.ping_if_due(beats),
            gives_up,
        ) {
            tracing::warn!(
                "the final backup did not complete; hooks acknowledged since the previous backup are not backed up"
            );
        }
    }
}

fn sink_labels(config: &Config) -> Vec<String> {
    let sinks = config.sources.iter().flat_map(|source| &source.sinks);
    sinks.map(|sink| sink.name.clone()).collect()
}

/// Gives each source and sink of the file its own metric series.
fn add_labels(registry: &Registry, config: &Config) {
    for source in &config.sources {
        let sinks = source.sinks.iter().map(|sink| sink.name.as_str());
        registry.add_source(&source.tenant, &source.name, sinks);
    }
}

fn fail(why: &str) -> Exit {
    tracing::error!("{}", host_limits::with_remedy(why));
    Exit::Failure
}
