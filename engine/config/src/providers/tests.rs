//! The defaults that follow from a preset and from an adopted handler.
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use crate::managed::ManagedSource;
use crate::memory::MemoryLimit;
use crate::testing::for_test;
use crate::{Config, Place};

const MIB: u64 = 1 << 20;
const FOUR_DAYS_MS: u64 = 4 * 86_400_000;
const HANDLER: &str = "type: http, url: 'https://app.example/', sign_as: provider";
const PLAIN: &str = "type: http, url: 'https://app.example/', allow_unsigned: true";
const DUAL: &str = "wal: { type: dual }
backup: { enabled: true, max_age_ms: 1h, signing_key: a-key-of-some-length, store: { type: local, root: /b } }";

/// A node with the source `a`. `sinks` has the keys of each sink, separated by semicolons.
fn load(node: &str, source: &str, sinks: &str) -> Config {
    let sinks = (sinks.split("; ").enumerate()).map(|(i, keys)| {
        let keys = keys.replace("HANDLER", HANDLER).replace("PLAIN", PLAIN);
        format!("{{ name: s{i}, {keys} }}")
    });
    let sinks = Vec::from_iter(sinks).join(", ");
    for_test(&format!(
        "{node}\nsources: {{ a: {{ secret: 0123456789abcdef, on_no_match: discard, {source}, sinks: [{sinks}] }} }}"
    ))
}

/// The defaults of the source that follow from its other keys, if their paths contain one of `names`.
fn implied(config: &Config, names: &str) -> String {
    let lines = config.effective.iter().filter_map(|entry| {
        let path = entry.path.strip_prefix("sources.a.")?;
        let is_wanted = names.split(' ').any(|name| path.contains(name));
        (is_wanted && matches!(entry.place, Place::Implied(_)))
            .then(|| format!("{path}={}", entry.value).replace('"', ""))
    });
    let mut lines = Vec::from_iter(lines);
    lines.sort();
    lines.join(" ")
}

/// Each line of `cases` has the node's settings, the source's, the sinks and the expected defaults.
fn check(names: &str, cases: &str) {
    for case in cases.lines() {
        let [node, source, sinks, expected] = Vec::from_iter(case.split('|').map(str::trim))[..]
        else {
            panic!("{case}");
        };
        assert_eq!(
            implied(&load(node, source, sinks), names),
            expected,
            "{case}"
        );
    }
}

fn managed(config: &Config, settings: &Value) -> crate::resolved::Source {
    let stored = std::sync::Arc::new(ManagedSource::parse("acme", "a", 1, settings).unwrap());
    stored.check(config).unwrap();
    assert_eq!(stored.redacted_settings().get("on_intake_down"), None);
    config.catalog().resolve_managed(stored)
}

#[test]
fn a_preset_accepts_and_keeps_what_its_provider_sends() {
    check(
        "methods sub_paths _down",
        "| provider: github | PLAIN | dedupe.on_fleet_down=node on_intake_down=keep
        | provider: github, on_intake_down: refuse, dedupe: { on_fleet_down: refuse } | PLAIN |
        | provider: github, dedupe: none | HANDLER | on_intake_down=keep
        | provider: woocommerce, dedupe: none | PLAIN | on_intake_down=keep
        | provider: gitlab | PLAIN | dedupe.on_fleet_down=node on_intake_down=keep
        | provider: gitea | PLAIN | dedupe.on_fleet_down=node on_intake_down=keep
        | provider: line | PLAIN | dedupe.on_fleet_down=node on_intake_down=keep
        | provider: slack | HANDLER | on_intake_down=keep
        | provider: slack, dedupe: none | PLAIN |
        | provider: zoom | PLAIN |
        | provider: stripe | PLAIN |
        | provider: twilio | PLAIN | dedupe.on_fleet_down=node methods=[POST,GET] on_intake_down=keep sub_paths=true
        | provider: twilio, dedupe: none | HANDLER | methods=[POST,GET] sub_paths=true
        | provider: twilio, dedupe: none, methods: POST, sub_paths: false | PLAIN, reply_timeout_ms: 1s |
        | provider: zendesk, handshakes: [{ method: GET }] | PLAIN | methods=[POST,PUT,PATCH,DELETE]",
    );
}

