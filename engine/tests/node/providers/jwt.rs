//! `verify.type: jwt`. Every key set comes from the test or from a server on loopback.

use std::cell::Cell;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair,
};
use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;

use super::*;

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

pub(crate) fn key_set(numbers: &[u8]) -> String {
    let entry = |&n: &u8| json!({ "kty": "OKP", "crv": "Ed25519", "kid": n.to_string(), "x": encode(key(n).public_key()) });
    let mut keys: Vec<_> = numbers.iter().map(entry).collect();
    keys.extend([
        json!({ "kty": "oct", "k": "c2VjcmV0" }),
        json!({ "kty": "future" }),
    ]);
    json!({ "keys": keys }).to_string()
}

/// A request with the body `x` and a token whose usual claims are overridden by `changes`.
fn signed(number: u8, changes: Value) -> Value {
    let mut claims = json!({ "iss": "i", "aud": ["other", "a"], "exp": signed_at() + 200_000, "groupIds": [7, 8] });
    let members = claims.as_object_mut().unwrap();
    members.extend(changes.as_object().cloned().unwrap_or_default());
    members.retain(|_, value| !value.is_null());
    json!({ "name": "a", "body": "x", "headers": { "authorization": format!("Bearer {}", sign(number, &claims)) } })
}

pub(crate) fn sign(number: u8, claims: &Value) -> String {
    let header = json!({ "alg": "EdDSA", "kid": number.to_string() });
    let message = format!(
        "{}.{}",
        encode(header.to_string()),
        encode(claims.to_string())
    );
    let signature = encode(key(number).sign(message.as_bytes()));
    format!("{message}.{signature}")
}

fn source(key: &str, value: &str) -> Value {
    let verify = json!({ "type": "jwt", "issuer": "i", "audience": "a", "algorithms": "EdDSA", "claims": { "groupIds": "8" }, key: value });
    json!({ "verify": verify })
}

#[test]
fn every_claim_is_checked_as_of_the_time_of_receipt() {
    let hash = digest::digest(&digest::SHA256, b"x");
    let now = signed_at();
    for (changes, expected) in [
        (json!({}), "Verified"),
        (json!({ "sum": encode(hash) }), "Verified"),
        (json!({ "exp": now - 300 }), "Verified"),
        (json!({ "exp": now - 301 }), "timestamp_too_old"),
        (json!({ "nbf": now + 301 }), "timestamp_in_future"),
        (json!({ "iat": now + 301 }), "timestamp_in_future"),
        (json!({ "nbf": "soon" }), "malformed_signature"),
        (json!({ "exp": null }), "no_match"),
        (json!({ "aud": null }), "no_match"),
        (json!({ "aud": "b" }), "no_match"),
        (json!({ "iss": null }), "no_match"),
        (json!({ "iss": "j" }), "no_match"),
        (json!({ "groupIds": [7] }), "no_match"),
        (json!({ "groupIds": null }), "no_match"),
        (json!({ "sum": "00" }), "no_match"),
        (json!({ "sum": null }), "no_match"),
        (json!({ "pad": "x".repeat(13_000) }), "malformed_signature"),
    ] {
        let mut claims = json!({ "sum": hex::encode(hash) });
        claims
            .as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());
        let mut request = signed(1, claims);
        request["source"] = source("jwks", &key_set(&[2, 1]));
        request["source"]["verify"]["body_hash_claim"] = "sum".into();
        assert_eq!(outcome(&request), expected, "{changes}");
    }
}

