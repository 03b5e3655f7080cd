//! What the provider, the consumers and the operator have seen, and the invariants that follow from it.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_wal::state::RowState;
use ankusa_wal::{Envelope, HookId};
use serde_json::Value;

use super::process::Process;
use super::{HEARTBEAT_MS, World};

/// How long a node may deliver an erased hook if it was not asked, because no other node knew that it
/// was running. It reads the erasures every three heartbeats, and applies them one round later.
const ERASURE_DELAY_MS: u64 = 8 * HEARTBEAT_MS;
/// After this time, nodes that reach the store know each other.
const LISTING_DELAY_MS: u64 = 5 * HEARTBEAT_MS;
/// A rescue may add a waiting delivery beside a dead letter.
const COPIES_MAX: usize = 2;
/// The problems of `status` that name a loss of quarantined hooks.
const LOSS_CODES: [&str; 3] = [
    "peer_rescue_warning",
    "peer_rescue_incomplete",
    "quarantine_may_be_lost",
];

/// A hook that got a 2xx.
pub(super) struct Hook {
    pub(super) id: HookId,
    pub(super) host: usize,
    /// The sinks that wanted it.
    pub(super) sinks: Vec<&'static str>,
    pub(super) is_quarantined: bool,
    pub(super) accepted_ms: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) hooks: Vec<Hook>,
    confirmed: BTreeSet<(HookId, String)>,
    /// The hooks that the operator has tried to erase.
    pub(super) unwanted: BTreeSet<HookId>,
    /// When an erasure was confirmed for the whole fleet, and the nodes that answered.
    erased: BTreeMap<HookId, (u64, Value)>,
    /// When a disk was last lost, by host.
    disk_lost_ms: BTreeMap<usize, u64>,
    /// When `status` last named a loss of quarantined hooks.
    loss_named_ms: u64,
    pub(super) violations: Vec<String>,
}

impl Ledger {
    pub(super) fn record_disk_loss(&mut self, host: usize, now_ms: u64) {
        self.disk_lost_ms.insert(host, now_ms);
    }

    /// The deliveries that are owed and whose loss `status` has not named. The intake log has every hook
    /// that is not quarantined, so none of those may be lost.
    pub(super) fn missing(&self) -> Vec<String> {
        let is_excused = |hook: &Hook| {
            let may_be_lost = hook.is_quarantined && self.disk_lost_ms.contains_key(&hook.host);
            self.unwanted.contains(&hook.id)
                || (may_be_lost && self.loss_named_ms >= hook.accepted_ms)
        };
        let mut missing = Vec::new();
        for hook in self.hooks.iter().filter(|hook| !is_excused(hook)) {
            let is_missing = |sink: &&&str| !self.confirmed.contains(&(hook.id, (**sink).into()));
            let kind = if hook.is_quarantined {
                "quarantined hook"
            } else {
                "hook"
            };
            let text = |sink| {
                format!(
                    "{kind} {} never reached {sink}, and status names no loss",
                    hook.id
                )
            };
            missing.extend(hook.sinks.iter().filter(is_missing).map(text));
        }
        missing
    }
}

fn names(nodes: &Value, id: &str) -> bool {
    nodes.as_array().unwrap().iter().any(|node| node == id)
}

impl World {
    /// Records a request that reaches a consumer.
    pub(super) fn record_request(
        &self,
        sender: &Process,
        hook: &Envelope<'_>,
        sink: &str,
        is_confirmed: bool,
    ) {
        let (host, erased) = (
            &self.hosts[sender.host],
            self.ledger.borrow().erased.get(&hook.id).cloned(),
        );
        if is_confirmed {
            self.ledger
                .borrow_mut()
                .confirmed
                .insert((hook.id, sink.into()));
        }
        let Some((erased_ms, answered)) = erased else {
            return;
        };
        let readable_ms = host.store.0.get();
        let is_current = host
            .process()
            .is_some_and(|own| std::ptr::eq(&*own, sender));
        let must_know = match sender.started_ms > erased_ms {
            true => readable_ms <= sender.started_ms,
            false => {
                is_current
                    && names(&answered, host.id)
                    && sender.served_ms.get().is_some_and(|ms| ms < erased_ms)
            }
        };
        if must_know || self.now_ms() > erased_ms.max(readable_ms) + ERASURE_DELAY_MS {
            self.violate(format!(
                "node {} delivered hook {}, which was erased at {erased_ms} ms",
                host.id, hook.id
            ));
        }
    }

    pub(super) fn record_erasure(&self, ids: &[HookId], response: &Value) {
        if response["scope"]["unanswered"] == serde_json::json!([]) {
            self.note("erased", format_args!("{} hooks", ids.len()));
            for id in ids {
                let erasure = (self.now_ms(), response["scope"]["answered"].clone());
                self.ledger
                    .borrow_mut()
                    .erased
                    .entry(*id)
                    .or_insert(erasure);
            }
        }
    }

    /// Checks the response of `asked` to a `status` that began at `began_ms`.
    pub(super) fn check_status(&self, asked: &Process, began_ms: u64, status: &Value) {
        for problem in status["problems"].as_array().unwrap() {
            if LOSS_CODES.iter().any(|code| problem["code"] == *code) {
                self.note("loss named", &problem["code"]);
                self.ledger.borrow_mut().loss_named_ms = self.now_ms();
            }
        }
        if status["scope"]["unanswered"] != serde_json::json!([]) {
            return;
        }
        let readable_ms = |process: &Process| self.hosts[process.host].store.0.get();
        // A list from before an outage of the store cannot have the nodes that have started since.
        let listed_ms = match readable_ms(asked) + LISTING_DELAY_MS <= began_ms {
            true => began_ms,
            false => asked.started_ms,
        };
        for peer in self.serving() {
            let (id, served_ms) = (self.hosts[peer.host].id, peer.served_ms.get().unwrap());
            let is_known = served_ms.max(readable_ms(&peer)) + LISTING_DELAY_MS <= listed_ms;
            if is_known && !names(&status["scope"]["answered"], id) {
                self.violate(format!(
                    "a result without node {id} was reported as complete"
                ));
            }
        }
    }

    /// Checks that no node holds too many copies of a delivery.
    pub(super) fn check_copies(&self) {
        for process in self.serving() {
            let mut copies = BTreeMap::<_, usize>::new();
            for shard in process
                .cores
                .borrow()
                .iter()
                .flat_map(|core| core.shards.borrow().clone())
            {
                let state = shard.store.state();
                for row in state
                    .hooks()
                    .flat_map(|slot| state.rows(slot))
                    .map(|row| state.row(row))
                {
                    if let (Some(hook), Some(sink)) =
                        (state.hook(row.slot), state.names().get(row.sink))
                    {
                        *copies.entry((hook.id, sink.name.clone())).or_default() +=
                            usize::from(row.state != RowState::Finished);
                    }
                }
            }
            if let Some(((id, _), count)) = copies.iter().find(|(_, count)| **count > COPIES_MAX) {
                self.violate(format!(
                    "node {} holds {count} copies of hook {id}",
                    self.hosts[process.host].id
                ));
            }
        }
    }
}
