//! A signed form can be as large as any other body.

use aws_lc_rs::hmac;

use crate::harness::{Node, Sink, connect, post_to, read_answer};

const SECRET: &str = "a-secret-of-some-length";
const URL: &str = "https://hooks.example/mail";

/// A node with 512 MiB, whose source `mail` reads the signature from `signature_from`.
fn start(sink: &Sink, signature_from: &str, body_bytes: &str) -> Node {
    let settings = "node: { data_dir: ./data, cores: 2, memory_bytes: 512MiB }\nwal: { segment_bytes: 32 MiB }\n";
    let signed = match signature_from.starts_with("form:") {
        true => "{form:events}",
        false => "{url}{form}",
    };
    let source = format!(
        "  mail: {{ public_url: '{URL}', max_body_bytes: {body_bytes}, \
         verify: {{ type: hmac, secret: {SECRET}, signature_from: '{signature_from}', signed: '{signed}' }}, \
         sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        sink.address
    );
    Node::start_as(sink.address, &[], settings, &source)
}

fn sign(text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    hex::encode(hmac::sign(&key, text.as_bytes()))
}

/// A value that has about this size when it is encoded, in both forms.
fn events(bytes: usize) -> [String; 2] {
    ["{\"a b\":1}", "%7B%22a+b%22%3A1%7D"].map(|text| text.repeat(bytes / 19))
}

#[test]
fn a_form_up_to_the_body_limit_is_verified_and_delivered() {
    let sink = Sink::start(200);
    let node = start(&sink, "header:x-signature", "8000000");
    for bytes in [100, 2_500_000, 7_900_000] {
        let [plain, encoded] = events(bytes);
        let header = format!(
            "x-signature: {}\r\n",
            sign(&format!("{URL}a1events{plain}"))
        );
        let post = |body: &str| post_to(node.ingest, "/webhooks/mail", &header, body.as_bytes()).0;
        let body = format!("events={encoded}&a=1");
        assert_eq!(
            (post(&body), post(&format!("{body}2"))),
            (201, 401),
            "{bytes}"
        );
        let (_, delivered) = node.until_some("the hook", || sink.seen.lock().unwrap().pop());
        assert!(delivered == body.as_bytes());
    }
}

#[test]
fn the_signature_can_be_a_field_of_a_large_form() {
    let node = start(&Sink::start(200), "form:signature", "8000000");
    let [plain, encoded] = events(2_500_000);
    let body = format!("events={encoded}&signature={}", sign(&plain));
    assert_eq!(
        post_to(node.ingest, "/webhooks/mail", "", body.as_bytes()).0,
        201
    );
}

#[test]
fn a_form_for_which_the_node_lacks_memory_is_refused_with_that_advice() {
    use std::io::Write as _;
    let node = start(&Sink::start(200), "header:x-signature", "30MiB");
    let mut stream = connect(node.ingest);
    let head = "POST /webhooks/mail HTTP/1.1\r\nhost: a\r\nx-signature: 00\r\ncontent-length: 20000000\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    assert_eq!(read_answer(&mut stream).unwrap().0, 413);
    node.until_logged("grows with the node's memory");
}
