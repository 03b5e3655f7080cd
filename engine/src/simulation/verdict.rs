//! Compares the verdict of the fleet's report with the ledger, once the faults have ended.

use ankusa_api::{Report, Verdict, to_value};
use ankusa_runtime::gaps::Cause;
use ankusa_wal::Host;
use serde_json::{Value, json};

use super::World;
use super::ends::End;
use super::ledger::{Attempt, Request};
use super::process::Process;
use super::setup::Mode;

const DAY_MS: u64 = 86_400_000;
/// How long the nodes may take to notice that a node is absent, and to rescue it.
const TIMEOUT_MS: u64 = 90 * super::HEARTBEAT_MS;

impl World {
    /// Returns the report of the whole run, and records the losses that its notes name.
    pub(super) async fn read_verdict(&self, process: &Process) -> Option<Report> {
        let now_ms = process.wall_ms();
        let path = format!(
            "/v1/report?since={}&until={}",
            now_ms - DAY_MS,
            now_ms + DAY_MS
        );
        let json = process.command("GET", &path, Value::Null).await?;
        let report: Report = serde_json::from_value(json).unwrap();
        let notes = report
            .findings
            .iter()
            .filter(|found| found.verdict == Verdict::Delivered);
        let losses =
            notes.filter_map(|found| serde_json::from_value(to_value(found.loss.as_ref()?)).ok());
        self.ledger.borrow_mut().noted.extend(losses);
        Some(report)
    }

    pub(super) async fn check_verdict(&self) {
        let end_ms = self.now_ms() + TIMEOUT_MS;
        while !self.has_failed() && self.setup.choices.has("report") {
            let read = async { self.read_verdict(&*self.pick(&self.serving())?).await };
            let Some(report) = read.await else {
                return self.violate("no node gives a report".into());
            };
            let stored = self.stored_events().await;
            let missing = self
                .ends(&stored)
                .into_iter()
                .find(|(event, sink, end)| match end {
                    // The operator knows of a deletion, even if the node that counted it is gone.
                    Some(End::Delivered | End::Superseded | End::Erased | End::Purged) => false,
                    Some(End::Lost | End::Discarded)
                        if self.end_by_successor(*event, sink, &stored).is_some() =>
                    {
                        false
                    }
                    Some(End::Lost) => !self.is_loss_noted(*event),
                    Some(End::Discarded | End::Held(_)) | None => true,
                });
            let is_explained = !stored.is_empty() || self.may_have_failed(&report);
            let json = to_value(&report);
            let is_complete = missing.is_none() && !is_explained;
            let must_pass = is_complete && self.was_undisturbed() && !self.explains_gaps(&report);
            if report.passes_strict() {
                self.count("strict all-clear");
                if let Some(event) = self.missed_event().or(missing.as_ref().map(|own| own.0)) {
                    return self.violate_for(
                        event,
                        format!("is missing, but the strict report passes\n{json}"),
                    );
                }
            }
            match (report.verdict, missing) {
                (Verdict::Delivered, Some((event, _, end))) => {
                    self.violate_for(
                        event,
                        format!("is {end:?}, but the report gives the all-clear\n{json}"),
                    );
                }
                (Verdict::Delivered, None) if report.passes_strict() || !must_pass => {
                    return self.count("all-clear");
                }
                _ if !is_complete => return self.count("alarm"),
                _ if self.now_ms() > end_ms => {
                    self.violate(format!("the report gives a false alarm\n{json}"))
                }
                _ => {
                    self.rescue_stopped(&report).await;
                    self.sleep_ms(600).await;
                }
            }
        }
    }

    /// Follows the advice on a lost node without a heartbeat, which no node rescues by itself. Either its final backup
    /// has hooks, and no node can know that it has delivered them in a later run, or it has run since its rescue.
    async fn rescue_stopped(&self, report: &Report) {
        for host in self.hosts.iter().filter(|host| host.process().is_none()) {
            let is_advised = report.findings.iter().any(|found| {
                let has_stopped = found.id == format!("peer_hooks_stranded:{}", host.id)
                    && found.message.contains("stopped at");
                has_stopped || found.id == format!("peer_rescue_reopened:{}", host.id)
            });
            if is_advised {
                self.note("rescue", host.id);
                self.command("POST", "/v1/fleet/rescues", json!({ "node": host.id }))
                    .await;
            }
        }
    }

