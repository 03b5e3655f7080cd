//! Groups that a caller builds with `write_group`: their hooks, their order among other groups, and fences.

#![allow(clippy::unwrap_used)]

use ankusa_runtime::testing::draft;
use ankusa_wal::{GroupBuilder, IntakeOffset, LogOffset, Record, TaskClass};

use super::*;

/// The envelope of hook `n` with `seq`, as the intake log or the pending set would return it.
fn envelope(n: u8, seq: Seq) -> Vec<u8> {
    envelope_of(n, seq, 50)
}

fn envelope_of(n: u8, seq: Seq, body_bytes: usize) -> Vec<u8> {
    let body = vec![7; body_bytes];
    let draft = draft(HookId([n; 16]), &body, &[]);
    let mut bytes = vec![0; ankusa_wal::format::envelope::encoded_len(&draft)];
    ankusa_wal::format::envelope::encode(&draft, seq, &mut bytes);
    bytes
}

fn again(n: u8, seq: Seq, sink: SinkNo) -> impl FnOnce(&mut GroupBuilder<SimDisk>) {
    move |builder| {
        let extra = HookExtra {
            sinks: &[sink],
            ..HookExtra::default()
        };
        builder.hook_again(seq, &envelope(n, seq), &extra);
        builder.record(Record::Offset(IntakeOffset {
            offset: Some(LogOffset(u64::from(n))),
            hold: None,
        }));
    }
}

#[test]
fn internal_group_is_durable_as_one_and_its_hooks_are_delivered() {
    let rig = rig();
    rig.run_ms(500);
    let seq = Seq(900_000_000);
    let written = rig
        .shard
        .commit
        .write_group(400, 300, again(1, seq, rig.sink));
    let outcome = rig.world.block_on(written).unwrap();
    assert_eq!(outcome, Outcome::Durable);
    assert!(rig.is_live(1) || rig.given.0.borrow().len() == 1);
    rig.run_ms(300);
    assert_eq!(*rig.given.0.borrow(), [HookId([1; 16])]);
    let state = rig.shard.store.state();
    assert_eq!(state.meta().offset.offset, Some(LogOffset(1)));
    assert!(rig.shard.store.next_seq() > seq, "never handed out again");
}

#[test]
fn fenced_internal_group_leaves_nothing_and_can_be_written_again_under_its_seq() {
    let rig = rig();
    rig.run_ms(500);
    let seq = Seq(900_000_000);
    rig.syncs_meet(&[Fault::Error(libc::EIO, Fate::Kept)]);
    let write = |n| {
        let group = again(n, seq, rig.sink);
        let written = rig.shard.commit.write_group(400, 300, group);
        rig.world.block_on(written).unwrap()
    };
    assert_eq!(write(1), Outcome::Fenced);
    assert!(!rig.is_live(1));
    assert_eq!(rig.shard.store.state().meta().offset.offset, None);
    // A write also gets an outcome while the shard is fenced.
    assert_eq!(write(1), Outcome::Fenced);
    rig.run_ms(2_000);
    assert!(rig.given.0.borrow().is_empty(), "and nothing was delivered");
    assert_eq!(write(1), Outcome::Durable);
    rig.run_ms(300);
    assert_eq!(*rig.given.0.borrow(), [HookId([1; 16])]);
}

#[test]
fn internal_groups_and_hooks_take_turns_and_a_drain_waits_for_both() {
    let rig = rig();
    rig.run_ms(500);
    rig.syncs_meet(&[Fault::Hang]);
    let first = rig.post(1);
    rig.run_ms(20);
    let writes: Vec<_> = (2..5)
        .map(|n| {
            let seq = Seq(900_000_000 + u64::from(n));
            let group = again(n, seq, rig.sink);
            rig.shard.commit.write_group(400, 300, group)
        })
        .collect();
    let last = rig.post(5);
    rig.run_ms(20);
    // Two groups may be in flight: that of the first hook, and the first caller-built one.
    let applied = [1, 2, 3, 4, 5].map(|n| rig.is_live(n));
    assert_eq!(applied, [true, true, false, false, false]);
    rig.disk.release_hangs();
    rig.world.block_on(rig.shard.commit.drain()).unwrap();
    for written in writes {
        assert_eq!(rig.world.block_on(written).unwrap(), Outcome::Durable);
    }
    assert_eq!(rig.verdict(&first), Some(Verdict::Committed));
    assert_eq!(rig.verdict(&last), Some(Verdict::Committed));
}

const HOOKS: u8 = 120;

