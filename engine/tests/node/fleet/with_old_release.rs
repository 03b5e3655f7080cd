//! A rolling upgrade from the previous release. `ANKUSA_OLD_BINARY` is the path of its program.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::super::commands::expect;
use super::rescue::delivered;
use super::*;

#[test]
#[ignore = "needs the program of an earlier release"]
fn nodes_of_both_releases_see_answer_and_rescue_each_other() {
    let fleet = Fleet::new(422);
    let mut nodes = ["a", "b", "c"].map(|name| fleet.start(name, SHARED));
    nodes.iter_mut().for_each(remove_host);
    fs::remove_dir_all(fleet.path("")).unwrap();
    fs::create_dir(fleet.path("")).unwrap();
    nodes.iter_mut().for_each(Node::start_old_release);
    let mut ids: BTreeSet<_> = nodes
        .iter()
        .flat_map(|node| make_dead_letters(node, 2))
        .collect();
    let [a, b, c] = &mut nodes;

    a.stop();
    run_again(a);
    for (node, peers) in [(&*a, ["b", "c"]), (&*b, ["a", "c"])] {
        peers
            .into_iter()
            .for_each(|peer| until_state(node, peer, "live"));
        node.until("the dead letters of all nodes", || {
            let page = node.get("/v1/dlq?scope=fleet").1;
            page["items"]
                .as_array()
                .is_some_and(|items| items.len() == ids.len())
        });
    }
    assert_ne!(row(b, "a")["version"], row(a, "b")["version"]);
    let listed = a.ask(&["hook", "list", "--limit", "5"]);
    assert_eq!(listed["items"].as_array().unwrap().len(), 5, "{listed}");
    assert_eq!(a.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    b.until("the new source", || {
        b.get(&format!("{SOURCES}/pay")).0 == 200
    });

    // The new command erases a selection on an old node: through a new node, and directly.
    for node in [&*a, &*b] {
        let id = ids.pop_last().unwrap();
        let at = &c.get(&format!("/v1/hooks/{id}")).1["received_at"];
        let erased = node.ask(&["hook", "erase", "--since", &at.to_string(), "--yes"]);
        assert_eq!(erased["ids"], json!([id]));
        assert_eq!(erased["removed"], 1);
    }
    ids.extend(make_dead_letters(c, 2));

    // The new release rescues the old one, and is then rescued by it.
    c.stop();
    until_state(a, "c", "silent");
    expect(a, "node rescue c", 0, &[]);
    a.stop();
    until_state(b, "a", "silent");
    expect(b, "node rescue a", 0, &[]);
    until_state(b, "a", "rescued");

    b.stop();
    run_again(b);
    fleet.sink.seen.lock().unwrap().clear();
    fleet.sink.status.store(200, Ordering::SeqCst);
    assert_eq!(
        b.order("POST", "/v1/replays", &json!({ "kind": "dlq" })).0 / 100,
        2
    );
    b.until("the deliveries", || delivered(&fleet.sink) == ids);
}
