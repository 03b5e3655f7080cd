//! `/v1/fleet/…`: the list of nodes, rescue, retirement, and the settings log.
//!
//! In a *rescue*, a running node copies the undelivered hooks of a lost one. In a *retirement*, a node leaves the fleet
//! permanently. The *settings log* carries changes of settings to all nodes. `ankusa_fleet` does that work; this file
//! shows its state and starts it. Runs on the admin core.

use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{FleetNode, Nodes, Rescue, Retirement, SettingsLog};
use ankusa_config::Config;
use ankusa_cores::Core;
use ankusa_fleet::Fleet;
use ankusa_fleet::registry::{Heartbeat, Node, View};
use ankusa_fleet::rescue::{self, RescueError, Stage};
use ankusa_fleet::retire::{self, RetireError, Step};
use ankusa_fleet::settings::Fault;
use ankusa_health::was_quarantining;
use ankusa_host_loss::recent_losses;
use ankusa_net::types::StatusCode;
use ankusa_runtime::states::{PeerState, RescueState, SettingsState};
use ankusa_wal::Host;
use serde_json::{Map, Value};

use super::with_backups;
use crate::Services;
use crate::audit::{AuditedAction, Caller, Trail};
use crate::input::invalid;
use crate::reply::{self, Refused, Reply};
use crate::routes::Action;

const STORE_TIMEOUT: Duration = Duration::from_secs(15);
const DRAIN_MS_DEFAULT: u64 = 60_000;
const DRAIN_MS_MAX: u64 = 86_400_000;

/// `GET /v1/fleet/nodes`. With `backups`, also searches the store for nodes without a heartbeat.
pub(crate) async fn list(core: &Rc<Core>, services: &Services, backups: bool) -> Reply {
    let Some(fleet) = services.membership.get() else {
        return reply::ok(&cached(core, services));
    };
    let read = fleet.off_core(core.host(), STORE_TIMEOUT, move |fleet| {
        let listed = fleet.registry.refresh(fleet, true);
        let mut error = listed.err().map(|error| error.to_string());
        if backups && error.is_none() {
            error = fleet.registry.search(fleet).err().map(|e| e.to_string());
        }
        (fleet.describe(), error)
    });
    let (own, error) = read
        .await
        .unwrap_or_else(|late| (None, Some(late.to_string())));
    let mut nodes = view(core, fleet, own);
    nodes.error = error;
    nodes.retirement = fleet.retirement_step().map(|step| {
        let (state, error) = match step {
            Step::Draining => ("draining", None),
            Step::Stopping => ("stopping", None),
            Step::AwaitingRescue => ("awaiting_rescue", None),
            Step::Done => ("done", None),
            Step::Failed(error) => ("failed", Some(error)),
        };
        let state = state.into();
        Retirement { state, error }
    });
    reply::ok(&nodes)
}

/// The nodes as of the last heartbeat. Sends no request.
pub(crate) fn cached(core: &Core, services: &Services) -> Nodes {
    services
        .membership
        .get()
        .map(|fleet| view(core, fleet, None))
        .unwrap_or_else(|| {
            let node = core.config().store_prefix();
            let own = FleetNode {
                id: node.clone(),
                state: PeerState::Live.into(),
                version: Some(env!("CARGO_PKG_VERSION").into()),
                ..FleetNode::default()
            };
            Nodes {
                node,
                now: core.host().wall_ms(),
                items: vec![own],
                ..Nodes::default()
            }
        })
}

