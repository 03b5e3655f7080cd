//! Tests with misbehaving clients and sinks: connection resets at any moment, invalid bytes, unknown paths,
//! sinks that accept nothing, and a shutdown under load.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::harness::*;

const KEYED: &str = "\x20 keyed:\n\x20   verify: { type: none }\n\x20   dedupe: { header: X-Key }\n\x20   sinks: [ { name: out, type: http, url: \"http://SINK/\", allow_unsigned: true } ]\n";

fn keyed(sink: &Sink) -> Node {
    let source = KEYED.replace("SINK", &sink.address.to_string());
    Node::start_as(sink.address, &[], "", &source)
}

fn request(path: &str, key: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\nx-key: {key}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    bytes.extend_from_slice(body);
    bytes
}

/// Closes the connection with a TCP reset.
fn reset(stream: TcpStream) {
    let linger = libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    #[expect(unsafe_code, reason = "std sets no SO_LINGER on stable")]
    // SAFETY: the descriptor is open and the option is a whole `linger`.
    let set = unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            std::ptr::from_ref(&linger).cast(),
            size_of::<libc::linger>() as libc::socklen_t,
        )
    };
    assert_eq!(set, 0);
}

/// Posts a hook with this dedupe key. Returns its id and whether it was reported as a duplicate.
fn post_key(node: &Node, key: &str, body: &[u8]) -> (String, bool) {
    let mut stream = connect(node.ingest);
    stream
        .write_all(&request("/webhooks/keyed", key, body))
        .unwrap();
    let (status, text) = read_answer(&mut stream).unwrap();
    assert_eq!(status, 201, "{text}");
    let answer: Value = serde_json::from_str(&text).unwrap();
    let id = answer["id"].as_str().unwrap().to_owned();
    (id, answer["duplicate"] == true)
}

#[test]
fn reset_at_any_moment_leaks_no_claim_and_never_makes_two_hooks() {
    let sink = Sink::start(200);
    let mut node = keyed(&sink);
    // Reset in the middle of the body: nothing is stored.
    for key in 0..20 {
        let whole = request("/webhooks/keyed", &format!("cut-{key}"), &[b'x'; 4000]);
        let mut stream = connect(node.ingest);
        stream
            .write_all(&whole[..whole.len() - 1 - key * 100])
            .unwrap();
        reset(stream);
        let (_, is_duplicate) = post_key(&node, &format!("cut-{key}"), &[b'x'; 4000]);
        assert!(!is_duplicate, "a hook that was cut was stored");
    }
    // Reset at various times after the body: the hook is stored at most once.
    for key in 0..60 {
        let name = format!("gone-{key}");
        let mut stream = connect(node.ingest);
        stream
            .write_all(&request("/webhooks/keyed", &name, b"{}"))
            .unwrap();
        std::thread::sleep(Duration::from_micros(key * 50));
        reset(stream);
        let (first, _) = post_key(&node, &name, b"{}");
        let (again, is_duplicate) = post_key(&node, &name, b"{}");
        assert!(
            is_duplicate && again == first,
            "{name}: {first}, then {again}"
        );
    }
    node.until_is("/v1/wal", "/wal/hooks", 0);
    let seen = sink.seen.lock().unwrap();
    let key_of = |head: &str| {
        let rest = head.split("x-ankusa-dedupe-key: ").nth(1).unwrap();
        rest.split("\r\n").next().unwrap().to_owned()
    };
    let ids: BTreeSet<(String, String)> = seen
        .iter()
        .map(|(head, _)| (key_of(head), id_of(head)))
        .collect();
    assert_eq!(ids.len(), 80, "one hook for each key");
    drop(seen);
    node.stop();
}

#[test]
fn retry_with_another_body_is_another_hook_and_counted() {
    let sink = Sink::start(200);
    let mut node = keyed(&sink);
    let series = "ankusa_dedupe_mismatches_total";
    let (first, _) = post_key(&node, "k", b"one");
    for _ in 0..3 {
        assert_eq!(post_key(&node, "k", b"one"), (first.clone(), true));
    }
    assert_eq!(node.metric(series), 0.0);
    let (second, is_duplicate) = post_key(&node, "k", b"two");
    assert!(second != first && !is_duplicate);
    node.until("counted", || node.metric(series) == 1.0);
    // The key is still known after a restart, on both cores.
    node.stop();
    node.start_again(&[]);
    for _ in 0..4 {
        assert_eq!(post_key(&node, "k", b"two"), (second.clone(), true));
    }
    assert_eq!(node.metric(series), 0.0);
    node.stop();
}

