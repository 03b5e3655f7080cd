//! Merges the responses of several nodes. Rows keep their JSON and gain the name of their node; `totals`
//! adds up the rest. Pure.
//!
//! Each route that accepts `scope=fleet` has a [`Rule`], which says how its responses are combined. A node whose answer
//! is missing or unreadable is listed in `scope.unanswered`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use ankusa_api as api;
use ankusa_api::{NodeStatus, Scope, Unanswered, to_value};
use ankusa_net::types::StatusCode;
use ankusa_problems::{Code, Listed, Problem, Subject};
use serde::Deserialize;
use serde_json::{Value, json};

use super::totals::{Fold, fold, job_or_dry_run};
use crate::routes::Action;
use crate::status::PROBLEMS_MAX;
use crate::traffic;

/// A node's status code and JSON object, or why there is none.
pub(super) type Answer = Result<(StatusCode, Value), String>;

/// The member by which `items` is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending(&'static str),
    Descending(&'static str),
}

/// How the responses of a route are merged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    /// Each row of `items` belongs to one node. The function adds up the other members of the page.
    Rows(Order, Fold),
    /// Like `Rows`, but rows with the same sort key are merged into one, by the second function. The sort key is
    /// also the cursor.
    Keyed(Order, Fold, Fold),
    /// The response of the node that knows most about a hook.
    Hook,
    Totals(Fold),
    Traffic,
    Status,
}

pub(super) const EVENTS: Rule = Rule::Rows(Order::Descending("id"), fold::<api::Events>);

/// Returns how the responses of a route are merged, or `None` if the route does not accept `scope=fleet`.
pub(crate) fn rule(action: Action) -> Option<Rule> {
    use Order::{Ascending, Descending};
    use Rule::{Keyed, Rows, Totals};
    Some(match action {
        Action::Status => Rule::Status,
        Action::Timeline => Totals(fold::<api::Timeline>),
        Action::Traffic => Rule::Traffic,
        Action::Events => EVENTS,
        Action::DeadLetters => Rows(Descending("died_at"), fold::<api::DeadLetters>),
        Action::DeadLetterCauses => Keyed(
            Ascending("group"),
            fold::<api::DeadLetterCauses>,
            fold::<api::DeadLetterCause>,
        ),
        Action::QuarantineList => Rows(Descending("received_at"), fold::<api::Quarantine>),
        Action::Search => Rows(Descending("received_at"), fold::<api::Search>),
        Action::History => Rows(Descending("at"), fold::<api::History>),
        Action::Audit => Rows(Descending("at"), fold::<api::Audit>),
        Action::Waiting => Rows(Ascending("received_at"), fold::<api::Waiting>),
        Action::ReplayList => Keyed(Descending("id"), fold::<api::Replays>, fold::<api::Replay>),
        Action::Report => Keyed(
            Ascending("name"),
            fold::<api::Report>,
            fold::<api::ReportSource>,
        ),
        Action::TenantList => Keyed(
            Ascending("tenant"),
            fold::<api::Tenants>,
            fold::<api::Tenant>,
        ),
        Action::Hook | Action::HookHistory | Action::HookPreview | Action::QuarantineShow => {
            Rule::Hook
        }
        Action::DraftPreview => Rule::Hook,
        Action::Purge => Totals(fold::<api::DeadLetterPurge>),
        Action::Cancel => Totals(fold::<api::Cancellation>),
        Action::Erase => Totals(fold::<api::Erasure>),
        Action::QuarantinePurge => Totals(fold::<api::QuarantinePurge>),
        Action::ReplayStart => Totals(job_or_dry_run),
        Action::ReplayShow | Action::ReplayChange => Totals(fold::<api::Replay>),
        Action::SinkShow | Action::SinkChange => Totals(fold::<api::Sink>),
        _ => return None,
    })
}

impl Rule {
    /// Fails if a node's response cannot be merged.
    fn check(self, body: &Value) -> serde_json::Result<()> {
        match self {
            Rule::Rows(_, fold) | Rule::Keyed(_, fold, _) | Rule::Totals(fold) => {
                fold(&[body]).map(drop)
            }
            Rule::Status => api::Status::deserialize(body).map(drop),
            Rule::Traffic => api::Traffic::deserialize(body).map(drop),
            Rule::Hook => Ok(()),
        }
    }
}