fn view(core: &Core, fleet: &Fleet, own: Option<Heartbeat>) -> Nodes {
    let mut nodes = View::clone(&fleet.registry.view());
    let node = nodes.entry(fleet.id.clone()).or_default();
    node.heartbeat = own.or(node.heartbeat.take());
    let retention_ms = core.intake().and_then(|i| i.adapter.retention_ms());
    let is_live = |node: &&Node| node.state() == PeerState::Live;
    let live: Vec<_> = nodes
        .values()
        .filter(is_live)
        .flat_map(|n| &n.heartbeat)
        .collect();
    let profiles = Vec::from_iter(live.iter().flat_map(|beat| &beat.profile));
    let items = nodes.iter().map(|(id, node)| {
        let mut item = item(id, node, retention_ms);
        let reported = node.heartbeat.iter().flat_map(|beat| &beat.losses);
        let in_backup = node.rescue.iter().flat_map(|record| &record.earlier_losses);
        item.losses =
            recent_losses::merge(reported.chain(in_backup).copied(), core.host().wall_ms());
        if *id == fleet.id && item.state != PeerState::Retired {
            (item.state, item.silent_ms) = (PeerState::Live.into(), None);
        }
        if let Some(own) = node.heartbeat.as_ref().filter(|_| is_live(&node)) {
            let others = live
                .iter()
                .filter(|other| own.has_other_sources(other))
                .count();
            let same = live
                .iter()
                .filter(|other| other.sources == own.sources)
                .count();
            item.sources_differ = others > 0 && others >= same;
            if let Some(profile) = &own.profile {
                item.settings_differ = profile
                    .differences(&profiles)
                    .map(|setting| setting.key().into())
                    .collect();
                item.ordered_sources = profile.ordered_sources.clone();
            }
        }
        if let Some(activity) = fleet.rescues.activity(id) {
            let rescue = item.rescue.get_or_insert_with(|| Rescue {
                state: RescueState::Waiting.into(),
                ..Rescue::default()
            });
            (rescue.copied, rescue.paused) = (rescue.copied.max(activity.copied), activity.paused);
        }
        item
    });
    Nodes {
        node: fleet.id.clone(),
        shared: fleet.is_shared,
        now: core.host().wall_ms(),
        items: items.collect(),
        error: fleet.registry.error(),
        erasures_error: fleet.erasures.error(),
        settings: settings(fleet, &core.config()),
        retirement: None,
    }
}

/// Builds the entry of one node in the list. `retention_ms` is the retention of this node's intake log. If it is
/// unknown, the value from the listed node's heartbeat is used.
fn item(id: &str, node: &Node, retention_ms: Option<u64>) -> FleetNode {
    let (heartbeat, backup) = (node.heartbeat.as_ref(), node.backup.as_ref());
    let backup_at = heartbeat.and_then(|h| h.backup).map(|(_, at_ms)| at_ms);
    let backup_at = backup_at.or(backup.map(|backup| backup.at_ms));
    let stopped = heartbeat.map_or(backup.is_some_and(|b| b.is_final), |h| h.is_stopped);
    let is_dual = heartbeat.map_or(backup.is_some_and(|b| b.is_dual), |h| h.partition.is_some());
    let retention_ms = retention_ms.or(heartbeat.and_then(|h| h.log_retention_ms));
    let state = node.state();
    let needs_log = is_dual && !matches!(state, PeerState::Rescued | PeerState::Retired);
    let seen_ms = heartbeat.map(|h| h.at_ms).max(backup_at).unwrap_or(0);
    // The node may have run again after its last known stop, and accepted hooks that the rescue lacks, so a warning is
    // added. A node that has retired itself needs none: it cannot start without the backup store, where a start would
    // show.
    let record = node.current_rescue().cloned().map(|record| {
        match node.has_left() || ankusa_wal::planted!(RescueTrustsOldStop) {
            true => record,
            false => record.with_stop_warning(id),
        }
    });
    let rescue = record.map(|record| Rescue {
        state: match record.stage {
            Stage::Requested => RescueState::Requested,
            Stage::Running => RescueState::Running,
            Stage::Complete if record.faults.is_empty() || record.is_gap_allowed => {
                RescueState::Complete
            }
            Stage::Complete => RescueState::Incomplete,
            Stage::LaterRecords | Stage::Returned => RescueState::Reopened,
        }
        .into(),
        by: Some(record.rescuer.clone()).filter(|rescuer| !rescuer.is_empty()),
        copied: record.copied,
        total: record.total,
        paused: record.paused.clone(),
        faults: record.faults.clone(),
        loss: record.loss(id),
        lacks_log: record.lacks_log,
        completed_at: record.completed_at_ms,
        was_quarantining: was_quarantining(record.quarantined_at_ms, seen_ms),
        warnings: match record.is_gap_allowed {
            true => Vec::new(),
            false => record.warnings.clone(),
        },
    });
    // If a node that sends no heartbeats has made a backup since its rescue, it is running again, and the rescue is not
    // shown.
    let is_back = node.beat == 0
        && node
            .rescue
            .as_ref()
            .is_some_and(|r| r.stage == Stage::Returned);
    FleetNode {
        id: id.into(),
        state: state.into(),
        url: heartbeat.map(|h| h.url.clone()),
        version: heartbeat
            .map(|h| &h.version)
            .or(backup.map(|b| &b.version))
            .cloned(),
        silent_ms: (state == PeerState::Silent).then_some(node.silent_for.as_millis() as u64),
        presence: node.presence().map(Into::into),
        stopped,
        undelivered: heartbeat.map(Heartbeat::hooks).or(backup.map(|b| b.hooks)),
        waiting: heartbeat.map(|h| h.waiting),
        dead: heartbeat.map(|h| h.dead),
        quarantined: heartbeat.map(|h| h.quarantined),
        backup_at,
        log_covers_until: (backup_at.zip(retention_ms).filter(|_| needs_log))
            .map(|(at_ms, retention_ms)| at_ms.saturating_add(retention_ms)),
        sources_differ: false,
        settings_differ: Vec::new(),
        ordered_sources: Vec::new(),
        losses: Vec::new(),
        error: node.error().cloned(),
        rescue: rescue.filter(|_| !is_back),
    }
}

