//! A replacement or a rescue delivers only what the lost host has left.

use std::sync::atomic::Ordering;

use ankusa_intake::record::progress::Progress;

use super::*;
use crate::commands::expect;

impl Dual {
    /// Takes a backup, and returns its ID.
    fn back_up(&self) -> u64 {
        self.0.ask(&["backup", "now"]);
        self.newest_backup()
    }

    fn newest_backup(&self) -> u64 {
        let list = self.run_command(&["backup", "list", "--json"]);
        let list: Value = serde_json::from_str(&list).unwrap();
        let items = list["items"].as_array().unwrap().iter();
        items
            .filter_map(|item| item["backup"].as_u64())
            .max()
            .unwrap()
    }

    fn dead_letters(&self) -> usize {
        self.0.get("/v1/dlq").1["items"].as_array().unwrap().len()
    }

    /// The number of deliveries that the progress records in a copy of the node's log name.
    fn reported(&self) -> u64 {
        let copy = tempfile::tempdir().unwrap();
        super::rollout::copy_dir(&self.0.dir.path().join("data.intake"), copy.path());
        let chunks = chunks_of(&open_log(copy.path().into()));
        let records = chunks.iter().flat_map(|chunk| &chunk.progress);
        let ends = records.flat_map(|record| Progress::parse(&record.value).unwrap().ends);
        let ranges = ends.flat_map(|ends| Vec::from_iter(ends.seqs.ranges()));
        ranges.map(|(first, last)| last.0 - first.0 + 1).sum()
    }
}

#[test]
fn only_waiting_hooks_are_delivered_and_the_others_show_as_delivered() {
    for successor in ["n-1", "n-2"] {
        let sink = Sink::start(200);
        let mut dual = Dual::start(sink.address, MEMORY);
        dual.0.ask(&["backup", "now"]);
        let delivered = ["a", "b", "c"].map(|key| dual.accepted(key));
        dual.0.until("the progress", || dual.reported() == 3);
        sink.status.store(503, Ordering::SeqCst);
        let waiting = dual.accepted("d");
        dual.0.lose_disk();

        sink.seen.lock().unwrap().clear();
        sink.status.store(200, Ordering::SeqCst);
        let text = fs::read_to_string(dual.0.file()).unwrap();
        // Only the report of a shared fleet includes the counts of a rescued node.
        let text = text.replace("n-1", successor) + "fleet: { shared: true, heartbeat_ms: 200 }\n";
        fs::write(dual.0.file(), text).unwrap();
        dual.restart();
        match successor {
            "n-1" => assert_eq!(dual.post("a").2["duplicate"], true),
            _ => drop(expect(&dual.0, "node rescue n-1", 0, &[])),
        }
        for id in delivered.iter().chain([&waiting]) {
            dual.0.until("the state of the hook", || {
                let hooks = dual.0.ask(&["hook", "list"]);
                let mut hooks = hooks["items"].as_array().unwrap().iter();
                hooks.any(|hook| hook["id"] == **id && hook["state"] == "delivered")
            });
        }
        assert!(sink.ids().all(|id| id == waiting), "{successor}");
        let report = dual.0.ask(&["report"]);
        let counts = [
            &report["requests"]["accepted"],
            &report["deliveries"]["delivered"],
        ];
        assert_eq!(counts, [4, 4], "{successor}: {report}");
    }
}

/// Backs up three dead letters. Then erases one, purges the others, and loses the host.
fn purged_after_a_backup(sink: &Sink) -> (Dual, u64) {
    let mut dual = Dual::start(sink.address, MEMORY);
    let ids = ["a", "b", "c"].map(|key| dual.accepted(key));
    dual.0
        .until("the dead letters", || dual.dead_letters() == 3);
    let backup = dual.back_up();
    expect(&dual.0, &format!("hook erase {} --yes", ids[0]), 0, &[]);
    expect(&dual.0, "dlq purge --all --yes", 0, &[]);
    dual.0.until("the progress", || dual.reported() == 3);
    dual.0.lose_disk();
    (dual, backup)
}

#[test]
fn a_named_backup_brings_purged_hooks_back_but_no_erased_one() {
    let sink = Sink::start(422);
    let (mut dual, backup) = purged_after_a_backup(&sink);
    let restore = format!("restore --manifest {backup}");
    expect(
        &dual.0,
        &restore,
        0,
        &["3 hooks", "repeats those deliveries"],
    );
    dual.restart();
    assert_eq!(dual.dead_letters(), 2);
}

