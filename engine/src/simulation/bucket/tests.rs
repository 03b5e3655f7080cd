//! One exact interleaving for each safeguard of the log. Random seeds rarely reach them.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::log::{Adapter, BucketLog, Pass, Phase};
use ankusa_intake::{
    Answer, AskError, From, IntakeLog, Outgoing, Publisher, ReplayRequest, question,
};
use ankusa_net::dns::ResolverThreads;
use ankusa_recovery::backup::Manifest;
use ankusa_runtime::system::System;
use ankusa_wal::Host;
use bytes::Bytes;
use serde_json::{Value, json};

use super::*;
use crate::simulation::groups::{Consumers, FILE};
use crate::simulation::process::Handle;
use crate::simulation::setup::{File, http_sink, node_settings, to_yaml};
use crate::simulation::tests::on_executor;
use crate::simulation::{hosts, provider, world};

fn config(at: usize, nodes: usize, interval: &str) -> Config {
    let mut file = node_settings(at, true, nodes > 1);
    file["intake"]["type"] = "bucket".into();
    file["backup"]["interval_ms"] = interval.into();
    file["sources"] = json!({ "app": { "verify": "none", "dedupe": { "json": "n" }, "sinks": [http_sink("out", json!({}))] } });
    hosts::parse_text(&to_yaml(&file))
}

fn with_nodes(nodes: usize, interval: &str, test: impl FnOnce(&World, &Consumers)) {
    let (resolver, configs) = (
        ResolverThreads::start().unwrap(),
        Vec::from_iter((0..nodes).map(|at| config(at, nodes, interval))),
    );
    on_executor(|| {
        let (world, consumers) = World::with_nodes(1, &resolver, &configs);
        // After a panic, dropping the tasks could panic again.
        let world = std::mem::ManuallyDrop::new(world);
        test(&world, &consumers);
        world.leave();
    });
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    world().sim.block_on(future).unwrap()
}

fn pass_ms(ms: u64) {
    world().sim.run_for(Duration::from_millis(ms));
}

/// An adapter that runs in the process of a node, and writes to another log than that node.
struct Writer(BucketLog, Rc<dyn Publisher>);

impl Writer {
    /// Two writers of one log, in the processes 0 and 1.
    fn pair(node: &str) -> [Writer; 2] {
        let config = config(0, 1, "1h");
        let mut intake = config.intake.clone().unwrap();
        intake.node_id = node.into();
        [0, 1].map(|process| {
            let log = BucketLog::open(
                &System::simulated(Arc::new(Handle(process))),
                &config,
                &intake,
            )
            .unwrap();
            let publisher = wait(Adapter::Bucket(log.clone()).publisher(0, 0, node)).unwrap();
            Writer(log, publisher)
        })
    }

    fn send(&self, seq: u64) {
        let value = Bytes::from_static(b"hook");
        let record = Outgoing {
            kind: ankusa_intake::Kind::Hook,
            token: seq,
            shard: 0,
            seq,
            id: [1; 16],
            incarnation: 1,
            tenant: b"t",
            source: b"s",
            value,
        };
        self.1
            .publish(&mut [record].into_iter(), &|_, _| {}, 0, u64::MAX);
        pass_ms(150);
    }

    /// The confirmed position.
    fn result(&self) -> Option<u64> {
        let mut answers = Vec::new();
        wait(poll_fn(|cx| self.1.poll_answers(cx, &mut answers)));
        match answers[..] {
            [Answer::Confirmed { confirm, .. }] => confirm.position,
            _ => None,
        }
    }

    fn write(&self, seq: u64) -> Option<u64> {
        self.send(seq);
        self.result()
    }

    fn trim_all(&self) {
        let (answering, asked) = question();
        self.0
            .spawn(|log| answering.answer(log.prefix().trim(u64::MAX, Pass::Full)));
        wait(asked).unwrap();
    }

