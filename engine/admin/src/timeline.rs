//! `GET /v1/timeline`: the requests, attempts, backlog and delay of each minute. They are kept in memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_api::{Names, Timeline};
use ankusa_cores::{Core, ask};
use ankusa_health::traffic::TrafficMonitor;
use ankusa_routing::yield_if_due;
use ankusa_runtime::metrics::minutes::Minute;
use ankusa_wal::Host;

use super::Admin;
use super::input::Query;
use super::reply::{self, Refused, Reply};

/// Records the activity of the sinks on every core that answers.
pub(super) async fn collect(core: &Rc<Core>, monitor: &TrafficMonitor) {
    let answers = ask::every_core(core, ask::TIMEOUT, |core| {
        let shards = core.shards();
        Box::pin(async move {
            let mut samples = Vec::new();
            for shard in shards {
                samples.extend(shard.dispatch.take_activity().await);
            }
            samples
        })
    });
    let mut sinks = BTreeMap::<String, Minute>::new();
    for (name, sample) in answers.await.into_iter().flatten().flatten() {
        sinks.entry(name).or_default().include(&sample);
        yield_if_due(core.host()).await;
    }
    for (name, sample) in sinks {
        let now_ms = core.host().wall_ms();
        monitor.minutes.borrow_mut().record(now_ms, name, &sample);
        yield_if_due(core.host()).await;
    }
}

pub(super) async fn show(admin: &Admin, query: &Query<'_>) -> Result<Reply, Refused> {
    let Admin { core, traffic, .. } = admin;
    let wanted = query.wanted()?;
    let names = Names {
        tenant: wanted.tenant,
        source: wanted.source,
        sink: wanted.sink,
    };
    traffic.report().await;
    collect(core, traffic).await;
    let now_ms = core.host().wall_ms();
    let kept = traffic.minutes.borrow().kept(admin.started_at_ms, now_ms);
    let mut minutes = Vec::new();
    for at in &kept {
        minutes.push(traffic.minutes.borrow().total(*at, names.parts()));
        yield_if_due(core.host()).await;
    }
    Ok(reply::ok(&Timeline {
        names,
        kept_since: kept.first().copied().unwrap_or(now_ms),
        minutes,
    }))
}
