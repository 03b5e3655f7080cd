//! Fuzzes one ingest connection: a sequence of requests with fixed-length or chunked bodies.
//!
//! The input is everything that the client sends. The real connection loop reads it from an in-memory stream
//! three times: all at once, byte by byte, and in random pieces.
//!
//! - The handled requests and the final refusal do not depend on how the input is split.
//! - The reference parser `plain` accepts each handled request, starting where the previous one ended.
//! - Nothing is handled after a refusal.
//! - Each request gets one response.

mod plain;

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use ankusa_net::server::{
    Handler, Head, HeadDecision, Limits, Refusal, Request, Response, serve_stream,
};
use futures_lite::io::{AsyncRead, AsyncWrite};

/// A call to the handler.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    Handled {
        head: Vec<u8>,
        body: Vec<u8>,
    },
    /// The handler responded without reading the body.
    Unwanted {
        target: Vec<u8>,
    },
    Refused(Refusal),
}

/// The body size limit. Paths that begin with `/small` have the lower limit below.
const BODY_BYTES_MAX: u64 = 600;
const SMALL_BYTES_MAX: u64 = 4;

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    let whole = serve(input, &mut |left| left);
    check_plain(input, &whole);
    let mut drawn = crc32fast::hash(input);
    let pieces = serve(input, &mut |_| {
        drawn = drawn.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        1 + (drawn >> 24) as usize % 48
    });
    let bytes = serve(input, &mut |_| 1);
    // If a refused body has not fully arrived, the connection closes, so split input may end early.
    let is_unwanted = |event: &Event| matches!(event, Event::Unwanted { .. });
    let first = whole.iter().position(is_unwanted);
    let least = first.map_or(whole.len(), |at| at + 1);
    for (cut, events) in [("in pieces", &pieces), ("byte by byte", &bytes)] {
        let is_same = events.len() >= least && whole.starts_with(events);
        assert!(is_same, "at once: {whole:?}\n{cut}: {events:?}");
    }
}

fn check_plain(input: &[u8], events: &[Event]) {
    let mut rest = Ok(input);
    for event in events {
        // A refusal is the last event, which `Service` asserts.
        if matches!(event, Event::Refused(_)) {
            return;
        }
        let request = rest.and_then(plain::next);
        let request = request.unwrap_or_else(|why| panic!("{event:?} was taken, but {why}"));
        rest = request
            .body
            .as_ref()
            .map(|(_, rest)| *rest)
            .map_err(|why| *why);
        match event {
            Event::Handled { head, body } => {
                assert_eq!(request.head, head, "the bytes of the head");
                let read = request.body.map(|(body, _)| body);
                assert_eq!(read.as_ref(), Ok(body), "the bytes of the body");
                let is_small = request.target.starts_with(b"/small");
                let most = if is_small {
                    SMALL_BYTES_MAX
                } else {
                    BODY_BYTES_MAX
                };
                assert!(body.len() as u64 <= most, "more body than allowed");
            }
            Event::Unwanted { target } => assert_eq!(request.target, target),
            Event::Refused(_) => {}
        }
    }
}

/// Runs a connection over `input`, of which each read gets at most `cut(left)` bytes.
fn serve(input: &[u8], cut: &mut dyn FnMut(usize) -> usize) -> Vec<Event> {
    let service = Rc::new(Service::default());
    let mut sent = Vec::new();
    let stream = Stream {
        input,
        cut,
        sent: &mut sent,
    };
    let limits = Limits {
        head_bytes_max: 512,
        headers_max: 8,
        ..Limits::default()
    };
    let peer = SocketAddr::from(([127, 0, 0, 1], 4000));
    let served = serve_stream(stream, peer, Rc::clone(&service), limits);
    futures_lite::future::block_on(served).expect("limits in their ranges");
    let events = service.events.take();
    let count = |text: &[u8]| sent.windows(text.len()).filter(|w| *w == text).count();
    assert_eq!(count(b"HTTP/1.1 200 "), events.len(), "an answer for each");
    events
}

#[derive(Default)]
struct Service {
    events: RefCell<Vec<Event>>,
}

impl Service {
    fn note(&self, event: Event) {
        let mut events = self.events.borrow_mut();
        let last = events.last();
        assert!(
            !matches!(last, Some(Event::Refused(_))),
            "after {last:?} came {event:?}"
        );
        events.push(event);
    }
}

impl Handler for Service {
    type Admitted = ();

    fn on_head(&self, head: &Head<'_>) -> HeadDecision<()> {
        if head.path().starts_with(b"/unwanted") {
            self.note(Event::Unwanted {
                target: head.target().to_vec(),
            });
            return HeadDecision::Refuse(Response::fixed(200, ""));
        }
        let small = head.path().starts_with(b"/small");
        HeadDecision::Body {
            bytes_max: if small {
                SMALL_BYTES_MAX
            } else {
                BODY_BYTES_MAX
            },
            admitted: (),
        }
    }

    async fn handle(&self, request: Request, (): ()) -> Response {
        self.note(Event::Handled {
            head: request.head_bytes().to_vec(),
            body: request.body.to_vec(),
        });
        Response::fixed(200, "")
    }

    fn refusal(&self, refusal: Refusal) -> Response {
        self.note(Event::Refused(refusal));
        Response::fixed(200, "")
    }
}

struct Stream<'a> {
    input: &'a [u8],
    cut: &'a mut dyn FnMut(usize) -> usize,
    sent: &'a mut Vec<u8>,
}

impl AsyncRead for Stream<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let left = self.input.len();
        let n = (self.cut)(left).min(left).min(out.len());
        assert!(n > 0 || left == 0, "a read without room");
        let (now, later) = self.input.split_at(n);
        out[..n].copy_from_slice(now);
        self.input = later;
        Poll::Ready(Ok(n))
    }
}

impl AsyncWrite for Stream<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.sent.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
