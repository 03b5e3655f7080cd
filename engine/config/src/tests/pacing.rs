//! `pacing`, `rate`, `burst` and `concurrency` of a sink.

use serde_json::json;

use super::*;
use crate::areas::delivery::SinkPacing;
use crate::managed::ManagedSource;

const HTTP: &str = "type: http, url: 'https://example.com/', allow_unsigned: true";

fn with_sink(keys: &str) -> String {
    format!("sources: {{ a: {{ verify: none, sinks: [{{ {keys} }}] }} }}\n")
}

#[test]
fn keys_are_read_with_their_defaults() {
    for (keys, is_adaptive, rate, concurrency) in [
        (HTTP.to_string(), true, None, None),
        (format!("{HTTP}, concurrency: Auto"), true, None, None),
        (
            format!("{HTTP}, pacing: off, rate: 0.5"),
            false,
            Some((0.5, 1)),
            None,
        ),
        (
            format!("{HTTP}, rate: 20, burst: 5, concurrency: 4"),
            true,
            Some((20.0, 5)),
            Some(4),
        ),
        ("type: log, rate: 3".into(), false, Some((3.0, 1)), None),
    ] {
        let config = load_text(&with_sink(&keys), &[]).unwrap().config;
        let expected = SinkPacing {
            is_adaptive,
            rate,
            concurrency,
            is_auto: keys.ends_with("Auto"),
        };
        assert_eq!(
            config.sinks().next().unwrap().config.pacing,
            expected,
            "{keys}"
        );
    }
}

#[test]
fn invalid_value_is_one_problem_that_names_its_key() {
    for (keys, key) in [
        ("rate: 0", "rate"),
        ("rate: -1", "rate"),
        ("rate: .nan", "rate"),
        ("rate: inf", "rate"),
        ("rate: 20/s, burst: 2", "rate"),
        ("rate: 1, burst: 0", "burst"),
        ("burst: 2", "burst"),
        ("concurrency: 0", "concurrency"),
        ("concurrency: automatic", "concurrency"),
        ("pacing: slow", "pacing"),
    ] {
        let problems = problems(&with_sink(&format!("{HTTP}, {keys}")), &[]);
        assert_eq!(problems.len(), 1, "{keys}: {problems:?}");
        assert!(
            problems[0].contains(&format!("sinks[0].{key}")),
            "{problems:?}"
        );
    }
}

#[test]
fn rate_requires_a_wal() {
    let yaml = |keys| {
        format!(
            "wal: {{ type: none }}\n{}",
            with_sink(&format!("{HTTP}, {keys}"))
        )
    };
    check(&yaml("pacing: off"), &[]);
    let problems = problems(&yaml("rate: 5"), &[]);
    assert!(
        problems[0].contains("a delivery rate cannot be used with wal.type: none"),
        "{problems:?}"
    );
}

#[test]
fn managed_source_has_the_keys() {
    let read = |rate: serde_json::Value| {
        let sink = json!({ "type": "log", "rate": rate, "concurrency": 2 });
        ManagedSource::read("t", "a", 1, &json!({ "verify": "none", "sinks": [sink] }))
    };
    let (stored, _) = read(json!(2.5)).ok().unwrap();
    let source = Config::tryout().catalog().resolve_managed(stored.into());
    let pacing = source.sinks().next().unwrap().config.pacing;
    assert_eq!((pacing.rate, pacing.concurrency), (Some((2.5, 1)), Some(2)));
    assert!(read(json!(0)).is_err());
}

#[test]
fn auto_concurrency_starts_at_the_default_and_needs_a_consumer() {
    let config = Config::tryout();
    assert!(config.dispatch.has_auto_concurrency);
    assert_eq!(config.dispatch.concurrency, 32);
    let problems = problems(&with_sink("type: log, concurrency: auto"), &[]);
    assert!(
        problems[0].contains("auto is not available"),
        "{problems:?}"
    );
}
