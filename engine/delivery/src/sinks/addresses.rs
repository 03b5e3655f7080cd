//! Chooses which resolved addresses an attempt tries, their order and their connect timeouts.
//!
//! IPv4 and IPv6 addresses alternate, as in RFC 8305 section 4, because a whole family may be unreachable
//! from this host. If the first addresses fail to connect, the sink remembers where to start, so that later
//! attempts do not wait for them again. Otherwise the resolver's order is kept, because it spreads the load.
//!
//! Runs on a shard core, in the delivery's task.

use std::cell::Cell;
use std::net::IpAddr;

use ankusa_config::egress::AddressList;

/// Limit on the addresses that one attempt tries.
const DIALLED_MAX: usize = 3;

/// The maximum connect timeout for one address.
const CONNECT_MS_MAX: u64 = 5_000;

/// The address preference that a sink keeps between attempts.
#[derive(Default)]
pub(super) struct Addresses {
    /// The address that the next attempt tries first. `None` keeps the resolver's order.
    start: Cell<Option<IpAddr>>,
}

/// The addresses of one attempt.
pub(super) struct Dial {
    /// All addresses, in order. Those beyond [`Dial::count`] are left for a later attempt.
    all: AddressList,
    timeout_ms: u64,
}

impl Addresses {
    /// Orders the `resolved` addresses for an attempt with a timeout of `timeout_ms`.
    pub(super) fn dial(&self, resolved: &[IpAddr], timeout_ms: u64) -> Dial {
        if resolved.len() == 1 {
            let all = AddressList::from(resolved);
            return Dial { all, timeout_ms };
        }
        let is_first_family = |ip: &&IpAddr| ip.is_ipv4() == resolved[0].is_ipv4();
        let mut first = resolved.iter().filter(is_first_family);
        let mut second = resolved.iter().filter(|ip| !is_first_family(ip));
        let mut all = AddressList::new();
        while all.len() < resolved.len() {
            all.extend(first.next().copied());
            all.extend(second.next().copied());
        }
        let start = all.iter().position(|ip| Some(*ip) == self.start.get());
        all.rotate_left(start.unwrap_or(0));
        Dial { all, timeout_ms }
    }

    /// Returns to the resolver's order after an address connected but the request failed.
    pub(super) fn failed(&self) {
        self.start.set(None);
    }

    /// Records that the `n`th address did not connect. Call it immediately, because the attempt may be
    /// cancelled while it tries the next address.
    pub(super) fn not_connected(&self, dial: &Dial, n: usize) {
        // After the last address, rotate the order by one, so that each address in turn gets the last
        // position, which has the longest timeout.
        let next = dial.all.get(n + 1).or(dial.all.last());
        self.start.set(next.copied());
    }
}

impl Dial {
    /// How many addresses are dialled.
    pub(super) fn count(&self) -> usize {
        self.all.len().min(DIALLED_MAX)
    }

    /// Each address with its connect timeout. All but the last share half of the attempt's timeout, which
    /// leaves the other half for a working connection and the response.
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

    /// Parses short address names: `4a` is an IPv4 address and `6a` an IPv6 address.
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
        // Checks which addresses an attempt tries, then fails the first `dead_count` of them.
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
        // A remembered address is ignored once the name no longer resolves to it.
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
