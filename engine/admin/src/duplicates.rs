//! `POST /v1/fleet/duplicates`: retries this node's dead letters of the given hooks. Runs on the admin core.
//!
//! With `retry.on_duplicate`, a hook's dead letters are retried when its provider resends it. The resent request can
//! reach any node of a fleet, so the node that receives it calls this route on the others.

use std::rc::Rc;

use ankusa_api::Retried;
use ankusa_cores::Core;
use ankusa_net::types::Request;
use bytes::Bytes;

use super::input::{self, invalid};
use super::reply::{self, Refused, Reply};
use super::routes::Route;

pub(super) async fn retry(
    core: &Rc<Core>,
    request: &Request<Bytes>,
    route: &Route,
) -> Result<Reply, Refused> {
    let content_type = request
        .headers()
        .get("content-type")
        .map(|value| value.as_bytes());
    let body = input::object(content_type, request.body(), route.body())?;
    let ids = body.get("ids").and_then(super::purge::sorted_ids);
    let mut ids = ids.ok_or_else(|| invalid("ids"))?;
    ids.dedup();
    let retried = ankusa_operations::duplicates::retry_here(core, ids.into()).await;
    Ok(reply::ok(&Retried { retried }))
}