fn settings(fleet: &Fleet, config: &Config) -> Option<SettingsLog> {
    let (report, pauses) = (fleet.settings.as_ref()?.report(), config.managed.pauses());
    let state = match report.fault.as_ref().map(|(fault, _)| fault) {
        None if report.was_read || !pauses.is_held() => SettingsState::Current,
        None | Some(Fault::Unavailable) => SettingsState::Unavailable,
        Some(Fault::Invalid) => SettingsState::Invalid,
        Some(Fault::Fork) => SettingsState::Forked,
    };
    Some(SettingsLog {
        entry: report.number,
        state: state.into(),
        error: report.fault.map(|(_, text)| text),
        deliveries_held: pauses.is_held(),
        conflicts: report.conflicts,
        pending_pauses: pauses.pending().into_iter().collect(),
    })
}

/// `POST /v1/fleet/sync`.
pub(crate) async fn sync(core: &Rc<Core>, services: &Services) -> Result<Reply, Refused> {
    let fleet = with_backups(services)?;
    fleet.registry.wake();
    fleet
        .settings
        .as_ref()
        .ok_or_else(no_log)?
        .sync(core)
        .await?;
    Ok(reply::ok(&settings(fleet, &core.config())))
}

fn no_log() -> Refused {
    Refused::new(StatusCode::CONFLICT, "no_settings_log").with(
        "reason",
        "only a node in dual mode or with fleet.shared has a settings log",
    )
}

