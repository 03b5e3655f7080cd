//! Named credentials: every route with every role, and what a tenant's credential can see and change.

use std::sync::atomic::Ordering;

use super::super::commands::expect;
use super::*;

const ROLES: [&str; 3] = ["viewer", "operator", "admin"];
const SETTINGS: &str = "source_store: { type: persistent }
archive: { store: { type: local, root: ./archive }, roll_ms: 100 }\n";

pub(crate) fn token(name: &str) -> String {
    format!("{name}-0123456789abcdef")
}

/// Makes `root` the admin token. Adds a credential for each role, one for each role in the tenant `acme`,
/// and `two` for the tenants `acme` and `default`. Managed sources can still reach loopback.
pub(crate) fn add_credentials(node: &Node) {
    let mut all = json!({ "two": { "token": token("two"), "role": "admin", "tenants": ["acme", "default"] } });
    for role in ROLES {
        let limited = format!("acme-{role}");
        all[role] = json!({ "token": token(role), "role": role });
        all[&limited] = json!({ "token": token(&limited), "role": role, "tenants": ["acme"] });
    }
    edit(
        node,
        "egress: {",
        "egress: { managed_allow: [127.0.0.1/32],",
    );
    protect(node, &format!("credentials: {all}"));
}

pub(super) fn protect(node: &Node, setting: &str) {
    edit(
        node,
        "admin: {",
        &format!("admin: {{ token: {}, {setting},", token("root")),
    );
    node.signal("-HUP");
    node.until("the credentials", || node.get("/v1/access").0 == 401);
}

pub(super) fn with_token(node: &Node, token: &str, request: &str, body: &Value) -> (u16, Value) {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let (status, _, text) = send(
        node,
        request,
        &format!("authorization: Bearer {token}\r\n"),
        &body,
    );
    (status, serde_json::from_str(&text).unwrap_or(text.into()))
}

pub(crate) fn ask(node: &Node, name: &str, request: &str, body: &Value) -> (u16, Value) {
    with_token(node, &token(name), request, body)
}

pub(crate) fn get(node: &Node, name: &str, path: &str) -> (u16, Value) {
    ask(node, name, &format!("GET {path}"), &Value::Null)
}

/// What a tenant has in each place that a route reads.
pub(super) struct Tenant {
    name: &'static str,
    pub(super) dead: String,
    pub(super) quarantined: String,
    job: String,
}

fn populate(node: &Node, name: &'static str) -> Tenant {
    let source = json!({
        "name": "pay", "dedupe": { "json": "id" }, "on_verify_failure": "quarantine",
        "verify": { "type": "bearer", "from": "query:token", "secret": "sixteen-byte-key" },
        "sinks": [
            { "name": "out", "type": "http", "url": format!("http://{}/", node.sink), "allow_unsigned": true },
            { "name": "held", "type": "log", "paused": true },
        ],
    });
    let created = node.order("POST", &format!("/v1/tenants/{name}/sources"), &source);
    assert_eq!(created.0, 201, "{created:?}");
    let job = node
        .order(
            "POST",
            "/v1/replays",
            &json!({ "kind": "dlq", "tenant": name }),
        )
        .1;
    let job_path = format!("/v1/replays/{}", job["id"].as_str().unwrap());
    node.until("the end of the job", || {
        node.get(&job_path).1["state"] == "done"
    });
    let path = format!("{name}/pay?token=sixteen-byte-key");
    let dead = node.post(&path, &json!({ "id": "k" }));
    // A dedupe mismatch, a quarantined hook and an unknown path.
    for path in [path, format!("{name}/pay"), format!("{name}/unknown")] {
        node.call(
            node.ingest,
            "POST",
            &format!("/webhooks/{path}"),
            Some(&json!({ "id": "k", "n": 2 })),
        );
    }
    node.until("the dead letter", || {
        node.get(&format!("/v1/dlq?tenant={name}")).1["total"] == 3
    });
    node.until("the archive", || {
        node.get(&format!("/v1/archive/hooks/{dead}")).0 == 200
    });
    let quarantined = node.get(&format!("/v1/quarantine?tenant={name}")).1;
    let id = |row: &Value| row["id"].as_str().unwrap().to_owned();
    Tenant {
        name,
        dead,
        quarantined: id(&quarantined["items"][0]),
        job: id(&job),
    }
}

