use std::convert::Infallible;
use std::pin::Pin;
use std::task::Context;

use ankusa_ring::TcpStream;
use ankusa_ring::testing::{on_core, spawn};
use futures_rustls::TlsConnector;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper::client::conn::http2::SendRequest;
use hyper::{Method, Request as HttpRequest, StatusCode};

use super::*;
use crate::Listener;
use crate::client::TlsClient;
use crate::server::{HeaderValue, Limits, ManualClock, Server};
use crate::tls::{CurrentIdentity, Identity};

const BODY_MAX: u64 = 100_000;

#[derive(Default)]
struct Service {
    /// Requests to `/slow` wait until this is set.
    gate: Cell<bool>,
    finished: Cell<u32>,
    seen: RefCell<Vec<String>>,
    unreadable: RefCell<Vec<Refusal>>,
}

impl Handler for Service {
    type Admitted = ();

    fn on_head(&self, head: &Head<'_>) -> HeadDecision<()> {
        let lines = head
            .headers()
            .map(|(n, v)| format!("{}={}", n.escape_ascii(), v.escape_ascii()));
        self.seen
            .borrow_mut()
            .push(lines.collect::<Vec<_>>().join("|"));
        match (head.method(), head.path()) {
            (b"POST", b"/hook" | b"/slow") | (b"HEAD", b"/hook") => HeadDecision::Body {
                bytes_max: BODY_MAX,
                admitted: (),
            },
            (_, b"/hook") => HeadDecision::Refuse(
                Response::fixed(405, "{}").header("Allow", HeaderValue::Static("POST")),
            ),
            _ => HeadDecision::Refuse(Response::fixed(404, r#"{"error":"not_found"}"#)),
        }
    }

    async fn handle(&self, request: Request, (): ()) -> Response {
        while request.head().path() == b"/slow" && !self.gate.get() {
            Timer::new(Duration::from_millis(1)).await;
        }
        self.finished.set(self.finished.get() + 1);
        let sum: u64 = request.body.iter().map(|b| u64::from(*b)).sum();
        Response::json(201, format_args!("{} {sum}", request.body.len()))
    }

    fn unreadable(&self, head: &Head<'_>, refusal: Refusal) {
        if head.path() == b"/hook" && head.header("x-sig").is_some() {
            self.unreadable.borrow_mut().push(refusal);
        }
    }

    fn refusal(&self, refusal: Refusal) -> Response {
        match refusal {
            Refusal::BodyTooLarge { .. } => Response::fixed(413, "{}"),
            Refusal::HeadTooLarge => Response::fixed(431, "{}"),
            Refusal::Timeout => Response::fixed(408, "{}"),
            Refusal::Overload => Response::fixed(503, "{}").retry_after(1),
            Refusal::Malformed(_) | Refusal::BodyCut => Response::fixed(400, "{}"),
        }
    }
}

/// A request body that can stall halfway.
#[derive(Default)]
struct Upload {
    bytes: Option<Bytes>,
    stalls: bool,
}

impl Upload {
    fn new(bytes: Vec<u8>) -> Upload {
        Upload {
            bytes: Some(Bytes::from(bytes)).filter(|b| !b.is_empty()),
            stalls: false,
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.bytes.take() {
            None if self.stalls => Poll::Pending,
            bytes => Poll::Ready(bytes.map(|b| Ok(Frame::data(b)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_none() && !self.stalls
    }

    fn size_hint(&self) -> SizeHint {
        let len = self.bytes.as_ref().map_or(0, |b| b.len() as u64);
        if self.stalls {
            SizeHint::default()
        } else {
            SizeHint::with_exact(len)
        }
    }
}

/// Starts the tasks of hyper's client on the current core.
#[derive(Clone, Copy)]
struct LocalExecutor;

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, task: F) {
        ankusa_ring::spawn(task);
    }
}

struct Live {
    server: Server,
    clock: ManualClock,
    service: Rc<Service>,
}

impl Live {
    fn start(limits: Limits) -> Live {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/live/tls");
        let read = |name: &str| std::fs::read(format!("{directory}/{name}")).unwrap();
        let identity = Identity::from_pem(&read("server.pem"), &read("server.key")).unwrap();
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let service = Rc::new(Service::default());
        let transport = crate::server::Transport {
            tls: Some(Rc::unwrap_or_clone(CurrentIdentity::new(identity))),
            ..Default::default()
        };
        let server = Server::start(listener, Rc::clone(&service), limits, transport).unwrap();
        Live {
            clock: server.manual_clock(),
            server,
            service,
        }
    }

    async fn connect_tls(&self) -> futures_rustls::client::TlsStream<TcpStream> {
        let authority = include_bytes!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/live/tls/ca.pem"
        ));
        let mut config = (*TlsClient::only(authority).unwrap().config()).clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tcp = TcpStream::connect(self.server.local_addr()).await.unwrap();
        let tls = TlsConnector::from(Arc::new(config));
        tls.connect("hooks.test".try_into().unwrap(), tcp)
            .await
            .unwrap()
    }

    /// A client's connection; it lives as long as its sender.
    async fn connect(&self) -> SendRequest<Upload> {
        let stream = self.connect_tls().await;
        let (sender, connection) =
            hyper::client::conn::http2::handshake(LocalExecutor, HyperIo::new(stream))
                .await
                .unwrap();
        ankusa_ring::spawn(async move {
            let _ = connection.await;
        });
        sender
    }
}

fn post(path: &str, len: usize) -> HttpRequest<Upload> {
    request(Method::POST, path, Upload::new(vec![1; len]))
}

fn request(method: Method, path: &str, body: Upload) -> HttpRequest<Upload> {
    let uri = format!("https://hooks.test{path}");
    HttpRequest::builder()
        .method(method)
        .uri(uri)
        .header("x-sig", "v1")
        .body(body)
        .unwrap()
}

async fn send(sender: &SendRequest<Upload>, request: HttpRequest<Upload>) -> (StatusCode, String) {
    let response = sender.clone().send_request(request).await.unwrap();
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[test]
fn requests_reach_the_same_handler() {
    on_core(async {
        let live = Live::start(Limits::default());
        let sender = live.connect().await;
        let created = |n: usize| (StatusCode::CREATED, format!("{n} {n}"));
        assert_eq!(send(&sender, post("/hook?a=b", 5)).await, created(5));
        assert_eq!(
            live.service.seen.borrow()[0],
            "host=hooks.test|x-sig=v1|content-length=5"
        );
        let many: Vec<_> = (0..60)
            .map(|n| {
                let sender = sender.clone();
                spawn(async move { send(&sender, post("/hook", n * 1000)).await })
            })
            .collect();
        for (n, task) in many.into_iter().enumerate() {
            assert_eq!(task.await, created(n * 1000));
        }
        let at_limit = BODY_MAX as usize;
        assert_eq!(
            send(&sender, post("/hook", at_limit)).await,
            created(at_limit)
        );
        assert_eq!(
            send(&sender, post("/hook", at_limit + 1)).await.0,
            StatusCode::PAYLOAD_TOO_LARGE
        );
        assert_eq!(
            send(&sender, post("/nowhere", 50)).await,
            (StatusCode::NOT_FOUND, r#"{"error":"not_found"}"#.to_owned())
        );
        let put = sender
            .clone()
            .send_request(request(Method::PUT, "/hook", Upload::default()))
            .await
            .unwrap();
        assert_eq!(
            (put.status(), put.headers()["allow"].to_str().unwrap()),
            (StatusCode::METHOD_NOT_ALLOWED, "POST")
        );
        assert_eq!(
            send(&sender, request(Method::HEAD, "/hook", Upload::default())).await,
            (StatusCode::CREATED, String::new())
        );
        let mut wide = post("/hook", 0);
        for n in 0..101 {
            wide.headers_mut().append("x-many", n.into());
        }
        assert_eq!(
            send(&sender, wide).await.0,
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
        );
        assert_eq!(live.service.unreadable.take(), [Refusal::HeadTooLarge]);
        assert_eq!(live.server.gauges().body_bytes_held.get(), 0);
        drop(sender);
        assert_eq!(
            live.server
                .stop(Duration::from_secs(20))
                .await
                .connections_left,
            0
        );
    });
}

#[test]
fn a_reset_stream_does_not_end_its_handler_and_stopping_waits_for_it() {
    on_core(async {
        let live = Live::start(Limits::default());
        let sender = live.connect().await;
        let idle = live.connect().await;
        let gauges = live.server.gauges();
        let given_up = spawn({
            let sender = sender.clone();
            async move { send(&sender, post("/slow", 5)).await }
        });
        let kept = spawn({
            let sender = sender.clone();
            async move { send(&sender, post("/slow", 6)).await }
        });
        while gauges.requests_inflight.get() < 2 {
            Timer::new(Duration::from_millis(1)).await;
        }
        drop(given_up);
        let service = Rc::clone(&live.service);
        let stopping = spawn(async move { live.server.stop(Duration::from_secs(20)).await });
        // The idle connection closes first.
        while gauges.connections_open.get() > 1 {
            Timer::new(Duration::from_millis(1)).await;
        }
        assert_eq!(service.finished.get(), 0);
        service.gate.set(true);
        assert_eq!(kept.await, (StatusCode::CREATED, "6 6".to_owned()));
        drop((sender, idle));
        assert_eq!(stopping.await.connections_left, 0);
        assert_eq!(service.finished.get(), 2);
    });
}

async fn until(condition: impl Fn() -> bool) {
    for _ in 0..60_000 {
        if condition() {
            return;
        }
        Timer::new(Duration::from_millis(1)).await;
    }
    panic!("the condition never became true");
}

#[test]
fn a_stream_that_is_reset_during_its_body_is_reported() {
    on_core(async {
        let live = Live::start(Limits::default());
        let mut sender = live.connect().await;
        let gauges = live.server.gauges();
        let stalled = Upload {
            stalls: true,
            ..Upload::new(b"abc".to_vec())
        };
        let response = sender.send_request(request(Method::POST, "/hook", stalled));
        until(|| gauges.body_bytes_held.get() == 3).await;
        drop(response);
        until(|| gauges.body_bytes_held.get() == 0).await;
        assert_eq!(live.service.unreadable.take(), [Refusal::BodyCut]);
    });
}

#[test]
fn idle_connections_and_slow_bodies_meet_their_deadlines() {
    let limits = Limits::default();
    for (body_rate_min, timeout_ms) in [(0, limits.body_ms), (1024, limits.body_rate_grace_ms + 1)]
    {
        let limits = limits.clone();
        on_core(async move {
            let live = Live::start(Limits {
                body_rate_min,
                ..limits
            });
            let (sender, gauges) = (live.connect().await, live.server.gauges());
            let stalled = Upload {
                stalls: true,
                ..Upload::new(b"abc".to_vec())
            };
            let response = sender
                .clone()
                .send_request(request(Method::POST, "/hook", stalled));
            until(|| gauges.body_bytes_held.get() == 3).await;
            live.clock.advance(timeout_ms);
            assert_eq!(
                response.await.unwrap().status(),
                StatusCode::REQUEST_TIMEOUT
            );
            assert_eq!(live.service.unreadable.take(), [Refusal::Timeout]);
            live.clock.advance(limits.idle_ms);
            until(|| gauges.connections_open.get() == 0).await;
        });
    }
}

#[test]
fn a_body_cut_by_a_reset_never_reaches_the_handler() {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [
            &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
            payload,
        ]
        .concat()
    };
    // NO_ERROR and CANCEL.
    for code in [0, 8] {
        on_core(async move {
            let live = Live::start(Limits::default());
            let (mut stream, gauges) = (live.connect_tls().await, live.server.gauges());
            // The preface, SETTINGS, HEADERS of `POST https://a/hook`, DATA without END_STREAM.
            let start = [
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
                frame(4, 0, 0, b""),
                frame(1, 4, 1, b"\x83\x87\x04\x05/hook\x01\x01a"),
                frame(0, 0, 1, b"abc"),
            ];
            stream.write_all(&start.concat()).await.unwrap();
            until(|| gauges.body_bytes_held.get() == 3).await;
            stream
                .write_all(&frame(3, 0, 1, &[0, 0, 0, code]))
                .await
                .unwrap();
            until(|| gauges.body_bytes_held.get() == 0).await;
            assert_eq!(gauges.requests.get(), 0);
        });
    }
}

#[test]
fn without_keep_alive_a_connection_ends_after_its_next_response() {
    on_core(async {
        let live = Live::start(Limits::default());
        let old = live.connect().await;
        assert_eq!(send(&old, post("/hook", 5)).await.0, StatusCode::CREATED);
        live.server.disable_keep_alive();
        for sender in [old, live.connect().await] {
            assert_eq!(
                send(&sender, post("/hook", 90_000)).await.0,
                StatusCode::CREATED
            );
            until(|| sender.is_closed()).await;
        }
    });
}

#[test]
fn only_an_acceptable_head_gets_100_continue() {
    on_core(async {
        let live = Live::start(Limits::default());
        let socket = HyperIo::new(live.connect_tls().await);
        let (sender, connection) = h2::client::handshake(socket).await.unwrap();
        ankusa_ring::spawn(async move {
            let _ = connection.await;
        });
        for (path, length, expected) in [
            ("/hook", 5, &[100, 201][..]),
            ("/nowhere", 5, &[404]),
            ("/hook", BODY_MAX + 1, &[413]),
        ] {
            let head = HttpRequest::post(format!("https://hooks.test{path}"))
                .header("expect", "100-continue")
                .header("content-length", length);
            let mut sender = sender.clone().ready().await.unwrap();
            let (mut response, mut body) =
                sender.send_request(head.body(()).unwrap(), false).unwrap();
            let mut statuses = Vec::new();
            if let Some(interim) = poll_fn(|cx| response.poll_informational(cx)).await {
                statuses.push(interim.unwrap().status().as_u16());
                body.send_data(Bytes::from_static(b"hello"), false).unwrap();
                body.send_trailers(http::HeaderMap::new()).unwrap();
            }
            let response = response.await.unwrap();
            statuses.push(response.status().as_u16());
            assert_eq!(statuses, expected);
            assert!(response.headers().contains_key("date"));
        }
    });
}
