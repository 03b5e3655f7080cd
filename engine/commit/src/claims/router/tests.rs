#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::pin::pin;

use futures_lite::future::{block_on, poll_once};

use super::*;

type Wire = Rc<RefCell<VecDeque<(usize, ClaimMessage)>>>;

fn routers(cores: usize) -> (Vec<Rc<ClaimRouter>>, Wire) {
    let wire: Wire = Rc::default();
    let routers = (0..cores)
        .map(|core| {
            let wire = Rc::clone(&wire);
            let send = move |to, message| wire.borrow_mut().push_back((to, message));
            Rc::new(ClaimRouter::new(
                core as u16,
                cores,
                100,
                1000,
                Box::new(send),
            ))
        })
        .collect();
    (routers, wire)
}

fn pump(routers: &[Rc<ClaimRouter>], wire: &Wire) {
    while let Some((to, message)) = { wire.borrow_mut().pop_front() } {
        routers[to].receive(message, 0);
    }
}

fn id(n: u8) -> HookId {
    HookId([n; 16])
}

/// A key that core 1 of 2 owns.
const KEY: KeyHash = KeyHash([1; 16]);

#[test]
fn a_key_posted_at_once_to_both_cores_yields_one_grant_and_one_duplicate_with_its_id() {
    let (routers, wire) = routers(2);
    assert_eq!(KEY.owner(2), 1);
    block_on(async {
        let mut far = pin!(routers[0].claim(KEY, id(1), 0, 0));
        assert!(poll_once(far.as_mut()).await.is_none());
        pump(&routers, &wire);
        let mut near = pin!(routers[1].claim(KEY, id(2), 0, 0));
        assert!(
            poll_once(near.as_mut()).await.is_none(),
            "waits for the pending one"
        );
        let Some(Claimed::Granted(claim)) = poll_once(far.as_mut()).await else {
            panic!("granted")
        };
        routers[0].promote(claim, 100, 0);
        pump(&routers, &wire);
        assert_eq!(poll_once(near).await, Some(Claimed::Duplicate(id(1))));
    });
}

#[test]
fn a_row_of_a_clock_that_was_ahead_holds_its_key_no_longer_than_any_other() {
    let (routers, _) = routers(1);
    routers[0].set_ttl_max(100);
    routers[0].restore(KEY, id(1), 1_000_000, 10);
    block_on(async {
        let held = routers[0].claim(KEY, id(2), 109, 0).await;
        assert_eq!(held, Claimed::Duplicate(id(1)));
        let free = routers[0].claim(KEY, id(2), 110, 0).await;
        assert!(matches!(free, Claimed::Granted(_)), "{free:?}");
    });
}

#[test]
fn a_grant_that_comes_after_the_deadline_is_released() {
    let (routers, wire) = routers(2);
    block_on(async {
        let Claimed::Granted(first) = routers[1].claim(KEY, id(1), 0, 0).await else {
            panic!("granted")
        };
        let mut late = pin!(routers[0].claim(KEY, id(2), 0, 0));
        assert!(poll_once(late.as_mut()).await.is_none());
        pump(&routers, &wire);
        // The release and the timeout race.
        routers[1].release(first);
        routers[0].sweep(0, 1000);
        assert_eq!(poll_once(late).await, Some(Claimed::TimedOut));
        pump(&routers, &wire);
        assert_eq!(routers[1].counts().1, 0, "no claim leaks");
    });
}

#[test]
fn a_dropped_question_leaks_no_claim() {
    let (routers, wire) = routers(2);
    block_on(async {
        {
            let mut gone = pin!(routers[0].claim(KEY, id(2), 0, 0));
            assert!(poll_once(gone.as_mut()).await.is_none());
        }
        pump(&routers, &wire);
        assert_eq!(routers[1].counts().1, 0);
    });
}

#[test]
fn a_grant_that_its_request_never_hears_of_is_released() {
    let (routers, wire) = routers(2);
    block_on(async {
        let mut gone = pin!(routers[0].claim(KEY, id(2), 0, 0));
        assert!(poll_once(gone.as_mut()).await.is_none());
        pump(&routers, &wire);
    });
    pump(&routers, &wire);
    assert_eq!(routers[1].counts().1, 0);
}

#[test]
fn a_key_in_an_unfinished_batch_is_found() {
    let restored = || {
        let router = routers(1).0.remove(0);
        router.begin_restore(1);
        router.restore(KEY, id(7), 100, 0);
        router
    };
    assert_eq!(restored().holder(KEY, 0), Some(id(7)));
    let found = block_on(restored().claim(KEY, id(8), 0, 0));
    assert_eq!(found, Claimed::Duplicate(id(7)));
}

