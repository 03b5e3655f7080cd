//! The pull queues of a fleet: discards and receipts.

use super::*;
use crate::broker_sinks::consumer::Consumer;
use crate::broker_sinks::pull;
use crate::broker_sinks::servers::Daemon;

#[test]
fn a_node_that_the_consumers_of_another_cannot_reach_discards_nothing() {
    let (fleet, ports) = (Fleet::new(200), [free_port(), free_port()]);
    // As on two hosts that both advertise a loopback address.
    let url = format!("http://{}", ports[0]);
    let [a, b] = [("a", ports[0]), ("b", ports[1])].map(|(name, port)| {
        let port = port.port().to_string();
        let env = [
            ("ANKUSA_PULL_PORT", &*port),
            ("ANKUSA_PULL_ADVERTISE_URL", &url),
        ];
        let node = fleet.start_with(name, SHARED, &env);
        let sources = pull::source("s", ", discard_after_ms: 3s")
            + &pull::source("clock", ", discard_after_ms: 24s");
        edit(&node, "sources:\n", &format!("sources:\n{sources}"));
        node.reload();
        node
    });
    until_state(&a, "b", "live");
    let (queue_url, target) = (
        format!("{url}/default/s/out0"),
        format!("http://{}/", fleet.sink.address),
    );
    let args = ["listen", "--queue", &queue_url, "--forward-to", &target];
    let _consumer = Daemon::spawn(binary().args(args).env("PULL_SECRET", pull::SECRET));
    a.until_logged("leads to another node");
    b.post("s", &json!({}));
    // The warning about this queue takes twice the time after which the other would discard.
    a.post("clock", &json!({}));
    a.until_logged("No consumer polls the sink");
    assert_eq!(queue(&a)["waiting"], 1);
    assert_eq!(queue(&b)["waiting"], 1);
}

/// Starts a node with a pull port, and returns the URL of the queue of the source `s`.
fn start(fleet: &Fleet, name: &str) -> (Node, String) {
    let port = free_port();
    let node = fleet.start_with(
        name,
        SHARED,
        &[("ANKUSA_PULL_PORT", &port.port().to_string())],
    );
    let sources = pull::source("s", ", discard_after_ms: 5s")
        + &pull::source("clock", ", discard_after_ms: 8s");
    edit(&node, "sources:\n", &format!("sources:\n{sources}"));
    node.reload();
    (node, format!("http://{port}/default/s/out0"))
}

fn listen(queue_url: &str, target: std::net::SocketAddr, secret: &str) -> Daemon {
    let args = [
        "listen",
        "--queue",
        queue_url,
        "--forward-to",
        &format!("http://{target}/"),
    ];
    Daemon::spawn(binary().args(args).env("PULL_SECRET", secret))
}

#[test]
fn a_consumer_at_one_node_counts_on_all() {
    let fleet = Fleet::new(200);
    let [(a, url), (b, _)] = ["a", "b"].map(|name| start(&fleet, name));
    until_state(&b, "a", "live");
    // This target never answers, so the consumer holds one lease and does not poll again.
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let _consumer = listen(&url, target.local_addr().unwrap(), pull::SECRET);
    a.post("s", &json!({}));
    a.until("the lease", || queue(&a)["in_flight"] == 1);
    b.post("s", &json!({}));
    b.post("clock", &json!({}));
    let message = until_problem(&b, "sink_discarding");
    assert!(message.contains("clock"), "{message}");
    b.until("the other hook alone", || queue(&b)["waiting"] == 1);
}

#[test]
fn refused_polls_are_named_and_prevent_discards_on_all_nodes() {
    let fleet = Fleet::new(200);
    let [(a, url), (b, _)] = ["a", "b"].map(|name| start(&fleet, name));
    until_state(&b, "a", "live");
    a.post("s", &json!({}));
    b.post("s", &json!({}));
    b.post("clock", &json!({}));
    b.until("the discard from the other queue", || {
        listen(&url, fleet.sink.address, pull::OTHER_SECRET).until_logged("is not a secret");
        std::thread::sleep(std::time::Duration::from_millis(300));
        crate::reload::problem(&b, "sink_discarding").is_object()
    });
    for node in [&a, &b] {
        assert!(until_problem(node, "sink_polls_refused").contains("is not a secret"));
        node.until("one waiting hook", || queue(node)["waiting"] == 1);
    }
}

#[test]
fn a_receipt_is_accepted_at_any_node_also_while_its_own_is_stopped() {
    let fleet = Fleet::new(200);
    let [(a, url), (mut b, _)] = ["a", "b"].map(|name| start(&fleet, name));
    until_state(&a, "b", "live");
    let consumer = Consumer(
        url.split('/').nth(2).unwrap().parse().unwrap(),
        "default/s/out0",
    );
    for node in [&a, &b] {
        edit(node, ", discard_after_ms: 5s", "");
        node.reload();
        node.post("s", &json!({}));
    }
    let messages = consumer.receive(&a, 2, 600);
    consumer.postpone(&messages, 1);
    a.until("the expiry", || consumer.counts() == ["2", "0", "0"]);
    (0..2).for_each(|_| consumer.delete(&messages));
    for node in [&a, &b] {
        node.until("the delete", || queue(node)["waiting"] == 0);
    }
    b.stop();
    a.until("the last heartbeat", || row(&a, "b")["stopped"] == true);
    consumer.delete(&messages);
}
