//! Routes that describe the node: liveness, readiness, metrics, configuration and stores.
//!
//! Runs on the core that serves the admin port, and queries other cores for their state.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_api as api;
use ankusa_config::access::Role;
use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_cores::log::Intake;
use ankusa_cores::shard::Shard;
use ankusa_health::readiness;
use ankusa_net::types::{HeaderValue, StatusCode};
use ankusa_runtime::metrics::{CONTENT_TYPE, Metric, Renderer};
use ankusa_wal::{Disk, Host};

use super::access::Principal;
use super::fleet;
use super::reply::{self, Refused, Reply};
use crate::Services;

const CORE_TIMEOUT: Duration = Duration::from_secs(5);

/// `GET /health`: shows only that the process runs.
pub(crate) fn health(core: &Rc<Core>) -> api::Health {
    api::Health {
        status: "ok".into(),
        instance: core.config().node.name.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        roles: ["ingest", "dispatch", "admin"].map(String::from).into(),
    }
}

/// `GET /ready`: queries every core and reports the worst result. Unlike the public ingest port, this route
/// includes the reason if it is known.
pub(crate) async fn ready(core: &Rc<Core>, services: &Services) -> Reply {
    let whole = readiness::for_response(core, &services.health).await;
    let cores = whole.cores.iter().enumerate();
    let cores = cores.map(|(core, state)| api::CoreState {
        core,
        store: state.as_ref().ok().map(|state| state.to_string()),
        error: state.as_ref().err().map(NoAnswer::to_string),
    });
    let (intake, backups) = (core.intake().map(|intake| &**intake), &services.backups);
    let body = api::Ready {
        store: whole.store.into(),
        intake: intake.map(|intake| intake.word().into()),
        intake_reason: intake.and_then(Intake::reason),
        backup: backups
            .is_on()
            .then(|| backups.word(core.host().wall_ms()).into()),
        draining: services.health.is_draining(core).then_some(true),
        cores: cores.collect(),
    };
    if whole.is_ready {
        return reply::ok(&body);
    }
    let mut reply = reply::json_with(StatusCode::SERVICE_UNAVAILABLE, &body);
    let headers = reply.headers_mut();
    headers.insert("retry-after", HeaderValue::from_static("1"));
    reply
}

/// `GET /metrics`: renders in slices, so that other tasks can run in between.
pub(crate) async fn metrics(
    core: &Rc<Core>,
    services: &Services,
    watch: &super::status::Watch,
) -> Reply {
    let mut out = String::with_capacity(64 * 1024);
    let nodes = fleet::nodes::cached(core, services);
    let has_fault = fleet::problems::has_settings_fault(&nodes);
    let registry = core.registry();
    registry.node_set_series(Metric::SettingsFault, 0, has_fault.into());
    let waited = ankusa_wal::disk::flush::sync_wait_time();
    registry.node_set_series(Metric::WalSyncWait, 0, waited.as_micros() as u64);
    let mut renderer = Renderer::new(Arc::clone(registry));
    while renderer.next_slice(&mut out) {
        // Yield only when it is due: there are hundreds of slices, and each yield waits behind all ready
        // deliveries.
        if core.host().must_yield() {
            core.host().yield_now().await;
        }
    }
    fleet::problems::write_metrics(&nodes, &mut out);
    watch.scrape(core.host().mono_us(), &mut out);
    reply::text(StatusCode::OK, CONTENT_TYPE, out)
}

/// `GET /v1/access`: what the caller may do.
pub(crate) fn access(core: &Core, who: &Principal) -> Reply {
    reply::ok(&api::Access {
        access: if who.role == Role::Viewer {
            "read"
        } else {
            "admin"
        }
        .into(),
        token_required: core.config().admin.token.is_some(),
        actor: who.actor.clone(),
        role: who.role.word().into(),
        tenants: who.tenants.clone(),
    })
}

/// `GET /v1/config`: the effective configuration. Secrets were redacted when it was loaded.
pub(crate) fn config(core: &Rc<Core>, who: &Principal) -> Reply {
    let mut view = core.config().to_json();
    if !who.reads_content() {
        for (path, setting) in view["keys"].as_object_mut().into_iter().flatten() {
            ankusa_config::redact_expressions(path, &mut setting["value"]);
        }
    }
    reply::ok(&view)
}