    /// The seqs, and the first position of each gap, as another node reads them.
    fn read(&self, node: &str, from: From, below: Option<u64>) -> Result<[Vec<u64>; 2], AskError> {
        let request = ReplayRequest {
            node: node.into(),
            partition: 0,
            from,
            below,
            chunk_records: 2,
            chunk_bytes: 1000,
            is_urgent: false,
        };
        let (mut replay, mut found) = (
            self.0.of_node(node).replay(request),
            [Vec::new(), Vec::new()],
        );
        while let Some(chunk) = wait(replay.next()).transpose()? {
            found[0].extend(chunk.records.iter().map(|record| record.seq));
            found[1].extend(ankusa_intake::gap_start(&chunk));
        }
        Ok(found)
    }

    #[track_caller]
    fn assert_holds(&self, node: &str, seqs: &[u64]) {
        assert_eq!(
            self.read(node, From::Earliest, None),
            Ok([seqs.to_vec(), vec![]])
        );
    }
}

#[test]
fn two_writers_and_a_trim_lose_no_confirmed_record() {
    with_nodes(2, "1h", |world, _| {
        let [old, new] = Writer::pair("idle");
        old.write(1).and(new.write(2)).and(new.write(3)).unwrap();
        new.trim_all();
        old.write(4).unwrap();
        new.assert_holds("idle", &[4]);

        // Frozen between its listing and its marker.
        let [busy, late] = Writer::pair("late");
        busy.write(1).unwrap();
        world.freeze(1, is_record);
        late.send(9);
        let reused = busy.write(2).unwrap();
        busy.write(3).unwrap();
        busy.trim_all();
        world.freeze(1, |_| false);
        late.result().unwrap();
        busy.assert_holds("late", &[9]);
        let read = busy.read("late", From::Position(reused), Some(reused + 1));
        assert!(matches!(read, Err(AskError::Truncated { .. })), "{read:?}");

        // Both create the first marker.
        let [first, second] = Writer::pair("race");
        let after_marker: Requests = |key| is_record(key) && !key.ends_with("00");
        world.freeze(0, after_marker);
        world.freeze(1, is_record);
        second.send(9);
        first.send(1);
        world.freeze(1, after_marker);
        pass_ms(150);
        world.freeze(0, |_| false);
        first.result().unwrap();
        first.trim_all();
        world.freeze(1, |_| false);
        second.result().unwrap();
        first.assert_holds("race", &[9]);
    });
}

#[test]
fn a_floor_inside_an_object_hides_none_of_its_later_records() {
    with_nodes(2, "1h", |world, _| {
        let [writer, _] = Writer::pair("floor");
        world.freeze(0, is_record);
        (1..=4).for_each(|seq| writer.send(seq));
        world.freeze(0, |_| false);
        pass_ms(1_000);
        // The second object has the positions 2 to 4.
        writer
            .0
            .spawn(|log| log.prefix().trim(3, Pass::Full).unwrap());
        pass_ms(1_000);
        writer.assert_holds("floor", &[2, 3, 4]);

        // Release 0.5.0 does not round the floor down.
        world
            .objects
            .borrow_mut()
            .retain(|key, _| !key.contains("/floor/state/floor-"));
        world.objects.borrow_mut().insert(
            format!("{ROOT}/floor/state/floor-{:020}", 3),
            Bytes::from_static(b"\n"),
        );
        writer.assert_holds("floor", &[3, 4]);
    });
}

