//! Which requests verify, at the time at which the vectors were signed.

use ankusa_syntax::Lookup;
use aws_lc_rs::{digest, hmac};

use super::*;

#[test]
fn every_vector_verifies_and_has_its_dedupe_key() {
    for vector in vectors() {
        if vector["handshake"] == true {
            let expected = format!("{} {}", vector["status"], text(&vector["reply"]));
            assert_eq!(outcome(&vector), expected, "{vector}");
            continue;
        }
        assert_eq!(outcome(&vector), "Verified", "{vector}");
        let (receiver, request) = (Receiver::new(&vector), request(&vector));
        let headers = |name: &str| Lookup::of(name, request.head().headers());
        let has_key = receiver.table.all[0]
            .dedupe
            .as_ref()
            .is_some_and(|(plan, _)| plan.run(headers, &request.body).is_some());
        assert_eq!(has_key, vector["keyless"] != true, "{vector}");
    }
}

#[test]
fn changed_unsigned_and_old_requests_are_refused() {
    for vector in vectors() {
        let receiver = Receiver::new(&vector);
        let check = |request: &Value, age_s: u64, expected: &str| {
            assert_eq!(
                block_on(receiver.screen(request, signed_at() + age_s)),
                expected,
                "{request}"
            );
        };
        check(&edited(&vector, "4711", "4712"), 0, "no_match");
        check(
            &json!({ "name": vector["name"], "body": "{}" }),
            0,
            "missing_signature",
        );
        if vector["expires"] == true {
            check(&vector, 86_401, "timestamp_too_old");
        }
    }
}

#[test]
fn the_last_retry_of_linear_and_zoom_may_repeat_its_timestamp() {
    for (name, last_retry_s) in [("linear", 60 + 7 * 3600), ("zoom", 85 * 60)] {
        let late = |vector: &Value| {
            block_on(Receiver::new(vector).screen(vector, signed_at() + last_retry_s))
        };
        let mut vector = vector(name);
        assert_eq!(late(&vector), "Verified");
        vector["source"]["dedupe"] = json!({ "ttl_seconds": "7d" });
        assert_eq!(late(&vector), "Verified");
        // The key would expire while a captured request is still valid.
        vector["source"]["dedupe"] = json!({ "ttl_seconds": "1h" });
        assert_eq!(late(&vector), "timestamp_too_old");
    }
}

