//! The routes for replay jobs under `compat: reference`. Runs on the admin core.
//!
//! They return the data of the default, *native* API in the form of the *reference*, the Elixir Ankusa.

use ankusa_api::{Names, Replay, Replays};
use ankusa_net::types::StatusCode;
use serde_json::{Map, Value, json};

use super::bodies::{Job, Jobs};
use super::{Call, PAGE_MAX, json_of, rename};
use crate::input::invalid;
use crate::replays::{PER_SECOND_MAX, parse_selection};
use crate::reply::{self, Refused, Reply};

const RATE_DEFAULT: u64 = 1000;
const MEMBERS: &[&str] = &[
    "kind",
    "source_id",
    "id",
    "since",
    "until",
    "from",
    "to",
    "sinks",
    "rate",
    "max_lag_ms",
];

/// The reference's names for the time bounds of a kind of job, each with its native name.
fn time_bounds(kind: Option<&str>) -> [(&'static str, &'static str); 2] {
    match kind {
        Some("dlq") => [("since", "died_since"), ("until", "died_until")],
        Some("archive") => [("from", "since"), ("to", "until")],
        _ => [("since", "since"), ("until", "until")],
    }
}

/// Removes and validates `rate` and `max_lag_ms`, and returns the native rate.
fn take_rate(body: &mut Map<String, Value>) -> Result<Option<u64>, Refused> {
    let mut take = |key: &str, min: u64, max: u64| {
        let value = body.shift_remove(key);
        value
            .map(|value| {
                value
                    .as_u64()
                    .filter(|n| (min..=max).contains(n))
                    .ok_or_else(|| invalid(key))
            })
            .transpose()
    };
    take("max_lag_ms", 100, 600_000)?;
    Ok(take("rate", 1, 100_000)?.map(|rate| rate.min(PER_SECOND_MAX)))
}

/// The job's filter without `skip_decisions`, which the native API adds by default and the reference does not have.
fn reference_filter(job: &Replay) -> Map<String, Value> {
    let mut filter = job.filter.clone();
    filter.shift_remove("skip_decisions");
    filter
}

impl Call<'_> {
    /// Returns all replay jobs. One request is enough, because a node keeps fewer jobs than fit on a page.
    async fn jobs(&self) -> Result<Vec<Replay>, Refused> {
        let query = json!({ "limit": PAGE_MAX });
        let page: Replays = self.native("GET", self.path(), &query).await?;
        Ok(page.items)
    }

    pub(super) async fn list_replays(&self) -> Result<Reply, Refused> {
        self.query(&[])?;
        let jobs = self.jobs().await?.into_iter();
        let replays = jobs.map(|job| self.translate_job(job)).collect();
        Ok(reply::ok(&Jobs { replays }))
    }

    /// Starts a job, unless an unfinished one has the same kind and filter.
    pub(super) async fn create_replay(&self) -> Result<Reply, Refused> {
        let request = self.native_request(self.body(MEMBERS)?)?;
        let selection = parse_selection(request.as_object().unwrap_or(&Map::new()), |key| {
            let bound = time_bounds(request["kind"].as_str())
                .into_iter()
                .find(|(_, native)| *native == key);
            bound.map_or(key, |(name, _)| name)
        })?;
        let (kind, filter) = (selection.kind.word(), selection.filters());
        let is_same = |job: &Replay| {
            job.kind == kind && reference_filter(job) == filter && job.finished_at.is_none()
        };
        let (status, job) = match self.jobs().await?.into_iter().find(is_same) {
            Some(job) => (StatusCode::OK, job),
            None => (
                StatusCode::ACCEPTED,
                self.native("POST", self.path(), &request).await?,
            ),
        };
        Ok(reply::json_with(status, &self.translate_job(job)))
    }

    fn native_request(&self, mut body: Map<String, Value>) -> Result<Value, Refused> {
        let rate = take_rate(&mut body)?.unwrap_or(RATE_DEFAULT);
        let mut request = json!({ "kind": body.shift_remove("kind"), "per_second": rate });
        for (name, native) in time_bounds(request["kind"].as_str()) {
            match body.shift_remove(name) {
                Some(time) => request[native] = time,
                None if request["kind"] == "archive" => return Err(invalid(name)),
                None => {}
            }
        }
        if let Some(id) = body.shift_remove("id") {
            request["id"] = id;
        }
        if let Some(id) = body.shift_remove("source_id") {
            self.select_source(Some(id.as_str().unwrap_or_default()), &mut request)?;
        }
        if let Some(positions) = body.shift_remove("sinks") {
            request["sink"] = json!(
                self.sink_at(&request, &positions)
                    .ok_or_else(|| invalid("sinks"))?
            );
        }
        // Any remaining member does not apply to this kind of job, and is refused.
        body.keys()
            .next()
            .map_or(Ok(request), |key| Err(invalid(key)))
    }

    /// Returns the name of the sink that `positions` selects. The reference lists sinks by their index in the
    /// source. Only a list with one index is accepted, because a native job selects one sink or all.
    fn sink_at(&self, request: &Value, positions: &Value) -> Option<String> {
        let [position] = positions.as_array()?.as_slice() else {
            return None;
        };
        let source = self
            .config
            .source(request["tenant"].as_str()?, request["source"].as_str()?)?;
        Some(source.sinks.get(position.as_u64()? as usize)?.name.clone())
    }

    /// Shows or changes a job.
    pub(super) async fn replay(&self, method: &str) -> Result<Reply, Refused> {
        let job = if method == "GET" {
            json_of(self.unchanged().await?).await
        } else {
            let mut body = self.body(&["state", "rate", "max_lag_ms"])?;
            if let Some(rate) = take_rate(&mut body)? {
                body.insert("per_second".into(), json!(rate));
            }
            let method = if body.is_empty() { "GET" } else { method };
            self.native(method, self.path(), &Value::Object(body))
                .await?
        };
        Ok(reply::ok(&self.translate_job(job)))
    }

    fn translate_job(&self, job: Replay) -> Job {
        let (mut filter, Names { tenant, source, .. }) = (reference_filter(&job), job.names);
        if let Some(id) = self.source_id(tenant.as_deref(), source.as_deref()) {
            filter.retain(|key, _| key != "tenant" && key != "source");
            filter.insert("source_id".into(), id.into());
        }
        let ids = filter.get("ids").and_then(Value::as_array).cloned();
        if let Some([id]) = ids.as_deref() {
            filter.shift_remove("ids");
            filter.insert("id".into(), id.clone());
        }
        let mut filter = Value::Object(filter);
        let bounds = time_bounds(Some(&job.kind)).map(|(name, native)| (native, name));
        rename(&mut filter, &bounds);
        Job {
            filter,
            rate: job.per_second,
            created_at: job.started_at,
            max_lag_ms: 0,
            delivered: 0,
            dead: 0,
            id: job.id,
            kind: job.kind,
            state: job.state,
            scanned: job.scanned,
            moved: job.moved,
            skipped: job.skipped + job.mismatches,
            updated_at: job.updated_at,
            finished_at: job.finished_at,
            error: job.error,
        }
    }
}
