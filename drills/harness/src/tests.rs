//! Tests of the harness itself.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::http::{Connection, Message, Server};
use crate::node::{Boot, metric, wait_ready};
use crate::ports::Allocator;
use crate::process;

/// Allocators share nothing but the kernel, like two processes.
#[test]
fn allocators_that_start_at_one_block_never_return_the_same_port() {
    let mut allocators = [Allocator::new(), Allocator::new()];
    let addresses = (0..200).map(|n| allocators[n % 2].allocate().unwrap());
    assert_eq!(addresses.collect::<BTreeSet<_>>().len(), 200);
}

#[test]
fn open_port_that_answers_health_is_not_ready() {
    let recovering = |request: Message| {
        if request.head.contains("/health") {
            200
        } else {
            503
        }
    };
    let recovering = Server::start(Connection::Close, recovering).unwrap();
    let serving = Server::start(Connection::Close, |_| 200).unwrap();
    let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let boots = [recovering, serving]
        .map(|server| wait_ready(&mut child, server.address(), Duration::ZERO, |_| false));
    process::kill(&mut child).unwrap();
    assert_eq!(
        boots.map(Result::unwrap),
        [Boot::TimedOut(String::new()), Boot::Ready]
    );
}

#[test]
fn message_ends_at_its_length_and_a_short_body_is_an_error() {
    let mut bytes: &[u8] = b"HTTP/1.1 201 X\r\nContent-Length: 2\r\n\r\nab\
        HTTP/1.1 200 X\r\ncontent-length: 2\r\n\r\na";
    let first = Message::read(&mut bytes).unwrap();
    assert_eq!((first.status(), first.body), (Some(201), b"ab".to_vec()));
    assert!(Message::read(&mut bytes).is_err());
}

#[test]
fn metric_is_the_sum_of_the_matching_series() {
    let page = "# TYPE a counter\na{x=\"1\",y=\"2\"} 3\na{x=\"2\"} 4\nab 9\n";
    assert_eq!(metric(page, "a", ""), Some(7.0));
    assert_eq!(metric(page, "a", "x=\"1\""), Some(3.0));
    assert_eq!(metric(page, "a{x=\"2\"}", ""), Some(4.0));
    assert_eq!(metric(page, "b", ""), None);
}
