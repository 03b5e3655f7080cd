//! The life of one core's thread, from opening its shards to closing them.
//!
//! 1. The core opens its shards, and restores their dedupe keys. Core 0 also starts the admin port.
//! 2. In `dual` mode, it waits for the recovery from the intake log.
//! 3. It starts its listener, its deliveries and the tasks of the services, and serves until it is told to stop.
//! 4. It closes its shards, and reports that to the main thread.
//!
//! A core accepts no hook before the dedupe keys of all cores are restored, or it would store a retry again. Two
//! tasks run from the start until the process exits: `receive` handles the messages from other threads, and `sweep`
//! does the periodic work.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_admin::{Admin, Services};
use ankusa_commit::claims::ClaimStore;
use ankusa_commit::dual::{CoreLog, CoreLogParts};
use ankusa_config::Config;
use ankusa_config::descriptors::Shares;
use ankusa_cores::ingest::{Acceptor, DirectDelivery, Ingest, IngestParts};
use ankusa_cores::log::{Intake, LogMetrics};
use ankusa_cores::shard::SWEEP;
use ankusa_cores::{Control, Core, CoreParts, Event, Flag, Message, body_bytes_held_max};
use ankusa_fleet::{managed, settings, startup};
use ankusa_fleet_dedupe::{Fleet, FleetClient};
use ankusa_health::{lifecycle, readiness};
use ankusa_net::server::{Limits, Server};
use ankusa_operations::reload;
use ankusa_recovery::boot::may_deliver;
use ankusa_wal::host::next_tick;
use ankusa_wal::{Host, TaskClass, mutations};
use futures_lite::FutureExt;

use super::beats::Beats;
use super::error::StartError;
use super::open::{all_claims, open_shards, restore_claims};
use super::port::{self, IngestPort};
use super::running::{Process, Running};
use super::stop::shut_down;

/// The inputs with which a core starts.
pub(crate) struct Start {
    /// The core's number.
    pub index: usize,
    /// What the core is made from.
    pub parts: CoreParts,
    /// The handles of the services.
    pub services: Services,
    /// What the cores share to start and stop.
    pub process: Arc<Process>,
    /// The body of `GET /health`.
    pub health_body: &'static str,
    /// The table in which the core records its heartbeats.
    pub beats: Beats,
}

/// The ingest port, and the quarantine limits that the cores share. A simulated node has no port.
#[derive(Clone)]
pub(super) struct Listener {
    port: Option<IngestPort>,
    quarantine: Arc<ankusa_cores::ingest::QuarantineLimits>,
}

impl Listener {
    pub(super) fn of(port: Option<IngestPort>) -> Listener {
        let quarantine = Arc::default();
        Listener { port, quarantine }
    }
}

/// Runs a core from boot to shutdown. Its outcome goes to the main thread as events.
pub(super) async fn run_on(start: Start, listener: Listener, fleet: Option<Fleet>) {
    let (index, events) = (start.index, start.services.main_thread.clone());
    let event = match run_until_stopped(start, listener, fleet).await {
        Ok(why) => Event::Stopped { core: index, why },
        Err(error) => Event::Failed {
            core: index,
            why: error.to_string(),
        },
    };
    // The receiver is dropped only when the process exits.
    let _ = events.send(event);
    // Keep answering the claims of cores that are still stopping, until the process exits.
    std::future::pending::<()>().await;
}

