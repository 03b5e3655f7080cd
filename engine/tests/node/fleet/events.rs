//! The history and the archive of several nodes.

use super::super::commands::expect;
use super::super::described::agrees;
use super::*;

#[test]
fn any_node_searches_resends_and_erases_for_all_and_expires_their_objects() {
    let fleet = Fleet::new(200);
    let archive = fleet.dir.path().join("archive");
    let old = archive.join("date=2020-01-01/hour=00");
    let name = format!(
        "1577836800000-1577836800000-retired-{}.ndjson.zst",
        "0".repeat(64)
    );
    fs::create_dir_all(&old).unwrap();
    fs::write(old.join(&name), "").unwrap();
    let settings = format!(
        "{SHARED} }}\narchive: {{ roll_ms: 100, retention_days: 30, store: {{ type: local, root: {archive:?} }}"
    );
    let [a, mut b] = ["a", "b"].map(|name| fleet.start(name, &settings));
    until_state(&a, "b", "live");
    a.until("the deletion of a retired node's object", || {
        !old.join(&name).exists()
    });

    let posted =
        [(&a, 1), (&b, 2), (&b, 3), (&a, 4)].map(|(node, n)| node.post("app", &json!({ "n": n })));
    let listed = |filters: &[&str]| {
        let page = a.ask(&[&["hook", "list"], filters].concat());
        let ids = page["items"].as_array().unwrap().iter();
        ids.map(|item| item["id"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let mut newest_first = posted.to_vec();
    newest_first.sort_by(|a, b| b.cmp(a));
    a.until("the deliveries", || {
        listed(&["--state", "delivered"]) == newest_first
    });
    b.until("the archive", || b.get("/v1/wal").1["wal"]["hooks"] == 0);
    let first = a.ask(&["hook", "list", "--limit", "3"]);
    assert_eq!(
        listed(&["--cursor", first["next"].as_str().unwrap()]),
        newest_first[3..]
    );
    assert_eq!(listed(&["--where", "body.n == 2"]), posted[1..2]);
    expect(&a, "hook list --table", 0, &["NODE"]);
    let doc = a.get("/openapi.json").1;
    for (path, schema) in [
        ("/v1/events?scope=fleet", "Events"),
        ("/v1/traffic?scope=fleet", "Traffic"),
        (
            &format!("/v1/hooks/{}/preview?scope=fleet", posted[1]),
            "Preview",
        ),
    ] {
        agrees(
            &doc,
            &doc["components"]["schemas"][schema],
            &a.get(path).1,
            path,
        );
    }
    assert_eq!(
        a.get("/v1/traffic?scope=fleet").1["items"][0]["accepted"],
        4
    );

    // Both nodes can read this body, but only the node that received it resends it.
    let job = a.ask(&["hook", "resend", "--id", &posted[1], "--yes", "--wait"]);
    assert_eq!(
        (&job["moved"], &job["skipped"]),
        (&json!(1), &json!(0)),
        "{job}"
    );
    b.until_is("/v1/status", "/counters/delivered", 3);

    // An erasure also copies the history to the archive, where the other node can read it.
    expect(
        &a,
        &format!("hook erase {} --yes", posted[2]),
        0,
        &["Erased 1 hook"],
    );
    assert_eq!(listed(&["--where", "body.n == 3"]), [""; 0]);
    let own_view = format!("/v1/hooks/{}/history", posted[1]);
    a.until("the copy", || {
        a.get(&own_view).1["history_archived"] == true
    });
    assert_eq!(a.ask(&["hook", "show", &posted[1]])["node"], "b");

    remove_host(&mut b);
    let text = expect(&a, "hook list", 75, &["partial; node b", &posted[0]]);
    assert!(!text.contains(&posted[2]), "{text}");
    a.until("the copy of the absent node", || {
        let page = a.get("/v1/events?scope=fleet").1;
        page["items"].to_string().matches(&posted[1]).count() == 1
    });
    let text = expect(&a, "hook list --archived", 0, &[&posted[1]]);
    assert!(!text.contains(&posted[2]), "{text}");
}
