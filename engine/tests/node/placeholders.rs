//! Placeholders in place of secrets, and the keys that errors and warnings name.

use std::path::Path;

use ankusa_engine::config::{Env, load_bytes};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::described::agrees;
use super::harness::*;

const SOURCES: &str = "/v1/tenants/acme/sources";
const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }\nsource_store: { type: persistent }\n";
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// One per line.
const PLACEHOLDERS: &str = r#"${STRIPE_WHSEC}
${STRIPE_WHSEC:-}
whsec_${KEY}
${file:/run/secrets/stripe}
${{ secrets.STRIPE }}
"${STRIPE_WHSEC}"
$STRIPE_WHSEC
$stripe_secret
$env:STRIPE
$(STRIPE_WHSEC)
$(cat /run/secrets/stripe)
`cat secret.txt`
{{ .Values.stripe.secret }}
{{stripe_secret}}
{{resolve:secretsmanager:stripe}}
<%= ENV['STRIPE'] %>
#{StripeSecret}#
((stripe-secret))
%STRIPE_WHSEC%
%(stripe_secret)s
%{hiera('stripe')}
__STRIPE_WHSEC__
@STRIPE_WHSEC@
<your signing secret>
<no value>
{secret}
vault:secret/data/stripe#whsec
op://prod/stripe/whsec
ref+vault://prod/stripe
arn:aws:secretsmanager:eu-west-1:123456789012:secret:stripe
projects/shop/secrets/stripe/versions/1
@Microsoft.KeyVault(SecretUri=https://example.invalid/)
ENC[AES256_GCM,data:Tr7o=,type:str]
file:///run/secrets/stripe
/run/secrets/shopify_secret
/run/secrets/StripeSecret
/prod/stripe/whsec
./secret.txt
secrets/stripe.txt
$CREDENTIALS_DIRECTORY/stripe
%d/stripe
CHANGE_ME
whsec_...
whsec_xxxxxxxxxxxxxxxx
your-webhook-secret
undefined"#;

/// The errors of a configuration, or else its warnings. `${SECRET}` is `secret`.
fn messages(yaml: &str, secret: &str) -> Vec<String> {
    let env = Env::of(&[("SECRET", secret)]);
    load_bytes(yaml.as_bytes(), Path::new("f"), &env)
        .map_or_else(|error| error.lines(), |loaded| loaded.warning_lines())
}

fn stripe_messages(secret: &str) -> Vec<String> {
    let yaml =
        "sources: { a: { provider: stripe, secret: '${SECRET}', sinks: [ { type: log } ] } }";
    messages(yaml, secret)
}

fn stripe(secret: Value) -> Value {
    json!({ "name": "pay", "provider": "stripe", "secret": secret, "sinks": [{ "type": "log" }] })
}

#[test]
fn the_file_warns_about_every_form() {
    for placeholder in PLACEHOLDERS.lines() {
        let lines = stripe_messages(placeholder);
        assert!(
            matches!(&lines[..], [line] if line.contains("sources.a.secret: looks like a") || line.contains("sample text")),
            "{placeholder}: {lines:?}"
        );
    }
    let lines = messages("admin: { token: '{{admin_token}}' }", "");
    assert!(lines[0].contains("admin.token: looks like"), "{lines:?}");
}

#[test]
fn generated_secrets_are_not_taken_for_placeholders() {
    let mut state = 1u64;
    let mut byte = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 56) as u8
    };
    let mut secrets: Vec<String> = Vec::new();
    for round in 0..500 {
        let mut bytes: Vec<u8> = (0..30).map(|_| byte()).collect();
        if round % 2 == 0 {
            // In base64, this starts with a slash.
            bytes[0] = 0xff;
        }
        let printable = bytes.iter().map(|byte| char::from(b'!' + byte % 94));
        let hex = bytes.iter().map(|byte| format!("{byte:02x}"));
        secrets.extend([
            STANDARD.encode(&bytes),
            URL_SAFE_NO_PAD.encode(&bytes),
            printable.collect(),
            hex.collect(),
        ]);
    }
    let names: Vec<_> = (0..50).map(|n| format!("S{n}")).collect();
    let source = |(n, name)| {
        format!(
            "  s{n}: {{ provider: stripe, secret: '${{{name}}}', sinks: [ {{ type: log }} ] }}\n"
        )
    };
    let yaml = format!(
        "sources:\n{}",
        names.iter().enumerate().map(source).collect::<String>()
    );
    for secrets in secrets.chunks_exact(names.len()) {
        let pairs = names.iter().zip(secrets);
        let pairs: Vec<_> = pairs
            .map(|(name, secret)| (&name[..], &secret[..]))
            .collect();
        let loaded = load_bytes(yaml.as_bytes(), Path::new("f"), &Env::of(&pairs));
        assert_eq!(loaded.unwrap().warning_lines(), [""; 0], "{secrets:?}");
    }
}

