//! The data that release 0.12.0 was the first to store. `fixtures/make-0.12` describes it.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::harness::Node;
use super::release_0_3::unpack;
use super::release_0_8::{old_response, start_writer};
use super::release_0_11::{assert_erases, deliver, element, post_lines};

const MISMATCHES: &str = "ankusa_dedupe_mismatches_total";

/// A large batch of the fixture.
struct Batch {
    name: &'static str,
    lines: usize,
    /// The positions of the lines that were no duplicates, from 1.
    stored: &'static [usize],
}

const NARROW: Batch = Batch {
    name: "narrow",
    lines: 10_001,
    stored: &[1, 10_001],
};

const WIDE: Batch = Batch {
    name: "wide",
    lines: 16_400,
    stored: &[1, 2, 4_096, 4_097, 16_384, 16_385, 16_400],
};

impl Batch {
    fn line(&self, position: usize) -> String {
        format!(r#"{{"id":"{}-{position}"}}"#, self.name)
    }

    fn response(&self, home: &Path) -> Value {
        old_response(home, &format!("{}.json", self.name))
    }

    fn elements(&self, home: &Path) -> Vec<Value> {
        let response = self.response(home);
        let at = |&position: &usize| {
            let item = format!("{position}/{}", self.lines);
            element(&response, &item, &self.line(position))
        };
        self.stored.iter().map(at).collect()
    }
}

/// Repeats the stored elements in a small batch, whose IDs have the whole fingerprint.
fn assert_duplicates(node: &Node) {
    // The first 25 elements of any batch are compared as if it were wide. After them, only the stored ID can show
    // that it lacks a part of the fingerprint.
    let mut lines = vec![NARROW.line(1); 25];
    for batch in [NARROW, WIDE] {
        lines.extend(batch.stored.iter().map(|&position| batch.line(position)));
    }
    let response = post_lines(node, &lines.join("\n"));
    assert_eq!(response["duplicates"], lines.len());
    assert_eq!(node.metric(MISMATCHES), 0.0);

    let changed = post_lines(node, r#"{"id":"wide-16400","changed":true}"#);
    assert_eq!(changed["duplicates"], 0);
    node.until_metric(MISMATCHES, 1.0);
}

fn assert_whole(home: &Path) {
    let node = start_writer(home, "");
    let expected = [NARROW.elements(home), WIDE.elements(home)].concat();
    assert_eq!(deliver(&node, home), expected);
    assert_duplicates(&node);
}

#[test]
fn an_upgraded_node_keeps_the_elements_and_keys_of_its_large_batches() {
    assert_whole(unpack("node-0.12.0").path());
}

#[test]
fn a_replacement_has_the_elements_and_keys_of_the_backup() {
    let fixture = unpack("node-0.12.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    assert_whole(fixture.path());
}

#[test]
fn the_id_of_a_large_batch_erases_its_elements() {
    let fixture = unpack("node-0.12.0");
    let home = fixture.path();
    let node = start_writer(home, "");
    assert_erases(&node, &WIDE.response(home), WIDE.stored.len());
    assert_eq!(deliver(&node, home), NARROW.elements(home));
}
