//! The bearer tokens of `admin.oidc`, with an issuer on loopback.

use super::super::providers::jwt::{key_set, sign};
use super::access::{ask, get, protect, with_token};
use super::*;

#[test]
fn groups_decide_the_access_and_an_unreachable_issuer_is_reported() {
    let issuer = respond_with(|_| (200, String::new(), key_set(&[1])));
    let node = Node::start(Sink::start(200).address);
    let oidc = json!({
        "issuer": "i", "audience": "a", "jwks_url": format!("http://{issuer}/keys"), "groups_claim": "realm.roles",
        "claims": { "hd": "example.com" },
        "grants": [
            { "group": "ops@example.com", "role": "admin" },
            { "group": "pay", "role": "operator", "tenants": ["default"] },
            { "group": "staff", "role": "viewer" },
            { "group": "shop", "role": "operator", "tenants": ["shop"] },
        ],
    });
    protect(&node, &format!("oidc: {oidc}"));
    let now = jiff::Timestamp::now().as_second();
    let token = |key, claim: &str, value: Value| {
        let mut claims = json!({ "iss": "i", "aud": "a", "exp": now + 3600, "sub": "u1", "hd": "example.com", "realm": { "roles": ["staff", "shop", "pay"] } });
        claims[claim] = value;
        sign(key, &claims)
    };
    let access = |token: &str| with_token(&node, token, "GET /v1/access", &Value::Null);
    let valid = token(1, "iat", now.into());
    let (_, own) = access(&valid);
    assert_eq!(
        json!([own["role"], own["tenants"]]),
        json!(["operator", ["default", "shop"]])
    );
    assert_eq!(
        access(&token(1, "realm.roles", "staff".into())).1["role"],
        "viewer"
    );
    for (claim, value, expected) in [
        ("iss", json!("j"), 401),
        ("aud", json!("b"), 401),
        ("exp", json!(now - 90), 401),
        ("exp", Value::Null, 401),
        ("sub", json!("a\nb"), 403),
        ("realm", json!({ "roles": ["other"] }), 403),
    ] {
        assert_eq!(access(&token(1, claim, value)).0, expected, "{claim}");
    }
    let address = "ops@example.com";
    for (changes, expected, cause) in [
        (json!({ "email_verified": true }), 200, "admin"),
        (json!({ "email_verified": "true" }), 200, "admin"),
        (json!({}), 200, "admin"),
        (json!({ "email_verified": false }), 403, "not verified"),
        (json!({ "email_verified": "false" }), 403, "not verified"),
        (json!({ "xms_edov": false }), 403, "not verified"),
        (
            json!({ "email_verified": false, "realm.roles": [address, "staff"] }),
            200,
            "viewer",
        ),
        (json!({ "aud": ["account", "a"] }), 200, "admin"),
        (
            json!({ "aud": "account" }),
            401,
            "does not match admin.oidc.audience",
        ),
        (json!({ "aud": null }), 401, "no claim aud"),
        (json!({ "iss": null }), 401, "no claim iss"),
        (json!({ "exp": null }), 401, "no claim exp"),
        (json!({ "hd": "example.org" }), 401, "admin.oidc.claims"),
        (
            json!({ "realm.roles": null, "_claim_names": { "realm.roles": "src1" } }),
            403,
            "too many groups",
        ),
    ] {
        let mut claims = json!({ "iss": "i", "aud": "a", "exp": now + 3600, "sub": "u1", "hd": "example.com", "email": address, "realm.roles": address });
        let members = claims.as_object_mut().unwrap();
        members.extend(changes.as_object().unwrap().clone());
        members.retain(|_, value| !value.is_null());
        let (status, answer) = access(&sign(1, &claims));
        assert!(
            status == expected && answer.to_string().contains(cause),
            "{changes}: {answer}"
        );
    }
    let other = token(1, "sub", "u2".into());
    let mixed = format!(
        "{}.{}",
        other.rsplit_once('.').unwrap().0,
        valid.rsplit_once('.').unwrap().1
    );
    assert_eq!([access(&mixed).0, access("not-a-jwt").0], [401; 2]);
    let pause = "PATCH /v1/tenants/default/sources/app/sinks/out";
    assert_eq!(
        with_token(&node, &valid, pause, &json!({ "paused": true })).0,
        200
    );
    assert_eq!(
        get(&node, "root", "/v1/audit").1["items"][0]["actor"],
        "oidc:u1"
    );

    // The keys of the previous URL must not stay valid.
    edit(
        &node,
        &issuer.to_string(),
        &Sink::start(500).address.to_string(),
    );
    assert_eq!(
        ask(&node, "root", "POST /v1/config/reload", &Value::Null).0,
        200
    );
    node.until("the new URL", || {
        access(&valid).1["error"] == "issuer_unavailable"
    });
    assert!(
        get(&node, "root", "/v1/status").1["problems"]
            .to_string()
            .contains("issuer_unavailable")
    );
}

#[test]
fn an_address_gives_a_role_only_if_it_is_verified() {
    let node = Node::start(Sink::start(200).address);
    let oidc = json!({
        "issuer": "i", "audience": "a", "jwks": key_set(&[1]), "groups_claim": "email",
        "grants": [{ "group": "ops@example.com", "role": "admin" }],
    });
    protect(&node, &format!("oidc: {oidc}"));
    let expires = jiff::Timestamp::now().as_second() + 3600;
    let status = |flag: &str, value: bool| {
        let claims = json!({ "iss": "i", "aud": "a", "exp": expires, "sub": "u1", "email": "ops@example.com", flag: value });
        with_token(&node, &sign(1, &claims), "GET /v1/access", &Value::Null).0
    };
    assert_eq!(status("other", true), 403);
    assert_eq!(status("email_verified", false), 403);
    assert_eq!(status("email_verified", true), 200);
    assert_eq!(status("xms_edov", true), 200);

    let claims = r#""claims":{"email_verified":"optional"},"groups_claim""#;
    edit(&node, r#""groups_claim""#, claims);
    let reload = ask(&node, "root", "POST /v1/config/reload", &Value::Null);
    assert_eq!(reload.0, 200);
    assert_eq!(status("other", true), 200);
    assert_eq!(status("email_verified", false), 403);
}