/// `GET /v1/wal`. If a core does not respond, returns 503 with the shards of the other cores and
/// without totals, which would look complete.
pub(crate) async fn wal(core: &Rc<Core>) -> Reply {
    let answers = ask::every_core(core, CORE_TIMEOUT, |core| {
        Box::pin(async move {
            let shards = core.shards();
            shards
                .iter()
                .map(|shard| shard_view(core.index(), shard))
                .collect::<Vec<_>>()
        })
    })
    .await;
    let mut shards = Vec::new();
    let mut unanswered = Vec::new();
    for answer in answers {
        match answer {
            Ok(more) => shards.extend(more),
            Err(error @ NoAnswer(core)) => unanswered.push(api::UnansweredCore {
                core,
                error: error.to_string(),
            }),
        }
    }
    shards.sort_by_key(|shard| shard.shard);
    if let Some(first) = unanswered.first() {
        let mut reply = Reply::from(Refused::unavailable("core_unavailable"));
        let error = api::Error::new("core_unavailable", Some(first.error.clone()));
        let body = api::PartialWal {
            error,
            unanswered,
            shards,
        };
        *reply.body_mut() = reply::encode(&body).into();
        return reply;
    }
    reply::ok(&api::Wal {
        instance: core.config().node.name.clone(),
        wal: api::WalTotals {
            next_seq: shards.iter().map(|shard| shard.next_seq).max(),
            hooks: shards.iter().map(|shard| shard.hooks).sum(),
            deliveries: shards.iter().map(|shard| shard.deliveries).sum(),
            disk_bytes: shards.iter().map(|shard| shard.disk_bytes).sum(),
        },
        intake: core.intake().map(|log| intake_view(log, &shards)),
        shards,
        unanswered,
    })
}

fn intake_view(intake: &Intake, shards: &[api::Shard]) -> api::IntakePosition {
    let sums = intake.log.pending();
    let offsets: Option<Vec<u64>> = shards.iter().map(|s| s.intake.as_ref()?.offset).collect();
    api::IntakePosition {
        node: intake.node.to_string(),
        topic: intake.topic.name.clone(),
        partition: intake.status.partition(),
        offset: offsets.and_then(|all| all.into_iter().min()),
        earliest: intake.status.earliest(),
        head: intake.log.head().map(|head| head.0),
        pending: sums.records,
        pending_bytes: sums.bytes,
        carried: sums.carried,
        stuck: sums.stuck,
        oldest_ms: sums.oldest_ms,
        state: intake.word().into(),
        reason: intake.reason(),
        breaker: intake.log.breaker().word().into(),
        log: intake.readiness_text(intake.adapter.log().ready()),
    }
}

fn shard_view<D: Disk>(core: usize, shard: &Shard<D>) -> api::Shard {
    let stats = shard.store.stats();
    let oldest_live = shard.store.state_mut().oldest_live();
    let state = shard.store.state();
    let counts = state.counts();
    let (waiting, waiting_bytes, groups_inflight) = shard.commit.depth();
    let intake = shard.log().map(|log| {
        let (meta, facts) = (state.meta(), log.facts());
        api::ShardIntake {
            watermark: meta.watermark.seq.0,
            watermark_exceptions: meta.watermark.exceptions.len(),
            offset: meta.offset.offset.map(|at| at.0),
            hold: meta.offset.hold.map(|at| at.0),
            carried: facts.carried,
            stuck: facts.stuck,
            unreadable: facts.unreadable,
        }
    });
    api::Shard {
        shard: shard.id.0,
        core,
        next_seq: state.next_seq().0,
        applied_lsn: shard.store.applied_lsn().0,
        durable_lsn: shard.store.durable_lsn().0,
        hooks: counts.hooks,
        deliveries: counts.rows_pending + counts.rows_scheduled + counts.rows_dead,
        pending: counts.rows_pending,
        scheduled: counts.rows_scheduled,
        dead: counts.rows_dead,
        live_bytes: state.live_bytes(),
        dead_bytes: stats.dead_bytes,
        oldest_live_seq: oldest_live.map(|seq| seq.0),
        disk_bytes: shard.disk_bytes(),
        dedupe_bytes: stats.dedupe_bytes,
        free_bytes: stats.free_bytes,
        segments_live: state.segments_live().count(),
        slots: stats.slots,
        slots_spare: stats.slots_spare,
        segment_bytes: shard.segment_bytes,
        is_fenced: shard.store.is_fenced(),
        fences: stats.fences,
        io_failures: stats.io_failures,
        read_failures: stats.read_failures,
        groups: stats.groups,
        records: stats.records,
        appended_bytes: stats.bytes,
        groups_inflight,
        stalled_ms: stats.stalled_ms,
        last_group_us: stats.last_group_us,
        waiting,
        waiting_bytes,
        records_queued: shard.store.queued(),
        cache: api::Cache {
            bytes: stats.cache_bytes,
            hits: stats.cache_hits,
            misses: stats.cache_misses,
        },
        memory_bytes: state.memory_bytes(),
        intake,
    }
}