    /// An event that a node has refused for any reason and has not kept, or that has met a node that was down.
    fn missed_event(&self) -> Option<usize> {
        // The caller checks that a kept event has arrived.
        let may_be_kept = |request: &Request| {
            self.setup.sources[request.source].choices.has("keep")
                && request
                    .sends
                    .iter()
                    .any(|send| send.is_kept || send.ack.is_some())
        };
        let ledger = self.ledger.borrow();
        let mut requests = ledger.requests.iter();
        let missed = requests.find(|request| {
            request.sends.is_empty()
                || request.has_met_down_node
                || request.sends.iter().any(|send| send.excuse.is_some()) && !may_be_kept(request)
        });
        missed.map(|request| request.events.start)
    }

    /// Whether the only gaps are of an unready node, during a fault of that node. A node cannot know that no
    /// balancer withheld a request.
    fn explains_gaps(&self, report: &Report) -> bool {
        let processes = self.processes.borrow();
        !report.missed.is_empty()
            && report
                .missed
                .iter()
                .all(|own| own.causes == [Cause::Unready])
            && processes.iter().all(|own| own.was_unready_only_in_faults())
    }

    /// Whether no node was ever down, and every request was verified and acknowledged.
    fn was_undisturbed(&self) -> bool {
        self.processes
            .borrow()
            .iter()
            .all(|process| process.is_serving())
            && self
                .ledger
                .borrow()
                .sends()
                .all(|send| send.ack.is_some() && send.is_verified)
    }

    /// Whether the report may fail although every event has arrived: a copy was deleted, or a disk is gone
    /// that could have had the only copy of a hook.
    fn may_have_failed(&self, report: &Report) -> bool {
        let ledger = self.ledger.borrow();
        let counts = &report.deliveries;
        let has_deletions = ledger
            .events
            .iter()
            .any(|event| event.is_unwanted || !event.purged.is_empty());
        let has_seen = |kind| self.counts.borrow().contains_key(kind);
        let is_unprotected = |process: &Process| {
            // A replacement is planned only within an hour of the stop, by the clocks of both hosts.
            let is_planned = self.has_final_backup(process)
                && self.setup.skews_ms.len() < super::setup::SKEWS_MS.len()
                && !has_seen("clocks advance");
            process.has_lost_disk() && !is_planned && !self.has_log(process)
        };
        (has_deletions && counts.erased + counts.purged > 0)
            || counts.discarded > 0
            || ledger
                .requests
                .iter()
                .all(|request| request.acks().next().is_none())
            // Redis shows that the ID has had another store, and not what that one held.
            || (self.setup.has_fleet_dedupe
                && (has_seen("unmounted store") || has_seen("log without heartbeat")))
            || self
                .processes
                .borrow()
                .iter()
                .any(|process| is_unprotected(process))
    }

    /// Whether the last process on the same disk has stopped cleanly, and could always reach the store.
    pub(super) fn has_final_backup(&self, process: &Process) -> bool {
        let processes = self.processes.borrow();
        let last = processes
            .iter()
            .rfind(|other| (other.host, other.disk) == (process.host, process.disk))
            .unwrap();
        last.has_stopped_cleanly.get()
    }

    pub(super) fn has_log(&self, process: &Process) -> bool {
        self.setup.is_dual && !matches!(process.file.get().mode, Mode::Disk | Mode::Draining)
    }

    /// A note excuses only what the backup store cannot show: a quarantined request, or a hook of a process
    /// that never took over its backups.
    pub(super) fn is_loss_noted(&self, event: usize) -> bool {
        let is_traceless = |send: &Attempt| {
            send.ack.is_some_and(|ack| ack.is_quarantined) || !send.process.owns_backups.get()
        };
        self.is_loss_in(event, &self.ledger.borrow().noted, is_traceless)
    }
}
