//! What a connection that waits for its client may take, each in a process of its own.

use std::io::Write;

use ankusa_net::server::Limits;

use crate::harness::{
    Live, is_alone, raise_descriptor_limit, read_response, resident_peak_bytes, statuses, wait_for,
};

const GOOD: &[u8] = b"POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";

/// Far above what one takes, far below a buffer of its own for each.
const BYTES_EACH: u64 = 16 * 1024;

/// Ten thousand clients that send half a head each, and take their time with the rest.
#[test]
fn heads_that_never_end_take_little_memory_each() {
    const CLIENTS: u64 = 10_000;
    if !is_alone("memory::heads_that_never_end_take_little_memory_each") {
        return;
    }
    // Both ends of a connection are in this process, which has what other tests had open when it began.
    let others = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    let clients = CLIENTS.min((raise_descriptor_limit() - others - 100) / 2);
    let live = Live::start(Limits {
        connections_max: CLIENTS as usize,
        first_byte_ms: 600_000,
        head_ms: 600_000,
        ..Limits::default()
    });
    assert_eq!(statuses(&live.converse(GOOD)), [201]);
    let before = resident_peak_bytes();
    let (half, rest) = GOOD.split_at(GOOD.len() / 2);
    let mut streams: Vec<_> = (0..clients)
        .map(|_| {
            let mut stream = live.connect();
            stream.write_all(half).unwrap();
            stream
        })
        .collect();
    wait_for("all to be held", || {
        live.gauges.connections_open.get() == clients
    });
    // Each was held until now, and is answered when it goes on.
    for stream in &mut streams {
        stream.write_all(rest).unwrap();
        assert!(read_response(stream).starts_with("HTTP/1.1 201"));
    }
    let each = (resident_peak_bytes() - before) / clients;
    assert!(each < BYTES_EACH, "{each} bytes for each of {clients}");
}

/// An empty line after a request is passed over. What was left of it, nothing, kept the 64 KiB into
/// which many connections receive.
#[test]
fn an_empty_line_after_a_request_holds_no_memory() {
    const CLIENTS: u64 = 1_000;
    if !is_alone("memory::an_empty_line_after_a_request_holds_no_memory") {
        return;
    }
    let others = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    let clients = CLIENTS.min((raise_descriptor_limit() - others - 100) / 2);
    let live = Live::start(Limits::default());
    assert_eq!(statuses(&live.converse(GOOD)), [201]);
    let before = resident_peak_bytes();
    // Each fills most of the shared memory, so that the next one's line is in another piece.
    let body = "x".repeat(50_000);
    let request = format!(
        "POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}\r\n",
        body.len()
    );
    let streams: Vec<_> = (0..clients)
        .map(|_| {
            let mut stream = live.connect();
            stream.write_all(request.as_bytes()).unwrap();
            assert!(read_response(&mut stream).starts_with("HTTP/1.1 201"));
            stream
        })
        .collect();
    let each = (resident_peak_bytes() - before) / clients;
    assert!(each < BYTES_EACH, "{each} bytes for each of {clients}");
    assert_eq!(live.gauges.connections_open.get(), streams.len() as u64);
}
