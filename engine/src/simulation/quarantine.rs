//! A quarantined request that got 202 survives a host loss in `dual` mode, and expires only if the file sets a retention.

use std::rc::Rc;
use std::time::Duration;

use ankusa_net::dns::ResolverThreads;
use ankusa_net::server::{Handler, HeadDecision, Request};
use serde_json::{Value, json};

use super::groups::{Fault, file_with};
use super::setup::http_sink;
use super::stored::Stage;
use super::tests::on_executor;
use super::{RESCUE_AFTER_MS, World, hosts, provider};

const DAY_MS: i64 = 86_400_000;

fn with_wrong_secret(host: usize, fault: Fault, sinks: &Value) -> String {
    file_with(host, fault, "on_verify_failure: quarantine", sinks).replace(
        "verify: none",
        "verify: { type: github, secret: an-outdated-secret }",
    )
}

/// Quarantines a signed event, a decision and a stray request. Returns how many remain after 15 days.
fn remaining(settings: &str) -> usize {
    let handler = json!({ "decisions": "body.n == 1", "reply_timeout_ms": 500 });
    let sinks = json!([http_sink("handler", handler)]);
    let file = with_wrong_secret(0, Fault::DiskCrash, &sinks);
    let config = hosts::parse_text(&format!("{settings}\n{file}"));
    let resolver = ResolverThreads::start().unwrap();
    on_executor(|| {
        let (world, _) = World::with_nodes(1, &resolver, &[config]);
        let process = Rc::clone(&world.serving()[0]);
        let core = Rc::clone(&process.cores.borrow()[0]);
        let signed = |n: u64| {
            let (process, request) = (
                Rc::clone(&process),
                provider::post(&core, "app", json!({ "n": n }).to_string()),
            );
            let response = world
                .sim
                .block_on(async move { process.call(request).await });
            response.unwrap().unwrap().status()
        };
        assert_eq!([signed(0), signed(1)], [202, 502]);
        let head = "POST /webhooks/app HTTP/1.1\r\nhost: node\r\ncontent-length: 1\r\n\r\n";
        let stray = Request::of(head.into(), "x".into(), ([127, 0, 0, 1], 1).into()).unwrap();
        let ingest = core.ingest().unwrap();
        let HeadDecision::Body { admitted, .. } = ingest.on_head(&stray.head()) else {
            panic!("the stray request is refused");
        };
        world
            .sim
            .block_on(async move { ingest.handle(stray, admitted).await })
            .unwrap();
        assert_eq!(process.stored().len(), 3);
        world.sim.shift_wall_ms(15 * DAY_MS);
        world.sim.run_for(Duration::from_secs(5));
        let remaining = world.serving()[0].stored().len();
        world.leave();
        remaining
    })
}

#[test]
fn only_requests_without_a_signature_or_without_a_2xx_expire_by_default() {
    assert_eq!(remaining(""), 1);
    assert_eq!(remaining("quarantine: { retention_days: 14 }"), 0);
    assert_eq!(remaining("quarantine: { retention_days: 0 }"), 3);
}

#[test]
fn an_acknowledged_request_is_in_quarantine_after_a_host_loss() {
    let resolver = ResolverThreads::start().unwrap();
    let sinks = json!([http_sink("handler", json!({}))]);
    for (fault, nodes) in [(Fault::Replacement, 1), (Fault::Rescue, 2)] {
        let config = |host| hosts::parse_text(&with_wrong_secret(host, fault, &sinks));
        let configs = Vec::from_iter((0..nodes).map(config));
        on_executor(|| {
            let (world, consumers) = World::with_nodes(1, &resolver, &configs);
            let process = Rc::clone(&world.serving()[0]);
            let core = Rc::clone(&process.cores.borrow()[0]);
            for n in 0..5 {
                let request = provider::post(&core, "app", json!({ "n": n }).to_string());
                let process = Rc::clone(&process);
                let response = world
                    .sim
                    .block_on(async move { process.call(request).await });
                assert_eq!(response.unwrap().unwrap().status(), 202);
            }
            drop((process, core));
            world.strike(fault, &configs[0]);
            world
                .sim
                .run_for(Duration::from_millis(3 * RESCUE_AFTER_MS));
            let stored = world.serving()[0].stored();
            let stages = Vec::from_iter(stored.iter().map(|stored| stored.stage));
            assert_eq!(stages, [Stage::Quarantined; 5], "{fault:?}");
            assert_eq!(consumers.of("handler"), [], "{fault:?}");
            world.leave();
        });
    }
}
