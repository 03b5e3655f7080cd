//! Checks that the seeds draw every key of a source or a sink that can decide whether an event arrives.

use std::collections::BTreeSet;

use serde_json::Value;

use super::setup::{File, Setup};

/// The keys that are not drawn, by reason. A name also stands for the keys below it.
const NOT_DRAWN: [(&str, &str); 8] = [
    (
        "they decide whether a request is stored, and have no effect afterwards",
        "allow_from public_url max_body_bytes sub_paths methods handshakes verify",
    ),
    (
        "they change only a response or a warning",
        "response expect_every_ms",
    ),
    (
        "they stand for other keys",
        "provider secret username public_key verify_token webhook_id topic_arn jwks audience service_account \
         dedupe.preset event_type.preset",
    ),
    (
        "they read the same value as a drawn key from another part of the request",
        "dedupe.form dedupe.parts[].form event_type.header event_type.form event_type.parts[].header \
         event_type.parts[].form",
    ),
    (
        "a decision is not owed to its sink; `decisions.rs` has its own faults",
        "sinks[].decisions",
    ),
    ("it makes the provider send a request again", "backfill"),
    (
        "they change what a message contains",
        "forward_headers sinks[].method sinks[].headers sinks[].key sinks[].key_from \
         sinks[].message sinks[].message_group_id sinks[].ordering_key sinks[].signed_url",
    ),
    (
        "they describe a destination, which confirms, fails or rejects like the simulated one",
        "sinks[].tls sinks[].auth sinks[].path sinks[].max_record_bytes sinks[].topic sinks[].endpoint \
         sinks[].brokers sinks[].compression sinks[].ssl sinks[].sasl sinks[].servers sinks[].subject sinks[].table \
         sinks[].queue_url sinks[].region sinks[].access_key_id sinks[].secret_access_key \
         sinks[].session_token sinks[].exchange sinks[].exchange_type sinks[].routing_key sinks[].stream \
         sinks[].project sinks[].token sinks[].wait_replicas sinks[].max_length",
    ),
];

fn add_keys(value: &Value, path: &str, keys: &mut BTreeSet<String>) {
    keys.insert(
        path.trim_start_matches('.')
            .replace("index.order", "index.<name>"),
    );
    for (name, member) in value.as_object().into_iter().flatten() {
        add_keys(member, &format!("{path}.{name}"), keys);
    }
    for item in value.as_array().into_iter().flatten() {
        add_keys(item, &format!("{path}[]"), keys);
    }
}

#[test]
fn every_source_and_sink_key_is_drawn_or_listed() {
    let (mut drawn, file) = (
        BTreeSet::new(),
        File {
            is_revised: true,
            ..File::default()
        },
    );
    for setup in (1..=100).map(Setup::draw) {
        for source in &setup.sources {
            add_keys(&source.settings(&setup, file), "", &mut drawn);
        }
    }
    let reference = ankusa_config::reference();
    let keys = reference
        .lines()
        .filter_map(|line| line.strip_prefix("| `sources.<name>.")?.split('`').next());
    let mut keys = Vec::from_iter(keys.filter(|key| !drawn.contains(*key)));
    for name in NOT_DRAWN.iter().flat_map(|(_, names)| names.split(' ')) {
        let is_below = |key: &mut &str| {
            key.strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        assert!(
            keys.extract_if(.., is_below).count() > 0,
            "{name} is listed, but it is drawn or does not exist"
        );
    }
    assert!(
        keys.is_empty(),
        "draw {keys:?} in setup.rs, or list them with the reason that they cannot lose an event"
    );
}
