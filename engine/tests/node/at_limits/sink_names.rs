//! The limit on sink names.

use ankusa_wal::data_dir::{Home, shard_dir};
use ankusa_wal::disk::blocking::BlockingDisk;
use ankusa_wal::sim::SimWorld;
use ankusa_wal::{ShardId, Store, StoreConfig};

use super::*;
use crate::managed::delivered;

/// Takes every free sink number of a stopped node, as a thousand updates of a source would.
fn use_all_numbers(site: &Site) {
    let data = site.node.dir.path().join("data");
    let facts = Home::peek(&data).unwrap();
    for shard in (0..facts.shards).map(ShardId) {
        let disk = BlockingDisk::open(&shard_dir(&data, shard)).unwrap();
        let config = StoreConfig {
            shard,
            store_uuid: facts.uuid.0,
            segment_bytes: 2 << 20,
            ..StoreConfig::default()
        };
        let world = SimWorld::new(u64::from(shard.0));
        let fill = async {
            let (store, _) = Store::open(disk, world.host(), config).await.unwrap();
            for n in 0..=u16::MAX {
                let _ = store
                    .state_mut()
                    .sink_no(b"t", b"s", n.to_string().as_bytes());
            }
            store.close().await.unwrap();
        };
        world.block_on(fill).unwrap();
    }
}

#[test]
fn unused_names_are_freed_and_no_hook_changes_its_sink() {
    let mut site = Site::start(
        "source_store: { type: persistent }\nhistory: { max_bytes: 0 }\nrate_limits: { tenants: { new: { max_queue: 30 } } }",
    );
    let (refusing, new_sink) = (Sink::start(422), Sink::start(200));
    let create = |site: &Site, tenant: &str, sink: &Sink| {
        let sink = json!({ "name": "out", "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true });
        let source = json!({ "name": "pay", "verify": "none", "sinks": [sink] });
        let (node, path) = (&site.node, format!("/v1/tenants/{tenant}/sources"));
        match node.call(node.admin, "POST", &path, Some(&source)) {
            // Freeing names takes two checkpoints of 65,535 names. On a busy host they outlast the request, but the
            // change continues.
            (503, text) if text.contains("store_unavailable") => {
                node.until("the source", || node.get(&format!("{path}/pay")).0 == 200);
            }
            (status, text) => assert_eq!(status, 201, "{text}"),
        }
    };
    // The lowest free number is reused first. Only that of `done` may be.
    create(&site, "idle", &site.sink);
    create(&site, "dead", &refusing);
    create(&site, "slow", &site.sink);
    create(&site, "done", &site.sink);
    site.node.stop();
    use_all_numbers(&site);
    site.start_again();

    let dead = |site: &Site, tenant: &str| {
        let (_, page) = site.node.get(&format!("/v1/dlq?tenant={tenant}"));
        page["items"].as_array().map_or(0, Vec::len)
    };
    site.offer("done/pay", 24, 10, "");
    site.until_empty();
    site.offer("dead/pay", 24, 10, "");
    site.node
        .until("dead letters", || dead(&site, "dead") == 24);
    let mut slow = connect(site.node.ingest);
    let head = "POST /webhooks/slow/pay HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 500002\r\n\r\n";
    slow.write_all(head.as_bytes()).unwrap();
    std::io::Read::read_exact(&mut slow, &mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
    // Enough that the request stays above the minimum rate while it waits.
    slow.write_all(" ".repeat(500_000).as_bytes()).unwrap();
    for tenant in ["dead", "slow", "done"] {
        site.admin(
            "DELETE",
            &format!("/v1/tenants/{tenant}/sources/pay"),
            Value::Null,
        );
    }

    create(&site, "new", &new_sink);
    slow.write_all(b"{}").unwrap();
    assert_eq!(read_answer(&mut slow).unwrap().0, 201);
    let pause = |site: &Site, paused: bool| {
        site.admin(
            "PATCH",
            "/v1/tenants/new/sources/pay/sinks/out",
            json!({ "paused": paused }),
        );
    };
    delivered(
        &site.node,
        &new_sink,
        &site.node.post("new/pay", &json!({})),
    );
    site.node.until_is("/v1/wal", "/wal/hooks", 25);
    pause(&site, true);
    assert_eq!(site.fill("new/pay", 10, "tenant_limit"), 30);
    delivered(
        &site.node,
        &site.sink,
        &site.node.post("idle/pay", &json!({})),
    );

    site.node.kill();
    site.start_again();
    pause(&site, false);
    site.node.until_is("/v1/wal", "/wal/hooks", 25);
    assert_eq!((dead(&site, "dead"), dead(&site, "slow")), (24, 1));
    assert_eq!(new_sink.hits.load(SeqCst), 31);
    create(&site, "later", &new_sink);
}
