//! `/v1/backups`: reports the status of the latest backup, and starts a backup on request.
//!
//! Only `kept=true` reads the backup stores, on another thread. Runs on the core that serves the admin port.

use std::rc::Rc;
use std::time::Duration;

use ankusa_api as api;
use ankusa_backup::{Backups, Role, Stores};
use ankusa_cores::Core;
use ankusa_net::types::StatusCode;
use ankusa_recovery::backup::catalog;
use ankusa_wal::Host;
use serde_json::{Map, Value, json};

use super::audit::{AuditedAction, BACKUP_START, Caller, Trail};
use super::invalid::invalid_because;
use super::reply::{self, Refused, Reply};
use crate::Services;

/// The size limit of a backup's note.
const NOTE_BYTES_MAX: usize = 200;
/// The most backups that a response lists for each store. Each takes one read.
const KEPT_MAX: usize = 20;
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// `GET /v1/backups`.
pub(crate) async fn show(core: &Rc<Core>, services: &Services, lists_kept: bool) -> Reply {
    let mut primary = view(&services.backups, core.host().wall_ms());
    if lists_kept {
        add_kept(core, services, Role::Primary, &mut primary).await;
        if let Some(secondary) = &mut primary.secondary {
            add_kept(core, services, Role::Secondary, secondary).await;
        }
    }
    reply::ok(&primary)
}

async fn add_kept(core: &Core, services: &Services, role: Role, view: &mut api::Backups) {
    let Some(fleet) = services.membership.get() else {
        return;
    };
    let (config, system) = (core.config(), core.system().clone());
    let listed = fleet.off_core(core.host(), STORE_TIMEOUT, move |_| {
        let stores = Stores::open(&system, &config, Some(role)).map_err(|e| e.to_string())?;
        list(&stores).map_err(|error| error.to_string())
    });
    match listed.await.unwrap_or_else(|late| Err(late.to_string())) {
        Ok(kept) => view.kept = Some(kept),
        Err(error) => view.kept_error = Some(error),
    }
}

/// The newest backups in the first of the stores. Blocks.
fn list(stores: &Stores) -> std::io::Result<Vec<api::KeptBackup>> {
    let folder = stores.list[0].objects.folder(&stores.names.prefix);
    let describe = |backup| match catalog::read(&*folder, &stores.key, backup) {
        Ok(manifest) => api::KeptBackup {
            backup,
            began_at: Some(manifest.began_at_ms),
            hooks: Some(manifest.hooks()),
            bytes: Some(manifest.bytes()),
            unusable: None,
        },
        Err(error) => api::KeptBackup {
            backup,
            unusable: Some(error.to_string()),
            ..api::KeptBackup::default()
        },
    };
    let numbers = catalog::numbers(&*folder)?.into_iter();
    Ok(numbers.take(KEPT_MAX).map(describe).collect())
}

fn view(backups: &Backups, now_ms: u64) -> api::Backups {
    let (begun, ended, last) = backups.runs();
    api::Backups {
        enabled: backups.is_on(),
        place: backups.is_on().then(|| backups.place().into()),
        backup: backups.word(now_ms).into(),
        running: begun > ended,
        runs_begun: begun,
        runs_ended: ended,
        newest: backups
            .newest()
            .map(|(backup, began_at)| api::NewestBackup {
                backup,
                began_at,
                age_ms: now_ms.saturating_sub(began_at),
            }),
        last: (ended > 0).then(|| api::BackupResult {
            run: last.run,
            began_at: last.began_at_ms,
            ended_at: last.ended_at_ms,
            backup: last.number,
            bytes_sent: last.bytes,
            bytes: last.bytes_whole,
            failed: last.error.map(|(code, text)| api::BackupFailure {
                error: code.into(),
                text,
            }),
        }),
        kept: None,
        kept_error: None,
        secondary: backups.secondary().map(|store| view(store, now_ms).into()),
    }
}

/// `POST /v1/backups`.
pub(crate) async fn start(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    if !services.backups.is_on() {
        return Err(Refused::new(StatusCode::CONFLICT, "backup_disabled"));
    }
    let note = match body.get("note") {
        None => None,
        Some(Value::String(note)) if note.len() <= NOTE_BYTES_MAX => Some(note),
        Some(_) => {
            return Err(invalid_because(
                "note",
                format!("expected text of at most {NOTE_BYTES_MAX} bytes"),
            ));
        }
    };
    let audited = AuditedAction {
        action: BACKUP_START,
        tenant: None,
        resource: "backups".into(),
        before: None,
        after: json!({ "note": note }),
    };
    let begin = async {
        let busy = || Refused::unavailable("busy");
        let secondary = services.backups.secondary().map(Backups::now);
        Ok(api::BackupRun {
            run: services.backups.now().ok_or_else(busy)?,
            secondary_run: secondary.map(|run| run.ok_or_else(busy)).transpose()?,
        })
    };
    let runs = trail.run(core, services, caller, &audited, begin).await?;
    Ok(reply::json_with(StatusCode::ACCEPTED, &runs))
}
