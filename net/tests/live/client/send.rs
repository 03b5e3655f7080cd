//! Tests of the delivery client against scripted servers, and against hyper on generated responses.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::Duration;

use ankusa_net::client::{
    CallError, Client, ClientConfig, Destination, Request, RequestLine, Response, Route, Scheme,
    TlsClient, send,
};
use ankusa_net::types::{Method, Uri};
use ankusa_ring::Timer;

use super::{OK, on_core, post, read_request, serve, tls, to};

const RESPONSE_BYTES_MAX: usize = 1000;
const LARGE_BYTES: usize = 32 << 20;

async fn send_within(
    total_ms: u64,
    client: &Client,
    destination: &Rc<Destination>,
    body: &[u8],
) -> Result<Response, CallError> {
    let request = Request {
        line: &RequestLine::new(&Method::POST, &Uri::from_static("/in?x=1")),
        headers: &|headers| {
            headers.forward(b"X-Kept", b"1");
            headers.forward(b"x-split", b"a\r\nx-added: b");
        },
        body,
        connect_ms: 10_000,
        total_ms,
        response_bytes_max: RESPONSE_BYTES_MAX,
    };
    let mut response = Response::default();
    send(
        client,
        destination,
        &Route::default(),
        &request,
        &mut response,
    )
    .await?;
    Ok(response)
}

async fn send_body(
    client: &Client,
    destination: &Rc<Destination>,
    body: &[u8],
) -> Result<Response, CallError> {
    send_within(30_000, client, destination, body).await
}

#[test]
fn requests_of_every_size_arrive_exactly_and_share_a_connection() {
    let (destination, server) = serve(1, |_, stream, received| {
        while read_request(stream, received) {
            stream.write_all(OK).unwrap();
        }
    });
    let expected = on_core(async move {
        let mut expected = Vec::new();
        let client = Client::new(ClientConfig::default());
        for len in [0, 1, 32 << 10, (32 << 10) + 1, 9 << 20] {
            let body: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let response = send_body(&client, &destination, &body).await.unwrap();
            assert_eq!((response.status, &response.body[..]), (200, &b"ok"[..]));
            let port = destination.port;
            let head = format!(
                "POST /in?x=1 HTTP/1.1\r\nhost: hooks.test:{port}\r\nx-kept: 1\r\ncontent-length: {len}\r\n\r\n"
            );
            expected.extend(head.bytes().chain(body));
        }
        assert_eq!(client.gauges().reused.get(), 4);
        client.close_idle();
        assert_eq!(client.gauges().connections_open.get(), 0);
        // The reactor releases the socket in its next turn.
        Timer::new(Duration::from_millis(1)).await;
        expected
    });
    assert!(server.join().unwrap()[0] == expected);
}

#[test]
fn a_request_is_resent_only_if_a_reused_connection_ends_without_a_byte() {
    let (destination, server) = serve(3, |n, stream, received| {
        read_request(stream, received);
        if n < 2 {
            stream.write_all(OK).unwrap();
            read_request(stream, received);
        }
        if n == 1 {
            stream.write_all(b"HTTP/1.1 20").unwrap();
        }
    });
    on_core(async move {
        let client = Client::new(ClientConfig::default());
        let mut results = Vec::new();
        for _ in 0..4 {
            let result = send_body(&client, &destination, b"payload!").await;
            results.push(
                result
                    .map(|r| r.status)
                    .map_err(|e| matches!(e, CallError::Closed)),
            );
        }
        assert_eq!(results, [Ok(200), Ok(200), Err(true), Err(true)]);
        assert_eq!(client.gauges().resent.get(), 1);
    });
    server.join().unwrap();
}

/// Otherwise the surplus response would confirm a hook that the server has not seen.
#[test]
fn a_response_on_an_idle_connection_confirms_nothing() {
    let (proceed, may_proceed) = mpsc::channel();
    let (sent, was_sent) = mpsc::channel();
    let (destination, server) = serve(2, move |n, stream, received| {
        read_request(stream, received);
        if n == 1 {
            return stream.write_all(b"HTTP/1.1 503 No\r\n\r\n").unwrap();
        }
        stream.write_all(OK).unwrap();
        may_proceed.recv().unwrap();
        stream.write_all(OK).unwrap();
        sent.send(stream.try_clone().unwrap()).unwrap();
    });
    on_core(async move {
        let client = Client::new(ClientConfig::default());
        send_body(&client, &destination, b"first").await.unwrap();
        proceed.send(()).unwrap();
        let _still_open = was_sent.recv().unwrap();
        Timer::new(Duration::from_millis(20)).await;
        let second = send_body(&client, &destination, b"second").await.unwrap();
        assert_eq!(second.status, 503);
    });
    server.join().unwrap();
}