pub(super) fn two_tenants(sink: &Sink) -> (Node, [Tenant; 2]) {
    let node = Node::start_as(sink.address, &[], SETTINGS, "");
    let tenants = ["acme", "rival"].map(|name| populate(&node, name));
    add_credentials(&node);
    (node, tenants)
}

/// A route, from the description that is generated from the route table.
struct Route<'a> {
    method: String,
    path: &'a str,
    operation: &'a Value,
}

impl Route<'_> {
    /// A request for what `tenant` owns. An action gets an invalid value, so that it changes nothing.
    fn request(&self, tenant: &Tenant, names_tenant: bool) -> (String, Value) {
        let (id, mut query) = match self.path.split('/').nth(2) {
            Some("replays") => (&tenant.job, String::new()),
            Some("quarantine") if self.method == "DELETE" => (&tenant.dead, "limit=0".into()),
            Some("quarantine") => (&tenant.quarantined, String::new()),
            Some("search" | "archive") if !self.path.contains('{') => {
                (&tenant.dead, "key=k&source=pay".into())
            }
            _ => (&tenant.dead, String::new()),
        };
        let source = if self.method == "GET" {
            "pay"
        } else {
            "absent"
        };
        let mut path = self.path.to_owned();
        for (name, value) in [
            ("{tenant}", tenant.name),
            ("{source}", source),
            ("{sink}", "out"),
            ("{id}", id),
        ] {
            path = path.replace(name, value);
        }
        let mut body = match (self.operation.get("requestBody"), self.path) {
            (None, _) => Value::Null,
            (_, "/v1/replays/{id}") => json!({ "state": "running" }),
            (_, "/v1/replays" | "/v1/dlq/purge" | "/v1/hooks/cancel") => json!({ "dry_run": 0 }),
            (_, "/v1/report/settlements") => json!({}),
            _ => json!({ "unknown": 0 }),
        };
        match (
            names_tenant && self.operation["x-tenant-rule"] == "Filter",
            body.is_null(),
        ) {
            (true, true) => query += &format!("&tenant={}", tenant.name),
            (true, false) => body["tenant"] = tenant.name.into(),
            _ => {}
        }
        (format!("{} {path}?{query}", self.method), body)
    }

    fn check(&self, node: &Node, [own, foreign]: &[Tenant; 2], level: usize) {
        let rule = self.operation["x-tenant-rule"].as_str().unwrap();
        let has_role = ROLES[..=level]
            .iter()
            .any(|role| self.operation["x-role"] == *role);
        assert!(
            level > 0 || !has_role || self.method == "GET" || self.path.starts_with("/v1/access/"),
            "{}",
            self.path
        );
        let (request, body) = self.request(foreign, true);
        let (status, answer) = ask(node, ROLES[level], &request, &body);
        assert!(
            status != 401 && (status != 403) == has_role,
            "{level} {request}: {answer}"
        );
        let limited = |(request, body): (String, Value)| {
            let (status, answer) = ask(node, &format!("acme-{}", ROLES[level]), &request, &body);
            let text = answer.to_string().replace("arrival", "");
            for hidden in [
                foreign.name,
                &foreign.dead,
                &foreign.quarantined,
                &foreign.job,
            ] {
                let is_echo = request.contains(hidden)
                    && answer["found_in"] == json!([])
                    && hidden != foreign.name;
                assert!(
                    is_echo || !text.contains(hidden),
                    "{level} {request}: {text}"
                );
            }
            (
                status,
                text.contains(own.name),
                format!("{level} {request}: {text}"),
            )
        };
        let is_allowed = has_role && rule != "Denied";
        let (status, shows_own, context) = limited(self.request(own, false));
        assert_eq!(status != 403, is_allowed, "{context}");
        if is_allowed && self.method == "GET" {
            let has_no_names = rule == "Open" || self.path.ends_with("backfill");
            assert!(status == 200 && (shows_own || has_no_names), "{context}");
        }
        let expected = match rule {
            "Owner" if has_role && self.path.ends_with("/history") => 200,
            "Owner" if has_role && self.path.contains("{id}") => 404,
            "Owner" | "Open" if has_role => return,
            _ => 403,
        };
        let (status, _, context) = limited((request, body));
        assert_eq!(status, expected, "{context}");
    }
}

