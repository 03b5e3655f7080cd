//! The erasure of an element whose request is also kept whole.

use super::batches::start_with;
use super::*;
use crate::commands::{expect, json_of};

/// Archives a batch whole, and then resends it split. Returns its ID and those of its two elements.
fn split_later(node: &Node, sink: &Sink) -> (String, Vec<String>) {
    let items = json!([{ "id": "first-customer" }, { "id": "second-customer" }]);
    let batch = node.post("pay", &json!({ "items": items }));
    until_finished(node);
    edit(node, "split: events", "split: items");
    node.reload();
    replay(node, &json!({ "kind": "events", "ids": [batch] }));
    (batch, sink.ids().skip(1).collect())
}

#[test]
fn the_erasure_of_an_element_names_its_archived_batch() {
    // Without the history, only the archive knows the batch.
    for has_history in [true, false] {
        let sink = Sink::start(200);
        let mut node = start_with(&sink, "", "verify: none, split: events", "");
        let (batch, elements) = split_later(&node, &sink);
        if !has_history {
            node.stop();
            std::fs::remove_dir_all(node.dir.path().join("data/history")).unwrap();
            node.start_again(&[]);
        }
        let erase = format!("hook erase {} --yes", elements[0]);
        expect(&node, &erase, 1, &["Erased 1 hook", &batch]);
        let response = json_of(&node, &erase);
        assert_eq!(response["whole_batches"], json!([batch]));
        assert_eq!(response["incomplete"], true);

        expect(&node, &format!("hook erase {batch} --yes"), 0, &[]);
        expect(&node, &erase, 0, &[]);
        node.until("the rewrite", || {
            !String::from_iter(crate::archive::jq(&node, ".body")).contains("customer")
        });
    }
}

#[test]
fn an_erasure_is_complete_if_it_includes_the_batch_or_none_is_kept() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: events", "");
    let (batch, elements) = split_later(&node, &sink);
    expect(
        &node,
        &format!("hook erase {} {batch} --yes", elements[0]),
        0,
        &[],
    );

    let body = json!({ "items": [{ "id": 1 }, { "id": 2 }] });
    assert_eq!(
        post_raw(&node, "pay", "", body.to_string().as_bytes()).0,
        201
    );
    until_finished(&node);
    let element = sink.ids().next_back().unwrap();
    expect(&node, &format!("hook erase {element} --yes"), 0, &[]);
}