#[test]
fn messages_name_the_key_as_it_was_written() {
    for (yaml, key) in [
        (
            "sources: { a: { provider: stripe, secret: '', sinks: [ { type: log } ] } }",
            "sources.a.secret",
        ),
        (
            "sources: { a: { provider: stripe, verify: { secret: '' }, sinks: [ { type: log } ] } }",
            "sources.a.verify.secret",
        ),
        (
            "sources: { a: { provider: meta, secret: s, verify_token: '', sinks: [ { type: log } ] } }",
            "sources.a.verify_token",
        ),
        (
            "sources: { a: { provider: sendgrid, public_key: abc, sinks: [ { type: log } ] } }",
            "sources.a.public_key",
        ),
        (
            "sources: { a: { provider: sns, topic_arn: [], sinks: [ { type: log } ] } }",
            "sources.a.topic_arn",
        ),
        (
            "compat: reference\negress: { allow_insecure_http: maybe }",
            "egress.allow_insecure_http",
        ),
    ] {
        let lines = messages(yaml, "");
        assert!(lines[0].contains(&format!(": {key}: ")), "{lines:?}");
    }
}

#[test]
fn the_api_refuses_placeholders_and_returns_warnings() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], SETTINGS, "");
    let refuses = |source: &Value, key: &str, reason: &str| {
        let (status, answer) = node.order("POST", SOURCES, source);
        assert_eq!(
            (status, &answer["key"]),
            (400, &json!(key)),
            "{source}: {answer}"
        );
        assert!(
            answer["message"].as_str().unwrap().contains(reason),
            "{answer}"
        );
    };
    for placeholder in PLACEHOLDERS.lines() {
        refuses(
            &stripe(json!([SECRET, placeholder])),
            "secret",
            "send the secret itself",
        );
    }
    refuses(&stripe(json!("[REDACTED]")), "secret", "that the API shows");

    let url = format!("http://{}/", sink.address);
    let http =
        |headers| json!({ "type": "http", "url": url, "secret": SECRET, "headers": headers });
    for (sink, key) in [
        (
            json!({ "type": "http", "url": url, "secret": "${SINK}" }),
            "secret",
        ),
        (
            http(json!({ "Authorization": "Bearer ${TOKEN}" })),
            "headers.Authorization",
        ),
        (
            http(json!({ "x-api-key": "/run/secrets/key" })),
            "headers.x-api-key",
        ),
        (http(json!({ "x-other": "{{ key }}" })), "headers.x-other"),
        (
            json!({ "type": "nats", "servers": sink.address.to_string(), "subject": "a", "auth": { "token": "${TOKEN}" } }),
            "auth.token",
        ),
    ] {
        let mut source = stripe(json!(SECRET));
        source["sinks"] = json!([sink]);
        refuses(&source, &format!("sinks[0].{key}"), "looks like");
    }
    let mut source = stripe(json!(SECRET));
    (source["provider"], source["verify_token"]) = (json!("meta"), json!("${TOKEN}"));
    refuses(&source, "verify_token", "looks like");

    let mut source = stripe(json!("sk_live_0123456789abcdef"));
    source["sinks"] = json!([http(
        json!({ "accept": "application/json", "x-note": "costs ${PRICE}" })
    )]);
    let (status, created) = node.order("POST", SOURCES, &source);
    let warnings = created["warnings"].as_array().unwrap();
    let keys: Vec<_> = warnings.iter().map(|warning| &warning["key"]).collect();
    assert_eq!(status, 201);
    assert_eq!(keys, ["sinks[0].headers.x-note", "secret"]);
    assert!(
        warnings[1]["message"]
            .as_str()
            .unwrap()
            .contains("Stripe API key")
    );
    let (_, doc) = node.get("/openapi.json");
    let schema = &doc["components"]["schemas"]["Source"]["properties"]["warnings"];
    agrees(&doc, schema, &created["warnings"], "warnings");

    let path = format!("{SOURCES}/pay");
    assert_eq!(node.order("PUT", &path, &stripe(json!("${KEY}"))).0, 400);
    assert_eq!(
        node.order("PUT", &path, &stripe(json!(SECRET))).1["warnings"],
        json!([])
    );
}

#[test]
fn the_reference_api_refuses_a_placeholder_that_it_would_encode() {
    let sink = Sink::start(200);
    let node = Node::start_as(
        sink.address,
        &[],
        &format!("{SETTINGS}compat: reference\n"),
        "",
    );
    let url = format!("http://{}/", sink.address);
    for (sink, key) in [
        (
            json!({ "type": "http", "url": url, "secret": "${SINK}" }),
            "sinks[0].secret",
        ),
        (
            json!({ "type": "http", "url": url, "secret": SECRET, "publish_timeout_ms": 1 }),
            "sinks[0].publish_timeout_ms",
        ),
    ] {
        let (status, answer) =
            node.order("POST", SOURCES, &json!({ "name": "pay", "sinks": [sink] }));
        assert!(
            status == 400 && answer.to_string().contains(key),
            "{answer}"
        );
    }
}
