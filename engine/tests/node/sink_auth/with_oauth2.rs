//! Needs the OAuth2 server that `drills/servers/oauth2/install` installs. The consumer asks that server
//! whether each token is valid.

use std::collections::BTreeSet;
use std::process::{Child, Command};

use ankusa_harness::{http, poll, process};

use super::*;
use crate::harness::post_to;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/oauth2/server.js");
const BASIC: &str = "client_id: 'basic:client', client_secret: 'p+ss w%rd:1', scope: hooks";
const IN_BODY: &str = "client_id: body-client, client_secret: 'p&ss=2', client_auth: body";

pub(crate) struct TokenServer(Child);

impl TokenServer {
    pub(crate) fn start(address: SocketAddr, lifetime_s: u32) -> TokenServer {
        let args = [address.port().to_string(), lifetime_s.to_string()];
        let server = TokenServer(Command::new("node").arg(SCRIPT).args(args).spawn().unwrap());
        poll(WAIT_TIMEOUT, || http::get(address, "/jwks").ok()).expect("the OAuth2 server starts");
        server
    }
}

impl Drop for TokenServer {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.0);
    }
}

pub(crate) fn post_form(server: SocketAddr, path: &str, form: &str) -> (u16, String) {
    let header = "content-type: application/x-www-form-urlencoded\r\n";
    let (status, _, body) = post_to(server, path, header, form.as_bytes());
    (status, body)
}

fn consumer_of(server: SocketAddr) -> Consumer {
    Consumer::start(move |token| {
        let form = format!("client_id=consumer&client_secret=consumer-secret&token={token}");
        let (_, answer) = post_form(server, "/token/introspection", &form);
        answer.contains(r#""active":true"#)
    })
}

fn auth(server: SocketAddr, client: &str) -> String {
    format!("type: oauth2, token_url: 'http://{server}/token', {client}")
}

#[test]
#[ignore = "needs the OAuth2 server"]
fn hooks_wait_for_the_server_and_share_a_token_until_it_is_revoked() {
    let address = free_port();
    let consumer = consumer_of(address);
    let sources = consumer.source("basic", &auth(address, &BASIC.replace("p+ss", "mistyped")))
        + &consumer.source("body", &auth(address, IN_BODY));
    let node = Node::start_as(free_port(), &[], ONE_ATTEMPT, &sources);
    let backlog: Vec<String> = (0..12).map(|n| node.post("body", &json!(n))).collect();
    until_error(&node, "body", "cannot get a token");
    let _server = TokenServer::start(address, 3600);
    let tokens: BTreeSet<String> = backlog
        .iter()
        .map(|id| consumer.token_of(&node, id))
        .collect();
    assert_eq!(tokens.len(), 1, "all cores use one token");

    let token = tokens.first().unwrap();
    let form = format!("client_id=body-client&client_secret=p%26ss%3D2&token={token}");
    assert_eq!(post_form(address, "/token/revocation", &form).0, 200);
    let id = node.post("body", &json!("after the revocation"));
    assert_ne!(&consumer.token_of(&node, &id), token);

    let id = node.post("basic", &json!("with a wrong secret"));
    until_error(&node, "basic", "401 (invalid_client)");
    edit(&node, "mistyped", "p+ss");
    node.reload();
    consumer.token_of(&node, &id);
    assert_no_dead_letters(&node);
    let log = node.log();
    assert!(!log.contains(token) && !log.contains("mistyped"));
}

#[test]
#[ignore = "needs the OAuth2 server"]
fn a_token_is_renewed_without_a_401() {
    let address = free_port();
    let _server = TokenServer::start(address, 2);
    let consumer = Consumer::start(|_| true);
    let source = consumer.source("pay", &auth(address, BASIC));
    let node = Node::start_as(free_port(), &[], ONE_ATTEMPT, &source);
    let next_token = || consumer.token_of(&node, &node.post("pay", &json!({})));
    let first = next_token();
    node.until("another token", || next_token() != first);
    assert_no_dead_letters(&node);
}
