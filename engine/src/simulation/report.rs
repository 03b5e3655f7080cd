//! Compares `GET /v1/report` with the ledger and the stores.
//!
//! Requests and deliveries continue while a node answers, so each count is checked against a lower bound
//! from before the question and an upper bound from after it. The two are equal if every request was answered.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_api::{Report, to_value};
use ankusa_health::counts::Cause as Inexact;
use serde_json::Value;

use super::World;
use super::ledger::{Ack, Answer, Attempt};
use super::process::Process;
use super::setup::{Sink, Source};
use super::stored::Stage;

/// All hours, because the clocks differ.
const PATH: &str = "/v1/report?since=0&until=4000000000000";
/// The counts that a crash can lower.
const VOLATILE: [&str; 2] = ["duplicates", "refused"];

/// The least and the greatest possible value, by source and count.
type Bounds = BTreeMap<(&'static str, &'static str), [u64; 2]>;

/// How many hooks a sink must have filtered, and the most that can have each end.
struct Drops {
    must_filter: u64,
    filtered: u64,
    superseded: u64,
    discarded: u64,
}

impl World {
    /// Checks the report of each serving node.
    pub(super) async fn check_node_reports(&self) {
        for process in self.serving() {
            let position = || {
                Vec::from_iter(
                    process
                        .shards()
                        .iter()
                        .map(|shard| (shard.store.applied_lsn(), shard.store.durable_lsn())),
                )
            };
            let before = position();
            let Some(report) = self.check_report(&process, Some(process.host)).await else {
                continue;
            };
            let stored = process.stored();
            let count = |stages: &[Stage]| {
                stored
                    .iter()
                    .filter(|row| stages.contains(&row.stage))
                    .count() as u64
            };
            let expected = [
                count(&[Stage::Due, Stage::Blocked]),
                count(&[Stage::Dead, Stage::Mismatch]),
                count(&[Stage::Quarantined]),
            ];
            let found = [
                report.deliveries.waiting,
                report.deliveries.dead,
                report.requests.in_quarantine,
            ];
            let is_still =
                before == position() && before.iter().all(|(applied, durable)| applied == durable);
            if is_still && found != expected {
                self.violate(format!(
                    "the report of {} has {found:?} waiting, dead and in quarantine, and its store {expected:?}",
                    process.id()
                ));
            }
        }
    }

    /// Checks the report of each node and of the fleet. The faults must have ended.
    pub(super) async fn check_reports(&self) {
        self.check_node_reports().await;
        if let Some(process) = self.serving().first() {
            self.check_report(process, None).await;
        }
    }

