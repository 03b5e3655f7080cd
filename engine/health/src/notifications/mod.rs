//! Tells the lifecycle sinks that ask for it when a problem of `status` appears or clears. Runs on core 0.
//!
//! These events bypass the outbox, because a store that cannot write is a problem to report. After a sink has confirmed
//! an alert, that is stored if possible, so that the node can still send the all-clear after a restart.
//!
//! A problem is *raised* with an *alert*, and *cleared* with an *all-clear*. The *outbox* is the durable queue of the
//! other lifecycle events. A problem is *redundant* if the alert of its cause says enough, so that a sink's filter can
//! skip it.
//!
//! [`Notifier`] keeps a `ledger` for each sink, which decides what to send next. In a fleet, `sharing` decides which
//! node sends an event that concerns all of them.

mod all_clear;
mod ledger;
mod sharing;
pub mod test;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_config::Config;
use ankusa_config::lifecycle::{CLEARED, RAISED};
use ankusa_cores::Core;
use ankusa_delivery::dispatch::Plan;
use ankusa_problems::Scope;
use ankusa_routing::yield_if_due;
use ankusa_syntax::wildcard::matches as matches_event_type;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Host, TaskClass};
use aws_lc_rs::digest::{SHA256, digest};
use futures_lite::FutureExt;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::ledger::{ASK_INTERVAL_MS, Change, Ledger};
use self::sharing::{NotificationStage, Turn};
use super::lifecycle;

pub use sharing::Notification;

const POLL: Duration = Duration::from_millis(200);
const GROWTH_FACTOR: u64 = 10;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A problem. Its JSON is stored in the lifecycle table under `sink/id`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Notice {
    /// Whether the problem is an error, and not only a warning.
    pub is_error: bool,
    /// If set, no new alert is sent for the problem. It still counts as open, so an earlier alert is not cleared. It is
    /// set if an operator has acknowledged the problem, or if its cause may have been repaired.
    #[serde(skip)]
    pub is_muted: bool,
    /// Whether all events still arrive despite the problem.
    #[serde(skip)]
    pub is_harmless: bool,
    /// For a sink that cannot reach its server, a key made of its tenant and that server. One alert can name all
    /// sinks with the same key.
    #[serde(skip)]
    pub server: Option<String>,
    /// The other sinks with the same `server` that the alert for this problem has named. The key is the ID of that
    /// sink's problem, and the value is its name.
    #[serde(default)]
    pub named: BTreeMap<String, String>,
    /// Whether the lifecycle sink's filter has skipped the event for this problem.
    #[serde(default)]
    pub is_skipped: bool,
    /// The number of affected hooks, or 0.
    #[serde(default)]
    pub count: u64,
    /// The separate faults that the problem stands for. A new one raises the problem again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub members: BTreeSet<String>,
    /// The `data` of its events.
    pub data: Value,
}

impl Notice {
    /// Whether the problem has grown enough since `old` to be raised again.
    fn has_outgrown(&self, old: &Notice) -> bool {
        self.count / old.count.max(1) >= GROWTH_FACTOR || !self.members.is_subset(&old.members)
    }

    /// Whether the alert of its cause says enough.
    fn is_redundant(&self) -> bool {
        self.data["redundant"] == true
    }

    /// Whether this problem remains after its cause has ended. The sink's filter may have skipped `old` as redundant,
    /// so it must be offered again.
    fn has_outlasted(&self, old: &Notice) -> bool {
        old.is_skipped && old.is_redundant() && !self.is_redundant()
    }

    /// Whether this notice was sent as a normal alert, that is, neither skipped by the sink's filter nor marked as
    /// redundant.
    fn was_alerted(&self) -> bool {
        !self.is_skipped && !self.is_redundant()
    }

    fn message(&self) -> &str {
        self.data["message"].as_str().unwrap_or_default()
    }

    /// The name of its subject.
    fn name(&self) -> &str {
        self.data["subject"]["name"].as_str().unwrap_or_default()
    }

    fn node(&self) -> &str {
        self.data["node"].as_str().unwrap_or_default()
    }

    fn with_node(&self, node: &str) -> Notice {
        let mut notice = self.clone();
        if let Some(own) = notice.data.get_mut("node") {
            *own = node.into();
        }
        notice
    }

    /// Whether one node can send the event for the whole fleet. That is not so for a fault of the node itself, which
    /// each node reports separately, or for an event that the sink's filter has skipped.
    fn is_shared(&self) -> bool {
        !self.is_skipped && self.data["scope"] != Scope::Node.word()
    }

