//! Two nodes behind the manual's files for nginx and HAProxy, while the intake log is down.

use super::kept::{in_outage, send_kept};
use super::senders::{events, send_event};
use super::site::bodies;
use super::*;
use crate::consumers::servers::Server;

/// The manual's file in this language, for these nodes.
fn example(language: &str, nodes: [SocketAddr; 2]) -> String {
    let page = ankusa_harness::manual::page("docs/operate/load-balancing.md");
    let mut blocks = page.split("```");
    let text = (blocks
        .find_map(|block| block.strip_prefix(language))
        .unwrap())
    .replace("10.0.2.1:4000", &nodes[0].to_string())
    .replace("10.0.2.2:4000", &nodes[1].to_string());
    assert!(!text.contains("10.0.2."));
    text
}

fn nginx(nodes: [SocketAddr; 2]) -> Server {
    let text = example("nginx", nodes).replace("listen 443 ssl", "listen 127.0.0.1:PORT");
    let lines = text
        .lines()
        .filter(|line| !line.contains("ssl_certificate"));
    Server::nginx(&(Vec::from_iter(lines).join("\n") + "\n"))
}

fn haproxy(nodes: [SocketAddr; 2]) -> Server {
    let text = example("haproxy", nodes).replace(
        ":443 ssl crt /etc/haproxy/hooks.pem alpn h2,http/1.1",
        "127.0.0.1:PORT",
    );
    assert!(!text.contains(":443 "));
    let config = format!("global\n maxconn 100\n log stdout daemon{text} log global\n");
    Server::with_config(&["haproxy", "-db", "-f"], &config)
}

struct Pair {
    sink: Sink,
    nodes: [Dual; 2],
    proxy: Server,
    _store: tempfile::TempDir,
}

impl Pair {
    fn start(provider: &str, proxy: fn([SocketAddr; 2]) -> Server) -> Pair {
        let (sink, keys) = (Sink::start(200), format!("provider: {provider}"));
        let store = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let nodes =
            ["n-1", "n-2"].map(|id| Dual::with_preset(&sink, id, &keys, Some(store.path())));
        let proxy = proxy(nodes.each_ref().map(|node| node.0.ingest));
        proxy.until_listening(&nodes[0].0);
        Pair {
            sink,
            nodes,
            proxy,
            _store: store,
        }
    }

    fn send(&self, numbers: std::ops::Range<u32>) -> Vec<u16> {
        Vec::from_iter(numbers.map(|number| send_event(self.proxy.address, number)))
    }

    /// Ends the outage, and returns the events that were delivered.
    fn finish(&self) -> Vec<u64> {
        self.nodes.iter().for_each(Dual::finish);
        events(&self.sink)
    }
}

#[test]
#[ignore = "needs nginx"]
fn with_nginx_a_kept_hook_and_its_retry_run_once() {
    let pair = Pair::start("github", nginx);
    pair.nodes[0].lose_log();
    let mut statuses = [pair.send(0..4), pair.send(0..4)].concat();
    pair.nodes[1].lose_log();
    statuses.extend(pair.send(4..8));
    assert_eq!(pair.finish(), Vec::from_iter(0..8));
    assert_eq!(statuses, [507; 12]);
}

#[test]
#[ignore = "needs haproxy"]
fn with_haproxy_a_kept_hook_runs_once() {
    let pair = Pair::start("github", haproxy);
    for (node, numbers) in pair.nodes.iter().zip([0..4, 4..8]) {
        node.lose_log();
        pair.send(numbers);
    }
    until_both_are_down(&pair.nodes[0], &pair.proxy);
    let statuses = pair.send(8..12);
    assert_eq!(pair.finish(), Vec::from_iter(0..12));
    assert_eq!(statuses, [507; 4]);
}

fn until_both_are_down(dual: &Dual, proxy: &Server) {
    dual.0.until("both checks", || {
        proxy.log().matches(" is DOWN").count() == 2
    });
}

/// The healthy node acknowledges each event, and no other delivers it.
fn assert_passed_on(provider: &str) {
    let pair = Pair::start(provider, nginx);
    pair.nodes[0].lose_log();
    let statuses = pair.send(0..5);
    assert!(statuses.iter().all(|status| *status < 300), "{statuses:?}");
    assert_eq!(pair.finish(), Vec::from_iter(0..5));
}

#[test]
#[ignore = "needs nginx"]
fn with_nginx_gitlab_sees_no_failure_while_one_node_is_healthy() {
    assert_passed_on("gitlab");
}

#[test]
#[ignore = "needs nginx"]
fn with_nginx_slack_sees_no_failure_while_one_node_is_healthy() {
    assert_passed_on("slack");
}

#[test]
#[ignore = "needs nginx"]
fn with_nginx_woocommerce_sees_no_failure_while_one_node_is_healthy() {
    assert_passed_on("woocommerce");
}

#[test]
#[ignore = "needs haproxy"]
fn with_haproxy_hooks_arrive_while_one_node_is_unready_and_the_other_is_gone() {
    let sink = Sink::start(200);
    let dual = in_outage(&sink);
    let proxy = haproxy([crate::harness::free_port(), dual.0.ingest]);
    proxy.until_listening(&dual.0);
    until_both_are_down(&dual, &proxy);
    send_kept(proxy.address);
    dual.0
        .until("the deliveries", || bodies(&sink) == [0, 1, 2, 3]);
}
