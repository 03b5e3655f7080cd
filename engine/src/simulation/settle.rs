//! The end of a run. The faults stop, and the fleet is judged twice: as it is, and after the operator has done
//! what `status` advises. No running node is restarted.

use std::rc::Rc;

use ankusa_delivery::dispatch::LaneState;
use serde_json::{Value, json};

use super::World;
use super::consumers::Behavior;
use super::ends::End;
use super::setup::File;
use super::stored::{Stage, Stored};

/// How long each of the two phases may go without progress. A stopped node is watched every 60 heartbeats.
const TIMEOUT_MS: u64 = 90 * super::HEARTBEAT_MS;
/// How long the manual tells the operator to wait between the loss of a host and the resends.
const RESEND_DELAY_MS: u64 = 30_000;
/// The errors that describe the past, and so remain after the repair.
const LASTING_ERRORS: [&str; 6] = [
    "sink_discarding",
    "verification_failing",
    "hooks_rate_limited",
    "hooks_unavailable",
    "quarantine_refusing",
    "fleet_keys_lost",
];

fn has(problems: &[Value], code: &str) -> bool {
    problems.iter().any(|problem| problem["code"] == code)
}

impl World {
    pub(super) async fn settle(&self) {
        self.end_faults().await;
        for is_repairing in [false, true] {
            if !self.has_failed() {
                self.judge(is_repairing).await;
                self.check_reports().await;
                self.check_verdict().await;
            }
        }
    }

    /// Some absent nodes return, and the others lose their disks.
    async fn end_faults(&self) {
        self.note("settle", "");
        self.are_backups_slow.set(false);
        for host in &self.hosts {
            host.requests_left.set(None);
            for link in host.links() {
                link.0.set(link.0.get().min(self.now_ms()));
            }
        }
        self.sleep_ms(1).await;
        let survivor = self.below(self.setup.nodes as u64) as usize;
        if self.staying() == 0 {
            // A retiring node waits for a peer.
            self.hosts[survivor]
                .process()
                .inspect(|process| process.kill());
            self.start(survivor, self.any_file());
        }
        for at in (0..self.setup.nodes).filter(|at| self.hosts[*at].process().is_none()) {
            match self.below(3) {
                0 if !self.is_abandoned(at) => self.start(at, self.any_file()),
                _ => self.lose(at),
            }
        }
        if self.staying() < self.setup.nodes {
            self.sleep_ms(self.below(2) * super::actions::ABSENCE_MS)
                .await;
        }
        self.behavior.set(Behavior::Confirm);
        self.is_settling.set(true);
    }

    /// The number of processes that were not told to end.
    fn staying(&self) -> usize {
        self.hosts
            .iter()
            .filter_map(|host| host.process())
            .filter(|process| !process.is_leaving())
            .count()
    }

    async fn judge(&self, is_repairing: bool) {
        let (mut progress_ms, mut fewest_faults) = (self.now_ms(), usize::MAX);
        if is_repairing {
            self.note("repair", "");
            self.ask_for_resends().await;
        }
        while !self.has_failed() {
            // A node that has exited since does not return either.
            for at in (0..self.setup.nodes).filter(|at| self.hosts[*at].process().is_none()) {
                self.replace_disk(at);
            }
            self.resume_sinks().await;
            if is_repairing {
                self.repair().await;
            }
            self.sleep_ms(300 + (self.now_ms() - progress_ms) / 3).await;
            self.check_stores();
            let is_late = self.now_ms() > progress_ms + TIMEOUT_MS;
            let status = async { self.read_status(&*self.pick(&self.serving())?).await };
            let Some(problems) = status.await else {
                if is_late {
                    self.violate("no node answers".into());
                }
                continue;
            };
            if is_repairing && has(&problems, "backup_failed") {
                self.back_up().await;
            }
            // A breaker stays open if its sink has nothing left to deliver.
            if is_repairing && has(&problems, "sink_failing") {
                for process in self.serving() {
                    for (source, sink) in self.setup.sinks() {
                        let path = format!("{}/sinks/{}", source.admin_path(), sink.name);
                        process
                            .command("PATCH", &path, json!({ "retry_now": true }))
                            .await;
                    }
                }
            }
            if has(&problems, "peer_rescue_paused") {
                self.repair_files().await;
            }
            self.rescue_stranded(&problems).await;
            let stored = self.stored_events().await;
            let mut faults = self.faults(&stored, &problems, is_repairing);
            let is_lost = |(.., end): &(_, _, Option<End>)| *end == Some(End::Lost);
            if faults.is_empty()
                && !is_repairing
                && self.ends(&stored).iter().any(is_lost)
                && !self.are_absent_nodes_rescued().await
            {
                faults.push((None, "an absent node is not rescued".into()));
            }
            tracing::debug!("{} ms: waiting for {faults:?}", self.now_ms());
            if faults.is_empty() {
                let ends = self.ends(&stored).into_iter().filter_map(|(.., end)| end);
                return ends
                    .filter(|_| !is_repairing)
                    .for_each(|end| self.count(end.name()));
            }
            if faults.len() < fewest_faults {
                (progress_ms, fewest_faults) = (self.now_ms(), faults.len());
            } else if is_late {
                problems
                    .iter()
                    .filter(|problem| problem["severity"] == "error")
                    .for_each(|problem| self.note("problem", &problem["message"]));
                match faults.into_iter().next().unwrap() {
                    (Some(event), text) => self.violate_for(event, text),
                    (None, text) => self.violate(text),
                }
            }
        }
    }

