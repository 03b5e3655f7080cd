//! The pull ports of a fleet.

use super::*;
use crate::broker_sinks::pull;
use crate::broker_sinks::servers::{certificates, client};

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn any_node_serves_the_hooks_of_all_over_tls_and_a_rescue_offers_those_of_a_lost_host() {
    let (fleet, names) = (Fleet::new(200), ["a", "b", "c"]);
    certificates(fleet.dir.path());
    let [ca, cert, key] = ["ca.crt", "peer.crt", "peer.key"]
        .map(|name| fleet.dir.path().join(name).display().to_string());
    let [(a, url_a), (b, url_b), (mut c, _)] = names.map(|name| {
        let port = free_port().port().to_string();
        let env = [
            ("ANKUSA_PULL_PORT", &*port),
            ("ANKUSA_PULL_TLS_CA", &ca),
            ("ANKUSA_PULL_TLS_CERT", &cert),
            ("ANKUSA_PULL_TLS_KEY", &key),
        ];
        let node = fleet.start_with(name, SHARED, &env);
        edit(
            &node,
            "sources:\n",
            &format!("sources:\n{}", pull::source("s", "")),
        );
        node.reload();
        (node, format!("https://127.0.0.1:{port}"))
    });
    for node in [&a, &b] {
        names
            .iter()
            .for_each(|name| until_state(node, name, "live"));
    }
    let post = |nodes: &[&Node]| {
        let mut ids = Vec::from_iter(
            nodes
                .repeat(4)
                .iter()
                .map(|node| node.post("s", &json!({}))),
        );
        ids.sort();
        ids
    };
    let pull = |ids: Vec<String>| {
        assert_eq!(
            client(
                "pull_all",
                json!([url_a, url_b, pull::SECRET, ids.len(), ca])
            ),
            json!(ids)
        )
    };
    pull(post(&[&a, &b, &c]));
    for node in [&a, &b, &c] {
        node.until("the deletes", || queue(node)["waiting"] == 0);
    }

    // A node whose file differs keeps its hooks, and delays no others.
    edit(&c, pull::SECRET, pull::OTHER_SECRET);
    c.reload();
    let stranded = post(&[&c]);
    pull(post(&[&a, &b]));
    a.until_logged("could not pull the hooks of node c");

    c.ask(&["backup", "now"]);
    remove_host(&mut c);
    until_state(&b, "c", "silent");
    crate::commands::expect(&b, "node rescue c --allow-gap", 0, &["Rescued 4 hooks"]);
    pull(stranded);
}
