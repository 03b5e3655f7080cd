//! `/v1/replays`: starts, lists and controls replay jobs, which `ankusa_jobs::replay` runs.
//!
//! A job queues hooks for delivery again at a limited rate. Each shard stores and runs its own *part* of the job, and a
//! response combines the parts. A change is durable in every shard before it is reported. Runs on the admin core.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{DryRun, Names, Replay, ReplayShards, Replays};
use ankusa_config::access::Role;
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::ReplayId;
use ankusa_events::history::{self, HistoryError, Purpose};
use ankusa_jobs::replay::job::{self, Kind, Selection, Sum};
use ankusa_jobs::replay::runner::Environment;
use ankusa_jobs::replay::{self, Filter, Part, Pause, ReplayState, Wanted, part_of, restored};
use ankusa_net::types::{HeaderValue, StatusCode};
use ankusa_operations::replayers;
use ankusa_runtime::is_within_share;
use ankusa_wal::{Disk, Host, State};
use serde_json::{Map, Value, json};

use super::access::Principal;
use super::audit::{self, AuditedAction, Caller, Trail};
use super::gather::{every_shard, try_every_shard};
use super::input::{Query, invalid};
use super::invalid::{check_period, invalid_because, out_of_range};
use super::reply::{self, Refused, Reply};
use crate::Services;

const PER_SECOND_DEFAULT: u16 = 200;
pub(super) const PER_SECOND_MAX: u64 = 10_000;

/// How long a shard may take for a write, or to count for a dry run.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// An audit record lists this many hook ids.
const AUDIT_IDS_MAX: usize = 20;

/// One job, assembled from its parts in all shards.
#[derive(Clone, Debug, Default)]
struct Job {
    selection: Option<Selection>,
    error: Option<String>,
    /// Whether the job was paused because its store was restored from a backup.
    is_restored: bool,
    has_gap: bool,
    duplicates: u64,
    mismatches: u64,
    /// The job's part in each shard. The list is never empty.
    parts: Vec<Part>,
}

/// `GET /v1/replays`: newest first.
pub(crate) async fn list(
    core: &Rc<Core>,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let limit = query.limit()?;
    let before = match query.get("cursor") {
        None => u64::MAX,
        Some(text) => ReplayId::parse(text).ok_or_else(|| invalid("cursor"))?.0,
    };
    let jobs = jobs(core, who).await?;
    let mut below = jobs.range(..before).rev();
    let items: Vec<Replay> = below
        .by_ref()
        .take(limit)
        .map(|(_, job)| redact(job.view(), who))
        .collect();
    let next = below.next().and(items.last()).map(|last| last.id.clone());
    Ok(reply::ok(&Replays { items, next }))
}

/// `GET /v1/replays/{id}`.
pub(crate) async fn show(core: &Rc<Core>, id: &str, who: &Principal) -> Result<Reply, Refused> {
    let id = ReplayId::parse(id).ok_or_else(Refused::not_found)?;
    let jobs = jobs(core, who).await?;
    let job = jobs.get(&id.0).ok_or_else(Refused::not_found)?;
    Ok(reply::ok(&redact(job.view(), who)))
}

fn redact(mut job: Replay, who: &Principal) -> Replay {
    if !who.reads_content() {
        super::audit::redact_search(&mut job.filter);
    }
    job
}

/// A node can have only a fixed number of unfinished jobs, including paused ones. This refuses a new job if the
/// caller's tenants would then use more than half of the number that other tenants leave free.
async fn check_share(core: &Rc<Core>, who: &Principal) -> Result<(), Refused> {
    let mut active = jobs(core, &Principal::unlimited("system", Role::Viewer)).await?;
    active.retain(|_, job| job.parts.iter().any(|part| !part.state.is_ended()));
    let own = active.values().filter(|job| job.is_visible_to(who)).count() as u64;
    if is_within_share(own + 1, active.len() as u64 - own, replay::PARTS_MAX.into()) {
        return Ok(());
    }
    let reason = format!(
        "the tenant has {own} running or paused jobs, and may use half of the slots that others leave free"
    );
    Err(Refused::new(StatusCode::CONFLICT, "too_many_replays").with("reason", reason))
}