#[test]
fn the_request_is_completed_after_an_early_success_but_not_after_an_early_refusal() {
    let (keep, _kept) = mpsc::channel();
    let (destination, server) = serve(2, move |n, stream, received| {
        stream.peek(&mut [0]).unwrap();
        let status = ["200 OK", "413 Too Large"][n];
        write!(
            stream,
            "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        )
        .unwrap();
        match n {
            0 => assert!(read_request(stream, received)),
            _ => keep.send(stream.try_clone().unwrap()).unwrap(),
        }
    });
    on_core(async move {
        let (client, body) = (Client::new(ClientConfig::default()), vec![7; LARGE_BYTES]);
        for status in [200, 413] {
            let response = send_body(&client, &destination, &body).await.unwrap();
            assert_eq!(response.status, status);
        }
        assert_eq!(client.gauges().connections_open.get(), 0);
    });
    assert!(server.join().unwrap()[0].len() > LARGE_BYTES);
}

#[test]
fn a_refusal_is_read_although_the_server_resets_the_connection() {
    let (destination, server) = serve(1, |_, stream, _| {
        stream.read_exact(&mut [0]).unwrap();
        stream
            .write_all(b"HTTP/1.1 413 No\r\ncontent-length: 0\r\n\r\n")
            .unwrap();
    });
    on_core(async move {
        let client = Client::new(ClientConfig::default());
        let response = send_body(&client, &destination, &vec![7; LARGE_BYTES]).await;
        assert_eq!(response.unwrap().status, 413);
    });
    server.join().unwrap();
}

#[test]
fn timeouts_end_a_call_but_a_received_status_stands() {
    let (destination, server) = serve(3, |n, stream, received| {
        read_request(stream, received);
        match n {
            0 => stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf")
                .unwrap(),
            1 => {
                while stream
                    .write_all(&b"HTTP/1.1 102 Wait\r\n\r\n".repeat(99))
                    .is_ok()
                {}
            }
            _ => {}
        }
        assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)));
    });
    on_core(async move {
        let client = Client::new(ClientConfig::default());
        let stalled = send_body(&client, &destination, b"").await.unwrap();
        assert_eq!(
            (stalled.status, &stalled.body[..], stalled.is_cut),
            (200, &b"half"[..], true)
        );
        for _ in 0..2 {
            let end = send_within(500, &client, &destination, b"").await;
            assert!(matches!(end, Err(CallError::Timeout(500))), "{end:?}");
        }
        assert_eq!(client.gauges().connections_open.get(), 0);
    });
    server.join().unwrap();
}

#[test]
fn tls_connections_are_verified_and_reused() {
    let trusting = ClientConfig {
        tls: Some(TlsClient::only(include_bytes!("../tls/ca.pem")).unwrap()),
        ..ClientConfig::default()
    };
    let servers = [tls::serve_tls(), tls::serve_tls()];
    let servers = on_core(async move {
        let client = Client::new(trusting);
        let good = to(Scheme::Https, "hooks.test", servers[0].0);
        for len in [10, 3 << 20, 10] {
            let response = send_body(&client, &good, &vec![b'z'; len]).await;
            assert_eq!(response.unwrap().body, b"ok");
        }
        assert_eq!(client.gauges().reused.get(), 2);
        let other = send_body(&client, &to(Scheme::Https, "other.test", servers[1].0), b"").await;
        assert!(matches!(other, Err(CallError::Tls(_))), "{other:?}");
        servers
    });
    assert_eq!(
        servers.map(|(_, thread)| thread.join().unwrap()),
        [true, false]
    );
}

