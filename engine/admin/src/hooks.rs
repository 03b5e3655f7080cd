//! `GET /v1/hooks/{id}`: shows a live hook from any shard, with the state of each delivery.
//!
//! A hook whose deliveries have all finished is no longer stored, so it is not found here. The body and
//! headers are the sender's data, and are returned only on request. Runs on the admin core. Each shard is
//! searched on its own core.

use std::rc::Rc;
use std::time::Duration;

use ankusa_api as api;
use ankusa_api::{DeadDelivery, Delivery, Hook, HookRequest, LastAttempt, lossy};
use ankusa_commit::dual::Halves;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_delivery::dispatch::retry::dead_code;
use ankusa_jobs::scan::dead_letters::{died_ms, received_ms};
use ankusa_net::types::StatusCode;
use ankusa_wal::format::Envelope;
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, HookId, Host, Verification};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::access::Principal;
use super::input::Query;
use super::reply::{self, Refused, Reply};
use super::waiting::waits_for;

/// The timeout of the lookup, long enough to read a large hook from a busy disk.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes encoded between yields. A multiple of 3, so that the base64 pieces join without padding.
const SLICE_BYTES: usize = 96 * 1024;

/// Finds the hook in any shard and returns its view.
pub(crate) async fn show(
    core: &Rc<Core>,
    id: &str,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let with_body = query.flag("body")?;
    let id = HookId::parse(id).ok_or_else(Refused::not_found)?;
    let who = who.clone();
    let task = move |core: Rc<Core>| -> ankusa_wal::host::LocalFuture<Option<String>> {
        let who = who.clone();
        Box::pin(async move {
            let shards = core.shards();
            for shard in shards {
                if let Some((view, body)) = find(core.host(), &shard, id, with_body).await
                    && who.sees_owner(view.request.as_ref().map(|request| &*request.tenant))
                {
                    return Some(encode_with_body(core.host(), &view, body).await);
                }
            }
            None
        })
    };
    let mut silent = None;
    for answer in ask::every_core(core, TIMEOUT, task).await {
        match answer {
            Ok(Some(view)) => return Ok(reply::json_text(StatusCode::OK, view)),
            Ok(None) => {}
            Err(error) => silent = Some(error),
        }
    }
    Err(silent.map_or_else(Refused::not_found, Refused::from))
}

/// Serializes `view` and appends `body_base64` if there is a body. The body bypasses the JSON
/// encoder, because it may be large and base64 needs no escaping.
pub(super) async fn encode_with_body(
    host: &dyn Host,
    view: &impl Serialize,
    body: Option<Vec<u8>>,
) -> String {
    let mut text = reply::encode(view);
    let Some(body) = body else { return text };
    text.pop();
    text.reserve(body.len().div_ceil(3) * 4 + 20);
    text.push_str(",\"body_base64\":\"");
    for piece in body.chunks(SLICE_BYTES) {
        STANDARD.encode_string(piece, &mut text);
        host.yield_now().await;
    }
    text.push_str("\"}");
    text
}

/// The view of a stored hook and, if requested, its body.
pub(super) async fn find<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    id: HookId,
    with_body: bool,
) -> Option<(Hook, Option<Vec<u8>>)> {
    let Some(mut view) = rows(host, shard, id) else {
        return only_in_the_log(shard, id).map(|view| (view, None));
    };
    let stored = shard.store.read(ankusa_wal::Seq(view.seq)).await;
    let Some(envelope) = parse_envelope(stored.as_deref(), &mut view.read_error) else {
        return Some((view, None));
    };
    view.request = Some(HookRequest {
        received_at: envelope.received_at_ms,
        tenant: lossy(envelope.tenant),
        source: lossy(envelope.source),
        method: lossy(envelope.method),
        target: lossy(envelope.target),
        content_type: lossy(envelope.content_type),
        size: envelope.body.len() as u64,
        dedupe_key: envelope.dedupe_key.map(lossy),
        mismatch_of: envelope.mismatch_of().map(|id| id.to_string()),
        verification: verification_name(envelope.verification).into(),
        client: envelope.client.to_string(),
    });
    let headers = envelope
        .headers()
        .filter(|(name, _)| !ankusa_syntax::has_credentials(name))
        .map(|(name, value)| [lossy(name), lossy(value)]);
    view.headers = with_body.then(|| headers.collect());
    Some((view, with_body.then(|| envelope.body.to_vec())))
}