/// A dedupe key belongs to the hook, not to a delivery. It does not prevent the replay of a dead letter, and
/// the replay does not release it.
#[test]
fn hook_is_replayed_while_its_key_is_known_and_its_retry_stays_a_duplicate() {
    let sink = Sink::start(422);
    let mut node = keyed(&sink);
    let (first, _) = post_key(&node, "k", b"one");
    node.until("a dead letter", || {
        node.get("/v1/dlq").1["items"][0]["id"] == first.as_str()
    });
    assert_eq!(post_key(&node, "k", b"one"), (first.clone(), true));
    sink.status.store(200, Ordering::SeqCst);
    let (status, job) = node.order("POST", "/v1/replays", &json!({ "kind": "dlq" }));
    assert_eq!(status, 201, "{job}");
    node.until("delivered", || node.get("/v1/wal").1["wal"]["hooks"] == 0);
    assert_eq!(post_key(&node, "k", b"one"), (first.clone(), true));
    let ids: Vec<String> = sink.ids().collect();
    assert_eq!(ids, [first.clone(), first]);
    node.stop();
}

#[test]
fn odd_bytes_are_delivered_as_they_came() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let bodies: [&[u8]; 10] = [
        b"\xff\xfe\x80\xc3\x28 not UTF-8",
        b"{\"a\":\"\\ud800\",\"b\":\"\\udfff\\ud83d\"}",
        b"\0\0{\0}\0",
        "\u{fffd}\u{feff}".as_bytes(),
        "\u{feff}{\"bom\":1}\n".as_bytes(),
        b"a=1&a=2&b=x+y&c=%00&=&&a=1",
        b"\r\n\r\nPOST / HTTP/1.1\r\n\r\n",
        b"{\"n\":1.0e2,\"n\":100, \"s\":\"\\/\"}  ",
        b"",
        b"\x1f\x8b\x08\x00gzip or not",
    ];
    for body in bodies {
        let mut stream = connect(node.ingest);
        stream
            .write_all(&request("/webhooks/app", "none", body))
            .unwrap();
        assert_eq!(read_answer(&mut stream).unwrap().0, 201);
    }
    node.until("delivered", || {
        sink.hits.load(Ordering::SeqCst) >= bodies.len()
    });
    let seen = sink.seen.lock().unwrap();
    for body in bodies {
        let count = seen.iter().filter(|(_, got)| got == body).count();
        assert_eq!(count, 1, "{}", body.escape_ascii());
    }
    drop(seen);
    node.stop();
}

#[test]
fn what_a_client_says_of_tenant_and_source_is_not_believed() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let mut stream = connect(node.ingest);
    let head = "POST /webhooks/app?tenant=evil&source=evil HTTP/1.1\r\nhost: evil.example\r\n\
                x-ankusa-tenant: evil\r\nx-ankusa-source: evil\r\nx-ankusa-id: evil\r\n\
                x-tenant-id: evil\r\nx-forwarded-host: evil\r\ncontent-length: 2\r\n\r\n{}";
    stream.write_all(head.as_bytes()).unwrap();
    let (status, text) = read_answer(&mut stream).unwrap();
    assert_eq!(status, 201, "{text}");
    node.until("delivered", || sink.hits.load(Ordering::SeqCst) == 1);
    let seen = sink.seen.lock().unwrap();
    let head = seen[0].0.to_ascii_lowercase();
    assert!(head.contains("x-ankusa-source: app\r\n"), "{head}");
    for line in head.lines().filter(|line| line.starts_with("x-ankusa-")) {
        assert_eq!(
            line.contains("evil"),
            line.starts_with("x-ankusa-query: "),
            "{line}"
        );
    }
    drop(seen);
    node.stop();
}

#[test]
fn paths_that_are_nobodys_are_refused_unread_and_make_no_series() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let series = |node: &Node| {
        let (_, text) = node.call(node.admin, "GET", "/metrics", None);
        text.lines().filter(|line| !line.starts_with('#')).count()
    };
    node.post("app", &json!({}));
    node.until("delivered", || node.get("/v1/wal").1["wal"]["hooks"] == 0);
    node.call(node.ingest, "POST", "/webhooks/nobody", Some(&json!({})));
    node.call(node.ingest, "POST", "/nobody", Some(&json!({})));
    node.until(
        "the series of the tenant, which follow the first scrape",
        || {
            node.call(node.admin, "GET", "/metrics", None)
                .1
                .contains("ankusa_tenant_accepted_total{")
        },
    );
    let before = series(&node);
    let mut random = 0x9e37_79b9_7f4a_7c15u64;
    for _ in 0..2_000 {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let path = match random % 3 {
            0 => format!("/webhooks/{random:x}"),
            1 => format!("/{random:x}/webhooks/app"),
            _ => format!("/webhooks/app/{random:x}%2e%2e"),
        };
        let mut stream = connect(node.ingest);
        // The body is announced and never sent.
        let head = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 1000\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        assert_eq!(read_answer(&mut stream).unwrap().0, 404, "{path}");
    }
    assert_eq!(series(&node), before);
    assert_eq!(node.get("/v1/wal").1["wal"]["hooks"], 0);
    node.stop();
}

