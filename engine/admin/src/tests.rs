#![allow(clippy::unwrap_used)]
use std::future::Future;
use std::pin::pin;

use ankusa_api as api;
use ankusa_config::Secret;
use ankusa_net::types::{Request, StatusCode};
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::testing::on_test_core;
use ankusa_wal::TrailRow;
use futures_lite::future::poll_once;
use serde_json::{Value, json};

use super::access::rules;
use super::guard::{self, Tokens};
use super::input::{Query, object};
use super::reply::{self, Reply};
use super::routes::{Action, ROUTES, TenantRule, find};
use super::{audit, hooks};

#[test]
fn path_finds_its_route_and_its_names() {
    let (route, names) = find("PATCH", "/v1/tenants/t/sources/s-1/sinks/out").unwrap();
    assert_eq!(route.action, Action::SinkChange);
    assert_eq!(names, ["t", "s-1", "out"]);
    assert_eq!(find("HEAD", "/health").unwrap().0.action, Action::Health);
    for path in [
        "/",
        "/health/",
        "/v1",
        "/v1/hooks/",
        "/v1/hooks/a.b",
        "/v1/hooks/a/b",
        "//health",
    ] {
        assert_eq!(
            find("GET", path).unwrap_err().status,
            StatusCode::NOT_FOUND,
            "{path}"
        );
    }
}

#[test]
fn wrong_method_gets_the_allowed_methods() {
    let refused = find("DELETE", "/v1/replays").unwrap_err();
    assert_eq!(refused.status, StatusCode::METHOD_NOT_ALLOWED);
    let reply = Reply::from(refused);
    assert_eq!(reply.headers()["allow"], "GET, HEAD, POST");
}

#[test]
fn query_keys_and_values_are_validated() {
    let parse = |text| Query::parse(text, &["limit", "tenant", "body"]);
    assert_eq!(parse("").unwrap().limit().unwrap(), 100);
    assert_eq!(parse("limit=1000").unwrap().limit().unwrap(), 1000);
    for text in ["limit=0", "limit=1001", "limit=", "limit=-1", "limit=1e3"] {
        assert_eq!(
            parse(text).unwrap().limit().unwrap_err().code,
            "invalid_value",
            "{text}"
        );
    }
    assert_eq!(
        parse("tenant=a%2F")
            .unwrap()
            .name("tenant")
            .unwrap_err()
            .code,
        "invalid_value"
    );
    assert_eq!(parse("t%65nant=a%62").unwrap().get("tenant"), Some("ab"));
    assert!(parse("body=true").unwrap().flag("body").unwrap());
    assert!(parse("body=1").unwrap().flag("body").is_err());
    assert_eq!(parse("x=1").unwrap_err().code, "unknown_key");
    assert_eq!(parse("limit=1&limit=1").unwrap_err().code, "repeated_key");
}

#[test]
fn body_must_be_declared_json_with_known_members() {
    let json = Some(&b"application/json; charset=utf-8"[..]);
    assert!(object(json, b"{\"a\":1}", &["a"]).is_ok());
    assert_eq!(
        object(json, b"{\"b\":1}", &["a"]).unwrap_err().code,
        "unknown_key"
    );
    let twice = b"{\"a\":1,\"a\":2}";
    for body in [&b""[..], b"[]", b"{", b"\xff", b"{}{}", twice] {
        assert_eq!(
            object(json, body, &["a"]).unwrap_err().code,
            "malformed_json"
        );
    }
    for kind in [
        None,
        Some(&b"text/plain"[..]),
        Some(b"application/x-www-form-urlencoded"),
    ] {
        assert_eq!(
            object(kind, b"{}", &[]).unwrap_err().code,
            "unsupported_media_type"
        );
    }
}

fn request(line: &str, headers: &[(&str, &str)]) -> Request<()> {
    let (method, uri) = line.split_once(' ').unwrap();
    let mut request = Request::builder()
        .method(method)
        .uri(uri)
        .extension(guard::Owner);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).unwrap()
}

#[test]
fn read_token_cannot_act_or_read_hook_content() {
    let (admin, read) = (Secret::from("a"), Secret::from("r"));
    let tokens = Tokens {
        admin: Some(&admin),
        read: Some(&read),
        named: &[],
    };
    let check = |line: &str, token: &str| {
        let mut request = request(line, &[("authorization", token)]);
        let principal = guard::check(&request, tokens).unwrap();
        request.extensions_mut().insert(principal);
        let (route, names) = find(request.method().as_str(), request.uri().path()).unwrap();
        rules::check(&request, route, &names)
            .map(drop)
            .map_err(|e| e.code)
    };
    for route in ROUTES {
        let line = format!("{} {}", route.method, route.path.replace(['{', '}'], ""));
        let reads = route.method == "GET" && route.action != Action::HookPreview;
        let signs_in = matches!(
            route.action,
            Action::SignInLink | Action::SignIn | Action::SignOut
        );
        let expected = (reads || signs_in).then_some(());
        assert_eq!(check(&line, "Bearer r"), expected.ok_or("read_only"));
        assert_eq!(check(&line, "Bearer a"), Ok(()));
    }
    for line in ["GET /v1/hooks/a?body=true", "HEAD /v1/hooks/a?b%6fdy=true"] {
        assert_eq!(check(line, "Bearer r"), Err("read_only"));
    }
}

