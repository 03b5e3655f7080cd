//! How a request that waits for a delivery gets the sink's response. `ingest` has the request's side.

use std::sync::Arc;

use ankusa_config::reply::ReplyRule;
use ankusa_config::{SinkConfig, SourceConfig};
use ankusa_net::server::{Body, HeaderValue, Response};
use ankusa_runtime::metrics::ReplyResult;
use ankusa_syntax::{DECISION_MARK, EVENT_SINKS};
use ankusa_wal::{Envelope, HookId, SinkNo};
use bytes::Bytes;
use futures_channel::oneshot;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, LOCATION};

/// The response for the provider, or why there is none. `Held` means that no attempt is made now, for example because
/// the sink is paused. `Incomplete` means that only a part of the sink's response was read.
pub type Reply = Result<Response, ReplyResult>;

/// The dispatcher, as a waiting request sees it.
pub trait Replier {
    /// Asks for the result of the hook's first attempt. Call it before the hook is durable.
    fn expect(&self, id: HookId, sink: SinkNo, terms: ReplyTerms) -> oneshot::Receiver<Reply>;

    /// Ends the wait. `result` is what the metrics count for it, or `None` to count nothing.
    fn forget(&self, id: HookId, sink: SinkNo, result: Option<ReplyResult>);
}

/// What a request waits for.
pub struct ReplyTerms {
    pub rule: Arc<ReplyRule>,
    pub is_decision: bool,
    pub deadline_us: u64,
}

impl ReplyTerms {
    /// Converts the sink's response into the one for the provider, or says why it cannot be returned.
    pub fn reply(&self, response: &ankusa_net::client::Response, is_delivered: bool) -> Reply {
        let is_relayed = match response.status {
            200..300 => is_delivered || self.is_decision,
            // A permanent redirect means that the sink's URL is outdated, so it is not meant for the provider.
            301 | 308 if !self.is_decision => false,
            300..400 => response.location.is_some() && self.rule.headers.contains(&LOCATION),
            400..600 => self.is_decision,
            _ => false,
        };
        if !is_relayed {
            return Err(ReplyResult::Failed);
        }
        let mut reply = from_sink(response)?;
        for (name, value) in response.relay.iter().flat_map(|relay| &relay.headers) {
            if let Some(name) = self.rule.headers.iter().find(|own| **own == name.as_str()) {
                let value =
                    http::HeaderValue::from_bytes(value).map_err(|_| ReplyResult::Failed)?;
                reply = reply.owned_header(name.clone(), value);
            }
        }
        Ok(reply)
    }
}

fn from_sink(response: &ankusa_net::client::Response) -> Reply {
    if response.is_cut {
        return Err(ReplyResult::Incomplete);
    }
    // The sink may belong to a tenant, so a browser must not run the body as a page of the node's origin.
    let mut reply = Response::new(
        response.status,
        Body::Bytes(Bytes::copy_from_slice(&response.body)),
    )
    .content_type("application/octet-stream")
    .header(
        "Content-Security-Policy",
        HeaderValue::Static("sandbox; default-src 'none'"),
    )
    .header("X-Content-Type-Options", HeaderValue::Static("nosniff"))
    .header("Cache-Control", HeaderValue::Static("no-store"));
    // The sink gets the provider's `Accept-Encoding`, so it may have compressed the body.
    for (name, value) in [
        (CONTENT_TYPE, &response.content_type),
        (CONTENT_ENCODING, &response.content_encoding),
    ] {
        if !value.is_empty() {
            let value = http::HeaderValue::from_bytes(value).map_err(|_| ReplyResult::Failed)?;
            reply = reply.owned_header(name, value);
        }
    }
    Ok(reply)
}

/// The name of the sink that answers a stored hook, if that is a decision.
pub fn deciding_sink<'a>(hook: &Envelope<'a>) -> Option<&'a [u8]> {
    let (name, value) = hook.headers().next()?;
    (name == DECISION_MARK).then_some(value)
}

/// Tells the stored decisions of a sink from those of other sinks, which it gets as events.
pub struct Decider {
    name: String,
    /// The other sinks of the source that answer decisions. `None` if this sink answers none.
    others: Option<Vec<String>>,
}

impl Decider {
    pub fn new(source: &SourceConfig, sink: &SinkConfig) -> Decider {
        let others = (source.replies.iter())
            .filter(|rule| rule.sink_name != sink.name)
            .map(|rule| rule.sink_name.clone());
        Decider {
            name: sink.name.clone(),
            others: sink.handler.decides.then(|| others.collect()),
        }
    }

    /// Whether a stored hook is a decision for this sink. That is fixed when the hook is received. A delivery that was
    /// added later, by a replay or a recovery, needs a guess: this sink may be the deciding one under a new name.
    #[inline]
    pub fn decides(&self, hook: &Envelope<'_>) -> bool {
        deciding_sink(hook).is_some_and(|name| self.is(name, hook))
    }

    fn is(&self, name: &[u8], hook: &Envelope<'_>) -> bool {
        let own = self.name.as_bytes();
        let gets_event = || {
            let listed = hook.headers().find(|(header, _)| *header == EVENT_SINKS);
            listed
                .is_some_and(|(_, names)| names.split(|byte| *byte == b',').any(|sink| sink == own))
                && !ankusa_wal::planted!(RoleFollowsSettings)
        };
        let may_be_renamed =
            |others: &Vec<String>| others.iter().all(|other| other.as_bytes() != name);
        name == own || (self.others.as_ref().is_some_and(may_be_renamed) && !gets_event())
    }
}