/// `POST /v1/fleet/rescues`, `/v1/fleet/retire` and `/v1/fleet/rejoin`.
pub(crate) async fn change(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    action: Action,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let (fleet, host) = (with_backups(services)?, core.host());
    let id = match body.get("node").map(Value::as_str) {
        Some(Some(id)) if ankusa_fleet::is_node_id(id) => id.to_owned(),
        None if action != Action::FleetRescue => fleet.id.clone(),
        _ => return Err(invalid("node")),
    };
    let flag =
        |key| (body.get(key).map_or(Some(false), Value::as_bool)).ok_or_else(|| invalid(key));
    let allow_gap = flag("allow_gap")?;
    let drain_ms = body
        .get("drain_ms")
        .map_or(Some(DRAIN_MS_DEFAULT), Value::as_u64);
    let drain_ms = drain_ms
        .filter(|ms| *ms <= DRAIN_MS_MAX)
        .ok_or_else(|| invalid("drain_ms"))?;
    if action == Action::FleetRejoin && !flag("confirm")? {
        return Err(invalid("confirm"));
    }
    let audited = AuditedAction {
        action: match action {
            Action::FleetRescue => "node.rescue",
            Action::FleetRetire => "node.retire",
            _ => "node.rejoin",
        },
        tenant: None,
        resource: format!("nodes/{id}"),
        before: None,
        after: Value::Object(body.clone()),
    };
    let late = |late: ankusa_fleet::Timeout| unavailable(&late);
    let retires_itself = action == Action::FleetRetire && id == fleet.id;
    let work = async {
        match action {
            Action::FleetRescue => {
                let request = move |fleet: &Fleet| rescue::request(fleet, &id, allow_gap);
                fleet
                    .off_core(host, STORE_TIMEOUT, request)
                    .await
                    .map_err(late)??;
            }
            Action::FleetRetire if retires_itself => check_peer(core, fleet).await?,
            Action::FleetRetire => {
                let retire = move |fleet: &Fleet| retire::other(fleet, &id);
                fleet
                    .off_core(host, STORE_TIMEOUT, retire)
                    .await
                    .map_err(late)??;
            }
            _ => drop(
                fleet
                    .settings
                    .as_ref()
                    .ok_or_else(no_log)?
                    .rejoin(core)
                    .await?,
            ),
        }
        Ok(())
    };
    trail.run(core, services, caller, &audited, work).await?;
    if retires_itself {
        retire::begin(core, fleet, Duration::from_millis(drain_ms));
    }
    Ok(reply::json_with(
        StatusCode::ACCEPTED,
        &cached(core, services),
    ))
}

/// Refuses to retire this node if it has dead letters or quarantined hooks, and no other node is live to take them
/// over.
async fn check_peer(core: &Core, fleet: &std::sync::Arc<Fleet>) -> Result<(), Refused> {
    let read = fleet.off_core(core.host(), STORE_TIMEOUT, |fleet| {
        fleet
            .registry
            .refresh(fleet, false)
            .map(|_| fleet.describe())
    });
    let own = read
        .await
        .map_err(|e| unavailable(&e))?
        .map_err(|e| unavailable(&e))?;
    let needs_peer = own.is_none_or(|own| own.dead + own.quarantined > 0);
    if fleet.is_shared && needs_peer && fleet.live_nodes().len() < 2 {
        let reason = "no other node is live to take over the dead letters and quarantined hooks";
        return Err(Refused::new(StatusCode::CONFLICT, "no_peer").with("reason", reason));
    }
    Ok(())
}

fn unavailable(error: &dyn std::fmt::Display) -> Refused {
    Refused::unavailable("backup_store_unavailable").with("reason", error.to_string())
}

impl From<RescueError> for Refused {
    fn from(error: RescueError) -> Refused {
        let (status, code) = match error {
            RescueError::OwnId => (StatusCode::CONFLICT, "own_node"),
            RescueError::UnknownNode => (StatusCode::NOT_FOUND, "unknown_node"),
            RescueError::Held(_) | RescueError::LeaseLost => {
                (StatusCode::CONFLICT, "rescue_in_progress")
            }
            _ => return unavailable(&error),
        };
        Refused::new(status, code).with("reason", error.to_string())
    }
}

impl From<RetireError> for Refused {
    fn from(error: RetireError) -> Refused {
        match error {
            RetireError::Store(_) | RetireError::Io(_) => unavailable(&error),
            _ => {
                Refused::new(StatusCode::CONFLICT, "not_rescued").with("reason", error.to_string())
            }
        }
    }
}