/// Runs the core until shutdown. Returns the faults of an unclean shutdown, or `Err` if startup fails.
async fn run_until_stopped(
    start: Start,
    listener: Listener,
    fleet: Option<Fleet>,
) -> Result<Option<String>, StartError> {
    let (core, stop) = open(&start).await?;
    let is_socket_stored = listener.port.as_ref().is_some_and(|port| port.is_stored);
    let fleet = fleet.map(|fleet| {
        let host = core.shared_host();
        let client = FleetClient::start(fleet, host, Rc::clone(core.metrics()));
        core.claims().join_fleet(Rc::clone(&client) as _);
        client
    });
    let admin = match core.index() {
        0 if listener.port.is_some() => Some(
            Admin::start(
                &core,
                &core.services,
                core.process.admin_tls.clone(),
                Rc::clone(&core.admin),
            )
            .map_err(StartError::Message)?,
        ),
        _ => None,
    };
    let stopped = async {
        stop.wait().await;
        false
    };
    let passed = async {
        startup::pass(&core, &core.services.membership).await;
        true
    };
    if !passed.or(stopped).await {
        return Ok(shut_down(&core, None, is_socket_stored).await);
    }
    if let Some(intake) = core.intake().cloned() {
        if may_deliver(&core.store().node_state(), &intake.node) {
            start_dispatch(&core);
        }
        let stopped = async {
            stop.wait().await;
            Ok(false)
        };
        let booted = async { super::log_boot::boot(&core, &intake).await.map(|()| true) };
        if !booted.or(stopped).await.map_err(StartError::Message)? {
            return Ok(shut_down(&core, None, is_socket_stored).await);
        }
        all_claims(&core).await;
    }
    let server = begin(&core, start, listener, admin).await?;
    core.services
        .health
        .until_drain(&core)
        .or(stop.wait())
        .await;
    server.iter().for_each(Server::disable_keep_alive);
    stop.wait().await;
    let faults = shut_down(&core, server, is_socket_stored).await;
    if let Some(fleet) = fleet {
        fleet.flush();
    }
    Ok(faults)
}

/// Creates the core's state, opens its shards and restores their dedupe keys. Without an intake log, also
/// waits for the keys of all other cores.
async fn open(start: &Start) -> Result<(Rc<Running>, Rc<Flag>), StartError> {
    let control = Control::new(start.index, start.parts.clone()).map_err(StartError::Message)?;
    let core = Running::new(control, start.services.clone(), Arc::clone(&start.process));
    let (config, host) = (core.config(), core.shared_host());
    let stop = Rc::new(Flag::default());
    host.start(
        TaskClass::Ingest,
        receive(Rc::clone(&core), Rc::clone(&stop)),
    );
    host.start(
        TaskClass::Ingest,
        sweep(Rc::clone(&core), start.beats.clone()),
    );

    if let Some(intake) = core.intake() {
        create_publisher(&core, intake);
        if let Some(log) = intake.adapter.bucket().filter(|_| core.index() == 0) {
            log.check_ahead();
        }
    }
    let sinks = core.sinks_of(&config, &config.catalog().in_file);
    let sinks = Rc::new(sinks.map_err(StartError::Message)?);
    let lines = match core.direct() {
        Some(direct) => {
            direct.configure(&config, core.deliveries(&config, &sinks));
            Vec::new()
        }
        None => open_shards(&core, &start.parts.facts, &sinks).await?,
    };
    mutations::point("boot.opened");
    let watch =
        ankusa_quarantine::unprotected::watch(Rc::clone(&core), core.services.backups.clone());
    host.start(TaskClass::Dispatch, watch);
    (managed::load_at_startup(&core).await)
        .map_err(|error| StartError::Message(error.to_string()))?;
    if core.index() == 0 {
        ankusa_fleet::overrides::load(&core);
        ankusa_events::history::traces(&core.services.events).inspect(|traces| traces.start(&core));
    }
    restore_claims(&core).await?;
    mutations::point("boot.claims_restored");
    let _ = start.services.main_thread.send(Event::Opened {
        core: start.index,
        lines,
    });
    if core.intake().is_none() {
        all_claims(&core).await;
    }
    core.set_open();
    Ok((core, stop))
}

