//! A node with the settings of `ankusa init --provider stripe`, and its load, on a given number of cores.
//!
//! The node gets the highest physical cores. For each, one of the lowest runs a generator and a process of the
//! consumer. The node's background threads get the remaining CPUs. If there are none, they share those of the load.

use std::net::SocketAddr;

use ankusa_config::cpus;
use serde_json::json;

use crate::load::{LoadPlan, Scheme};
use crate::measure::{Measured, Round, measure_with};
use crate::peers::server::free_address;
use crate::pipeline::features::{enable_archive, enable_log_in_directory};
use crate::pipeline::kafka::{Cluster, Topic};
use crate::pipeline::nginx::Nginx;
use crate::pipeline::rig::{self, PROVIDER_SECRET, Rig, Running, Setup, wait_for};
use anyhow::{Result, anyhow, ensure};

/// The limit on all connections together, below the number of local ports. So many waiting hooks fill an object
/// of the intake log, which is then written at once.
pub(super) const CONNECTIONS_MAX: usize = 20_000;
/// The descriptors of each process beside those of the load.
pub(super) const SPARE_FILES: usize = 1_000;

/// The intake log of the measured nodes.
#[derive(Clone, Copy)]
pub(super) enum Log<'a> {
    None,
    Kafka(&'a Cluster),
    Directory,
}

impl Log<'_> {
    pub(super) fn name(self) -> &'static str {
        match self {
            Log::None => "disk",
            Log::Kafka(_) => "Kafka",
            Log::Directory => "log in a directory",
        }
    }
}

/// Which CPUs run what.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) cores: Vec<usize>,
    pub(super) load: Vec<usize>,
    pub(super) background: Vec<usize>,
    /// Whether the node has to run on physical cores that the load also uses.
    pub(super) shares_cores: bool,
}

impl Placement {
    /// `threads` has the first CPU of each physical core, then the second of each, and so on.
    pub(super) fn new(threads: &[Vec<usize>], count: usize) -> Result<Placement> {
        let all = threads.concat();
        ensure!(
            count <= all.len(),
            "cannot measure {count} cores on {} CPUs",
            all.len()
        );
        let used = &all[..threads[0].len().max(count)];
        let cores = used[used.len() - count..].to_vec();
        let load = used[..count].to_vec();
        let without_core = cpus::spared(&all, &cores);
        Ok(Placement {
            background: cpus::spared(&without_core, &load),
            shares_cores: 2 * count > used.len(),
            cores,
            load,
        })
    }
}

/// A running node and its consumers.
pub(super) struct Deployed<'a> {
    // The node is dropped before its topic.
    pub(super) node: Running,
    pub(super) placement: &'a Placement,
    consumers: Vec<Nginx>,
    _topic: Option<Topic<'a>>,
}

