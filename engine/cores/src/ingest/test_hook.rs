//! Receives a hook from the admin route `test-hooks`.
//!
//! The hook goes through the pipeline with its own copy of the source. No path leads to that copy, so a
//! request on the ingest port can neither get the mark of a test nor skip verification.

use std::cell::OnceCell;
use std::rc::Rc;

use ankusa_config::{Config, OnVerifyFailure, SourceConfig, VerifyConfig, resolved};
use ankusa_net::server::{Handler, HeadDecision, Request, Response};
use ankusa_routing::dedupe::DedupeKey;
use ankusa_wal::{Disk, HookId};

use super::pipeline::Admitted;
use super::{Ingest, Source};

pub(super) struct Test {
    /// Whether verification is skipped. The hook is then stored as unverified, so no sink adds the provider's signature
    /// to it.
    pub(super) skips_verification: bool,
    /// The ID of the hook, or of its first element, once it is committed.
    pub(super) first_id: OnceCell<HookId>,
}

#[derive(Debug, thiserror::Error)]
#[error("the source has just been changed; try again")]
pub struct SourceChanged;

/// The dedupe key of a test hook, which must not make the provider's event a duplicate.
pub fn separate_key(key: DedupeKey) -> DedupeKey {
    DedupeKey::of_bytes(&[b"ankusa-test:", key.as_bytes()].concat()).unwrap_or(key)
}

impl<D: Disk> Ingest<D> {
    /// Passes a test request through the pipeline. Returns the response, and the ID of the hook if it is stored.
    /// Unless `is_signed` is true, verification is skipped.
    pub async fn test_hook(
        &self,
        config: &Config,
        source: &resolved::Source,
        request: Request,
        is_signed: bool,
    ) -> Result<(Response, Option<HookId>), SourceChanged> {
        if let HeadDecision::Refuse(response) = self.on_head(&request.head()) {
            return Ok((response, None));
        }
        let live = self
            .sources()
            .find(source.tenant.as_bytes(), source.name.as_bytes());
        let copy = live.and_then(|live| copy_of(&live, config, source, is_signed));
        let copy = copy.ok_or(SourceChanged)?;
        let response = Box::pin(self.handle(request, Admitted::Hook(Rc::clone(&copy)))).await;
        let id = copy.test.as_ref().and_then(|test| test.first_id.get());
        Ok((response, id.copied()))
    }
}

fn copy_of(
    live: &Source,
    config: &Config,
    source: &resolved::Source,
    is_signed: bool,
) -> Option<Rc<Source>> {
    if live.sinks.len() != source.sinks.len() {
        return None;
    }
    let (counts, egress) = (live.counts.clone(), source.egress.clone());
    let mut source = SourceConfig::clone(source);

    // Reject instead of quarantining, because a release from quarantine would store the hook without the mark of a
    // test.
    if source.on_verify_failure == OnVerifyFailure::Quarantine {
        source.on_verify_failure = OnVerifyFailure::Reject;
    }
    let skips_verification = !is_signed && source.verify != VerifyConfig::None;
    if skips_verification {
        source.verify = VerifyConfig::None;
        // The response to a handshake can contain a signature, which an unverified request must not get.
        source.handshakes.clear();
    }
    let source = resolved::Source::new(source, counts, egress);
    let mut sinks = live.sinks.iter().copied();
    let certificates = &live.endpoint.certificates;
    let copy = Source::build(config, &source, live.index, certificates, |_, _, _| {
        sinks.next().ok_or_else(String::new)
    });
    let mut copy = copy.ok()?;
    copy.test = Some(Test {
        skips_verification,
        first_id: OnceCell::new(),
    });
    Some(Rc::new(copy))
}
