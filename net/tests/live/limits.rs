//! Timeouts, limits and shutdown of the ingest server, with slow, numerous and disconnected clients.

use std::io::{Read, Write};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_net::server::Limits;

use crate::harness::{
    Live, is_alone, lower_descriptor_limit, read_all, read_response, sockets_on_port, statuses,
    wait_for,
};

const GOOD: &[u8] = b"POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";

fn quick() -> Limits {
    Limits {
        first_byte_ms: 300,
        head_ms: 300,
        body_ms: 60_000,
        body_rate_grace_ms: 300,
        idle_ms: 60_000,
        ..Limits::default()
    }
}

#[test]
fn slow_heads_and_bodies_are_refused_and_silent_connections_closed() {
    let live = Live::start(quick());
    // A client that sends nothing is closed without a response.
    let mut silent = live.connect_accepted();
    live.advance(300);
    assert_eq!(read_all(&mut silent), "");
    for part in [
        &b"P"[..],
        b"POST /hook HTTP/1.1\r\nHost: a\r\n",
        b"\r\nPOST /hook HTTP/1.1\r",
        b"POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhello",
        b"POST /hook HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhel",
    ] {
        let mut stream = live.connect();
        live.send(&mut stream, part);
        live.advance(301);
        let answer = read_all(&mut stream);
        assert_eq!(statuses(&answer), [408], "{answer:?}");
    }
    assert_eq!(live.gauges.refused_timeout.get(), 5);

    // An idle connection has a longer timeout.
    let mut stream = live.connect();
    stream.write_all(GOOD).unwrap();
    assert!(read_response(&mut stream).starts_with("HTTP/1.1 201"));
    live.advance(59_999);
    stream.write_all(GOOD).unwrap();
    assert!(read_response(&mut stream).starts_with("HTTP/1.1 201"));
}

/// Trickling bytes does not keep a connection open: a head has one deadline, and a body a minimum rate.
#[test]
fn heads_and_bodies_that_come_byte_by_byte_are_refused() {
    let live = Live::start(quick());
    let head = "POST /hook HTTP/1.1\r\nHost: a\r\n";
    let length = format!("{head}Content-Length: 20000\r\n\r\n");
    let chunks = format!("{head}Transfer-Encoding: chunked\r\n\r\n4e20\r\n");
    let requests = ["POST /", head, &length, &chunks];
    for start in requests {
        let mut stream = live.connect();
        live.send(&mut stream, start.as_bytes());
        for _ in 0..4 {
            live.send(&mut stream, b"x");
            live.advance(80);
        }
        assert_eq!(statuses(&read_response(&mut stream)), [408]);
    }
    assert_eq!(live.gauges.refused_timeout.get(), requests.len() as u64);
    assert_eq!(live.seen.handled.load(Ordering::SeqCst), 0);
}

#[test]
fn an_idle_connection_is_closed_silently_at_its_deadline() {
    let live = Live::start(Limits {
        idle_ms: 200,
        ..Limits::default()
    });
    let mut stream = live.connect();
    stream.write_all(GOOD).unwrap();
    assert_eq!(statuses(&read_response(&mut stream)), [201]);
    live.advance(200);
    assert_eq!(read_all(&mut stream), "");
}

#[test]
fn heads_over_the_limits_get_431() {
    let live = Live::start(Limits {
        head_bytes_max: 1024,
        headers_max: 10,
        ..Limits::default()
    });
    let many = format!(
        "POST /hook HTTP/1.1\r\nHost: a\r\n{}\r\n",
        "X: y\r\n".repeat(10)
    );
    let long = format!(
        "POST /hook HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n",
        "y".repeat(2000)
    );
    let endless = format!("POST /{}", "y".repeat(2000));
    for text in [many, long, endless] {
        assert_eq!(statuses(&live.converse(text.as_bytes())), [431]);
    }
    assert_eq!(live.gauges.refused_head_too_large.get(), 3);
}

