//! Tests that no output reveals a secret, using a canary value in every secret key.

use serde_json::json;

use super::super::key::Key;
use super::super::table::rows;
use super::*;
use crate::testing::{CANARY, every_secret};

#[test]
fn a_canary_in_every_hidden_key_is_never_printed() {
    let yaml = every_secret("");
    let loaded = load_text(&yaml, &[]).unwrap_or_else(|e| panic!("{e}"));
    // Check that every secret key is set, so that the assertions below are not vacuous.
    for key in rows().filter(|k| k.hidden()) {
        let concrete = key.path.replace(".#", "[").replace('*', "");
        let name = concrete.rsplit('.').next().unwrap();
        assert!(
            yaml.contains(&format!("{name}:")),
            "{} is not in the document",
            key.path
        );
    }
    let config = &loaded.config;
    let printed = [
        config.to_yaml(),
        config.to_json().to_string(),
        format!("{loaded:?}"),
        format!("{loaded:#?}"),
        format!("{:?}", config.effective),
        loaded.summary_json().to_string(),
        loaded.warning_lines().join("\n"),
        format!("{:?}", Config::diff(config, &Config::tryout())),
    ];
    for text in printed {
        assert!(!text.contains("CANARY"), "{text}");
        // The canary must not appear as the `Debug` output of its bytes either.
        assert!(!text.contains("67, 65, 78, 65, 82, 89"), "{text}");
    }
    assert!(
        config.to_yaml().matches(REDACTED).count() >= 14,
        "{}",
        config.to_yaml()
    );
}

#[test]
fn no_error_holds_the_canary() {
    let spoils = [
        every_secret(", sync: x"),
        every_secret("").replace(CANARY, "CANARY*"),
        every_secret("").replace("redis://", "CANARY"),
        every_secret("").replace("https://h", "ftp://h"),
        every_secret("").replace("type: http, url: '", "type: http, url: 'CANARY"),
        every_secret("")
            .replace("authorization: ", "authorization: [")
            .replace(
                ", secret: \"CANARYCANARYCANARYCANARY\" }\n      - { type: kafka",
                "] }\n      - { type: kafka",
            ),
        every_secret("").replace("token: \"", "token: \"ü"),
        every_secret("").replace("token: \"", "token: \"${CANARY_UNSET}"),
        every_secret("").replace("signing_key: ", "signing_key: [["),
        every_secret("").replace("password: \"CANARY", "password: \t\"CANARY\u{1}"),
    ];
    for yaml in spoils {
        let error = build(yaml.as_bytes(), Origin::File("f".into()), &Env::default()).err();
        let Some(error) = error else {
            panic!("accepted:\n{yaml}")
        };
        for text in [
            error.to_string(),
            format!("{error:?}"),
            error.to_json().to_string(),
        ] {
            // The name of a variable is not a secret.
            assert!(
                !text.replace("CANARY_UNSET", "").contains("CANARY"),
                "{text}"
            );
        }
    }
}

#[test]
fn read_token_needs_a_different_admin_token() {
    for (yaml, message) in [
        ("admin: { read_token: r }", "requires admin.token"),
        ("admin: { token: r, read_token: r }", "must differ"),
        (
            "admin: { token: a, read_token: r r }",
            "contains a character",
        ),
    ] {
        let error = load_text(yaml, &[]).unwrap_err().to_string();
        assert!(
            error.contains(&format!("admin.read_token: {message}")),
            "{error}"
        );
    }
}

#[test]
fn a_variable_that_holds_a_secret_is_named_and_not_shown() {
    let yaml = "http: { port: '${S}', prefix: '${S}' }\nwal: { type: '${S}' }\negress: { allow: '${S}' }\n";
    let text = load_text(yaml, &[("S", "CANARY CANARY")])
        .unwrap_err()
        .to_string();
    assert!(
        !text.contains("CANARY") && text.contains("the value of \"${S}\""),
        "{text}"
    );
    let text = load_text(
        "admin: { ip: 0.0.0.0 }",
        &[("ANKUSA_ADMIN_TOKEN", "CANARY CANARY")],
    )
    .unwrap_err()
    .to_string();
    assert!(
        text.contains("ANKUSA_ADMIN_TOKEN: admin.token: ") && !text.contains("CANARY"),
        "{text}"
    );
}

#[test]
fn what_print_config_prints_can_be_a_file_again_and_never_with_hidden_secrets() {
    let open = "http: { ip: 127.0.0.1 }\nsources:\n  a:\n    verify: { type: none }\n    dedupe: { json: id }\n    sinks: [ { type: log } ]\n";
    let values = |loaded: &Loaded| -> Vec<_> {
        let entries = loaded.config.effective.iter();
        entries.map(|e| (e.path.clone(), e.value.clone())).collect()
    };
    let first = load_text(open, &[]).unwrap_or_else(|e| panic!("{e}"));
    let again = load_text(&first.config.to_yaml(), &[]).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(values(&first), values(&again));
    let hidden = "admin: { token: a-token-of-some-length }\nsources:\n  a:\n    verify: { type: github, secret: [ one-of-16-bytes-, two-of-16-bytes- ] }\n    sinks: [ { type: http, url: \"https://a.example/secret\", allow_unsigned: true, headers: { x-key: k } } ]\n";
    let loaded = load_text(hidden, &[]).unwrap_or_else(|e| panic!("{e}"));
    let faults = problems(&loaded.config.to_yaml(), &[]);
    assert_eq!(faults.len(), 4, "{faults:#?}");
    assert!(faults.iter().all(|f| f.contains("print-config shows")));
}

