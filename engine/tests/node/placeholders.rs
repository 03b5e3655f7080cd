//! Placeholders in place of secrets, and the keys that errors and warnings name.

use std::path::Path;

use ankusa_config::{Env, load_bytes};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::commands::expect;
use super::described::agrees;
use super::harness::*;
use super::managed::edit;
use super::reload::problem;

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

/// Sends a hook that is signed as Shopify signs it, and returns the status.
fn send_signed(node: &Node, source: &str, secret: &str) -> u16 {
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, secret.as_bytes());
    let signature = STANDARD.encode(aws_lc_rs::hmac::sign(&key, b"{}"));
    let header = format!("x-shopify-hmac-sha256: {signature}\r\n");
    post_to(node.ingest, &format!("/webhooks/{source}"), &header, b"{}").0
}

fn shopify(name: &str, settings: &str) -> String {
    format!("  {name}: {{ provider: shopify, {settings}, sinks: [ {{ type: log }} ] }}\n")
}

#[test]
fn a_placeholder_verifies_nothing_and_the_other_sources_are_served() {
    let placeholders = [
        "{{ shopify_secret }}",
        "$(SHOPIFY_SECRET)",
        "/run/secrets/shopify",
        "changeme",
        "undefined",
    ];
    let real = ["/k9Xq+Lm2/aZ7bT0pWc4Yh==", "p@ss/w0rd!{x}%Tz#9(Lq)"];
    let mut sources = String::new();
    for (i, secret) in placeholders.iter().chain(&real).enumerate() {
        sources += &shopify(&format!("s{i}"), &format!("secret: '{secret}'"));
    }
    sources += &shopify("rotated", &format!("secret: [changeme, '{SECRET}']"));
    sources += &shopify("kept", "secret: changeme, on_verify_failure: quarantine");
    let node = Node::start_as(Sink::start(200).address, &[], "", &sources);
    for (i, secret) in placeholders.iter().enumerate() {
        let source = format!("s{i}");
        assert_eq!(send_signed(&node, &source, secret), 503, "{secret}");
        assert_eq!(send_signed(&node, &source, SECRET), 503, "{secret}");
    }
    let large = vec![b' '; 100_000];
    assert_eq!(post_to(node.ingest, "/webhooks/s3", "", &large).0, 503);
    assert_eq!(send_signed(&node, "s5", real[0]), 200);
    assert_eq!(send_signed(&node, "s6", real[1]), 200);
    assert_eq!(send_signed(&node, "rotated", "changeme"), 401);
    assert_eq!(send_signed(&node, "rotated", SECRET), 200);
    send_signed(&node, "kept", "changeme");
    assert_eq!(
        node.get("/v1/quarantine").1["items"][0]["reason"],
        "bad_secret"
    );
    let closed = problem(&node, "source_closed");
    assert_eq!(closed["severity"], "error");
    assert!(closed["advice"].to_string().contains("resend"), "{closed}");
    node.until("the refusals", || {
        assert_eq!(send_signed(&node, "s3", SECRET), 503);
        !problem(&node, "hooks_unavailable").is_null()
    });
    let refusals = problem(&node, "hooks_unavailable");
    assert_eq!(refusals["redundant"], true);
    assert!(
        refusals["message"].to_string().contains("was closed"),
        "{refusals}"
    );
    let errors = ["s0.secret: looks like", "rotated.secret: looks like"];
    expect(&node, "check-config", 78, &errors);

    node.config(&shopify("s3", &format!("secret: '{SECRET}'")));
    expect(&node, "reload", 0, &[]);
    assert_eq!(send_signed(&node, "s3", SECRET), 200);
    assert!(problem(&node, "source_closed").is_null());
    edit(&node, SECRET, "changeme");
    expect(&node, "reload", 78, &["verifies nothing"]);
    assert_eq!(send_signed(&node, "s3", SECRET), 200);
}

const LEAKED: &str = "a-secret-that-has-leaked";

/// A node with a closed source of each kind, and with [`LEAKED`] alone and beside a placeholder.
fn with_unsafe_settings() -> Node {
    let keys = format!("http://{}/keys", free_port());
    let sources = [
        shopify("closed", "secret: changeme"),
        shopify("alone", &format!("secret: {LEAKED}")),
        shopify("listed", &format!("secret: [todo, {LEAKED}]")),
        format!(
            "  any: {{ verify: {{ type: jwt, jwks_url: '{keys}', issuer: accounts.google.com, audience: a }}, sinks: [ {{ type: log }} ] }}\n"
        ),
        format!(
            "  q: {{ verify: none, sinks: [ {{ name: dev, type: pull, secret: [{}, {SECRET}] }} ] }}\n",
            "x".repeat(32)
        ),
    ];
    let settings = format!("pull: {{ port: {} }}\n", free_port().port());
    Node::start_as(Sink::start(200).address, &[], &settings, &sources.concat())
}

#[test]
fn an_unchanged_placeholder_blocks_no_revocation() {
    let node = with_unsafe_settings();
    edit(&node, LEAKED, SECRET);
    edit(&node, "{ name: dev,", "{ type: log }, { name: dev,");
    expect(&node, "reload", 0, &["closed.secret: looks like"]);
    for source in ["alone", "listed"] {
        assert_eq!(send_signed(&node, source, LEAKED), 401);
        assert_eq!(send_signed(&node, source, SECRET), 200);
    }
    assert_eq!(send_signed(&node, "closed", "changeme"), 503);
    let change = "source add-sink alone --sink app --to http://127.0.0.1:1/";
    expect(&node, change, 0, &[]);
    expect(&node, "check-config", 78, &["closed.secret: looks like"]);
}

