//! Who is an admin on a node without `admin.token`.

use std::net::{Shutdown, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::super::commands::expect;
use super::*;

#[test]
fn the_owner_needs_no_token_on_either_loopback_address() {
    let mut node = Node::start(Sink::start(200).address);
    assert_eq!(node.get("/v1/access").1["role"], "admin");
    node.stop();
    edit(&node, "admin: { ip: 127.0.0.1", "admin: { ip: '::1'");
    node.admin.set_ip(std::net::Ipv6Addr::LOCALHOST.into());
    node.start_again(&[]);
    assert_eq!(node.get("/v1/access").1["role"], "admin");
}

const READ_DEAD_LETTERS: &[u8] = b"GET /v1/dlq HTTP/1.1\r\nhost: localhost\r\n\r\n";

#[test]
fn the_owner_may_close_its_sending_side() {
    let node = Node::start(Sink::start(200).address);
    // The stopped node accepts the connection only after that.
    node.signal("-STOP");
    let mut stream = connect(node.admin);
    stream.write_all(READ_DEAD_LETTERS).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    node.signal("-CONT");
    assert_eq!(read_answer(&mut stream).unwrap().0, 200);
}

#[test]
fn the_owner_may_bind_its_socket_to_the_loopback_interface() {
    let node = Node::start(Sink::start(200).address);
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind_device(Some(b"lo")).unwrap();
    socket.connect(&node.admin.into()).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.write_all(READ_DEAD_LETTERS).unwrap();
    assert_eq!(read_answer(&mut stream).unwrap().0, 200);
}

mod with_root {
    use super::*;

    const NOBODY: u32 = 65534;

    /// Sends a request as `nobody`. Returns the status and the body.
    fn curl(node: &Node, path: &str, options: &[&str]) -> (String, String) {
        let mut curl = Command::new("curl");
        curl.uid(NOBODY).current_dir("/").args(options);
        curl.args(["-q", "-s", "--noproxy", "*", "-w", "\n%{http_code}"]);
        let output = stdout_of(curl.arg(format!("http://{}{path}", node.admin)));
        let (body, status) = output.rsplit_once('\n').unwrap();
        (status.into(), body.into())
    }

    /// Restarts the node as `user` in a user namespace that maps no other.
    fn restart_in_namespace(node: &mut Node, user: u32) {
        node.stop();
        let mut unshare = Command::new("unshare");
        unshare.args([format!("--map-user={user}"), format!("--map-group={user}")]);
        unshare.args([env!("CARGO_BIN_EXE_ankusa"), "serve", "-c", "ankusa.yml"]);
        ankusa_harness::process::log_to(&mut unshare, &node.dir.path().join("log")).unwrap();
        node.child = unshare.current_dir(&node.dir).spawn().unwrap();
        node.until_ready();
    }

    #[test]
    #[ignore = "needs root"]
    fn the_owner_of_a_node_in_a_user_namespace_needs_no_token() {
        let mut node = Node::start(Sink::start(200).address);
        restart_in_namespace(&mut node, 1000);
        assert_eq!(node.get("/v1/dlq").0, 200);
        assert_eq!(curl(&node, "/v1/dlq", &[]).0, "401");
        expect(&node, &format!("reload --pid {}", node.child.id()), 0, &[]);
    }

    #[test]
    #[ignore = "needs root"]
    fn an_unmapped_user_is_no_admin_of_a_node_that_runs_as_nobody() {
        let mut node = Node::start(Sink::start(200).address);
        restart_in_namespace(&mut node, NOBODY);
        let (status, body) = curl(&node, "/v1/dlq", &[]);
        assert!(
            status == "401" && body.contains("set admin.token"),
            "{body}"
        );
        assert_eq!(curl(&node, "/health", &[]).0, "200");
        // The node cannot tell its own user from the others, so that user stands for them here.
        let reload = format!("reload --pid {}", node.child.id());
        expect(&node, &reload, 1, &["may reload it"]);

        edit(&node, "admin: {", "admin: { token: a-token-of-some-length,");
        node.signal("-HUP");
        node.until("the token", || {
            let header = "-Hauthorization: Bearer a-token-of-some-length";
            curl(&node, "/v1/dlq", &[header]).0 == "200"
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn another_user_reads_only_the_probes_unless_the_owner_gives_it_a_link() {
        let node = Node::start(Sink::start(503).address);
        let id = node.post("app", &json!({}));
        let hook = format!("/v1/hooks/{id}?body=true");
        for path in ["/health", "/ready", "/metrics", "/console/"] {
            assert_eq!(curl(&node, path, &[]).0, "200", "{path}");
        }
        let (status, body) = curl(&node, &hook, &[]);
        assert!(status == "401" && body.contains("use sudo"), "{body}");
        assert_eq!(curl(&node, "/v1/access/links", &["-XPOST"]).0, "401");

        // The stopped node accepts the connection only after its client has closed it.
        let erasure = json!({ "ids": [id] }).to_string();
        let request = format!(
            "POST /v1/erasures HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{erasure}",
            erasure.len()
        );
        let script = format!(
            "printf %s \"$0\" > /dev/tcp/{}/{}",
            node.admin.ip(),
            node.admin.port()
        );
        node.signal("-STOP");
        let mut bash = Command::new("bash");
        stdout_of(
            bash.uid(NOBODY)
                .current_dir("/")
                .args(["-c", &script, &request]),
        );
        node.signal("-CONT");

        let printed = expect(&node, "console", 0, &[]);
        let link = printed.split(['=', '\n']).nth(1).unwrap();
        let as_bearer = |token: &str| format!("-Hauthorization: Bearer {token}");
        let (_, opened) = curl(&node, "/v1/access/sessions", &["-XPOST", &as_bearer(link)]);
        let opened: Value = serde_json::from_str(&opened).unwrap();
        let session = as_bearer(opened["token"].as_str().unwrap());
        assert_eq!(curl(&node, &hook, &[&session]).0, "200");
        assert_eq!(node.get("/v1/audit").1["items"], json!([]));

        access::protect(&node, "read_token: a-token-that-only-reads");
        assert_eq!(curl(&node, &hook, &[&session]).0, "401");
    }
}