#[test]
fn faults_of_the_store_are_never_taken_for_records() {
    with_nodes(2, "1h", |world, _| {
        let [writer, _] = Writer::pair("timeouts");
        writer.write(0).unwrap();
        for (seq, fault) in [1, 3, 5].into_iter().zip(WRITE_FAULTS) {
            world.store_faults.next_write.set(Some(fault));
            assert_eq!(writer.write(seq).is_some(), fault == WriteFault::Slow);
            writer.write(seq + 1).unwrap();
        }
        pass_ms(5_000);
        let [mut seqs, gaps] = writer.read("timeouts", From::Earliest, None).unwrap();
        seqs.retain(|seq| *seq != 3);
        assert_eq!([seqs, gaps], [vec![0, 1, 2, 4, 5, 6], vec![]]);

        let [writer, unchecked] = Writer::pair("damage");
        (1..=7).for_each(|seq| assert_eq!(writer.write(seq), Some(seq)));
        let key = |position: u64| format!("{ROOT}/damage/records/{position:020}");
        world.objects.borrow_mut().remove(&key(2));
        let [copied, mut altered] =
            [1, 6].map(|position| world.objects.borrow()[&key(position)].to_vec());
        // The first byte of the hook.
        altered[41] ^= 1;
        world.objects.borrow_mut().extend([
            (key(4), Bytes::from(copied)),
            (key(6), Bytes::from(altered)),
        ]);
        assert_eq!(
            writer.read("damage", From::Earliest, None),
            Ok([vec![1, 3, 5, 7], vec![2, 4, 6]])
        );

        world.store_faults.ignores_conditions.set(true);
        assert_eq!(unchecked.write(8), None);
        assert!(
            unchecked
                .0
                .error()
                .unwrap()
                .contains("ignores If-None-Match")
        );
    });
}

fn ack(process: usize, number: u64) {
    assert_eq!(post(process, &json!({ "n": number })), 201);
}

fn post(process: usize, body: &Value) -> u16 {
    let process = Handle(process).process();
    let core = Rc::clone(&process.cores.borrow()[0]);
    let response = wait(process.call(provider::post(&core, "app", body.to_string())));
    response.unwrap().status()
}

/// Starts process 1 on an empty disk with the ID of process 0.
fn replace(world: &World) {
    world.replace_disk(0);
    world.start_with(0, FILE, config(0, 1, "1s"));
}

/// The keys of the objects of node `a` that hold hooks.
fn hook_objects(world: &World) -> Vec<String> {
    let objects = world.objects.borrow();
    let own = objects
        .iter()
        .filter(|(key, _)| key.starts_with("intake=log/a/records/"));
    own.filter(|(_, bytes)| bytes.windows(4).any(|part| part == b"{\"n\""))
        .map(|(key, _)| key.clone())
        .collect()
}

#[test]
fn a_trim_spares_what_a_backup_or_a_replacement_needs() {
    with_nodes(1, "1s", |world, consumers| {
        for number in 0..10 {
            ack(0, number);
            pass_ms(500);
            let objects = world.objects.borrow();
            let floor = objects
                .keys()
                .filter_map(|key| key.split_once("floor-")?.1.parse::<u64>().ok())
                .max();
            for (_, bytes) in objects.iter().filter(|(key, _)| key.ends_with(".manifest")) {
                assert!(
                    floor
                        <= Manifest::unverified(bytes)
                            .unwrap()
                            .offset()
                            .map(|offset| offset + 1)
                );
            }
        }
        pass_ms(5_000);
        assert_eq!(hook_objects(world), [""; 0]);

        // The replacement is frozen before its first backup, and the old process carries on.
        replace(world);
        world.run_until("the replacement", || !world.serving().is_empty());
        world.freeze(1, |_| true);
        ack(0, 10);
        pass_ms(6_000);
        let status = wait(
            Handle(0)
                .process()
                .command("GET", "/v1/status", Value::Null),
        )
        .unwrap();
        assert!(
            status.to_string().contains("intake_not_trimmed"),
            "{status}"
        );
        world.freeze(0, |_| true);
        world.freeze(1, |_| false);
        world.run_until("hook 10", || consumers.of("out").contains(&(1, 10)));

        // The old writer wakes when the replacement has stopped looking for it.
        pass_ms(22_000);
        world.freeze(0, |key| !key.starts_with(ROOT));
        ack(0, 11);
        Handle(0).process().kill();
        world.run_until("hook 11", || consumers.of("out").contains(&(1, 11)));
    });
}