#[test]
fn slacks_certificate_check_is_answered_without_a_signature() {
    for source in [
        vector("slack")["source"].clone(),
        json!({ "verify": { "type": "slack", "secret": "s" }, "on_verify_failure": "accept_flag" }),
    ] {
        for (body, expected) in [
            ("ssl_check=1&token=x", "200 "),
            ("token=x&ssl_check=1", "200 "),
            ("token=x", "missing_signature"),
            ("ssl_check=1&command=%2Fdeploy", "missing_signature"),
            (r#"{"text":"&ssl_check=1&"}"#, "missing_signature"),
        ] {
            let request = json!({ "name": "a", "source": source, "body": body });
            assert_eq!(outcome(&request), expected, "{body}");
        }
    }
}

fn hmac_sha256(key: &str, message: &str) -> hmac::Tag {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    hmac::sign(&key, message.as_bytes())
}

#[test]
fn a_signature_over_a_lower_cased_query_field_can_be_described() {
    let ts = signed_at();
    let tag = hmac_sha256("k", &format!("id:ord01a;request-id:r;ts:{ts};"));
    let mut request = json!({
        "name": "a", "query": "?data.id=ORD01A&type=order", "body": "{}",
        "headers": { "x-signature": format!("ts={ts},v1={}", hex::encode(tag)), "x-request-id": "r" },
        "source": { "verify": {
            "type": "hmac", "secret": "k", "signature_header": "x-signature", "parse": "csv_pairs",
            "signed": "id:{lower:query:data.id};request-id:{header:x-request-id};ts:{ts};",
        } },
    });
    assert_eq!(outcome(&request), "Verified");
    request["query"] = "?data.id=ORD01B".into();
    assert_eq!(outcome(&request), "no_match");
}

#[test]
fn a_whsec_secret_that_is_used_as_text_works_when_encoded() {
    use base64::Engine as _;
    let base64 = |bytes: &[u8]| base64::engine::general_purpose::STANDARD.encode(bytes);
    let (secret, ts) = ("whsec_dGVzdA", signed_at().to_string());
    let tag = base64(hmac_sha256(secret, &format!("m.{ts}.x")).as_ref());
    let mut request = json!({
        "name": "a", "body": "x", "source": { "provider": "standard_webhooks", "secret": secret },
        "headers": { "webhook-id": "m", "webhook-timestamp": ts, "webhook-signature": format!("v1,{tag}") },
    });
    assert_eq!(outcome(&request), "no_match");
    request["source"]["secret"] = base64(secret.as_bytes()).into();
    assert_eq!(outcome(&request), "Verified");
}

#[test]
fn the_secret_must_match_and_may_be_any_of_a_list() {
    // Valid as text, hex and base64.
    let other = json!("00112233445566778899aabbccddeeff");
    for mut vector in vectors().filter(|vector| vector["source"]["secret"].is_string()) {
        let expected = outcome(&vector);
        vector["source"]["secret"] = json!([other, vector["source"]["secret"]]);
        assert_eq!(outcome(&vector), expected, "{vector}");
        vector["source"]["secret"] = other.clone();
        assert!(
            ["no_match", "bad_scheme"].contains(&&*outcome(&vector)),
            "{vector}"
        );
    }
}

#[test]
fn a_signature_for_another_url_or_audience_is_refused() {
    for (name, key, value) in [
        ("square", "public_url", "https://edge.example/other"),
        (
            "twilio",
            "public_url",
            "http://hooks.example/webhooks/twilio",
        ),
        ("paypal", "webhook_id", "WH2"),
        (
            "sns",
            "topic_arn",
            "arn:aws:sns:us-east-1:123456789012:other",
        ),
    ] {
        let mut vector = vector(name);
        vector["source"][key] = value.into();
        assert_eq!(outcome(&vector), "no_match", "{name}");
    }
}

#[test]
fn unsigned_data_cannot_be_added_next_to_signed_fields() {
    let many_values = format!("\"x\":[{}0],\"live\"", "0,".repeat(16_384));
    for (name, from, to, expected) in [
        ("adyen", "]}", ",{}]}", "missing_signature"),
        (
            "adyen",
            "Items\":",
            "Items\":[],\"x\":",
            "missing_signature",
        ),
        (
            "adyen",
            "\"value\"",
            "\"value\":1,\"value\"",
            "malformed_signature",
        ),
        (
            "adyen",
            "\"success\"",
            "\"originalReference\":[],\"success\"",
            "malformed_signature",
        ),
        (
            "adyen",
            "\"live\"",
            &many_values,
            r#"413 {"error":"payload_too_large","limit":16384,"unit":"values"}"#,
        ),
        (
            "microsoft_graph",
            "[",
            "[{\"clientState\":\"x\"},",
            "no_match",
        ),
        ("twilio", "Body", "To=1&Body", "no_match"),
    ] {
        assert_eq!(
            outcome(&edited(&vector(name), from, to)),
            expected,
            "{name}: {from}"
        );
    }
    let (seconds, millis) = (signed_at().to_string(), format!("{}123", signed_at()));
    assert_eq!(
        outcome(&edited(&vector("mailgun"), &seconds, &millis)),
        "timestamp_in_future"
    );
    // The same signed bytes, divided into different members.
    let moved = edited(&vector("sns"), "\"Subject\":\"s\",", "");
    let moved = edited(&moved, "\"m1\"", "\"m1\\nSubject\\ns\"");
    assert_eq!(outcome(&moved), "malformed_signature");
}

#[test]
fn rsa_works_with_a_configured_public_key() {
    let mut vector = vector("paypal");
    vector["source"] = json!({ "verify": {
        "type": "rsa", "public_key": VECTORS["public_key"], "encoding": "base64",
        "signature_header": "paypal-transmission-sig",
        "signed": "t1|{header:paypal-transmission-time}|WH1|{body_crc32}",
    } });
    assert_eq!(outcome(&vector), "Verified");
    assert_eq!(outcome(&edited(&vector, "4711", "4712")), "no_match");
}

#[test]
fn described_schemes_read_every_location_and_timestamp_format() {
    let sign = |message: String| hex::encode(hmac_sha256("k", &message));
    let hash = hex::encode(digest::digest(&digest::SHA256, b"x"));
    for (age_s, expected) in [(300, "Verified"), (301, "timestamp_too_old")] {
        let seconds = signed_at() - age_s;
        let rfc3339 = jiff::Timestamp::from_second(seconds as i64)
            .unwrap()
            .to_string();
        for ts in [
            seconds.to_string(),
            format!("{seconds}999"),
            rfc3339.replace('Z', ".123456"),
            rfc3339,
        ] {
            let (plain, hashed) = (sign(format!("{ts}x")), sign(format!("{ts}{hash}")));
            for (mut verify, mut vector) in [
                (
                    json!({ "signature_header": "s", "timestamp_header": "t", "signed": "{ts}{body}" }),
                    json!({ "headers": { "s": plain, "t": ts }, "body": "x" }),
                ),
                (
                    json!({ "signature_header": "s", "parse": "csv_pairs", "timestamp_key": "at", "signed": "{ts}{body}" }),
                    json!({ "headers": { "s": format!("at={ts}; v1={plain}") }, "body": "x" }),
                ),
                (
                    json!({ "signature_from": "query:s", "timestamp_from": "query:t", "signed": "{ts}{body_sha256}" }),
                    json!({ "query": format!("?t={ts}&s={hashed}"), "body": "x" }),
                ),
                (
                    json!({ "signature_from": "form:s", "timestamp_from": "form:t", "signed": "{ts}{form:token}" }),
                    json!({ "body": format!("t={ts}&token=%78&s={plain}") }),
                ),
            ] {
                (verify["type"], verify["secret"]) = ("hmac".into(), "k".into());
                (vector["name"], vector["source"]) = ("a".into(), json!({ "verify": verify }));
                assert_eq!(outcome(&vector), expected, "{vector}");
            }
        }
    }
}

#[test]
fn sentry_signs_the_requests_of_an_alert_action_in_another_header() {
    let text = vector("sentry").to_string();
    let renamed = text.replace("Sentry-Hook-Signature", "Sentry-App-Signature");
    assert_ne!(text, renamed);
    assert_eq!(
        outcome(&serde_json::from_str(&renamed).unwrap()),
        "Verified"
    );
}

#[test]
fn both_base64_alphabets_verify_under_the_name_base64() {
    let mut vector = vector("sanity");
    assert!(text(&vector["headers"]["sanity-webhook-signature"]).contains(['-', '_']));
    vector["source"]["verify"] = json!({ "encoding": "base64" });
    assert_eq!(outcome(&vector), "Verified");
}

#[test]
fn the_path_and_every_listed_header_are_signed() {
    for (from, to, expected) in [
        ("Entry.publish", "Entry.delete", "no_match"),
        ("x=1", "x=2", "no_match"),
        (",x-contentful-topic", "", "no_match"),
        (",x-contentful-topic", ",x-absent", "missing_signature"),
        (",x-contentful-timestamp", "", "malformed_signature"),
    ] {
        assert_eq!(
            outcome(&edited(&vector("contentful"), from, to)),
            expected,
            "{from}"
        );
    }
}

#[test]
fn presets_with_basic_authentication_check_both_parts() {
    use base64::prelude::*;
    for provider in ["chargebee", "postmark"] {
        for (pair, expected) in [
            ("u:p", "Verified"),
            ("u:q", "no_match"),
            ("v:p", "no_match"),
        ] {
            let request = json!({
                "name": "a", "source": { "provider": provider, "username": "u", "secret": "p" },
                "headers": { "authorization": format!("Basic {}", BASE64_STANDARD.encode(pair)) },
            });
            assert_eq!(outcome(&request), expected, "{request}");
        }
    }
}

#[test]
fn the_challenges_of_dropbox_and_okta_are_echoed() {
    for (provider, expected) in [
        ("dropbox", "200 q"),
        ("okta", r#"200 {"verification":"h"}"#),
    ] {
        let request = json!({
            "name": "a", "source": vector(provider)["source"], "method": "GET", "query": "?challenge=q",
            "headers": { "X-Okta-Verification-Challenge": "h" },
        });
        assert_eq!(outcome(&request), expected);
    }
}
