//! The egress proxy.

use super::servers::Server;
use super::*;

#[test]
#[ignore = "needs tinyproxy, haproxy and openssl"]
fn deliveries_use_the_proxy_and_the_egress_rules_still_apply() {
    let (proxy, tls, sink) = (Server::proxy(), Server::mutual_tls(), Sink::start(200));
    let by_name = format!("localhost:{}", sink.address.port());
    let sources = source("plain", &format!("http://{by_name}/"), "")
        + &source("secure", &tls.url(), &tls.tls(Some("client")));
    let node = Node::start_as(sink.address, &NO_PROBES, "", &sources);
    proxy.until_listening(&node);
    tls.until_listening(&node);
    let mut current = "allow_http: true, allow_private: true".to_owned();
    let mut set_egress = |password: &str, rules: &str| {
        let next = format!("proxy: 'http://node:{password}@{}', {rules}", proxy.address);
        reload(&node, &current, &next);
        current = next;
    };
    let tunnels = |target: &str| proxy.log().matches(&format!(": CONNECT {target}")).count();

    set_egress("pass-word", "allow_http: true, proxy_dns: true");
    let ids = ["app", "plain", "secure"].map(|name| {
        let id = node.post(name, &json!({}));
        until_error(&node, name, "egress_refused", "loopback");
        id
    });
    assert_eq!(tunnels(""), 0);

    set_egress("wrong", "allow: [127.0.0.1]");
    until_error(&node, "plain", "connect", "was refused with status 40");
    assert_eq!((sink.hits.load(SeqCst), dead_letters(&node)), (0, 0));

    set_egress("pass%2Dword", "allow: [127.0.0.1]");
    ids.iter().for_each(|id| until_delivered(&node, id));
    assert!(tunnels(&sink.address.to_string()) > 0 && tunnels(&tls.address.to_string()) > 0);
    assert_eq!(
        tunnels("localhost"),
        0,
        "only checked addresses are requested"
    );
    let heads = format!("{:?}", sink.seen.lock().unwrap());
    assert!(
        heads.contains(&format!("host: {by_name}")) && !heads.contains("proxy-"),
        "{heads}"
    );
    assert!(!(node.get("/v1/config").1.to_string() + &node.log()).contains("node:pass"));

    set_egress("pass-word", "allow: [localhost], proxy_dns: true");
    until_delivered(&node, &node.post("plain", &json!({})));
    assert_eq!(tunnels(&by_name), 1);

    set_egress("wrong", "allow: [localhost], no_proxy: [localhost]");
    until_delivered(&node, &node.post("plain", &json!({})));
}
