//! A resend from a bucket that does not deliver a whole object in time.

use std::sync::mpsc::channel;

use ankusa_harness::store_proxy::Action;

use super::faults::behind_proxy;
use super::*;

#[test]
#[ignore = "slow: second tier"]
fn an_object_that_never_arrives_whole_is_read_by_frame() {
    let (mut site, proxy) = behind_proxy();
    site.set("ANKUSA_NODE_MEMORY_BYTES", "4GiB");
    crate::reload::edit(&site.node, ", paused: true", "");
    // Random digits keep the object larger than the read of its index.
    let body = json!(Vec::from_iter((0..20_000).map(|_| fastrand::u64(..))));
    let (lost, losses) = channel();
    let mut whole_range = None;
    proxy.set_rule(move |request, _| {
        let line = request.head.lines().next().unwrap_or_default();
        if !line.contains("zst") {
            return Action::Forward;
        }
        if line.starts_with("PUT") && request.body.len() > 100_000 {
            whole_range = Some(format!("bytes=0-{}", request.body.len() - 1));
        }
        if whole_range.is_some() && request.header("range") == whole_range.as_deref() {
            let _ = lost.send(());
            return Action::Lose;
        }
        Action::Forward
    });
    site.serve();
    site.node.post("app", &body);
    site.until_archived();
    site.node.until_is("/v1/wal", "/wal/hooks", 0);

    let request = json!({ "kind": "events", "source": "app" });
    let (status, job) = site.node.order("POST", "/v1/replays", &request);
    assert!(status < 300, "{job}");
    site.node.until_is("/v1/status", "/counters/delivered", 2);
    assert!(losses.try_recv().is_ok(), "no whole object was requested");
}

#[test]
#[ignore = "slow: second tier"]
fn a_resend_by_id_succeeds_if_only_its_count_runs_out_of_time() {
    let (mut site, proxy) = behind_proxy();
    crate::reload::edit(&site.node, ", paused: true", "");
    site.serve();
    let id = site.post();
    site.until_archived();
    site.node.until_is("/v1/wal", "/wal/hooks", 0);
    let (admin, timeout) = (site.node.admin, std::time::Duration::from_secs(5));
    // No read of the archive is answered until the job exists.
    proxy.set_rule(move |request, _| {
        let line = request.head.lines().next().unwrap_or_default();
        let has_job = || {
            let jobs = ankusa_harness::http::request(admin, "GET", "/v1/replays", "", timeout);
            jobs.is_ok_and(|(_, text)| text.contains("running"))
        };
        match line.starts_with("GET") && line.contains("zst") && !has_job() {
            true => Action::Lose,
            false => Action::Forward,
        }
    });
    let output = site.run(binary(), &format!("hook resend --id {id}"), 0);
    assert_says(output, "waits for the job");
    site.node.until_is("/v1/status", "/counters/delivered", 2);
}
