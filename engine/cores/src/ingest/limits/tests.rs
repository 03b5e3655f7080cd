//! The limiters of eight cores on a simulated clock.

#![allow(clippy::unwrap_used)]

use std::net::Ipv4Addr;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_config::testing::for_test;
use ankusa_limits::budget::Budgets;
use ankusa_runtime::metrics::{MetricsConfig, Registry};
use ankusa_wal::SinkNo;
use ankusa_wal::sim::SimWorld;

use super::*;
use crate::ingest::SourceTable;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Sources 0 and 1 belong to tenant `t`, source 2 to `u`.
fn config(limits: &str) -> Config {
    let source =
        |tenant| format!("{{ tenant: {tenant}, verify: none, sinks: [ {{ type: log }} ] }}");
    let (t, u) = (source("t"), source("u"));
    for_test(&format!(
        "rate_limits: {{ {limits} }}\nsources: {{ a: {t}, b: {t}, c: {u} }}"
    ))
}

struct Node {
    world: SimWorld,
    limits: Arc<RateLimits>,
    cores: Vec<(Limiter, SourceTable)>,
}

impl Node {
    fn new(limits: &str) -> Node {
        let (config, world) = (config(limits), SimWorld::new(1));
        let limits = RateLimits::new(Budgets::new(8), &config.rate_limits);
        let registry = Registry::new(MetricsConfig {
            cores: 8,
            ..MetricsConfig::default()
        });
        let core = |index| {
            let limiter = Limiter {
                node: Arc::clone(&limits),
                host: world.host(),
                metrics: Rc::new(registry.core(index).unwrap()),
            };
            (
                limiter,
                SourceTable::build(&config, |_, _, _| Ok(SinkNo(0))).unwrap(),
            )
        };
        let cores = (0..8).map(core).collect();
        Node {
            world,
            limits,
            cores,
        }
    }

    fn send(&self, core: usize, source: usize, ip: IpAddr, bytes: u64) -> Result<(), Limited> {
        let (limiter, sources) = &self.cores[core];
        limiter.charge_address(&sources.all[source], ip, Amount::new(1, bytes))?;
        limiter.charge(&sources.all[source], ip, bytes)
    }

    /// How many of 100 simultaneous hooks are accepted.
    fn burst(&self, source: usize, ip: IpAddr) -> usize {
        (0..100)
            .filter(|n| self.send(n % 8, source, ip, 10).is_ok())
            .count()
    }
}

#[test]
fn the_rate_is_node_wide_whichever_cores_get_the_traffic() {
    let spreads: [fn(usize) -> usize; 3] = [|_| 3, |n| n % 8, |n| n / 250];
    for scope in ["default: L", "sources: { a: L }", "per_ip: L", "node: L"] {
        for limit in [
            "{ rate: 300, burst: 5 }",
            "{ bytes_per_second: 3000, burst_bytes: 50 }",
        ] {
            let node = Node::new(&scope.replace('L', limit));
            for core_of in spreads {
                node.world.run_for(Duration::from_secs(60));
                let accepted = (0..2_000).filter(|n| {
                    node.world.run_for(Duration::from_millis(1));
                    node.send(core_of(*n), 0, CLIENT, 10).is_ok()
                });
                // The burst, plus 1.999 s at 300 per second.
                assert_eq!(accepted.count(), 5 + 599, "{scope} {limit}");
            }
        }
    }
}

#[test]
fn retry_after_is_the_time_until_the_hook_fits() {
    // The second body is larger than the burst.
    for (limit, retry_after_s) in [("rate: 0.3, burst: 1", 4), ("bytes_per_second: 100", 10)] {
        let node = Node::new(&format!("default: {{ {limit} }}"));
        let send = || node.send(0, 0, CLIENT, 1_000).map_err(|l| l.retry_after_s);
        assert_eq!([send(), send()], [Ok(()), Err(retry_after_s)]);
        node.world.run_for(Duration::from_secs(retry_after_s - 1));
        assert_eq!(send(), Err(1));
        node.world.run_for(Duration::from_secs(1));
        assert_eq!(send(), Ok(()));
    }
}

#[test]
fn rejections_cost_nothing_and_a_reload_refills_only_changed_buckets() {
    let sources = "sources: { default: { rate: 1, burst: 7 } }";
    let node = Node::new(&format!("{sources}, default: {{ rate: 1, burst: 10 }}"));
    let bursts = || [0, 1, 2].map(|source| node.burst(source, CLIENT));
    assert_eq!(bursts(), [7, 3, 7]);
    node.limits.configure(&config(sources).rate_limits);
    assert_eq!(bursts(), [0, 4, 0]);
    node.limits.configure(&config("").rate_limits);
    assert_eq!(bursts(), [100; 3]);
}

#[test]
fn addresses_are_grouped_by_prefix_and_a_flood_does_not_evict_a_busy_one() {
    let node = Node::new("per_ip: { rate: 1, burst: 5 }");
    let burst = |ip: &str| node.burst(0, ip.parse().unwrap());
    assert_eq!(
        ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"].map(burst),
        [5, 0, 5]
    );
    assert_eq!(
        ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"].map(burst),
        [5, 0, 5]
    );
    assert!((0..200_000).all(|n| node.send(0, 0, Ipv4Addr::from_bits(n).into(), 1).is_ok()));
    assert_eq!(["2001:db8::1", "192.0.2.1", "192.0.2.2"].map(burst), [0; 3]);
    let metrics = node.cores[0].0.metrics.registry().render();
    let evicted = ankusa_harness::node::metric(&metrics, "ankusa_rate_limit_evictions_total", "");
    assert!(evicted.unwrap() >= 200_000.0 - 131_072.0);
}