/// A response made of a choice from each list, valid or not.
fn generated_response(random: &mut impl FnMut(usize) -> usize) -> Vec<u8> {
    let mut pick = |choices: &[&'static str]| choices[random(choices.len())];
    let interim = pick(&[
        "",
        "",
        "",
        "HTTP/1.1 100 Continue\r\n\r\n",
        "HTTP/1.1 103 Hints\r\nlink: a\r\n\r\n",
    ]);
    let version = pick(&[
        "HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.0", "HTTP/2",
    ]);
    let status = pick(&[
        "200 OK",
        "200",
        "201 ",
        "204 No",
        "304 No",
        "429 Slow down",
        "999 ?",
        "099 ?",
        "20 ?",
    ]);
    let other = pick(&[
        "",
        "",
        "Retry-After: 7\r\n",
        "retry-after:1\r\nretry-after: 2\r\n",
        "connection: close\r\n",
        "Connection: Keep-Alive\r\n",
        "x: \u{e9}\n",
        "x : 1\r\n",
        "x: 1\r\n folded\r\n",
    ]);
    let framing = pick(&[
        "",
        "content-length: 0\r\n",
        "Content-Length: 5\r\n",
        "content-length: 5\r\n",
        "content-length: 5, 5\r\n",
        "content-length: 5\r\ncontent-length: 6\r\n",
        "content-length: +5\r\n",
        "content-length: 99999999999999999999\r\n",
        "content-length: 1001\r\n",
        "transfer-encoding: chunked\r\n",
        "Transfer-Encoding: gzip, Chunked\r\n",
        "transfer-encoding: chunked, gzip\r\n",
        "content-length: 3\r\ntransfer-encoding: chunked\r\n",
    ]);
    let body = pick(&[
        "",
        "hello",
        "2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\n\r\n",
        "5\r\nhello\r\n0\r\nt: 1\r\n\r\n",
        "5\r\nhel",
        "long",
    ]);
    let body = body.replace("long", &"x".repeat(RESPONSE_BYTES_MAX + 1));
    let mut response =
        format!("{interim}{version} {status}\r\n{other}{framing}\r\n{body}").into_bytes();
    if random(10) == 0 {
        response.truncate(random(response.len()));
    }
    response
}

/// Sends a request with hyper's client, and returns what [`send_body`] should.
async fn read_with_hyper(port: u16) -> Option<Response> {
    let stream = tokio::net::TcpStream::connect(("127.0.0.1", port))
        .await
        .unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
        .allow_obsolete_multiline_headers_in_responses(true)
        .handshake(hyper_util::rt::TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let request = hyper::Request::post("/").body(String::new()).unwrap();
    let (head, mut body) = sender.send_request(request).await.ok()?.into_parts();
    let header = |name| head.headers.get(name).map(|value| value.as_bytes().into());
    let mut response = Response {
        status: head.status.as_u16(),
        retry_after: header("retry-after"),
        location: header("location").filter(|_| head.status.is_redirection()),
        ..Response::default()
    };
    let bytes_max = post([]).response_bytes_max;
    while !response.is_cut
        && let Some(frame) = http_body_util::BodyExt::frame(&mut body).await
    {
        match frame {
            Ok(frame) => response.body.extend(frame.into_data().unwrap_or_default()),
            Err(_) => response.is_cut = true,
        }
        response.is_cut |= response.body.len() > bytes_max;
    }
    response.body.truncate(bytes_max);
    Some(response)
}

#[test]
fn generated_responses_are_read_as_hyper_reads_them() {
    const CASES: usize = 1500;
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut random = move |below: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % below
    };
    let cases: Vec<_> = (0..CASES)
        .map(|_| generated_response(&mut random))
        .collect();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let destination = to(
        Scheme::Http,
        "hooks.test",
        listener.local_addr().unwrap().port(),
    );
    let responses = cases.clone();
    let server = std::thread::spawn(move || {
        for response in responses.iter().flat_map(|response| [response; 2]) {
            let (mut stream, _) = listener.accept().unwrap();
            read_request(&mut stream, &mut Vec::new());
            stream.set_nodelay(true).unwrap();
            let (first, second) = response.split_at(random(response.len() + 1));
            // The client may close before it has read everything.
            let _ = stream
                .write_all(first)
                .and_then(|()| stream.write_all(second));
            let _ = stream.shutdown(Shutdown::Write);
        }
    });
    on_core(async move {
        let config = ClientConfig {
            idle_max: 0,
            ..ClientConfig::default()
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
            .unwrap();
        let (client, mut read_count) = (Client::new(config), 0);
        for case in &cases {
            let ours = send_body(&client, &destination, b"").await.ok();
            let hypers = runtime.block_on(read_with_hyper(destination.port));
            assert_eq!(ours, hypers, "{}", case.escape_ascii());
            read_count += usize::from(ours.is_some());
        }
        assert!(
            (CASES / 4..CASES * 3 / 4).contains(&read_count),
            "{read_count}"
        );
    });
    server.join().unwrap();
}
