//! Finds the end of a partition, its *head*, reliably by publishing a probe record.
//!
//! A broker reports the end that it knows of. A newly elected leader learns only a moment later how far records were
//! confirmed, and a deposed leader may not know that it was replaced. A recovery that read up to such an end would miss
//! confirmed records. Once every in-sync replica has the probe record, which readers skip, all records confirmed
//! earlier are below it.
//!
//! The result is always the position from a confirmation. Without one, the request fails. Blocking; runs on the
//! background thread for the intake log's admin requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_intake::log::AskError;
use ankusa_intake::record::probe_headers;
use atomic_waker::AtomicWaker;

use super::admin::Admin;
use super::bootstrap::with_learned_brokers;
use super::raw::{ClientEvent, RawClient, Report};
use super::settings::KafkaSettings;
use super::topic;

/// Extra time to wait, because the client reports a timeout slightly after its deadline.
const REPORT_LATE: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(2);

/// Publishes a probe record and returns its position once it is confirmed.
pub(super) fn confirmed(
    admin: &Admin,
    settings: &KafkaSettings,
    partition: u32,
) -> Result<u64, AskError> {
    topic::has_partition(admin, partition)?;
    let settings = &with_learned_brokers(settings);
    let client =
        RawClient::new(settings, "head", Arc::new(AtomicWaker::new())).map_err(AskError::Denied)?;
    let node = settings.node.as_bytes();
    #[expect(unsafe_code, reason = "the payload is not copied")]
    // SAFETY: the payload is empty and static.
    let handed = unsafe { client.produce(partition as i32, node, &probe_headers(node), b"", 1) };
    handed.map_err(|code| admin.error(code))?;
    let patience = Duration::from_millis(settings.publish_timeout_ms.into()) + REPORT_LATE;
    let begun = Instant::now();
    let mut reported = None;
    while begun.elapsed() < patience {
        client.drain(
            usize::MAX,
            |report| reported = Some(report),
            |event| {
                if let ClientEvent::WantsToken = event {
                    // If this fails, the client requests a token again.
                    let _ = client.give_token(settings);
                }
            },
        );
        match reported {
            Some(Report {
                code: 0,
                position: Some(position),
                ..
            }) => return Ok(position),
            Some(Report { code: 0, .. }) => {
                return Err(AskError::Unreachable(
                    "the broker confirmed the probe record without an offset".into(),
                ));
            }
            Some(Report { code, .. }) => return Err(admin.error(code)),
            None => std::thread::sleep(LOOK),
        }
    }
    Err(AskError::Unreachable(format!(
        "the probe record was not confirmed within {patience:?}"
    )))
}
