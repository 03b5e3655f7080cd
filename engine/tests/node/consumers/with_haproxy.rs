//! Private CAs and client certificates, and a proxy in front of the node.

use super::servers::Server;
use super::*;

#[test]
#[ignore = "needs haproxy and openssl"]
fn each_sink_uses_its_own_certificates_and_a_reload_renews_them() {
    let server = Server::mutual_tls();
    let sources = [
        ("good", server.tls(Some("client"))),
        ("no_ca", String::new()),
        ("no_cert", server.tls(None)),
        ("stranger", server.tls(Some("stranger"))),
    ]
    .map(|(name, tls)| source(name, &server.url(), &tls));
    let node = Node::start_as(server.address, &NO_PROBES, "", &sources.concat());
    server.until_listening(&node);
    // Leaves authenticated idle connections, which the other sinks must not use.
    for _ in 0..8 {
        until_delivered(&node, &node.post("good", &json!({})));
    }
    let failing = [
        ("no_ca", "UnknownIssuer"),
        ("no_cert", "CertificateRequired"),
        ("stranger", "UnknownCA"),
    ];
    let ids = failing.map(|(name, error)| {
        let id = node.post(name, &json!({}));
        until_error(&node, name, "tls", error);
        id
    });
    node.until_logged("UnknownIssuer");
    assert!(!node.log().contains("HTTP: received fatal alert"));

    let renew = |extension: &str| {
        let path = |name| server.dir.path().join(format!("{name}.{extension}"));
        fs::copy(path("client"), path("stranger")).unwrap();
        node.signal("-HUP");
    };
    renew("pem");
    node.until_logged("certificate that matches key");
    renew("pem.key");
    until_delivered(&node, &ids[2]);
}

#[test]
#[ignore = "needs haproxy"]
fn a_handler_is_no_worse_off_behind_a_proxy_and_the_node() {
    comparison::compare(|backend| {
        let config = format!(
            "global\n maxconn 100\nlisten edge\n mode http\n bind 127.0.0.1:PORT\n option forwardfor\n \
             timeout client 60s\n timeout connect 60s\n timeout server 60s\n \
             http-request set-header X-Forwarded-Proto https\n server app {backend}\n"
        );
        Some(Server::with_config(&["haproxy", "-db", "-f"], &config))
    });
}
