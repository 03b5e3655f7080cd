//! Configurations for the tests of this crate and of those above it. The product does not call them.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{Config, Env, Origin, load};

/// Valid base64, so that it is a usable secret everywhere.
pub const CANARY: &str = "CANARYCANARYCANARYCANARY";

/// Lets a build without Kafka load its settings, for a test that creates no client.
pub fn assuming_kafka(mut env: Env) -> Env {
    env.assumes_kafka = true;
    env
}

/// Parses a configuration for a test. Panics if it is invalid.
pub fn for_test(yaml: &str) -> Config {
    let origin = Origin::File("test".into());
    match load::build(yaml.as_bytes(), origin, &assuming_kafka(Env::default())) {
        Ok(loaded) => loaded.config,
        Err(error) => panic!("{error}"),
    }
}

/// A configuration with the canary in every secret key. `extra` can add an invalid key.
pub fn every_secret(extra: &str) -> String {
    let secret = json!(CANARY);
    let app_key = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).expect("an RSA key");
    let app_key = STANDARD.encode(app_key.as_der().expect("an RSA key").as_ref());
    format!(
        "admin: {{ token: {secret}, read_token: {CANARY}2, credentials: {{ a: {{ token: {CANARY}3, role: admin }} }} }}
secrets: {{ kek: {CANARY}{CANARY} }}
wal: {{ type: dual {extra} }}
dedupe: {{ scope: fleet }}
fleet: {{ redis_url: 'redis://:{CANARY}@host/0' }}
intake:
  type: kafka
  node_id: n
  kafka: {{ brokers: 'b:9092', ssl: true, sasl: {{ mechanism: oauthbearer, extensions: {{ a: {secret} }}, password: {secret} }} }}
  jetstream: {{ credentials: {secret}, password: {secret}, token: {secret} }}
backup:
  enabled: true
  max_age_ms: 1h
  signing_key: {secret}
  store: {{ type: s3, s3: {{ bucket: b, region: r, access_key_id: {secret}, secret_access_key: {secret} }} }}
  secondary: {{ type: s3, s3: {{ bucket: c, region: r, access_key_id: {secret}, secret_access_key: {secret} }} }}
archive:
  store: {{ type: s3, s3: {{ bucket: d, region: r, access_key_id: {secret}, secret_access_key: {secret} }} }}
sources:
  a:
    verify: {{ type: stripe, secret: [{secret}, {secret}] }}
    sinks:
      - {{ type: http, url: 'https://h/{CANARY}?t={CANARY}', headers: {{ authorization: {secret} }}, secret: {secret} }}
      - {{ type: kafka, brokers: ['b:1'], topic: t, sasl: {{ mechanism: plain, username: u, password: {secret} }} }}
      - {{ type: nats, servers: 'b:1', subject: s, auth: {{ nkey_seed: 'SU{CANARY}', jwt: {secret} }} }}
      - {{ type: sqs, queue_url: 'https://h/1/q', region: r, access_key_id: {secret}, secret_access_key: {secret}, session_token: {secret} }}
      - {{ type: postgres, url: 'postgres://u:{CANARY}@h/d' }}
      - {{ type: google_pubsub, project: p, topic: t, auth: token, token: {secret} }}
      - {{ name: oauth2, type: http, url: 'https://h/', allow_unsigned: true, auth: {{ type: oauth2, token_url: 'https://h/{CANARY}', client_id: i, client_secret: {secret} }} }}
  b: {{ verify: {{ type: basic, username: u, password: {secret} }}, sinks: [ {{ type: log }} ] }}
  c: {{ verify: {{ type: standard_webhooks, secret: {secret} }}, sinks: [ {{ type: log }} ] }}
  d: {{ provider: meta, secret: {secret}, verify_token: {secret}, sinks: [ {{ type: log }} ] }}
  f: {{ verify: {{ type: jwt, jwks_url: 'https://h/{CANARY}', issuer: i, audience: a, claims: {{ sub: {secret} }} }}, sinks: [ {{ type: log }} ] }}
  g: {{ provider: github, secret: {secret}, backfill: {{ organization: o, hook_id: 1, token: {secret}, api_url: 'https://h/{CANARY}' }}, sinks: [ {{ type: log }} ] }}
  h: {{ provider: github, secret: {secret}, backfill: {{ app_id: 1, private_key: '-----{CANARY}-----{app_key}' }}, sinks: [ {{ type: log }} ] }}
  e: {{ provider: twilio, secret: {secret}, sinks: [ {{ type: log }} ] }}
"
    )
}

/// Whether a sink may have a header of this name among its own.
pub fn is_sink_header(name: &str) -> bool {
    (crate::text::SINK_HEADER.check)(name).is_ok()
}
