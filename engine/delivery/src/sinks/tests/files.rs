//! Tests of the file sink.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use futures_lite::future::{block_on, poll_once, zip};
use serde_json::Value;

use super::*;
use crate::dispatch::{AttemptCause, AttemptOutcome};

fn sink(writers: &FileWriters, path: &Path) -> FileSink {
    let writer = writers.writer(path).unwrap();
    FileSink::new(writer, ForwardRule::all(), Rc::new(EagerHost::default()))
}

fn deliver(sink: &FileSink, body: &[u8]) -> AttemptOutcome {
    let envelope = HookSpec {
        body,
        ..HookSpec::default()
    }
    .envelope();
    block_on(sink.attempt(&delivery(&envelope), Default::default()))
}

fn sizes(path: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(path).unwrap();
    assert!(text.ends_with('\n'));
    let size = |line: &str| {
        serde_json::from_str::<Value>(line)
            .ok()
            .and_then(|v| v["size"].as_u64())
    };
    text.lines().filter_map(size).collect()
}

#[test]
fn each_hook_is_a_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.ndjson");
    let sink = sink(&FileWriters::default(), &path);
    for len in [0, 1, 70_000] {
        assert_eq!(deliver(&sink, &vec![b'\n'; len]), AttemptOutcome::Delivered);
    }
    assert_eq!(sizes(&path), [0, 1, 70_000]);
    assert_eq!(
        std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

#[test]
fn cores_share_the_writer_of_a_path() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.ndjson");
    let writers = FileWriters::default();
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let (writers, path) = (writers.clone(), path.clone());
            std::thread::spawn(move || {
                let sink = sink(&writers, &path);
                for _ in 0..50 {
                    assert_eq!(deliver(&sink, &[7; 5000]), AttemptOutcome::Delivered);
                }
            })
        })
        .collect();
    threads.into_iter().for_each(|t| t.join().unwrap());
    assert_eq!(sizes(&path), vec![5000; 200]);
}

#[test]
fn torn_line_is_closed_off() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.ndjson");
    std::fs::write(&path, "{\"v\":1,\"size\":9}\n{\"v\":1,\"si").unwrap();
    let sink = sink(&FileWriters::default(), &path);
    assert_eq!(deliver(&sink, b"abc"), AttemptOutcome::Delivered);
    assert_eq!(sizes(&path), [9, 3]);
    assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 3);
}

#[test]
fn rotated_file_is_left_and_its_path_opened_anew() {
    let dir = tempfile::tempdir().unwrap();
    let (path, old) = (dir.path().join("out.ndjson"), dir.path().join("out.1"));
    let sink = sink(&FileWriters::default(), &path);
    assert_eq!(deliver(&sink, b"a"), AttemptOutcome::Delivered);
    std::fs::rename(&path, &old).unwrap();
    assert_eq!(deliver(&sink, b"bc"), AttemptOutcome::Delivered);
    std::fs::remove_file(&path).unwrap();
    assert_eq!(deliver(&sink, b"def"), AttemptOutcome::Delivered);
    assert_eq!(sizes(&old), [1]);
    assert_eq!(sizes(&path), [3]);
}

#[test]
fn failure_is_retried_and_heals() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("missing").join("out.ndjson");
    let sink = sink(&FileWriters::default(), &path);
    assert_eq!(
        deliver(&sink, b"a"),
        AttemptOutcome::retry(AttemptCause::File)
    );
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    assert_eq!(deliver(&sink, b"a"), AttemptOutcome::Delivered);
    assert_eq!(sizes(&path), [1]);
}

#[test]
fn only_regular_files_are_written() {
    let dir = tempfile::tempdir().unwrap();
    for path in [dir.path(), Path::new("/dev/null")] {
        let sink = sink(&FileWriters::default(), path);
        assert_eq!(
            deliver(&sink, b"a"),
            AttemptOutcome::retry(AttemptCause::File),
            "{}",
            path.display()
        );
    }
}

#[test]
fn waiting_lines_are_written_together() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.ndjson");
    let sink = sink(&FileWriters::default(), &path);
    let envelope = HookSpec::default().envelope();
    let (one, two) = (delivery(&envelope), delivery(&envelope));
    // Both futures run in one task, and neither may block the other.
    let both = zip(
        sink.attempt(&one, Default::default()),
        sink.attempt(&two, Default::default()),
    );
    assert_eq!(
        block_on(both),
        (AttemptOutcome::Delivered, AttemptOutcome::Delivered)
    );
    assert_eq!(sizes(&path), [2, 2]);
}

#[test]
fn full_queue_means_not_made() {
    // The writer has no thread, so the queue is never drained.
    let writer = Arc::new(file::FileWriter::stalled());
    let sink = FileSink::new(writer, ForwardRule::all(), Rc::new(EagerHost::default()));
    let envelope = HookSpec {
        body: &vec![0; 3_000_000],
        ..HookSpec::default()
    }
    .envelope();
    let delivery = delivery(&envelope);
    let mut queued_count = 0;
    let outcome = loop {
        // A queued line stays queued when its attempt is dropped.
        let mut attempt = Box::pin(sink.attempt(&delivery, Default::default()));
        match block_on(poll_once(&mut attempt)) {
            None => queued_count += 1,
            Some(outcome) => break outcome,
        }
    };
    assert!(
        matches!(
            outcome,
            AttemptOutcome::NotMade {
                cause: AttemptCause::Busy,
                ..
            }
        ),
        "{outcome:?}"
    );
    // Each line has 4 MB, and the limit is 64 MiB.
    assert_eq!(queued_count, FILE_QUEUE_BYTES_MAX / 4_000_000);
}