    fn at(&self, stage: NotificationStage) -> Notification {
        Notification {
            stage,
            is_error: self.is_error,
            node: self.node().into(),
        }
    }
}

/// For each other live node: whether its ID is lower, and its notifications to one sink if it has answered.
pub type OfPeers = Vec<(bool, Option<BTreeMap<String, Notification>>)>;
/// Asks the other nodes about the sink with this name.
pub type AskPeers = Box<dyn Fn(Rc<Core>, String) -> LocalFuture<OfPeers>>;

/// Problems, by their ID.
pub type Notices = BTreeMap<String, Notice>;

struct Subscriber {
    ledger: RefCell<Ledger>,
    last_error: RefCell<String>,
}

/// Keeps track of what each subscribed sink has been told, and sends it the changes.
#[derive(Default)]
pub struct Notifier {
    /// The state of each subscribed sink, by its name. It is kept across a reload.
    subscribers: RefCell<BTreeMap<String, Rc<Subscriber>>>,
}

/// The lifecycle sinks whose `events` include a problem event.
pub fn subscribed(config: &Config) -> impl Iterator<Item = &str> {
    let is_problem = |pattern: &String| {
        [RAISED, CLEARED]
            .iter()
            .any(|kind| matches_event_type(pattern, kind))
    };
    let sinks = config
        .lifecycle
        .routing()
        .into_iter()
        .flat_map(|routing| &routing.sinks);
    sinks
        .filter(move |sink| sink.events.iter().any(is_problem))
        .map(|sink| sink.name.as_str())
}

impl Notifier {
    /// Starts the task that sends the notifications until the core stops. `ask` queries the other nodes of a fleet.
    pub fn start(self: &Rc<Self>, core: &Rc<Core>, ask: AskPeers) {
        let (host, core, notifier) = (core.host(), Rc::clone(core), Rc::clone(self));
        host.start(TaskClass::Dispatch, async move {
            while !core.is_stopping() {
                let config = core.config();
                let is_subscribed = |sink: &str| subscribed(&config).any(|own| own == sink);
                notifier
                    .subscribers
                    .borrow_mut()
                    .retain(|sink, _| is_subscribed(sink));
                let reloaded = async {
                    while !core.is_stopping() && Arc::ptr_eq(&config, &core.config()) {
                        core.host().sleep(POLL).await;
                    }
                };
                let notify = async {
                    let plans = lifecycle::plans(&core, &config, is_subscribed).into_iter();
                    join_all(
                        plans.map(|(sink, plan)| notifier.notify(&core, &config, sink, plan, &ask)),
                    )
                    .await;
                    std::future::pending().await
                };
                reloaded.or(notify).await;
            }
        });
    }

    /// Records the current problems for every sink.
    pub fn observe(&self, core: &Core, current: &Notices) {
        let config = core.config();
        let due_ms = core.host().mono_us() / 1000 + config.lifecycle.problem_delay_ms;
        for sink in subscribed(&config) {
            let subscriber = self.subscriber(core, sink);
            subscriber
                .ledger
                .borrow_mut()
                .observe(current, core.host().wall_ms(), due_ms);
        }
    }

    /// Each sink that has failed to take a pending event, with its last error.
    pub fn failures(&self) -> Vec<(String, String)> {
        let subscribers = self.subscribers.borrow();
        let failing = subscribers
            .iter()
            .filter(|(_, own)| own.ledger.borrow().has_failures());
        failing
            .map(|(sink, own)| (sink.clone(), own.last_error.borrow().clone()))
            .collect()
    }

    /// The notifications to a sink on which other nodes may rely, by the id of the problem.
    pub fn shared(&self, sink: &str) -> BTreeMap<String, Notification> {
        self.subscribers
            .borrow()
            .get(sink)
            .map(|own| own.ledger.borrow().shared())
            .unwrap_or_default()
    }

    fn subscriber(&self, core: &Core, sink: &str) -> Rc<Subscriber> {
        let new = || {
            Rc::new(Subscriber {
                ledger: Ledger::new(stored(core, sink), core.config().sharing.is_shared).into(),
                last_error: RefCell::default(),
            })
        };
        Rc::clone(
            self.subscribers
                .borrow_mut()
                .entry(sink.into())
                .or_insert_with(new),
        )
    }

