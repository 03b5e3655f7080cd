//! Buckets with Object Lock, SSE-KMS or no conditional writes, on a real MinIO server.

use aws_lc_rs::rand;
use base64::prelude::*;

use super::*;
use crate::backups::minio::{Fault, KMS_KEY, Minio, Proxy, s3};
use crate::commands::expect;

const RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

fn start(proxy: &Proxy, bucket: &str, options: &str) -> Node {
    let store = s3(proxy.address, bucket).replace("region:", &format!("{options} region:"));
    let archive = store.replace("fleet/a", "archive");
    let settings = format!(
        "wal: {{ segment_bytes: 32 MiB }}\narchive: {{ roll_ms: 100, store: {archive} }}\n\
         backup: {{ {BACKUP}, store: {store} }}\n"
    );
    Node::start_as(free_port(), &[], &settings, "")
}

fn restart(node: &mut Node, loses_disk: bool) {
    node.kill();
    if loses_disk {
        fs::remove_dir_all(node.dir.path().join("data")).unwrap();
    }
    node.start_again(&[]);
}

fn until_archived(node: &Node) {
    node.until("the archive", || {
        node.metric("ankusa_archive_hooks_total") > 0.0
    });
}

#[test]
#[ignore = "needs minio"]
fn a_bucket_with_object_lock_needs_the_checksum_and_the_errors_say_so() {
    let minio = Minio::start();
    let lock = ["-H", "x-amz-bucket-object-lock-enabled: true"];
    minio.request_with("PUT", "locked", &lock).unwrap();
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, RETENTION.as_bytes());
    let hash = format!("x-amz-content-sha256: {}", hex::encode(hash));
    minio
        .request_with(
            "PUT",
            "locked?object-lock=",
            &["-H", &hash, "-d", RETENTION],
        )
        .unwrap();
    let proxy = Proxy::start(minio.address, Fault::RequireChecksum);
    let mut node = start(&proxy, "locked", "");
    let advice = "s3.checksum: true";
    expect(&node, "backup now", 1, &[advice]);
    expect_checks(
        &node,
        &[
            ("backup.store writes", "failed", advice),
            ("archive.store writes", "failed", advice),
        ],
    );

    edit(&node, "region:", "checksum: true, region:");
    restart(&mut node, false);
    node.ask(&["backup", "now"]);
    // Enough for a multipart upload from one of the two shards.
    let mut random = vec![0; 3 << 20];
    rand::fill(&mut random).unwrap();
    let body = json!(BASE64_STANDARD.encode(random));
    let ids: Vec<_> = (0..5).map(|_| node.post("app", &body)).collect();
    until_archived(&node);
    // More than backup.keep, so that objects are deleted.
    for _ in 0..4 {
        node.ask(&["backup", "now"]);
    }
    expect_checks(
        &node,
        &[
            ("backup.store writes", "ok", "conditional"),
            ("archive.store writes", "ok", "accepts"),
        ],
    );
    node.ask(&["backup", "now"]);
    assert!(!minio.request("GET", "locked").unwrap().contains(".doctor"));
    restart(&mut node, true);
    for id in ids {
        assert_eq!(node.get(&format!("/v1/hooks/{id}")).0, 200);
    }
}

#[test]
#[ignore = "needs minio"]
fn uploads_use_the_kms_key_and_doctor_finds_a_wrong_key_and_ignored_conditions() {
    let minio = Minio::start();
    let proxy = Proxy::start(minio.address, Fault::None);
    let mut node = start(&proxy, "one", &format!("kms_key_id: {KMS_KEY},"));
    let id = node.post("app", &json!({}));
    until_archived(&node);
    node.ask(&["backup", "now"]);
    let listing = minio.request("GET", "one").unwrap();
    let keys = listing.split("<Key>").skip(1);
    let keys: Vec<_> = keys.filter_map(|rest| rest.split('<').next()).collect();
    for suffix in [".manifest", ".zst"] {
        let key = keys.iter().rfind(|key| key.ends_with(suffix)).unwrap();
        let path = format!("one/{}", key.replace('=', "%3D"));
        let head = minio.request_with("GET", &path, &["-D", "-", "-o", "/dev/null"]);
        assert!(head.unwrap().contains(KMS_KEY), "{key}");
    }
    restart(&mut node, true);
    assert_eq!(node.get(&format!("/v1/hooks/{id}")).0, 200);
    node.stop();

    for header in ["if-none-match", "if-match"] {
        proxy.set(Fault::Ignore(header));
        expect_checks(
            &node,
            &[
                (
                    "backup.store writes",
                    "failed",
                    "conditional writes are not supported",
                ),
                ("archive.store writes", "ok", ""),
            ],
        );
    }
    proxy.set(Fault::None);
    edit(&node, KMS_KEY, "another-key");
    expect_checks(&node, &[("backup.store writes", "failed", "s3.kms_key_id")]);
    assert!(!minio.request("GET", "one").unwrap().contains(".doctor"));
}