/// Creates the core's client of the intake log. Its publisher is started once the partition is known.
fn create_publisher(core: &Rc<Running>, intake: &Arc<Intake>) {
    let log = CoreLog::new(CoreLogParts {
        node: Arc::clone(&intake.log),
        core: core.index(),
        publisher: Rc::clone(&core.publisher) as Rc<dyn ankusa_intake::Publisher>,
        host: core.shared_host(),
        claims: Rc::clone(core.claims()) as Rc<dyn ClaimStore>,
        observer: Rc::new(LogMetrics(Rc::clone(core.metrics()))),
    });
    log.start();
    *core.log.borrow_mut() = Some(log);
}

/// Starts deliveries on every shard. Has no effect on shards that already deliver.
fn start_dispatch(core: &Running) {
    core.share_order();
    for shard in core.shards().iter() {
        shard.dispatch.start();
    }
}

/// Starts accepting and delivering hooks.
async fn begin(
    core: &Rc<Running>,
    start: Start,
    listener: Listener,
    admin: Option<SocketAddr>,
) -> Result<Option<Server>, StartError> {
    let start = Rc::new(start);
    let (serving, with) = (Rc::clone(core), Rc::clone(&start));
    let server = core
        .host()
        .within(TaskClass::Ingest, async move {
            serve(&serving, &with, listener).await
        })
        .await
        .ok_or(StartError::IngestTask)??;
    start_dispatch(core);
    for shard in core.shards().iter() {
        let jobs = ankusa_jobs::replay::runner::supervise(
            Rc::clone(core),
            Rc::clone(shard),
            Rc::new(core.services.for_jobs()),
        );
        core.host().start(TaskClass::Dispatch, jobs);
    }
    lifecycle::start(core);
    ankusa_health::gaps::start(core, &core.services.health);
    ankusa_operations::erasure::bytes::start(core, &core.services.erasures);
    core.host().start(
        TaskClass::Dispatch,
        ankusa_host_loss::recent_losses::store(Rc::clone(core), core.services.losses.clone()),
    );
    core.host().start(
        TaskClass::Dispatch,
        ankusa_jobs::drops::maintain(Rc::clone(core)),
    );
    if core.index() == 0 && core.direct().is_none() {
        settings::pauses::follow_file(core, &core.services.membership, None);
    }
    mutations::point("boot.listening");
    core.set_serving();
    core.process.busy_cores.fetch_add(1, Ordering::SeqCst);
    let _ = start.services.main_thread.send(Event::Serving {
        core: start.index,
        ingest: (server.as_ref()).map_or(
            (start.parts.config.http.ip, start.parts.config.http.port).into(),
            Server::local_addr,
        ),
        admin,
    });
    Ok(server)
}