/// `POST /v1/replays`.
pub(crate) async fn start(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let selection = parse_selection(body, |key| key)?;
    let per_second = per_second(body)?.unwrap_or(PER_SECOND_DEFAULT);
    let is_dry_run = body.get("dry_run").map_or(Some(false), Value::as_bool);
    let is_dry_run = is_dry_run.ok_or_else(|| invalid("dry_run"))?;
    if selection.kind == Kind::Dlq {
        check_known(core, &selection.wanted()).await?;
        if selection.has_target() {
            super::replay_target::check(core, &selection, caller.principal.role).await?;
        }
    } else if selection.kind == Kind::Events {
        history::status(&services.events).ok_or(HistoryError::Disabled)?;
        super::history::compile(core, selection.clone(), &caller.principal, Purpose::Resend)?;
    } else if services
        .for_jobs()
        .replayer(core, &audit::home(core)?, &selection)
        .is_none()
    {
        return Err(Refused::new(StatusCode::CONFLICT, "archive_disabled"));
    }
    if is_dry_run {
        return dry_run(core, services, selection).await;
    }
    if caller.principal.is_limited() {
        check_share(core, &caller.principal).await?;
    }
    let now_ms = core.host().wall_ms();
    let part = Part {
        id: (caller.job).unwrap_or_else(|| ReplayId::mint(now_ms, core.host().random())),
        // IMPORTANT: the job starts paused, and runs only after every shard has stored it. A slow disk may
        // write a part after the request has timed out, and that part must not resend anything.
        state: ReplayState::Paused(Pause::Operator),
        filter: Filter::Nothing,
        per_second,
        started_at_ms: now_ms,
        moved: 0,
        skipped: 0,
        updated_at_ms: now_ms,
    };
    let detail = json!({
        "kind": selection.kind.word(), "tenant": null, "source": null, "sink": null,
        "per_second": per_second,
    });
    let audited = AuditedAction {
        action: "replay.start",
        tenant: selection.tenant.clone(),
        resource: format!("replays/{}", part.id),
        before: None,
        after: audit_detail(&selection, detail),
    };
    let create = try_every_shard(core, move |_, shard| async move {
        let batch = job::create(&shard.store.state(), shard.id.0, part, &selection);
        let batch = batch.ok_or_else(|| Refused::new(StatusCode::CONFLICT, "too_many_replays"))?;
        Ok(shard.commit.write_rows(batch).await?)
    });
    let work = async {
        let begun = match create.await {
            Ok(_) => update(core, part.id, Some(ReplayState::Running), None).await,
            Err(refused) => Err(refused),
        };
        if let Err(refused) = begun {
            // Cancel the parts that were created, so that the job does not remain on only some of the shards.
            let _ = update(core, part.id, Some(ReplayState::Cancelled), None).await;
            return Err(refused.with("id", part.id.to_string()));
        }
        Ok(())
    };
    trail.run(core, services, caller, &audited, work).await?;
    let jobs = jobs(core, &caller.principal).await?;
    let job = jobs.get(&part.id.0).ok_or_else(Refused::not_found)?;
    let mut reply = reply::json_with(StatusCode::CREATED, &job.view());
    if let Ok(place) = HeaderValue::from_str(&format!("/v1/replays/{}", part.id)) {
        reply.headers_mut().insert("location", place);
    }
    Ok(reply)
}

