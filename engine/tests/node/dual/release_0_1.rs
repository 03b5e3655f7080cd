//! A store, a backup and a log written by release 0.1.0. `fixtures/make-store` describes them.

use super::site::{bodies, run};
use super::*;

/// Starts a node on the fixture, without the directories in `lost`.
fn start_without(sink: &Sink, lost: &[&str]) -> Dual {
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/store-0.1.0.tar.gz"
    );
    Dual::start_in(sink, MEMORY, 3, |dir| {
        run(std::process::Command::new("tar")
            .args(["-xzf", archive])
            .current_dir(dir));
        for name in lost {
            fs::remove_dir_all(dir.join(name)).unwrap();
        }
    })
}

#[test]
fn upgrade_delivers_only_the_backlog_and_a_full_replay_repeats_history_once() {
    let sink = Sink::start(200);
    let mut node = start_without(&sink, &[]);
    node.drain_and_stop();
    assert_eq!(bodies(&sink), Vec::from_iter(5..=12));

    // The records have no writer id, so the store cannot prove that it delivered them.
    assert!(
        node.replay_all()
            .starts_with("records=12 applied=0 present=0 collided=12 ")
    );
    node.restart();
    node.drain_and_stop();
    assert_eq!(bodies(&sink).len(), 8 + 12);
    fs::remove_dir_all(node.0.dir.path().join("data")).unwrap();
    assert!(
        node.replay_all()
            .starts_with("records=12 applied=0 present=12 ")
    );
}

#[test]
fn backup_and_log_restore_the_undelivered_hooks() {
    let sink = Sink::start(200);
    start_without(&sink, &["data"]).drain_and_stop();
    assert_eq!(bodies(&sink), Vec::from_iter(5..=12));
}

#[test]
fn log_alone_restores_every_hook_and_a_second_replay_changes_nothing() {
    let sink = Sink::start(200);
    let mut node = start_without(&sink, &["data", "backup"]);
    node.drain_and_stop();
    assert_eq!(bodies(&sink), Vec::from_iter(1..=12));
    assert!(
        node.replay_all()
            .starts_with("records=12 applied=0 present=12 ")
    );
}

#[test]
fn log_alone_gives_no_all_clear_for_the_time_before_the_start() {
    let sink = Sink::start(200);
    let node = start_without(&sink, &["data", "backup"]);
    let strict = "report --check --strict";
    crate::commands::expect(&node.0, strict, 75, &["are not recorded"]);
}

#[test]
fn recover_into_an_empty_directory_gives_no_all_clear_either() {
    let sink = Sink::start(200);
    let mut node = start_without(&sink, &["data", "backup"]);
    node.kill();
    for name in ["data", "backup"] {
        fs::remove_dir_all(node.0.dir.path().join(name)).unwrap();
    }
    assert!(node.replay_all().starts_with("records=12 applied=12 "));
    node.restart();
    let strict = "report --check --strict";
    crate::commands::expect(&node.0, strict, 75, &["are not recorded"]);
}
