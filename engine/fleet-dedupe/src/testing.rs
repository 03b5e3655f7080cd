//! Synchronous access to a real Redis thread, for tests.
#![allow(clippy::unwrap_used)]

use std::rc::Rc;

use ankusa_commit::claims::{FleetAnswer, FleetKey};
use ankusa_runtime::metrics::{CoreMetrics, MetricsConfig};
use ankusa_wal::{HookId, Host};

use super::ledger::Request;
use super::protocol::Digest;
use super::*;

pub(crate) use super::protocol::unique_id;

pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The fleet side of one node. Its keys belong to the source `keyed`.
pub(crate) struct Member {
    fleet: Fleet,
    pub(super) registry: Arc<Registry>,
}

impl Member {
    /// `settings` are further entries of the `fleet` map.
    pub(crate) fn start(url: &str, settings: &str) -> Result<Member, FleetError> {
        let timeout = if settings.contains("timeout_ms") {
            ""
        } else {
            "timeout_ms: 10000,"
        };
        let yaml = format!(
            "dedupe: {{ scope: fleet }}\nfleet: {{ redis_url: '{url}', {timeout} {settings} }}"
        );
        let registry = Registry::new(MetricsConfig::default());
        let config = ankusa_config::testing::for_test(&yaml).dedupe;
        let fleet =
            Fleet::start(&System::REAL, &config, Periods::default(), None, &registry)?.unwrap();
        Ok(Member { fleet, registry })
    }

    /// A client for a simulated core. It blocks during each round trip, so no simulated time passes.
    pub(crate) fn client(self, host: Rc<dyn Host>, metrics: Rc<CoreMetrics>) -> Rc<FleetClient> {
        let submit = move |batch| {
            self.fleet.submit(batch);
            assert!(self.fleet.flush(TIMEOUT));
        };
        FleetClient::start_with(submit, host, metrics)
    }

    pub(super) fn run(&self, requests: Vec<Request>) -> Vec<FleetAnswer> {
        let (reply_to, mut replies) = mpsc::unbounded_channel();
        self.fleet.submit(Batch { requests, reply_to });
        self.fleet.flush(TIMEOUT);
        let answers = replies.try_recv().unwrap_or_default();
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    pub(crate) fn claim(&self, key: &str, id: HookId) -> FleetAnswer {
        self.run(vec![Request::Claim(id, digest(key))])[0]
    }

    /// Claims `key`, releases it again, and returns the answer.
    pub(crate) fn peek(&self, key: &str) -> FleetAnswer {
        let id = unique_id();
        let answer = self.claim(key, id);
        self.run(vec![Request::Release(id)]);
        answer
    }
}

pub(super) fn digest(key: &str) -> Digest {
    Digest::of(&FleetKey {
        tenant: b"default",
        source: b"keyed",
        key: key.as_bytes(),
        falls_back: false,
    })
}
