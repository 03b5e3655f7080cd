//! `…/sources/{source}/backfill`: reports on a source's backfill, and starts a run.
//!
//! A *backfill* asks GitHub to send again the deliveries that never succeeded. The worker in
//! `ankusa_operations::backfill` does the run in the background. Runs on the admin core.

use std::rc::Rc;

use ankusa_api as api;
use ankusa_jobs::replay::Wanted;
use ankusa_net::types::StatusCode;
use ankusa_operations::backfill::{Run, Worker};
use ankusa_wal::Host;
use serde_json::{Map, Value, json};

use super::Admin;
use super::audit::{AuditedAction, Caller};
use super::invalid::{invalid, invalid_because};
use super::reply::{self, Refused, Reply};

impl Admin {
    fn backfill_worker(&self, names: &[&str]) -> Result<Option<Rc<Worker>>, Refused> {
        let &[tenant, source] = names else {
            return Err(Refused::not_found());
        };
        match self.core.config().has_source(tenant, source) {
            true => Ok(self.backfills.worker(tenant, source)),
            false => Err(Refused::new(StatusCode::NOT_FOUND, "unknown_source")),
        }
    }

    /// `GET …/backfill`: shows the position and the last runs.
    pub(super) fn show_backfill(&self, names: &[&str]) -> Result<Reply, Refused> {
        let Some(worker) = self.backfill_worker(names)? else {
            return Ok(reply::ok(&api::Backfill::default()));
        };
        let position = worker.position.borrow();
        Ok(reply::ok(&api::Backfill {
            enabled: true,
            position: position.since_ms,
            given_up: position.given_up.keys().cloned().collect(),
            paused_ms: worker
                .paused_until_us
                .get()
                .saturating_sub(self.core.host().mono_us())
                / 1000,
            last: worker.last.borrow().as_ref().map(view),
            manual: worker.manual.borrow().as_ref().map(view),
        }))
    }

    /// `POST …/backfill`: requests a run, and responds without waiting for it.
    pub(super) async fn start_backfill(
        &self,
        caller: &Caller,
        names: &[&str],
        body: &Map<String, Value>,
    ) -> Result<Reply, Refused> {
        let conflict =
            |code, reason| Refused::new(StatusCode::CONFLICT, code).with("reason", reason);
        let worker = self.backfill_worker(names)?;
        let worker = worker
            .ok_or_else(|| conflict("backfill_disabled", "the source has no backfill setting"))?;
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), String::from)
        };
        let since_ms = super::dlq::filter(Wanted::default(), |key| body.get(key).map(text))?.since;
        let (since_ms, began_ms) = (
            since_ms.ok_or_else(|| invalid("since"))?,
            self.core.host().wall_ms(),
        );
        if since_ms > began_ms {
            return Err(invalid_because("since", "is in the future"));
        }
        let dry_run = body.get("dry_run").map_or(Some(false), Value::as_bool);
        let dry_run = dry_run.ok_or_else(|| invalid("dry_run"))?;
        if worker.has_manual_run() {
            return Err(conflict(
                "backfill_running",
                "an earlier run of this source has not ended",
            ));
        }
        if !self.backfills.check_readiness().await {
            return Err(conflict(
                "not_ready",
                "the node is not ready, so the redeliveries would fail",
            ));
        }
        let audited = AuditedAction {
            action: "source.backfill",
            tenant: Some(worker.name.tenant.clone()),
            resource: format!("sources/{}", worker.name.source),
            before: None,
            after: json!({ "since": since_ms, "dry_run": dry_run }),
        };
        let run = Run {
            began_ms,
            since_ms,
            dry_run,
            ..Run::default()
        };
        let begin = async { Ok(worker.manual.replace(Some(run.clone()))) };
        self.trail
            .run(&self.core, &self.services, caller, &audited, begin)
            .await?;
        Ok(reply::json_with(StatusCode::ACCEPTED, &view(&run)))
    }
}

fn view(run: &Run) -> api::BackfillRun {
    let events = run.listed.iter().map(|event| api::BackfillEvent {
        guid: event.guid.clone(),
        delivery_id: event.id.to_string(),
        attempted_at: event.first_ms,
    });
    api::BackfillRun {
        began_at: run.began_ms,
        since: run.since_ms,
        dry_run: run.dry_run,
        ended: run.has_ended,
        examined: run.examined,
        truncated: run.cut_at_ms.is_some(),
        failed: run.failed,
        events: events.collect(),
        requested: run.requested,
        refused: run.refused,
        error: run.error.clone(),
    }
}
