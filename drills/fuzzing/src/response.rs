//! The responses of sinks.
//!
//! A response is read with the same result however it is split, and its body stays within the limit.
//! A connection is reusable only if the response ends exactly with the input. Any bytes survive as
//! the body of a response in each framing.

use ankusa_net::client::{Response, ResponseReader};

const BODY_BYTES_MAX: usize = 200;

/// Reads `input` in pieces of `step` bytes until the reader wants no more. Returns the response,
/// and the number of bytes after which the connection was reusable.
fn read(input: &[u8], step: usize) -> Option<(Response, Option<usize>)> {
    let mut response = Response::default();
    let mut reader = ResponseReader::new(&mut response, BODY_BYTES_MAX);
    let (mut pieces, mut used) = (input.chunks(step), 0);
    while !reader.is_done() {
        match pieces.next() {
            Some(piece) => {
                reader.feed(piece).ok()?;
                used += piece.len();
            }
            None => reader.close(true),
        }
    }
    reader.status()?;
    let reusable_after = reader.is_reusable().then_some(used);
    Some((response, reusable_after))
}

/// Checks `input` as a response, and as the body of one.
pub(crate) fn check(input: &[u8]) {
    let (whole, bytewise) = (read(input, usize::MAX), read(input, 1));
    let response_of = |read: &Option<(Response, _)>| read.clone().map(|(response, _)| response);
    assert_eq!(response_of(&whole), response_of(&bytewise));
    assert_eq!(response_of(&whole), response_of(&read(input, 7)));
    if let (Some((response, reusable_after)), Some((_, end))) = (whole, bytewise) {
        assert!((101..1000).contains(&response.status) && response.body.len() <= BODY_BYTES_MAX);
        assert_eq!(reusable_after, end.filter(|end| *end == input.len()));
    }

    let mut chunked = b"transfer-encoding: chunked\r\n\r\n".to_vec();
    for chunk in input.chunks(33) {
        chunked.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    chunked.extend(b"0\r\n\r\n");
    let length = format!("content-length: {}\r\n\r\n", input.len());
    for rest in [
        chunked,
        [length.as_bytes(), input].concat(),
        [b"\r\n", input].concat(),
    ] {
        let expected = Response {
            status: 200,
            body: input[..input.len().min(BODY_BYTES_MAX)].to_vec(),
            is_cut: input.len() > BODY_BYTES_MAX,
            ..Response::default()
        };
        let bytes = [
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n",
            &rest[..],
        ]
        .concat();
        assert_eq!(response_of(&read(&bytes, 19)), Some(expected));
    }
}
