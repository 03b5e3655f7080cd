//! Sends one admin request to several nodes, this one included.
//!
//! A [`Question`] is the request without its scope, and an [`Asker`] sends it on behalf of the original caller. The
//! other nodes, the *peers*, get a signed HTTP request, and this node is called directly. A node that cannot be asked
//! is listed as *unanswered*, so that a partial result never looks complete. Runs on the admin core.

use std::collections::BTreeMap;
use std::time::Duration;

use ankusa_delivery::ReplayId;
use ankusa_events::archive::DAY_MS;
use ankusa_fleet::Fleet;
use ankusa_fleet::peers::{self, Message, Peer, PeerError};
use ankusa_fleet::registry::Heartbeat;
use ankusa_jobs::replay::job::time_ms;
use ankusa_net::types::{HeaderValue, Request, StatusCode};
use ankusa_runtime::states::PeerState;
use ankusa_wal::Host;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::BodyExt;
use serde_json::{Map, Value};

use super::merge::{self, Answer, Rule};
use super::pages;
use super::peer::JOB_KEY;
use crate::Admin;
use crate::access::Principal;
use crate::reply::{self, Refused, Reply};
use crate::routes::{Action, Route};

const READ_TIMEOUT: Duration = Duration::from_secs(15);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// If the list of nodes cannot be read, an entry with this name is listed as unanswered. It is not a valid node id.
const UNKNOWN_NODES: &str = "(unknown)";

/// A request without its scope.
#[derive(Clone, Debug)]
pub(super) struct Question {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) query: BTreeMap<String, String>,
    pub(super) body: Bytes,
    /// The id that a new replay job gets on every node.
    pub(super) job: Option<ReplayId>,
}

/// Asks on behalf of the sender of `request`.
pub(super) struct Asker<'a> {
    pub(super) admin: &'a Admin,
    pub(super) fleet: &'a std::sync::Arc<Fleet>,
    pub(super) request: &'a Request<Bytes>,
    pub(super) principal: &'a Principal,
    /// Whether this node had read the list of nodes from the backup store before it asked any of them.
    pub(super) knows_peers: bool,
    /// Whether the answer depends on delivered hooks, so that even a stopped node without stored hooks is missed.
    pub(super) reads_history: bool,
}

/// Whether the answer to a request depends on the past, such as hooks that have been delivered.
pub(super) fn reads_history(action: Action, body: &Map<String, Value>) -> bool {
    match action {
        Action::Events | Action::Search | Action::History | Action::Report => true,
        Action::Hook | Action::HookHistory | Action::HookPreview | Action::Audit => true,
        Action::ReplayStart => body.get("kind").is_some_and(|kind| kind == "events"),
        _ => false,
    }
}

impl Question {
    pub(super) fn get(path: &str) -> Question {
        Question {
            method: "GET",
            path: path.into(),
            query: BTreeMap::new(),
            body: Bytes::new(),
            job: None,
        }
    }

    pub(super) fn query_text(&self) -> String {
        let mut text = form_urlencoded::Serializer::new(String::new());
        text.extend_pairs(&self.query).finish()
    }

    fn target(&self) -> String {
        match self.query.is_empty() {
            true => self.path.clone(),
            false => format!("{}?{}", self.path, self.query_text()),
        }
    }

    /// A request for this node, with the credentials of `original`.
    pub(super) fn to_request(&self, original: &Request<Bytes>) -> Request<Bytes> {
        let mut request = original.clone();
        *request.uri_mut() = self.target().parse().unwrap_or_default();
        *request.body_mut() = self.body.clone();
        if let Some(job) = self.job {
            request.extensions_mut().insert(job);
        }
        request
    }
}

pub(super) async fn into_parts(reply: Reply) -> (http::response::Parts, Bytes) {
    let (head, body) = reply.into_parts();
    let Ok(body) = body.collect().await;
    (head, body.to_bytes())
}