#[test]
#[ignore = "slow"]
fn an_erasure_is_overdue_until_the_backups_and_the_log_of_a_lost_node_are_gone() {
    with_nodes(2, "5s", |world, consumers| {
        let call = |method: &str, path: &str, body: Value| {
            wait(world.command(method, path, body)).unwrap()
        };
        let status_has = |text: &str| {
            call("GET", "/v1/status", Value::Null)
                .to_string()
                .contains(text)
        };
        ack(0, 1);
        world.lose(0);
        world.run_until("the rescue", || consumers.of("out").contains(&(1, 1)));
        pass_ms(5_000);
        world.freeze(1, |key| key.starts_with("b/") && key.ends_with(".manifest"));
        let id = ankusa_wal::HookId([1; 16]).to_string();
        call("POST", "/v1/erasures", json!({ "ids": [id] }));
        pass_ms(615_000);
        assert!(!status_has("erasure_overdue"));
        pass_ms(15_000);
        assert!(status_has("erasure_overdue") && status_has("but older backups"));

        world.freeze(1, |_| false);
        pass_ms(30_000);
        assert!(status_has("but the intake log of node a stays"));
        assert_eq!(hook_objects(world).len(), 1);
        call("POST", "/v1/fleet/retire", json!({ "node": "a" }));
        pass_ms(60_000);
        assert_eq!(hook_objects(world), [""; 0]);
        assert!(!status_has("erasure_overdue"));

        replace(world);
        world.run_until("the return of the node", || world.serving().len() == 2);
    });
}

#[test]
fn a_deleted_object_is_reported_by_the_rescuer_and_stops_the_replacement() {
    with_nodes(2, "1h", |world, consumers| {
        (0..3).for_each(|number| ack(0, number));
        world.lose(0);
        let key = hook_objects(world).remove(1);
        world.objects.borrow_mut().remove(&key);
        world.run_until("the rescue", || {
            [(1, 0), (1, 2)]
                .iter()
                .all(|hook| consumers.of("out").contains(hook))
        });
        pass_ms(2_000);
        let status = wait(world.command("GET", "/v1/status", Value::Null))
            .unwrap()
            .to_string();
        assert!(status.contains("its object was deleted"), "{status}");

        world.start_with(0, FILE, config(0, 2, "1h"));
        pass_ms(2_000);
        let intake = Handle(2).process().cores.borrow()[0]
            .intake()
            .cloned()
            .unwrap();
        assert_eq!(intake.status.phase(), Phase::Refused);
        assert!(intake.reason().unwrap().starts_with("intake_truncated"));
    });
}

#[test]
fn a_retired_node_leaves_no_hook_in_the_log() {
    with_nodes(2, "1h", |world, _| {
        ack(0, 0);
        assert_eq!(hook_objects(world).len(), 1);
        let process = Handle(0).process();
        wait(process.command("POST", "/v1/fleet/retire", json!({ "drain_ms": 100 }))).unwrap();
        process.retire_ms.set(Some(world.now_ms()));
        world.run_until("the exit", || process.is_dead.get());
        assert_eq!(hook_objects(world), [""; 0]);
    });
}

