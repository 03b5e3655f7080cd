//! Overrides of presets, errors and warnings, and the examples in the documentation.

mod defaults;

use ankusa_config::DedupeKeyFrom;

use super::*;

fn source(keys: &str) -> Result<Loaded, ConfigError> {
    let node = "http: { ip: 127.0.0.1 }\nwal: { segment_bytes: 32MiB }";
    load(&format!(
        "{node}\nsources: {{ a: {{ {keys}, sinks: [{{ type: log }}] }} }}"
    ))
}

#[test]
fn a_sources_own_keys_override_the_preset() {
    let stripe = |keys: &str| {
        source(&format!("provider: stripe, {keys}"))
            .unwrap()
            .config
            .sources
            .remove(0)
    };
    let dedupe = |value: &str| {
        stripe(&format!("secret: s, dedupe: {value}"))
            .dedupe
            .map(|d| (d.key, d.ttl_seconds))
    };
    assert_eq!(stripe("secret: s"), stripe("verify: { secret: s }"));
    assert_eq!(
        stripe("secret: s, verify: { tolerance_seconds: 9 }")
            .verify
            .tolerance_seconds(),
        Some(9)
    );
    assert!(stripe("verify: { type: none }").verify.secrets().is_empty());
    assert_eq!(
        dedupe("{ ttl_seconds: 1h }"),
        Some((DedupeKeyFrom::Stripe, 3600))
    );
    assert_eq!(
        dedupe("{ header: x }"),
        Some((DedupeKeyFrom::Header("x".into()), 259_200))
    );
    assert_eq!(dedupe("none"), None);
}

#[test]
fn the_printed_form_of_every_preset_is_a_valid_configuration() {
    for vector in vectors() {
        let keys = vector["source"].to_string();
        let printed = source(keys.trim_matches(['{', '}']))
            .unwrap()
            .config
            .to_yaml();
        let error = load(&printed.replace("[REDACTED]", "00112233")).err();
        assert_eq!(error.map(|error| error.lines()), None, "{keys}");
    }
}

#[test]
fn each_mistake_gets_one_message_that_names_its_cause() {
    const CASES: &str = "\
        provider: padle, secret: s => did you mean paddle?
        provider: paddle => a.secret: is required by provider paddle
        provider: meta, secret: s => a.verify_token: is required by provider meta
        provider: sns, topic_arn: [] => a.topic_arn: needs a value
        provider: sns, topic_arn: t, secret: s => a.secret: is not used by this provider
        provider: zoom, secret: '${UNSET}' => UNSET
        provider: adyen, secret: xyz => hex digits
        provider: sendgrid, public_key: abc => is not a public key
        provider: svix, secret: whpk_abc => is not an ed25519 public key
        provider: svix, secret: 'v1,whsec_dGVzdA==' => remove `v1,`
        verify: { type: hmac, secret: 0123456789abcdef, signature_header: s, signed: 'id:{query:id}' } => the body is not signed
        provider: stripe, secret: sk_test_0123456789 => looks like a Stripe API key
        provider: github, secret: 0123456789abcdef, max_body_bytes: 8MB => GitHub sends up to 25 MB
        provider: github, secret: s, max_body_bytes: 32MiB => sources.a.max_body_bytes
        provider: zoom, secret: s, response: { status: 204, body: x } => must be empty
        provider: zoom, secret: s, response: { status: 302 } => 200 to 204
        provider: zoom, secret: s, handshakes: [{ body: ok }] => when: is required for POST
        provider: zoom, secret: s, handshakes: [{ method: GET, body: '{hmac:json:a}' }] => anyone could obtain signatures
        provider: zoom, secret: s, handshakes: [{ when: 'query:a', body: '{hmac:query:a}' }] => anyone could obtain signatures
        provider: zoom, secret: s, handshakes: [{ method: GET, token: t }] => compare_with: is required
        provider: sns, topic_arn: t, handshakes: [{ when: 'json:a', confirm_from: 'json:a' }] => a signed field
        provider: sns, topic_arn: t, verify: { audience_from: 'header:a' } => is not signed
        provider: sns, topic_arn: t, verify: { certificate_urls: 'https://a.example' } => ends in /
        provider: linear, secret: s, verify: { timestamp_from: 'query:t' } => anyone could change it
        provider: mailgun, secret: 0123456789abcdef, dedupe: { body: sha256 } => the body is not signed
        provider: sns, topic_arn: t, dedupe: { parts: [{ json: a }, { body: sha256 }] } => the body is not signed
        provider: zoom, secret: s, dedupe: { body: md5 } => sha256
        provider: zoom, secret: s, dedupe: { header: ':body-sha256' } => dedupe.header
        provider: zoom, secret: s, dedupe: { json: id, except: a } => needs body: sha256
        provider: zoom, secret: '0123456789abcdef fedcba9876543210' => looks like several secrets
        provider: zoom, secret: '0123456789abcdef, fedcba9876543210' => looks like several secrets
        verify: { type: jwt, secret: 0123456789abcdef, issuer: i } => audience: needs at least one value
        verify: { type: none }, secret: s => use verify.secret
        verify: { type: hmac, secret: s } => signature_header: is required
        verify: { type: gitlab, secret: s } => type: bearer
        verify: { type: paddle, secret: s } => provider: paddle";
    for (keys, expected) in CASES.lines().map(|line| line.split_once(" => ").unwrap()) {
        let lines =
            source(keys).map_or_else(|error| error.lines(), |loaded| loaded.warning_lines());
        assert!(
            matches!(&lines[..], [line] if line.contains(expected)),
            "{keys}: {lines:?}"
        );
    }
}

#[test]
fn the_examples_in_the_documentation_are_valid() {
    let (discord, sendgrid) = (vector("discord"), vector("sendgrid"));
    let point = "A".repeat(43);
    let jwks = json!({ "kty": "EC", "crv": "P-256", "x": point, "y": point });
    let jwks = jwks.to_string().replace('"', "\\\"");
    for page in [
        ankusa_harness::manual::page("docs/guides/verification.md"),
        ankusa_harness::manual::page("docs/reference/ingest-api.md"),
    ] {
        let blocks: Vec<_> = page.split("\n```yaml\n").skip(1).collect();
        assert!(!blocks.is_empty());
        for block in blocks {
            let mut pieces = block.split("```").next().unwrap().split("${");
            let mut yaml = pieces.next().unwrap().to_owned();
            for (name, rest) in pieces.map(|piece| piece.split_once('}').unwrap()) {
                yaml += match name {
                    "DISCORD_PUBLIC_KEY" | "TELNYX_PUBLIC_KEY" => {
                        text(&discord["source"]["public_key"])
                    }
                    "SENDGRID_PUBLIC_KEY" => text(&sendgrid["source"]["public_key"]),
                    name if name.starts_with("file:") && name.ends_with(".json") => &jwks,
                    _ => "00112233445566778899aabbccddeeff",
                };
                yaml += rest;
            }
            assert_eq!(load(&yaml).err().map(|error| error.lines()), None, "{yaml}");
        }
    }
}