#[test]
fn bodies_held_are_bounded() {
    let live = Live::start(Limits {
        body_bytes_held_max: 100_000,
        ..Limits::default()
    });
    let mut first = live.connect();
    let head =
        |len: u64| format!("POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: {len}\r\n\r\n");
    let body = vec![b'x'; 60_000];
    first.write_all(head(60_000).as_bytes()).unwrap();
    first.write_all(&body[..50_000]).unwrap();
    wait_for("the first to be held", || {
        live.gauges.body_bytes_held.get() == 60_000
    });
    // Too large even for the extra quarter that a body may use if it arrives in one read.
    let answer = live.converse(&[head(70_000).as_bytes(), &[b'x'; 70_000]].concat());
    assert_eq!(statuses(&answer), [503]);
    assert!(answer.contains("Retry-After: 1\r\n"), "{answer:?}");
    first.write_all(&body[50_000..]).unwrap();
    assert!(read_response(&mut first).starts_with("HTTP/1.1 201"));
    assert_eq!(live.gauges.body_bytes_held.get(), 0);
}

#[test]
fn a_length_that_is_merely_announced_takes_no_room_from_others() {
    let live = Live::start(Limits {
        body_bytes_held_max: 130_000,
        ..Limits::default()
    });
    let head =
        |len: u64| format!("POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: {len}\r\n\r\n");
    let mut first = live.connect();
    first.write_all(head(90_000).as_bytes()).unwrap();
    wait_for("the first to be held", || {
        live.gauges.body_bytes_held.get() > 0
    });
    let mut second = head(60_000).into_bytes();
    second.resize(second.len() + 60_000, b'x');
    assert_eq!(statuses(&live.converse(&second)), [201]);
    first.write_all(&vec![b'x'; 90_000]).unwrap();
    assert!(read_response(&mut first).starts_with("HTTP/1.1 201"));
    assert_eq!(live.gauges.body_bytes_held.get(), 0);
}

#[test]
fn who_stops_inside_a_large_body_takes_at_most_twice_the_room_of_what_came() {
    let live = Live::start(Limits {
        body_bytes_held_max: 200_000,
        ..Limits::default()
    });
    let post = |announced: u64, sent: usize| {
        let head = format!("POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: {announced}\r\n\r\n");
        [head.as_bytes(), &vec![b'x'; sent]].concat()
    };
    let silent: Vec<_> = (0..6)
        .map(|_| {
            let mut stream = live.connect();
            stream.write_all(&post(100_000, 10_000)).unwrap();
            stream
        })
        .collect();
    wait_for("what they sent", || live.gauges.bytes_in.get() > 6 * 10_000);
    assert_eq!(statuses(&live.converse(&post(60_000, 60_000))), [201]);
    assert_eq!(live.gauges.refused_overload.get(), 0);
    assert!(live.gauges.body_bytes_held.get() <= 6 * 2 * 10_100);
    drop(silent);
}

#[test]
fn at_the_ceiling_idle_connections_make_room() {
    let live = Live::start(Limits {
        connections_max: 50,
        ..Limits::default()
    });
    let mut streams = Vec::new();
    for _ in 0..200 {
        let mut stream = live.connect();
        stream.write_all(GOOD).unwrap();
        assert!(read_response(&mut stream).starts_with("HTTP/1.1 201"));
        assert!(live.gauges.connections_open.get() <= 50);
        streams.push(stream);
    }
    assert!(live.gauges.connections_evicted.get() >= 150);
}

#[test]
fn nobody_leaves_before_somebody_else_is_there() {
    let live = Live::start(Limits {
        connections_max: 1,
        ..Limits::default()
    });
    let mut first = live.connect();
    for _ in 0..3 {
        first.write_all(GOOD).unwrap();
        assert!(read_response(&mut first).starts_with("HTTP/1.1 201"));
    }
    assert_eq!(live.gauges.connections_evicted.get(), 0);
    let mut second = live.connect();
    second.write_all(GOOD).unwrap();
    assert!(read_response(&mut second).starts_with("HTTP/1.1 201"));
    assert_eq!(read_all(&mut first), "");
}