/// Reads and checks the filters of a request. `rename` gives the client's name for a member.
pub(super) fn parse_selection(
    members: &Map<String, Value>,
    rename: impl Fn(&'static str) -> &'static str,
) -> Result<Selection, Refused> {
    let selection = Selection::parse(members).map_err(|filter| match filter.0 {
        "state" => invalid_because(
            "state",
            format!(
                "expected one of {}; only for events",
                job::STATES.join(", ")
            ),
        ),
        key => invalid(rename(key)),
    })?;
    check_period(
        (rename("since"), selection.since),
        (rename("until"), selection.until),
    )?;
    check_period(
        (rename("died_since"), selection.died_since),
        (rename("died_until"), selection.died_until),
    )?;
    check_period(
        ("delivered_since", selection.delivered_since),
        ("delivered_until", selection.delivered_until),
    )?;
    Ok(selection)
}

fn per_second(body: &Map<String, Value>) -> Result<Option<u16>, Refused> {
    match body.get("per_second").map(Value::as_u64) {
        None => Ok(None),
        Some(Some(rate @ 1..=PER_SECOND_MAX)) => Ok(Some(rate as u16)),
        Some(_) if body["per_second"] == "auto" => Ok(Some(replay::RATE_AUTO)),
        Some(_) => Err(out_of_range("per_second", PER_SECOND_MAX)),
    }
}

/// Adds the filters to the detail of an audit record.
pub(super) fn audit_detail(selection: &Selection, mut detail: Value) -> Value {
    for (key, mut value) in selection.filters() {
        if let Some(ids) = value.as_array_mut() {
            detail["id_count"] = ids.len().into();
            ids.truncate(AUDIT_IDS_MAX);
        }
        detail[key] = value;
    }
    detail
}

async fn dry_run(
    core: &Rc<Core>,
    services: &Services,
    selection: Selection,
) -> Result<Reply, Refused> {
    let kind = selection.kind.word();
    let order_warning = super::replay_order::of_job(&core.config(), &selection);
    let jobs = services.for_jobs();
    let counts = try_every_shard(core, move |core, shard| async move {
        let share_us = SHARD_TIMEOUT.as_micros() as u64 / core.shards().len() as u64;
        let count = replayers::count(
            &core,
            &jobs,
            &shard,
            selection,
            core.host().mono_us() + share_us,
        )
        .await;
        count.map_err(|e| Refused::unavailable("dry_run_failed").with("reason", e.to_string()))
    });
    let counts = counts.await?;
    Ok(reply::ok(&DryRun {
        dry_run: true,
        kind: kind.into(),
        matched: counts.iter().map(|count| count.matched).sum(),
        skipped: counts.iter().map(|count| count.skipped).sum(),
        mismatches: counts.iter().map(|count| count.mismatches).sum(),
        decisions: counts.iter().map(|count| count.decisions.found).sum(),
        possible_decisions: counts.iter().map(|count| count.decisions.unread).sum(),
        complete: counts.iter().all(|count| count.is_complete),
        order_warning,
    }))
}

/// `PATCH /v1/replays/{id}`: sets `state`, `per_second` or both.
pub(crate) async fn change(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    id: &str,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let id = ReplayId::parse(id).ok_or_else(Refused::not_found)?;
    let per_second = per_second(body)?;
    let (to, action) = match body.get("state").and_then(Value::as_str) {
        Some("running") => (Some(ReplayState::Running), "replay.resume"),
        Some("paused") => (Some(ReplayState::Paused(Pause::Operator)), "replay.pause"),
        Some("cancelled") => (Some(ReplayState::Cancelled), "replay.cancel"),
        None if per_second.is_some() && !body.contains_key("state") => (None, "replay.rate"),
        _ => return Err(invalid("state")),
    };
    let jobs_now = jobs(core, &caller.principal).await?;
    let job = jobs_now.get(&id.0).ok_or_else(Refused::not_found)?;
    if job.state().is_ended() {
        return Err(Refused::new(StatusCode::CONFLICT, "replay_ended"));
    }
    let audited = AuditedAction {
        action,
        tenant: job.selection.as_ref().and_then(|s| s.tenant.clone()),
        resource: format!("replays/{id}"),
        before: Some(json!({ "state": job.state().word() })),
        after: Value::Object(body.clone()),
    };
    let work = update(core, id, to, per_second);
    trail.run(core, services, caller, &audited, work).await?;
    show(core, &id.to_string(), &caller.principal).await
}

/// Sets the state and the rate of every unfinished part of a job.
async fn update(
    core: &Rc<Core>,
    id: ReplayId,
    state: Option<ReplayState>,
    per_second: Option<u16>,
) -> Result<(), Refused> {
    let updated = try_every_shard(core, move |core, shard| async move {
        update_part(core.host(), &shard, id, state, per_second).await
    });
    updated.await.map(drop)
}

/// Fails with `unknown_source` or `unknown_sink` if no shard has a sink that matches the filter.
pub(super) async fn check_known(core: &Rc<Core>, wanted: &Wanted) -> Result<(), Refused> {
    if is_known(core, wanted).await? {
        return Ok(());
    }
    let source = Wanted {
        sink: None,
        ..wanted.clone()
    };
    // A configured source that has not received a hook may be unknown to every shard.
    let is_configured = {
        let config = core.config();
        let is_own = |tenant| wanted.tenant.as_ref().is_none_or(|own| own == tenant);
        let is = |name: &String| {
            config
                .sources
                .iter()
                .any(|s| s.name == *name && is_own(&s.tenant))
        };
        wanted.source.as_ref().is_none_or(is)
    };
    let code = match is_configured || is_known(core, &source).await? {
        true => "unknown_sink",
        false => "unknown_source",
    };
    Err(Refused {
        code,
        ..Refused::not_found()
    })
}

async fn is_known(core: &Rc<Core>, wanted: &Wanted) -> Result<bool, Refused> {
    let shards = every_shard(core, wanted.clone(), |_, shard, wanted| async move {
        Filter::of(&wanted, shard.store.state().names()) != Filter::Nothing
    });
    Ok(shards.await?.contains(&true))
}

async fn update_part<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    id: ReplayId,
    state: Option<ReplayState>,
    per_second: Option<u16>,
) -> Result<(), Refused> {
    let unfinished = move |stored: &State| {
        part_of(id, |number| stored.meta().counter(number))
            .filter(|(_, part)| !part.state.is_ended())
    };
    let Some((slot, mut part)) = unfinished(&shard.store.state()) else {
        return Ok(());
    };
    let clears_mark = state.is_some() && restored::is_restored(&shard.store.state(), slot, &part);
    part.state = state.unwrap_or(part.state);
    part.per_second = per_second.unwrap_or(part.per_second);
    let is_applied = move |stored: &State| {
        unfinished(stored).is_none_or(|(slot, now)| {
            (now.state, now.per_second) == (part.state, part.per_second)
                && !(clears_mark && restored::is_restored(stored, slot, &now))
        })
    };
    let mut records = vec![part.state_record(slot, host.wall_ms())];
    records.extend(clears_mark.then(|| restored::clear(slot)));
    match shard.write(host, records, is_applied, SHARD_TIMEOUT).await {
        true => Ok(()),
        false => Err(Refused::unavailable("store_unavailable")),
    }
}