impl Order {
    fn key(self) -> &'static str {
        let (Order::Ascending(key) | Order::Descending(key)) = self;
        key
    }

    fn compare(self, a: &Value, b: &Value) -> Ordering {
        let [a, b] = [a, b].map(|row| (row[self.key()].as_u64(), row[self.key()].as_str()));
        match self {
            Order::Ascending(_) => a.cmp(&b),
            Order::Descending(_) => b.cmp(&a),
        }
    }
}

fn rows<'a>(body: &'a Value, member: &str) -> &'a [Value] {
    body[member].as_array().map_or(&[], Vec::as_slice)
}

/// Removes the objects from the array `member` of `body`, and returns them with the member `node` added.
fn take_rows(body: &mut Value, member: &str, node: &str) -> Vec<Value> {
    let array = body.get_mut(member).and_then(Value::as_array_mut);
    let mut rows = array.map(std::mem::take).unwrap_or_default();
    rows.retain(Value::is_object);
    rows.iter_mut().for_each(|row| row["node"] = node.into());
    rows
}

/// For each node with rows that do not fit on a merged page of `limit` rows, returns how many of its rows do fit.
pub(super) fn shares(
    rule: Rule,
    answers: &[(String, Answer)],
    limit: usize,
) -> BTreeMap<String, usize> {
    let Rule::Rows(order, _) = rule else {
        return BTreeMap::new();
    };
    let mut all = Vec::new();
    for (node, answer) in answers {
        let items = answer.iter().flat_map(|(_, page)| rows(page, "items"));
        all.extend(items.map(|row| (node, row)));
    }
    all.sort_by(|a, b| order.compare(a.1, b.1));
    let (page, rest) = all.split_at(limit.min(all.len()));
    let mut shares: BTreeMap<_, _> = rest.iter().map(|(node, _)| ((*node).clone(), 0)).collect();
    for (node, _) in page {
        if let Some(share) = shares.get_mut(*node) {
            *share += 1;
        }
    }
    shares
}

/// Merges the answers. If no node has succeeded, returns the error of the first.
pub(super) fn merge(
    rule: Rule,
    answers: Vec<(String, Answer)>,
    limit: Option<usize>,
) -> (StatusCode, Value) {
    let (mut scope, mut bodies, mut statuses) = (Scope::default(), Vec::new(), Vec::new());
    let mut refusal: Option<(StatusCode, Value)> = None;
    for (node, answer) in answers {
        let mut reason = answer.as_ref().err().cloned();
        match answer {
            Ok((status, body)) if status.is_success() => match rule.check(&body) {
                Ok(()) => {
                    statuses.push(status);
                    bodies.push((node.clone(), body));
                }
                Err(error) => reason = Some(format!("its response is not understood: {error}")),
            },
            Ok((status, body)) => {
                // A node counts as having answered if it only lacks the requested item, or if its share of a replay
                // job has ended.
                if status != StatusCode::NOT_FOUND && body["error"] != "replay_ended" {
                    let parts = ["error", "reason", "message"].map(|key| body[key].as_str());
                    let parts: Vec<_> = parts.into_iter().flatten().collect();
                    reason = Some(format!(
                        "it answered {}: {}",
                        status.as_u16(),
                        parts.join(": ")
                    ));
                }
                if refusal
                    .as_ref()
                    .is_none_or(|(first, _)| *first == StatusCode::NOT_FOUND)
                {
                    refusal = Some((status, body));
                }
            }
            Err(_) => {}
        }
        match reason {
            Some(reason) => scope.unanswered.push(Unanswered { node, reason }),
            None => scope.answered.push(node),
        }
    }
    let (status, mut body) = match (statuses.first(), refusal) {
        (Some(status), _) => (*status, combine_all(rule, bodies, limit, &scope)),
        (None, Some(refusal)) if refusal.0 != StatusCode::NOT_FOUND => return refusal,
        (None, Some(not_found)) => not_found,
        (None, None) => (
            StatusCode::SERVICE_UNAVAILABLE,
            to_value(api::Error::new("node_unavailable", None)),
        ),
    };
    body["scope"] = to_value(scope);
    (status, body)
}

