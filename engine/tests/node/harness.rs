//! The node and sink of these tests: a layer over `ankusa_harness` that panics on failure.

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_harness::http::{self, Connection, Message, Server};
use ankusa_harness::{node, poll, process};
use serde_json::Value;

/// The timeout of every wait.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The segment size of a test whose bodies are small. A new node fills three segments per shard with zeros.
const SMALL_SEGMENTS: &str = "segment_bytes: 2 MiB";

/// Head and body of a request.
pub(crate) type Request = (String, Vec<u8>);

/// A sink that responds with a configurable status and records the requests.
#[derive(Clone)]
pub(crate) struct Sink {
    pub(crate) address: SocketAddr,
    pub(crate) status: Arc<AtomicU16>,
    pub(crate) hits: Arc<AtomicUsize>,
    pub(crate) seen: Arc<Mutex<Vec<Request>>>,
}

impl Sink {
    pub(crate) fn start(status: u16) -> Sink {
        let status = Arc::new(AtomicU16::new(status));
        let hits = Arc::<AtomicUsize>::default();
        let seen = Arc::<Mutex<Vec<Request>>>::default();
        let shared = (status.clone(), hits.clone(), seen.clone());
        let server = Server::start(Connection::Close, move |request| {
            let (status, hits, seen) = &shared;
            let status = status.load(Ordering::SeqCst);
            seen.lock().unwrap().push((request.head, request.body));
            hits.fetch_add(1, Ordering::SeqCst);
            status
        });
        Sink {
            address: server.unwrap().address(),
            status,
            hits,
            seen,
        }
    }

    /// The hook id of each request so far.
    pub(crate) fn ids(&self) -> std::vec::IntoIter<String> {
        let seen = self.seen.lock().unwrap();
        Vec::from_iter(seen.iter().map(|(head, _)| id_of(head))).into_iter()
    }
}

/// Starts a server that sends the status, the header lines and the body that `respond` returns.
pub(crate) fn respond_with(
    mut respond: impl FnMut(Message) -> (u16, String, String) + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let Ok(request) = Message::read(&mut stream) else {
                continue;
            };
            let (status, headers, body) = respond(request);
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
                body.len()
            );
            let _ = stream.write_all(response.as_bytes());
        }
    });
    address
}

pub(crate) struct Node {
    pub(crate) child: Child,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) ingest: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) sink: SocketAddr,
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.child);
        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            eprintln!("{log}");
        }
    }
}

/// A loopback address that no other test gets, in this process or another.
pub(crate) fn free_port() -> SocketAddr {
    ankusa_harness::free_address().unwrap()
}

pub(crate) fn binary() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ankusa"));
    // The gate's own variables match no configuration key, which fails `check-config --strict`.
    for name in [
        "CLIPPY",
        "NO_INSTALL",
        "KAFKA_DIR",
        "SUDO_ASKED",
        "SIM_SEED",
        "FUZZ_SEED",
    ] {
        command.env_remove(format!("ANKUSA_{name}"));
    }
    command
}

impl Node {
    pub(crate) fn start(sink: SocketAddr) -> Node {
        Node::start_with(sink, &[])
    }

    pub(crate) fn start_with(sink: SocketAddr, env: &[(&str, &str)]) -> Node {
        Node::start_as(sink, env, "", "")
    }

    /// Starts a node with additional settings and sources.
    pub(crate) fn start_as(
        sink: SocketAddr,
        env: &[(&str, &str)],
        settings: &str,
        more_sources: &str,
    ) -> Node {
        let node = Node::launch(sink, env, |dir, ingest, admin| {
            write_config(dir, (ingest, admin), sink, settings, more_sources);
        });
        node.until_ready();
        ankusa_harness::backend::check_backend(&node.child).unwrap();
        node
    }

