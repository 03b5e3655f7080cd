//! A handler that serves requests concurrently, and a sender that reads whole responses.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use ankusa_harness::http::{self, Message};

/// `respond` returns the status, the header lines and the body. Status 0 closes the connection.
pub(super) fn serve(
    respond: impl Fn(Message) -> (u16, &'static str, String) + Send + Sync + 'static,
) -> SocketAddr {
    serve_on(TcpListener::bind("127.0.0.1:0").unwrap(), respond)
}

pub(super) fn serve_on(
    listener: TcpListener,
    respond: impl Fn(Message) -> (u16, &'static str, String) + Send + Sync + 'static,
) -> SocketAddr {
    let address = listener.local_addr().unwrap();
    let respond = Arc::new(respond);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let respond = Arc::clone(&respond);
            std::thread::spawn(move || {
                let (status, headers, body) = respond(Message::read(&mut BufReader::new(&stream))?);
                if status == 0 {
                    return Ok(());
                }
                let length = body.len();
                let text = format!(
                    "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}"
                );
                stream.write_all(text.as_bytes())
            });
        }
    });
    address
}

/// Returns `None` without a response within `timeout`.
pub(super) fn post(
    to: SocketAddr,
    target: &str,
    headers: &str,
    body: &str,
    timeout: Duration,
) -> Option<Message> {
    let mut stream = http::connect(to, timeout).ok()?;
    let length = body.len();
    let text = format!(
        "POST {target} HTTP/1.1\r\nhost: {to}\r\n{headers}content-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).ok()?;
    Message::read(&mut BufReader::new(stream)).ok()
}

pub(super) fn text(message: &Message) -> String {
    String::from_utf8_lossy(&message.body).into()
}
