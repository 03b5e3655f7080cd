#![allow(clippy::unwrap_used)]

use ankusa_config::split::ArrayPath;
use futures_lite::future::block_on;
use proptest::prelude::*;
use serde_json::Value;

use super::*;

const ELEMENTS_MAX: usize = SplitLimits::REQUEST.elements;

fn pieces(paths: &str, keeps_envelope: bool, body: &str) -> Result<Vec<Piece>, SplitError> {
    let paths = paths
        .split(' ')
        .map(|path| ArrayPath::parse(path).unwrap())
        .collect();
    let rule = Split {
        paths,
        keeps_envelope,
        ..Split::default()
    };
    block_on(split(
        &rule,
        &body.to_owned().into(),
        SplitLimits::REQUEST,
        crate::never_yield,
    ))
}

fn elements(paths: &str, body: &str) -> Result<Vec<Bytes>, SplitError> {
    Ok(pieces(paths, false, body)?
        .into_iter()
        .map(|piece| piece.body)
        .collect())
}

/// Each body, followed by its context.
fn texts(pieces: Vec<Piece>) -> Vec<String> {
    let text = |piece: Piece| String::from_utf8([piece.body, piece.context].concat()).unwrap();
    pieces.into_iter().map(text).collect()
}

#[test]
fn elements_keep_their_bytes() {
    let parts = [
        r#"{ "e": [1.10, "],\""] }"#,
        "1e400",
        r#""\u00e9,""#,
        "[[],{}]",
        "null",
    ];
    let expected = Ok(Vec::from(parts.map(Bytes::from)));
    let array = format!("[\r\n {}\t]", parts.join(" ,\n"));
    assert_eq!(elements("$", &format!("\u{feff} {array}\n")), expected);
    let nested = format!(r#"{{"e": [0, 0], "a": {{"\u0065": {array}, "z": [1, 2]}}}}"#);
    assert_eq!(elements("a.e", &nested), expected);
}

fn lines(body: &str) -> Result<Vec<String>, SplitError> {
    let body = Bytes::from(body.to_owned());
    let pause = crate::never_yield;
    block_on(split(&Split::default(), &body, SplitLimits::REQUEST, pause)).map(texts)
}

#[test]
fn lines_keep_their_bytes() {
    let parts = [
        r#"{ "a": "\n", "b": [1.10] }"#,
        "12",
        r#""x""#,
        "[1700000000, {}]",
        "null",
    ];
    for separator in ["\n", "\r\n", "\n\n \t\r\n"] {
        let joined = parts.join(separator);
        assert_eq!(lines(&joined).unwrap(), parts);
        assert_eq!(
            lines(&format!("\u{feff}{separator}{joined}{separator}")).unwrap(),
            parts
        );
    }
    assert_eq!(
        lines(&"1\n".repeat(ELEMENTS_MAX)).unwrap().len(),
        ELEMENTS_MAX
    );
}

#[test]
fn doubtful_lines_are_not_split() {
    for (body, error) in [
        ("", SplitError::NoLine),
        ("\r\n\n", SplitError::NoLine),
        ("{\n\"a\": 1\n}", SplitError::Line(1)),
        (r#"{"a":1}{"a":"#, SplitError::Line(1)),
        (
            &"{}".repeat(ELEMENTS_MAX + 1),
            SplitError::TooManyLines(ELEMENTS_MAX),
        ),
        ("{},\n{}", SplitError::Line(1)),
        (r#"[{"id":1},{"id":2}]"#, SplitError::ArrayLine(1)),
        (
            &"1\n".repeat(ELEMENTS_MAX + 1),
            SplitError::TooManyLines(ELEMENTS_MAX),
        ),
    ] {
        assert_eq!(lines(body), Err(error), "{body:.20}");
    }
}

#[test]
fn invalid_lines_form_one_piece_after_the_valid_ones() {
    let event = r#"{"id":2,"m":"a, [b]","n":[{"o":1},{}]}"#;
    let cuts = (1..event.len()).flat_map(|at| [&event[..at], &event[at..]]);
    for bad in cuts.chain([
        "{}1", "{},{}", "{}}", "{}{]", "{}[]", "1 2", "log text", "[ {}]",
    ]) {
        let body = format!("{{\"id\":1}}\r\n{bad}\r\n{{\"id\":3}}\n{{\"id\":4}}");
        assert_eq!(
            lines(&body).unwrap(),
            [r#"{"id":1}"#, r#"{"id":3}"#, r#"{"id":4}"#, bad]
        );
    }
    assert_eq!(lines("a\n{}\n\nb\n").unwrap(), ["{}", "a\n\nb"]);
}

#[test]
fn adjacent_objects_are_elements() {
    let long = format!(
        r#"{{"a":"{}"}}"#,
        "}{".repeat(ankusa_syntax::SCAN_STEP_BYTES)
    );
    let objects = [r#"{"a":"}{\"}"}"#, "{}", &long, r#"{"b":{"c":[{}]}}"#];
    for separator in ["", " ", "\r"] {
        assert_eq!(lines(&objects.join(separator)).unwrap(), objects);
    }
    assert_eq!(lines("{}{}\ncut\n{}").unwrap(), ["{}", "{}", "{}", "cut"]);
}

#[test]
fn beside_invalid_lines_only_objects_are_split_off() {
    assert_eq!(lines("<id>\n4711\n</id>"), Err(SplitError::Line(1)));
    assert_eq!(
        lines("4711\n\"Main Street\"\na,b"),
        Err(SplitError::Line(3))
    );
    let broken = "{\"text\":\"a\n42\nb\"}";
    assert_eq!(lines(&format!("{{}}\n{broken}\n")).unwrap(), ["{}", broken]);
}

#[test]
fn the_rest_keeps_the_blank_lines_between_its_lines() {
    let body = "\n{\"m\":\"a\n\n{}\r\n \r\nb\"}\n\n{}\n";
    let rest = "{\"m\":\"a\n\n \r\nb\"}";
    assert_eq!(lines(body).unwrap(), ["{}", "{}", rest]);
}

#[test]
fn pretty_printed_json_stays_whole_if_it_is_cut_or_concatenated() {
    let pretty = format!(
        "{:#}",
        serde_json::json!({ "a": [1, 22], "b": [{}], "c": [{ "d": ["e"] }] })
    );
    for whole in [
        &pretty,
        &pretty.replace(' ', ""),
        "[\n{\"id\":1},\n{\"id\":2}\n]",
        "[{}\n,\n{}\n]",
    ] {
        for at in 1..whole.len() {
            let (start, end) = whole.split_at(at);
            for body in [
                start,
                end,
                &format!("{start}\n{whole}\n{whole}"),
                &format!("{whole}{start}"),
            ] {
                assert!(matches!(lines(body), Err(SplitError::Line(_))), "{body}");
            }
        }
    }
}

#[test]
fn a_compressed_batch_expands_to_the_body_limit_and_names_its_obstacle() {
    use crate::gzip::tests::compress;
    let count = |body: &Bytes, limit, encoding: &str| {
        let limits = SplitLimits::REQUEST.of_request(limit, Some(encoding.as_bytes()));
        block_on(split(&Split::default(), body, limits, crate::never_yield)).map(|all| all.len())
    };
    let plain = format!("\"{}\"\n", "x".repeat(9_400)).repeat(500);
    let large = compress(plain.as_bytes(), 0);
    assert_eq!(count(&large, 8_000_000, "gzip"), Ok(500));
    assert_eq!(
        count(&large, 1_000, "gzip"),
        Err(SplitError::LargeExpansion(4 << 20))
    );
    assert_eq!(
        count(&compress(&vec![b' '; 1_100_000], 6), 8_000_000, ""),
        Err(SplitError::Ratio)
    );
    let repeated = compress("{\"a\":1}\n".repeat(90_000).as_bytes(), 6);
    let large_count = |body: &Bytes, limits: SplitLimits| {
        let pause = crate::never_yield;
        block_on(split(&Split::default(), body, limits, pause)).map(|all| all.len())
    };
    let padded = compress(
        format!("1{}\n", " ".repeat(2_000)).repeat(700).as_bytes(),
        6,
    );
    let large = SplitLimits::REQUEST.for_large_batch(false);
    let grouped = SplitLimits::REQUEST.for_large_batch(true);
    let lines = |count| Bytes::from("1\n".repeat(count));
    for (body, limits, expected) in [
        (&padded, SplitLimits::REQUEST, Err(SplitError::Ratio)),
        (&padded, large, Ok(700)),
        (&padded, SplitLimits::REPLAY, Ok(700)),
        (
            &padded,
            large.within_memory(4 << 20),
            Err(SplitError::LargeExpansion(1 << 20)),
        ),
        (&repeated, large, Ok(90_000)),
        (
            &repeated,
            large.within_memory(4 << 20),
            Err(SplitError::TooManyLines(8_192)),
        ),
        (&lines(16_384), grouped, Ok(16_384)),
        (&lines(16_385), grouped, Err(SplitError::TooManyForGroups)),
    ] {
        assert_eq!(large_count(body, limits), expected);
    }
    let zstd = zstd::bulk::compress(b"{}\n[]\n1\n", 1).unwrap();
    assert_eq!(
        count(&zstd.into(), 1_000, ""),
        Err(SplitError::Encoding("zstd"))
    );
    assert_eq!(
        count(&"x\n5\n".into(), 1_000, "BR"),
        Err(SplitError::Encoding("br"))
    );
    assert_eq!(count(&"4\n5\n".into(), 1_000, "br"), Ok(2));
    assert_eq!(
        count(&compress(b"1\ntoo long", 1), 5, ""),
        Err(SplitError::Line(2))
    );
}

#[test]
fn a_batch_is_empty_only_if_the_paths_name_all_its_data() {
    use SplitError::{Empty, OnlyContext};
    for (paths, data, error) in [
        ("e !d.tags", r#"{"tags": ["a"], "next": null}"#, Empty),
        ("e !d.tags", r#"{"type": "closed"}"#, OnlyContext),
        ("e !d.tags", r#"{"tags": ["a"], "id": 7}"#, OnlyContext),
        ("e !d.tags", r#""closed""#, OnlyContext),
        ("e !d.tags", r#"["closed"]"#, OnlyContext),
        ("e d.items", r#"{"items": []}"#, Empty),
        ("e d.items", "null", Empty),
        ("e d.items", r#"{"items": [], "id": 7}"#, OnlyContext),
        ("e d.items", r#""closed""#, OnlyContext),
        ("e d.items", r#"["closed"]"#, OnlyContext),
    ] {
        let body = format!(r#"{{"e": [], "d": {data}}}"#);
        assert_eq!(elements(paths, &body), Err(error), "{paths}: {body}");
    }
}

#[test]
fn a_doubtful_batch_is_not_split() {
    let of_count = |count| format!(r#"{{"e": [{}1]}}"#, "1234,".repeat(count - 1));
    let declared = elements("e !shop", r#"{"shop": 7, "e": []}"#);
    assert_eq!(declared, Err(SplitError::Empty));
    let largest = elements("e", &of_count(ELEMENTS_MAX));
    assert_eq!(largest.map(|all| all.len()), Ok(ELEMENTS_MAX));
    for (body, error) in [
        (
            &*of_count(ELEMENTS_MAX + 1),
            SplitError::TooMany(ELEMENTS_MAX),
        ),
        (
            &format!(r#"{{{}"e": [1]}}"#, r#""m":0,"#.repeat(ELEMENTS_MAX)),
            SplitError::TooManyMembers(ELEMENTS_MAX),
        ),
        (r#"{"e": [ ]}"#, SplitError::Empty),
        (r#"{"next": null, "tags": [], "e": []}"#, SplitError::Empty),
        (r#"{"type": "closed", "e": []}"#, SplitError::OnlyContext),
        (
            r#"{"error": {"code": 7}, "e": []}"#,
            SplitError::OnlyContext,
        ),
        (r#"{"e": [1], "e": [2]}"#, SplitError::NoArray),
        (r#"{"e": [1], "e": 2}"#, SplitError::NoArray),
        (r#"{"e": {"a": 1, "b": 2}}"#, SplitError::NoArray),
        ("[1, 2]", SplitError::NoArray),
        (r#"{"e": [1, 2"#, MissingKey::NotJson.into()),
        (r#"{"e": [1,]}"#, MissingKey::NotJson.into()),
        (r#"{"e": [1]} {"e": [2]}"#, MissingKey::NotJson.into()),
        ("", MissingKey::NotJson.into()),
    ] {
        assert_eq!(elements("e", body), Err(error), "{body:.40}");
    }
}

#[test]
fn a_path_passes_through_arrays() {
    let body = "{\"a\": [{\"n\": \"\u{e9} \\\"[{\",\n \"e\": [1, 2]}, {\"e\": [3], \"n\": 1.10}]}";
    let expected = [
        r#"1{"a":[{"n":"\u00e9 \"[{","e":[]}]}"#,
        r#"2{"a":[{"n":"\u00e9 \"[{","e":[]}]}"#,
        r#"3{"a":[{"e":[],"n":1.10}]}"#,
    ];
    for path in [
        "a[*].e",
        "$.a[*].e[*]",
        ".a[].e[]",
        "a.*.e",
        "/a/*/e",
        "a.e",
    ] {
        assert_eq!(
            texts(pieces(path, false, body).unwrap()),
            expected,
            "{path}"
        );
    }
    assert_eq!(elements("$[*][*]", "[[1,2],[3]]").unwrap(), ["1", "2", "3"]);
    assert_eq!(elements("a[0].e", r#"{"a":[{"e":[1]}]}"#).unwrap(), ["1"]);
    assert_eq!(elements("$", r#" {"a":[1]} "#).unwrap(), [r#"{"a":[1]}"#]);
    assert_eq!(
        elements("e f !m.c", r#"{"f":[1],"m":{"c":[{}]},"e":[2]}"#).unwrap(),
        ["1", "2"]
    );
    assert_eq!(ArrayPath::parse("ev*"), None);
}

#[test]
fn an_envelope_has_one_element_or_one_item_without_elements() {
    let body = r#"{"o":1,"a":[{"e":[1,2],"n":0,"f":[3]},{"x":[{}]}]}"#;
    let expected = [
        r#"{"e":[1],"n":0}"#,
        r#"{"e":[2],"n":0}"#,
        r#"{"n":0,"f":[3]}"#,
        r#"{"x":[{}]}"#,
    ];
    assert_eq!(
        texts(pieces("a.e a.f", true, body).unwrap()),
        expected.map(|item| format!(r#"{{"o":1,"a":[{item}]}}"#))
    );
}

#[test]
fn a_batch_is_not_split_if_events_could_be_left_out() {
    let padded = |bytes, count| {
        format!(
            r#"{{"p":"{}","e":[{}1]}}"#,
            "x".repeat(bytes),
            "1,".repeat(count)
        )
    };
    for (path, body, error) in [
        (
            "a[0].e",
            r#"{"a":[{"e":[1]},{"e":[2]}]}"#,
            SplitError::Index,
        ),
        (
            "a[1].e",
            r#"{"a":[{"e":[1]},{"e":[2]}]}"#,
            SplitError::Index,
        ),
        (
            "a[*].e",
            r#"{"a":[{"e":[1]},{"f":2}]}"#,
            SplitError::ItemLeftOut,
        ),
        (
            "e",
            r#"{"e":[1],"f":{"g":[{}]}}"#,
            SplitError::OtherArray("f".into()),
        ),
        (
            "e !f.c",
            r#"{"e":[1],"f":{"g":[{}]}}"#,
            SplitError::OtherArray("f".into()),
        ),
        ("e", r#"{"e":[],"f":[{}]}"#, SplitError::NoArray),
        ("e f", r#"{"e":[1],"f":{}}"#, SplitError::NoArray),
        ("$", r#"{"id":1,"e":[{}]}"#, SplitError::NoArray),
        (
            "e",
            &*padded(CONTEXT_BYTES_MAX, 0),
            SplitError::LargeContext,
        ),
        ("e", &*padded(4000, 9000), SplitError::LargeHead),
    ] {
        assert_eq!(elements(path, body), Err(error), "{body:.40}");
    }
}

fn json() -> impl Strategy<Value = Value> {
    (1_000_000..2_000_000u32)
        .prop_map(Value::from)
        .prop_recursive(5, 40, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::vec(("[abc]", inner), 1..4).prop_map(Value::from_iter),
            ]
        })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn no_value_of_a_split_request_is_dropped(value in json(), paths in r"\$|a(\.[ab0*]){0,2}( b)?( !c)?", keeps_envelope: bool) {
        let body = format!("{value:#}");
        if let Ok(pieces) = pieces(&paths, keeps_envelope, &body) {
            for json in pieces.iter().flat_map(|piece| [&piece.body, &piece.context]) {
                prop_assert!(json.is_empty() || serde_json::from_slice::<Value>(json).is_ok());
            }
            let kept = texts(pieces).concat();
            prop_assert!(body.split(|c: char| !c.is_ascii_digit()).all(|number| kept.contains(number)));
        }
    }

    #[test]
    fn no_input_causes_a_panic(body in r#"(\{"a":|\[|\]|\}|,|"|\\|1| |\x0c|\u{feff}){0,12}"#, path in r"\$|a|a\.a") {
        prop_assert!(elements(&path, &body).ok().is_none_or(|all| !all.is_empty()));
    }
}
