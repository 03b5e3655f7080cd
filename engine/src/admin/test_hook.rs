//! `POST …/sources/{source}/test-hooks`: the node signs a hook and sends it to its own ingest port.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_net::types::StatusCode;
use base64::Engine as _;
use serde_json::{Map, Value, json};

use super::audit::{AuditedAction, Caller, Trail};
use super::input::invalid;
use super::reply::{self, Refused, Reply};
use crate::config::Config;
use crate::cores::Core;
use crate::operations::test_hook::{self, Options, SendError};

fn read_options(body: &Map<String, Value>) -> Result<Options, Refused> {
    let text = |key| {
        let value = body
            .get(key)
            .map(|value| value.as_str().ok_or_else(|| invalid(key)));
        value.transpose()
    };
    let decode = |text| {
        base64::prelude::BASE64_STANDARD
            .decode(text)
            .map_err(|_| invalid("body_base64"))
    };
    let header = |line: &Value| test_hook::header(line.as_str()?).ok();
    let headers = body.get("headers").map_or(Some(Vec::new()), |lines| {
        lines.as_array()?.iter().map(header).collect()
    });
    Ok(Options {
        data: text("body_base64")?.map(decode).transpose()?,
        key: text("key")?.map(String::from),
        event_type: text("event_type")?.map(String::from),
        headers: headers.ok_or_else(|| invalid("headers"))?,
    })
}

pub(super) async fn send(
    core: &Rc<Core>,
    trail: &Trail,
    caller: &Caller,
    names: &[&str],
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let [tenant, name] = [0, 1].map(|at| names.get(at).copied().unwrap_or_default());
    let (options, node) = (read_options(body)?, Arc::clone(&core.config.borrow()));
    let unknown = || Refused::new(StatusCode::NOT_FOUND, "unknown_source");
    let source = node.find_source(tenant, name).ok_or_else(unknown)?;
    let config = match node.managed.get(tenant, name) {
        Some(managed) if node.file_source(tenant, name).is_none() => {
            // The keys of the ingest port are read from `effective`.
            Arc::new(Config {
                effective: node.effective.clone(),
                ..managed.to_config(&node)
            })
        }
        _ => node,
    };
    let audited = AuditedAction {
        action: "source.test",
        tenant: Some(tenant.into()),
        resource: format!("sources/{name}"),
        before: None,
        after: json!({}),
    };
    let work = async {
        let (done, result) = futures_channel::oneshot::channel();
        let send = move || drop(done.send(test_hook::send(&config, &source, &options)));
        let failed =
            |reason: String| Refused::unavailable("test_hook_failed").with("reason", reason);
        (core.node.system.spawn("test-hook", send)).map_err(|error| failed(error.to_string()))?;
        match result.await.map_err(|error| failed(error.to_string()))? {
            Err(error @ SendError::Transport(..)) => Err(failed(error.to_string())),
            sent => {
                sent.map_err(|error| Refused::bad("cannot_sign").with("reason", error.to_string()))
            }
        }
    };
    Ok(reply::ok(&trail.run(core, caller, &audited, work).await?))
}
