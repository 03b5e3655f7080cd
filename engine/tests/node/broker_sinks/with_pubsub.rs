//! The Pub/Sub sink against `pstest`, and Google tokens against local servers.

use std::sync::mpsc;

use super::*;

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn conforms_and_gets_tokens_from_a_key_and_from_the_metadata_server() {
    let (dir, grpc, rest) = (tempfile::tempdir().unwrap(), free_port(), free_port());
    let mut fake = Command::new(format!("{TOOLS}/pubsub"));
    let _fake = Daemon::listening(
        fake.args([&grpc.to_string(), &rest.to_string(), "correct"]),
        rest,
    );
    client("pubsub_create", json!([grpc]));
    let read = || list(client("pubsub_read", json!([grpc])));
    let message = conformance::check(Subject {
        server: rest,
        keys: "type: google_pubsub, project: p, topic: hooks, endpoint: 'http://ADDRESS', auth: token, token: SECRET, max_record_bytes: 10000",
        secret: "correct",
        refusal: "status 401",
        oversized: (20_000, "max_record_bytes"),
        discovers: false,
        read: &read,
    });
    assert_eq!(message["key"], "A-0");
    console_form::check(Form {
        kind: "google_pubsub",
        brokers: "",
        fields: json!({
            "project": "p",
            "topic": "hooks",
            "endpoint": format!("http://{rest}"),
            "auth.type": "token",
            "token": "correct",
        }),
        read: &read,
    });

    let id_token = format!(
        "e30.{}.x",
        BASE64_URL_SAFE_NO_PAD.encode(r#"{"exp":4000000000}"#)
    );
    let (token, (seen, forms)) = (id_token.clone(), mpsc::channel());
    let issuer = respond_with(move |request| {
        let path = request
            .head
            .split(' ')
            .nth(1)
            .unwrap()
            .replace("/computeMetadata/v1/instance/service-accounts/default", "");
        let tokens =
            json!({ "access_token": "correct", "expires_in": 3600, "id_token": token }).to_string();
        let body = match (&*path, request.header("metadata-flavor")) {
            ("/identity?audience=app&format=full", Some("Google")) => token.clone(),
            ("/token", Some("Google")) => tokens,
            ("/exchange", None) => seen
                .send(String::from_utf8(request.body).unwrap())
                .map(|()| tokens)
                .unwrap(),
            _ => return (404, String::new(), String::new()),
        };
        (200, String::new(), body)
    });
    let pem = output(Command::new("openssl").args(["genrsa", "2048"]));
    let key = json!({ "client_email": "app@p.example", "private_key": pem, "token_uri": format!("http://{issuer}/exchange") });
    std::fs::write(dir.path().join("key.json"), format!("{key:#}")).unwrap();
    let with_key = format!(
        ", auth: {{ type: google, credentials: '${{file:{}/key.json}}' }}",
        dir.path().display()
    );
    let consumer = Sink::start(200);
    let pubsub =
        format!("type: google_pubsub, project: p, topic: hooks, endpoint: 'http://{rest}'");
    let http = format!(
        "type: http, url: 'http://{}/in', allow_unsigned: true",
        consumer.address
    );
    let missing = source("missing", &[pubsub.replace("hooks", "missing")]);
    let sinks = [
        pubsub.clone(),
        pubsub + &with_key,
        http.clone() + &with_key,
        http + ", auth: { type: google, audience: app }",
    ];
    let node = Node::start_as(
        free_port(),
        &[("GCE_METADATA_HOST", &issuer.to_string())],
        SETTINGS,
        &(source("s", &sinks) + &missing),
    );
    let id = node.post("s", &json!({}));
    wait_delivered(&node, &id);
    assert_eq!(read().iter().filter(|m| m["value"]["id"] == id).count(), 2);
    let has_token =
        |(head, _): &Request| head.contains(&format!("authorization: Bearer {id_token}\r\n"));
    assert_eq!(
        Vec::from_iter(consumer.seen.lock().unwrap().iter().map(has_token)),
        [true, true]
    );
    assert_eq!(
        client(
            "google_grants",
            json!([key, Vec::from_iter(forms.try_iter())])
        ),
        json!({ "scope": "https://www.googleapis.com/auth/pubsub", "target_audience": format!("http://{}", consumer.address) })
    );
    node.post("missing", &json!({}));
    wait_error(&node, "missing", "status 404");
    assert_eq!(node.get("/v1/status").1["queue"]["dead"], 0);
}
