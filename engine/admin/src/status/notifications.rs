//! `/v1/status/notifications`: what this node has told the lifecycle sinks, and a test of them.
//!
//! A *lifecycle sink* receives events about the node itself, including a notification for each problem. The nodes of a
//! fleet read this list from each other, so that they do not all send the same notification. A sink's *signature* is
//! computed from its settings, so the nodes can tell whether they notify the same destination. Runs on the admin core.

use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{NotificationTest, Notifications, NotifiedSink, TestedSink};
use ankusa_cores::Core;
use ankusa_fleet::peers;
use ankusa_health::notifications::test::{self, Outcome};
use ankusa_health::notifications::{OfPeers, subscribed};
use ankusa_net::types::StatusCode;
use ankusa_problems::{Code, Listed, Problem, Subject};
use ankusa_wal::host::LocalFuture;
use futures_util::StreamExt;
use serde_json::{Map, Value, json};

use crate::audit::{AuditedAction, Caller};
use crate::input::invalid;
use crate::reply::{self, Refused, Reply};
use crate::{Admin, Services};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

fn signature(core: &Core, services: &Services, sink: &str) -> Option<String> {
    let config = core.config();
    let index = config
        .lifecycle
        .source
        .sinks
        .iter()
        .position(|own| own.name == sink)?;
    Some(
        services
            .membership
            .shared()?
            .sign_settings(&config, &format!("lifecycle.sinks[{index}].")),
    )
}

pub(crate) fn list(admin: &Admin) -> Reply {
    let config = admin.core.config();
    let items = Vec::from_iter(subscribed(&config).map(|sink| NotifiedSink {
        sink: sink.into(),
        signature: signature(&admin.core, &admin.services, sink),
        problems: admin.watch.notifier.shared(sink),
    }));
    reply::ok(&Notifications { items })
}

/// The notifications of the live nodes that configure `sink` as this one does.
pub(super) fn of_peers(core: Rc<Core>, services: Services, sink: String) -> LocalFuture<OfPeers> {
    Box::pin(async move {
        let (core, own) = (&*core, &signature(&core, &services, &sink));
        let Some(fleet) = services.membership.shared() else {
            return OfPeers::new();
        };
        let message = peers::Message {
            method: "GET",
            target: "/v1/status/notifications",
            body: b"",
        };
        let (live, mut others) = (fleet.live_nodes(), fleet.peers());
        others.retain(|peer| live.contains(&peer.id));
        let calls = others.into_iter().map(|peer| async move {
            let answer = peer
                .call(
                    core,
                    fleet,
                    peers::Access::OWN_READER,
                    message,
                    PEER_TIMEOUT,
                )
                .await;
            // An error response is read as an empty list.
            let problems = answer.ok().map(|(_, body)| {
                let sinks = serde_json::from_slice::<Notifications>(&body)
                    .unwrap_or_default()
                    .items;
                sinks
                    .into_iter()
                    .find(|other| other.signature == *own)
                    .unwrap_or_default()
                    .problems
            });
            (peer.id < fleet.id, problems)
        });
        futures_util::stream::iter(calls)
            .buffered(peers::CONCURRENCY)
            .collect::<OfPeers>()
            .await
    })
}

pub(crate) async fn send_test(
    admin: &Admin,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let only = body
        .get("sink")
        .map(|name| name.as_str().ok_or_else(|| invalid("sink")))
        .transpose()?;
    let core = &admin.core;
    if !subscribed(&core.config()).any(|sink| only.is_none_or(|name| name == sink)) {
        let reason = "lifecycle.sinks has no such sink whose events match io.ankusa.problem.*";
        return Err(
            Refused::new(StatusCode::CONFLICT, "no_notification_sink").with("reason", reason)
        );
    }
    let problem = Problem::error(
        Code::NotificationTest,
        Subject::Node,
        "This is a test of the problem notifications.",
        "No action is needed.",
    );
    let (id, listed) = (
        problem.id(),
        Listed {
            problem,
            acknowledged_until: None,
        },
    );
    let notice = super::watch::notice(&core.config().node.name, listed);
    let audited = AuditedAction {
        action: "notification.test",
        tenant: None,
        resource: format!("problems/{id}"),
        before: None,
        after: json!({ "sink": only }),
    };
    let work = async { Ok(test::send(core, &id, &notice.data, only).await) };
    let outcomes = admin
        .trail
        .run(core, &admin.services, caller, &audited, work)
        .await?;
    let items = outcomes.into_iter().map(|(sink, outcome)| {
        let (result, error) = match outcome {
            Outcome::Delivered => ("delivered", None),
            Outcome::Skipped => ("skipped", None),
            Outcome::Failed(error) => ("failed", Some(error)),
        };
        TestedSink {
            sink,
            result: result.into(),
            error,
        }
    });
    Ok(reply::ok(&NotificationTest {
        items: items.collect(),
    }))
}
