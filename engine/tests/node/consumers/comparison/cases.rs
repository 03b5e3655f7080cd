//! Handlers that reject, decide or are down, and providers that send more than a small POST.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};

use super::pair::{Handler, KEY, Pair, at, exchange, with_probes};
use super::*;
use crate::commands::{expect, init};
use crate::providers::jwt;

/// The presets that have decisions and a shared secret, each with a decision and an event.
const DECISIONS: [(&str, &str, &str); 8] = [
    (
        "fusionauth",
        r#"{"event":{"id":"1","type":"user.login.success"}}"#,
        r#"{"event":{"id":"2","type":"user.create"}}"#,
    ),
    (
        "okta",
        r#"{"eventType":"com.okta.user.pre-registration"}"#,
        r#"{"eventType":"com.okta.event_hook"}"#,
    ),
    (
        "openai",
        r#"{"type":"realtime.call.incoming"}"#,
        r#"{"type":"batch.completed"}"#,
    ),
    ("slack", "command=%2Fdeploy&text=", r#"{"event_id":"1"}"#),
    (
        "stripe",
        r#"{"id":"1","type":"issuing_authorization.request"}"#,
        r#"{"id":"2","type":"invoice.paid"}"#,
    ),
    (
        "telegram",
        r#"{"update_id":1,"pre_checkout_query":{"id":"1"}}"#,
        r#"{"update_id":2,"message":{}}"#,
    ),
    (
        "twilio",
        "CallSid=CA1&CallStatus=ringing",
        "CallSid=CA1&CallStatus=ringing&CallbackSource=call-progress-events",
    ),
    (
        "workos",
        r#"{"id":"1","object":"authentication_action_context"}"#,
        r#"{"id":"2","event":"user.created"}"#,
    ),
];

/// The file with the settings that turn the defaults of a handler off.
fn without_defaults(text: String) -> String {
    let off = "        adopted: false\n        decisions: none\n        retry_statuses: [4xx]\n";
    text.replace(
        "        decisions: provider\n        reply_timeout_ms: 50s\n",
        off,
    )
    .replace("    sinks:", "    dedupe: { per_url: false }\n    sinks:")
}

#[test]
fn unused_event_types_delay_nothing_and_are_named() {
    let pair = Pair::start("stripe");
    let (unused, used) = ("charge.updated", "invoice.paid");
    let send_six = |event_type, status| {
        for _ in 0..6 {
            pair.event(&pair.of_type(event_type), status);
        }
    };
    send_six(unused, "400");
    expect(&pair.node, "status", 1, &["rejects most hooks"]);
    pair.event(&pair.of_type(used), "200");
    send_six(unused, "404");
    expect(
        &pair.node,
        "status",
        0,
        &["but not these: charge.updated.", "`events`"],
    );
    send_six(used, "401");
    expect(&pair.node, "status", 1, &["rejects most hooks"]);
    pair.until_queue(18, 0);
}

#[test]
fn a_file_that_turns_the_defaults_off_keeps_its_responses_and_keys_but_delays_nothing() {
    let pair = Pair::start_with("stripe", without_defaults);
    for _ in 0..6 {
        pair.event(&pair.of_type("issuing_authorization.request"), "400");
    }
    let request = pair.of_type("invoice.paid");
    pair.event(&at(&request, "?env=prod"), "200");
    for query in ["?env=prod", "?env=staging"] {
        let response = exchange(pair.node.ingest, &at(&request, query), "200");
        assert!(text(&response).contains("duplicate"));
    }
}

#[test]
fn a_final_status_makes_a_dead_letter_unless_every_hook_gets_it_and_a_large_mail_arrives() {
    let pair = Pair::start("postmark");
    let request = pair.of_type("Inbound");
    for number in 0..8 {
        pair.event(&at(&request, &format!("?n={number}")), "403");
    }
    pair.until_queue(3, 5);
    fs::write(pair.node.dir.path().join("mail"), vec![b'a'; 9 << 20]).unwrap();
    pair.event(&pair.signed(&["--data", "@mail"]), "200");
    pair.event(&request, "403");
    pair.until_queue(3, 6);
}

#[test]
fn the_provider_gets_every_answer_to_a_decision() {
    for (provider, decision, event) in DECISIONS {
        let pair = Pair::start(provider);
        let request = pair.signed(&["--data", decision]);
        for action in ["200", "403", "404", "500"] {
            let reply = pair.decision(&request, action);
            let has_version = provider == "stripe" && action != "500";
            assert_eq!(reply.header("stripe-version").is_some(), has_version);
        }
        if provider == "twilio" {
            let reply = pair.decision(&request, "302");
            assert_eq!(reply.header("location"), Some("https://app.example/next"));
        }
        pair.event(&pair.signed(&["--data", event]), "500");
        pair.until_queue(1, 1);
    }
}

fn request_with(headers: &str, body: &str) -> Message {
    Message {
        head: format!(
            "POST /webhooks/app HTTP/1.1\r\nhost: a\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        ),
        body: body.into(),
    }
}

#[test]
fn discord_gets_the_answer_to_every_interaction() {
    let key = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
    let signed = |body: Value| {
        let time = now_s();
        let signature = hex::encode(key.sign(format!("{time}{body}").as_bytes()));
        request_with(
            &format!("x-signature-timestamp: {time}\r\nx-signature-ed25519: {signature}\r\n"),
            &body.to_string(),
        )
    };
    for provider in ["discord", "discord_interactions"] {
        let pair = Pair::start_with(provider, |text| {
            text.replace(KEY, &hex::encode(key.public_key()))
        });
        let pong = exchange(pair.node.ingest, &signed(json!({ "type": 1 })), "500");
        assert_eq!(text(&pong), r#"{"type":1}"#);
        for (kind, action) in (2..).zip(["200", "403", "404", "500"]) {
            pair.decision(&signed(json!({ "id": "1", "type": kind })), action);
        }
        pair.event(
            &signed(json!({ "type": 1, "event": { "type": "ENTITLEMENT_CREATE" } })),
            "500",
        );
        pair.until_queue(1, 1);
    }
}

#[test]
fn microsoft_gets_the_answer_to_an_invoke_and_the_handler_gets_the_token() {
    let keys = serve(|_| (200, "", jwt::key_set(&[1])));
    let verify =
        format!("    verify: {{ jwks_url: 'http://{keys}/', algorithms: EdDSA }}\n    sinks:");
    let pair = Pair::start_with("microsoft_bot", |text| text.replace("    sinks:", &verify));
    let claims =
        json!({ "iss": "https://api.botframework.com", "aud": KEY, "exp": now_s() + 3600 });
    let token = format!("authorization: Bearer {}\r\n", jwt::sign(1, &claims));
    for body in [
        r#"{"id":"1","type":"invoke"}"#,
        r#"{"id":"2","type":"message","deliveryMode":"expectReplies"}"#,
    ] {
        for action in ["200", "412", "500"] {
            pair.decision(&request_with(&token, body), action);
        }
    }
    pair.event(
        &request_with(&token, r#"{"id":"3","type":"message"}"#),
        "500",
    );
    pair.until_queue(1, 2);
    assert!(
        pair.adopted
            .requests
            .lock()
            .unwrap()
            .iter()
            .all(|request| request.head.contains(&token))
    );
}

#[test]
fn a_handler_that_returns_gets_its_events_at_once_and_no_old_command() {
    let address = free_port();
    let pair = Pair::start_with("slack", with_probes);
    reload(
        &pair.node,
        &pair.node.sink.to_string(),
        &address.to_string(),
    );
    let command = pair.signed(&["--data", "command=%2Fdeploy"]);
    let send = |request: &Message, action| exchange(pair.node.ingest, request, action).status();
    let event = pair.of_type("message");
    assert_eq!(send(&event, "200"), Some(200));
    for _ in 0..5 {
        assert_eq!(send(&command, "200"), Some(502));
    }
    pair.until_queue(1, 5);
    let handler = Handler::start(address);
    pair.until_queue(0, 5);
    assert_eq!(handler.requests.lock().unwrap().len(), 1);

    // A backlog leaves the handler room for a command.
    for _ in 0..12 {
        assert_eq!(send(&pair.of_type("message"), "hang"), Some(200));
    }
    pair.node.until_is("/v1/status", "/queue/in_flight", 4);
    for _ in 0..20 {
        assert_eq!(send(&command, "401"), Some(401));
    }
    assert_eq!(handler.requests.lock().unwrap().len(), 1 + 4 + 20);
    expect(&pair.node, "status", 1, &["rejects most hooks"]);
}

#[test]
fn a_handler_with_a_public_key_gets_the_signature_and_its_own_host() {
    let vector = crate::providers::vector("sendgrid");
    let key = vector["source"]["public_key"].as_str().unwrap();
    let pair = Pair::start_with("sendgrid", |text| text.replace(KEY, key));
    let body = vector["body"].as_str().unwrap();
    let signature = vector["headers"].as_object().unwrap();
    let lines = String::from_iter(
        signature
            .iter()
            .map(|(name, value)| format!("{name}: {}\r\n", value.as_str().unwrap())),
    );
    let request = Message {
        head: format!(
            "POST /webhooks/app HTTP/1.1\r\nhost: a\r\nx-forwarded-host: hooks.example\r\n{lines}content-length: {}\r\n\r\n",
            body.len()
        ),
        body: body.into(),
    };
    pair.event(&at(&request, "?shop=7"), "400");
    pair.until_queue(1, 0);
    let received = pair.adopted.requests.lock().unwrap()[0].clone();
    assert_eq!(received.header("x-forwarded-host"), received.header("host"));
    for (name, value) in signature {
        assert_eq!(received.header(name), value.as_str());
    }
}

#[test]
fn a_signed_get_below_the_source_is_answered() {
    let pair = Pair::start("sentry");
    let key = hmac::Key::new(hmac::HMAC_SHA256, KEY.as_bytes());
    let signature = hex::encode(hmac::sign(&key, b""));
    let request = Message {
        head: format!(
            "GET /webhooks/app/options?query=a HTTP/1.1\r\nhost: a\r\nsentry-app-signature: {signature}\r\n\r\n"
        ),
        body: Vec::new(),
    };
    pair.decision(&request, "200");
    pair.event(&pair.of_type("issue"), "500");
}

#[test]
fn init_writes_or_says_what_the_provider_needs() {
    for (provider, expected) in [
        ("discord", "reply_timeout_ms: 2850"),
        ("stripe", "If you use Stripe Issuing"),
        ("fusionauth", "on your handler's own URL"),
        ("google_pubsub", "query, credentials]"),
        ("pusher", "X-Pusher-Key"),
        ("paypal", "adopted: true"),
        ("telnyx", "forwards the original signature"),
        ("twilio", "Relative URLs"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let options = format!("--provider {provider} --to https://app.example/ --sign-as provider");
        let text = init::init(&dir, &options).1
            + &fs::read_to_string(dir.path().join("ankusa.yml")).unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

/// Draws what stands in front of the handler, a restart, and what the handler does with each event type.
/// Consecutive seeds have different presets.
fn compare_drawn(seeds: impl Iterator<Item = u64>) {
    let presets = crate::providers::shared_secret_presets();
    for seed in seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        let provider = presets[seed as usize % presets.len()].0.as_str();
        println!("seed {seed}: {provider}");
        if seed % 5 == 1 {
            // A TCP proxy, nginx, HAProxy and Cloudflare.
            let front = random.choice([0, 502, 503, 530]).unwrap();
            Pair::start_with(provider, with_probes).restart(front, random.usize(2..=8));
        }
        // The handlers must see the same requests, so two failed hooks must not be retried early.
        let pair = Pair::start(provider);
        let decision = DECISIONS.iter().find(|(name, ..)| *name == provider);
        let has_types = expect(&pair.node, "print-config", 0, &[]).contains("event_type");
        let mut undelivered = 0;
        // Five failures in a row are an outage, which may delay hooks. Rejections come in such runs.
        for event_type in ["a", "b", "c", "d"] {
            let rejection = random
                .choice(["400", "401", "403", "404", "406", "410", "422"])
                .unwrap();
            let action = random.choice(["200", "slow", "500", rejection]).unwrap();
            for _ in 0..if action == rejection { 6 } else { 1 } {
                let request = if has_types {
                    pair.of_type(event_type)
                } else {
                    pair.signed(&[])
                };
                pair.event(&request, action);
                undelivered += u64::from(action == rejection || action == "500");
            }
            if let Some((_, body, _)) = decision {
                pair.decision(&pair.signed(&["--data", body]), action);
                undelivered += u64::from(action == "500");
            }
        }
        pair.node.until("every undelivered hook to be kept", || {
            let queue = &pair.node.get("/v1/status").1["queue"];
            queue["waiting"].as_u64().unwrap() + queue["dead"].as_u64().unwrap() == undelivered
        });
    }
}

#[test]
fn a_handler_gets_no_request_that_is_not_a_hook() {
    let pair = Pair::start_with("github", with_probes);
    // Each event compares all requests so far with those of the direct handler.
    for action in ["500", "200", "404", "200", "502", "200"] {
        pair.event(&pair.signed(&[]), action);
    }
    pair.until_queue(3, 0);
}

#[test]
fn a_drawn_handler_is_no_worse_off() {
    compare_drawn((first_seed()..).take(1));
}

#[test]
#[ignore = "starts a node for every preset"]
fn a_drawn_handler_of_every_preset_is_no_worse_off() {
    compare_drawn((first_seed()..).take(75));
}
