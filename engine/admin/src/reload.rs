//! `POST /v1/config/reload`, and `GET /v1/backlog`, which shows what a reload would affect.
//!
//! The main thread does the reload. This route queues a request for it and waits for the result. Runs on the admin
//! core.

use std::rc::Rc;
use std::sync::mpsc::TryRecvError;
use std::time::Duration;

use ankusa_api::{Backlogs, QuarantinedSource, SinkBacklog};
use ankusa_cores::Core;
use ankusa_jobs::backlog;
use ankusa_net::types::{Request, StatusCode};
use ankusa_operations::reload::requests::{self, Outcome, ReloadError};
use ankusa_quarantine::by_source;
use ankusa_wal::Host;
use bytes::Bytes;
use futures_lite::FutureExt;
use serde_json::json;

use super::access::Principal;
use super::audit::{AuditedAction, Caller};
use super::reply::{self, Refused, Reply};
use super::{Admin, input};
use crate::Services;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Admin {
    /// Reloads the configuration file and waits for the result.
    pub(super) async fn reload(&self, request: &Request<Bytes>) -> Result<Reply, Refused> {
        let (core, headers) = (&self.core, request.headers());
        if !request.body().is_empty() {
            let content_type = headers.get("content-type").map(|value| value.as_bytes());
            input::object(content_type, request.body(), &[])?;
        }
        let caller = Caller::of(request, core.host().random())?;
        let result = wait_for_reload(core, &self.services)
            .await
            .map_err(Refused::from);
        // Unlike other actions, a reload is audited after it has run, because it must also work while the store
        // accepts no writes.
        if core.is_serving() {
            let audited = AuditedAction {
                action: "config.reload",
                tenant: None,
                resource: "config".into(),
                before: None,
                after: json!({ "changed": result.as_ref().map_or(0, |r| r.changed.len()) }),
            };
            let done = std::future::ready(result.as_ref().map(drop).map_err(Refused::clone));
            let _ = self
                .trail
                .run(core, &self.services, &caller, &audited, done)
                .await;
        }
        Ok(reply::ok(&result?))
    }
}

async fn wait_for_reload(core: &Core, services: &Services) -> Outcome {
    let result = services.reloads.submit(&services.main_thread)?;
    let answered = async {
        loop {
            match result.try_recv() {
                Ok(outcome) => return outcome,
                Err(TryRecvError::Disconnected) => return Err(ReloadError::NotServing),
                Err(TryRecvError::Empty) => core.host().sleep(POLL_INTERVAL).await,
            }
        }
    };
    let timeout = async {
        core.host().sleep(requests::TIMEOUT).await;
        Err(ReloadError::Timeout)
    };
    answered.or(timeout).await
}

impl From<ReloadError> for Refused {
    fn from(error: ReloadError) -> Refused {
        let (refused, reason) = match error {
            ReloadError::Refused(reason) => (
                Refused::new(StatusCode::UNPROCESSABLE_ENTITY, "reload_refused"),
                reason,
            ),
            ReloadError::NotServing => (Refused::unavailable("starting"), error.to_string()),
            ReloadError::Busy => (Refused::unavailable("busy"), error.to_string()),
            ReloadError::Timeout => (Refused::unavailable("core_unavailable"), error.to_string()),
        };
        refused.with("reason", reason)
    }
}

/// `GET /v1/backlog`: every sink with undelivered hooks, and every source with quarantined hooks.
pub(super) async fn backlog(core: &Rc<Core>, who: &Principal) -> Result<Reply, Refused> {
    let (mut backlogs, mut quarantined) = (
        backlog::of_node(core).await?,
        by_source::of_node(core).await?,
    );
    backlogs.retain(|backlog| who.sees(&backlog.tenant));
    quarantined.retain(|count| who.sees(&count.tenant));
    let config = core.config();
    let items = backlogs.into_iter().map(|backlog| SinkBacklog {
        configured: backlog.is_configured(&config),
        managed: backlog.is_managed(&config),
        backlog,
    });
    let quarantined = quarantined.into_iter().map(|count| QuarantinedSource {
        configured: count.is_configured(&config),
        managed: count.is_managed(&config),
        count,
    });
    let page = Backlogs {
        instance: config.node.name.clone(),
        ..Backlogs::default()
    };
    let body = reply::fill(core.host(), reply::encode(&page), "items", items).await;
    let body = reply::fill(core.host(), body, "quarantined", quarantined).await;
    Ok(reply::json_text(StatusCode::OK, body))
}
