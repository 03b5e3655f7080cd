//! Reads the event ID and the event type of a quarantined hook, for a list. The request has failed verification, so
//! both are only what its sender claims. Runs on the core that has the hook.

use ankusa_routing::{Reading, Request, yield_if_due};
use ankusa_syntax::Lookup;
use ankusa_wal::Envelope;

use super::entry;
use crate::Core;

/// What a quarantined request says about its event, with the current settings of its source.
#[derive(Default)]
pub struct Summary {
    /// The result of the source's `dedupe`. A request that the source would split has none.
    pub dedupe_key: Option<String>,
    /// The result of the source's `event_type`.
    pub event_type: Option<String>,
}

impl Summary {
    /// Evaluates the settings of the hook's source. It yields during a large body.
    pub async fn of(core: &Core, hook: &Envelope<'_>) -> Summary {
        let pause = || yield_if_due(core.host());
        let mut summary = Summary::default();
        if let Some(routing) = core.config().routing_of(hook.tenant, hook.source) {
            let event = Reading::new(&routing, Request::stored(hook))
                .event_type(pause)
                .await;
            summary.event_type = event
                .ok()
                .map(|own| own.as_str().to_owned())
                .filter(|own| !own.is_empty());
        }
        let source = core
            .sources()
            .and_then(|all| all.find(hook.tenant, hook.source));
        if let Some(source) = source.filter(|own| own.split().is_none())
            && let Some((plan, _)) = &source.dedupe
            && let Some(request) = entry::to_request(hook)
        {
            let head = request.head();
            let headers = |name: &str| Lookup::of(name, head.headers());
            let query = source.endpoint.query_as_body(&request);
            let body = query.as_deref().unwrap_or(&request.body);
            let key = plan.extract_with(headers, body, None, pause).await;
            summary.dedupe_key = key
                .ok()
                .map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned());
        }
        summary
    }
}
