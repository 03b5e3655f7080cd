//! What the settings of an HTTP sink say about its handler.

use super::scheme::forbid;
use super::{reply, sink_request};
use crate::providers;
use crate::values::Reader;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandlerRules {
    pub is_adopted: bool,
    pub signs_as_provider: bool,
    /// The sink has `decisions`.
    pub decides: bool,
    /// Requests that wait for a reply are expected among the events.
    pub is_interactive: bool,
}

impl HandlerRules {
    pub fn read(sink: &Reader<'_>, source: &Reader<'_>) -> HandlerRules {
        let replies = sink.has(reply::KEY);
        let decides = reply::has_decisions(sink);
        for (key, is_used) in [
            ("decisions", decides),
            ("reply_headers", sink.has("reply_headers")),
        ] {
            forbid(sink, key, is_used && !replies, "needs reply_timeout_ms");
        }
        let has_rare_replies = || {
            sink.text("decisions") == "provider"
                && !reply::asks_for_all(sink)
                && source.has("provider")
                && providers::about(&source.text("provider"), "rare_decisions").is_some()
        };
        HandlerRules {
            is_adopted: sink.boolean("adopted"),
            signs_as_provider: sink.text("type") == "http" && sink_request::signs_as_provider(sink),
            decides,
            is_interactive: replies && !has_rare_replies(),
        }
    }

    /// Whether the handler was written for the provider and not for the node.
    pub fn expects_provider(self) -> bool {
        self.is_adopted || self.signs_as_provider
    }
}
