//! Answers the requests of the other nodes of the fleet, the *peers*. Runs on the admin core.
//!
//! A peer signs its request instead of sending a token. The signed `Claim` names the caller on whose behalf it asks,
//! and the response is signed too. Such a request is answered for this node alone, so it never causes further requests.

use ankusa_config::access::Role;
use ankusa_delivery::ReplayId;
use ankusa_fleet::peers::{Claim, HEADER, Message};
use ankusa_net::types::{HeaderValue, Request, StatusCode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;

use super::ask::into_parts;
use crate::Admin;
use crate::access::Principal;
use crate::reply::{self, Refused, Reply};

/// The only query key of a peer's request to start a replay job: the id of that job.
pub(super) const JOB_KEY: &str = "job";

/// Authenticates and answers the request of a peer. Returns `None` if the request is not from a peer.
pub(crate) async fn respond(admin: &Admin, request: &Request<Bytes>) -> Option<Reply> {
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
    let fleet = admin.services.membership.shared();
    let Some((fleet, (claim, is_new))) =
        fleet.and_then(|f| Some((f, f.authenticate(header, message)?)))
    else {
        return Some(unauthorized.into());
    };
    let has_token = admin.core.config().admin.token.is_some();
    let reply = match (
        decode(&claim, has_token).filter(|_| is_new),
        fleet.is_serving(),
    ) {
        (None, _) => Err(unauthorized),
        (_, false) => Err(Refused::unavailable("starting")),
        (Some(principal), _) => admin.respond_here(&trusted(request, principal)).await,
    };
    let (mut head, body) = into_parts(reply.unwrap_or_else(Reply::from)).await;
    if let Ok(value) = HeaderValue::from_str(&fleet.sign_response(&claim, head.status, &body)) {
        head.headers.insert(HEADER, value);
    }
    Some(Reply::from_parts(head, body.into()))
}

/// Encodes the caller for [`Claim::principal`].
pub(super) fn encode(principal: &Principal) -> String {
    BASE64_STANDARD.encode(reply::encode(principal))
}

/// Returns the caller on whose behalf a peer asks, or `None` if it cannot be decoded. A peer's own requests name no
/// caller, and get the role that the claim states.
fn decode(claim: &Claim, has_token: bool) -> Option<Principal> {
    let Some(text) = &claim.principal else {
        let role = if claim.is_admin {
            Role::Admin
        } else {
            Role::Viewer
        };
        return Some(Principal::unlimited(
            if has_token { "token" } else { "loopback" },
            role,
        ));
    };
    serde_json::from_slice(&BASE64_STANDARD.decode(text).ok()?).ok()
}

fn trusted(request: &Request<Bytes>, principal: Principal) -> Request<Bytes> {
    let mut trusted = request.clone();
    trusted.extensions_mut().insert(principal);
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
