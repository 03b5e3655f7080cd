//! Which of a name's addresses an attempt dials, in which order, and how long each may take to connect.
//!
//! The two families take turns, as RFC 8305 (section 4) says: this host's way to all addresses of one
//! may be dead. One address is remembered, where the resolver's first ones did not connect, so that
//! not every attempt waits for them. Otherwise the resolver's order stays: it spreads the load.
//!
//! Runs on a shard core, in the delivery's task.

use std::cell::Cell;
use std::net::IpAddr;

/// Addresses of one name that an attempt dials before it gives up.
const DIALLED_MAX: usize = 3;

/// The longest that one address may take to connect to.
const CONNECT_MS_MAX: u64 = 5_000;

/// What a sink knows of its addresses.
#[derive(Default)]
pub(super) struct Addresses {
    /// Where the next attempt begins; `None`: where the resolver says.
    start: Cell<Option<IpAddr>>,
}

/// The addresses of one attempt.
pub(super) struct Dial {
    /// In their order; those behind [`Dial::count`] are left to a later attempt.
    all: Vec<IpAddr>,
    timeout_ms: u64,
}

impl Addresses {
    /// The order for an attempt that may take `timeout_ms`, of addresses in the resolver's order.
    pub(super) fn dial(&self, resolved: &[IpAddr], timeout_ms: u64) -> Dial {
        let is_first_family = |ip: &&IpAddr| ip.is_ipv4() == resolved[0].is_ipv4();
        let mut first = resolved.iter().filter(is_first_family);
        let mut second = resolved.iter().filter(|ip| !is_first_family(ip));
        let mut all = Vec::with_capacity(resolved.len());
        while all.len() < resolved.len() {
            all.extend(first.next());
            all.extend(second.next());
        }
        let start = all.iter().position(|ip| Some(*ip) == self.start.get());
        all.rotate_left(start.unwrap_or(0));
        Dial { all, timeout_ms }
    }

    /// An address connected, and then failed: the resolver may know a better one.
    pub(super) fn failed(&self) {
        self.start.set(None);
    }

    /// The `n`th address did not connect. Said of each at once: an attempt may be cut off at the next.
    pub(super) fn not_connected(&self, dial: &Dial, n: usize) {
        // Behind the last one the order is turned by one, so that each comes to where most time is.
        let next = dial.all.get(n + 1).or(dial.all.last());
        self.start.set(next.copied());
    }
}

impl Dial {
    /// How many addresses are dialled.
    pub(super) fn count(&self) -> usize {
        self.all.len().min(DIALLED_MAX)
    }

    /// Each address, and how long it may take to connect to. Those before the last have half of the
    /// attempt together: the other half is for a connection that works, and the answer.
    pub(super) fn each(&self) -> impl Iterator<Item = (IpAddr, u64)> {
        let last = self.count().saturating_sub(1);
        let most = self.timeout_ms.min(CONNECT_MS_MAX);
        self.all[..self.count()]
            .iter()
            .enumerate()
            .map(move |(n, ip)| match n < last {
                true => (*ip, most.min(self.timeout_ms / (2 * last as u64))),
                false => (*ip, most),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `4a` is an address of one family, `6a` of the other.
    fn ips(names: &str) -> Vec<IpAddr> {
        let one = |name: &str| match name.as_bytes() {
            [b'4', n] => IpAddr::from([192, 0, 2, *n]),
            [_, n] => IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, u16::from(*n)]),
            _ => unreachable!(),
        };
        names.split(' ').map(one).collect()
    }

    fn dialled(dial: &Dial) -> Vec<IpAddr> {
        dial.each().map(|(ip, _)| ip).collect()
    }

    #[test]
    fn families_take_turns() {
        for (resolved, expected) in [
            ("6a 6b 6c 4a", "6a 4a 6b"),
            ("6a 6b 4a 4b", "6a 4a 6b"),
            ("4a 6a", "4a 6a"),
            ("4a 4b 4c 4d", "4a 4b 4c"),
            ("6a", "6a"),
        ] {
            let dial = Addresses::default().dial(&ips(resolved), 1000);
            assert_eq!(dialled(&dial), ips(expected), "{resolved}");
        }
    }

    #[test]
    fn attempt_begins_where_the_last_one_found_somebody() {
        let addresses = Addresses::default();
        let resolved = ips("4a 4b 4c 4d");
        // An attempt that dials these, and this many of them in vain.
        let check = |expected: &str, dead_count: usize| {
            let dial = addresses.dial(&resolved, 1000);
            assert_eq!(dialled(&dial), ips(expected));
            (0..dead_count).for_each(|n| addresses.not_connected(&dial, n));
        };
        check("4a 4b 4c", 0);
        check("4a 4b 4c", 3);
        check("4d 4a 4b", 1);
        check("4a 4b 4c", 2);
        check("4c 4d 4a", 0);
        check("4c 4d 4a", 0);
        // One that is gone from the name is no start.
        let others = ips("4a 4b");
        assert_eq!(dialled(&addresses.dial(&others, 1000)), others);
        addresses.failed();
        check("4a 4b 4c", 0);
    }

    #[test]
    fn dead_addresses_leave_half_of_the_attempt() {
        for names in ["4a 4b", "4a 4b 4c", "4a 4b 4c 4d"] {
            for timeout_ms in [100, 5_000, 30_000] {
                let dial = Addresses::default().dial(&ips(names), timeout_ms);
                let each: Vec<u64> = dial.each().map(|(_, ms)| ms).collect();
                let (before, last) = each.split_at(each.len() - 1);
                assert!(before.iter().all(|ms| *ms > 0), "{each:?}");
                assert!(before.iter().sum::<u64>() <= timeout_ms / 2, "{each:?}");
                assert_eq!(last[0], timeout_ms.min(CONNECT_MS_MAX));
            }
        }
    }
}
