//! Builds the report of a fleet from those of its nodes, and judges it again as a whole. Runs on the admin core.
//!
//! A *departed* node has been rescued or retired. It cannot be asked, so its saved counts are read from the backup
//! store. A *gap* is a period in which an event may not have been stored, and a *silence* is a gap in which a source
//! received no hook on any node.

use std::time::Duration;

use ankusa_api::verdict::{Coverage, warnings};
use ankusa_api::{Problem, Report, to_value};
use ankusa_health::counts::Scope;
use ankusa_net::types::{Request, StatusCode};
use ankusa_problems::Listed;
use ankusa_runtime::gaps::Cause;
use ankusa_wal::Host;
use ankusa_wal::state::tally::hour_at;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::ask::{Asker, Question, into_parts};
use super::merge::{self, Rule};
use super::pages;
use crate::access::rules;
use crate::input::{Query, invalid};
use crate::reply::Refused;
use crate::routes::Route;
use crate::{Admin, report, status};

/// How long the status of a fleet waits for its report.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin {
    /// Reads a report with the credentials and headers of `request`.
    pub(crate) async fn read_report(
        &self,
        request: &Request<Bytes>,
        query: &str,
    ) -> Result<(StatusCode, Value), Refused> {
        let mut request = request.clone();
        *request.method_mut() = http::Method::GET;
        *request.uri_mut() = format!("/v1/report?limit=1&{query}")
            .parse()
            .map_err(|_| invalid("source"))?;
        request.body_mut().clear();
        let (head, body) = into_parts(Box::pin(self.respond(&request)).await?).await;
        Ok((
            head.status,
            serde_json::from_slice(&body).unwrap_or_default(),
        ))
    }
}

impl Asker<'_> {
    /// Adds to the status of a fleet the gaps that no running node knows: those of departed nodes, and shared silences.
    pub(super) async fn add_gaps(&self, view: &mut Value) -> Option<()> {
        let core = &self.admin.core;
        let since_ms = report::daily_since_ms(core.host().wall_ms());
        let last_day = Scope {
            hours: hour_at(since_ms)..u32::MAX,
            wanted: Default::default(),
        };
        let has_departed = !ankusa_fleet::counts::departed(self.fleet, &last_day).is_empty();
        let was_silent = core.gaps().record().has_since(Cause::Silence, since_ms);
        if !(has_departed || was_silent) || !view["scope"]["unanswered"][0].is_null() {
            return None;
        }
        let read = self.admin.read_report(self.request, "scope=fleet");
        let (_, report) = ankusa_fleet::within(core.host(), STATUS_TIMEOUT, read)
            .await
            .ok()?
            .ok()?;
        let mut missed = Report::deserialize(report).ok()?.missed;
        // Leave out the gaps whose cause continues, because the status already has a problem for that cause.
        missed
            .retain(|own| !own.continues && (has_departed || own.causes.contains(&Cause::Silence)));
        let total = view["problems_total"].as_u64()? as usize;
        let problems = view["problems"].as_array_mut()?;
        let omitted = total.saturating_sub(problems.len());
        for own in &missed {
            let problem = warnings::of_source(own, since_ms);
            let id = problem.id();
            problems.retain(|of_node| of_node["id"] != id);
            problems.push(to_value(Problem::from(Listed {
                problem,
                acknowledged_until: None,
            })));
        }
        let total = omitted + problems.len();
        problems.truncate(status::PROBLEMS_MAX);
        view["problems_total"] = total.into();
        Some(())
    }

    pub(super) async fn report(
        &self,
        route: &Route,
        rule: Rule,
        mut nodes: Vec<String>,
        question: &Question,
    ) -> Result<(StatusCode, Value), Refused> {
        // IMPORTANT: a running node confines the request to the caller's tenants itself. The counts of a departed node
        // are read here, so this node must add that filter.
        let request = question.to_request(self.request);
        let request = rules::confine(&request, route, &[])?;
        let query = Query::parse(request.uri().query().unwrap_or_default(), route.query)?;
        let departed = report::of_departed(
            &self.admin.core,
            &self.admin.services,
            self.fleet,
            &query,
            self.principal,
        )
        .await?;
        nodes.retain(|id| departed.iter().all(|(other, _)| other != id));
        let mut answers = self
            .ask(nodes.into_iter().map(|id| (id, question.clone())))
            .await;
        for (_, answer) in &mut answers {
            if matches!(answer, Ok((StatusCode::NOT_FOUND, _))) {
                *answer = Err("its release has no report".into());
            }
        }
        let saved = departed
            .into_iter()
            .map(|(id, report)| (id, report.map(|report| (StatusCode::OK, to_value(report)))));
        answers.extend(saved);
        let (status, mut body) = merge::merge(
            rule,
            self.correct_unanswered(answers),
            pages::limit(question),
        );
        if status.is_success()
            && let Ok(mut report) = Report::deserialize(&body)
        {
            report.judge(match body["scope"]["unanswered"][0].is_null() {
                true => Coverage::Whole,
                false => Coverage::Partial,
            });
            body["verdict"] = to_value(report.verdict);
            body["strict_verdict"] = to_value(report.strict_verdict);
            body["expected_verdict"] = to_value(report.expected_verdict);
            body["missed"] = to_value(report.missed);
            body["settled"] = to_value(report.settled);
            body["headline"] = report.headline.into();
            body["summary"] = report.summary.into();
        }
        Ok((status, body))
    }
}