    /// Only the operator rescues a node that was lost before its first heartbeat.
    async fn rescue_stranded(&self, problems: &[Value]) {
        let is_alarm = |problem: &&Value| {
            problem["code"] == "peer_hooks_stranded" && problem["severity"] == "error"
        };
        for problem in problems.iter().filter(is_alarm) {
            let advice = problem.to_string();
            for host in self.hosts.iter().filter(|host| host.process().is_none()) {
                if advice.contains(&format!("`ankusa node rescue {}`", host.id)) {
                    self.command("POST", "/v1/fleet/rescues", json!({ "node": host.id }))
                        .await;
                }
            }
        }
    }

    /// What keeps the phase from ending, each with its event.
    fn faults(
        &self,
        stored: &[(usize, Rc<Stored>)],
        problems: &[Value],
        is_repairing: bool,
    ) -> Vec<(Option<usize>, String)> {
        let (mut faults, when) = (Vec::new(), if is_repairing { "after" } else { "before" });
        for (event, row) in stored {
            let sink = self.source_of(*event).sink(&row.sink);
            let is_needless = match row.stage {
                Stage::Dead => sink.is_some_and(|sink| !self.may_be_dead(*event, sink)),
                Stage::Mismatch => !self.ledger.borrow().events[*event].shares_id,
                _ => false,
            };
            if is_repairing || is_needless || row.stage == Stage::Due {
                let node = self.hosts[row.host].id;
                faults.push((
                    Some(*event),
                    format!(
                        "is {:?} for {:?} on {node} {when} the repair",
                        row.stage, row.sink
                    ),
                ));
            }
        }
        for (event, sink, _) in self
            .ends(stored)
            .into_iter()
            .filter(|(.., end)| end.is_none())
        {
            faults.push((
                Some(event),
                format!("is missing at {} {when} the repair", sink.name),
            ));
        }
        if self.serving().len() != self.staying()
            || self.hosts.iter().filter_map(|host| host.process()).count() != self.staying()
        {
            faults.push((
                None,
                "a node does not finish its start or its retirement".into(),
            ));
        }
        for problem in problems {
            let code = problem["code"].as_str().unwrap();
            let is_error = problem["severity"] == "error"
                && problem["loss"].is_null()
                && !LASTING_ERRORS.contains(&code);
            if (is_error && is_repairing)
                || ["peer_silent", "peer_rescue_running", "peer_rescue_paused"].contains(&code)
            {
                faults.push((None, format!("status still has {code} {when} the repair")));
            }
        }
        for request in self.unacknowledged().into_iter().filter(|_| is_repairing) {
            faults.push((
                Some(self.ledger.borrow().requests[request].events.start),
                "is still refused".into(),
            ));
        }
        faults
    }

    /// Until then, an event that seems lost may still arrive.
    async fn are_absent_nodes_rescued(&self) -> bool {
        let nodes = self
            .command("GET", "/v1/fleet/nodes", Value::Null)
            .await
            .unwrap_or_default();
        let is_settled = |node: &Value| {
            self.serving()
                .iter()
                .any(|process| node["id"] == process.id())
                || node["state"] == "retired"
                || matches!(
                    node["rescue"]["state"].as_str(),
                    Some("complete" | "incomplete")
                )
        };
        nodes["items"]
            .as_array()
            .is_some_and(|nodes| nodes.iter().all(is_settled))
    }