#[test]
fn a_secret_prints_as_redacted() {
    let secret = Secret::from("CANARY");
    assert_eq!(
        (format!("{secret}"), format!("{secret:?}")),
        (REDACTED.to_string(), REDACTED.to_string())
    );
    assert_eq!(
        (secret.expose_str(), secret.len(), secret.is_empty()),
        ("CANARY", 6, false)
    );
}

#[test]
fn keys_that_sound_secret_are_hidden() {
    for key in rows() {
        let sounds = [
            "secret",
            "password",
            "token",
            "credential",
            "signing_key",
            "redis_url",
            "access_key",
        ];
        let plain: &[&str] = &[
            "sources.*.verify.secret_decode",
            "sources.*.verify.token_is_body",
            "intake.kafka.sasl.token_file",
            "sources.*.sinks.#.sasl.token_file",
            // Only its origin is shown, as for a sink's `url`.
            "sources.*.sinks.#.auth.token_url",
        ];
        if sounds.iter().any(|s| key.name().contains(s)) && !plain.contains(&key.path) {
            assert!(Key::hidden(key), "{}", key.path);
        }
    }
}

/// With `${STRIPE_WHSEC_OLD:-whsec_none}` as a second secret and the variable unset, anyone who knows the
/// default can sign requests.
#[test]
fn an_optional_secret_of_a_list_is_left_out_and_a_published_one_is_a_warning() {
    let of = |secret: &str| {
        let yaml = format!(
            "http: {{ ip: 127.0.0.1 }}\nsources: {{ a: {{ verify: {{ type: stripe, secret: {secret} }}, sinks: [ {{ type: log }} ] }} }}"
        );
        let loaded = load_text(&yaml, &[("SET", "CANARYCANARYCANARY"), ("EMPTY", "")]);
        let loaded = loaded.unwrap_or_else(|e| panic!("{e}"));
        let secrets = loaded.config.sources[0].verify.secrets().to_vec();
        (secrets, loaded.warning_lines())
    };
    let one = vec![Secret::from("CANARYCANARYCANARY")];
    for list in [
        "['${SET}', '${OLD:-}']",
        "['${OLD:-}', '${EMPTY:-}', '${SET}']",
        "['${SET:-whsec_none}', '${OLD:-}']",
    ] {
        assert_eq!(of(list), (one.clone(), vec![]), "{list}");
    }
    let (secrets, warnings) = of("['${SET}', '${OLD:-whsec_none}']");
    assert_eq!(secrets.len(), 2);
    assert_eq!(
        warnings,
        [
            "f:2:49: sources.a.verify.secret: the value of \"${OLD:-whsec_none}\" is its default, so anyone who reads this file can forge requests; for an optional list entry write ${NAME:-}"
        ]
    );
    assert_eq!(
        of("['${SET}', short]").1,
        ["f:2:49: sources.a.verify.secret: one of them is shorter than 16 bytes"]
    );
    assert_eq!(
        of("15-bytes-of-key").1,
        ["f:2:49: sources.a.verify.secret: is shorter than 16 bytes"]
    );
    assert_eq!(of("16-bytes-of-key!").1, Vec::<String>::new());
}

#[test]
fn a_short_secret_of_a_sink_is_a_warning_by_its_decoded_bytes() {
    // The decoded key has 15 bytes, although its text is longer than 16.
    let yaml = "sources: { a: { verify: { type: none }, sinks: [ { type: http, url: 'https://h.example', secret: whsec_MTUtYnl0ZXMtb2Yta2V5 } ] } }";
    let lines = load_text(yaml, &[]).map(|l| l.warning_lines());
    let lines = lines.unwrap_or_else(|e| panic!("{e}"));
    assert!(
        lines
            .iter()
            .any(|l| l.ends_with("sources.a.sinks[0].secret: is shorter than 16 bytes")),
        "{lines:?}"
    );
}

#[test]
fn every_secret_is_read_from_an_edited_environment_file() {
    let dir = tempfile::tempdir().unwrap();
    let variables = dir.path().join("env");
    std::fs::write(&variables, format!("S={CANARY}\nT=a\nGONE=a")).unwrap();
    let process = Env::of(&[
        (env_edits::VARIABLE, variables.to_str().unwrap()),
        ("S", CANARY),
        ("T", "overridden"),
        ("GONE", "a"),
    ]);
    let mut file = env_edits::EnvFile::of(&process).unwrap();
    let new = CANARY.to_lowercase();
    let edits = format!("S={new}\nT=b\nANKUSA_LOG_LEVEL=debug\nAWS_REGION=b\nUNUSED=b");
    std::fs::write(&variables, edits).unwrap();
    file.refresh().unwrap();
    let env = file.apply(process.clone());
    assert_eq!(env.for_secrets().vars["T"], "overridden");
    assert!(env.for_secrets().get("GONE").is_none());

    let restarted = Env::of(&[("S", &new)]);
    for key in rows().filter(|key| key.hidden()) {
        let value = match key.kind {
            key::Kind::Pairs(_) => json!({ "a": "${S}" }),
            _ => json!("${S}"),
        };
        let yaml = key.path.rsplit('.').fold(value, |inner, name| match name {
            "#" => json!([inner]),
            _ => json!({ name.replace('*', "a"): inner }),
        });
        let (root, _) = tree::parse(yaml.to_string().as_bytes());
        let read = |env| walk::walk(&root, env).found;
        assert_eq!(read(&env), read(&restarted), "{}", key.path);
        assert_ne!(read(&env), read(&process), "{}", key.path);
    }
}