/// Sets up a small disk and a paused sink, then replays more hooks than fit, each in a group with a planned
/// size of `planned` bytes. Returns the rig and the number of hooks written.
fn on_a_full_disk(planned: usize) -> (Rig, Rc<Cell<u8>>) {
    let world = SimWorld::new(1).in_order();
    let mut config = SimDiskConfig::new(1);
    config.capacity_bytes = 450 << 10;
    let disk = SimDisk::new(&world, config);
    let rig = rig_of(world, disk, 64 << 10);
    rig.run_ms(2_000);
    assert!(rig.shard.dispatch.set_paused(rig.sink, true));
    let written = Rc::new(Cell::new(0));
    for n in 0..HOOKS {
        let (commit, sink, written) = (rig.shard.commit.clone(), rig.sink, Rc::clone(&written));
        let seq = Seq(900_000_000 + u64::from(n));
        let envelope = envelope_of(n, seq, 3_000);
        let task = async move {
            let group = move |builder: &mut GroupBuilder<SimDisk>| {
                let extra = HookExtra {
                    sinks: &[sink],
                    ..HookExtra::default()
                };
                builder.hook_again(seq, &envelope, &extra);
            };
            assert_eq!(
                commit.write_hooks(planned, 3_500, group).await,
                Outcome::Durable
            );
            written.set(written.get() + 1);
        };
        rig.host.spawn(TaskClass::Commit, Box::pin(task));
    }
    rig.run_ms(20_000);
    let fitted = written.get();
    assert!((1..HOOKS).contains(&fitted), "{fitted}");
    (rig, written)
}

/// Hooks replayed from the intake log, at startup or after a fence, must not use the last free space.
/// Otherwise no delivery result could be written, and space would never be freed. A group that waits for
/// space must not block other groups either.
#[test]
fn hooks_of_the_log_wait_on_a_full_disk_until_deliveries_make_room() {
    for planned in [3_500, 60_000] {
        let (rig, written) = on_a_full_disk(planned);
        // A group without hooks passes the waiting ones.
        let mark = rig.shard.commit.write_group(64, 64, |builder| {
            builder.record(Record::Offset(IntakeOffset {
                offset: Some(LogOffset(7)),
                hold: None,
            }));
        });
        assert_eq!(rig.world.block_on(mark).unwrap(), Outcome::Durable);
        rig.shard.dispatch.set_paused(rig.sink, false);
        rig.run_ms(120_000);
        assert_eq!(written.get(), HOOKS);
        rig.run_ms(2_000);
        assert_eq!(rig.given.0.borrow().len(), usize::from(HOOKS));
    }
}

/// If no delivery will free space, startup must not wait for one. The disk may be full of obsolete data.
#[test]
fn hooks_of_the_log_take_the_last_room_where_no_delivery_is_to_come() {
    let (rig, written) = on_a_full_disk(3_500);
    let fitted = written.get();
    rig.shard.dispatch.begin_stop();
    rig.run_ms(2_000);
    assert!(
        (fitted + 1..HOOKS).contains(&written.get()),
        "{fitted} {written:?}"
    );
}

#[test]
fn a_group_that_finds_nothing_to_write_writes_nothing() {
    let rig = rig();
    rig.run_ms(500);
    let before = rig.shard.store.stats().groups;
    let written = rig.shard.commit.write_group(400, 300, |_| {});
    assert_eq!(rig.world.block_on(written).unwrap(), Outcome::Durable);
    assert_eq!(rig.shard.store.stats().groups, before);
}

/// A caller-built group must not wait for some other write, which takes up to a second on an idle shard.
#[test]
fn internal_group_starts_when_watermark_is_unchanged() {
    let rig = rig();
    rig.run_ms(500);
    let write = |n| {
        let group = again(n, Seq(900_000_000 + u64::from(n)), rig.sink);
        rig.shard.commit.write_group(400, 300, group)
    };
    assert_eq!(rig.world.block_on(write(1)).unwrap(), Outcome::Durable);
    rig.run_ms(500);
    rig.shard.commit.write_marks();
    let _written = write(2);
    rig.run_ms(20);
    let given = rig.given.0.borrow().contains(&HookId([2; 16]));
    assert!(given || rig.is_live(2), "nothing woke the commit for it");
}

/// The flush must not wait until nothing is queued or in flight, which never happens on a busy shard.
#[test]
fn numbers_of_new_sinks_are_durable_soon_while_clients_leave_no_gap() {
    let rig = rig();
    rig.run_ms(500);
    // More clients than the groups in flight can hold.
    for n in 0..40 {
        let (commit, host, sink) = (rig.shard.commit.clone(), Rc::clone(&rig.host), rig.sink);
        let client = async move {
            loop {
                let post = post_of(n, 4_000, sink);
                let item = Rc::clone(&post) as Rc<dyn Item>;
                assert!(commit.submit(item, host.mono_us()).is_ok());
                while post.settled.get().is_none() {
                    host.sleep(Duration::from_micros(20)).await;
                }
            }
        };
        rig.host.spawn(TaskClass::Ingest, Box::pin(client));
    }
    rig.run_ms(20);
    let new = rig.shard.sink_no(b"t", b"s", b"new").unwrap();
    let flush = rig.shard.commit.flush(Duration::from_millis(500));
    assert!(rig.world.block_on(flush).unwrap());
    let image = rig.disk.snapshot().image(&CrashMode::NOTHING);
    let world = SimWorld::new(2).in_order();
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &image);
    let again = rig_on(world, disk);
    assert!(again.shard.store.state().names().get(new).is_some());
}