    async fn resume_sinks(&self) {
        for process in self.serving() {
            for (source, sink) in self.setup.sinks() {
                let is_paused = process.shards().iter().any(|shard| {
                    let number = shard.store.state().names().find(source.tenant.as_bytes(), source.name.as_bytes(), sink.name.as_bytes());
                    number.is_some_and(|number| matches!(shard.dispatch.sink_state(number), LaneState::Live(lane) if lane.paused))
                });
                if is_paused {
                    self.pause(&process, source, sink, false).await;
                }
            }
        }
    }

    /// From now on, the events of the named losses must arrive too.
    async fn ask_for_resends(&self) {
        let ends = self.ends(&self.stored_events().await);
        // No rescue publishes a lost period for a process without a heartbeat. Only its lease frees its keys.
        let mut last_processes = (0..self.setup.nodes).filter_map(|at| self.last_process(at));
        if !self.setup.is_dual
            && self.setup.has_fleet_dedupe
            && last_processes.any(|last| last.has_lost_disk() && !last.is_announced.get())
        {
            self.note("wait for a lease", "");
            self.sleep_ms(RESEND_DELAY_MS).await;
        }
        let mut ledger = self.ledger.borrow_mut();
        for (event, ..) in ends.into_iter().filter(|(.., end)| *end == Some(End::Lost)) {
            ledger.events[event].resent_from = Some(ledger.request_of(event).sends.len());
        }
    }

    /// The requests that the provider has yet to send.
    fn unacknowledged(&self) -> Vec<usize> {
        let ledger = self.ledger.borrow();
        let is_open = |number: &usize| {
            let request = &ledger.requests[*number];
            let events = &ledger.events[request.events.clone()];
            let from = events
                .iter()
                .find_map(|event| event.resent_from)
                .unwrap_or(0);
            request.sends[from..]
                .iter()
                .all(|send| send.ack.is_none() && !send.is_still_kept())
                && !events.iter().any(|event| event.is_unwanted)
        };
        (0..ledger.requests.len()).filter(is_open).collect()
    }

    async fn repair_files(&self) {
        let file = File {
            is_revised: self.setup.choices.has("rollout"),
            is_repaired: true,
            ..File::default()
        };
        for process in self.serving() {
            self.reload(&process, file).await;
        }
    }

    /// Purges the dead letters whose filter may fail again, because no replay sends a hook past such a filter.
    pub(super) async fn purge_undecided(&self, stored: &[(usize, Rc<Stored>)]) {
        let undecided = stored.iter().filter_map(|(event, row)| {
            let sink = self.source_of(*event).sink(&row.sink)?;
            (row.stage == Stage::Dead && self.may_be_undecided(*event, sink))
                .then_some((row.id, sink.name))
        });
        for (id, sink) in std::collections::BTreeSet::from_iter(undecided) {
            self.purge_letter(id, sink).await;
        }
    }

    async fn repair(&self) {
        let (stored, requests) = (self.stored_events().await, self.unacknowledged());
        if stored.is_empty() && requests.is_empty() {
            return;
        }
        self.repair_files().await;
        for source in self.setup.sources.iter().filter(|source| source.is_managed) {
            let file = File {
                is_repaired: true,
                ..File::default()
            };
            self.command(
                "PUT",
                &source.admin_path(),
                source.settings(&self.setup, file),
            )
            .await;
        }
        let jobs = self
            .command("GET", "/v1/replays", Value::Null)
            .await
            .unwrap_or_default();
        for job in jobs["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|job| job["state"] == "paused")
        {
            let path = format!("/v1/replays/{}", job["id"].as_str().unwrap());
            self.command("PATCH", &path, json!({ "state": "running" }))
                .await;
        }
        self.purge_undecided(&stored).await;
        for (stage, kind) in [(Stage::Dead, "dlq"), (Stage::Quarantined, "quarantine")] {
            if stored.iter().any(|(_, row)| row.stage == stage) {
                self.replay(kind).await;
            }
        }
        if stored.iter().any(|(_, row)| row.stage == Stage::Mismatch) {
            self.replay_mismatches().await;
        }
        for request in requests {
            if let Some(process) = self.pick(&self.serving()) {
                self.send(request, &process).await;
            }
        }
    }
}