#[test]
fn a_named_backup_brings_delivered_hooks_back_unless_it_resumes() {
    for (option, repeats) in [("", 3), (" --resume", 0)] {
        let sink = Sink::start(200);
        let mut dual = Dual::start(sink.address, MEMORY);
        let backup = dual.back_up();
        let ids = ["a", "b", "c"].map(|key| dual.accepted(key));
        dual.0.until("the progress", || dual.reported() == 3);
        dual.0.lose_disk();
        expect(
            &dual.0,
            &format!("restore --manifest {backup}{option}"),
            0,
            &[],
        );
        // The choice outlasts the command that made it.
        expect(&dual.0, "recover", 0, &["applied=3"]);
        dual.restart();
        dual.drain_and_stop();
        assert_eq!(sink.ids().len(), ids.len() + repeats, "{option}");
    }
}

#[test]
fn the_newest_backup_brings_no_purged_hook_back() {
    let sink = Sink::start(422);
    let (mut dual, _) = purged_after_a_backup(&sink);
    let text = expect(&dual.0, "restore", 0, &[]);
    assert!(!text.contains("repeats"), "{text}");
    dual.restart();
    assert_eq!(dual.dead_letters(), 0);
}

#[test]
fn the_time_since_the_backup_is_a_gap_whichever_command_restores_it() {
    for command in [None, Some("restore"), Some("recover")] {
        let sink = Sink::start(200);
        let mut dual = Dual::start(sink.address, MEMORY);
        let github =
            "  pushes: { provider: github, secret: sixteen-byte-key, sinks: [{ type: log }] }\n";
        crate::reload::edit(&dual.0, "sources:\n", &format!("sources:\n{github}"));
        dual.0.reload();
        dual.0.stop();
        dual.restart();
        dual.back_up();
        dual.accepted("a");
        dual.0.lose_disk();
        if let Some(command) = command {
            expect(&dual.0, command, 0, &[]);
        }
        dual.restart();
        let parts = ["No record from", "was lost after its last backup"];
        expect(&dual.0, crate::missed::STRICT, 1, &parts);
    }
}

#[test]
fn a_delivery_of_the_lost_host_keeps_its_approximate_time() {
    let now_ms = || jiff::Timestamp::now().as_millisecond();
    for successor in ["n-1", "n-2"] {
        let sink = Sink::start(200);
        let mut dual = Dual::start(sink.address, MEMORY);
        dual.back_up();
        // Each hook, and a period that ends as soon as the sink has it.
        let hooks = [1, 2, 3].map(|count| {
            let (since, id) = (now_ms(), dual.accepted(&count.to_string()));
            let path = format!("/v1/hooks/{id}/history");
            dual.0.until_is(&path, "/state", "delivered");
            let until = now_ms();
            dual.0.until("the progress", || dual.reported() == count);
            (id, since, until)
        });
        dual.0.lose_disk();
        crate::reload::edit(&dual.0, "n-1", successor);
        dual.restart();
        if successor == "n-2" {
            expect(&dual.0, "node rescue n-1", 0, &[]);
        }
        for (id, since, until) in &hooks {
            let query = format!("/v1/events?delivered_since={since}&delivered_until={until}");
            let found = dual.0.get(&query).1;
            let ids = Vec::from_iter(
                found["items"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|hook| &hook["id"]),
            );
            assert_eq!(ids, [id], "{successor}: {found}");
            let text = expect(&dual.0, &format!("hook show {id}"), 0, &["about "]);
            assert!(!text.contains("0 ms"), "{text}");
        }
    }
}

mod with_old_release {
    use super::*;

    #[test]
    #[ignore = "needs the program of an earlier release"]
    fn both_releases_read_the_progress_the_restore_and_the_history_of_the_other() {
        let sink = Sink::start(200);
        let mut dual = Dual::start(sink.address, MEMORY);
        let backup = dual.back_up();
        let mut ids = vec![dual.accepted("new")];
        let are_delivered = |dual: &Dual, ids: &[String]| {
            for id in ids {
                dual.0
                    .until_is(&format!("/v1/hooks/{id}/history"), "/state", "delivered");
            }
        };
        dual.0.until("the progress", || dual.reported() == 1);
        dual.0.lose_disk();
        expect(
            &dual.0,
            &format!("restore --manifest {backup} --resume"),
            0,
            &[],
        );
        dual.0.start_old_release();
        are_delivered(&dual, &ids);
        expect(&dual.0, "report", 0, &["No record from"]);

        dual.back_up();
        ids.push(dual.accepted("old"));
        dual.0.until("the progress", || dual.reported() == 2);
        dual.0.lose_disk();
        dual.restart();
        are_delivered(&dual, &ids[1..]);
        dual.0.stop();
        dual.0.start_old_release();
        are_delivered(&dual, &ids[1..]);
        assert_eq!(Vec::from_iter(sink.ids()), ids);

        dual.0.lose_disk();
        expect(
            &dual.0,
            &format!("restore --manifest {}", dual.newest_backup()),
            0,
            &[],
        );
        dual.0.start_old_release();
    }
}
