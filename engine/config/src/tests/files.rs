//! Tests of the warnings about missing files that a configuration refers to.

use super::super::files::{missing, missing_for_kafka};
use super::*;

fn lines(yaml: &str) -> Vec<String> {
    let loaded = load_text(yaml, &[]).unwrap();
    let missing = missing(&loaded.config).into_iter();
    missing.map(|w| format!("{}: {}", w.path, w.text)).collect()
}

#[test]
fn a_file_sink_whose_folder_is_not_there_is_named() {
    let of = |path: &str| {
        lines(&format!(
            "sources: {{ a: {{ verify: {{ type: none }}, sinks: [ {{ type: file, path: {path} }} ] }} }}"
        ))
    };
    let absent = "sources.a.sinks[0].path: the directory /no/such does not exist: deliveries fail until it is created";
    assert_eq!(of("/no/such/hooks.ndjson"), [absent]);
    for there in ["/tmp/hooks.ndjson", "hooks.ndjson"] {
        assert_eq!(of(there), Vec::<String>::new(), "{there}");
    }
}

#[test]
fn files_of_the_intake_log_that_cannot_be_read_are_named_and_stop_no_load() {
    let yaml = "wal: { type: dual }
backup: { enabled: true, max_age_ms: 1h, store: { type: local, root: ./b }, signing_key: 0123456789abcdef }
intake:
  node_id: n
  type: kafka
  kafka:
    brokers: 'b:1'
    ssl: { ca: /no/ca, cert: /proc, key: /proc/version }
    sasl: { mechanism: oauthbearer, token_file: /no/token }
sources: {}
";
    assert_eq!(
        lines(yaml),
        [
            "intake.kafka.ssl.ca: /no/ca cannot be read: No such file or directory (os error 2)",
            "intake.kafka.ssl.cert: /proc cannot be read: Is a directory (os error 21)",
            "intake.kafka.sasl.token_file: /no/token cannot be read: No such file or directory (os error 2)",
        ]
    );
    let config = load_text(yaml, &[]).unwrap().config;
    let first = missing_for_kafka(&config.intake.unwrap().kafka).unwrap();
    assert!(first.starts_with("intake.kafka.ssl.ca: /no/ca"), "{first}");
    let token_alone = yaml
        .replace("/no/ca", "/proc/version")
        .replace("cert: /proc,", "cert: /proc/stat,");
    let config = load_text(&token_alone, &[]).unwrap().config;
    assert_eq!(missing_for_kafka(&config.intake.unwrap().kafka), None);
}