    /// Checks the report of one `host`, or of the fleet.
    async fn check_report(&self, process: &Process, host: Option<usize>) -> Option<Report> {
        (self.setup.choices.has("report") && !self.has_failed()).then_some(())?;
        let (scope, before) = (host.map_or("fleet", |_| "node"), self.request_bounds(host));
        let confirmed_before = self.confirmed();
        let filtered_before = Vec::from_iter(
            self.setup
                .sinks()
                .map(|(source, sink)| self.allowed_drops(source, sink, host, 0).must_filter),
        );
        let json = process
            .command("GET", &format!("{PATH}&scope={scope}"), Value::Null)
            .await?;
        let (report, after): (Report, _) = (
            serde_json::from_value(json.clone()).unwrap(),
            self.request_bounds(host),
        );
        // The fleet cannot know of a process that was lost before its first heartbeat.
        let is_unseen =
            |send: &Attempt| !send.process.is_announced.get() && send.process.has_lost_disk();
        let has_unseen = self.ledger.borrow().sends().any(is_unseen);
        // Of the counts that a lost disk had, only those of the hooks in the intake log return.
        let is_recovered = |send: &Attempt| {
            send.process.has_lost_disk()
                && !self.has_final_backup(&send.process)
                && host.is_none_or(|host| host == send.process.host)
        };
        let has_recovered = self.ledger.borrow().sends().any(is_recovered);
        let is_exact = (host.is_some() || !has_unseen)
            && json["scope"]["unanswered"][0].is_null()
            && report
                .inexact
                .iter()
                .all(|period| period.cause == Inexact::Crash);
        self.count(match (is_exact, host) {
            (true, None) => "exact fleet report",
            (true, Some(_)) => "exact node report",
            (false, _) => "inexact report",
        });
        let check = |what: String, found: u64, least: u64, most: u64| {
            if !(least..=most).contains(&found) {
                self.violate(format!(
                    "the {scope} report of {} has {found} {what}, and the ledger {least} to {most}\n{json}",
                    process.id()
                ));
            }
        };
        check(
            "unaccounted for".into(),
            report.requests.difference + report.deliveries.difference,
            0,
            0,
        );
        let item = |source: &str| {
            report
                .items
                .iter()
                .find(|item| item.source == source)
                .cloned()
                .unwrap_or_default()
        };
        for (key @ (source, name), [_, most]) in after.clone().into_iter().filter(|_| is_exact) {
            let counts = item(source).requests;
            let is_kept = match has_recovered {
                true => name == "accepted" && self.has_counted_all(),
                false => report.inexact.is_empty() || !VOLATILE.contains(&name),
            };
            let least = before
                .get(&key)
                .filter(|_| is_kept)
                .map_or(0, |[least, _]| *least);
            // A release accepts the events of a quarantined request, and its retries find duplicates.
            let quarantined = match has_recovered {
                // A backup from before the release puts the request into the quarantine again.
                true => after[&(source, "quarantined")][1] * self.most_disks(host),
                false => counts.quarantined,
            };
            let released = (quarantined + counts.taken_over) * self.largest_request();
            // After a crash, a node publishes its latest rescued copies too, and its replacement counts them as accepted.
            let copies = match has_recovered && !report.inexact.is_empty() {
                true => (item(source).sinks.iter())
                    .map(|sink| sink.deliveries.taken_over)
                    .sum(),
                false => 0,
            };
            let most = match name {
                "accepted" => most + released + copies,
                "duplicates" if released > 0 => u64::MAX,
                _ => most,
            };
            check(
                format!("{name} at {source}"),
                to_value(counts)[name].as_u64().unwrap(),
                least,
                most,
            );
        }
        let confirmed = self.confirmed();
        for (at, (source, sink)) in self.setup.sinks().enumerate() {
            let (item, name) = (item(source.name), format!("{}/{}", source.name, sink.name));
            let own = item
                .sinks
                .iter()
                .find(|own| own.sink == sink.name)
                .cloned()
                .unwrap_or_default()
                .deliveries;
            // A node can miss a confirmation. That delivery then has another end, or none yet.
            let others =
                own.waiting + own.dead + own.superseded + own.discarded + own.purged + own.erased;
            let least = if is_exact && host.is_none() && !has_recovered {
                confirmed_before[at][0].saturating_sub(others)
            } else {
                0
            };
            check(
                format!("delivered at {name}"),
                own.delivered,
                least,
                confirmed[at][1],
            );
            let copies =
                own.replayed + own.taken_over + item.requests.taken_over * self.largest_request();
            let allowed = self.allowed_drops(source, sink, host.filter(|_| is_exact), copies);
            // A crash can lower the count of filtered hooks.
            let least = if is_exact && !has_recovered && report.inexact.is_empty() {
                filtered_before[at]
            } else {
                0
            };
            for (end, count, least, most) in [
                ("filtered", own.filtered, least, allowed.filtered),
                ("superseded", own.superseded, 0, allowed.superseded),
                ("discarded", own.discarded, 0, allowed.discarded),
                ("damaged", own.damaged, 0, 0),
            ] {
                check(format!("{end} at {name}"), count, least, most);
            }
        }
        Some(report)
    }

    /// Counts the hooks of one host, or of all, that a sink may drop. Replays and rescues have made
    /// `copies` more of unknown events.
    fn allowed_drops(
        &self,
        source: &Source,
        sink: &Sink,
        host: Option<usize>,
        copies: u64,
    ) -> Drops {
        let ledger = self.ledger.borrow();
        let has_revisions = self.setup.choices.has("rollout") && !source.is_managed;
        let events =
            (0..ledger.events.len()).filter(|event| self.source_of(*event).name == source.name);
        let sends = |event: usize| {
            let all = ledger.request_of(event).sends.iter();
            all.filter(move |send| host.is_none_or(|host| host == send.process.host))
        };
        let most = |may_drop: &dyn Fn(usize) -> bool| {
            let hooks = events
                .clone()
                .filter(|event| may_drop(*event))
                .map(|event| sends(event).count() as u64);
            hooks
                .reduce(|sum, hooks| sum + hooks)
                .map_or(0, |sum| sum + copies)
        };
        let is_unwanted = |event: usize, is_revised: bool| {
            let is_revised = is_revised && has_revisions;
            (is_revised || !sink.is_added) && !ledger.is_wanted(event, sink, is_revised)
        };
        let certain = |event: usize| {
            let files = sends(event).filter_map(|send| send.ack.filter(Ack::is_new)?.file);
            files
                .filter(|file| is_unwanted(event, file.is_revised))
                .count() as u64
        };
        let is_complete = |event: &usize| {
            ledger.request_of(*event).is_regular(source) && ledger.events[*event].kind.is_some()
        };
        let has_successor = |later: Vec<usize>| copies > 0 || !later.is_empty();
        Drops {
            must_filter: events.clone().filter(is_complete).map(certain).sum(),
            filtered: most(&|event| is_unwanted(event, false) || is_unwanted(event, true)),
            superseded: most(&|event| self.successors(event, sink).is_some_and(has_successor)),
            discarded: most(&|event| self.may_be_discarded(event, sink)),
        }
    }

