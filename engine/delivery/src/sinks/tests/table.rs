//! Tests of the sink table built from a configuration, on a real core.

use ankusa_config::Config;
use ankusa_net::client::ClientConfig;
use ankusa_net::dns::ResolverThreads;
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::metrics::SinkLabel;
use ankusa_runtime::testing::on_test_core;
use ankusa_wal::{SinkName, SinkNo};

use super::*;
use crate::dispatch::{AttemptOutcome as Scheduled, SinkTable as _};

pub(super) fn name(source: &str, name: &str) -> SinkName {
    SinkName {
        sink: SinkNo(0),
        tenant: b"acme"[..].into(),
        source: source.as_bytes().into(),
        name: name.as_bytes().into(),
    }
}

/// Also checks that the writer thread's receipt wakes a task on a real core.
#[test]
fn row_finds_its_sink_by_name_and_is_delivered() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.ndjson");
    let mut config = Config::tryout();
    let file = SinkConfig {
        paused: true,
        ..SinkConfig::new("keep".into(), SinkKind::File { path: path.clone() })
    };
    let log = SinkConfig {
        paused: false,
        ..SinkConfig::new("show".into(), SinkKind::Log)
    };
    config.sources = vec![SourceConfig {
        sinks: vec![file, log],
        ..source()
    }];
    on_test_core(move || async move {
        let threads = ResolverThreads::start_with(|_| Ok(Vec::new())).unwrap();
        let context = SinkContext {
            host: CoreHost::new(),
            client: Client::new(ClientConfig::default()),
            resolver: Resolver::new(threads),
            egress: Rc::new(config.egress.clone()),
            files: FileWriters::default(),
            registry: Default::default(),
        };
        let label = |_: &str| SinkLabel::default();
        let sinks = CoreSinks::of(
            &config.clone().into(),
            &config.catalog().in_file,
            &context,
            11,
            label,
        )
        .unwrap();
        let keep = sinks.plan(&name("pay", "keep")).unwrap();
        assert!(keep.paused);
        assert_eq!(keep.concurrency, 11);
        assert!(!sinks.plan(&name("pay", "show")).unwrap().paused);
        assert!(sinks.plan(&name("pay", "gone")).is_none());
        assert!(sinks.plan(&name("other", "keep")).is_none());
        let envelope = HookSpec::default().envelope();
        for _ in 0..20 {
            assert_eq!(
                keep.target.deliver(&envelope, None).await,
                Scheduled::Delivered
            );
        }
        let broken = keep.target.deliver(&envelope[1..], None).await;
        assert!(matches!(broken, Scheduled::NotMade { .. }));
    });
    assert_eq!(std::fs::read_to_string(path).unwrap().lines().count(), 20);
}
