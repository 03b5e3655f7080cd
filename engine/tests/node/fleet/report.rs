//! The report of a fleet whose nodes are lost, rescued, replaced and retired.

use super::*;
use crate::commands::expect;
use crate::missed::STRICT;
use crate::monitoring::access;
use crate::report::{causes, until_counts};
use crate::settle::SETTLE;

#[test]
fn the_counts_of_a_lost_host_survive_in_its_backup() {
    let fleet = Fleet::new(422);
    let [mut a, b] = fleet.pair();
    make_dead_letters(&a, 3);
    make_dead_letters(&b, 1);
    let dead = |count| json!({ "app": { "accepted": count }, "app/out": { "accepted": count, "dead": count } });
    assert!(causes(&until_counts(&b, "scope=fleet", &dead(4))).is_empty());
    expect(&a, "backup now", 0, &[]);
    remove_host(&mut a);
    let partial = until_counts(&b, "scope=fleet", &dead(1));
    assert_eq!(partial["scope"]["unanswered"][0]["node"], "a");

    until_state(&b, "a", "silent");
    expect(&b, "node rescue a --allow-gap", 0, &[]);
    until_state(&b, "a", "rescued");
    let mut rescued = dead(4);
    (
        rescued["app/out"]["taken_over"],
        rescued["app/out"]["handed_over"],
    ) = (3.into(), 3.into());
    assert_eq!(
        causes(&until_counts(&b, "scope=fleet", &rescued)),
        ["host_loss"]
    );
    expect(
        &b,
        "report",
        0,
        &["node a was restored or rescued", "Not delivered: 4 dead."],
    );

    run_again(&mut a);
    assert_eq!(causes(&until_counts(&a, "", &dead(3))), ["host_loss"]);
}

#[test]
fn a_down_period_is_covered_only_if_another_node_ran_throughout() {
    let fleet = Fleet::new(200);
    let [mut a, mut b] = fleet.pair();
    expect(&b, STRICT, 0, &[]);
    a.stop();
    run_again(&mut a);
    b.until_is("/v1/report?scope=fleet", "/missed/0/resend", "peer");
    expect(&b, STRICT, 75, &["another node was running"]);
    a.stop();
    b.stop();
    run_again(&mut b);
    run_again(&mut a);
    until_state(&a, "b", "live");
    expect(&a, STRICT, 1, &["does not retry. Resend"]);

    expect(&a, &format!("{SETTLE} --node b"), 0, &[]);
    expect(&b, &format!("{STRICT} --node"), 0, &[]);
    expect(&a, &format!("{STRICT} --node"), 1, &[]);
    a.stop();
    expect(&b, SETTLE, 1, &["nothing was settled"]);
    let body = json!({ "before": b.get("/v1/report").1["now"] });
    assert_eq!(
        b.order("POST", "/v1/report/settlements?scope=fleet", &body)
            .0,
        503
    );
    run_again(&mut a);
    b.until_is("/v1/report?scope=fleet", "/scope/unanswered", json!([]));
    expect(&b, SETTLE, 0, &[]);
    expect(&a, STRICT, 0, &["Settled: "]);
}

#[test]
fn a_hook_that_a_starting_node_refuses_fails_the_check_although_another_node_was_ready() {
    let fleet = Fleet::new(200);
    let [mut a, b] = fleet.pair();
    b.post("app", &json!(1));
    crate::starting::restart_slowly(&mut a, |a| crate::starting::refuse(a, "signed", true));
    let report = "/v1/report?scope=fleet&source=app";
    b.until_is(report, "/missed/0/resend", "peer");
    expect(&b, &format!("{STRICT} --source app"), 75, &[]);
    let advice = ["a starting node refused requests", "does not retry. Resend"];
    let text = expect(&b, STRICT, 1, &advice);
    assert!(!text.contains("should arrive"), "{text}");
    assert!(until_problem(&a, "events_may_be_missed").contains("resend them: signed."));
    expect(&b, SETTLE, 0, &[]);
    expect(&b, STRICT, 0, &[]);
}

#[test]
fn a_rescue_that_has_read_the_log_counts_its_hooks_and_raises_no_alarm() {
    rescue_with_the_log(|_, _| {});
}