#[test]
fn a_connection_that_was_busy_makes_room_once_it_waits() {
    let live = Live::start(Limits {
        connections_max: 1,
        ..Limits::default()
    });
    let mut busy = live.connect();
    busy.write_all(b"POST /slow HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    wait_for("the handler", || {
        live.seen.handled.load(Ordering::SeqCst) == 1
    });
    let mut next = live.connect();
    next.write_all(GOOD).unwrap();
    // The listener and both connections: the second is accepted and waits for a free slot.
    wait_for("the accept", || sockets_on_port(live.addr.port()) == 3);
    live.seen.gate.store(true, Ordering::SeqCst);
    assert!(read_response(&mut busy).starts_with("HTTP/1.1 201"));
    assert!(read_response(&mut next).starts_with("HTTP/1.1 201"));
}

#[test]
fn at_the_ceiling_half_sent_heads_make_room() {
    let live = Live::start(Limits {
        connections_max: 50,
        ..Limits::default()
    });
    let half: Vec<_> = (0..100)
        .map(|_| {
            let mut stream = live.connect();
            stream.write_all(b"POST /hook HT").unwrap();
            stream
        })
        .collect();
    let mut stream = live.connect();
    stream.write_all(GOOD).unwrap();
    wait_for("the first 50 heads", || {
        live.gauges.bytes_in.get() == 50 * 13
    });
    assert_eq!(live.gauges.connections_evicted.get(), 0);
    // After the first head has stalled, the client's later ones get no grace.
    live.advance(1_000);
    assert!(read_response(&mut stream).starts_with("HTTP/1.1 201"));
    drop(half);
}

/// Clients that send a complete head and no body must not lock other clients out.
#[test]
fn at_the_ceiling_bodies_of_which_nothing_comes_make_room() {
    let live = Live::start(Limits {
        connections_max: 50,
        ..Limits::default()
    });
    let silent: Vec<_> = (0..50)
        .map(|_| {
            let mut stream = live.connect();
            let head = b"POST /hook HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
            live.send(&mut stream, head);
            stream
        })
        .collect();
    wait_for("all to be there", || {
        live.gauges.connections_open.get() == 50
    });
    // Long enough to count as silent, and too short for any timeout.
    live.advance(1_000);
    let mut stream = live.connect();
    stream.write_all(GOOD).unwrap();
    assert!(read_response(&mut stream).starts_with("HTTP/1.1 201"));
    assert_eq!(live.gauges.refused_timeout.get(), 0);
    drop(silent);
}

/// An upload that announces a large body and stalls must not block requests that are fully received.
#[test]
fn what_is_here_whole_has_room_beside_uploads_that_have_stopped() {
    let live = Live::start(Limits {
        body_bytes_held_max: 100_000,
        ..Limits::default()
    });
    let mut stopped = live.connect();
    let head = b"POST /hook HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n";
    stopped.write_all(head).unwrap();
    stopped.write_all(&[b'x'; 90_000]).unwrap();
    wait_for("all to be held", || {
        live.gauges.body_bytes_held.get() == 100_000
    });
    assert_eq!(statuses(&live.converse(GOOD)), [201]);
}

/// Chunk framing does not count, so a body exactly as large as the memory limit fits.
#[test]
fn a_chunked_body_counts_as_what_it_carries() {
    let live = Live::start(Limits {
        body_bytes_held_max: 100_000,
        ..Limits::default()
    });
    let mut request =
        b"POST /hook HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
    for _ in 0..1_000 {
        request.extend_from_slice(b"64\r\n");
        request.extend_from_slice(&[b'x'; 100]);
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"0\r\n\r\n");
    assert_eq!(statuses(&live.converse(&request)), [201]);
}

