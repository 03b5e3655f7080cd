//! The report of a fleet, which includes the nodes that have left it.

use ankusa_net::types::StatusCode;
use serde::Deserialize;
use serde_json::Value;

use super::ask::{Asker, Question};
use super::merge::{self, Rule};
use super::pages;
use crate::admin::access::rules;
use crate::admin::api::{Report, to_value};
use crate::admin::input::Query;
use crate::admin::reply::Refused;
use crate::admin::report;
use crate::admin::routes::Route;
use crate::admin::verdict::Coverage;

impl Asker<'_> {
    pub(super) async fn report(
        &self,
        route: &Route,
        rule: Rule,
        mut nodes: Vec<String>,
        question: &Question,
    ) -> Result<(StatusCode, Value), Refused> {
        // IMPORTANT: no node adds the tenant filter to the saved counts, so this one must.
        let request = question.to_request(self.request);
        let request = rules::confine(&request, route, &[])?;
        let query = Query::parse(request.uri().query().unwrap_or_default(), route.query)?;
        let departed =
            report::of_departed(&self.admin.core, self.fleet, &query, self.principal).await?;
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
        let (status, mut body) = merge::merge(rule, self.settle(answers), pages::limit(question));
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
            body["headline"] = report.headline.into();
            body["summary"] = report.summary.into();
        }
        Ok((status, body))
    }
}