#[test]
fn every_route_applies_its_role_and_hides_a_foreign_tenant() {
    let (node, tenants) = two_tenants(&Sink::start(422));
    let description = get(&node, "root", "/openapi.json").1;
    let mut count = 0;
    for (path, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let route = Route {
                method: method.to_uppercase(),
                path,
                operation,
            };
            let (request, body) = route.request(&tenants[0], true);
            assert_eq!(ask(&node, "unknown", &request, &body).0, 401, "{request}");
            (0..ROLES.len()).for_each(|level| route.check(&node, &tenants, level));
            count += 1;
        }
    }
    assert!(count >= 58, "{count}");
    let body = format!("/v1/hooks/{}?body=true", tenants[0].dead);
    for (name, path, expected) in [
        ("acme-viewer", &*body, 403),
        ("acme-operator", &body, 200),
        ("viewer", "/v1/events?where=false", 403),
        ("viewer", "/v1/events?text=false", 403),
        ("operator", "/v1/tenants/acme/sources/pay?reveal=true", 403),
        (
            "acme-admin",
            "/v1/tenants/acme/sources/pay?reveal=true",
            200,
        ),
        ("acme-admin", "/v1/dlq?tenant=acme&tenant=rival", 400),
        ("two", "/v1/dlq", 400),
        ("two", "/v1/dlq?tenant=acme", 200),
    ] {
        assert_eq!(get(&node, name, path).0, expected, "{name} {path}");
    }
    for (tenant, expected) in [("acme", 200), ("rival", 403)] {
        let headers = format!(
            "authorization: Bearer {}\r\nx-ankusa-tenant: {tenant}\r\n",
            token("two")
        );
        assert_eq!(send(&node, "GET /v1/dlq", &headers, "").0, expected);
    }

    edit(&node, "source_store:", "compat: reference\nsource_store:");
    assert_eq!(
        ask(&node, "admin", "POST /v1/config/reload", &Value::Null).0,
        200
    );
    node.until("the reload", || {
        get(&node, "root", "/v1/dlq").1["entries"].is_array()
    });
    for path in [
        "/v1/config",
        "/metrics",
        "/v1/dlq?source_id=rival.pay",
        "/v1/tenants/rival/sources",
    ] {
        assert_eq!(get(&node, "acme-admin", path).0, 403, "{path}");
    }
    for path in ["/v1/dlq", "/v1/audit", "/v1/replays", "/v1/quarantine"] {
        let text = get(&node, "acme-admin", path).1.to_string();
        assert!(text.contains("acme") && !text.contains("rival"), "{text}");
    }
    // The tenant's other two dead letters are those of a mismatch.
    assert_eq!(
        ask(&node, "acme-admin", "DELETE /v1/dlq?all=true", &Value::Null).1["deleted"],
        1
    );
}