#[test]
fn a_client_that_takes_no_answers_is_cut_off() {
    let live = Live::start(Limits {
        write_ms: 1,
        first_byte_ms: 600_000,
        head_ms: 600_000,
        body_rate_min: 0,
        ..Limits::default()
    });
    let mut stream = live.connect();
    let writer = std::thread::spawn(move || {
        let many = GOOD.repeat(1000);
        while stream.write_all(&many).is_ok() {}
    });
    // Filling the socket buffers is slow on a busy host, so each read restarts the test's timeout.
    let is_cut = || live.gauges.connections_broken.get() == 1;
    while !is_cut() {
        let bytes_read = live.gauges.bytes_in.get();
        assert!(
            bytes_read < 64 << 20,
            "responses are buffered without limit"
        );
        wait_for("a read or the cut", || {
            live.advance(1);
            is_cut() || live.gauges.bytes_in.get() > bytes_read
        });
    }
    writer.join().unwrap();
}

#[test]
fn stopping_closes_idle_connections_and_lets_requests_end() {
    let live = Live::start(Limits::default());
    let mut idle: Vec<_> = (0..500).map(|_| live.connect()).collect();
    for stream in idle.iter_mut().step_by(2) {
        stream.write_all(GOOD).unwrap();
        assert!(read_response(stream).starts_with("HTTP/1.1 201"));
    }
    let mut partial = live.connect();
    live.send(&mut partial, &GOOD[..30]);
    let mut busy: Vec<_> = (0..200).map(|_| live.connect()).collect();
    for stream in &mut busy {
        stream
            .write_all(b"POST /slow HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
            .unwrap();
    }
    wait_for("all to be open", || {
        live.gauges.connections_open.get() == 701
    });
    wait_for("the handlers", || {
        live.gauges.requests_inflight.get() == 200
    });

    live.begin_stop();
    for stream in &mut idle {
        assert_eq!(read_all(stream), "");
    }
    assert!(
        std::net::TcpStream::connect(live.addr).is_err(),
        "still listening"
    );
    partial.write_all(&GOOD[30..]).unwrap();
    live.seen.gate.store(true, Ordering::SeqCst);
    for stream in busy.iter_mut().chain([&mut partial]) {
        let answer = read_all(stream);
        assert_eq!(statuses(&answer), [201], "{answer:?}");
        assert!(answer.contains("Connection: close"), "{answer:?}");
    }
    assert_eq!(live.stop().connections_left, 0);
}

/// Slow clients must not delay shutdown until their normal timeouts expire.
#[test]
fn a_stop_does_not_wait_for_the_rest_of_a_head_or_a_body_for_long() {
    let minute = 60_000;
    let live = Live::start(Limits {
        head_ms: minute,
        body_ms: minute,
        body_rate_grace_ms: minute,
        ..Limits::default()
    });
    let (mut head, mut body) = (live.connect(), live.connect());
    live.send(&mut head, &GOOD[..30]);
    live.send(&mut body, &GOOD[..GOOD.len() - 1]);
    let mut idle = live.connect_accepted();
    live.begin_stop();
    assert_eq!(read_all(&mut idle), "", "the stop has begun");
    live.advance(5_000);
    for stream in [&mut head, &mut body] {
        let answer = read_all(stream);
        assert_eq!(statuses(&answer), [408], "{answer:?}");
    }
    assert_eq!(live.stop().connections_left, 0);
}

/// An accept can complete at the moment when the listener shuts down.
#[test]
fn a_stop_while_clients_connect_leaves_nothing_open() {
    for _ in 0..10 {
        let live = Live::start(Limits::default());
        let address = live.addr;
        let connect = move || {
            let come = || std::net::TcpStream::connect(address).ok();
            std::iter::from_fn(come).collect::<Vec<_>>()
        };
        let clients = [(); 2].map(|()| std::thread::spawn(connect));
        wait_for("clients", || live.gauges.connections_accepted.get() > 20);
        assert_eq!(live.stop().connections_left, 0);
        // The clients keep their sockets open, so a leaked server socket would still be visible.
        let held = clients.map(|client| client.join().unwrap());
        assert_eq!(sockets_on_port(address.port()), 0);
        drop(held);
    }
}

#[test]
fn connections_that_come_and_go_leave_nothing_open() {
    let live = Live::start(Limits::default());
    let mut sink = [0u8; 512];
    for n in 0..1500 {
        let mut stream = live.connect();
        match n % 5 {
            0 => {}
            1 => stream.write_all(&GOOD[..n % GOOD.len()]).unwrap(),
            2 => stream.write_all(b"nonsense\n").unwrap(),
            3 => {
                stream.write_all(GOOD).unwrap();
                assert!(stream.read(&mut sink).unwrap() > 0);
            }
            // Closing with the response unread resets the connection.
            _ => stream.write_all(GOOD).unwrap(),
        }
    }
    wait_for("all to be accepted", || {
        live.gauges.connections_accepted.get() == 1500
    });
    wait_for("all to be closed", || {
        live.gauges.connections_open.get() == 0
    });
    wait_for("their descriptors to be closed", || {
        sockets_on_port(live.addr.port()) == 1
    });
}

#[test]
fn a_port_is_free_again_at_once_and_a_second_claim_is_noticed() {
    let live = Live::start(Limits::default());
    assert!(ankusa_net::ensure_unclaimed(live.addr, Duration::ZERO).is_err());
    let mut stream = live.connect();
    // The server ends this connection first, so its port lingers in the kernel.
    stream
        .write_all(b"POST /hook HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    assert_eq!(statuses(&read_all(&mut stream)), [201]);
    drop(stream);
    let address = live.addr;
    assert_eq!(live.stop().connections_left, 0);
    ankusa_net::ensure_unclaimed(address, Duration::ZERO).unwrap();
    let again = Live::start_at(address, Limits::default());
    assert_eq!(statuses(&again.converse(GOOD)), [201]);
}

/// A node that is restarted right after `kill -9` must not fail with "address in use".
#[test]
fn a_listener_that_is_about_to_go_is_waited_for() {
    let held = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = held.local_addr().unwrap();
    let is_held = ankusa_net::ensure_unclaimed(address, Duration::ZERO);
    assert!(is_held.is_err());
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| ankusa_net::ensure_unclaimed(address, Duration::from_secs(60)));
        drop(held);
        waits.join().unwrap().unwrap();
    });
}