    /// Whether the running nodes must have read every hook of a lost disk by now.
    fn has_counted_all(&self) -> bool {
        let has_seen = |kind| self.counts.borrow().contains_key(kind);
        // An erasure deletes the log of a retired node, whose hooks its rescuer has.
        let is_log_deleted = self.has_bucket_log()
            && has_seen("retired by a peer")
            && (has_seen("erase") || has_seen("erased"));
        // The survivor of a takeover can still be reading, and a drained store takes its counts with it.
        self.setup.is_dual
            && !is_log_deleted
            && !["takeover", "frozen takeover", "unmounted store"]
                .into_iter()
                .any(has_seen)
    }

    /// The most disks that one host, or any, has had.
    fn most_disks(&self, host: Option<usize>) -> u64 {
        let hosts = host.map_or(&self.hosts[..], |host| &self.hosts[host..=host]);
        let lost = hosts.iter().map(|host| host.disk.get()).max();
        1 + u64::from(lost.unwrap_or(0))
    }

    fn largest_request(&self) -> u64 {
        let ledger = self.ledger.borrow();
        ledger
            .requests
            .iter()
            .map(|request| request.events.len() as u64)
            .max()
            .unwrap_or(0)
    }

    /// What the responses of one host, or of all, prove and allow.
    fn request_bounds(&self, host: Option<usize>) -> Bounds {
        let mut bounds = Bounds::new();
        for request in &self.ledger.borrow().requests {
            let (source, events) = (
                self.setup.sources[request.source].name,
                request.events.len() as u64,
            );
            for send in &request.sends {
                let ranges = match send.ack {
                    _ if host.is_some_and(|host| host != send.process.host) => [[0; 2]; 4],
                    Some(ack) if ack.is_quarantined => [[0; 2], [0; 2], [1; 2], [0; 2]],
                    Some(ack) => {
                        let new = ack.batch.map_or(1, |_| events) - ack.duplicates;
                        [[new; 2], [ack.duplicates; 2], [0; 2], [0; 2]]
                    }
                    None => {
                        let is_refused = send.ended_ms < u64::MAX && !send.process.is_dead.get();
                        [[0, events], [0, events], [0, 1], [is_refused.into(), 1]]
                    }
                };
                for (name, [least, most]) in ["accepted", "duplicates", "quarantined", "refused"]
                    .into_iter()
                    .zip(ranges)
                {
                    let sum = bounds.entry((source, name)).or_default();
                    *sum = [sum[0] + least, sum[1] + most];
                }
            }
        }
        bounds
    }

    /// For each sink, how many hooks its consumer has confirmed: without and with repetitions.
    fn confirmed(&self) -> Vec<[u64; 2]> {
        let (ledger, mut all) = (self.ledger.borrow(), Vec::new());
        for (source, sink) in self.setup.sinks() {
            let mut ids = Vec::new();
            for (number, event) in ledger
                .events
                .iter()
                .enumerate()
                .filter(|(number, _)| self.source_of(*number).name == source.name)
            {
                let own = event.receipts.iter().filter(|receipt| {
                    receipt.sink == sink.name && receipt.answer == Answer::Confirmed
                });
                // A batch that is stored whole has a receipt for each event.
                ids.extend(
                    own.map(|receipt| receipt.id)
                        .filter(|id| ledger.contents[id][0] == number),
                );
            }
            all.push([BTreeSet::from_iter(&ids).len() as u64, ids.len() as u64]);
        }
        all
    }
}
