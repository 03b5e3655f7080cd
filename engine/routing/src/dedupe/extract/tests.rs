//! Keys from forms, gzip bodies and several parts, configured as an operator would.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::io::Write;

use ankusa_config::{ConfigError, Env, Loaded, load_bytes};
use ankusa_wal::sim::SimRng;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_lite::future::block_on;

use super::MissingKey::*;
use super::*;

fn load(dedupe: &str) -> Result<Loaded, ConfigError> {
    let yaml = format!(
        "sources: {{ a: {{ verify: {{ type: github, secret: x }}, dedupe: {dedupe}, sinks: [ {{ type: log }} ] }} }}"
    );
    load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default())
}

fn plan(dedupe: &str) -> KeyPlan {
    let config = load(dedupe).unwrap().config;
    KeyPlan::build(&config.sources[0].dedupe.as_ref().unwrap().key).unwrap()
}

fn key(dedupe: &str, headers: &[(&str, &str)], body: &[u8]) -> Result<String, MissingKey> {
    let lookup = |name: &str| Lookup::of(name, headers.iter().map(|(n, v)| (n, v.as_bytes())));
    let key = block_on(plan(dedupe).extract(lookup, body, || async {}))?;
    Ok(String::from_utf8(key.as_bytes().to_vec()).unwrap())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn plain_and_gzip_bodies_give_the_same_result() {
    let both = r#"{"data":{"id":"e1"},"events":[{"id":"e2"}]}"#;
    let pair = "{ parts: [ { json: a }, { json: b } ] }";
    let mixed = "{ parts: [ { header: X-Topic }, { form: id } ] }";
    for (dedupe, body, expected) in [
        ("{ json: '$.data.id' }", both, Ok("e1")),
        ("{ json: /data/id }", both, Ok("e1")),
        ("{ json: 'events[0].id' }", both, Ok("e2")),
        ("{ json: id }", both, Err(NotFound)),
        ("{ json: data }", both, Err(WrongType)),
        ("{ json: id }", "id=tr_1", Err(NotJson)),
        ("{ json: id }", "", Err(NotJson)),
        ("{ form: id }", "id=tr_1", Ok("tr_1")),
        ("{ form: id }", "idx=1&xid=2&id=3&id=4", Ok("3")),
        ("{ form: 'a[id]' }", "a%5Bid%5d=x+%26=%4", Ok("x &=%4")),
        ("{ form: id }", "id=&a=1", Err(Empty)),
        ("{ form: id }", "a=id", Err(NotFound)),
        ("{ form: id }", r#"{"url":"/?a&id=1&b"}"#, Err(NotForm)),
        ("{ form: id }", "--x\r\n\r\n&id=1&", Err(NotForm)),
        ("{ header: x-id }", "", Err(Header)),
        (pair, r#"{"b":7,"a":"x"}"#, Ok("x:7")),
        (pair, r#"{"a":"x:y","b":"%3A"}"#, Ok("x%3Ay:%253A")),
        (pair, r#"{"a":"x"}"#, Err(NotFound)),
        (mixed, "id=1", Ok("paid:1")),
    ] {
        for bytes in [body.as_bytes().to_vec(), gzip(body.as_bytes())] {
            let found = key(dedupe, &[("x-topic", "paid")], &bytes);
            assert_eq!(found, expected.map(String::from), "{dedupe} {body}");
        }
    }
}

#[test]
fn form_values_that_are_not_utf8_stay_distinct() {
    let of = |body| key("{ form: id }", &[], body).unwrap();
    assert_ne!(of(b"id=%FE"), of(b"id=%FF"));
}

#[test]
fn the_form_scan_agrees_with_a_full_parser_at_any_chunk_size() {
    let pieces = ["a", "a=", "&", "=", "%", "%61", "%26", "6", "1", "+", "z"];
    let mut rng = SimRng::new(1);
    for _ in 0..5_000 {
        let body: String = (0..8).map(|_| pieces[rng.below(11) as usize]).collect();
        let expected = form_urlencoded::parse(body.as_bytes()).find(|(name, _)| name == "a");
        let mut scan = FormScan::new("a");
        let mut chunks = body.as_bytes().chunks(1 + rng.below(4) as usize);
        let found = match chunks.find_map(|c| scan.feed(c)).or_else(|| scan.finish()) {
            Some(Scalar::Short(bytes)) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            _ => None,
        };
        assert_eq!(found, expected.map(|(_, v)| v.into_owned()), "{body}");
    }
}

#[test]
fn gzip_expansion_is_limited_and_damage_is_reported() {
    let of = |body: &[u8]| key("{ json: id }", &[], body);
    let (blanks, event) = (gzip(&vec![b' '; 1 << 18]), gzip(br#"{"id":1}"#));
    let padded = |count| [blanks.repeat(count), event.clone()].concat();
    assert_eq!(of(&padded(3)), Ok("1".into()));
    assert_eq!(of(&padded(5)), Err(ExpansionLimit));
    assert_eq!(of(&event[..13]), Err(InvalidGzip));
    let brotli = key("{ json: id }", &[("Content-Encoding", "br")], b"\x0b\x03");
    assert_eq!(brotli, Err(UnsupportedEncoding));
}

#[test]
fn gzip_input_without_output_still_yields() {
    let body = [gzip(b"").repeat(500), gzip(b"id=1")].concat();
    let pauses = Cell::new(0);
    let pause = || async { pauses.set(pauses.get() + 1) };
    let key = block_on(plan("{ form: id }").extract(|_| Lookup::Absent, &body, pause));
    assert_eq!(key.unwrap().as_bytes(), b"1");
    assert!(pauses.get() >= 4, "{}", pauses.get());
}

#[test]
fn configuration_mistakes_name_their_cause() {
    for (dedupe, expected) in [
        ("{ json: 'events[*].id' }", "as in events[0].id"),
        ("{ json: data->id }", "separate names with dots"),
        ("{ json: a, form: b }", "needs exactly one of"),
        ("{ parts: [] }", "dedupe.parts"),
        ("{ parts: [ a, b ] }", "dedupe.parts[1]"),
        ("{ parts: [ {} ] }", "parts[0]: needs exactly one of"),
    ] {
        let error = load(dedupe).err().unwrap().to_string();
        assert!(error.contains(expected), "{dedupe}: {error}");
    }
    let warns = |dedupe| {
        let warnings = load(dedupe).unwrap().warnings;
        warnings.iter().any(|w| w.path == "sources.a.dedupe")
    };
    assert!(warns("stripe") && !warns("github") && !warns("{ json: id }"));
}
