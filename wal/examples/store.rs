//! Stores a hook, reopens the store, reads the hook and records its delivery.
//!
//! Run `cargo run -p ankusa-wal --example store`. It uses a temporary directory.

#![allow(clippy::print_stdout)]

use std::error::Error;
use std::future::poll_fn;
use std::path::Path;
use std::rc::Rc;

use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::simple_host::SimpleHost;
use ankusa_wal::{
    Delivery, DeliveryState, Envelope, GroupBuilder, HookDraft, HookExtra, HookId, Host, Outcome,
    Record, SinkNo, Store, StoreConfig, Verification,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const SINK: SinkNo = SinkNo(0);
const BODY: &[u8] = br#"{"type":"invoice.paid"}"#;

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // A glommio executor, or epoll where io_uring is blocked.
    ankusa_ring::testing::on_core(async move { run(dir.path()).await })
}

async fn run(dir: &Path) -> Result<()> {
    let store = open(dir).await?;
    let seq = write(&store, |group| group.hook(&draft())).await?;
    println!("hook {seq} is durable and may be acknowledged");
    store.close().await?;

    // The hook stays in the store, also across restarts, until all its deliveries have finished.
    let store = open(dir).await?;
    let stored = store.read(seq).await?;
    let envelope = Envelope::parse(&stored)?;
    assert_eq!(envelope.body, BODY);
    println!("read {}", String::from_utf8_lossy(envelope.body));

    let delivered = Record::Delivery(Delivery {
        seq,
        sink: SINK,
        attempts: 1,
        due_ms: 0,
        state: DeliveryState::Delivered,
        reason: 0,
    });
    write(&store, |group| group.record(delivered)).await?;
    assert!(store.state().slot_of_seq(seq).is_none());
    println!("hook {seq} is delivered");
    Ok(store.close().await?)
}

/// Opens the store in `dir`, or creates it if the directory is empty.
async fn open(dir: &Path) -> Result<Store<GlommioDisk>> {
    let config = StoreConfig {
        segment_bytes: 4 << 20,
        min_free_bytes: 0,
        ..StoreConfig::default()
    };
    let host = Rc::new(SimpleHost::default());
    let (store, report) = Store::open(GlommioDisk::open(dir)?, host, config).await?;
    println!("opened the store, live hooks: {}", report.live_hooks);
    Ok(store)
}

/// Writes one group and waits until it is durable. A group takes one sync, however many records it has.
async fn write<T>(
    store: &Store<GlommioDisk>,
    fill: impl FnOnce(&mut GroupBuilder<GlommioDisk>) -> T,
) -> Result<T> {
    let mut group = loop {
        match store.try_begin() {
            Some(group) => break group,
            None => poll_fn(|cx| store.poll_ready(cx)).await,
        }
    };
    let filled = fill(&mut group);
    store.submit(group);
    match poll_fn(|cx| store.poll_settled(cx)).await.outcome {
        Outcome::Durable => Ok(filled),
        Outcome::Fenced => Err("the write failed and was rolled back".into()),
    }
}

fn draft() -> HookDraft<'static> {
    HookDraft {
        id: HookId([1; 16]),
        received_at_ms: SimpleHost::default().wall_ms(),
        tenant: b"default",
        source: b"billing",
        method: b"POST",
        target: b"/webhooks/billing",
        headers: &[(b"user-agent" as &[u8], b"example" as &[u8])],
        content_type: b"application/json",
        body: BODY,
        dedupe_key: None,
        dedupe_ttl_s: 0,
        verification: Verification::Verified,
        client: ([127, 0, 0, 1], 50_000).into(),
        extra: HookExtra {
            sinks: &[SINK],
            dedupe_hash: None,
            archive: false,
            log: false,
        },
    }
}

#[test]
fn example_runs() -> Result<()> {
    main()
}
