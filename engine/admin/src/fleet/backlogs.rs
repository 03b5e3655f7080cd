//! Reads the undelivered hooks that the other nodes of a fleet hold for one source. A change of a managed source applies
//! to all nodes, so what it reports must include them. Runs on the admin core.

use std::time::Duration;

use ankusa_api::Backlogs;
use ankusa_fleet::within;
use ankusa_jobs::backlog::Backlog;
use ankusa_net::types::Request;
use ankusa_runtime::names::SourceId;
use bytes::Bytes;
use futures_util::future::join_all;

use super::ask::{Asker, Question};
use crate::Admin;
use crate::access::Principal;
use crate::reply::Refused;

/// A change waits for the counts, so a node that hangs must not use up the time of that change.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What one other node holds for a source.
pub(crate) struct PeerBacklogs {
    pub(crate) node: String,
    /// The sinks with undelivered hooks. `None` if the node has not answered.
    pub(crate) sinks: Option<Vec<Backlog>>,
}

impl Admin {
    /// Asks every other node on behalf of the sender of `request`. The result is empty outside a fleet.
    pub(crate) async fn peer_backlogs(
        &self,
        request: &Request<Bytes>,
        id: SourceId<&str>,
    ) -> Result<Vec<PeerBacklogs>, Refused> {
        let Some(fleet) = self.services.membership.shared() else {
            return Ok(Vec::new());
        };
        let mut asker = Asker {
            admin: self,
            fleet,
            request,
            principal: Principal::of(request)?,
            knows_peers: false,
            reads_history: false,
        };
        asker.find_peers().await;
        let ask = async |node: String| {
            let question = std::iter::once((node.clone(), Question::get("/v1/backlog")));
            let answers = within(self.core.host(), TIMEOUT, asker.ask(question)).await;
            answers.unwrap_or_else(|timeout| vec![(node, Err(timeout.to_string()))])
        };
        let answers = join_all(fleet.peers().into_iter().map(|peer| ask(peer.id))).await;
        let answers = asker.correct_unanswered(answers.into_iter().flatten().collect());
        let of_source = |all: Backlogs| {
            let sinks = all.items.into_iter().map(|item| item.backlog);
            Vec::from_iter(sinks.filter(|own| own.tenant == id.tenant && own.source == id.source))
        };
        Ok(Vec::from_iter(answers.into_iter().map(|(node, answer)| {
            let body = answer.ok().filter(|(status, _)| status.is_success());
            let backlogs = body.and_then(|(_, body)| serde_json::from_value(body).ok());
            PeerBacklogs {
                node,
                sinks: backlogs.map(of_source),
            }
        })))
    }
}