#[test]
fn pubsub_needs_the_service_account_and_the_configured_algorithm() {
    let mut vector = VECTORS["pubsub"].clone();
    assert_eq!(outcome(&vector), "Verified");
    let retry = edited(&vector, "Attempt\":1", "Attempt\":2");
    assert_eq!(keys::key(&retry).unwrap(), "s1:4711");
    for key in ["audience", "service_account"] {
        let mut other = vector.clone();
        other["source"][key] = "other".into();
        assert_eq!(outcome(&other), "no_match", "{key}");
    }
    let token = text(&vector["headers"]["Authorization"]).to_owned();
    let claims = token.split('.').nth(1).unwrap();
    let public_key = hmac::Key::new(hmac::HMAC_SHA256, text(&vector["public_key"]).as_bytes());
    for (algorithm, expected) in [
        ("none", "malformed_signature"),
        ("HS256", "bad_scheme"),
        ("PS256", "bad_scheme"),
        ("RS256", "no_match"),
    ] {
        let message = format!(
            "{}.{claims}",
            encode(json!({ "alg": algorithm, "kid": "k1" }).to_string())
        );
        for signature in [
            String::new(),
            encode(hmac::sign(&public_key, message.as_bytes())),
        ] {
            let forged = edited(&vector, &token, &format!("Bearer {message}.{signature}"));
            assert_eq!(outcome(&forged), expected, "{algorithm}");
        }
    }
    vector["source"] = json!({ "verify": {
        "type": "jwt", "public_key": vector["public_key"],
        "issuer": "https://accounts.google.com", "audience": vector["source"]["audience"],
        "claims": { "email": vector["source"]["service_account"] },
    } });
    assert_eq!(outcome(&vector), "Verified");

    for claims in [json!({}), json!({ "email_verified": true })] {
        vector["source"]["verify"]["claims"] = claims;
        assert_eq!(outcome(&vector), "closed");
    }
}

#[test]
fn downloads_follow_a_rotation_at_a_limited_rate_and_an_outage_gives_503() {
    let mut source = source("jwks_url", "https://issuer.example/keys");
    source["sinks"] = json!([{ "type": "log" }]);
    let config = load(&json!({ "sources": { "a": source } }).to_string())
        .unwrap()
        .config;
    let table = SourceTable::build(&config, |_, _, _| Ok(ankusa_wal::SinkNo(0))).unwrap();
    let (published, downloads) = (Rc::new(RefCell::new(String::new())), Rc::new(Cell::new(0)));
    let shared = (Rc::clone(&published), Rc::clone(&downloads));
    table.set_fetch(Box::new(move |_| {
        let body = shared.0.borrow().clone();
        shared.1.set(shared.1.get() + 1);
        Box::pin(async {
            // Every concurrent request polls the download.
            for _ in 0..8 {
                futures_lite::future::yield_now().await;
            }
            Ok(body.into())
        })
    }));
    let receiver = Receiver {
        table,
        fetched: Rc::default(),
    };
    for (at_s, keys, number, expected, count) in [
        (0, &[][..], 1, "unavailable", 1),
        (9, &[1], 1, "unavailable", 0),
        (10, &[1], 1, "Verified", 1),
        (11, &[1, 2], 2, "unavailable", 0),
        (20, &[1, 2], 2, "Verified", 1),
        (30, &[1, 2], 3, "no_match", 1),
        (3629, &[2], 1, "Verified", 0),
        (3630, &[], 1, "Verified", 1),
        (86_430, &[], 1, "unavailable", 1),
        (86_440, &[2], 1, "no_match", 1),
    ] {
        published.replace(key_set(keys));
        let request = signed(number, json!({}));
        let outcomes = block_on(join_all(
            [0; 3].map(|_| receiver.screen(&request, signed_at() + at_s)),
        ));
        assert_eq!(
            (outcomes, downloads.take()),
            (vec![expected.to_owned(); 3], count),
            "at {at_s} s"
        );
    }
}

fn token(header: Value, claims: Value, sign: impl Fn(&[u8]) -> String) -> String {
    let [header, claims] = [header, claims].map(|part| encode(part.to_string()));
    let message = format!("{header}.{claims}");
    format!("{message}.{}", sign(message.as_bytes()))
}