#[test]
fn the_key_of_a_preset_includes_the_url() {
    check(
        "per_url",
        "| provider: razorpay | PLAIN | dedupe.per_url=true
        | provider: razorpay, dedupe: { ttl_seconds: 1h } | PLAIN | dedupe.per_url=true
        | provider: square, public_url: 'https://example.com/in' | PLAIN | dedupe.per_url=true
        | provider: gocardless | PLAIN |
        | provider: gocardless, split: true | PLAIN |
        | provider: twitch | PLAIN |
        | provider: razorpay, dedupe: { per_url: false } | PLAIN |
        | provider: gocardless, dedupe: { json: id } | PLAIN |
        | provider: stripe, dedupe: stripe | PLAIN |
        | provider: gocardless, dedupe: none | PLAIN |
        | provider: dropbox | PLAIN |
        | provider: mailgun | PLAIN |",
    );
}

#[test]
fn one_sink_with_sign_as_decides() {
    check(
        "decisions reply_",
        "| provider: fusionauth | HANDLER | sinks[0].decisions=provider sinks[0].reply_timeout_ms=1900
        | provider: fusionauth | PLAIN |
        | provider: fusionauth | PLAIN, adopted: true |
        | provider: fusionauth | PLAIN; HANDLER; HANDLER | sinks[1].decisions=provider sinks[1].reply_timeout_ms=1900
        | provider: fusionauth | HANDLER; HANDLER, reply_timeout_ms: 5s | sinks[1].decisions=provider
        | provider: fusionauth | HANDLER; HANDLER, decisions: body.a | sinks[1].reply_timeout_ms=1900
        | provider: fusionauth | HANDLER; PLAIN, reply_timeout_ms: 5s |
        | provider: fusionauth | HANDLER, decisions: none |
        | provider: fusionauth | HANDLER, max_response_bytes: 0 |
        | provider: fusionauth, group_by: body.id | HANDLER, debounce: 1s |
        | provider: okta, split: true | HANDLER |
        wal: { type: none } | provider: fusionauth | HANDLER |
        | provider: github | HANDLER |
        | provider: stripe | HANDLER, reply_timeout_ms: 1s | sinks[0].decisions=provider sinks[0].reply_headers=[stripe-version]",
    );
    for (keys, expected) in [
        ("", (true, false)),
        (", reply_timeout_ms: 1s", (true, true)),
        (", reply_timeout_ms: 1s, decisions: provider", (true, false)),
        (", reply_timeout_ms: 1s, decisions: none", (false, true)),
    ] {
        let config = load("", "provider: stripe", &format!("HANDLER{keys}"));
        let rule = &config.sources[0].replies[0];
        let found = (rule.decisions.is_some(), rule.replies_to_events);
        assert_eq!(found, expected, "{keys}");
    }
}

#[test]
fn a_later_sink_decides_what_the_filters_of_the_earlier_ones_leave_out() {
    for (sinks, expected) in [
        ("HANDLER, events: a; PLAIN; HANDLER; HANDLER", "s0 s2"),
        (
            "HANDLER, when: body.a; HANDLER, events: b; HANDLER",
            "s0 s1 s2",
        ),
        ("HANDLER; HANDLER, events: b", "s0"),
        ("HANDLER; HANDLER, events: b, reply_timeout_ms: 1s", "s1 s0"),
        ("HANDLER, events: a; HANDLER, decisions: none", "s0"),
        ("HANDLER, events: a, decisions: provider; HANDLER", "s0"),
    ] {
        let config = load("", "provider: fusionauth", sinks);
        let rules = config.sources[0].replies.iter();
        let names = Vec::from_iter(rules.map(|rule| rule.sink_name.as_str()));
        assert_eq!(names.join(" "), expected, "{sinks}");
    }
}

