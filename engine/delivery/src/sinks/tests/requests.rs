//! Tests of the HTTP request that a consumer receives.

use ankusa_net::types::{HeaderName, HeaderValue};
use base64::Engine as _;
use futures_lite::future::block_on;
use hyper::header::HeaderMap;
use proptest::prelude::*;

use super::*;
use crate::sinks::request::OwnHeaders;

const TIMESTAMP_S: u64 = 1_614_265_330;

fn digests(host: &EagerHost, signer: &Signer, id: &str, body: &[u8]) -> Digests {
    block_on(Digests::of(
        host,
        signer,
        id.as_bytes(),
        TIMESTAMP_S,
        body,
        &Default::default(),
    ))
}

fn headers_of(
    spec: &HookSpec<'_>,
    forward: &ForwardRule,
    own: &[(&str, &str)],
    signer: &Signer,
) -> HeaderMap {
    let envelope = spec.envelope();
    let own: Vec<_> = own
        .iter()
        .map(|(n, v)| ((*n).to_owned(), Secret::from(*v)))
        .collect();
    let own = OwnHeaders::new(&own).unwrap();
    let digests = digests(&EagerHost::default(), signer, ID, spec.body);
    let head = super::super::request::RequestHead {
        delivery: &delivery(&envelope),
        added: Default::default(),
        forward,
        own: &own,
        id: ID.as_bytes().try_into().unwrap(),
        sha256: &digests.sha256,
        signature: &digests.signature,
        timestamp_s: TIMESTAMP_S,
    };
    let fixed = ankusa_net::client::FixedHeaders::new(|out| head.write(out));
    let typed = |(name, value)| {
        Some((
            HeaderName::from_bytes(name).ok()?,
            HeaderValue::from_bytes(value).ok()?,
        ))
    };
    fixed.iter().filter_map(typed).collect()
}

fn plain(spec: &HookSpec<'_>) -> HeaderMap {
    headers_of(spec, &ForwardRule::all(), &[], &Signer::default())
}

fn get<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|v| v.to_str().unwrap())
}

#[test]
fn identity_is_in_the_headers() {
    let spec = HookSpec {
        dedupe_key: Some("evt_1"),
        ..HookSpec::default()
    };
    let headers = plain(&spec);
    for (name, value) in [
        ("x-ankusa-id", ID),
        ("x-ankusa-source", "pay"),
        ("x-ankusa-tenant", "acme"),
        ("x-ankusa-idempotency-key", "acme:pay:evt_1"),
        ("x-ankusa-dedupe-key", "evt_1"),
        ("x-ankusa-received-at", "1737500000000"),
        (
            "x-ankusa-body-sha256",
            "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",
        ),
        ("x-ankusa-verification", "verified"),
        ("content-type", "application/json"),
    ] {
        assert_eq!(get(&headers, name), Some(value), "{name}");
    }
    for name in [
        "x-ankusa-replay-id",
        "x-ankusa-verification-flagged",
        "webhook-id",
        "webhook-signature",
    ] {
        assert_eq!(get(&headers, name), None, "{name}");
    }
    let flagged = plain(&HookSpec {
        verification: Verification::Flagged,
        ..HookSpec::default()
    });
    assert_eq!(get(&flagged, "x-ankusa-verification-flagged"), Some("true"));
    assert_eq!(get(&flagged, "x-ankusa-idempotency-key"), Some(ID));
    let bare = plain(&HookSpec {
        content_type: "",
        tenant: "",
        ..HookSpec::default()
    });
    assert_eq!(get(&bare, "content-type"), Some("application/octet-stream"));
    assert_eq!(get(&bare, "x-ankusa-tenant"), None);
}

