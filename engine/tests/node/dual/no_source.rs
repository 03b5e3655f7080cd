//! Dead letters of a source that was not configured when the intake log was replayed.

use super::*;
use crate::commands::tenants::follow_next_step;

#[test]
fn the_command_that_status_suggests_lists_them_and_a_purge_can_name_them() {
    let sink = Sink::start(503);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.0.ask(&["backup", "now"]);
    dual.ack(0..2);
    ankusa_harness::process::kill(&mut dual.0.child).unwrap();
    fs::remove_dir_all(dual.0.dir.path().join("data")).unwrap();
    crate::reload::edit(&dual.0, "  app:", "  other:");
    dual.restart();

    let listed = follow_next_step(&dual.0, "Dead letters of sink app/(no source): 2.");
    assert_eq!(listed["items"][0]["reason"], "source_unknown");
    assert_eq!(listed["total"], 2);
    let filter = ["--source", "app", "--sink", "(no source)"];
    let run = |command: &[&str]| dual.0.ask(&[command, &filter].concat());
    assert_eq!(run(&["replay", "start", "--dry-run"])["skipped"], 2);
    assert_eq!(run(&["dlq", "purge", "--yes"])["purged"], 2);
}
