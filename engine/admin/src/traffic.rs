//! `GET /v1/traffic`: the last hour of requests, by source and over time. It is kept in memory.
//!
//! A task on the admin core takes a *sample* of the node's counters every 10 seconds. Clients derive rates from the
//! differences between samples.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{SourceTraffic, Traffic, TrafficSample};
use ankusa_cores::{Core, ask};
use ankusa_health::traffic::{TrafficMonitor, WINDOW_MS};
use ankusa_runtime::metrics::recent;
use ankusa_wal::{Host, TaskClass};

use super::access::Principal;
use super::reply::{self, Reply};
use super::{status, timeline};

const INTERVAL_MS: u64 = 10_000;
const SAMPLES_MAX: usize = (WINDOW_MS / INTERVAL_MS) as usize + 1;
const SOURCES_MAX: usize = 1000;

/// The samples of the last hour, oldest first.
#[derive(Clone, Default)]
pub(super) struct Samples(Rc<RefCell<VecDeque<TrafficSample>>>);

impl Samples {
    /// Starts the task that takes these samples and those of the timeline.
    pub(super) fn start(core: &Rc<Core>, monitor: Rc<TrafficMonitor>) -> Samples {
        let samples = Samples::default();
        let (own, task_core) = (Rc::clone(&samples.0), Rc::clone(core));
        core.host().start(TaskClass::Dispatch, async move {
            while !task_core.is_stopping() {
                let sample = sample(&task_core).await;
                {
                    let mut own = own.borrow_mut();
                    if own.len() == SAMPLES_MAX {
                        own.pop_front();
                    }
                    own.push_back(sample);
                }
                timeline::collect(&task_core, &monitor).await;
                task_core
                    .host()
                    .sleep(Duration::from_millis(INTERVAL_MS))
                    .await;
            }
        });
        samples
    }
}

async fn sample(core: &Rc<Core>) -> TrafficSample {
    let acks = ask::every_core(core, ask::TIMEOUT, |core| {
        Box::pin(std::future::ready(core.observer().acks.borrow().snapshot()))
    });
    let acks: Vec<_> = acks.await.into_iter().flatten().collect();
    let latency = status::latency(&recent::merge(&acks));
    let counters = status::counters(core.registry());
    TrafficSample {
        at: core.host().wall_ms(),
        accepted: counters.accepted,
        delivered: counters.delivered,
        refused: counters.rejected + counters.unavailable,
        p50_us: latency.p50_us,
        p99_us: latency.p99_us,
    }
}

pub(super) async fn show(
    core: &Core,
    monitor: &TrafficMonitor,
    samples: &Samples,
    who: &Principal,
) -> Reply {
    let mut sources = monitor.windows().await;
    sources.retain(|(name, _)| who.sees(&name.tenant));
    sources.sort_by_cached_key(|(_, counts)| Reverse(counts.requests()));
    let items = sources
        .into_iter()
        .take(SOURCES_MAX)
        .map(|(name, counts)| SourceTraffic {
            tenant: name.tenant,
            source: name.source,
            accepted: counts.accepted,
            refused: counts
                .refusals()
                .map(|(reason, count)| (reason.word().into(), count))
                .collect(),
        });
    let view = Traffic {
        window_ms: WINDOW_MS,
        items: Vec::new(),
        // The samples cover all tenants, so a caller that is limited to tenants gets none.
        samples: samples
            .0
            .borrow()
            .iter()
            .filter(|_| !who.is_limited())
            .cloned()
            .collect(),
    };
    reply::page(core.host(), &view, items).await
}

/// Adds up the traffic of several nodes. The latency is that of the slowest node.
///
/// Samples are paired by their distance from the newest, so the clocks of the nodes need not agree.
pub(super) fn merge(mut nodes: Vec<Traffic>) -> Traffic {
    nodes.sort_by_key(|node| Reverse(node.samples.len()));
    let times = nodes.first().into_iter().flat_map(|node| &node.samples);
    let mut samples: Vec<_> = times
        .map(|sample| TrafficSample {
            at: sample.at,
            ..TrafficSample::default()
        })
        .collect();
    let mut sources = BTreeMap::<_, SourceTraffic>::new();
    for node in nodes {
        // A node with fewer samples is padded with copies of its oldest one. Its counters are then constant in that
        // time, so they do not change the rates.
        let own = node
            .samples
            .iter()
            .rev()
            .chain(node.samples.first().into_iter().cycle());
        for (sum, own) in samples.iter_mut().rev().zip(own) {
            sum.accepted = sum.accepted.saturating_add(own.accepted);
            sum.delivered = sum.delivered.saturating_add(own.delivered);
            sum.refused = sum.refused.saturating_add(own.refused);
        }
        for (sum, own) in samples.iter_mut().rev().zip(node.samples.iter().rev()) {
            (sum.p50_us, sum.p99_us) = (sum.p50_us.max(own.p50_us), sum.p99_us.max(own.p99_us));
        }
        for item in node.items {
            let sum = sources
                .entry((item.tenant.clone(), item.source.clone()))
                .or_default();
            (sum.tenant, sum.source) = (item.tenant, item.source);
            sum.accepted = sum.accepted.saturating_add(item.accepted);
            for (reason, count) in item.refused {
                let own = sum.refused.entry(reason).or_default();
                *own = own.saturating_add(count);
            }
        }
    }
    let mut items: Vec<_> = sources.into_values().collect();
    items.sort_by_cached_key(|item| {
        Reverse(
            item.refused
                .values()
                .fold(item.accepted, |sum, count| sum.saturating_add(*count)),
        )
    });
    items.truncate(SOURCES_MAX);
    Traffic {
        window_ms: WINDOW_MS,
        items,
        samples,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_started_later_adds_only_its_own_rate() {
        let node = |first_ms: u64, counts: &[u64], p99_us| Traffic {
            window_ms: WINDOW_MS,
            items: vec![SourceTraffic {
                tenant: "default".into(),
                source: "pay".into(),
                accepted: counts[counts.len() - 1],
                refused: [("no_match".into(), 1)].into(),
            }],
            samples: (counts.iter().zip(first_ms..))
                .map(|(&accepted, at)| TrafficSample {
                    at,
                    accepted,
                    p99_us: Some(p99_us),
                    ..TrafficSample::default()
                })
                .collect(),
        };
        let sum = merge(vec![node(900, &[5, 7], 80), node(1, &[0, 10, 20, 30], 40)]);
        let samples = sum
            .samples
            .iter()
            .map(|sample| (sample.at, sample.accepted, sample.p99_us));
        let expected = [
            (1, 5, Some(40)),
            (2, 15, Some(40)),
            (3, 25, Some(80)),
            (4, 37, Some(80)),
        ];
        assert_eq!(samples.collect::<Vec<_>>(), expected);
        let sources = sum
            .items
            .iter()
            .map(|item| (item.accepted, item.refused["no_match"]));
        assert_eq!(sources.collect::<Vec<_>>(), [(37, 2)]);
    }
}