    /// Starts a node in `dir` with the file of `init OPTIONS`, on free ports and after `edit`.
    pub(crate) fn from_init(
        dir: tempfile::TempDir,
        sink: SocketAddr,
        options: &str,
        edit: impl Fn(String) -> String,
    ) -> Node {
        let line = format!("init -c ankusa.yml --to http://{sink}/hooks {options}");
        let output = binary().args(line.split(' ')).current_dir(&dir).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        let ingest = free_port();
        let admin = free_port();
        let ports = format!(
            "admin: {{ port: {} }}\nhttp: {{ port: {},",
            admin.port(),
            ingest.port()
        );
        let file = dir.path().join("ankusa.yml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, edit(text.replace("http: {", &ports))).unwrap();
        Node {
            child: Node::run(&dir, &[]),
            dir,
            ingest,
            admin,
            sink,
        }
    }

    /// Starts a node without waiting for it. `prepare` writes its file, given its ingest and admin addresses.
    pub(crate) fn launch(
        sink: SocketAddr,
        env: &[(&str, &str)],
        prepare: impl FnOnce(&tempfile::TempDir, SocketAddr, SocketAddr),
    ) -> Node {
        // Avoid /tmp, which may be a tmpfs. Direct I/O needs a disk.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let ingest = free_port();
        let admin = free_port();
        prepare(&dir, ingest, admin);
        Node {
            child: Node::run(&dir, env),
            dir,
            ingest,
            admin,
            sink,
        }
    }

    pub(crate) fn spawn(
        dir: &tempfile::TempDir,
        ingest: SocketAddr,
        admin: SocketAddr,
        sink: SocketAddr,
        env: &[(&str, &str)],
    ) -> Child {
        write_config(dir, (ingest, admin), sink, "", "");
        Node::run(dir, env)
    }

    /// Starts the node again with its current configuration.
    pub(crate) fn run_again(&self) -> Child {
        self.run_again_with(&[])
    }

    pub(crate) fn run_again_with(&self, env: &[(&str, &str)]) -> Child {
        Node::run(&self.dir, env)
    }

    /// Starts the node again, and waits until it is ready.
    pub(crate) fn start_again(&mut self, env: &[(&str, &str)]) {
        self.child = self.run_again_with(env);
        self.until_ready();
    }

    /// Like `start_again`, with the program in `ANKUSA_OLD_BINARY`.
    pub(crate) fn start_old_release(&mut self) {
        let binary = PathBuf::from(std::env::var_os("ANKUSA_OLD_BINARY").unwrap());
        let dir = self.dir.path();
        let mut command = node::serve(&binary, dir, &dir.join("log")).unwrap();
        self.child = command.current_dir(dir).spawn().unwrap();
        self.until_ready();
    }

    pub(crate) fn run(dir: impl AsRef<std::path::Path>, env: &[(&str, &str)]) -> Child {
        let dir = dir.as_ref();
        let binary = env!("CARGO_BIN_EXE_ankusa").as_ref();
        node::serve(binary, dir, &dir.join("log"))
            .unwrap()
            .current_dir(dir)
            .envs(env.iter().copied())
            .spawn()
            .unwrap()
    }

    pub(crate) fn config(&self, more_sources: &str) {
        let ports = (self.ingest, self.admin);
        write_config(&self.dir, ports, self.sink, "", more_sources);
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.dir.path().join("ankusa.yml")
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    pub(crate) fn until(&self, what: &str, holds: impl Fn() -> bool) {
        self.until_some(what, || holds().then_some(()));
    }

    /// Calls `probe` until it returns a value, and returns that value.
    pub(crate) fn until_some<T>(&self, what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
        let started = Instant::now();
        let probe = || {
            // Requests to a debug build are expensive, so a long wait sends fewer.
            std::thread::sleep((started.elapsed() / 10).min(Duration::from_millis(80)));
            probe()
        };
        poll(WAIT_TIMEOUT, probe).unwrap_or_else(|| panic!("timed out: {what}\n{}", self.log()))
    }

    pub(crate) fn until_ready(&self) {
        self.until("ready", || self.get("/ready").0 == 200);
    }

    /// Waits until the member at a JSON pointer in an admin response has this value.
    pub(crate) fn until_is(&self, path: &str, pointer: &str, value: impl Into<Value>) {
        let value = value.into();
        let what = format!("{pointer} of {path} is {value}");
        self.until(&what, || self.get(path).1.pointer(pointer) == Some(&value));
    }

    pub(crate) fn until_metric(&self, series: &str, value: f64) {
        self.until(series, || self.metric(series) == value);
    }

    /// Waits for a log line. A separate thread writes the log, so a line can follow its effect.
    pub(crate) fn until_logged(&self, text: &str) {
        self.until(text, || self.log().contains(text));
    }

    /// Returns the status and body, or status 0 if there was no response.
    pub(crate) fn call(
        &self,
        to: SocketAddr,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> (u16, String) {
        let body = body.map(Value::to_string).unwrap_or_default();
        http::request(to, method, path, &body, WAIT_TIMEOUT).unwrap_or_default()
    }

    pub(crate) fn get(&self, path: &str) -> (u16, Value) {
        self.admin_request("GET", path, None)
    }

    pub(crate) fn order(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        self.admin_request(method, path, Some(body))
    }

    fn admin_request(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
        let (status, text) = self.call(self.admin, method, path, body);
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    /// The audit records of finished requests, newest first.
    pub(crate) fn audit(&self) -> Vec<Value> {
        let mut records = self.get("/v1/audit").1["items"].as_array().unwrap().clone();
        records.retain(|record| record["result"] != "begun");
        records
    }

    /// Sends a hook and returns its id.
    pub(crate) fn post(&self, source: &str, body: &Value) -> String {
        let path = format!("/webhooks/{source}");
        let (status, text) = self.call(self.ingest, "POST", &path, Some(body));
        assert_eq!(status, 201, "{text}");
        let answer: Value = serde_json::from_str(&text).unwrap();
        answer["id"].as_str().unwrap().to_string()
    }

    pub(crate) fn metric(&self, series: &str) -> f64 {
        let (_, text) = self.call(self.admin, "GET", "/metrics", None);
        node::metric(&text, series, "").unwrap_or_else(|| panic!("no series {series}"))
    }

    pub(crate) fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args([signal, &pid]).status().unwrap();
        assert!(sent.success());
    }

    /// Reloads the configuration file and waits until every core has applied it. The node must have
    /// a WAL and no admin token.
    pub(crate) fn reload(&self) {
        let reloads = || self.log().matches("configuration reloaded").count();
        let before = reloads();
        self.signal("-HUP");
        self.until("the reload", || reloads() > before);
        // The line is logged once the change is queued for every core. This request queues behind it.
        assert_eq!(self.get("/v1/wal").0, 200);
    }

    pub(crate) fn kill(&mut self) {
        process::kill(&mut self.child).unwrap();
    }

    /// Kills the node, and deletes its data directory.
    pub(crate) fn lose_disk(&mut self) {
        self.kill();
        fs::remove_dir_all(self.dir.path().join("data")).unwrap();
    }

    pub(crate) fn stop(&mut self) {
        let status = process::stop(&mut self.child, WAIT_TIMEOUT).unwrap();
        assert!(status.success(), "{status}\n{}", self.log());
    }

    /// Runs a command that queries the running node, and returns its JSON output.
    pub(crate) fn ask(&self, args: &[&str]) -> Value {
        let done = binary()
            .args(args)
            .args(["--json", "--config"])
            .arg(self.file())
            .output()
            .unwrap();
        let fault = String::from_utf8_lossy(&done.stderr).into_owned();
        assert!(done.status.success(), "{args:?}: {fault}");
        serde_json::from_slice(&done.stdout).unwrap()
    }
}

/// Reads one response, and returns its status and body.
pub(crate) fn read_answer(stream: &mut TcpStream) -> Option<(u16, String)> {
    read_whole(stream).map(|(status, _, body)| (status, body))
}

/// Reads one response: the status, the head in lower case, and the body.
pub(crate) fn read_whole(stream: &mut TcpStream) -> Option<(u16, String, String)> {
    let response = Message::read(stream).ok()?;
    let (status, head) = (response.status()?, response.head.to_ascii_lowercase());
    Some((status, head, String::from_utf8(response.body).unwrap()))
}

/// Posts on a new connection, and returns what [`read_whole`] does. Each header ends with CRLF.
pub(crate) fn post_to(
    to: SocketAddr,
    target: &str,
    headers: &str,
    body: &[u8],
) -> (u16, String, String) {
    let length = body.len();
    let head = format!(
        "POST {target} HTTP/1.1\r\nhost: {to}\r\n{headers}content-length: {length}\r\n\r\n"
    );
    let mut stream = connect(to);
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    read_whole(&mut stream).unwrap()
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn stdout_of(command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert!(done.status.success(), "{command:?}: {done:?}");
    String::from_utf8(done.stdout).unwrap()
}

pub(crate) fn connect(to: SocketAddr) -> TcpStream {
    http::connect(to, WAIT_TIMEOUT).unwrap()
}

/// The hook id in the head of a request that a sink received.
pub(crate) fn id_of(head: &str) -> String {
    let rest = head.split("x-ankusa-id: ").nth(1).unwrap();
    rest.split("\r\n").next().unwrap().to_owned()
}

fn write_config(
    dir: &tempfile::TempDir,
    (ingest, admin): (SocketAddr, SocketAddr),
    sink: SocketAddr,
    settings: &str,
    more_sources: &str,
) {
    let (http, admin) = (ingest.port(), admin.port());
    let wal = match settings.contains("wal: {") {
        true => settings.to_owned(),
        false => format!("wal: {{ {SMALL_SEGMENTS} }}\n{settings}"),
    };
    // A segment must hold the largest hook.
    let body_limit = match wal.contains(SMALL_SEGMENTS) {
        true => ", max_body_bytes: 1 MiB",
        false => "",
    };
    let node = match settings.starts_with("node:") {
        true => "",
        false => "node: { name: tested, data_dir: ./data, cores: 2 }\n",
    };
    let text = format!(
        "{node}\
         log: {{ format: json }}\n\
         http: {{ ip: 127.0.0.1, port: {http}{body_limit} }}\n\
         admin: {{ ip: 127.0.0.1, port: {admin} }}\n\
         {wal}\
         egress: {{ allow_http: true, allow_private: true }}\n\
         sources:\n\
         \x20 app:\n\
         \x20   verify: {{ type: none }}\n\
         \x20   sinks: [ {{ name: out, type: http, url: \"http://{sink}/\", allow_unsigned: true }} ]\n\
         {more_sources}"
    );
    fs::write(dir.path().join("ankusa.yml"), text).unwrap();
}