    async fn notify(
        &self,
        core: &Rc<Core>,
        config: &Config,
        sink: &str,
        plan: Plan,
        ask: &AskPeers,
    ) {
        let (host, subscriber) = (core.host(), self.subscriber(core, sink));
        let (ledger, now_ms) = (&subscriber.ledger, || host.mono_us() / 1000);
        let (mut peers, mut ask_at_ms) = (OfPeers::new(), 0);
        prepare_store(core);
        loop {
            yield_if_due(host).await;
            let next = ledger.borrow_mut().next(now_ms());
            let Some(mut change) = next else {
                host.sleep(POLL).await;
                continue;
            };
            let envelope = to_envelope(
                config,
                &change.id,
                &change.data(),
                change.is_raised,
                change.at_ms,
            );
            change.notice.is_skipped = !lifecycle::is_wanted(host, config, sink, &envelope).await;
            let mut must_send = !change.notice.is_skipped;
            if change.notice.is_shared() {
                if now_ms() >= ask_at_ms {
                    peers = ask(Rc::clone(core), sink.into()).await;
                    ask_at_ms =
                        now_ms() + ASK_INTERVAL_MS.min(config.lifecycle.problem_delay_ms / 4);
                }
                if !ledger.borrow().has(&change) {
                    continue;
                }
                let turn = ledger.borrow_mut().take_turn(&change.id, &peers, now_ms());
                must_send = turn == Turn::Send;
                match turn {
                    Turn::Wait => continue,
                    Turn::Adopt(node) => {
                        change.notice = change.notice.with_node(&node);
                        // The other node has sent the alert, and this node does not know which sinks it has named.
                        change.notice.named.clear();
                    }
                    Turn::Send | Turn::Forget => {}
                }
            }
            if must_send {
                ledger.borrow_mut().begin(&change, now_ms());
                if let Err(failure) =
                    lifecycle::attempt(host, sink, &plan, &envelope, change.failures + 1).await
                {
                    ledger
                        .borrow_mut()
                        .failed(&change.id, now_ms(), failure.retry_after_ms);
                    subscriber.last_error.replace(failure.text);
                    continue;
                }
            }
            ledger.borrow_mut().done(&change);
            store(core, sink, &change)
                .or(host.sleep(WRITE_TIMEOUT))
                .await;
        }
    }
}

fn stored(core: &Core, sink: &str) -> Notices {
    let Ok(home) = core.home() else {
        return Notices::new();
    };
    let read = |(key, value): (&[u8], &[u8])| {
        let id = str::from_utf8(key)
            .ok()?
            .strip_prefix(sink)?
            .strip_prefix('/')?;
        Some((id.to_owned(), serde_json::from_slice(value).ok()?))
    };
    let state = home.store.state();
    state
        .table(table::LIFECYCLE)
        .iter()
        .filter_map(read)
        .collect()
}

/// Upgrades the store's format, if necessary, so that it can hold the rows that record notifications. The upgrade
/// takes several syncs. If it began only after a notification, a stop or [`WRITE_TIMEOUT`] could cut it short, and
/// the next start would send that notification again.
fn prepare_store(core: &Core) {
    if let Ok(home) = core.home() {
        core.host().start(TaskClass::Dispatch, async move {
            // An error is ignored, because the store reports its own faults.
            let _ = home.commit.allow_rows().await;
        });
    }
}

async fn store(core: &Core, sink: &str, change: &Change) {
    let (mut batch, key) = (Batch::default(), format!("{sink}/{}", change.id));
    match change.is_raised {
        true => batch.put(table::LIFECYCLE, key, json!(change.notice).to_string()),
        false => batch.delete(table::LIFECYCLE, key),
    }
    if let Ok(home) = core.home() {
        // An error is ignored, because the store reports its own faults. The sink may then get the event again after a
        // restart.
        let _ = home.commit.write_rows(batch).await;
    }
}

fn to_envelope(config: &Config, id: &str, data: &Value, is_raised: bool, at_ms: u64) -> Vec<u8> {
    let (kind, node) = (if is_raised { RAISED } else { CLEARED }, &config.node.name);
    let identity = format!("{node} {kind} {id} {at_ms}");
    let event = json!({
        "specversion": "1.0",
        "type": kind,
        "source": format!("/ankusa/{node}"),
        "id": hex::encode(&digest(&SHA256, identity.as_bytes()).as_ref()[..16]),
        "time": jiff::Timestamp::from_millisecond(at_ms as i64).unwrap_or_default().to_string(),
        "subject": id,
        "data": data,
    });
    lifecycle::wrap(event, config, identity.as_bytes(), at_ms, 0)
}
