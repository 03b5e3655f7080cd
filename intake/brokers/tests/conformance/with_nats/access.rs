//! Authentication, permissions and TLS.

use std::process::Command;

use ankusa_brokers::jetstream::{Auth, OpenError, Tls};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use nkeys::KeyPair;

use super::*;

/// Connects and asks for a stream that does not exist. Returns the error text if access is denied.
fn denial(cluster: &Cluster, auth: Option<Auth>, tls: Option<Tls>) -> Option<String> {
    let log = JetstreamLog::open(JetstreamSettings {
        auth,
        tls,
        ..settings(cluster, "s")
    })
    .unwrap();
    match ask(|| log.bounds(0)) {
        Err(AskError::NotFound(_)) => None,
        Err(AskError::Denied(text)) => Some(text),
        other => panic!("{other:?}"),
    }
}

fn jwt(issuer: &KeyPair, subject: &KeyPair, mut nats: Value) -> String {
    nats["version"] = json!(2);
    let header = json!({ "typ": "JWT", "alg": "ed25519-nkey" });
    let claims =
        json!({ "iss": issuer.public_key(), "sub": subject.public_key(), "iat": 1, "nats": nats });
    let signed = [header, claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = issuer.sign(signed.as_bytes()).unwrap();
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// A server configuration in operator mode, and the `.creds` text of a user that it accepts.
fn operator_mode(user: &KeyPair) -> (String, String) {
    let (operator, system, account) = (
        KeyPair::new_operator(),
        KeyPair::new_account(),
        KeyPair::new_account(),
    );
    let limits = json!({ "subs": -1, "data": -1, "payload": -1, "conn": -1, "disk_storage": -1 });
    let config = format!(
        "operator: {}\nsystem_account: {1}\nresolver: MEMORY\nresolver_preload {{ {1}: {2:?}, {3}: {4:?} }}",
        jwt(&operator, &operator, json!({ "type": "operator" })),
        system.public_key(),
        jwt(&operator, &system, json!({ "type": "account" })),
        account.public_key(),
        jwt(
            &operator,
            &account,
            json!({ "type": "account", "limits": limits })
        ),
    );
    let block = |name, text| format!("-----BEGIN {name}-----\n{text}\n------END {name}------\n");
    let claims = json!({ "type": "user", "subs": -1, "data": -1, "payload": -1 });
    (
        config,
        block("NATS USER JWT", jwt(&account, user, claims))
            + &block("USER NKEY SEED", user.seed().unwrap()),
    )
}

#[test]
#[ignore = "needs nats-server"]
fn each_kind_of_credentials_is_accepted_and_wrong_ones_name_the_keys() {
    let user = KeyPair::new_user();
    let (operator, creds) = operator_mode(&user);
    let nkey = format!(
        "authorization {{ users: [{{ nkey: {} }}] }}",
        user.public_key()
    );
    for (config, auth) in [
        (
            "authorization { user: u, password: p }",
            Auth::Password("u".into(), "p".into()),
        ),
        (
            "authorization { token: secret }",
            Auth::Token("secret".into()),
        ),
        (nkey.as_str(), Auth::Credentials(user.seed().unwrap())),
        (operator.as_str(), Auth::Credentials(creds)),
    ] {
        let (_dir, cluster) = servers(1, config);
        assert_eq!(denial(&cluster, Some(auth), None), None, "{config}");
        let text = denial(&cluster, Some(Auth::Token("wrong".into())), None).unwrap();
        assert!(text.contains("intake.jetstream.credentials"), "{text}");
        let auth = Some(Auth::Credentials("not credentials".into()));
        let opened = JetstreamLog::open(JetstreamSettings {
            auth,
            ..settings(&cluster, "s")
        });
        assert!(matches!(opened, Err(OpenError::Credentials)));
    }
}

#[test]
#[ignore = "needs nats-server"]
fn the_documented_permissions_suffice_and_a_missing_one_is_named() {
    let config = r#"no_auth_user: admin
        authorization { users: [{ user: admin, password: p }, { user: node, password: p, permissions: {
            subscribe: ["_INBOX.>"]
            publish: ["ankusa.intake.s.node-a", "$JS.API.STREAM.INFO.s", "$JS.API.STREAM.MSG.GET.s",
                "$JS.API.CONSUMER.CREATE.s", "$JS.API.CONSUMER.MSG.NEXT.s.*"] } }] }"#;
    let (_dir, cluster) = servers(1, config);
    open_unreplicated(&cluster, "s", json!({}));
    let auth = Some(Auth::Password("node".into(), "p".into()));
    let allowed = JetstreamSettings {
        auth,
        ..settings(&cluster, "s")
    };
    let log = open(allowed.clone());
    let mut driver = Driver::new(log.publisher());
    driver.until_confirmed();
    driver.check_log(&log);
    let log = open(JetstreamSettings {
        node: "other".into(),
        ..allowed
    });
    let mut driver = Driver::new(log.publisher());
    eventually("the violation", || {
        driver.failure().class == Class::Permanent(PermanentAbout::Access)
    });
    let text = ask(|| log.confirmed_head(0)).unwrap_err().to_string();
    assert!(
        text.contains("Publish to \"ankusa.intake.s.other\""),
        "{text}"
    );
}

#[test]
#[ignore = "needs nats-server"]
fn mutual_tls_works_and_a_wrong_certificate_names_the_keys() {
    let dir = tempfile::tempdir().unwrap();
    let signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for (name, more) in [("ca", ""), ("other", ""), ("peer", signed)] {
        let args = format!(
            "req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        );
        let made = Command::new("openssl")
            .args(args.split_whitespace())
            .current_dir(&dir)
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
    }
    let config = "tls { cert_file: peer.crt, key_file: peer.key, ca_file: ca.crt, verify: true }";
    let cluster = Cluster::start(dir.path(), 1, config).unwrap();
    let file = |name: &str| dir.path().join(name);
    let tls = |ca, has_identity: bool| {
        Some(Tls {
            ca: Some(file(ca)),
            identity: has_identity.then(|| (file("peer.crt"), file("peer.key"))),
        })
    };
    assert_eq!(denial(&cluster, None, tls("ca.crt", true)), None);
    for wrong in [tls("other.crt", true), tls("ca.crt", false)] {
        let text = denial(&cluster, None, wrong).unwrap();
        assert!(text.contains("intake.jetstream.tls"), "{text}");
    }
    let open_with = |ca| {
        JetstreamLog::open(JetstreamSettings {
            tls: tls(ca, true),
            ..settings(&cluster, "s")
        })
    };
    assert!(matches!(
        open_with("missing.crt"),
        Err(OpenError::TlsFile(..))
    ));
    // A corrected file takes effect without a restart.
    let log = open_with("other.crt").unwrap();
    eventually("the denial", || log.ready() == Readiness::Denied);
    assert!(log.certificate_ends_s().is_some());
    std::fs::copy(file("ca.crt"), file("other.crt")).unwrap();
    eventually("a connection", || log.ready() == Readiness::NotFound);
}
