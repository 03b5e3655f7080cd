//! Two backup directories, and the validation of the stores.

use std::fs;

use serde_json::json;

use super::Backed;
use super::site::{DISK, FOLDER};

#[test]
fn unmounted_store_is_detected_and_the_store_with_the_newer_backup_is_restored() {
    let stores =
        format!("require_fresh: true, {FOLDER}, secondary: {{ type: local, root: ./second }}");
    let mut site = Backed::with(DISK, &stores);
    site.post_and_back_up();
    for (unmounted, other) in [("second", "primary"), ("backups", "secondary")] {
        site.kill();
        fs::rename(site.path(unmounted), site.path("away")).unwrap();
        site.serve();
        site.until_ready();
        let id = site.node.post("app", &json!({}));
        site.refused(&["backup", "now"]);
        site.until_logged(&format!("{unmounted}/tested failed: prefix_gone"));
        site.lose_host();
        fs::rename(site.path("away"), site.path(unmounted)).unwrap();
        site.serve();
        site.until_ready();
        assert!(site.has(&id));
        assert_eq!(site.restore_record()["detail"]["store"], other);
        site.post_and_back_up();
    }
    let age = "ankusa_backup_store_age_seconds{store=\"secondary\"}";
    site.node.until("an age", || site.node.metric(age) > 0.0);

    let s3 = |more: &str| format!("store: {{ type: s3, s3: {{ bucket: b, region: r, {more} }} }}");
    for (stores, problem) in [
        (stores.replace("./second", "./backups/"), "same location"),
        (s3("access_key_id: a"), "secret_access_key: is required"),
        (s3("prefix: a/../b"), "not a key prefix"),
    ] {
        site.set(DISK, &stores);
        let output = String::from_utf8(site.run(&["check-config"]).stdout).unwrap();
        assert!(output.contains(problem), "{output}");
    }
}