#[test]
fn an_adopted_handler_gets_what_conflicts_with_no_written_key() {
    check(
        "statuses success_when ].timeout_ms adopted",
        "| provider: mailgun | HANDLER | sinks[0].adopted=true sinks[0].permanent_statuses=[406] sinks[0].retry_statuses=[4xx] sinks[0].timeout_ms=300000
        | provider: mailgun | HANDLER, adopted: false |
        | provider: mailgun | PLAIN |
        | provider: mailgun | PLAIN, adopted: true, timeout_ms: 1s, retry_statuses: 4xx |
        | provider: mailgun | PLAIN, adopted: true, timeout_ms: 1s, permanent_statuses: 4XX |
        | provider: okta | PLAIN, adopted: true, timeout_ms: 1s | sinks[0].permanent_statuses=[4xx] sinks[0].retry_statuses=[408,429]
        | provider: okta | PLAIN, adopted: true, timeout_ms: 1s, permanent_statuses: 429 |
        | provider: slack | HANDLER, timeout_ms: 1s, max_response_bytes: 0 | sinks[0].adopted=true sinks[0].retry_statuses=[4xx]
        | provider: mailgun | HANDLER, timeout_ms: 1s, ordered: true | sinks[0].adopted=true
        | provider: github | PLAIN, adopted: true, timeout_ms: 1s, ordered: true, on_dead_letter: block | sinks[0].retry_statuses=[4xx]
        | provider: github, group_by: body.id | PLAIN, adopted: true, timeout_ms: 1s, ordered: true | sinks[0].retry_statuses=[4xx]
        | provider: telegram | HANDLER, adopted: false | sinks[0].timeout_ms=60000
        dispatch: { attempt_timeout_ms: 5s } | provider: github | HANDLER | sinks[0].adopted=true sinks[0].retry_statuses=[4xx]
        wal: { type: none } | provider: slack | HANDLER |",
    );
    check(
        "forward",
        "| provider: twilio | HANDLER | sinks[0].forward=[method,sub_path,query]
        | provider: twilio, sub_paths: true | HANDLER, method: put | sinks[0].forward=[query]
        | provider: twilio | HANDLER, forward: [] |
        | provider: twilio | PLAIN |",
    );
}

#[test]
fn an_adopted_handler_is_retried_for_as_long_as_by_its_provider() {
    check(
        "retry.",
        "| provider: stripe | HANDLER | retry.base_ms=1000 retry.max_attempts=880 retry.max_ms=600000 retry.on_duplicate=true
        | provider: github | HANDLER | retry.base_ms=10000 retry.max_attempts=160 retry.max_ms=3600000 retry.on_duplicate=true
        | provider: customerio, retry: { on_duplicate: false } | HANDLER | retry.base_ms=1000 retry.max_attempts=2032 retry.max_ms=600000
        | provider: github, retry: { max_ms: 500 } | HANDLER | retry.on_duplicate=true
        dispatch: { retry: { max_attempts: 3 } } | provider: github | HANDLER | retry.on_duplicate=true
        | provider: github | PLAIN |",
    );
}

#[test]
fn an_outage_suspends_only_a_default_limit_unless_its_length_is_set() {
    for (of_node, of_source, expected) in [
        ("", "", FOUR_DAYS_MS),
        ("max_attempts: 3", "", 0),
        ("", "max_attempts: 3", 0),
        ("outage_ms: 0", "", 0),
        ("outage_ms: 5s, max_attempts: 3", "max_attempts: 3", 5_000),
    ] {
        for sink in ["HANDLER", "PLAIN"] {
            let node = format!("dispatch: {{ retry: {{ {of_node} }} }}");
            let source = format!("provider: github, retry: {{ {of_source} }}");
            let config = load(&node, &source, sink);
            let found = config.dispatch.outage_ms_of(&config.catalog().in_file[0]);
            assert_eq!(found, expected, "{node} {source} {sink}");
        }
    }
}

#[test]
fn only_the_records_in_a_bucket_grow_with_the_largest_body() {
    let kafka = "kafka, kafka: { brokers: [b:9092] }";
    for (intake, source, expected) in [
        ("bucket", "provider: stripe", 25 * MIB + 65_536),
        ("bucket", "provider: elevenlabs", 50 * MIB + 65_536),
        (
            "bucket",
            "provider: github, max_body_bytes: 30MiB",
            30 * MIB + 65_536,
        ),
        (kafka, "provider: github", 10_000_000),
    ] {
        let node = format!("{DUAL}\nintake: {{ node_id: a, type: {intake} }}");
        let intake = load(&node, source, "PLAIN").intake.unwrap();
        assert_eq!(intake.max_record_bytes, expected, "{source}");
    }
}