/// Combines the successful responses according to `rule`. `bodies` has each node's id and response, and must not be
/// empty.
fn combine_all(
    rule: Rule,
    mut bodies: Vec<(String, Value)>,
    limit: Option<usize>,
    scope: &Scope,
) -> Value {
    let (order, of_page, of_rows) = match rule {
        Rule::Status => return status(bodies, scope),
        Rule::Totals(fold) => return totals(fold, bodies),
        Rule::Traffic => {
            let parts = bodies
                .into_iter()
                .filter_map(|(_, body)| serde_json::from_value(body).ok());
            return to_value(traffic::merge(parts.collect()));
        }
        Rule::Hook => {
            let best = bodies
                .into_iter()
                .min_by_key(|(_, hook)| rank_of_hook(hook));
            let (node, mut hook) = best.unwrap_or_default();
            hook["node"] = node.into();
            return hook;
        }
        Rule::Rows(order, page) => (order, page, None),
        Rule::Keyed(order, page, rows) => (order, page, Some(rows)),
    };
    let has_more = bodies.iter().any(|(_, page)| page["next"].is_string());
    let all = bodies
        .iter_mut()
        .map(|(node, page)| take_rows(page, "items", node));
    let mut items: Vec<Value> = all.flatten().collect();
    if items.iter().any(is_shared_copy) {
        drop_shared_copies(&mut items);
    }
    items.sort_by(|a, b| order.compare(a, b));
    let mut page = add_up(of_page, &bodies);
    if let Some(fold) = of_rows {
        let same = items.chunk_by_mut(|a, b| order.compare(a, b).is_eq());
        let of_node = |row: &mut Value| {
            let node = row.as_object_mut().and_then(|row| row.shift_remove("node"));
            (
                node.and_then(|id| Some(id.as_str()?.to_owned()))
                    .unwrap_or_default(),
                row.take(),
            )
        };
        items = same
            .map(|rows| totals(fold, rows.iter_mut().map(of_node).collect()))
            .collect();
        if let Some(largest) = page["total"].as_u64() {
            page["total"] = largest.max(items.len() as u64).into();
        }
    }
    let is_cut = limit.is_some_and(|limit| items.len() > limit);
    items.truncate(limit.unwrap_or(usize::MAX));
    if of_rows.is_some() {
        let last = items.last().filter(|_| has_more || is_cut);
        page["next"] = last.map(|row| row[order.key()].clone()).into();
    }
    page["items"] = items.into();
    page
}

/// Returns the sort key by which one node's view of a hook is chosen. A node that still has the hook comes first,
/// and one that knows nothing last.
fn rank_of_hook(hook: &Value) -> (bool, bool, bool, std::cmp::Reverse<usize>) {
    let is_stored = hook["seq"].is_u64() || hook["state"] == "quarantined";
    let events = std::cmp::Reverse(rows(hook, "events").len());
    (
        !is_stored,
        is_shared_copy(hook),
        hook["state"] == "unknown",
        events,
    )
}

/// Whether a node knows a hook only from the archive or the dedupe keys. All nodes can read those, so several of them
/// may return such a row for the same hook.
fn is_shared_copy(hook: &Value) -> bool {
    let places = rows(hook, "found_in");
    let is_shared = |place: &Value| place == "archive" || place == "dedupe";
    hook["history_archived"] == true || (!places.is_empty() && places.iter().all(is_shared))
}

/// Removes the rows for which `is_shared_copy` is true. One is kept for each hook of which no node has its own
/// record.
fn drop_shared_copies(items: &mut Vec<Value>) {
    let id = |hook: &Value| hook["id"].to_string();
    let own = items.iter().filter(|hook| !is_shared_copy(hook));
    let mut seen: BTreeSet<_> = own.map(id).collect();
    items.retain(|hook| !is_shared_copy(hook) || seen.insert(id(hook)));
}

/// Adds up the responses with `fold`. They must have passed [`Rule::check`].
fn add_up(fold: Fold, bodies: &[(String, Value)]) -> Value {
    fold(&Vec::from_iter(bodies.iter().map(|(_, body)| body))).unwrap_or_default()
}

fn totals(fold: Fold, bodies: Vec<(String, Value)>) -> Value {
    let mut sum = add_up(fold, &bodies);
    sum["nodes"] = bodies.into_iter().map(|(node, _)| node).collect();
    sum
}

fn is_failure(problem: &Value) -> bool {
    problem["severity"] == "error" && problem["acknowledged_until"].is_null()
}

fn is_about_peer(problem: &Value) -> bool {
    (problem["code"].as_str()).is_some_and(|code| code.starts_with("peer_"))
}

/// Whether another node's problem is the same as `own`.
fn is_same(own: &Value, other: &Value) -> bool {
    own["code"] == other["code"] && own["id"] == other["id"]
}

/// The number of problems that a node has left out of its status.
fn omitted(body: &Value) -> usize {
    (body["problems_total"].as_u64().unwrap_or(0) as usize)
        .saturating_sub(rows(body, "problems").len())
}