#[test]
fn an_address_that_cannot_be_bound_is_an_error() {
    let end = ankusa_ring::testing::on_core(async {
        ankusa_net::Listener::bind("192.0.2.1:80".parse().unwrap()).map(|l| l.local_addr())
    });
    let text = end.unwrap_err().to_string();
    assert!(
        text.starts_with("cannot listen on 192.0.2.1:80: bind: "),
        "{text}"
    );
}

/// Runs in a process of its own, whose limit on descriptors it lowers.
#[test]
fn out_of_descriptors_it_waits_and_goes_on() {
    if !is_alone("limits::out_of_descriptors_it_waits_and_goes_on") {
        return;
    }
    let live = Live::start(Limits::default());
    let used = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    lower_descriptor_limit(used + 30);
    // Both ends of each connection are in this process. Use up all descriptors, then free one for a client,
    // which leaves none for the server's end.
    let spare = std::fs::File::open("/dev/null").unwrap();
    let connect = || std::net::TcpStream::connect(live.addr).ok();
    let mut streams: Vec<_> = std::iter::from_fn(connect).collect();
    drop(spare);
    streams.extend(connect());
    wait_for("accepts to fail", || live.gauges.accept_failures.get() > 0);
    assert!(live.gauges.accept_failures.get() < 1000, "spinning");
    streams.drain(..streams.len() / 2 + 1);
    for stream in &mut streams {
        stream.write_all(GOOD).unwrap();
        assert!(read_response(stream).starts_with("HTTP/1.1 201"));
    }
    assert!(live.gauges.accept_failures.get() < 1000, "spinning");
}
