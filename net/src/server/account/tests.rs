//! Runs the accounts of several cores on one thread, without sockets or a clock.

use futures_lite::future::{block_on, poll_once};
use futures_lite::io::{AsyncReadExt, repeat};

use super::clients::client_network;
use super::*;

mod accept_queue;

const LIMIT: u64 = 32_000;
const PROVIDER: u8 = 200;

struct Port {
    cores: Vec<Rc<Account>>,
}

fn address(client: u8) -> IpAddr {
    [192, 0, 2, client].into()
}

impl Port {
    fn new(cores: usize) -> Port {
        Port::with_overhead_limit(cores, LIMIT)
    }

    fn with_overhead_limit(cores: usize, bytes: u64) -> Port {
        let totals = Arc::new(Totals::with_overhead_limit(bytes));
        let limits = Limits {
            body_bytes_held_max: LIMIT,
            connections_max: 8,
            ..Limits::default()
        };
        let start = |_| {
            let account = Account::new(
                Arc::clone(&totals),
                &limits,
                Arc::default(),
                Box::new(|_, _, _| {}),
            );
            account.is_relieved.set(true);
            account.round();
            account
        };
        Port {
            cores: (0..cores).map(start).collect(),
        }
    }

    fn upload(&self, core: usize, client: u8, resource: Resource, bytes: u64) -> ResourceGuard {
        let held = ResourceGuard::connection(&self.cores[core], address(client));
        held.begin(Activity::Transfer);
        held.request(resource, bytes);
        held
    }

    fn verify(&self, client: u8) {
        ResourceGuard::connection(&self.cores[0], address(client)).set_verified(address(client));
    }

    fn advance(&self, ms: u64) {
        self.cores.iter().for_each(|core| core.advance(ms));
    }

    /// Runs rounds and ends the dropped work. Returns its clients.
    fn settle(&self, work: &mut Vec<ResourceGuard>) -> Vec<IpAddr> {
        let mut dropped = Vec::new();
        for core in self.cores.iter().cycle().take(self.cores.len() * 8) {
            core.round();
            let ended = work.extract_if(.., |held| held.is_dropped());
            dropped.extend(ended.map(|held| held.address.get()));
        }
        dropped
    }
}

#[test]
fn a_client_is_an_ipv4_address_or_an_ipv6_network() {
    for (address, network) in [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::"),
    ] {
        assert_eq!(
            client_network(address.parse().unwrap()).to_string(),
            network
        );
    }
}

#[test]
fn stalled_work_goes_first_then_the_largest_client_and_a_verified_one_last() {
    let port = Port::new(4);
    port.verify(PROVIDER);
    let mut work = vec![port.upload(1, 1, Resource::Bodies, 3_000)];
    port.advance(60_000);
    work.push(port.upload(2, 2, Resource::Bodies, 5_000));
    // Client 3 holds more than client 2, although it holds less on each core.
    work.extend([1, 3].map(|core| port.upload(core, 3, Resource::Bodies, 4_000)));
    work.push(port.upload(0, PROVIDER, Resource::Bodies, 16_000));
    assert!(
        port.settle(&mut work).is_empty(),
        "nothing goes below the limit"
    );
    let mut dropped = Vec::new();
    for client in 10..13 {
        work.push(port.upload(0, client, Resource::Bodies, 3_000));
        dropped.extend(port.settle(&mut work));
    }
    assert_eq!(dropped, [1, 3, 2].map(address));
    assert!(work.iter().all(|held| !held.wants(Resource::Bodies)));
}

#[test]
fn a_request_in_the_handler_is_awaited_for_a_limited_time() {
    let port = Port::new(2);
    let mut work = vec![port.upload(1, 1, Resource::Bodies, LIMIT)];
    work[0].begin(Activity::Handling);
    work.push(port.upload(0, 2, Resource::Bodies, 5_000));
    port.advance(WAIT_MS_MAX - 1);
    work.push(port.upload(0, 3, Resource::Bodies, 5_000));
    assert!(port.settle(&mut work).is_empty());
    port.advance(1);
    assert_eq!(port.settle(&mut work), [address(2)]);
    work[0].free_body();
    assert!(port.settle(&mut work).is_empty());
    assert!(!work[1].wants(Resource::Bodies));
}

