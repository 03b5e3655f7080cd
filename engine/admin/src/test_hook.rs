//! `POST …/sources/{source}/test-hooks`: builds a test request for a source, and passes it to this node's ingest
//! pipeline as if it had arrived.
//!
//! The request is signed with the source's secret only if the caller is an admin. Any other caller could read the
//! signature from the stored hook, and use it to post a forged event to the ingest port.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::VerifyConfig;
use ankusa_config::access::Role;
use ankusa_cores::Core;
use ankusa_cores::ingest::separate_key;
use ankusa_net::server::Request;
use ankusa_net::types::StatusCode;
use ankusa_operations::test_hook::{self, Options, Sent};
use base64::Engine as _;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::audit::{AuditedAction, Caller, Effect, Trail};
use super::input::invalid;
use super::reply::{self, Refused, Reply};
use crate::Services;

const HEAD_BYTES_MAX: usize = 16 << 10;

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
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    names: &[&str],
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let [tenant, name] = [0, 1].map(|at| names.get(at).copied().unwrap_or_default());
    let (options, config) = (read_options(body)?, core.config());
    let unknown = || Refused::new(StatusCode::NOT_FOUND, "unknown_source");
    let source = config.source(tenant, name).ok_or_else(unknown)?;
    let audited = AuditedAction {
        action: "source.test",
        tenant: Some(tenant.into()),
        resource: format!("sources/{name}"),
        before: None,
        after: json!({}),
    };
    let is_signed = caller.principal.role == Role::Admin;
    let work = async {
        let (done, result) = futures_channel::oneshot::channel();
        let prepare = {
            let config = Arc::clone(&config);
            let source = source.clone();
            move || drop(done.send(test_hook::prepare(&config, &source, &options, is_signed)))
        };
        core.system().spawn("test-hook", prepare).map_err(failed)?;
        let hook = result.await.map_err(failed)?;
        let hook =
            hook.map_err(|error| Refused::bad("cannot_sign").with("reason", error.to_string()))?;
        let mut head = Bytes::from(hook.request);
        let body = head.split_off(head.len() - hook.body_bytes);
        let request = (head.len() <= HEAD_BYTES_MAX).then(|| Request::of(head, body, hook.to));
        let request = request.flatten().ok_or_else(|| invalid("headers"))?;
        let ingest = core.ingest();
        let ingest = ingest.ok_or_else(|| Refused::unavailable("starting"))?;
        let received = ingest.test_hook(&config, &source, request, is_signed);
        let (response, id) = received.await.map_err(failed)?;
        let text = String::from_utf8_lossy(response.body()).into_owned();
        let key = hook.dedupe_key.map(separate_key);
        let sent = Sent::new(&source, key, response.status(), text);
        Ok(Sent {
            id: id.map(|id| id.to_string()).or(sent.id),
            unsigned: !is_signed && source.verify != VerifyConfig::None,
            ..sent
        })
    };
    let describe = |sent: &Sent| Effect {
        result: (!sent.accepted).then_some("test_hook_refused"),
        detail: Some(json!({ "id": sent.id, "unsigned": sent.unsigned, "status": sent.status })),
        ..Effect::default()
    };
    let sent = trail
        .run_described(core, services, caller, &[audited], work, describe)
        .await?;
    Ok(reply::ok(&sent))
}

fn failed(error: impl std::fmt::Display) -> Refused {
    Refused::unavailable("test_hook_failed").with("reason", error.to_string())
}
