//! `POST /v1/erasures` with filters: finds a page of hooks on the nodes in scope, and has all of them erase it.
//!
//! It makes two internal requests with the caller's credentials: a search with `GET /v1/events`, and an erasure of the
//! ids that were found. The client repeats the request with the search's cursor. Runs on the admin core.

use ankusa_api::{Erasure, Events, to_value};
use ankusa_net::types::Request;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::ask::into_parts;
use crate::Admin;
use crate::erase::IDS_MAX;
use crate::input::invalid;
use crate::reply::{self, Refused, Reply};

/// Whether the body selects hooks by filters instead of ids. IMPORTANT: this is false for a body without any filter,
/// which would otherwise erase every hook.
pub(super) fn is_selection(body: &Map<String, Value>) -> bool {
    !body.contains_key("ids") && body.keys().any(|key| key != "cursor" && key != "batches")
}

impl Admin {
    /// Searches for one page of hooks and erases them. Both steps have the caller and the scope of `request`.
    pub(super) async fn erase_selection(
        &self,
        request: &Request<Bytes>,
        body: Map<String, Value>,
    ) -> Result<Reply, Refused> {
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (key, value) in
            form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes())
        {
            if key != "scope" && key != "node" {
                return Err(Refused::bad("unknown_key").with("key", &*key));
            }
            query.append_pair(&key, &value);
        }
        for (key, value) in &body {
            match value {
                Value::String(text) => query.append_pair(key, text),
                Value::Number(number) => query.append_pair(key, &number.to_string()),
                _ => return Err(invalid(key)),
            };
        }
        let target = format!(
            "/v1/events?purpose=erase&limit={IDS_MAX}&{}",
            query.finish()
        );
        let mut search = request.clone().map(|_| Bytes::new());
        *search.method_mut() = http::Method::GET;
        *search.uri_mut() = target.parse().map_err(|_| invalid("where"))?;
        let page = match json_of(self.respond(&search).await?).await {
            Ok(page) => page,
            Err(refusal) => return Ok(*refusal),
        };
        let found: Events = serde_json::from_value(page.clone())
            .map_err(|_| Refused::unavailable("node_unavailable"))?;
        let mut erased = to_value(Erasure::default());
        if !found.items.is_empty() {
            let ids = Vec::from_iter(found.items.iter().map(|hook| &hook.id));
            let body = json!({ "ids": ids, "batches": false }).to_string();
            let by_id = request.clone().map(|_| Bytes::from(body));
            erased = match json_of(self.respond(&by_id).await?).await {
                Ok(erased) => erased,
                Err(refusal) => return Ok(*refusal),
            };
        }
        let is_partial = |response: &Value| response["scope"]["unanswered"][0].is_object();
        erased["incomplete"] = (erased["incomplete"] == true
            || found.has_gap()
            || is_partial(&page)
            || is_partial(&erased))
        .into();
        erased["search"] = page;
        Ok(reply::ok(&erased))
    }
}

/// Returns the JSON object of a successful response. Any other response is returned unchanged as the error.
async fn json_of(reply: Reply) -> Result<Value, Box<Reply>> {
    let (head, body) = into_parts(reply).await;
    match serde_json::from_slice(&body) {
        Ok(json @ Value::Object(_)) if head.status.is_success() => Ok(json),
        _ => Err(Box::new(Reply::from_parts(head, body.into()))),
    }
}
