//! `init`. The manual's test runs a node with the file that it writes.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use ankusa_config::{Env, Loaded, load};

use super::*;

pub(crate) fn init(dir: &tempfile::TempDir, line: &str) -> (Option<i32>, String) {
    let mut command = binary();
    command.current_dir(dir.path()).env_remove("ANKUSA_CONFIG");
    let output = command.arg("init").args(line.split(' ')).output().unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

/// Loads `file` without a warning, with `value` in each variable that `init` has printed.
pub(crate) fn load_as_told(file: &std::path::Path, printed: &str, value: &str) -> Loaded {
    let names = printed
        .lines()
        .filter_map(|line| line.strip_prefix("  export ")?.strip_suffix("=..."));
    let variables = Vec::from_iter(names.map(|name| (name, value)));
    let loaded = load(Some(file), &Env::of(&variables)).unwrap();
    assert_eq!(loaded.warning_lines(), [""; 0], "{printed}");
    loaded
}

#[test]
fn hooks_are_kept_if_the_provider_never_retries_and_needs_no_reply() {
    for (options, is_kept) in [
        ("github --to https://app.example/ --dual s3://hooks", true),
        ("woocommerce --to pull", true),
        ("twilio --to pull", true),
        ("twilio --to https://app.example/", false),
        ("stripe", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (code, text) = init(&dir, &format!("--provider {options}"));
        assert_eq!(code, Some(0), "{text}");
        let file = dir.path().join("ankusa.yml");
        let printed = load_as_told(&file, &text, "00112233445566778899aabb");
        let printed = printed.config.to_yaml();
        let line = "on_intake_down: \"keep\" # default of provider";
        assert_eq!(printed.contains(line), is_kept, "{options}");
    }
}

#[test]
fn the_file_loads_without_warnings_once_the_printed_variables_are_set() {
    let dir = tempfile::tempdir().unwrap();
    let mut secrets = std::collections::BTreeSet::new();
    for (provider, url) in [
        ("stripe", "http://127.0.0.1:8080/hooks"),
        (
            "github",
            "https://app.example/a?b='c' --dual s3://hooks/code --node-id edge-1",
        ),
        ("meta", "http://[::1]/"),
        ("google_pubsub", "http://app:8080"),
        ("sns", "https://localhost/"),
        ("slack", "pull"),
        ("paddle", "pull --dual s3://hooks"),
        (
            "shopify",
            "pull --dual s3://hooks/a/b/ --endpoint https://127.0.0.1:9 --nats",
        ),
        #[cfg(feature = "kafka")]
        (
            "linear",
            "pull --dual s3://hooks/a --region eu-west-1 --kafka 127.0.0.1:9,127.0.0.2:9",
        ),
    ] {
        let (code, text) = init(
            &dir,
            &format!("--provider {provider} --to {url} --config {provider}.yml"),
        );
        assert!(
            code == Some(0) && text.contains(&format!("/webhooks/{provider}\n")),
            "{text}"
        );
        let file = dir.path().join(format!("{provider}.yml"));
        let loaded = load_as_told(&file, &text, "00112233445566778899aabbccddeeff");
        assert!(fs::read_to_string(&file).unwrap().contains("\narchive:"));
        let secret = file.with_extension("sink-secret");
        assert_eq!(
            secret.metadata().unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert!(secrets.insert(fs::read(secret).unwrap()));
        for (option, advice) in [
            ("--dual", "Keep a copy"),
            ("--kafka", "kafka-topics.sh"),
            ("--nats", "stream add"),
        ] {
            assert_eq!(url.contains(option), text.contains(advice), "{text}");
        }
        if url.contains("--dual") {
            let key = file.with_extension("signing-key");
            assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            assert!(secrets.insert(fs::read(key).unwrap()) && loaded.config.intake.is_some());
        }
    }
}

#[test]
fn the_file_of_a_fleet_with_an_ordered_sink_passes_the_strict_check() {
    let destinations = match cfg!(feature = "kafka") {
        true => {
            "--kafka 127.0.0.1:9 --topic ankusa.intake --to kafka://127.0.0.1:9/payments \
            --ssl --sasl scram_sha_512 --sasl-username ankusa"
        }
        false => "--to https://app.example/",
    };
    let dir = tempfile::tempdir().unwrap();
    let (code, text) = init(
        &dir,
        &format!(
            "--provider stripe --source payments --dual s3://hooks/prod --order-by body.data.object.id {destinations}"
        ),
    );
    assert_eq!(code, Some(0), "{text}");
    let file = dir.path().join("ankusa.yml");
    let shared = "fleet: { shared: true }\ndedupe: { scope: node }\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + shared).unwrap();
    let notes = load_as_told(&file, &text, "00112233445566778899aabbccddeeff").note_lines();
    assert!(
        notes.concat().contains("only within each node"),
        "{notes:?}"
    );
}

#[test]
fn nothing_is_overwritten_or_left_behind() {
    for existing in ["ankusa.yml", "ankusa.sink-secret", "ankusa.signing-key"] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(existing), "mine").unwrap();
        let (code, text) = init(
            &dir,
            "--provider stripe --to http://127.0.0.1:8080/ --dual store",
        );
        assert!(
            code == Some(1) && text.contains(&format!("{existing} exists already")),
            "{text}"
        );
        for line in [
            "--provider strpe -c b.yml",
            "--provider stripe --to app:80 -c b.yml",
            "--dual ftp://hooks -c b.yml",
            "--dual arn:aws:iam::1:role/a -c b.yml",
            "--dual data/store -c b.yml",
        ] {
            assert_eq!(init(&dir, line).0, Some(64));
        }
        assert!(
            init(&dir, "--dual store --node-id A/B -c b.yml")
                .1
                .contains("intake.node_id")
        );
        assert_eq!(
            fs::read_to_string(dir.path().join(existing)).unwrap(),
            "mine"
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_source_is_added_without_a_restart_or_not_at_all() {
    let [sink, chat] = [200, 200].map(Sink::start);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let url = format!("http://{}/", chat.address);
    let options = format!("--provider stripe --dual store --node-id n --notify {url}");
    let node = Node::from_init(dir, sink.address, &options, |text| {
        text.replace("${STRIPE_SECRET}", "whsec_only-for-a-test")
    });
    node.until_ready();
    expect(&node, "status --test-notification", 0, &["delivered"]);
    assert!(
        String::from_utf8_lossy(&chat.seen.lock().unwrap()[0].1).contains(r"\nNext steps:\n- ")
    );

    let path = |name: &str| node.dir.path().join(name);
    fs::write(path("env"), "GITHUB_SECRET=00112233445566778899aabb").unwrap();
    let add = "source add code --provider github --env-file env --to";
    let valid = format!("{add} http://localhost:{}/", sink.address.port());
    let written = fs::read_to_string(node.file()).unwrap();
    for (line, appended, cause) in [
        ("source add stripe --provider github", "", "exists already"),
        ("source add code --provider github", "", "GITHUB_SECRET"),
        (
            format!("{add} pull").as_str(),
            "pull: { port: 0 }\n",
            "pull.port",
        ),
        (valid.as_str(), "log: { level: loud }\n", "log.level"),
    ] {
        let before = format!("{written}{appended}");
        fs::write(node.file(), &before).unwrap();
        expect(&node, line, 1, &[cause]);
        assert_eq!(fs::read_to_string(node.file()).unwrap(), before);
        assert!(!path("code.secret").exists() && !path("code.sink-secret").exists());
    }
    fs::write(node.file(), written).unwrap();
    expect(&node, &valid, 0, &["Reloaded", "/webhooks/code"]);
    fs::write(path("body"), vec![b'a'; 25 << 20]).unwrap();
    expect(&node, "send --source code --data @body", 0, &[]);
    node.until("the delivery", || sink.seen.lock().unwrap().len() == 1);
}

/// Starts a node with the file of `init --notify URL`, and then with `chat` in place of that URL.
fn notifying(url: &str, chat: std::net::SocketAddr) -> Node {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let url_file = dir.path().join("ankusa.notify-url");
    let options = format!("--provider stripe --notify {url}");
    let node = Node::from_init(dir, chat, &options, |text| {
        assert_eq!(fs::read_to_string(&url_file).unwrap().trim(), url);
        fs::write(&url_file, format!("http://{chat}/")).unwrap();
        text.replace("${STRIPE_SECRET}", "whsec_only-for-a-test")
    });
    node.until_ready();
    node
}

#[test]
fn discord_and_teams_get_the_body_that_they_need() {
    for (url, text, marker, value) in [
        (
            "https://discord.com/api/webhooks/1/a",
            "/content",
            "/allowed_mentions/parse",
            serde_json::json!([]),
        ),
        (
            "https://a.environment.api.powerplatform.com/a",
            "/attachments/0/content/body/0/text",
            "/attachments/0/content/type",
            "AdaptiveCard".into(),
        ),
    ] {
        let chat = Sink::start(202);
        let node = notifying(url, chat.address);
        expect(&node, "status --test-notification", 0, &["delivered"]);
        let seen = chat.seen.lock().unwrap();
        assert_eq!(seen.len(), 2);
        for ((_, body), start) in seen.iter().zip(["error on ", "cleared on "]) {
            let body: Value = serde_json::from_slice(body).unwrap();
            let message = body.pointer(text).unwrap().as_str().unwrap();
            assert!(message.starts_with(start), "{body}");
            assert_eq!(body.pointer(marker), Some(&value), "{body}");
        }
    }
}

#[test]
fn a_failed_test_notification_shows_the_response() {
    let chat = respond_with(|_| (400, String::new(), r#"{"code": 50006}"#.into()));
    let node = notifying("https://chat.example/a", chat);
    expect(&node, "status --test-notification", 1, &["400", "50006"]);
}

#[test]
fn the_list_of_commands_has_the_whole_description() {
    let help = String::from_utf8(binary().arg("--help").output().unwrap().stdout).unwrap();
    let line = help
        .lines()
        .find(|line| line.starts_with("  init "))
        .unwrap();
    assert!(!line.trim_end().ends_with(" to"), "{line}");
}

#[test]
#[cfg(feature = "kafka")]
fn the_log_and_the_sink_get_the_login_and_the_bodies_fit_the_records() {
    let dir = tempfile::tempdir().unwrap();
    let pem = rcgen::generate_simple_self_signed(["ca".to_owned()])
        .unwrap()
        .cert
        .pem();
    fs::write(dir.path().join("ca.crt"), pem).unwrap();
    fs::write(dir.path().join("ca.jks"), b"\xfe\xed").unwrap();
    let line = "--provider stripe --dual s3://hooks --kafka 127.0.0.1:9 --topic log --cores 1 --max-record-bytes 1000000 \
        --to kafka://127.0.0.1:9/code --ssl-ca ca.crt --sasl scram_sha_512 --sasl-username edge";
    for (wrong, cause) in [
        (&*line.replace("ca.crt", "ca.jks"), "not a PEM file"),
        (&line.replace("/code", "/log"), "another topic"),
        ("--ssl", "need --kafka"),
    ] {
        let (code, text) = init(&dir, wrong);
        assert!(code == Some(1) && text.contains(cause), "{text}");
    }
    let (_, text) = init(&dir, line);
    for part in [
        "above 934464 bytes gets 413",
        "--command-config",
        "--topic log",
        "max.message.bytes=1000000",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let file = dir.path().join("ankusa.yml");
    let config = load_as_told(&file, &text, "00112233445566778899aabbccddeeff").config;
    assert_eq!(config.node.cores, ankusa_config::Cores::Count(1));
    let intake = config.intake.unwrap();
    assert!(intake.topic == "log" && intake.kafka.ssl.is_some() && intake.kafka.sasl.is_some());
    assert_eq!(
        fs::read_to_string(file)
            .unwrap()
            .matches("${KAFKA_PASSWORD}")
            .count(),
        2
    );
}

#[test]
#[cfg(feature = "kafka")]
fn an_added_source_gets_copies_of_its_tls_file_and_password() {
    let sink = Sink::start(200);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::from_init(dir, sink.address, "--provider stripe", |text| {
        text.replace("${STRIPE_SECRET}", "whsec_only-for-a-test")
    });
    node.until_ready();
    let path = |name: &str| node.dir.path().join(name);
    let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
    fs::write(path("ca.crt"), ca.cert.pem()).unwrap();
    fs::write(path("env"), "KAFKA_PASSWORD=only-for-kafka").unwrap();
    let add = "source add logs --verify none --env-file env --to kafka://127.0.0.1:9/logs \
        --ssl-ca ca.crt --sasl plain --sasl-username edge";
    expect(
        &node,
        add,
        0,
        &["Reloaded", "logs.kafka-ca", "logs.kafka-password"],
    );
    let written = fs::read_to_string(node.file()).unwrap();
    assert!(
        !written.contains("ca.crt") && !written.contains("only-for-kafka"),
        "{written}"
    );

    // Further sinks on the same broker get that login, and one on another broker does not.
    for (command, note, logins) in [
        (
            "source add audit --verify none --to kafka://127.0.0.1:9/audit",
            "already has",
            2,
        ),
        (
            "source add-sink audit --sink copy --to kafka://127.0.0.1:9/copy",
            "already has",
            3,
        ),
        (
            "source add-sink audit --sink far --to kafka://127.0.0.1:7/far",
            "If the brokers need",
            3,
        ),
    ] {
        expect(&node, command, 0, &["Reloaded", note]);
        let written = fs::read_to_string(node.file()).unwrap();
        for name in ["logs.kafka-ca", "logs.kafka-password"] {
            assert_eq!(written.matches(name).count(), logins, "{written}");
        }
    }

    let add = "source add-sink audit --sink own --env-file env --to kafka://127.0.0.1:7/own \
        --ssl-ca ca.crt --sasl plain --sasl-username other --order-by body.id";
    let text = expect(
        &node,
        add,
        0,
        &["Reloaded", "audit.kafka-ca", "audit.kafka-password"],
    );
    let written = fs::read_to_string(node.file()).unwrap();
    assert!(!(text + &written).contains("only-for-kafka"), "{written}");
    for part in ["audit.kafka-ca", "username: other", "key_from: \"body.id\""] {
        assert!(written.contains(part), "{part}: {written}");
    }
}
