//! Values as people type them.

use super::*;
use crate::key::Unit;
use crate::quantity::Parsed;

#[test]
fn sizes_and_durations_have_their_exact_value() {
    for (unit, text, value) in [
        (Unit::Bytes, "512KB", 512_000),
        (Unit::Bytes, "8mb", 8_000_000),
        (Unit::Bytes, "8Mi", 8 << 20),
        (Unit::Bytes, "1.5MB", 1_500_000),
        (Unit::Bytes, "0.125 gib", 128 << 20),
        (Unit::Millis, "1m30s", 90_000),
        (Unit::Millis, "1h 30min", 5_400_000),
        (Unit::Millis, "1.5s", 1_500),
        (Unit::Millis, "30S", 30_000),
        (Unit::Millis, "30sec", 30_000),
        (Unit::Millis, "30_000", 30_000),
        (Unit::Seconds, "1w", 604_800),
        (Unit::Seconds, "2000ms", 2),
        (Unit::Seconds, "300", 300),
    ] {
        assert_eq!(unit.parse(text), Parsed::Number(value), "{text}");
    }
}

#[test]
fn a_value_with_two_readings_is_refused_with_the_cause() {
    for (unit, text, cause) in [
        (Unit::Bytes, "8M", "powers of 1024"),
        (Unit::Millis, "1M", "months"),
        (Unit::Millis, "1,5s", "thousands"),
        (Unit::Millis, "30.000 ms", "thousands"),
        (Unit::Seconds, "1.5s", "whole number"),
    ] {
        assert!(
            matches!(unit.parse(text), Parsed::Refused(why) if why.contains(cause)),
            "{text}"
        );
    }
    for text in ["1m30", "30s1m", "1s1s", "1 000", "s", "", "1.5", "1e3"] {
        assert_eq!(Unit::Millis.parse(text), Parsed::NotANumber, "{text}");
    }
    assert_eq!(Unit::Bytes.parse("1MB 5kB"), Parsed::NotANumber);
}

#[test]
fn letter_case_merge_keys_and_shorthands_give_the_same_configuration() {
    let typed = "\u{feff}x-a: &a { verify: None, tenant: a }
x-b: &b { tenant: b, sinks: [{ name: l, type: LOG }] }
log: { level: DEBUG }
wal: { allow_unsafe_filesystem: Yes }
sources:
  one: { <<: [*a, *b] }
  x-two: { tenant: own, <<: *b, verify: { type: GitHub, secret: s } }
";
    let plain = "log: { level: debug }
wal: { allow_unsafe_filesystem: true }
sources:
  one: { verify: { type: none }, tenant: a, sinks: [{ name: l, type: log }] }
  x-two: { verify: { type: github, secret: s }, tenant: own, sinks: [{ name: l, type: log }] }
";
    let [typed, plain] = [typed, plain].map(|text| load_text(text, &[]).unwrap().config);
    assert_eq!(
        (typed.sources, typed.log, typed.wal),
        (plain.sources, plain.log, plain.wal)
    );
}

#[test]
fn typing_mistakes_are_named() {
    for (text, cause) in [
        ("admin: { token: ${X} }", "must be quoted"),
        ("egress: { allow: [${X}] }", "must be quoted"),
        ("http:\n  port:\u{a0}4000\n  ip: 127.0.0.1\n", "no-break"),
        ("http:\n  ip: 127.0.0.1\n  port:\u{a0}4000\n", "no-break"),
        ("http:\n  port:\u{a0}4000\n", "no-break"),
        ("http:\n\u{a0}\u{a0}port: 4000\n", "no-break"),
        ("http: { <<: 1 }", "takes a map"),
        (
            "intake: { kafka: { brokers: 'SASL_SSL://a:9092' } }",
            "the ssl and sasl keys",
        ),
    ] {
        let lines = problems(text, &[]).join("\n");
        assert!(lines.contains(cause), "{text}: {lines}");
    }
}

#[test]
fn brokers_are_read_as_kafka_tools_print_them() {
    let text = ankusa_harness::manual::page("docs/examples/dual.yml");
    let env = [("ANKUSA_INTAKE_KAFKA_BROKERS", "PLAINTEXT://a:1, b:2")];
    let config = load_text(text, &env).unwrap().config;
    assert_eq!(config.intake.unwrap().kafka.brokers, ["a:1", "b:2"]);
    check("intake: { kafka: { brokers: ['a:1,b:2'] } }", &[]);
}

#[test]
fn secret_files_as_editors_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let load = |new: &str, old: &str| {
        std::fs::write(dir.path().join("new"), new).unwrap();
        std::fs::write(dir.path().join("old"), old).unwrap();
        let text = "sources: { s: { sinks: [{ name: l, type: log }],
            verify: { type: github, secret: ['${file:DIR/new}', '${file:DIR/old}'] } } }";
        load_text(&text.replace("DIR", dir.path().to_str().unwrap()), &[])
    };
    let loaded = load("\u{feff}new-secret\r\n", "\n").unwrap();
    assert_eq!(
        loaded.config.sources[0].verify.secrets(),
        [Secret::from("new-secret")]
    );
    assert!(load("", "").is_err());
    for (old, cause) in [
        ("hunter2 \n", "white space"),
        ("hunter2\nhunter3\n", "several lines"),
    ] {
        let lines = load("new", old).unwrap().warning_lines().join("\n");
        assert!(
            lines.contains(cause) && !lines.contains("hunter"),
            "{lines}"
        );
    }
}

#[test]
fn a_data_directory_that_is_probably_wrong_gets_a_warning() {
    let lines = load_text("node: { data_dir: ~/data }", &[])
        .unwrap()
        .warning_lines();
    assert!(
        lines.iter().any(|line| line.contains("not expanded")),
        "{lines:?}"
    );
    let config = load_text("node: { data_dir: /dev/null/data }", &[])
        .unwrap()
        .config;
    assert_eq!(
        crate::files::missing(&config)[0].text,
        "/dev/null is not a directory"
    );
}

#[test]
fn a_slash_in_a_json_name_stays_valid_and_gets_a_warning() {
    for (path, warns) in [
        ("data/id", true),
        ("['data/id']", false),
        ("/data/id", false),
    ] {
        let text = format!(
            "sources: {{ s: {{ verify: none, dedupe: {{ json: {path:?} }}, sinks: [{{ type: log }}] }} }}"
        );
        let lines = load_text(&text, &[]).unwrap().warning_lines().join("\n");
        assert_eq!(lines.contains("write data.id"), warns, "{path}");
    }
}
