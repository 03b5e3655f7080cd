//! A start, `recover` and a rescue accept the records of a lost host, whatever their size.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::*;
use crate::commands::expect;

/// The default of `wal.group_max_bytes`.
const GROUP_BYTES: usize = 1 << 20;
const BODY_BYTES_MAX: usize = 1_100_000;
const SIGNED: &str = "  signed: { verify: { type: github, secret: sixteen-byte-key }, on_verify_failure: quarantine, sinks: [{ type: log }] }\n";

#[derive(Clone, Copy, Debug)]
enum Successor {
    Start,
    Recover,
    Rescue,
}

fn quarantined(dual: &Dual) -> usize {
    let list = dual.0.get("/v1/quarantine").1;
    list["items"].as_array().map_or(0, Vec::len)
}

fn start(sink: &Sink, wal_keys: &str) -> Dual {
    let dual = Dual(Node::launch(sink.address, &[], |dir, ingest, admin| {
        let text = config(ingest, admin, sink.address, MEMORY)
            .replace("cores: 2", "cores: 1")
            .replace(
                "max_body_bytes: 1 MiB",
                &format!("max_body_bytes: {BODY_BYTES_MAX}"),
            )
            .replace(
                "segment_bytes: 2 MiB",
                &format!("segment_bytes: 2 MiB, {wal_keys}"),
            );
        fs::write(dir.path().join("ankusa.yml"), text + SIGNED).unwrap();
    }));
    dual.until_ready();
    dual
}

/// Takes a backup, runs `work`, and loses the host. No later backup succeeds, although a quarantined hook starts one.
fn lose_after(dual: &mut Dual, work: impl FnOnce(&Dual)) {
    dual.0.ask(&["backup", "now"]);
    let [shard, saved] = ["backup/n-1/shard-000", "saved"].map(|name| dual.0.dir.path().join(name));
    fs::rename(&shard, &saved).unwrap();
    fs::write(&shard, "").unwrap();
    work(dual);
    dual.0.lose_disk();
    fs::remove_file(&shard).unwrap();
    fs::rename(&saved, &shard).unwrap();
}

/// Loses the host after a hook and an unsigned request of each size, which only the intake log then has.
fn survives(successor: Successor, wal_keys: &str, sizes: &[usize]) {
    let sink = Sink::start(503);
    let mut dual = start(&sink, wal_keys);
    let mut ids = BTreeSet::new();
    lose_after(&mut dual, |dual| {
        for (number, size) in sizes.iter().enumerate() {
            let body = "x".repeat(*size);
            let (status, _, accepted) = post(dual.0.ingest, &number.to_string(), &body);
            assert_eq!(status, 201, "{accepted}");
            ids.insert(accepted["id"].as_str().unwrap().to_owned());
            assert_eq!(
                post_to(dual.0.ingest, "/webhooks/signed", "", body.as_bytes()).0,
                202
            );
        }
    });

    sink.seen.lock().unwrap().clear();
    sink.status.store(200, Ordering::SeqCst);
    match successor {
        Successor::Start => dual.restart(),
        Successor::Recover => {
            expect(
                &dual.0,
                "recover",
                0,
                &[&format!("applied={}", 2 * sizes.len())],
            );
            dual.restart();
        }
        Successor::Rescue => {
            crate::reload::edit(&dual.0, "n-1", "n-2");
            dual.restart();
            expect(&dual.0, "node rescue n-1", 0, &[]);
        }
    }
    dual.0
        .until("the deliveries", || BTreeSet::from_iter(sink.ids()) == ids);
    assert_eq!(quarantined(&dual), sizes.len(), "{successor:?}");
}

#[test]
fn records_around_the_size_of_a_group_survive_a_host_loss() {
    let mut random = fastrand::Rng::with_seed(1);
    for successor in [Successor::Start, Successor::Recover, Successor::Rescue] {
        let mut sizes = vec![1_050_000, BODY_BYTES_MAX, GROUP_BYTES, 1];
        sizes.extend((0..3).map(|_| GROUP_BYTES - random.usize(..600)));
        survives(successor, "", &sizes);
    }
}

#[test]
fn smaller_records_survive_a_host_loss() {
    survives(Successor::Start, "", &[1_040_000, 1]);
}

#[test]
fn a_store_with_one_record_in_each_group_is_recovered() {
    survives(Successor::Recover, "group_max_records: 1", &[1, 2]);
}

#[test]
fn a_large_release_from_quarantine_survives_a_host_loss() {
    let sink = Sink::start(503);
    let mut dual = start(&sink, "");
    let source = "  app:\n    verify: { type: none }\n";
    let verified = "  app:\n    verify: { type: github, secret: sixteen-byte-key }\n    on_verify_failure: quarantine\n";
    crate::reload::edit(&dual.0, source, verified);
    dual.0.reload();
    lose_after(&mut dual, |dual| {
        assert_eq!(post(dual.0.ingest, "1", &"x".repeat(1_050_000)).0, 202);
        crate::reload::edit(&dual.0, verified, source);
        dual.0.reload();
        expect(&dual.0, "quarantine release", 0, &[]);
        dual.0.until("an attempt", || sink.ids().len() > 0);
    });

    sink.status.store(200, Ordering::SeqCst);
    dual.restart();
    let id = sink.ids().next().unwrap();
    dual.0
        .until_is(&format!("/v1/hooks/{id}/history"), "/state", "delivered");
    assert_eq!(quarantined(&dual), 0);
}