#[test]
fn a_token_that_binds_the_body_needs_no_issuer_or_audience() {
    let hash = digest::digest(&digest::SHA256, b"4711");
    let secret = hmac::Key::new(hmac::HMAC_SHA256, b"0123456789abcdef");
    let shared = |claims| {
        token(json!({ "alg": "HS256" }), claims, |m| {
            encode(hmac::sign(&secret, m))
        })
    };
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let jwk = json!({ "kty": "EC", "crv": "P-256", "kid": "k", "x": encode(x), "y": encode(y), "expired_at": null });
    let plaid = |age_s: u64| {
        let claims =
            json!({ "iat": signed_at() - age_s, "request_body_sha256": hex::encode(hash) });
        let sign = |m: &[u8]| encode(pair.sign(&aws_lc_rs::rand::SystemRandom::new(), m).unwrap());
        token(json!({ "alg": "ES256", "kid": "k" }), claims, sign)
    };
    let base64 = base64::prelude::BASE64_STANDARD.encode(hash);
    let netlify = |issuer| shared(json!({ "iss": issuer, "sha256": hex::encode(hash) }));
    for (provider, header, token, expected) in [
        ("plaid", "Plaid-Verification", plaid(300), "Verified"),
        (
            "plaid",
            "Plaid-Verification",
            plaid(301),
            "timestamp_too_old",
        ),
        (
            "netlify",
            "X-Webhook-Signature",
            netlify("netlify"),
            "Verified",
        ),
        (
            "netlify",
            "X-Webhook-Signature",
            netlify("other"),
            "no_match",
        ),
        (
            "fusionauth",
            "X-FusionAuth-Signature-JWT",
            shared(json!({ "request_body_sha256": base64 })),
            "Verified",
        ),
        (
            "fusionauth",
            "X-FusionAuth-Signature-JWT",
            shared(json!({})),
            "no_match",
        ),
    ] {
        let source = match provider {
            "plaid" => json!({ "provider": provider, "jwks": jwk.to_string() }),
            _ => {
                json!({ "provider": provider, "secret": ["the-previous-secret", "0123456789abcdef"] })
            }
        };
        let mut request =
            json!({ "name": "a", "source": source, "body": "4711", "headers": { header: token } });
        assert_eq!(outcome(&request), expected, "{provider}");
        request["body"] = "4712".into();
        assert_ne!(outcome(&request), "Verified", "{provider}");
    }

    let verify = json!({ "type": "jwt", "secret": "0123456789abcdef", "token_is_body": true });
    let body = shared(json!({ "event": "user.added" }));
    let mut request = json!({ "name": "a", "source": { "verify": verify }, "body": body });
    assert_eq!(outcome(&request), "Verified");
    request["source"]["verify"]["secret"] = "another-secret-of-the-sender".into();
    assert_eq!(outcome(&request), "no_match");
}

#[test]
fn an_rsa_key_may_have_a_leading_zero_and_padding() {
    let mut vector = VECTORS["pubsub"].clone();
    let n = URL_SAFE_NO_PAD
        .decode(text(&vector["jwks"]["keys"][0]["n"]))
        .unwrap();
    let padded = base64::prelude::BASE64_URL_SAFE.encode([&[0], &n[..]].concat());
    vector["jwks"]["keys"][0]["n"] = padded.into();
    vector["source"] = json!({ "verify": {
        "type": "jwt", "jwks": vector["jwks"].to_string(),
        "issuer": "https://accounts.google.com", "audience": vector["source"]["audience"],
        "claims": { "email": vector["source"]["service_account"] },
    } });
    assert_eq!(outcome(&vector), "Verified");
}

#[test]
fn a_key_set_of_a_megabyte_is_downloaded_with_a_user_agent() {
    let mut keys: Value = serde_json::from_str(&key_set(&Vec::from_iter(0..=250))).unwrap();
    for key in keys["keys"].as_array_mut().unwrap() {
        key["x5c"] = json!(["A".repeat(4000)]);
    }
    let issuer = crate::harness::respond_with(move |request| match request.header("user-agent") {
        Some(_) => (200, String::new(), keys.to_string()),
        None => (403, String::new(), String::new()),
    });
    let source = json!({
        "provider": "microsoft_bot", "audience": "a", "sinks": [{ "type": "log" }],
        "verify": { "jwks_url": format!("http://{issuer}/keys"), "algorithms": "EdDSA" },
    });
    let node = crate::harness::Node::start_as(issuer, &[], "", &format!("  a: {source}\n"));
    let claims = json!({ "iss": "https://api.botframework.com", "exp": u32::MAX });
    assert_eq!(serving::send(&node, &signed(250, claims)).0, 200);
    assert_eq!(
        serving::send(&node, &signed(250, json!({ "exp": u32::MAX }))).0,
        401
    );
}