#[test]
fn a_discarded_mismatch_fails_the_report_of_its_day_after_a_month_and_a_restore() {
    use ankusa_jobs::drops;
    use ankusa_jobs::drops::Cause;
    use ankusa_jobs::drops::Dropped;
    const DAY_MS: u64 = 86_400_000;
    with_nodes(1, "1s", |world, _| {
        let process = Handle(0).process();
        let at_ms = process.wall_ms();
        let day_ms = at_ms - DAY_MS / 2;
        ack(0, 1);
        // The row that release 0.12.0 has stored for such a request.
        let cause: Cause =
            serde_json::from_str(r#"{"mismatched":[["default","app"],"0123456789abcdef"]}"#)
                .unwrap();
        let (from_ms, until_ms) = (at_ms, at_ms);
        let row = [(
            cause,
            Dropped {
                hooks: 1,
                from_ms,
                until_ms,
                at_ms,
            },
        )]
        .into();
        let shard = process.shards().remove(0);
        wait(process.call(async move { drops::record(&shard, &row).await }))
            .unwrap()
            .unwrap();
        wait(world.command("POST", "/v1/backups", json!({}))).unwrap();
        pass_ms(4_000);
        world.lose(0);
        world.sim.shift_wall_ms(30 * DAY_MS as i64);
        replace(world);
        // Old rows are deleted once a minute.
        pass_ms(65_000);
        let verdicts = [day_ms - DAY_MS, day_ms, day_ms + DAY_MS].map(|since| {
            let path = format!("/v1/report?since={since}&until={}", since + DAY_MS);
            wait(world.command("GET", &path, Value::Null)).unwrap()["verdict"].take()
        });
        assert_eq!(verdicts, ["delivered", "failed", "delivered"]);
    });
}

#[test]
fn the_final_backup_has_the_hooks_that_arrive_during_its_preparation() {
    // In `disk` mode, only the backup has the hooks.
    let mut settings = node_settings(0, false, false);
    settings["backup"]["interval_ms"] = "1h".into();
    settings["sources"] = json!({ "app": { "verify": "none", "sinks": [http_sink("out", json!({ "paused": true }))] } });
    let config = hosts::parse_text(&to_yaml(&settings));
    let file = File { cores: 3, ..FILE };
    // The longer stall outlasts the time for the preparation.
    for stall_ms in [0, 8_000] {
        with_nodes(0, "1h", |world, _| {
            world.start_with(0, file, config.clone());
            world.run_until("the start", || !world.serving().is_empty());
            let process = Handle(0).process();
            let cores = process.cores.borrow().clone();
            world.run_until("a backup", || cores[0].services.backups.newest().is_some());
            let ack_on_each_core = || {
                for core in &cores {
                    let response = wait(process.call(provider::post(
                        core,
                        "app",
                        json!({ "n": 0 }).to_string(),
                    )));
                    assert_eq!(response.unwrap().status(), 201);
                }
            };
            ack_on_each_core();
            let segments = || {
                world
                    .objects
                    .borrow()
                    .keys()
                    .filter(|key| key.contains("/segment-"))
                    .count()
            };
            let stored = segments();
            process.has_sigterm.set(true);
            process
                .events
                .send(ankusa_cores::Event::Signal(libc::SIGTERM))
                .unwrap();
            world.run_until("an upload", || segments() > stored);
            world.freeze(0, |_| true);
            ack_on_each_core();
            pass_ms(stall_ms);
            world.freeze(0, |_| false);
            world.run_until("the exit", || process.is_dead.get());

            world.replace_disk(0);
            world.start_with(0, file, config.clone());
            world.run_until("the replacement", || !world.serving().is_empty());
            let wal = wait(world.command("GET", "/v1/wal", Value::Null)).unwrap();
            assert_eq!(wal["wal"]["hooks"], 6, "{stall_ms} ms");
        });
    }
}

#[test]
fn a_start_restores_every_key_on_the_core_that_owns_it() {
    const EVENTS: usize = 24;
    let mut settings = node_settings(0, false, false);
    let sinks = [http_sink("out", json!({ "paused": true }))];
    settings["sources"] =
        json!({ "app": { "verify": "none", "dedupe": { "json": "n" }, "sinks": sinks } });
    let config = hosts::parse_text(&to_yaml(&settings));
    with_nodes(0, "1h", |world, _| {
        for cores in [3, 3, 2, 1] {
            world.start_with(0, File { cores, ..FILE }, config.clone());
            world.run_until("the start", || !world.serving().is_empty());
            let process = world.hosts[0].process().unwrap();
            for n in 0..EVENTS {
                let body = json!({ "n": n }).to_string();
                let request = provider::post(&process.cores.borrow()[n % cores], "app", body);
                assert!(wait(process.call(request)).unwrap().status() < 300);
            }
            let wal = wait(world.command("GET", "/v1/wal", Value::Null)).unwrap();
            assert_eq!(wal["wal"]["hooks"], EVENTS, "{cores} cores");
            wait(world.stop(&process));
        }
    });
}