async fn serve(
    core: &Rc<Running>,
    start: &Start,
    listener: Listener,
) -> Result<Option<Server>, StartError> {
    let config = core.config();
    let home = || core.home().map_err(StartError::Message);
    let commit = match core.direct() {
        Some(direct) => Acceptor::Sinks(Rc::clone(direct) as Rc<dyn DirectDelivery>),
        None => Acceptor::Wal(home()?.commit.clone()),
    };
    let sources = reload::source_table(core, &config).map_err(StartError::Message)?;
    for source in config.managed.all() {
        managed::number_sinks(&*home()?, &source)?;
    }
    ankusa_health::counts::upkeep::start(core, &core.services.health);
    // IMPORTANT: a hook may be acknowledged only when the numbers of its sinks are durable. Each group takes
    // only some of the queued records, so without this flush a hook could overtake them.
    while let Acceptor::Wal(commit) = &commit
        && !commit.flush(Duration::from_secs(5)).await
    {
        tracing::warn!(
            core = core.index(),
            "still waiting for new sink names to be written to the WAL; check the disk"
        );
    }
    mutations::point("boot.sinks_numbered");
    let port = Rc::clone(core.port());
    let (ready_core, health) = (Rc::<Core>::clone(core), core.services.health.clone());
    let home = core.home();
    let home = home.as_ref().ok();
    let metrics = core.metrics();
    let parts = IngestParts {
        host: core.shared_host(),
        sources: Rc::new(sources),
        claims: Rc::clone(core.claims()) as Rc<dyn ClaimStore>,
        commit,
        core: core.index() as u8,
        hash_key: start.parts.facts.hash_key.0,
        limits: ankusa_cores::ingest::IngestLimits::of(&config),
        observer: Rc::clone(core.observer()) as Rc<dyn ankusa_cores::ingest::Observer>,
        health_body: start.health_body,
        ready: Box::new(move || readiness::ask(&ready_core, &health)),
        congested: Box::new(move || port.held_back() > 0),
        services: ankusa_cores::ingest::Services {
            quarantine: ankusa_quarantine::start(
                core,
                Arc::clone(&listener.quarantine),
                Arc::clone(&core.process.retention),
            ),
            route_log: home.map(|home| home.route_log(Rc::clone(metrics))),
            hashed_keys: home.map(|home| home.dispatch.hashed_keys()),
            hasher: core.hasher(),
            body_scans: home.map(|home| Rc::clone(&home.body_scans)),
            throttle: home.map(|home| Rc::clone(home.dispatch.throttle())),
            replier: home.map(|home| Rc::new(home.dispatch.clone()) as _),
            on_duplicate: home
                .map(|_| ankusa_operations::duplicates::listener(core, &core.services.membership)),
            arrivals: home.and_then(|home| home.arrivals()),
            metrics: Some(Rc::clone(metrics)),
            limiter: Some(core.limiter()),
            order: core.order().cloned(),
            recent_urls: Arc::clone(&core.process.recent_urls),
            batch_memory: ankusa_routing::BatchMemory::new(
                config.queue.max_bytes / core.cores() as u64,
            ),
            batch_room: home.map(|_| core.batch_room()),
            startup_refusals: core
                .process
                .startup_refusals
                .clone()
                .filter(|_| core.index() == 0),
            request_deadline: Duration::from_millis(config.http.limits.request_deadline_ms),
            gaps: ankusa_cores::ingest::CoreGaps::of(core.gaps()),
        },
    };
    let ingest = Rc::new(Ingest::new(parts));
    if let Some(refusals) = &ingest.services.startup_refusals {
        while ingest.record_startup_refusals(refusals) {
            ankusa_routing::yield_if_due(core.host()).await;
        }
    }
    let limits = http_limits(&config, core.file_shares(), core.cores());
    let server = listener
        .port
        .map(|port| port.serve(Rc::clone(&ingest), limits))
        .transpose()?;
    *core.server.borrow_mut() = server.as_ref().map(Server::gauges);
    core.set_ingest(ingest);
    Ok(server)
}

fn http_limits(config: &Config, shares: Shares, cores: usize) -> Limits {
    Limits {
        body_bytes_held_max: body_bytes_held_max(config, 1),
        ..port::limits(config, (shares.connections as usize).div_ceil(cores.max(1)))
    }
}

async fn receive(core: Rc<Running>, stop: Rc<Flag>) {
    let mut batch = Vec::new();
    loop {
        core.port().receive(&mut batch).await;
        let now_s = (core.host().steady_ms() / 1000) as u32;
        for message in batch.drain(..) {
            match message {
                Message::Claim(message) => core.claims().receive(message, now_s),
                Message::Call(call) => call(&core),
                Message::Stop => stop.set(),
            }
        }
        futures_lite::future::yield_now().await;
    }
}

async fn sweep(core: Rc<Running>, beats: Beats) {
    loop {
        next_tick(core.host(), SWEEP).await;
        beats.beat(core.index());
        let now_s = (core.host().steady_ms() / 1000) as u32;
        core.claims().sweep(now_s, core.host().mono_us());
        core.port().flush();
        super::sample::sample(&core, core.server.borrow().as_deref());
    }
}
