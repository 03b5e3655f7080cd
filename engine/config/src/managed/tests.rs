#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;
use crate::key::Kind;
use crate::testing::for_test;
use crate::{table, text};

#[test]
fn a_managed_source_equals_the_same_source_in_the_file() {
    let settings = json!({
        "provider": "stripe",
        "secret": "whsec_one",
        "retry": { "max_ms": "1m" },
        "sinks": [
            { "type": "http", "url": "https://a.example/", "allow_unsigned": true },
            { "name": "b", "type": "http", "url": "https://b.example/", "secret": "whsec_YWJj", "timeout_ms": 500 },
        ],
    });
    let managed = Arc::new(ManagedSource::parse("default", "a", 1, &settings).unwrap());
    for dispatch in [
        "{}",
        "{ attempt_timeout_ms: 900, retry: { base_ms: 7, max_ms: 8, max_attempts: 9, jitter: false } }",
    ] {
        let file = for_test(&format!(
            "dispatch: {dispatch}\nsources: {{ a: {settings} }}"
        ));
        let built = file.catalog().resolve_managed(Arc::clone(&managed));
        assert_eq!(*built, file.sources[0]);
        assert_eq!(*built.egress, file.egress);
    }
}

#[test]
fn a_stored_source_with_a_placeholder_still_loads() {
    let settings =
        json!({ "provider": "stripe", "secret": "${KEY}", "sinks": [{ "type": "log" }] });
    let (source, findings) = ManagedSource::read("t", "a", 1, &settings).unwrap();
    let verify = source.resolve(&for_test("{}").dispatch).verify;
    assert_eq!(verify.secrets()[0].expose_str(), "${KEY}");
    let keys: Vec<_> = findings.placeholders().map(|found| found.key).collect();
    assert_eq!(keys, ["secret"]);
}

#[test]
fn every_key_that_names_a_file_is_refused() {
    let paths = table::rows()
        .filter(|key| matches!(key.kind, Kind::Text(rule) if std::ptr::eq(rule, &text::PATH)));
    let paths: Vec<_> = paths
        .filter_map(|key| key.path.strip_prefix("sources.*."))
        .collect();
    assert!(paths.len() >= 4, "{paths:?}");
    for path in paths {
        let settings = path
            .rsplit('.')
            .fold(json!("a.pem"), |inner, part| match part {
                "#" => json!([inner]),
                name => json!({ name: inner }),
            });
        let fault = ManagedSource::parse("t", "a", 1, &settings).err().unwrap();
        assert_eq!(fault.key, path.replace(".#", "[0]"));
        assert!(fault.to_string().contains("file paths"), "{fault}");
    }
}

#[test]
fn an_invalid_expression_is_a_fault_only_in_the_revision_that_adds_it() {
    let read = |secret: &str, when: &str| {
        let sinks = json!([{ "type": "log", "when": when }]);
        let settings = json!({ "provider": "github", "secret": secret, "sinks": sinks });
        ManagedSource::read("default", "a", 1, &settings).unwrap()
    };
    let invalid = "body.a == 'x' && body.b";
    let (old, findings) = read("the-old-long-secret", invalid);
    assert_eq!(findings.new_fault(None).unwrap().key, "sinks[0].when");
    let fault = |when| read("the-new-long-secret", when).1.new_fault(Some(&old));
    assert_eq!(fault(invalid), None);
    assert!(fault("body.other == 'x';").is_some());
}