#[test]
fn uploads_at_the_connection_limit_are_dropped_only_if_their_client_stays_unverified() {
    for (is_verified, expected) in [(true, vec![]), (false, vec![1])] {
        let port = Port::new(1);
        let mut work = vec![ResourceGuard::connection(&port.cores[0], address(PROVIDER))];
        work.extend((0..7).map(|_| port.upload(0, 1, Resource::Bodies, 1)));
        port.verify(PROVIDER);
        let victims = || {
            let holds = work.iter().map(|held| &**held);
            port.cores[0].connections_to_close(holds.enumerate())
        };
        assert!(victims().is_empty(), "this may be a provider's first burst");
        if is_verified {
            port.verify(1);
        }
        port.advance(2_000);
        work.iter().for_each(|held| held.note_progress());
        assert_eq!(victims(), expected);
    }
}

#[test]
fn a_verified_connection_leaves_the_account_and_its_client_is_remembered_for_a_day() {
    let port = Port::new(2);
    let proxy = port.upload(0, 1, Resource::Overhead, 1_000);
    proxy.set_verified(address(PROVIDER));
    assert_eq!(port.cores[0].totals.pool(Resource::Overhead).demand(), 0);
    let next = port.upload(1, 1, Resource::Bodies, 1_000);
    next.set_client(address(2));
    assert!(!next.is_client_verified());
    assert_eq!(proxy.client_amount(Resource::Bodies), 0);
    next.set_client(address(PROVIDER));
    assert!(next.is_client_verified());
    port.advance(25 * 3_600_000);
    assert!(!next.is_client_verified());
}

#[test]
fn few_connections_of_an_unverified_client_read_in_one_pass() {
    let port = Port::with_overhead_limit(1, u64::MAX);
    port.verify(PROVIDER);
    for (client, readers) in [(1, [4, 8, 8]), (PROVIDER, [100; 3])] {
        let holds = [(); 100].map(|()| ResourceGuard::connection(&port.cores[0], address(client)));
        let mut sockets = holds.each_ref().map(|held| Metered::new(repeat(0), held));
        for expected in readers {
            let reads = sockets
                .iter_mut()
                .filter_map(|socket| block_on(poll_once(socket.read(&mut [0; 16 << 10]))));
            assert_eq!(reads.count(), expected);
            port.cores[0].turns.pass();
        }
    }
}

#[test]
fn accepts_wait_for_a_long_queue_of_reads_within_the_budget() {
    let port = Port::with_overhead_limit(1, u64::MAX);
    let core = &port.cores[0];
    let holds = [(); 40].map(|()| ResourceGuard::connection(core, address(1)));
    holds.iter().for_each(|held| core.turns.enqueue(held));
    assert!(core.delays_accept());
    port.advance(3_000);
    assert!(!core.delays_accept(), "a flood keeps the queue long");
    port.advance(1_000);
    assert!(core.delays_accept());
    core.turns.pass();
    core.turns.pass();
    assert!(!core.delays_accept());
}

/// The provider has never been verified, and the cores run in any order.
#[test]
fn eight_strangers_never_displace_a_small_client_or_exceed_the_limits() {
    for seed in 1..=60_u64 {
        let mut state = seed;
        let mut draw = |below: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % below
        };
        let cores = 1 + draw(4);
        let strangers = 1 + draw(8);
        let resource = Resource::MEMORY[draw(2) as usize];
        let port = Port::new(cores as usize);
        let pool = port.cores[0].totals.pool(resource);
        let mut work = Vec::new();
        for _ in 0..10 {
            let hook = port.upload(draw(cores) as usize, PROVIDER, resource, 1 + draw(1_000));
            for step in 0.. {
                for _ in 0..draw(4) {
                    let core = draw(cores) as usize;
                    work.push(port.upload(core, draw(strangers) as u8, resource, draw(4_000)));
                }
                port.cores[draw(cores) as usize].round();
                port.advance(draw(20));
                hook.note_progress();
                work.retain(|held| !held.is_dropped() || draw(2) == 0);
                assert!(!hook.is_dropped(), "seed {seed}");
                assert!(pool.used.load(Relaxed) <= LIMIT, "seed {seed}");
                assert!(resource == Resource::Bodies || pool.demand() <= 2 * LIMIT + 4_000);
                if step >= 10 && !hook.wants(resource) {
                    break;
                }
            }
        }
        drop(work);
        assert_eq!(pool.demand(), 0, "seed {seed}");
    }
}