#[test]
fn large_body_that_is_refused_lets_no_request_behind_it_through() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let mut stream = connect(node.ingest);
    let mut bytes = format!(
        "POST /webhooks/app HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n",
        64 << 20
    )
    .into_bytes();
    // The body contains what looks like further requests.
    for _ in 0..100 {
        bytes.extend_from_slice(&request("/webhooks/app", "none", b"smuggled"));
    }
    stream.write_all(&bytes).unwrap();
    assert_eq!(read_answer(&mut stream).unwrap().0, 413);
    let mut rest = Vec::new();
    let _ = stream.set_read_timeout(Some(Duration::from_secs(5)));
    let _ = stream.read_to_end(&mut rest);
    assert_eq!(rest, b"", "nothing else is answered");
    node.post("app", &json!({ "good": 1 }));
    node.until("delivered", || sink.hits.load(Ordering::SeqCst) >= 1);
    let seen = sink.seen.lock().unwrap();
    assert!(seen.iter().all(|(_, body)| body != b"smuggled"));
    drop(seen);
    node.stop();
}

#[test]
fn sinks_that_take_nothing_fill_the_store_to_its_ceiling_and_a_refusal_says_so() {
    let sink = Sink::start(200);
    let settings = "wal: { segment_bytes: 2 MiB, max_live_hooks: 1000 }\n";
    let mut node = Node::start_as(sink.address, &[], settings, "");
    node.order("PATCH", super::SINK, &json!({ "paused": true }));
    let mut streams: Vec<TcpStream> = (0..4).map(|_| connect(node.ingest)).collect();
    let (mut acked, mut refused) = (0, false);
    'posting: for _ in 0..2_000 {
        for stream in &mut streams {
            stream
                .write_all(&request("/webhooks/app", "none", b"{}"))
                .unwrap();
            match read_whole(stream).unwrap() {
                (201, ..) => acked += 1,
                (503, head, text) => {
                    assert!(text.contains("store_full"), "{text}");
                    assert!(head.contains("\r\nretry-after: 1\r\n"), "{head}");
                    refused = true;
                    break 'posting;
                }
                other => panic!("{other:?}"),
            }
        }
    }
    assert!(refused && acked == 1_000, "{acked}");
    assert_eq!(node.get("/v1/wal").1["wal"]["hooks"], acked);
    node.order("PATCH", super::SINK, &json!({ "paused": false }));
    node.until("room again", || {
        let answer = node.call(node.ingest, "POST", "/webhooks/app", Some(&json!({})));
        answer.0 == 201
    });
    node.stop();
}

/// A secret is rotated under traffic, while a client sends wrong secrets to another source.
#[test]
fn secret_is_rotated_under_traffic_without_a_refusal_and_guesses_elsewhere_do_no_harm() {
    let sink = Sink::start(200);
    let sources = |secrets: &str| {
        let source = |name: &str, secrets: &str| {
            format!(
                "\x20 {name}:\n\x20   verify: {{ type: bearer, secret: [{secrets}] }}\n\x20   sinks: [ {{ name: \
                 {name}, type: log }} ]\n"
            )
        };
        source("turned", secrets) + &source("guessed", "a-secret-that-nobody-guesses")
    };
    const OLD: &str = "the-old-secret-of-this-source";
    const NEW: &str = "the-new-secret-of-this-source";
    let mut node = Node::start_as(sink.address, &[], "", &sources(OLD));
    // With a mutex, the senders could starve the thread that changes the secret.
    let (ingest, secret) = (node.ingest, std::sync::RwLock::new(OLD));
    let (stop, sent, guesses) = (
        std::sync::atomic::AtomicBool::new(false),
        AtomicUsize::new(0),
        AtomicUsize::new(0),
    );
    let post = |stream: &mut TcpStream, source: &str, secret: &str| {
        let head = format!(
            "POST /webhooks/{source} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {secret}\r\n\
             content-length: 2\r\n\r\n{{}}"
        );
        stream.write_all(head.as_bytes()).unwrap();
        read_answer(stream).unwrap()
    };
    // The threads must exit even if an assertion below fails.
    let end = Instant::now() + 3 * WAIT_TIMEOUT;
    let goes_on = || !stop.load(Ordering::SeqCst) && Instant::now() < end;
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut stream = connect(ingest);
                while goes_on() {
                    // Hold the lock until the response arrives, so that no request with an old secret is in
                    // flight during a rotation.
                    let now = secret.read().unwrap();
                    let (status, text) = post(&mut stream, "turned", *now);
                    assert_eq!(status, 201, "{now}: {text}");
                    sent.fetch_add(1, Ordering::SeqCst);
                }
            });
            scope.spawn(|| {
                let mut stream = connect(ingest);
                while goes_on() {
                    let (status, _) = post(&mut stream, "guessed", "no-idea");
                    assert_eq!(status, 401);
                    guesses.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        let taken_over = |secrets: &str| {
            node.config(&sources(secrets));
            node.reload();
            let from = sent.load(Ordering::SeqCst);
            node.until("hooks go on", || sent.load(Ordering::SeqCst) > from + 50);
        };
        taken_over(&format!("{NEW}, {OLD}"));
        *secret.write().unwrap() = NEW;
        let from = sent.load(Ordering::SeqCst);
        node.until("the new one is used", || {
            sent.load(Ordering::SeqCst) > from + 50
        });
        taken_over(NEW);
        node.until("100 guesses", || guesses.load(Ordering::SeqCst) > 100);
        stop.store(true, Ordering::SeqCst);
    });
    let (status, _) = post(&mut connect(ingest), "turned", OLD);
    assert_eq!(status, 401);
    node.stop();
}

