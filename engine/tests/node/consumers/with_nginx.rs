//! Deliveries to Node.js and Python servers, directly and through nginx and HAProxy.

use super::servers::Server;
use super::*;

/// Sends an interim response and a chunked one, before it has read the body if the path is `/early`.
const NODE_CONSUMER: &str = r#"
const { createHash } = require("crypto");
require("http").createServer((request, response) => {
  const respond = () => { response.write("o"); response.end("k"); };
  const hash = createHash("sha256");
  request.on("data", (chunk) => hash.update(chunk)).on("end", () => {
    const isWhole = hash.digest("hex") === request.headers["x-ankusa-body-sha256"];
    console.log(request.headers["x-ankusa-id"], isWhole ? "whole" : "damaged");
    if (request.url === "/hints") response.writeProcessing();
    if (request.url !== "/early") respond();
  });
  if (request.url === "/early") respond();
}).listen(PORT, "127.0.0.1");
"#;

/// Responds in HTTP/1.0, with a body that ends with the connection.
const PYTHON_CONSUMER: &str = r#"
import hashlib, http.server, os
class Consumer(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        is_whole = hashlib.sha256(body).hexdigest() == self.headers["x-ankusa-body-sha256"]
        os.write(1, f"{self.headers['x-ankusa-id']} {'whole' if is_whole else 'damaged'}\n".encode())
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"ok")
    def log_message(self, *args):
        pass
http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Consumer).serve_forever()
"#;

#[test]
#[ignore = "needs nginx, haproxy, node and python3"]
fn common_servers_receive_every_hook_whole_and_once() {
    let js = Server::with_config(&["node"], NODE_CONSUMER);
    let python = Server::with_config(&["python3"], PYTHON_CONSUMER);
    let nginx = Server::nginx(&format!(
        "client_max_body_size 4m; keepalive_requests 3; \
         server {{ listen 127.0.0.1:PORT; location / {{ proxy_pass http://{}; }} }}",
        js.address
    ));
    let haproxy = Server::with_config(
        &["haproxy", "-db", "-f"],
        &format!(
            "global\n maxconn 100\nlisten app\n mode http\n timeout client 60s\n timeout connect 60s\n \
             timeout server 60s\n bind 127.0.0.1:PORT\n server python {}\n",
            python.address
        ),
    );
    let routes = [
        ("hints", &js, &js),
        ("early", &js, &js),
        ("python", &python, &python),
        ("nginx", &nginx, &js),
        ("haproxy", &haproxy, &python),
    ];
    let url = |name, server: &Server| format!("http://{}/{name}", server.address);
    let sources =
        routes.map(|(name, first, _)| source(name, &url(name, first), "timeout_ms: 30000"));
    let node = Node::start_as(
        js.address,
        &[],
        "wal: { segment_bytes: 16 MiB }\n",
        &sources.concat(),
    );
    for (_, first, _) in routes {
        first.until_listening(&node);
    }
    for (name, _, consumer) in routes {
        for bytes in [0, 1_000, 40_000, 3_000_000, 10] {
            let id = node.post(name, &json!("x".repeat(bytes)));
            until_delivered(&node, &id);
            node.until("the consumer's log", || consumer.log().contains(&id));
            let log = consumer.log();
            let lines: Vec<_> = log.lines().filter(|line| line.contains(&id)).collect();
            assert_eq!(lines, [format!("{id} whole")], "{name}, {bytes} bytes");
        }
        assert_eq!(view(&node, name)["last_failure"], Value::Null, "{name}");
    }
}