#[test]
fn a_new_or_changed_placeholder_fails_a_reload() {
    let node = with_unsafe_settings();
    let running = std::fs::read_to_string(node.file()).unwrap();
    for (from, to, key) in [
        ("secret: changeme", "secret: replaceme", "closed.secret"),
        ("[todo,", "[todo, changeme,", "listed.secret"),
        ("  closed:", "  renamed:", "renamed.secret"),
        ("  any:", "  other:", "other.verify"),
        ("name: dev", "name: prod", "q.sinks[0].secret"),
    ] {
        std::fs::write(node.file(), running.replace(from, to)).unwrap();
        expect(&node, "reload", 78, &[key]);
    }
    let change = "source add-sink alone --sink app --to http://127.0.0.1:1/";
    let said = expect(&node, change, 1, &["q.sinks[0].secret: looks like"]);
    assert!(!said.contains("\\n"), "{said}");
}

#[test]
fn a_closed_source_with_a_quarantine_needs_one_alert_which_advises_the_release() {
    let source = shopify("kept", "secret: changeme, on_verify_failure: quarantine");
    let node = Node::start_as(Sink::start(200).address, &[], "", &source);
    node.until("the quarantined requests", || {
        assert_eq!(send_signed(&node, "kept", SECRET), 202);
        !problem(&node, "source_quarantining").is_null()
    });
    assert_eq!(problem(&node, "source_quarantining")["redundant"], true);
    let advice = problem(&node, "source_closed")["advice"].to_string();
    assert!(advice.contains("quarantine release"), "{advice}");
    assert!(!advice.contains("resend"), "{advice}");

    edit(&node, "changeme", SECRET);
    expect(&node, "reload", 0, &[]);
    expect(&node, "quarantine release --source kept --wait", 0, &[]);
    node.until_is("/v1/wal", "/wal/hooks", 0);
    assert_eq!(node.get("/v1/quarantine").1["items"], json!([]));
    assert!(problem(&node, "source_closed").is_null());
}

#[test]
fn a_placeholder_opens_neither_the_admin_port_nor_a_queue() {
    const TOKEN: &str = "$(ANKUSA_ADMIN_TOKEN)";
    const QUEUE_SECRET: &str = "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";
    let port = free_port();
    let sources = format!(
        "  q: {{ verify: none, sinks: [ {{ name: dev, type: pull, secret: [{QUEUE_SECRET}, {SECRET}] }} ] }}\n"
    );
    let settings = format!("pull: {{ port: {} }}\n", port.port());
    let mut node = Node::start_as(Sink::start(200).address, &[], &settings, &sources);
    expect(&node, "check-config", 78, &["sinks[0].secret: looks like"]);
    let log = node.dir.path().join("listen.log");
    let mut listen = binary();
    listen.args(["listen", "--queue", &format!("http://{port}/default/q/dev")]);
    listen.args(["--forward-to", &format!("http://{}/", node.sink)]);
    listen.stderr(std::fs::File::create(&log).unwrap());
    let mut listen = listen.env("PULL_SECRET", QUEUE_SECRET).spawn().unwrap();
    let printed = || std::fs::read_to_string(&log).unwrap();
    let is_refused = || printed().contains("is not a secret of").then_some(());
    let refusal = ankusa_harness::poll(WAIT_TIMEOUT, is_refused);
    let _ = ankusa_harness::process::kill(&mut listen);
    assert!(refusal.is_some(), "{}", printed());

    node.stop();
    edit(&node, "admin: {", &format!("admin: {{ token: '{TOKEN}',"));
    node.child = node.run_again();
    node.until("ready", || {
        node.call(node.ingest, "GET", "/ready", None).0 == 200
    });
    node.post("app", &json!({}));
    let header = format!("authorization: Bearer {TOKEN}\r\n");
    let (status, _, body) = post_to(node.admin, "/v1/access/links", &header, b"");
    assert!(status == 401 && body.contains("verifies nothing"), "{body}");
    expect(&node, "check-config", 78, &["admin.token: looks like"]);
}

#[test]
fn a_source_that_accepts_any_google_account_is_closed() {
    let keys = format!("http://{}/keys", free_port());
    let verify = json!({ "type": "jwt", "jwks_url": keys, "issuer": "accounts.google.com", "audience": "a" });
    let mut source = json!({ "verify": verify, "sinks": [{ "type": "log" }] });
    let sources = format!("  any: {source}\n");
    let node = Node::start_as(Sink::start(200).address, &[], SETTINGS, &sources);
    assert_eq!(post_to(node.ingest, "/webhooks/any", "", b"{}").0, 503);
    let error = ["sources.any.verify: every Google account"];
    expect(&node, "check-config", 78, &error);
    source["name"] = "any".into();
    let (status, answer) = node.order("POST", SOURCES, &source);
    assert_eq!((status, &answer["key"]), (400, &json!("verify")));

    edit(
        &node,
        "\"audience\"",
        "\"claims\":{\"sub\":\"1\"},\"audience\"",
    );
    expect(&node, "reload", 0, &[]);
    assert_eq!(post_to(node.ingest, "/webhooks/any", "", b"{}").0, 401);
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