#[test]
fn providers_headers_go_on_but_for_what_is_not_theirs_to_say() {
    let kept: [(&[u8], &[u8]); 7] = [
        (b"Stripe-Signature", b"t=1"),
        (b"X-Many", b"1"),
        (b"x-many", b"2"),
        (b"User-Agent", b"Hook/1"),
        (b"Content-Encoding", b"gzip"),
        (b"X-Raw", b"caf\xe9"),
        (b"webhook-id", b"theirs"),
    ];
    let dropped: [&[u8]; 19] = [
        b"Authorization",
        b"Proxy-Authorization",
        b"Cookie",
        b"Set-Cookie",
        b"X-Api-Key",
        b"Host",
        b"Content-Length",
        b"Transfer-Encoding",
        b"Connection",
        b"Keep-Alive",
        b"Proxy-Connection",
        b"TE",
        b"Trailer",
        b"Upgrade",
        b"Expect",
        b"HTTP2-Settings",
        b"X-ANKUSA-Source",
        b"x-ankusa-anything",
        b"X-Hop",
    ];
    let mut all: Vec<(&[u8], &[u8])> = kept.to_vec();
    all.extend(dropped.map(|name| {
        (
            name,
            if name == b"Connection" {
                &b"x-hop"[..]
            } else {
                &b"no"[..]
            },
        )
    }));
    let headers = plain(&HookSpec {
        headers: &all,
        ..HookSpec::default()
    });
    assert!(
        !headers.values().any(|v| v.as_bytes() == b"no"),
        "{headers:?}"
    );
    assert_eq!(get(&headers, "connection"), None);
    assert_eq!(get(&headers, "user-agent"), Some("Hook/1"));
    assert_eq!(get(&headers, "webhook-id"), Some("theirs"));
    assert_eq!(headers["x-raw"].as_bytes(), b"caf\xe9");
    assert_eq!(headers.get_all("x-many").iter().count(), 2);
    let only = forwarding(&["stripe-signature", "host"]);
    let spec = HookSpec {
        headers: &all,
        ..HookSpec::default()
    };
    let headers = headers_of(&spec, &only, &[], &Signer::default());
    assert_eq!(get(&headers, "stripe-signature"), Some("t=1"));
    assert_eq!(get(&headers, "content-encoding"), Some("gzip"));
    assert_eq!(get(&headers, "x-many"), None);
    assert_eq!(get(&headers, "host"), None);
    assert!(get(&headers, "user-agent").unwrap().starts_with("ankusa/"));
}

#[test]
fn providers_token_stays_here() {
    let spec = HookSpec {
        headers: &[(b"X-Token", b"t"), (b"x-other", b"1")],
        ..HookSpec::default()
    };
    for rule in [
        ForwardRule::new(&source()),
        forwarding(&["x-token", "x-other"]),
    ] {
        let headers = headers_of(&spec, &rule, &[], &Signer::default());
        assert_eq!(get(&headers, "x-token"), None);
        assert_eq!(get(&headers, "x-other"), Some("1"));
    }
}

#[test]
fn own_headers_win_over_the_providers_but_not_over_identity() {
    let spec = HookSpec {
        headers: &[
            (b"x-a", b"theirs"),
            (b"x-a", b"theirs too"),
            (b"authorization", b"theirs"),
        ],
        ..HookSpec::default()
    };
    let own = [
        ("X-A", "ours"),
        ("Authorization", "Bearer t"),
        ("content-type", "text/plain"),
    ];
    let headers = headers_of(&spec, &ForwardRule::all(), &own, &Signer::default());
    assert_eq!(headers.get_all("x-a").iter().count(), 1);
    assert_eq!(get(&headers, "x-a"), Some("ours"));
    assert_eq!(get(&headers, "authorization"), Some("Bearer t"));
    assert_eq!(get(&headers, "content-type"), Some("text/plain"));
    let refused = [
        ("x-ankusa-id", "x"),
        ("Host", "x"),
        ("content-length", "1"),
        ("a b", "x"),
        ("a", "x\ny"),
        ("", "x"),
    ];
    for (name, value) in refused {
        assert!(
            OwnHeaders::new(&[(name.to_owned(), Secret::from(value))]).is_none(),
            "{name}"
        );
    }
}

