//! The dedupe key of each preset separates different events and stays the same for a retry.

use ankusa_syntax::Lookup;

use super::*;

/// The key of a request. Its signature is not checked.
pub(super) fn key(vector: &Value) -> Option<String> {
    let (receiver, request) = (Receiver::new(vector), request(vector));
    let headers = |name: &str| Lookup::of(name, request.head().headers());
    let (plan, _) = receiver.table.all[0].dedupe.as_ref()?;
    let key = plan.run(headers, &request.body)?;
    Some(String::from_utf8(key.as_bytes().to_vec()).unwrap())
}

fn with_dedupe(dedupe: Value, headers: Value, body: &str) -> Value {
    let source = json!({ "verify": { "type": "none" }, "dedupe": dedupe });
    json!({ "name": "a", "source": source, "headers": headers, "body": body })
}

#[test]
fn events_that_share_an_id_get_different_keys() {
    let sample = edited(&vector("stripe"), "evt_4711", "evt_00000000000000");
    for (vector, from, to) in [
        (vector("adyen"), "\"Shop\"", "\"ShopB\""),
        (vector("adyen"), "order:1", "order:2"),
        (vector("adyen"), "4711", "4712"),
        (vector("adyen"), "EUR", "USD"),
        (vector("adyen"), "\"true\"", "\"false\""),
        (vector("adyen"), "AUTHORISATION", "CAPTURE"),
        (
            vector("adyen"),
            "\"success\"",
            "\"originalReference\":\"P0\",\"success\"",
        ),
        (vector("github"), "größe", "other"),
        (vector("github"), "d1", "d2"),
        (vector("linear"), "i4711", "i4712"),
        (vector("sendgrid"), "}]", "},{\"sg_event_id\":\"2\"}]"),
        (vector("shopify"), "w1", "w2"),
        (vector("shopify"), "orders/create", "orders/paid"),
        (vector("slack"), "größe", "other"),
        (vector("square"), "größe", "other"),
        (sample, "größe", "other"),
        (vector("woocommerce"), "4711", "4712"),
        (vector("woocommerce"), "d1", "d2"),
        (vector("notion"), "s1", "s2"),
        (vector("xero"), "4711", "4712"),
        (vector("zoom"), "started", "ended"),
    ] {
        let keys = [key(&vector), key(&edited(&vector, from, to))];
        assert!(keys.iter().all(Option::is_some), "{vector}");
        assert_ne!(keys[0], keys[1], "{from}: {vector}");
    }
}

#[test]
fn a_retry_or_a_change_of_unsigned_data_keeps_the_key() {
    for (name, from, to) in [
        ("adyen", "\"success\"", "\"reason\":\"x\",\"success\""),
        ("adyen", "4711", "\"4711\""),
        ("adyen", "KLc=", "KLc"),
        ("linear", "d1", "d2"),
        ("mailgun", "\"e1\"", "\"e2\""),
        ("notion", "number\":1", "number\":2"),
        ("telnyx", "attempt\":1", "attempt\":2"),
        ("sendgrid", "MEUCIGuH", "MEUCIAAA"),
        ("stripe", "größe", "other"),
        ("zoom", "v0=269821cd", "v0=269821CD"),
    ] {
        let (first, second) = (vector(name), edited(&vector(name), from, to));
        assert_ne!(first, second);
        assert_eq!(key(&first).unwrap(), key(&second).unwrap(), "{name}");
    }
}

#[test]
fn the_adyen_key_covers_the_set_of_items() {
    let batch = |references: &[&str]| {
        let item = |id| json!({ "NotificationRequestItem": { "pspReference": id } });
        let items: Vec<_> = references.iter().map(item).collect();
        let mut vector = vector("adyen");
        vector["body"] = json!({ "notificationItems": items }).to_string().into();
        key(&vector)
    };
    assert!(batch(&["A"]).unwrap().starts_with("A:"));
    assert_ne!(batch(&["A"]), batch(&["A", "B"]));
    assert_ne!(batch(&["A", "B"]), batch(&["A", "C"]));
    assert_eq!(batch(&["A", "B"]), batch(&["B", "A", "A"]));
    assert_eq!((batch(&[]), batch(&[""])), (None, None));
}

#[test]
fn the_github_key_separates_the_webhooks_of_one_event() {
    let key = |headers| key(&with_dedupe("github".into(), headers, "{}"));
    let both = json!({ "x-github-delivery": "d", "x-github-hook-id": "7" });
    assert_eq!(key(both).unwrap(), "d:7");
    assert_eq!(key(json!({ "x-github-delivery": "d" })).unwrap(), "d");
    assert_eq!(key(json!({ "x-github-hook-id": "7" })), None);
}

#[test]
fn the_body_hash_is_a_key_or_a_part() {
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    const MILLION_A: &str = "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0";
    let key = |dedupe: &Value, body: &str| {
        key(&with_dedupe(dedupe.clone(), json!({ "x-id": "7" }), body))
    };
    let hash = json!({ "body": "sha256" });
    assert_eq!(key(&hash, "abc").unwrap(), ABC);
    assert_eq!(key(&hash, &"a".repeat(1_000_000)).unwrap(), MILLION_A);
    assert_eq!(key(&hash, ""), None);
    let parts = json!({ "parts": [{ "header": "x-id" }, hash] });
    assert_eq!(key(&parts, "abc").unwrap(), format!("7:{ABC}"));
}

#[test]
fn the_marks_of_a_retry_are_ignored_but_nothing_else_is() {
    let line = r#"{"destination":"U1","events":[{"webhookEventId":"E1","deliveryContext":{"isRedelivery":false}},{"webhookEventId":"E2","deliveryContext":{"isRedelivery":false}}]}"#;
    let docusign =
        r#"{"event":"envelope-sent","retryCount":0,"data":{"envelopeId":"E1","retryCount":7}}"#;
    let xero = r#"{"events":[{"resourceId":"E1"}],"entropy":"AAA"}"#;
    let paypal = r#"{"id":"E1","event_type":"PAYMENT.SALE.COMPLETED","create_time":"1"}"#;
    for (name, body, from, to, is_retry) in [
        ("line", line, "false", "true", true),
        ("line", line, "U1", "U2", false),
        ("line", line, "E2", "E3", false),
        ("docusign", docusign, ":0", ":12", true),
        ("docusign", docusign, ":7", ":8", false),
        ("docusign", docusign, "sent", "completed", false),
        ("xero", xero, "AAA", "BBBB", true),
        ("xero", xero, "E1", "E2", false),
        ("paypal", paypal, "\"1\"", "\"2\"", true),
        ("paypal", paypal, "COMPLETED", "REFUNDED", false),
    ] {
        let mut first = vector(name);
        first["body"] = body.into();
        let keys = [key(&first), key(&edited(&first, from, to))].map(Option::unwrap);
        assert_eq!(keys[0] == keys[1], is_retry, "{name}: {from}");
    }
}
