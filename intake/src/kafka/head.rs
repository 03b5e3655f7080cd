//! Where a partition ends, for certain.
//!
//! A broker names the end that it knows of. One that has just come to lead learns only a moment later
//! how far the others had confirmed; one that no longer leads may not know that yet. A replay up to
//! such an end would leave out what was confirmed. So a record of our own is published, of a kind that
//! readers skip: once every in-sync replica has it, everything confirmed before lies below it.
//!
//! Invariants: an answer is a position that a confirm named; no confirm, no answer. Blocking: runs on
//! the log's asking thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use atomic_waker::AtomicWaker;

use super::admin::Admin;
use super::raw::{RawClient, Report, Says};
use super::settings::ClientSettings;
use super::topic;
use crate::log::AskError;
use crate::record::probe_headers;

/// The client reports a little later than its own deadline.
const REPORT_LATE: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(2);

/// The position of a record confirmed just now.
pub(super) fn confirmed(
    admin: &Admin,
    settings: &ClientSettings,
    partition: u32,
) -> Result<u64, AskError> {
    topic::has_partition(admin, partition)?;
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
            |says| {
                if let Says::WantsToken = says {
                    // It asks again if this one does not do.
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