#[test]
fn actions_stay_within_the_tenant_and_the_audit_log_names_the_actor() {
    let sink = Sink::start(422);
    let (node, [own, foreign]) = two_tenants(&sink);
    sink.status.store(200, Ordering::SeqCst);
    let act = |request, body: Value| ask(&node, "acme-admin", request, &body);
    let queue = get(&node, "acme-viewer", "/v1/status").1["queue"].clone();
    assert_eq!(
        [&queue["waiting"], &queue["dead"], &queue["quarantined"]],
        [1, 3, 1]
    );
    assert_eq!(get(&node, "acme-viewer", "/v1/quarantine").1["total"], 1);
    // `demo` is a source of the default tenant.
    let [known, unknown] = ["demo", "none"].map(|name| {
        get(
            &node,
            "acme-viewer",
            &format!("/v1/search?key=k&source={name}"),
        )
        .0
    });
    assert_eq!(known, unknown);
    for kind in ["dlq", "quarantine", "archive", "events"] {
        let found = [&own, &foreign].map(|tenant| {
            let (_, run) = act(
                "POST /v1/replays",
                json!({ "kind": kind, "ids": [tenant.dead, tenant.quarantined], "dry_run": true }),
            );
            run["matched"].as_u64().unwrap() + run["skipped"].as_u64().unwrap() > 0
        });
        assert_eq!(found, [true, false], "{kind}");
    }
    assert_eq!(act("POST /v1/dlq/purge", json!({})).1["key"], "all");
    assert_eq!(act("DELETE /v1/quarantine", Value::Null).1["key"], "all");
    assert_eq!(
        act("POST /v1/dlq/purge", json!({ "ids": [foreign.dead] })).1["purged"],
        0
    );
    let purge = act("POST /v1/dlq/purge", json!({ "all": true })).1;
    assert_eq!([&purge["purged"], &purge["mismatches"]], [1, 2]);
    assert_eq!(
        act("POST /v1/dlq/purge", json!({ "status": "mismatch" })).1["purged"],
        2
    );
    assert_eq!(
        act("DELETE /v1/quarantine?all=true", Value::Null).1["deleted"],
        1
    );
    let row = get(&node, "acme-viewer", "/v1/audit?limit=1").1["items"][0].clone();
    assert_eq!(
        [&row["actor"], &row["action"]],
        ["acme-admin", "quarantine.purge"]
    );

    edit(&node, &token("acme-admin"), &token("replaced"));
    let reloaded = ask(&node, "root", "POST /v1/config/reload", &Value::Null).1;
    assert_eq!(reloaded["restart_needed"], json!([]));
    node.until("the revocation", || {
        get(&node, "acme-admin", "/v1/access").0 == 401
    });

    // Commands work with a named token, and without the variables of the other credentials.
    edit(&node, &token("root"), &token("acme-operator"));
    edit(&node, &token("two"), "${NOT_SET}");
    expect(&node, "status", 0, &["Tenants", "1 waiting, 0 dead"]);
    expect(&node, "hook list", 0, &[&own.dead]);
    expect(&node, &format!("hook show {}", own.dead), 0, &["acme"]);
    expect(&node, "sink resume --source pay --sink held", 0, &[]);
    expect(&node, "source list", 0, &["pay"]);
    expect(&node, "dlq list --tenant rival", 1, &["does not cover"]);
    let left = get(&node, "root", "/v1/dlq").1;
    assert_eq!(left["total"], 3);
    assert!(left.to_string().contains(&foreign.dead), "{left}");
}

#[test]
fn a_sign_in_link_works_once_and_its_session_ends_with_the_credential() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], "", "");
    for url in [format!("{}/console/", node.admin), node.ingest.to_string()] {
        let line = format!("status --url http://{url}");
        expect(&node, &line, 1, &["is not the admin API"]);
    }
    add_credentials(&node);
    expect(&node, "console --token wrong", 1, &["401"]);
    let own = token("acme-viewer");
    let tunnel = format!("ssh -N -L {}:{}", node.admin.port(), node.admin);
    let text = expect(&node, &format!("console --token {own}"), 0, &[&tunnel]);
    let link = text.split(['=', '\n']).nth(1).unwrap();
    let call = |token: &str, request: &str| with_token(&node, token, request, &Value::Null);
    assert_eq!(call(link, "GET /v1/access").0, 401);
    let opened = call(link, "POST /v1/access/sessions").1;
    assert!(!format!("{text}{opened}").contains(&own));
    assert_eq!(call(link, "POST /v1/access/sessions").0, 401);
    let session = opened["token"].as_str().unwrap();
    let access = |token: &str| call(token, "GET /v1/access");
    assert_eq!(access(session), access(&own));
    for renewal in ["POST /v1/access/links", "POST /v1/access/sessions"] {
        assert_eq!(call(session, renewal).0, 400);
    }
    let link = call(&own, "POST /v1/access/links").1;
    let other = call(link["token"].as_str().unwrap(), "POST /v1/access/sessions").1;
    let other = other["token"].as_str().unwrap();
    assert_eq!(call(other, "DELETE /v1/access/sessions").0, 204);
    assert_eq!(call(&own, "DELETE /v1/access/sessions").0, 400);
    assert_eq!(
        [other, session, &own].map(|token| access(token).0),
        [401, 200, 200]
    );
    edit(&node, &own, &token("replaced"));
    node.signal("-HUP");
    node.until("the revocation", || access(session).0 == 401);
}