/// The durable state of every job that the caller may see, by id.
async fn jobs(core: &Rc<Core>, who: &Principal) -> Result<BTreeMap<u64, Job>, Refused> {
    let answers = try_every_shard(core, |core, shard| async move {
        let parts: Vec<_> = {
            let state = shard.store.state();
            replay::parts(&state)
                .map(|(slot, part)| {
                    (
                        part,
                        job::selection_of(&state, &part),
                        job::error_of(&state, part.id),
                        restored::is_restored(&state, slot, &part),
                        job::has_gap(&state, part.id),
                        [Sum::Duplicates, Sum::Mismatches].map(|sum| sum.of(&state, part.id)),
                    )
                })
                .collect()
        };
        match shard.settled(core.host(), SHARD_TIMEOUT).await {
            true => Ok(parts),
            false => Err(Refused::unavailable("store_unavailable")),
        }
    });
    let mut jobs: BTreeMap<u64, Job> = BTreeMap::new();
    for (part, selection, error, is_restored, has_gap, [duplicates, mismatches]) in
        answers.await?.into_iter().flatten()
    {
        let job = jobs.entry(part.id.0).or_default();
        job.selection = job.selection.take().or(selection);
        job.error = job.error.take().or(error);
        job.is_restored |= is_restored;
        job.has_gap |= has_gap;
        job.duplicates += duplicates;
        job.mismatches += mismatches;
        job.parts.push(part);
    }
    jobs.retain(|_, job| job.is_visible_to(who));
    Ok(jobs)
}

impl Job {
    fn is_visible_to(&self, who: &Principal) -> bool {
        who.sees_owner(self.selection.as_ref().and_then(|s| s.tenant.as_deref()))
    }

    /// The job's state: running if any part is, else paused if any part is, else cancelled or done.
    fn state(&self) -> ReplayState {
        let rank = |state: ReplayState| match state {
            ReplayState::Running => 0,
            ReplayState::Paused(Pause::KeepsDying) => 1,
            ReplayState::Paused(Pause::Operator) => 2,
            ReplayState::Cancelled => 3,
            ReplayState::Done => 4,
        };
        let states = self.parts.iter().map(|part| part.state);
        states.min_by_key(|s| rank(*s)).unwrap_or(ReplayState::Done)
    }

    fn view(&self) -> Replay {
        let state = self.state();
        let sum = |count: fn(&Part) -> u64| self.parts.iter().map(count).sum::<u64>();
        let in_state = |word| self.parts.iter().filter(|p| p.state.word() == word).count();
        // The job's rate is taken from an unfinished part, because a change of the rate does not reach the parts that
        // have ended.
        let unfinished = self.parts.iter().find(|part| !part.state.is_ended());
        let first = self.parts.first();
        let updated_at = self.parts.iter().map(|part| part.updated_at_ms).max();
        let wanted = self.selection.clone().unwrap_or_default();
        Replay {
            id: first.map(|p| p.id.to_string()).unwrap_or_default(),
            kind: wanted.kind.word().into(),
            state: state.word().into(),
            reason: match state {
                ReplayState::Paused(_) if self.is_restored => Some(restored::REASON.into()),
                ReplayState::Paused(why) => Some(why.word().into()),
                _ => None,
            },
            filter: wanted.filters(),
            names: Names {
                tenant: wanted.tenant,
                source: wanted.source,
                sink: wanted.sink,
            },
            per_second: unfinished.or(first).map_or(0, |p| p.per_second),
            started_at: first.map_or(0, |p| p.started_at_ms),
            updated_at: updated_at.unwrap_or(0),
            finished_at: updated_at.filter(|_| state.is_ended()),
            error: self.error.clone(),
            incomplete: self.has_gap,
            scanned: sum(|p| p.moved + p.skipped) + self.mismatches,
            moved: sum(|p| p.moved).saturating_sub(self.duplicates),
            duplicates: self.duplicates,
            mismatches: self.mismatches,
            skipped: sum(|p| p.skipped),
            shards: ReplayShards {
                running: in_state("running"),
                paused: in_state("paused"),
                done: in_state("done"),
                cancelled: in_state("cancelled"),
            },
        }
    }
}