#[test]
fn unsafe_or_incomplete_settings_are_refused() {
    for (key, value, expected) in [
        ("algorithms", json!("HS256"), "need secret"),
        ("algorithms", json!("none"), "one of RS256"),
        ("algorithms", json!("RS256"), "no algorithm that fits"),
        ("audience", json!([]), "audience"),
        ("issuer", json!([]), "issuer"),
        ("jwks", json!(key_set(&[])), "a JSON Web Key Set"),
        (
            "jwks_url",
            json!("https://issuer.example/"),
            "exactly one of",
        ),
    ] {
        let mut source = source("jwks", &key_set(&[1]));
        (source["verify"][key], source["sinks"]) = (value, json!([{ "type": "log" }]));
        let error = load(&json!({ "sources": { "a": source } }).to_string())
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains(expected), "{key}: {error}");
    }
}

mod with_oauth2 {
    use super::*;
    use crate::commands::expect;
    use crate::harness::{Node, Sink, free_port};
    use crate::sink_auth::with_oauth2::{TokenServer, post_form};

    #[test]
    #[ignore = "needs the OAuth2 server: drills/servers/oauth2/install"]
    fn tokens_of_a_real_issuer_are_accepted_and_not_stored() {
        let (address, sink) = (free_port(), Sink::start(200));
        let issuer = TokenServer::start(address, 600);
        let token = |audience: &str| {
            let form = format!(
                "grant_type=client_credentials&client_id=consumer&client_secret=consumer-secret&resource={audience}"
            );
            let response: Value =
                serde_json::from_str(&post_form(address, "/token", &form).1).unwrap();
            response["access_token"].as_str().unwrap().to_owned()
        };
        let (own, other) = (token("urn:node"), token("urn:other"));
        let source = |audience: &str| {
            json!({
                "verify": {
                    "type": "jwt", "header": "X-Token", "scheme": "", "algorithms": "ES256", "audience": audience,
                    "issuer": format!("http://{address}"), "jwks_url": format!("http://{address}/jwks"),
                    "claims": { "client_id": "consumer" },
                },
                "on_verify_failure": "quarantine",
                "sinks": [{ "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true }],
            })
        };
        let env = [("ANKUSA_SOURCE_STORE_TYPE", "persistent")];
        let node = Node::start_as(
            sink.address,
            &env,
            "",
            &format!("  a: {}\n", source("urn:node")),
        );
        let post = |name: &str, token: &str| {
            serving::send(
                &node,
                &json!({ "name": name, "body": "x", "headers": { "x-token": token } }),
            )
            .0
        };
        let mut managed = source("urn:other");
        managed["name"] = "a".into();
        assert_eq!(
            node.order("POST", "/v1/tenants/acme/sources", &managed).0,
            201
        );
        assert_eq!(
            [post("a", &own), post("a", &other), post("acme/a", &other)],
            [201, 202, 201]
        );

        node.config(&format!("  a: {}\n", source("urn:other")));
        node.reload();
        expect(
            &node,
            "quarantine release --tenant default --source a --wait",
            0,
            &[],
        );
        node.until("three deliveries", || sink.seen.lock().unwrap().len() == 3);
        assert!(
            sink.seen
                .lock()
                .unwrap()
                .iter()
                .all(|(head, _)| !head.contains("x-token"))
        );

        drop(issuer);
        node.reload();
        assert_eq!(post("a", &other), 503);
    }
}
