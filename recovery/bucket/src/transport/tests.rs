//! Tests hedged requests against a scripted server and name server.
#![allow(clippy::unwrap_used)]

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;

use super::*;

const CONFLICT: &str = "<Code>ConditionalRequestConflict</Code>";

fn read_request(stream: TcpStream) -> TcpStream {
    BufReader::new(&stream)
        .lines()
        .map(Result::unwrap)
        .find(String::is_empty)
        .unwrap();
    stream
}

fn accept(listener: &TcpListener) -> TcpStream {
    read_request(listener.accept().unwrap().0)
}

fn respond(mut stream: &TcpStream, status: u16, body: &str) {
    write!(
        stream,
        "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
}

/// Sends `count` conditional writes. The name server answers `lookups` times, and is then silent.
fn create(count: usize, lookups: usize, serve: fn(TcpListener)) -> Vec<Result<u16, String>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || serve(listener));
    let (name_server, answers) = mpsc::channel::<Vec<SocketAddr>>();
    (0..lookups).for_each(|_| name_server.send(vec![address]).unwrap());
    let answers = Mutex::new(answers);
    let resolver = Resolver::new(Arc::new(move |_| {
        answers.lock().unwrap().recv().map_err(io::Error::other)
    }));
    let connector = Connector {
        timeout: Duration::from_secs(if lookups == 0 { 1 } else { 10 }),
        hedges: true,
        shared: Arc::new(Shared {
            resolver: Arc::new(resolver),
            ..Shared::default()
        }),
    };
    let client = connector
        .connect(&ClientOptions::new().with_allow_http(true))
        .unwrap();
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.method_mut() = Method::PUT;
    *request.uri_mut() = format!("http://localhost:{}/a", address.port())
        .parse()
        .unwrap();
    request
        .headers_mut()
        .insert("if-none-match", "*".parse().unwrap());
    let send = |_| match runtime.block_on(client.execute(request.clone())) {
        Ok(response) => Ok(response.status().as_u16()),
        Err(error) => Err(error.to_string()),
    };
    (0..count).map(send).collect()
}

#[test]
fn a_copy_uses_the_last_addresses_while_the_name_server_is_silent() {
    let results = create(2, 1, |listener| {
        let _stalled = accept(&listener);
        let copy = accept(&listener);
        respond(&copy, 200, "");
        respond(&read_request(copy), 201, "");
    });
    assert_eq!(results, [Ok(200), Ok(201)]);
}

#[test]
fn a_slow_write_outlasts_a_conflict_with_its_copy_and_keeps_its_connection() {
    let results = create(2, 1, |listener| {
        let slow = accept(&listener);
        respond(&accept(&listener), 409, CONFLICT);
        let _next_copy = accept(&listener);
        respond(&slow, 200, "");
        respond(&read_request(slow), 201, "");
    });
    assert_eq!(results, [Ok(200), Ok(201)]);
}

#[test]
fn a_conflict_is_retried_unless_the_object_exists() {
    let results = create(2, 1, |listener| {
        let stream = accept(&listener);
        respond(&stream, 409, CONFLICT);
        respond(&read_request(stream), 409, "<Code>BlobAlreadyExists</Code>");
    });
    assert_eq!(results, [Ok(503), Ok(409)]);
}

#[test]
fn the_error_names_a_lookup_without_an_answer() {
    let error = create(1, 0, drop).remove(0).unwrap_err();
    assert!(
        error.contains("the DNS lookup of localhost timed out"),
        "{error}"
    );
}
