use std::sync::atomic::AtomicU64;

use super::*;

const ITEM: Amount = Amount::new(1, 10);

fn fill(lease: &mut Lease) -> usize {
    (0..).take_while(|_| lease.take(ITEM)).count()
}

#[test]
fn one_lease_reclaims_the_spare_units_of_all_others() {
    for limit in [Amount::new(5_000, u64::MAX), Amount::new(u64::MAX, 50_000)] {
        let budget = Arc::new(Budget::new(limit, 8));
        let mut leases: Vec<_> = (0..8).map(|_| Lease::new(budget.clone())).collect();
        assert!(leases.iter_mut().all(|lease| lease.take(ITEM)));
        assert_eq!(fill(&mut leases[0]), 4_992);
        assert_eq!(fill(&mut leases[1]), 0);
        leases.truncate(2);
        assert_eq!(fill(&mut leases[1]), 6);
        drop(leases);
        assert_eq!(budget.used(), Amount::default());
    }
}

#[test]
fn spare_units_do_not_outlast_stored_data_or_a_lower_limit() {
    let budget = Arc::new(Budget::new(Amount::new(5_000, u64::MAX), 2));
    let (mut busy, mut stored) = (Lease::new(budget.clone()), Lease::new(budget.clone()));
    assert!(busy.take(ITEM));
    stored.set(Amount::new(4_997, 0));
    assert_eq!(fill(&mut busy), 2);
    drop(stored);
    assert!(busy.take(ITEM));
    budget.set_limit(Amount::new(10, u64::MAX));
    assert_eq!(fill(&mut busy), 6);
}

#[test]
fn an_oversized_item_is_admitted_only_alone() {
    let mut lease = Lease::new(Arc::new(Budget::new(Amount::new(9, 1_000), 2)));
    assert!(lease.take(ITEM));
    assert!(!lease.take(Amount::new(1, 2_000)));
    lease.give(ITEM);
    assert!(lease.take(Amount::new(1, 2_000)));
    assert!(!lease.take(ITEM));
}

#[test]
fn racing_threads_neither_exceed_nor_leak_the_limit() {
    let limit = Amount::new(130, 2_000);
    let (budget, running) = (Arc::new(Budget::new(limit, 4)), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut lease = FairLease::new(budget.clone(), &Arc::default());
                for _ in 0..200 {
                    let mut started = 0;
                    while lease.reserve(10, limit) {
                        lease.start(10);
                        started += 1;
                        assert!(running.fetch_add(1, Ordering::SeqCst) < limit.count);
                    }
                    for _ in 0..started {
                        running.fetch_sub(1, Ordering::SeqCst);
                        lease.finish(10);
                    }
                }
            });
        }
    });
    assert_eq!(fill(&mut Lease::new(budget)), 130);
}