#[test]
fn the_log_replaces_a_damaged_backup_in_a_rescue() {
    rescue_with_the_log(|fleet, node| {
        expect(node, "backup now", 0, &[]);
        fleet.damage_newest_backup("a");
    });
}

fn rescue_with_the_log(before_loss: fn(&Fleet, &Node)) {
    let fleet = Fleet::new(503);
    let [mut a, b] = ["a", "b"].map(|id| {
        let dual = [
            ("ANKUSA_WAL_TYPE", "dual"),
            ("ANKUSA_INTAKE_TYPE", "bucket"),
            ("ANKUSA_INTAKE_NODE_ID", id),
            ("ANKUSA_BACKUP_MAX_AGE_MS", "2h"),
        ];
        fleet.start_with(id, SHARED, &dual)
    });
    until_state(&b, "a", "live");
    a.post("app", &json!(1));
    expect(&a, "backup now", 0, &[]);
    a.post("app", &json!(2));
    before_loss(&fleet, &a);
    remove_host(&mut a);
    fleet
        .sink
        .status
        .store(200, std::sync::atomic::Ordering::SeqCst);
    expect(&b, "report --check", 75, &[]);
    expect(&b, "node rescue a", 0, &[]);
    let deliveries = json!({ "accepted": 2, "taken_over": 2, "delivered": 2, "handed_over": 2 });
    until_counts(
        &b,
        "scope=fleet",
        &json!({ "app": { "accepted": 2 }, "app/out": deliveries }),
    );
    let text = expect(
        &b,
        "report --check",
        0,
        &["Every accepted hook was delivered."],
    );
    assert!(!text.contains("handed_over"), "{text}");
    expect(&b, STRICT, 1, &["a node crashed", "Resend"]);
    assert!(
        b.get("/v1/status?scope=fleet")
            .1
            .to_string()
            .contains("hooks_gap:app")
    );
}

#[test]
fn a_neighbour_without_heartbeats_is_an_alarm_only_while_it_is_absent_with_hooks() {
    const ALONE: &str = "shared: false, heartbeat_ms: 100";
    let fleet = Fleet::new(503);
    let mut a = fleet.start_with("a", ALONE, &[("ANKUSA_BACKUP_INTERVAL_MS", "1s")]);
    a.post("app", &json!(1));
    let b = fleet.start("b", ALONE);
    b.until("a sign of life", || row(&b, "a")["presence"] == "running");
    b.until_is("/v1/report", "/verdict", "delivered");
    a.stop();
    b.until("the alarm", || b.get("/v1/report").1["verdict"] == "failed");
    expect(&b, "status", 1, &["ankusa node rescue a"]);
    expect(&b, "status --only node", 0, &[]);
    access::add_credentials(&b);
    let own = access::get(&b, "acme-viewer", "/v1/report").1;
    assert_eq!(
        [&own["verdict"], &own["findings"][0]["next_step"]],
        ["failed", "Ask the operator."]
    );
}

#[test]
fn a_retired_node_stays_in_the_report_and_a_tenant_sees_only_its_part() {
    let fleet = Fleet::new(200);
    let [a, b] = fleet.pair();
    assert_eq!(a.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    for node in [&a, &b] {
        node.post("app", &json!(1));
        node.post("acme/pay", &json!(2));
    }
    let (accepted, delivered) = (
        json!({ "accepted": 2 }),
        json!({ "accepted": 2, "delivered": 2 }),
    );
    let all =
        json!({ "app": accepted, "app/out": delivered, "pay": accepted, "pay/out": delivered });
    until_counts(&b, "scope=fleet", &all);
    expect(&a, "node retire", 0, &[]);
    until_state(&b, "a", "retired");
    assert!(causes(&until_counts(&b, "scope=fleet", &all)).is_empty());
    expect(&b, "report", 0, &["Every accepted hook was delivered."]);

    access::add_credentials(&b);
    let own = access::get(&b, "acme-viewer", "/v1/report?scope=fleet&hourly=true").1;
    assert_eq!(
        crate::report::counts(&own),
        json!({ "pay": accepted, "pay/out": delivered })
    );
    assert_eq!(own["requests"]["accepted"], 2);

    fs::remove_dir_all(fleet.path("fleet=shared/counts")).unwrap();
    assert_eq!(
        causes(&access::get(&b, "viewer", "/v1/report?scope=fleet").1),
        ["not_counted"]
    );
}
