//! Runs the accept queue of one core at the connection limit.

use std::collections::VecDeque;

use super::*;
use crate::server::limits::SWEEP_MS;

const CONNECTIONS: usize = 40;
const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy)]
struct Request {
    address: IpAddr,
    is_hook: bool,
    /// A transfer makes progress, and a head does not.
    activity: Activity,
    /// The time from its accept to its end.
    duration_ms: u64,
}

fn hooks(count: usize, activity: Activity, duration_ms: u64) -> Vec<Request> {
    let hook = Request {
        address: address(PROVIDER),
        is_hook: true,
        activity,
        duration_ms,
    };
    vec![hook; count]
}

fn flood(count: u32, addresses: u32, activity: Activity, duration_ms: u64) -> Vec<Request> {
    let request = |number: u32| Request {
        address: IpAddr::V4((number % addresses).into()),
        is_hook: false,
        activity,
        duration_ms,
    };
    (0..count).map(request).collect()
}

/// Returns the time at which the last hook has ended. Panics if one is dropped.
fn serve(queued: &[Vec<Request>], is_provider_verified: bool) -> u64 {
    let limits = Limits {
        connections_max: CONNECTIONS,
        ..Limits::default()
    };
    let account = Account::new(
        Arc::default(),
        &limits,
        Arc::default(),
        Box::new(|_, _, _| {}),
    );
    if is_provider_verified {
        ResourceGuard::connection(&account, address(PROVIDER)).set_verified(address(PROVIDER));
    }
    let mut queue = VecDeque::from(queued.concat());
    let mut hooks_left = queue.iter().filter(|request| request.is_hook).count();
    let mut open: Vec<(ResourceGuard, Request)> = Vec::new();
    while hooks_left > 0 {
        while let Some(&request) = queue.front() {
            if open.len() == CONNECTIONS {
                let holds = open.iter().map(|(held, _)| &**held);
                let Some(index) = account.connections_to_close(holds.enumerate()).pop() else {
                    break;
                };
                let (held, victim) = open.swap_remove(index);
                held.drop_for(Resource::Connections);
                assert!(!victim.is_hook, "dropped at {} ms", account.now_ms.get());
            }
            let held = ResourceGuard::connection(&account, request.address);
            held.begin(request.activity);
            open.push((held, request));
            queue.pop_front();
        }
        account.advance(SWEEP_MS);
        open.retain_mut(|(held, request)| {
            request.duration_ms -= SWEEP_MS;
            if request.activity == Activity::Transfer {
                held.note_progress();
            }
            if request.duration_ms == 0 && request.is_hook {
                held.set_verified(request.address);
                hooks_left -= 1;
            }
            request.duration_ms > 0
        });
    }
    account.now_ms.get()
}

#[test]
fn a_burst_of_one_provider_waits_for_room() {
    for is_verified in [false, true] {
        assert_eq!(
            serve(&[hooks(100, Activity::Head, 900)], is_verified),
            2_700
        );
        assert_eq!(
            serve(&[hooks(4_000, Activity::Head, 200)], is_verified),
            20_000
        );
        assert_eq!(
            serve(&[hooks(100, Activity::Transfer, 1_500)], is_verified),
            4_500
        );
    }
}

#[test]
fn first_hooks_that_queue_behind_slow_uploads_are_served() {
    for queued in [40, 48, 4_000] {
        for addresses in [1, 8] {
            let uploads = flood(queued, addresses, Activity::Transfer, NEVER);
            let queue = [uploads.clone(), hooks(100, Activity::Head, 400), uploads];
            assert!(serve(&queue, false) <= 4_000, "{queued} from {addresses}");
        }
    }
}

#[test]
fn a_full_accept_queue_delays_a_hook_by_at_most_the_budget() {
    for addresses in [1, 8, 16] {
        for activity in [Activity::Head, Activity::Transfer] {
            // A request that ends within its grace is never dropped.
            for duration_ms in [900, 1_900, NEVER] {
                let flood = flood(4_000, addresses, activity, duration_ms);
                let ended_ms = serve(&[flood, hooks(1, Activity::Head, 100)], false);
                assert!(
                    ended_ms <= 3_100,
                    "{addresses} {activity:?} {duration_ms}: {ended_ms}"
                );
            }
        }
    }
}

#[test]
fn a_flood_from_many_addresses_gets_one_grace_period() {
    let flood = flood(200, 200, Activity::Transfer, NEVER);
    assert_eq!(
        serve(&[flood, hooks(1, Activity::Head, 100)], false),
        2_000 + 4 * 500 + 100
    );
}

#[test]
fn unfinished_heads_behind_an_unknown_proxy_delay_a_hook_until_the_first_has_stalled() {
    let mut heads = flood(4_000, 1, Activity::Head, NEVER);
    for head in &mut heads {
        head.address = address(PROVIDER);
    }
    assert_eq!(
        serve(&[heads.clone(), hooks(1, Activity::Head, 100)], true),
        1_100
    );
    // These have arrived while they were queued.
    assert!(serve(&[heads, hooks(100, Activity::Handling, 100)], true) <= 2_000);
}

#[test]
fn a_slow_hook_outlasts_the_newer_requests_of_a_flood() {
    let flood = flood(4_000, 8, Activity::Transfer, 900);
    assert_eq!(
        serve(&[hooks(1, Activity::Transfer, 4_000), flood], false),
        4_000
    );
}
