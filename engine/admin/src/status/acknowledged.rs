//! Stores the acknowledgements of problems. They are settings, so they survive a restart and reach all
//! nodes of a fleet.
//!
//! An *acknowledgement* says that an operator knows of a problem. Until it ends, the problem does not make the status
//! unhealthy. Runs on the admin core.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_api::Acknowledgement;
use ankusa_commit::rows::{Batch, table};
use ankusa_cores::Core;
use ankusa_fleet::settings::{self, Proposal};
use ankusa_net::types::StatusCode;
use ankusa_problems::is_in_name;
use ankusa_wal::Host;
use serde_json::{Map, Value, json};

use crate::Services;
use crate::audit::{AuditedAction, Caller, Trail};
use crate::input::invalid;
use crate::invalid::invalid_because;
use crate::reply::{self, Refused, Reply};

const PREFIX: &str = "acknowledged/";
const DURATION_MS_MAX: u64 = 30 * 86_400_000;
const COUNT_MAX: usize = 1000;

/// The end of each stored acknowledgement, by problem id, including those that have ended.
pub(super) fn stored(core: &Core) -> BTreeMap<String, u64> {
    let Ok(home) = core.home() else {
        return BTreeMap::new();
    };
    let read = |(key, value): (&[u8], &[u8])| {
        let id = str::from_utf8(key.strip_prefix(PREFIX.as_bytes())?).ok()?;
        Some((id.to_owned(), serde_json::from_slice(value).ok()?))
    };
    let state = home.store.state();
    state
        .table(table::SETTINGS)
        .iter()
        .filter_map(read)
        .collect()
}

/// `POST /v1/status/acknowledgements`.
pub(crate) async fn acknowledge(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let is_id =
        |id: &&str| (1..=265).contains(&id.len()) && id.chars().all(|c| c == ':' || is_in_name(c));
    let id = body.get("id").and_then(Value::as_str).filter(is_id);
    let id = id.ok_or_else(|| invalid_because("id", "expected the id of a problem".to_owned()))?;
    let for_ms = body.get("for_ms").and_then(Value::as_u64);
    let for_ms = for_ms
        .filter(|ms| *ms <= DURATION_MS_MAX)
        .ok_or_else(|| invalid("for_ms"))?;
    let now_ms = core.host().wall_ms();
    let until = (for_ms > 0).then_some(now_ms + for_ms);
    let others = stored(core).into_iter().filter(|(other, _)| other != id);
    // An id is either a problem's code alone, which covers all problems with that code, or `code:subject`. When the
    // acknowledgement of one problem is ended, that of its code is removed too, because it would still cover the
    // problem.
    let ended_code = id.split(':').next().filter(|_| until.is_none());
    let (ended, current): (Vec<_>, Vec<_>) = others
        .partition(|(other, until_ms)| *until_ms <= now_ms || Some(other.as_str()) == ended_code);
    if until.is_some() && current.len() >= COUNT_MAX {
        return Err(Refused::new(
            StatusCode::CONFLICT,
            "too_many_acknowledgements",
        ));
    }
    let changes = ended
        .into_iter()
        .map(|(id, _)| (id, None))
        .chain([(id.to_owned(), until)]);
    let proposal = Proposal {
        changes: changes
            .map(|(id, until)| (format!("{PREFIX}{id}"), until.map(Value::from)))
            .collect(),
        expected: None,
    };
    let audited = AuditedAction {
        action: "problem.acknowledge",
        tenant: None,
        resource: format!("problems/{id}"),
        before: None,
        after: json!({ "until": until }),
    };
    let commit = async |core, membership| {
        settings::commit(&core, &membership, proposal, Batch::default()).await
    };
    let work = async { Ok(settings::detached(core, &services.membership, commit).await?) };
    trail.run(core, services, caller, &audited, work).await?;
    Ok(reply::ok(&Acknowledgement {
        id: id.into(),
        until,
    }))
}