#[test]
fn the_body_limit_of_a_preset_shrinks_to_fit() {
    let head = 32_768 + 65_536;
    let dual = format!("{DUAL}\nintake: {{ type: bucket, node_id: a }}");
    for (node, memory_mib, expected) in [
        ("", 4096, 25 * MIB),
        ("", 512, 25 * MIB),
        ("", 256, 128 * MIB / 100 * 10 - head),
        ("", 64, 8_000_000),
        ("wal: { segment_bytes: 16MiB }", 4096, 16 * MIB - head - 1),
        ("queue: { max_bytes: 10MiB }", 4096, 10 * MIB - head),
        (
            "dispatch: { max_inflight_bytes: 9MiB }",
            4096,
            9 * MIB - head,
        ),
        (&dual, 4096, 25 * MIB),
        (
            &dual.replace("node_id: a", "node_id: a, max_record_bytes: 10000000"),
            4096,
            10_000_000 - 65_536,
        ),
        (
            &dual.replace("node_id: a", "node_id: a, pending: { max_bytes: 16MiB }"),
            4096,
            16 * MIB - 65_536,
        ),
        ("http: { max_body_bytes: 1MiB }", 4096, MIB),
        ("http: { max_body_bytes: 60MiB }", 4096, 60 * MIB),
    ] {
        let node = format!("node: {{ cores: 2 }}\n{node}");
        let mut started = load(&node, "provider: github", "PLAIN");
        started.fit_memory(Some(MemoryLimit {
            bytes: memory_mib * MIB,
            origin: "the cgroup",
        }));
        let mut reloaded = load(&node, "provider: github", "PLAIN");
        reloaded.inherit_fit(&started);
        assert!(Config::diff(&started, &reloaded).is_empty());
        for config in [started, reloaded] {
            let limit = config.body_bytes(&config.sources[0]);
            assert_eq!(limit, expected, "{node} with {memory_mib} MiB");
            let shown =
                (limit > config.http.max_body_bytes).then(|| format!("max_body_bytes={limit}"));
            assert_eq!(implied(&config, "max_body"), shown.unwrap_or_default());
        }
    }
    let chosen = load("", "provider: github, max_body_bytes: 1000", "PLAIN");
    assert_eq!(chosen.body_bytes(&chosen.sources[0]), 1000);
}

#[test]
fn a_managed_source_gets_the_defaults_within_the_limits_of_the_node() {
    let sink = json!({ "type": "http", "url": "https://app.example/", "sign_as": "provider" });
    let settings = json!({ "provider": "github", "secret": "0123456789abcdef", "sinks": [sink] });
    for (file, expected) in [
        ("node: { cores: 1 }", (160, FOUR_DAYS_MS, 25 * MIB)),
        (
            "dispatch: { retry: { max_attempts: 3 } }\nhttp: { max_body_bytes: 1MiB }",
            (3, 0, MIB),
        ),
    ] {
        let config = for_test(file);
        let source = managed(&config, &settings);
        let found = (
            source.retry.max_attempts,
            config.dispatch.outage_ms_of(&source),
            config.body_bytes(source.as_written()),
        );
        assert_eq!(found, expected, "{file}");
        assert!(source.as_written().keeps_in_outage);
    }
}

#[test]
fn in_a_fleet_a_source_keeps_hooks_only_if_a_failure_has_no_consequence() {
    let fleet = "fleet: { shared: true }\nbackup: { enabled: true, signing_key: sixteen-bytes-or-more, store: { type: local, root: /b } }";
    for (provider, is_kept) in [("gitea", true), ("gitlab", false), ("slack", false)] {
        let config = load(fleet, &format!("provider: {provider}"), "PLAIN");
        assert_eq!(config.sources[0].keeps_in_outage, is_kept, "{provider}");
        for (own, expected) in [(None, is_kept), (Some("keep"), true)] {
            let sinks = [json!({ "type": "log" })];
            let mut settings =
                json!({ "provider": provider, "secret": "0123456789abcdef", "sinks": sinks });
            if let Some(own) = own {
                settings["on_intake_down"] = own.into();
            }
            let stored = ManagedSource::parse("acme", "a", 1, &settings).unwrap();
            let source = config.catalog().resolve_managed(stored.into());
            assert_eq!(config.keeps_in_outage(&source), expected, "{settings}");
        }
    }
}

#[test]
fn a_default_names_its_cause_and_is_no_part_of_the_fingerprint() {
    let config = load("", "provider: twilio", "HANDLER");
    let printed = config.to_yaml();
    for line in [
        "sub_paths: true # default of provider twilio",
        "decisions: \"provider\" # default of sign_as: provider",
        "max_attempts: 160 # default of an adopted handler",
        "outage_ms: 345600000 # default\n",
        "wait_for_owner: true # default\n",
    ] {
        assert!(printed.contains(line), "{line}");
    }
    let printed = load("", "provider: stripe", "PLAIN").to_yaml();
    for line in [
        "sub_paths: false # default\n",
        "on_intake_down: \"refuse\" # default\n",
        "on_fleet_down: \"refuse\" # default\n",
    ] {
        assert!(printed.contains(line), "{line}");
    }
    let mut without = config.clone();
    without
        .effective
        .retain(|entry| !matches!(entry.place, Place::Implied(_)));
    assert_eq!(config.sources_fingerprint(), without.sources_fingerprint());
}