#[test]
fn core_that_does_not_answer_is_named_by_readiness_and_the_others_go_on() {
    let sink = Sink::start(200);
    // Each readiness check waits for the stopped core, and the connections stay idle meanwhile.
    let env = [("ANKUSA_HTTP_LIMITS_FIRST_BYTE_TIMEOUT_MS", "5m")];
    let mut node = Node::start_with(sink.address, &env);
    let mut streams: Vec<TcpStream> = (0..32).map(|_| connect(node.ingest)).collect();
    let stuck = super::stopped_core::stop_second_core(&node);
    let why = node.until_some("unready, with core 0 up", || {
        let (status, why) = node.get("/ready");
        (status == 503 && why["cores"][0]["store"] == "up").then_some(why)
    });
    assert_eq!(why["store"], "down", "{why}");
    assert_eq!(why["cores"][1]["error"], "core 1 does not answer", "{why}");
    assert_eq!(node.get("/health").0, 200, "alive all the same");
    for stream in &mut streams {
        stream
            .write_all(&request("/webhooks/app", "none", b"{}"))
            .unwrap();
    }
    // Some of the connections belong to the core that is still running.
    node.until("delivered by the other core", || {
        sink.hits.load(Ordering::SeqCst) > 0
    });
    drop(stuck);
    node.until_ready();
    for stream in &mut streams {
        assert_eq!(read_answer(stream).unwrap().0, 201);
    }
    node.stop();
}

#[test]
fn stop_under_load_answers_what_is_in_flight_and_ends_in_time() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let idle: Vec<TcpStream> = (0..100).map(|_| connect(node.ingest)).collect();
    let (acked, odd) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let to = node.ingest;
    let threads: Vec<_> = (0..50)
        .map(|_| {
            let (acked, odd) = (Arc::clone(&acked), Arc::clone(&odd));
            std::thread::spawn(move || {
                let Ok(mut stream) = TcpStream::connect(to) else {
                    return;
                };
                stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
                loop {
                    if stream
                        .write_all(&request("/webhooks/app", "none", b"{}"))
                        .is_err()
                    {
                        return;
                    }
                    match read_answer(&mut stream) {
                        Some((201, _)) => acked.fetch_add(1, Ordering::SeqCst),
                        Some((503, _)) => 0,
                        Some(_) => odd.fetch_add(1, Ordering::SeqCst),
                        // The connection was closed between two requests.
                        None => return,
                    };
                }
            })
        })
        .collect();
    node.until("under load", || acked.load(Ordering::SeqCst) > 200);
    // A node that overruns its shutdown timeout exits with an error, which `stop` checks.
    node.stop();
    for thread in threads {
        thread.join().unwrap();
    }
    drop(idle);
    assert_eq!(odd.load(Ordering::SeqCst), 0, "neither 201 nor 503");
    // Everything acked is delivered by the next process.
    node.start_again(&[]);
    node.until("delivered", || node.get("/v1/wal").1["wal"]["hooks"] == 0);
    let ids: BTreeSet<String> = sink.ids().collect();
    assert!(ids.len() >= acked.load(Ordering::SeqCst), "{}", ids.len());
    node.stop();
}