/// The source that a `source_silent` problem is about.
fn silent_source(problem: &Value) -> Option<&str> {
    if problem["code"] != Code::SourceSilent.word() {
        return None;
    }
    problem["subject"]["name"].as_str()
}

/// Lowers a `source_silent` problem, which says that a source has received no hook for too long, to a warning if
/// another node does not report it. A load balancer may simply be sending all hooks to that other node.
fn lower_silence(bodies: &mut [(String, Value)]) {
    let of_node = |(_, body): &(String, Value)| {
        let sources = rows(body, "problems").iter().filter_map(silent_source);
        let sources: BTreeSet<_> = sources.map(String::from).collect();
        // A truncated list of problems says nothing about the sources that it lacks.
        (omitted(body) == 0).then_some(sources)
    };
    let silent: Vec<_> = bodies.iter().filter_map(of_node).collect();
    for (_, body) in bodies {
        let may_omit_errors =
            omitted(body) > 0 && rows(body, "problems").last().is_some_and(is_failure);
        let mut is_lowered = false;
        for problem in body
            .get_mut("problems")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            if silent_source(problem)
                .is_some_and(|source| silent.iter().any(|all| !all.contains(source)))
            {
                (problem["severity"], is_lowered) = ("warning".into(), true);
            }
        }
        if is_lowered && !may_omit_errors {
            body["healthy"] = (rows(body, "problems").iter().all(|p| !is_failure(p))).into();
        }
    }
}

/// The first node's status, with the counts, sinks and problems of all.
fn status(mut bodies: Vec<(String, Value)>, scope: &Scope) -> Value {
    lower_silence(&mut bodies);
    let left_out = bodies
        .iter()
        .map(|(_, body)| omitted(body))
        .fold(0, usize::saturating_add);
    let (mut nodes, mut sinks, mut problems) = (Vec::new(), Vec::new(), Vec::<Value>::new());
    let is_own_error = |problem: &Value| is_failure(problem) && !is_about_peer(problem);
    for (node, body) in &mut bodies {
        let part = serde_json::from_value::<NodeStatus>(body.clone()).unwrap_or_default();
        nodes.push(NodeStatus {
            node: node.clone(),
            healthy: part.healthy || !rows(body, "problems").iter().any(is_own_error),
            ..part
        });
        sinks.extend(take_rows(body, "sinks", node));
        // A problem about a peer is reported by every other node, so it is listed only once, with its worst severity.
        let seen = problems.len();
        for problem in take_rows(body, "problems", node) {
            let earlier = &problems[..if is_about_peer(&problem) { seen } else { 0 }];
            match earlier.iter().position(|own| is_same(own, &problem)) {
                Some(at) if is_failure(&problem) && !is_failure(&problems[at]) => {
                    problems[at] = problem
                }
                Some(_) => {}
                None => problems.push(problem),
            }
        }
    }
    for Unanswered { node, reason } in &scope.unanswered {
        let message = format!("Node {node} is missing from this status: {reason}.");
        let next_step = "Check that it runs, and that this node can reach its fleet.advertise_url.";
        let listed = Listed {
            problem: Problem::warning(
                Code::NodeUnanswered,
                Subject::Peer(node.clone()),
                message,
                next_step,
            ),
            acknowledged_until: None,
        };
        problems.push(to_value(api::Problem::from(listed)));
    }
    // Sort the first problem of each code before the others of the same urgency, so that a truncated list shows as
    // many codes as possible.
    let (mut codes, mut ranked) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
    for problem in problems {
        let urgency = (
            problem["acknowledged_until"].is_u64(),
            !is_failure(&problem),
        );
        let is_repeat = !codes.insert((urgency, problem["code"].to_string()));
        ranked
            .entry((urgency, is_repeat))
            .or_default()
            .push(problem);
    }
    let mut problems: Vec<Value> = ranked.into_values().flatten().collect();
    sinks.sort_by_key(|sink| {
        let count = |name| sink[name].as_u64().unwrap_or(0);
        std::cmp::Reverse(count("waiting") + count("dead"))
    });
    let mut sum = add_up(fold::<api::Status>, &bodies);
    sum["sinks"] = sinks.into();
    sum["problems_total"] = problems.len().saturating_add(left_out).into();
    problems.truncate(PROBLEMS_MAX);
    (sum["problems"], sum["nodes"]) = (problems.into(), json!(nodes));
    sum
}
