//! A test server on its own core, and a client that sends raw bytes.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ankusa_net::Listener;
use ankusa_net::server::{
    Gauges, Handler, Head, HeadDecision, Limits, Refusal, Request, Response, Server, StopReport,
    Transport,
};
use ankusa_net::tls::{CurrentIdentity, Identity};
use ankusa_ring::Timer;
use glommio::{LocalExecutorBuilder, Placement};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Body limit of the test service.
pub const BODY_MAX: u64 = 100_000;

/// Server state that the tests observe and control.
#[derive(Default)]
pub struct Seen {
    pub handled: AtomicU64,
    pub finished: AtomicU64,
    /// Requests to `/slow` wait until this is set.
    pub gate: AtomicBool,
}

/// `POST /hook` and `/slow` answer 201 with the body's length; `GET /health` 200; the rest 404.
pub struct Service {
    seen: Arc<Seen>,
    serial: Cell<u64>,
}

impl Handler for Service {
    type Admitted = u64;

    fn on_head(&self, head: &Head<'_>) -> HeadDecision<u64> {
        match (head.method(), head.path()) {
            (b"POST", b"/hook" | b"/slow") => {}
            (b"GET" | b"HEAD", b"/health") => {}
            (_, b"/hook") => {
                let allow = ankusa_net::server::HeaderValue::Static("POST");
                let response = Response::fixed(405, r#"{"error":"method_not_allowed"}"#);
                return HeadDecision::Refuse(response.header("Allow", allow));
            }
            _ => return HeadDecision::Refuse(Response::fixed(404, r#"{"error":"not_found"}"#)),
        }
        self.serial.set(self.serial.get() + 1);
        HeadDecision::Body {
            bytes_max: BODY_MAX,
            admitted: self.serial.get(),
        }
    }

    async fn handle(&self, request: Request, serial: u64) -> Response {
        self.seen.handled.fetch_add(1, Ordering::SeqCst);
        if request.head().path() == b"/slow" {
            while !self.seen.gate.load(Ordering::SeqCst) {
                Timer::new(Duration::from_millis(2)).await;
            }
        }
        self.seen.finished.fetch_add(1, Ordering::SeqCst);
        let sum: u64 = request.body.iter().map(|b| u64::from(*b)).sum();
        let len = request.body.len();
        let status = if request.head().method() == b"POST" {
            201
        } else {
            200
        };
        Response::json(
            status,
            format_args!(r#"{{"serial":{serial},"len":{len},"sum":{sum}}}"#),
        )
    }

    fn refusal(&self, refusal: Refusal) -> Response {
        match refusal {
            Refusal::Malformed(_) => Response::fixed(400, r#"{"error":"malformed_request"}"#),
            Refusal::BodyCut => Response::fixed(400, r#"{"error":"body_read_failed"}"#),
            Refusal::HeadTooLarge => Response::fixed(431, r#"{"error":"headers_too_large"}"#),
            Refusal::Timeout => Response::fixed(408, r#"{"error":"request_timeout"}"#),
            Refusal::Overload => Response::fixed(503, r#"{"error":"overload"}"#).retry_after(1),
            Refusal::BodyTooLarge { limit } => Response::json(
                413,
                format_args!(r#"{{"error":"payload_too_large","limit":{limit}}}"#),
            ),
        }
    }
}

/// A running server. Its clock stands still, so a timeout expires only through [`Live::advance`].
pub struct Live {
    pub addr: SocketAddr,
    pub gauges: Arc<Gauges>,
    pub seen: Arc<Seen>,
    stop: Arc<AtomicBool>,
    /// Milliseconds that the server thread has yet to add to its clock.
    pending_ms: Arc<AtomicU64>,
    thread: Option<JoinHandle<StopReport>>,
}

impl Live {
    pub fn start(limits: Limits) -> Live {
        Live::start_at("127.0.0.1:0".parse().unwrap(), limits)
    }

    pub fn start_at(address: SocketAddr, limits: Limits) -> Live {
        Live::start_with(address, limits, false)
    }

    /// Starts a TLS server with the certificate of `hooks.test`.
    pub fn start_tls(limits: Limits) -> Live {
        Live::start_with("127.0.0.1:0".parse().unwrap(), limits, true)
    }

    fn start_with(address: SocketAddr, limits: Limits, tls: bool) -> Live {
        let (tell, told) = mpsc::channel();
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::new(Seen::default());
        let (stop_flag, seen_there) = (Arc::clone(&stop), Arc::clone(&seen));
        let pending_ms = Arc::new(AtomicU64::new(0));
        let pending = Arc::clone(&pending_ms);
        let thread = std::thread::spawn(move || {
            on_core(async move {
                let listener = Listener::bind(address).unwrap();
                let service = Rc::new(Service {
                    seen: seen_there,
                    serial: Cell::new(0),
                });
                let transport = Transport {
                    tls: tls.then(|| Rc::unwrap_or_clone(CurrentIdentity::new(hooks_test()))),
                    ..Transport::default()
                };
                let server = Server::start(listener, service, limits, transport).unwrap();
                let clock = server.manual_clock();
                let _clock_task = ankusa_ring::testing::spawn(async move {
                    loop {
                        let ms = pending.load(Ordering::SeqCst);
                        if ms > 0 {
                            clock.advance(ms);
                            pending.fetch_sub(ms, Ordering::SeqCst);
                        }
                        Timer::new(Duration::from_millis(2)).await;
                    }
                });
                tell.send((server.local_addr(), server.gauges())).unwrap();
                while !stop_flag.load(Ordering::SeqCst) {
                    Timer::new(Duration::from_millis(2)).await;
                }
                server.stop(Duration::from_secs(20)).await
            })
        });
        let (addr, gauges) = told.recv().unwrap();
        Live {
            addr,
            gauges,
            seen,
            stop,
            pending_ms,
            thread: Some(thread),
        }
    }

    /// Advances the server's clock. Returns after the server has checked its timeouts.
    pub fn advance(&self, ms: u64) {
        self.pending_ms.fetch_add(ms, Ordering::SeqCst);
        wait_for("the clock", || {
            self.pending_ms.load(Ordering::SeqCst) == 0 || self.has_ended()
        });
    }

    /// Advances the clock until every accepted connection has timed out.
    pub fn expire_all(&self) {
        wait_for("connections to time out", || {
            self.advance(1_000);
            self.gauges.connections_open.get() == 0
        });
    }

    /// Sends `bytes` and waits until the server has read them.
    pub fn send(&self, stream: &mut TcpStream, bytes: &[u8]) {
        let total = self.gauges.bytes_in.get() + bytes.len() as u64;
        stream.write_all(bytes).unwrap();
        wait_for("the server to read", || self.gauges.bytes_in.get() >= total);
    }

    /// Connects and waits until the server has accepted the connection.
    pub fn connect_accepted(&self) -> TcpStream {
        let before = self.gauges.connections_accepted.get();
        let stream = self.connect();
        wait_for("the accept", || {
            self.gauges.connections_accepted.get() > before
        });
        stream
    }

    fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub fn begin_stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
    }

    pub fn stop(mut self) -> StopReport {
        self.begin_stop();
        // Lets connections time out whose clients have not closed them after the last response.
        // The first second passes in large steps, because each step is slow on a busy host and the
        // stop has a real-time limit. Later steps are small, so that longer timeouts do not expire.
        for _ in 0..20 {
            self.advance(50);
        }
        while !self.has_ended() {
            self.advance(1);
        }
        self.thread.take().unwrap().join().unwrap()
    }

    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.addr).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        stream.set_nodelay(true).unwrap();
        stream
    }

    /// Sends `bytes` and reads to the end of the connection.
    pub fn converse(&self, bytes: &[u8]) -> String {
        let mut stream = self.connect();
        stream.write_all(bytes).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        read_all(&mut stream)
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

/// The certificate of `hooks.test`.
fn hooks_test() -> Identity {
    Identity::from_pem(
        include_bytes!("tls/server.pem"),
        include_bytes!("tls/server.key"),
    )
    .unwrap()
}

/// Opens a TLS session that expects the certificate of `hooks.test`.
pub fn tls_client(stream: TcpStream) -> rustls::StreamOwned<rustls::ClientConnection, TcpStream> {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(include_bytes!("tls/ca.pem")).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name = "hooks.test".try_into().unwrap();
    rustls::StreamOwned::new(
        rustls::ClientConnection::new(Arc::new(config), name).unwrap(),
        stream,
    )
}

/// Reads until the peer closes. An error such as a reset is appended to the text.
pub fn read_all(stream: &mut impl Read) -> String {
    let mut out = Vec::new();
    let end = stream.read_to_end(&mut out);
    let text = String::from_utf8_lossy(&out).into_owned();
    match end {
        Ok(_) => text,
        Err(error) => format!("{text}<{error}>"),
    }
}

/// Reads one response with a `Content-Length`.
pub fn read_response(stream: &mut impl Read) -> String {
    let mut out = Vec::new();
    let mut byte = [0u8; 1];
    while !out.ends_with(b"\r\n\r\n") {
        match stream.read(&mut byte) {
            Ok(1) => out.push(byte[0]),
            other => return format!("{}<{other:?}>", String::from_utf8_lossy(&out)),
        }
    }
    let head = String::from_utf8(out).unwrap();
    let length = head.to_ascii_lowercase();
    let length = length
        .lines()
        .find_map(|l| l.strip_prefix("content-length: "));
    let len = length.map_or(0, |n| n.parse().unwrap());
    let mut body = vec![0; len];
    stream.read_exact(&mut body).unwrap();
    head + &String::from_utf8(body).unwrap()
}

/// The status codes of the responses in `text`.
pub fn statuses(text: &str) -> Vec<u16> {
    text.split("HTTP/1.1 ")
        .skip(1)
        .map(|part| part[..3].parse().unwrap())
        .collect()
}

/// Waits until `condition` holds.
pub fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let begin = std::time::Instant::now();
    while !condition() {
        assert!(
            begin.elapsed() < Duration::from_secs(30),
            "waited too long for {what}"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// How many sockets of this process are bound to `port`, listeners included.
pub fn sockets_on_port(port: u16) -> usize {
    let ours: std::collections::HashSet<String> = std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
        .filter_map(|link| {
            Some(
                link.to_str()?
                    .strip_prefix("socket:[")?
                    .strip_suffix(']')?
                    .to_owned(),
            )
        })
        .collect();
    let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
    let local_port = format!(":{port:04X}");
    table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|fields| {
            fields.len() > 9 && fields[1].ends_with(&local_port) && ours.contains(fields[9])
        })
        .count()
}

/// Lowers this process's limit on open descriptors.
pub fn lower_descriptor_limit(most: u64) {
    let limit = libc::rlimit {
        rlim_cur: most,
        rlim_max: most,
    };
    #[expect(unsafe_code, reason = "no safe call for it")]
    // SAFETY: the pointer is to a whole rlimit that outlives the call.
    let end = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    assert_eq!(end, 0);
}

/// Raises this process's limit on open descriptors to the hard limit, and returns it.
pub fn raise_descriptor_limit() -> u64 {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    #[expect(unsafe_code, reason = "no safe call for it")]
    // SAFETY: the pointers are to a whole rlimit that outlives the calls.
    let end = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
        limit.rlim_cur = limit.rlim_max;
        libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit)
    };
    assert_eq!(end, 0);
    limit.rlim_cur
}

/// The peak resident memory of this process.
pub fn resident_peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.unwrap().trim().strip_suffix("kB").unwrap();
    kib.trim().parse::<u64>().unwrap() * 1024
}

/// Isolates a test that changes or measures its whole process. In the parent, runs the test in a child
/// process, asserts that it passed and returns false. In the child, returns true.
pub fn is_alone(test: &str) -> bool {
    const ALONE: &str = "ANKUSA_NET_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(ALONE, "1")
        .output()
        .unwrap();
    let [said, fault] = [&child.stdout, &child.stderr].map(|text| String::from_utf8_lossy(text));
    // A name that matches no test also exits successfully, so check the count.
    assert!(
        child.status.success() && said.contains(" 1 passed"),
        "{said}{fault}"
    );
    false
}

/// Runs `work` on a new core. Like a node's, it has a ring unless `ANKUSA_IO_RING` is `off`.
pub fn on_core<T: 'static>(work: impl Future<Output = T> + 'static) -> T {
    if !ankusa_ring::testing::has_io_uring() {
        return ankusa_ring::testing::on_epoll(async {
            let result = work.await;
            // The tasks that own connections need a few turns to end.
            for _ in 0..8 {
                futures_lite::future::yield_now().await;
            }
            result
        });
    }
    LocalExecutorBuilder::new(Placement::Unbound)
        .make()
        .unwrap()
        .run(async {
            if std::env::var_os("ANKUSA_IO_RING").is_some_and(|value| value == "off") {
                return work.await;
            }
            let ring = ankusa_ring::install().unwrap();
            let result =
                ankusa_ring::with_glommio(ring.spawn(ankusa_ring::Class::Ingest, work)).await;
            // A ring outlives its executor, and needs a few turns to close the sockets that were dropped.
            for _ in 0..8 {
                ankusa_ring::with_glommio(ring.next_turn()).await;
            }
            result
        })
}
