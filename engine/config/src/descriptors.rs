//! The process's open file limit, and how it is divided between connections, deliveries and the node.
//!
//! The WAL opens files while the node runs. Without reserved descriptors, it would stall as soon as idle
//! clients had used up the limit. [`share_out`] is pure.

use crate::{Config, Cores, SinkKind, cpus};

/// Descriptors reserved for fixed needs: the admin port, brokers, backups, DNS lookups and logging.
const OWN: u64 = 256;
/// Reserved per core for io_uring, the listener, and connections being accepted or closed.
const PER_CORE: u64 = 64;
/// Reserved per shard for segment, checkpoint and dedupe files.
const PER_SHARD: u64 = 16;
/// Sockets and wakeup pipes of one client of broker sinks.
const PER_BROKER_CLIENT: u64 = 32;
/// One idle connection is kept for this many concurrent deliveries.
const DELIVERIES_PER_IDLE: u64 = 4;

/// The node-wide descriptor budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Limit on client connections.
    pub connections: u64,
    /// Limit on concurrent deliveries.
    pub deliveries: u64,
}

impl Shares {
    /// The effective limit on concurrent deliveries under `config`.
    pub fn inflight(&self, config: &Config) -> u64 {
        self.deliveries.min(config.dispatch.max_inflight)
    }

    /// Limit on idle connections to sinks.
    pub fn idle(&self, config: &Config) -> u64 {
        self.inflight(config) / DELIVERIES_PER_IDLE
    }
}

/// Divides `limit` descriptors. If there are too few for the configured limits, clients get up to three
/// quarters of what remains after the node's reserve, and deliveries get the rest.
pub fn share_out(limit: u64, config: &Config, cores: usize, shards: usize) -> Shares {
    let sinks = config.sources.iter().flat_map(|source| &source.sinks);
    let files = sinks.filter(|sink| matches!(sink.kind, SinkKind::File { .. }));
    let own = OWN
        + PER_CORE * cores as u64
        + PER_SHARD * shards as u64
        + files.count() as u64
        + config
            .pull_port()
            .map_or(0, |pull| pull.connections_max as u64)
        + PER_BROKER_CLIENT * broker_clients(config);
    // Reserve at most half, so that even a very low limit serves more than one client.
    let left = limit - own.min(limit / 2);
    let wanted = config.http.limits.connections;
    let inflight = config.dispatch.max_inflight;
    let to_deliver =
        (inflight + inflight / DELIVERIES_PER_IDLE).min(left.saturating_sub(wanted).max(left / 4));
    let connections = wanted.min(left - to_deliver).max(1);
    let rest = left.saturating_sub(connections);
    Shares {
        connections,
        deliveries: (rest - rest.div_ceil(DELIVERIES_PER_IDLE + 1)).max(1),
    }
}

/// The number of clients that the broker sinks of the file need.
fn broker_clients(config: &Config) -> u64 {
    let sinks = config.sources.iter().flat_map(|source| &source.sinks);
    let keys = sinks.filter_map(|sink| match &sink.kind {
        SinkKind::Broker(broker) if !broker.addresses().is_empty() => Some(broker.client_key),
        _ => None,
    });
    keys.collect::<std::collections::HashSet<_>>().len() as u64
}

/// A warning if the configured limits exceed `shares`.
pub fn shortage(limit: u64, config: &Config, shares: Shares) -> Option<String> {
    let connections = config.http.limits.connections;
    let inflight = config.dispatch.max_inflight;
    if shares.connections >= connections && shares.deliveries >= inflight {
        return None;
    }
    Some(format!(
        "the open file limit is {limit}, which limits the node to {} connections (of \
         {connections}) and {} concurrent deliveries (of dispatch.max_inflight, {inflight}); \
         raise LimitNOFILE in the unit, or ulimit -n",
        shares.connections.min(connections),
        shares.inflight(config),
    ))
}

/// [`shortage`] for a node that starts with this process's limits.
pub fn shortage_here(config: &Config) -> Option<String> {
    let cores = match &config.node.cores {
        Cores::All => cpus::usable_count(),
        Cores::Count(count) => usize::from(*count),
        Cores::List(list) => list.len(),
    };
    let shards = usize::from(config.node.shards.unwrap_or(0)).max(cores);
    let limit = get().map_or(u64::MAX, |limit| limit.rlim_max);
    shortage(limit, config, share_out(limit, config, cores, shards))
}

/// Raises the soft open file limit to the hard limit. Returns the resulting limit.
pub fn raise() -> u64 {
    let Some(now) = get() else { return u64::MAX };
    let all = libc::rlimit {
        rlim_cur: now.rlim_max,
        rlim_max: now.rlim_max,
    };
    #[expect(unsafe_code, reason = "std has no call for it")]
    // SAFETY: the pointer is to a whole rlimit that outlives the call.
    let done = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const all) };
    if done == 0 {
        all.rlim_cur
    } else {
        now.rlim_cur
    }
}

fn get() -> Option<libc::rlimit> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    #[expect(unsafe_code, reason = "std has no call for it")]
    // SAFETY: the pointer is to a whole rlimit that outlives the call.
    let done = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    (done == 0).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        let mut config = Config::tryout();
        config.http.limits.connections = 10_000;
        config.dispatch.max_inflight = 4_096;
        config
    }

    #[test]
    fn whatever_the_limit_the_node_keeps_what_it_needs_itself() {
        let config = config();
        for limit in (512..20_000).step_by(7).chain([1 << 20, u64::MAX]) {
            let shares = share_out(limit, &config, 2, 3);
            let deliveries = shares.inflight(&config) + shares.idle(&config);
            let own = (OWN + 2 * PER_CORE + 3 * PER_SHARD).min(limit / 2);
            assert!(
                shares.connections + deliveries + own <= limit,
                "{limit}: {shares:?}"
            );
            assert!(
                shares.connections >= 2 * shares.inflight(&config),
                "{limit}"
            );
        }
    }

    #[test]
    fn enough_is_shared_out_as_configured_and_too_few_are_said() {
        let config = config();
        let told = |limit| shortage(limit, &config, share_out(limit, &config, 2, 2));
        assert_eq!(told(1 << 20), None);
        assert_eq!(told(20_000), None);
        let text = told(1_024).unwrap_or_default();
        assert!(text.starts_with("the open file limit is 1024"), "{text}");
        assert!(text.contains("(of 10000)"), "{text}");
    }

    #[test]
    fn few_descriptors_are_too_few_for_nobody() {
        let shares = share_out(1_024, &config(), 64, 64);
        assert_eq!((shares.connections, shares.deliveries), (384, 102));
        assert!(share_out(0, &config(), 1, 1).connections > 0);
    }
}