#[test]
fn the_newest_keys_survive_whichever_shard_loads_first() {
    let key = |n: u128| {
        KeyHash(
            n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
                .to_be_bytes(),
        )
    };
    let id = |n: u128| HookId(n.to_be_bytes());
    // Below the limit of 100, above it, and so far above that loading must trim the table.
    for (cores, count) in [1, 2, 4]
        .into_iter()
        .flat_map(|n| [(n, 90), (n, 500), (n, 3_000)])
    {
        let (routers, wire) = routers(cores);
        let owner = &routers[cores - 1];
        let own: Vec<u128> = (1..)
            .filter(|n| key(*n).owner(cores) == cores - 1)
            .take(count + 50)
            .collect();
        for shard in 0..4 {
            let router = &routers[shard % cores];
            router.begin_restore(count / 4);
            for &n in own[..count].iter().skip(shard).step_by(4) {
                router.restore(key(n), id(n), 100, 0);
            }
            pump(&routers, &wire);
        }
        routers.iter().for_each(|router| router.rows_done());
        pump(&routers, &wire);
        let held = || {
            Vec::from_iter(
                own.iter()
                    .copied()
                    .filter(|n| owner.holder(key(*n), 0) == Some(id(*n))),
            )
        };
        let evicted = count.saturating_sub(100);
        assert_eq!(held(), own[evicted..count], "{cores} cores");
        assert_eq!(owner.counts().2, evicted as u64);
        for &n in &own[count..] {
            let Some(Claimed::Granted(claim)) =
                owner.claim_own(SourceTag::of([b"acme", b"shop"]), key(n), id(n), 0)
            else {
                panic!("granted")
            };
            owner.promote(claim, 100, 0);
        }
        assert_eq!(held(), own[count - 50..], "{cores} cores");
    }
}

#[test]
fn a_restore_pauses_until_the_owner_has_taken_its_keys() {
    const BLOCK_KEYS: usize = 4096;
    let blocks = Rc::new(RefCell::new(VecDeque::new()));
    let sent = Rc::clone(&blocks);
    let router = ClaimRouter::new(0, 2, 100, 1000, Box::new(|_, _| {}))
        .with_send_keys(Box::new(move |_, block| sent.borrow_mut().push_back(block)));
    for _ in 0..restore::KEYS_IN_TRANSIT_MAX / BLOCK_KEYS {
        assert!(!router.must_pause_restore());
        router.restore_all(std::iter::repeat_n((KEY, id(1), 100), BLOCK_KEYS), 0);
    }
    assert!(router.must_pause_restore());
    let block = blocks.borrow_mut().pop_front().unwrap();
    assert_eq!(block.keys().len(), BLOCK_KEYS);
    drop(block);
    assert!(!router.must_pause_restore());
}

#[test]
fn the_keys_of_several_cores_are_indexed_at_the_end() {
    let (routers, wire) = routers(2);
    routers[1].begin_restore(1);
    routers[1].restore(KEY, id(7), 100, 0);
    routers[1].end_restore();
    routers[1].rows_done();
    assert_eq!(routers[1].claims.borrow().key_count(), 0);
    routers[0].rows_done();
    pump(&routers, &wire);
    assert_eq!(routers[1].claims.borrow().key_count(), 1);
}

#[test]
fn only_the_last_core_wakes_a_task_that_waits_for_the_rows() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[derive(Default)]
    struct Wakes(AtomicU32);
    impl std::task::Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    let (routers, wire) = routers(3);
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut context = std::task::Context::from_waker(&waker);
    let mut waiting = std::pin::pin!(routers[0].wait_for_all_rows());
    for router in &routers {
        assert!(waiting.as_mut().poll(&mut context).is_pending());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        router.rows_done();
        pump(&routers, &wire);
    }
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert!(waiting.poll(&mut context).is_ready());
}

#[test]
fn claims_wait_for_the_rows_of_every_core() {
    let (routers, wire) = routers(2);
    routers[0].restore(KEY, id(7), 100, 0);
    routers[0].rows_done();
    pump(&routers, &wire);
    assert!(!routers[1].has_all_rows());
    routers[1].rows_done();
    pump(&routers, &wire);
    assert!(routers[1].has_all_rows() && routers[0].has_all_rows());
    let found = block_on(routers[1].claim(KEY, id(8), 0, 0));
    assert_eq!(found, Claimed::Duplicate(id(7)));
}