impl Asker<'_> {
    async fn call(
        &self,
        peer: &Peer,
        question: &Question,
    ) -> Result<(StatusCode, Bytes), PeerError> {
        let principal = super::peer::encode(self.principal);
        let mut question = question.clone();
        (question.query).extend(question.job.map(|job| (JOB_KEY.into(), job.to_string())));
        let message = Message {
            method: question.method,
            target: &question.target(),
            body: &question.body,
        };
        let timeout = if question.method == "GET" {
            READ_TIMEOUT
        } else {
            CHANGE_TIMEOUT
        };
        (peer.call(
            &self.admin.core,
            self.fleet,
            ankusa_fleet::peers::Access {
                is_admin: self.principal.reads_content(),
                principal: Some(&principal),
            },
            message,
            timeout,
        ))
        .await
    }

    /// Sends the question to the node `id`, and returns its response unchanged.
    pub(super) async fn forward(&self, id: &str, question: &Question) -> Result<Reply, Refused> {
        let peer = self.fleet.peers().into_iter().find(|peer| peer.id == id);
        let answer = self
            .call(&peer.ok_or_else(super::unknown_node)?, question)
            .await;
        let (status, body) = answer.map_err(|error| {
            Refused::unavailable("node_unavailable").with("reason", format!("node {id}: {error}"))
        })?;
        let content_type = match question.path.as_str() {
            "/metrics" => "text/plain",
            _ => "application/json",
        };
        Ok(reply::text(
            status,
            content_type,
            String::from_utf8_lossy(&body).into(),
        ))
    }

    /// Asks each node its question. The answers keep the order.
    pub(super) async fn ask(
        &self,
        questions: impl Iterator<Item = (String, Question)>,
    ) -> Vec<(String, Answer)> {
        let peers = &self.fleet.peers();
        let calls = questions.map(|(id, question)| async move {
            let answer = match peers.iter().find(|peer| peer.id == id) {
                Some(peer) => self.call(peer, &question).await.map_err(|e| e.to_string()),
                None if id == self.fleet.id => {
                    let request = question.to_request(self.request);
                    let reply = Box::pin(self.admin.respond_here(&request)).await;
                    let (head, body) = into_parts(reply.unwrap_or_else(Reply::from)).await;
                    Ok((head.status, body))
                }
                None => Err("it has left the fleet".into()),
            };
            let parse = |(status, body): (_, Bytes)| match serde_json::from_slice(&body) {
                Ok(body @ Value::Object(_)) => Ok((status, body)),
                _ => Err("its response is not a JSON object".into()),
            };
            (id, answer.and_then(parse))
        });
        let answers = futures_util::stream::iter(calls).buffered(peers::CONCURRENCY);
        answers.collect().await
    }

    /// Reads the list of nodes from the backup store, unless that has succeeded since this node started.
    pub(super) async fn find_peers(&mut self) {
        if !self.fleet.registry.has_listed() {
            let list = |fleet: &Fleet| drop(fleet.registry.refresh(fleet, false));
            let _ = self
                .fleet
                .off_core(self.admin.core.host(), LIST_TIMEOUT, list)
                .await;
        }
        self.knows_peers = self.fleet.registry.has_listed();
    }

    /// Corrects which nodes count as unanswered. A node that has stopped cleanly without hooks is left out, unless
    /// the request reads the history. If the list of nodes could not be read, an entry for the unknown nodes is
    /// added.
    pub(super) fn correct_unanswered(
        &self,
        mut answers: Vec<(String, Answer)>,
    ) -> Vec<(String, Answer)> {
        for peer in self.fleet.peers() {
            if peer.holds_nothing && !self.reads_history {
                answers.retain(|(id, answer)| *id != peer.id || answer.is_ok());
            }
        }
        if !self.knows_peers && !ankusa_wal::planted!(UnlistedPeersIgnored) {
            let reason = "the node that answers has not listed the others since it started; check backup.store";
            answers.push((UNKNOWN_NODES.into(), Err(reason.into())));
        }
        answers
    }

    /// The nodes that have left the fleet, and of whose history a search may lack a part.
    fn departed(&self, search: &Question) -> Vec<String> {
        let core = &self.admin.core;
        let retention_ms = core.config().history.retention_days.saturating_mul(DAY_MS);
        let since = search
            .query
            .get("since")
            .and_then(|text| time_ms(&text.as_str().into()));
        let since_ms = since
            .unwrap_or(0)
            .max(core.host().wall_ms().saturating_sub(retention_ms));
        // A node that has left may have taken part of its history with it. With an archive, that matters only for a
        // search that needs the history, and only if the node did not stop cleanly, because a clean stop copies the
        // rest of its history to the archive.
        let has_archive = core.config().archive.enabled;
        if has_archive && !crate::history::needs_history(&search.query_text()) {
            return Vec::new();
        }
        let view = self.fleet.registry.view();
        let departed = view.iter().filter(|(id, node)| {
            let ran_until = |beat: &Heartbeat| beat.at_ms.saturating_add(beat.interval_ms);
            **id != self.fleet.id
                && matches!(node.state(), PeerState::Rescued | PeerState::Retired)
                && node.heartbeat.as_ref().is_some_and(|beat| {
                    ran_until(beat) >= since_ms && !(beat.is_stopped && has_archive)
                })
        });
        departed.map(|(id, _)| id.clone()).collect()
    }

    /// Asks all nodes and merges their answers. `body` is the parsed body of the question.
    pub(super) async fn everywhere(
        &self,
        route: &Route,
        question: Question,
        body: Map<String, Value>,
    ) -> Result<Reply, Refused> {
        let rule = merge::rule(route.action).ok_or_else(Refused::not_found)?;
        let peers = self.fleet.peers().into_iter().map(|peer| peer.id);
        let nodes: Vec<_> = [self.fleet.id.clone()].into_iter().chain(peers).collect();
        let has_cursor = route.query.contains(&"cursor") || route.body().contains(&"cursor");
        let is_erasure = question
            .query
            .get("purpose")
            .is_some_and(|word| word == "erase");
        let mut departed = (route.action == Action::Events).then(|| self.departed(&question));
        let (status, mut merged) = match rule {
            _ if route.action == Action::Report => {
                self.report(route, rule, nodes, &question).await?
            }
            _ if route.action == Action::Events => {
                let limit = pages::limit(&question);
                let questions = nodes.into_iter().map(|id| (id, question.clone()));
                super::events::merge(self.correct_unanswered(self.ask(questions).await), limit)
            }
            Rule::Rows(..) | Rule::Totals(_) if has_cursor && route.action != Action::Erase => {
                pages::next(self, rule, nodes, question, body).await?
            }
            _ => {
                let limit = pages::limit(&question).filter(|_| route.query.contains(&"limit"));
                let questions = nodes.into_iter().map(|id| (id, question.clone()));
                merge::merge(
                    rule,
                    self.correct_unanswered(self.ask(questions).await),
                    limit,
                )
            }
        };
        if route.action == Action::Status && status.is_success() {
            self.add_gaps(&mut merged).await;
        }
        // The live nodes divide the archive objects of absent nodes among themselves. While they disagree on who is
        // live, the objects of some node may be searched by none of them. `other_writers` lists such nodes, and an
        // erasure must then be reported as incomplete.
        if is_erasure && merged["scope"]["unanswered"][0].is_null() {
            let missed = merged["other_writers"].as_array().into_iter().flatten();
            let missed = missed.filter_map(Value::as_str).map(String::from);
            departed.get_or_insert_default().extend(missed);
        }
        if let Some(departed) = departed.filter(|ids| !ids.is_empty() && status.is_success()) {
            (merged["departed"], merged["complete"]) = (departed.into(), false.into());
        }
        let mut reply = reply::json_with(status, &merged);
        if let (StatusCode::CREATED, Some(id)) = (status, merged["id"].as_str())
            && let Ok(place) = HeaderValue::from_str(&format!("{}/{id}", route.path))
        {
            reply.headers_mut().insert("location", place);
        }
        Ok(reply)
    }
}