/// CGI and similar interfaces pass `X_A` and `X-A` to a program under the same name.
#[test]
fn an_underscore_makes_no_other_name() {
    let spec = HookSpec {
        headers: &[
            (b"X_Ankusa_Verification", b"theirs"),
            (b"Webhook_Signature", b"theirs"),
            (b"Content_Type", b"theirs"),
            (b"X_Api_Key", b"theirs"),
            (b"X_A", b"theirs"),
            (b"x_other", b"1"),
        ],
        ..HookSpec::default()
    };
    let signer = Signer::new(&[Secret::from("s")]);
    let headers = headers_of(&spec, &ForwardRule::all(), &[("X-A", "ours")], &signer);
    assert!(
        headers.values().all(|value| value != "theirs"),
        "{headers:?}"
    );
    assert_eq!(get(&headers, "x_other"), Some("1"));
}

#[test]
fn signature_is_the_one_of_standard_webhooks() {
    let secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let key = base64::prelude::BASE64_STANDARD.decode(secret).unwrap();
    let signer = Signer::new(&[Secret::new(key)]);
    let body = br#"{"test": 2432232314}"#;
    let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
    let digests = digests(&EagerHost::default(), &signer, id, body);
    assert_eq!(
        digests.signature[..],
        *b"v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
    );
}

#[test]
fn a_delivery_is_signed_with_each_secret() {
    use aws_lc_rs::hmac;
    use base64::Engine as _;
    let secrets = [Secret::from("new"), Secret::from("old")];
    // The provider also signs with Standard Webhooks. Its headers must not be mistaken for the node's.
    let spec = HookSpec {
        headers: &[
            (b"Webhook-Id", b"theirs"),
            (b"webhook-signature", b"v1,x"),
            (b"Svix-Id", b"theirs"),
            (b"svix-timestamp", b"1"),
            (b"svix-signature", b"v1,x"),
        ],
        ..HookSpec::default()
    };
    let headers = headers_of(&spec, &ForwardRule::all(), &[], &Signer::new(&secrets));
    assert_eq!(headers.get_all("webhook-id").iter().count(), 1);
    assert_eq!(get(&headers, "webhook-id"), Some(ID));
    assert_eq!(get(&headers, "webhook-timestamp"), Some("1614265330"));
    // Libraries that support both names read the `svix-` ones first.
    assert!(
        !headers
            .keys()
            .any(|name| name.as_str().starts_with("svix-"))
    );
    let signed = [format!("{ID}.1614265330.").as_bytes(), spec.body].concat();
    let signatures = ["new", "old"].map(|secret| {
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
            &signed,
        );
        format!("v1,{}", ankusa_syntax::BASE64.encode(tag))
    });
    assert_eq!(
        get(&headers, "webhook-signature"),
        Some(&*signatures.join(" "))
    );
}

#[test]
fn a_sinks_header_that_is_accepted_can_be_sent() {
    for (name, is_good) in [
        ("authorization", true),
        ("X-Api-Key", true),
        ("cookie", true),
        ("x-team", true),
        ("x-ankusa-team", false),
        ("X_Ankusa_Id", false),
        ("set-cookie", false),
        ("http2-settings", false),
        ("Host", false),
    ] {
        assert_eq!(
            ankusa_config::testing::is_sink_header(name),
            is_good,
            "{name}"
        );
        let own = OwnHeaders::new(&[(name.into(), Secret::from("v"))]);
        assert_eq!(own.is_some(), is_good, "{name}");
    }
}

#[test]
fn long_body_is_hashed_in_turns() {
    let host = EagerHost::default();
    let body = vec![3u8; 1_000_000];
    let digests = digests(&host, &Signer::default(), ID, &body);
    assert_eq!(digests.sha256, sha256(&body));
    assert_eq!(host.yields.get(), 8);
}

proptest! {
    #[test]
    fn no_header_panics(
        name in proptest::collection::vec(any::<u8>(), 0..20),
        value in proptest::collection::vec(any::<u8>(), 0..60),
    ) {
        let pairs: [(&[u8], &[u8]); 2] = [(&name, &value), (b"x-a", &value)];
        plain(&HookSpec { headers: &pairs, ..HookSpec::default() });
    }
}