#[test]
fn each_tenant_rule_has_the_name_that_it_checks() {
    for route in ROUTES {
        let keys = if route.body().is_empty() {
            route.query
        } else {
            route.body()
        };
        let is_in_path = route.path.starts_with("/v1/tenants/{tenant}/");
        if route.tenants != TenantRule::Denied {
            assert_eq!(route.tenants == TenantRule::InPath, is_in_path, "{route:?}");
            // The filters of an erasure go through `/v1/events`, whose rule checks them.
            assert_eq!(
                route.tenants == TenantRule::Filter || route.path == "/v1/erasures",
                keys.contains(&"tenant"),
                "{route:?}"
            );
        }
    }
}

#[test]
fn requests_from_other_sites_are_refused_with_and_without_a_token() {
    let token = Secret::from("a");
    let link = [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-dest", "document"),
    ];
    let proxied = [
        ("sec-fetch-site", "same-origin"),
        ("origin", "https://ops.example"),
    ];
    for (line, headers, is_allowed) in [
        ("POST /", &link[..], false),
        ("GET /", &link, true),
        ("GET /", &link[..1], false),
        ("POST /", &[], true),
        ("POST /", &proxied, true),
        ("POST /", &[("sec-fetch-site", "same-site")], false),
        ("POST /", &[("origin", "http://localhost:4002")], true),
        ("POST /", &[("origin", "http://localhost:3000")], false),
        ("DELETE /", &[("origin", "null")], false),
    ] {
        let common = [("host", "localhost:4002"), ("authorization", "Bearer a")];
        let request = request(line, &[headers, &common].concat());
        for admin in [None, Some(&token)] {
            let error = guard::check(
                &request,
                Tokens {
                    admin,
                    ..Tokens::default()
                },
            )
            .err();
            let expected = (!is_allowed).then_some("cross_site");
            assert_eq!(error.map(|e| e.code), expected, "{line} {headers:?}");
        }
    }
}

#[test]
fn configured_token_is_required() {
    let token = Secret::from("t0ken");
    let tokens = Tokens {
        admin: Some(&token),
        ..Tokens::default()
    };
    let check = |pairs: &[_]| guard::check(&request("GET /", pairs), tokens);
    assert!(check(&[("authorization", "Bearer t0ken")]).is_ok());
    assert!(check(&[("authorization", "bearer t0ken"), ("host", "x.example")]).is_ok());
    for bad in [
        "",
        "Bearer",
        "Bearer ",
        "Bearer t0kex",
        "Bearer t0ken ",
        "Basic t0ken",
        "t0ken",
    ] {
        let refused = check(&[("authorization", bad)]).unwrap_err();
        assert_eq!(refused.status, StatusCode::UNAUTHORIZED, "{bad}");
    }
    assert!(check(&[]).is_err());
    let twice = [
        ("authorization", "Bearer t0ken"),
        ("authorization", "Bearer t0ken"),
    ];
    assert!(check(&twice).is_err());
}

#[test]
fn without_a_token_only_an_address_or_localhost_may_be_named() {
    for host in ["127.0.0.1:4002", "localhost", "LOCALHOST:1", "[::1]:4002"] {
        assert!(
            guard::check(&request("GET /", &[("host", host)]), Tokens::default()).is_ok(),
            "{host}"
        );
    }
    for host in [
        "evil.example",
        "evil.example:4002",
        "127.0.0.1.evil.example",
        "",
    ] {
        let refused =
            guard::check(&request("GET /", &[("host", host)]), Tokens::default()).unwrap_err();
        assert_eq!(refused.code, "forbidden_host", "{host}");
    }
}

/// Runs `work`, and recount_polls its result and the number of polls that it took.
async fn count_polls<T>(work: impl Future<Output = T>) -> (T, usize) {
    let mut work = pin!(work);
    let mut count = 1;
    loop {
        match poll_once(work.as_mut()).await {
            Some(result) => return (result, count),
            None => count += 1,
        }
    }
}

/// Large responses must yield, because the admin port's core also accepts hooks.
#[test]
fn large_responses_yield() {
    on_test_core(|| async {
        let host = CoreHost::new();
        let row = |no| TrailRow {
            no,
            at_ms: 7,
            body: b"{\"action\":\"x\"}"[..].into(),
        };
        let rows: Vec<_> = (0..1000).map(row).collect();
        let page = reply::encode(&api::Audit::default());
        let items = rows.iter().map(audit::view);
        let (page, count) = count_polls(reply::fill(&*host, page, "items", items)).await;
        let page: Value = serde_json::from_str(&page).unwrap();
        let items = page["items"].as_array().unwrap();
        assert_eq!(items.len(), 1000);
        assert_eq!(items[999], json!({ "action": "x", "seq": 999, "at": 7 }));
        assert_eq!(count, 16);

        let body = vec![b'a'; 1_000_000];
        let (text, count) = count_polls(hooks::encode_with_body(
            &*host,
            &json!({ "id": 1 }),
            Some(body),
        ))
        .await;
        let view: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(view["id"], 1);
        assert_eq!(view["body_base64"].as_str().unwrap().len(), 1_333_336);
        assert!(count > 10, "{count}");
    });
}