#[test]
fn a_credential_that_would_grant_too_much_is_refused() {
    let good = "token: 0123456789abcdef, role: viewer";
    for (admin, message) in [
        (
            format!("credentials: {{ a: {{ {good} }} }}"),
            "requires admin.token",
        ),
        (
            format!("token: t, credentials: {{ a: {{ {good}, tenants: [] }} }}"),
            "a.tenants",
        ),
        (
            format!("token: t, credentials: {{ a: {{ {good}, tenants: }} }}"),
            "a.tenants",
        ),
        (
            format!("token: t, credentials: {{ a: {{ {good}, tenants: '${{NOT_SET:-}}' }} }}"),
            "a.tenants",
        ),
        (
            format!("token: t, credentials: {{ a: {{ {good} }}, b: {{ {good} }} }}"),
            "must differ",
        ),
        (
            format!("token: t, credentials: {{ token: {{ {good} }} }}"),
            "reserved",
        ),
        (
            "token: t, credentials: { a: { token: short, role: admin } }".into(),
            "at least 16",
        ),
        (
            "token: t, oidc: { issuer: i, jwks_url: 'https://127.0.0.1/' }".into(),
            "oidc.audience",
        ),
    ] {
        let text = format!("admin: {{ {admin} }}");
        let loaded =
            ankusa_config::load_bytes(text.as_bytes(), "test".as_ref(), &Default::default());
        let error = loaded.unwrap_err().to_string();
        assert!(error.contains(message), "{admin}: {error}");
    }
}

#[test]
fn a_viewer_sees_no_string_of_an_expression() {
    let sink = Sink::start(200);
    let pager = json!({
        "name": "pager", "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true,
        "when": "event or body.is_urgent", "transform": r#"{"routing_key": "CANARY"}"#,
    });
    let mut source = json!({ "verify": "none", "event_type": { "json": "type" }, "on_no_match": "discard", "sinks": [pager] });
    let events = Sink::start(200);
    let settings = format!(
        "source_store: {{ type: persistent }}\nlifecycle: {{ sinks: [{pager}, {{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        events.address
    );
    let node = Node::start_as(sink.address, &[], &settings, &format!("  file: {source}\n"));
    source["name"] = "managed".into();
    assert_eq!(
        node.order("POST", "/v1/tenants/acme/sources", &source).0,
        201
    );
    let event = node.until_some("the event", || events.seen.lock().unwrap().pop());
    assert!(!String::from_utf8_lossy(&event.1).contains("CANARY"));

    protect(&node, &format!("read_token: {}", token("viewer")));
    for compat in ["native", "reference"] {
        edit(&node, "compat: native\n", "");
        edit(
            &node,
            "source_store:",
            &format!("compat: {compat}\nsource_store:"),
        );
        node.ask(&["reload"]);
        for path in [
            "/v1/config",
            "/v1/sources",
            "/v1/tenants/acme/sources",
            "/v1/tenants/acme/sources/managed",
            "/v1/tenants/default/sources/file",
        ] {
            let [admin, viewer] =
                ["root", "viewer"].map(|name| get(&node, name, path).1.to_string());
            assert!(!viewer.contains("CANARY"), "{compat} {path}: {viewer}");
            if compat == "native" {
                assert!(
                    admin.contains("CANARY") && viewer.contains("is_urgent"),
                    "{path}"
                );
            }
        }
    }
}
