#![allow(clippy::unwrap_used)]

use crate::{Env, load_bytes};

const FILE: &str = r#"
backup:
  enabled: true
  configuration: true
  signing_key: ["${file:DIR/new}", "${OLD}"]
  store: &store { type: s3, s3: { bucket: b, region: r, access_key_id: "${ID}", secret_access_key: "${file:DIR/s3}" } }
archive: { store: *store }
sources:
  a: { provider: stripe, secret: "${file:DIR/sub/a}", sinks: [{ type: log }] }
  b: { provider: stripe, secret: "${B}", sinks: [{ name: out, type: file, path: out }] }
"#;

#[test]
fn a_bundle_has_every_secret_except_the_signing_keys_and_those_of_the_store() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("sub")).unwrap();
    for (name, text) in [
        ("new", "private-key-of-some-length"),
        ("s3", "private"),
        ("sub/a", "whsec_a\n"),
    ] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let env = Env::of(&[
        ("OLD", "private-key-of-other-length"),
        ("ID", "private"),
        ("UNUSED", "private"),
        ("ANKUSA_NODE_NAME", "private"),
        ("ANKUSA_LOG_LEVEL", "warn"),
        ("B", "whsec_b"),
    ]);
    let load = |yaml: &str| {
        let yaml = yaml.replace("DIR", dir.path().to_str().unwrap());
        load_bytes(yaml.as_bytes(), &dir.path().join("f.yml"), &env)
            .map(|loaded| loaded.config.snapshot().clone())
    };
    let snapshot = load(FILE).unwrap();
    assert!(
        !serde_json::to_string(&snapshot)
            .unwrap()
            .contains("private")
    );
    assert_eq!(snapshot.local_sinks, ["b/out"]);
    let bundle = snapshot.bundle.unwrap();
    assert_eq!(
        bundle.yaml,
        FILE.replace("sub/", "sub%").replace("DIR", "/etc/ankusa")
    );
    assert_eq!(bundle.files, [("sub%a".into(), "whsec_a".into())].into());
    assert!(bundle.variables.keys().eq(["ANKUSA_LOG_LEVEL", "B"]));
    let labels = bundle.withheld.iter().map(|(_, label)| label);
    assert!(labels.eq([
        "SIGNING_KEY",
        "SIGNING_KEY_2",
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY"
    ]));

    let without_consent = load(&FILE.replace("  configuration: true\n", "")).unwrap();
    assert!(
        !serde_json::to_string(&without_consent)
            .unwrap()
            .contains("whsec")
    );
    let error = load(&FILE.replace("${OLD}", "a-key-in-the-text-of-the-file")).unwrap_err();
    assert!(error.to_string().contains("must be one ${file:"), "{error}");
}