impl<'a> Deployed<'a> {
    pub(super) fn start(
        rig: &Rig<'_>,
        name: &str,
        log: Log<'a>,
        placement: &'a Placement,
    ) -> Result<Deployed<'a>> {
        let sink = free_address()?;
        let consumer = |cpu: &usize| Nginx::sharing(&rig.args.nginx, &rig.directory(), *cpu, sink);
        let consumers = placement.load.iter().map(consumer).collect::<Result<_>>()?;
        let mut setup = setup(rig, name, &placement.cores, sink)?;
        let mut topic = None;
        match log {
            Log::None => {}
            Log::Kafka(cluster) => topic.insert(cluster.topic()?).enable(&mut setup)?,
            Log::Directory => enable_log_in_directory(&mut setup)?,
        }
        // The process inherits these CPUs, and runs its background threads on those without a core.
        let allowed = [&placement.cores[..], &placement.background].concat();
        Ok(Deployed {
            node: cpus::within(&allowed, || rig.node(setup))?,
            placement,
            consumers,
            _topic: topic,
        })
    }

    /// Sends hooks from each CPU of the load: `rate` per second in all, or at full speed.
    pub(super) fn send(&self, round: &Round, rate: Option<f64>) -> Result<Vec<Measured>> {
        let subject = &self.node.subject;
        let samples = self.node.bodies.samples();
        let generators = &self.placement.load;
        let plan = |&load_core: &usize| {
            let round = Round {
                load_core,
                ..*round
            };
            let plan = match rate {
                Some(rate) => {
                    let share = (rate / generators.len() as f64).max(1.0);
                    rig::open_loop(subject, &round, share as u32)
                }
                None => rig::closed_loop(subject, &round),
            };
            LoadPlan {
                signature: Some((Scheme::Stripe, PROVIDER_SECRET.to_owned())),
                key_header: plan.key_header.filter(|_| samples.is_some()),
                ..plan
            }
        };
        let plans: Vec<_> = generators.iter().map(plan).collect();
        std::thread::scope(|scope| {
            let threads: Vec<_> = plans
                .iter()
                .map(|plan| scope.spawn(move || measure_with(subject, plan, samples)))
                .collect();
            let mut loads = Vec::new();
            for thread in threads {
                let load = thread.join();
                loads.push(load.map_err(|_| anyhow!("a load thread panicked"))??);
            }
            Ok(loads)
        })
    }

    /// Waits until the consumers have received `hooks` since the start.
    pub(super) fn await_deliveries(&self, hooks: u64) -> Result<()> {
        wait_for("deliveries", || {
            let received = self.consumers.iter().map(Nginx::received);
            Ok(received.sum::<Result<u64>>()? >= hooks)
        })
    }

    /// Waits until the archive has `hooks`.
    pub(super) fn await_archive(&self, hooks: u64) -> Result<()> {
        wait_for("the archive", || {
            Ok(self.node.metric("ankusa_archive_hooks_total")? >= hooks as f64)
        })
    }
}

fn setup(rig: &Rig<'_>, name: &str, cpus: &[usize], sink: SocketAddr) -> Result<Setup> {
    let mut setup = rig.setup(name);
    setup.plan.cores = cpus.to_vec();
    // As on more cores, the archive and the log of one core may use other CPUs.
    setup.plan.is_floating = true;
    let connections = (CONNECTIONS_MAX + SPARE_FILES).to_string();
    setup.plan.env.extend([
        ("ANKUSA_HTTP_LIMITS_CONNECTIONS".into(), connections),
        ("ANKUSA_WAL_SEGMENT_BYTES".into(), "32MiB".into()),
    ]);
    let mut source = json!({
        "provider": "stripe", "secret": PROVIDER_SECRET, "dedupe": { "per_url": true },
        "sinks": rig::source(sink)["sinks"],
    });
    source["sinks"][0]["decisions"] = json!("provider");
    source["sinks"][0]["reply_timeout_ms"] = json!(1900);
    if rig.args.bodies[0].samples().is_some() {
        // Samples repeat, so their key is in a header.
        source["dedupe"]["header"] = json!("X-GitHub-Delivery");
    }
    setup.config["sources"]["demo"] = source;
    setup.config["dispatch"] = json!({ "concurrency": "auto" });
    enable_archive(&mut setup);
    Ok(setup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_threads_share_the_cpus_of_the_load_only_without_others() -> Result<()> {
        let with_hyperthreads = [vec![0, 1, 2, 3], vec![4, 5, 6, 7]];
        let placement = Placement::new(&with_hyperthreads, 1)?;
        assert_eq!(placement.cores, [3]);
        assert_eq!(placement.load, [0]);
        assert_eq!(placement.background, [1, 2, 4, 5, 6, 7]);

        let small = [vec![0, 1]];
        assert_eq!(Placement::new(&small, 1)?.background, [0]);
        assert!(!Placement::new(&small, 1)?.shares_cores);
        assert!(Placement::new(&small, 2)?.shares_cores);
        assert!(Placement::new(&small, 3).is_err());
        Ok(())
    }
}