/// Parses the result of reading a hook. If the read or the parse failed, sets `read_error`.
pub(super) fn parse_envelope<'a>(
    stored: Result<&'a [u8], &impl ToString>,
    read_error: &mut Option<String>,
) -> Option<Envelope<'a>> {
    *read_error = Some(match stored.map(Envelope::parse) {
        Ok(Ok(envelope)) => return Some(envelope),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    });
    None
}

pub(super) fn verification_name(verification: Verification) -> &'static str {
    match verification {
        Verification::None => "none",
        Verification::Verified => "verified",
        Verification::Flagged => "flagged",
    }
}

/// Builds the view of a dead letter from its stored form: the time of death in seconds, and the code of its cause.
pub(super) fn dead_delivery(id: HookId, at_s: u32, reason: u8) -> (DeadDelivery, LastAttempt) {
    let cause = dead_code::cause(reason);
    let dead = DeadDelivery {
        died_at: died_ms(at_s, &id.0),
        reason: dead_code::reason_word(reason).map(String::from),
    };
    let last = LastAttempt {
        last_status: cause.and_then(AttemptCause::status),
        last_failure: cause.map(|cause| cause.to_string()),
    };
    (dead, last)
}

/// The hook's location in the store and the state of its deliveries.
fn rows<D: Disk>(host: &dyn Host, shard: &Shard<D>, id: HookId) -> Option<Hook> {
    let state = shard.store.state();
    let slot = state.slot_of_id(id)?;
    let hook = state.hook(slot)?;
    let deliveries = state.rows(slot).map(|row_id| {
        let row = state.row(row_id);
        let mut view = Delivery {
            sink: state.names().get(row.sink).map(|name| lossy(&name.name)),
            attempts: Some(row.attempts),
            ..Delivery::default()
        };
        match row.state {
            RowState::Due { due_ms } => {
                view.state = "due".into();
                view.due_at = Some(due_ms.max(received_ms(&id.0)));
                view.waits_for = Some(waits_for(host, shard, hook.seq, row.sink, due_ms).into());
            }
            RowState::Failed { .. } | RowState::Mismatch { .. } => {
                view.state = "dead".into();
                let letter = row.state.dead_letter();
                (view.dead, view.last) = letter
                    .map(|own| dead_delivery(id, own.at_s, own.reason))
                    .unzip();
            }
            RowState::Finished => view.state = "finished".into(),
        }
        view
    });
    let deliveries = deliveries.collect();
    let halves = shard.log().map(|log| {
        let carried = log.halves(id).or_else(|| log.parked(hook.seq));
        let in_log = match (&carried, state.meta().is_confirmed(hook.seq)) {
            (Some(carried), _) if carried.state != HALF_LOG => "missing",
            (Some(_), _) | (None, true) => "confirmed",
            (None, false) => "pending",
        };
        let local = match hook.is_durable {
            true => "durable",
            false => "pending",
        };
        halves(local, in_log, carried)
    });
    Some(Hook {
        id: id.to_string(),
        shard: shard.id.0,
        seq: hook.seq.0,
        segment: Some(hook.location.segment.0),
        is_durable: hook.is_durable,
        deliveries,
        halves,
        ..Hook::default()
    })
}

/// The state of a commit whose hook is in the intake log but not in the local store. In `dual` mode, a commit has two
/// *halves*: the local write and the publish to the log. While one of them is missing, the hook is *carried*: the node
/// keeps it in memory and retries that half.
const HALF_LOG: &str = "half_log";

fn halves(local: &str, log: &str, carried: Option<Halves>) -> api::Halves {
    api::Halves {
        local: local.into(),
        log: log.into(),
        carried: carried.map(|carried| carried.state.into()),
        stuck: carried.map(|carried| carried.stuck),
        age_ms: carried.map(|carried| carried.age_ms),
    }
}

/// Returns the view of a hook that the local store lacks, because the local write of its commit is still missing.
fn only_in_the_log<D: Disk>(shard: &Shard<D>, id: HookId) -> Option<Hook> {
    let carried = shard.log()?.halves(id)?;
    let log = match carried.state {
        HALF_LOG => "confirmed",
        _ => "missing",
    };
    Some(Hook {
        id: id.to_string(),
        shard: shard.id.0,
        seq: carried.seq.0,
        halves: Some(halves("missing", log, Some(carried))),
        ..Hook::default()
    })
}
