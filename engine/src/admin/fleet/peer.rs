//! Answers the requests of other nodes. They never cause further requests.

use ankusa_net::types::{HeaderValue, Request, StatusCode};
use bytes::Bytes;

use super::ask::into_parts;
use crate::admin::Admin;
use crate::admin::guard::Access;
use crate::admin::reply::{Refused, Reply};
use crate::delivery::ReplayId;
use crate::fleet::peers::{HEADER, Message};

/// The only query key of a peer's request to start a replay job: the id of that job.
pub(super) const JOB_KEY: &str = "job";

/// `None` if the request is not from a peer.
pub(in crate::admin) async fn respond(admin: &Admin, request: &Request<Bytes>) -> Option<Reply> {
    let header = request.headers().get(HEADER)?.to_str().unwrap_or_default();
    let message = Message {
        method: request.method().as_str(),
        target: request
            .uri()
            .path_and_query()
            .map_or("", |target| target.as_str()),
        body: request.body(),
    };
    let unauthorized = Refused::new(StatusCode::UNAUTHORIZED, "unauthorized");
    let fleet = crate::fleet::shared(&admin.core);
    let Some((fleet, (claim, is_new))) =
        fleet.and_then(|f| Some((f, f.authenticate(header, message)?)))
    else {
        return Some(unauthorized.into());
    };
    let reply = match (is_new, fleet.is_serving()) {
        (false, _) => Err(unauthorized),
        (_, false) => Err(Refused::unavailable("starting")),
        _ => admin.respond_here(&trusted(request, claim.is_admin)).await,
    };
    let (mut head, body) = into_parts(reply.unwrap_or_else(Reply::from)).await;
    if let Ok(value) = HeaderValue::from_str(&fleet.sign_response(&claim, head.status, &body)) {
        head.headers.insert(HEADER, value);
    }
    Some(Reply::from_parts(head, body.into()))
}

fn trusted(request: &Request<Bytes>, is_admin: bool) -> Request<Bytes> {
    let mut trusted = request.clone();
    (trusted.extensions_mut()).insert(if is_admin {
        Access::Admin
    } else {
        Access::Read
    });
    let job = request
        .uri()
        .query()
        .and_then(|query| query.split_once('='));
    if let Some(job) = job
        .filter(|(key, _)| *key == JOB_KEY)
        .and_then(|(_, id)| ReplayId::parse(id))
    {
        trusted.extensions_mut().insert(job);
        *trusted.uri_mut() = request.uri().path().parse().unwrap_or_default();
    }
    trusted
}
