//! `on_intake_down: keep`, also behind the manual's HAProxy.

use super::site::bodies;
use super::*;
use crate::consumers::servers::Server;

fn in_outage(sink: &Sink) -> Dual {
    let dual = Dual::start(sink.address, MEMORY);
    crate::reload::edit(&dual.0, "  app:\n", "  app:\n    on_intake_down: keep\n");
    dual.0.reload();
    dual.0.ask(&["backup", "now"]);
    dual.log_does("down", "no broker answers");
    dual
}

fn send_refused(to: SocketAddr) {
    for number in ["0", "1", "2", "3"] {
        let expected = (503, Some(3), json!({ "error": "intake_unavailable" }));
        assert_eq!(post(to, number, number), expected);
    }
}

#[test]
fn kept_hooks_survive_the_host_once_the_log_has_returned() {
    let failing = Sink::start(503);
    let mut dual = in_outage(&failing);
    send_refused(dual.0.ingest);
    dual.0.until("the count", || dual.view()["pending"] == 4);
    dual.log_does("", "up");
    dual.until_ready();
    assert_eq!(post(dual.0.ingest, "4", "4").0, 201);
    dual.0
        .until("the publishes", || dual.view()["pending"] == 0);

    ankusa_harness::process::kill(&mut dual.0.child).unwrap();
    fs::remove_dir_all(dual.0.dir.path().join("data")).unwrap();
    let sink = Sink::start(200);
    crate::reload::edit(
        &dual.0,
        &failing.address.to_string(),
        &sink.address.to_string(),
    );
    dual.restart();
    dual.0
        .until("the deliveries", || bodies(&sink) == [0, 1, 2, 3, 4]);
}

#[test]
fn another_event_with_the_key_of_a_kept_hook_is_kept_as_a_mismatch() {
    let sink = Sink::start(200);
    let dual = in_outage(&sink);
    assert_eq!(post(dual.0.ingest, "key", "1").0, 503);
    assert_eq!(post(dual.0.ingest, "key", "1").2["error"], "intake_pending");
    assert_eq!(post(dual.0.ingest, "key", "2").0, 503);
    dual.log_does("", "up");
    dual.0.until("the delivery", || bodies(&sink) == [1]);
    assert_eq!(dual.0.get("/v1/dlq").1["total"], 1);
}

#[test]
#[ignore = "needs haproxy"]
fn with_haproxy_hooks_arrive_while_one_node_is_unready_and_the_other_is_gone() {
    let sink = Sink::start(200);
    let dual = in_outage(&sink);
    let page = ankusa_harness::manual::page("docs/operate/load-balancing.md");
    let example = page
        .split("```")
        .find_map(|block| block.strip_prefix("haproxy"))
        .unwrap();
    let config = format!("global\n maxconn 100\n log stdout daemon{example} log global\n")
        .replace(
            ":443 ssl crt /etc/haproxy/hooks.pem alpn h2,http/1.1",
            "127.0.0.1:PORT",
        )
        .replace("10.0.2.1:4000", &crate::harness::free_port().to_string())
        .replace("10.0.2.2:4000", &dual.0.ingest.to_string());
    assert!(!config.contains(":4000 ") && !config.contains(":4000\n") && !config.contains(":443 "));
    let proxy = Server::with_config(&["haproxy", "-db", "-f"], &config);
    proxy.until_listening(&dual.0);
    dual.0.until("both checks", || {
        proxy.log().matches(" is DOWN").count() == 2
    });
    send_refused(proxy.address);
    dual.0
        .until("the deliveries", || bodies(&sink) == [0, 1, 2, 3]);
}
