//! An operator's mistake with which a run can begin. The operator then does what the node advises, and
//! every acknowledged event must be accounted for before the usual rounds start.

use std::ops::Range;
use std::rc::Rc;

use ankusa_api::Verdict;
use ankusa_host_loss::DRAIN_THEN_RESTORE;
use serde_json::{Value, json};

use super::World;
use super::consumers::Behavior;
use super::process::Process;
use super::setup::{File, Mode};
use super::stored::Stage;

const TIMEOUT_MS: u64 = 30_000;

/// These seeds make the mistakes of [`MISTAKES`], one each. The others draw theirs.
pub(super) const ASSIGNED_SEEDS: Range<u64> = 3..3 + MISTAKES.len() as u64;
pub(super) const MISTAKES: [&str; 6] = [
    "spare",
    "unmounted store",
    "other ID",
    "once dual",
    "rescuer without log",
    "log without heartbeat",
];

fn assigned_mistake(seed: u64) -> Option<&'static str> {
    let index = seed.checked_sub(ASSIGNED_SEEDS.start)?;
    MISTAKES.get(index as usize).copied()
}

/// Whether a seed must have or lack a feature to make its assigned mistake.
pub(super) fn required(seed: u64, feature: &str) -> Option<bool> {
    let mistake = assigned_mistake(seed)?;
    match feature {
        "downtime" | "mistake" | "dual" => Some(true),
        "managed" => Some(false),
        "spare" => Some(mistake == "spare"),
        "unmounted_store" => Some(mistake == "unmounted store"),
        "bucket_log" if mistake == "unmounted store" => Some(true),
        _ => None,
    }
}

impl World {
    /// No node runs before or after it.
    pub(super) async fn make_mistake(&self) {
        let choices = self.setup.choices;
        // A managed source needs the fleet.
        if !choices.has("mistake") || !self.setup.is_dual || choices.has("managed") {
            return;
        }
        let [_spare, _unmounted_store, with_any_log @ ..] = MISTAKES;
        let mistake = if choices.has("spare") {
            "spare"
        } else if self.has_bucket_log() && choices.has("unmounted_store") {
            "unmounted store"
        } else {
            assigned_mistake(choices.0)
                .filter(|mistake| with_any_log.contains(mistake))
                .unwrap_or_else(|| choices.pick("kind of mistake", &with_any_log))
        };
        self.note(mistake, "");
        self.behavior.set(Behavior::Offline);
        let result = match mistake {
            "spare" => self.start_spare().await,
            "other ID" => self.replace_with_other_id().await,
            "once dual" => self.lose_in_disk_mode().await,
            "rescuer without log" => self.rescue_in_mixed_fleet().await,
            "unmounted store" => self.start_before_mount().await,
            _ => self.lose_before_heartbeat().await,
        };
        if let Err(what) = result {
            return self.violate(format!("after the mistake, {what}"));
        }
        self.await_owners().await;
        for process in self.serving() {
            self.stop(&process).await;
        }
    }

    pub(super) fn start_in(&self, at: usize, mode: Mode) {
        self.start(
            at,
            File {
                cores: 1,
                is_repaired: true,
                mode,
                ..File::default()
            },
        );
    }

    pub(super) async fn serve_in(
        &self,
        at: usize,
        mode: Mode,
    ) -> Result<Rc<Process>, &'static str> {
        self.start_in(at, mode);
        let process = self.hosts[at].process().unwrap();
        let is_serving = self.until(TIMEOUT_MS, || process.is_serving()).await;
        // Time for a backup and a heartbeat.
        self.sleep_ms(1_000).await;
        is_serving.then_some(process).ok_or("a node does not start")
    }

    pub(super) async fn send_to(&self, process: &Rc<Process>) {
        for _ in 0..3 {
            self.send(self.new_request(), process).await;
        }
    }

    /// An event that is owed to a sink, has no end and is on no running node. A debounced event may have
    /// been replaced by a later one that still waits.
    async fn ownerless_event(&self) -> Option<usize> {
        let stored = self.stored_events().await;
        let ends = self.ends(&stored).into_iter();
        let is_stored = |event: &usize| stored.iter().any(|(other, _)| other == event);
        let mut open = ends.filter(|(event, _, end)| end.is_none() && !is_stored(event));
        let ownerless = open.find(|(event, sink, _)| {
            let waits =
                |later| (stored.iter()).any(|(of, row)| *of == later && row.sink == sink.name);
            !self.has_successor(*event, sink, waits)
        });
        ownerless.map(|(event, ..)| event)
    }

    async fn await_owners(&self) {
        let end_ms = self.now_ms() + TIMEOUT_MS;
        while let Some(event) = self.ownerless_event().await {
            if self.now_ms() > end_ms {
                return self.violate_for(event, "has no owner after the mistake".into());
            }
            self.sleep_ms(200).await;
        }
    }

    /// Requires an alarm for missing events, and runs the rescue that `status` advises.
    async fn follow_alarm(&self, process: &Process) -> Result<(), &'static str> {
        let is_missing = self.ownerless_event().await.is_some();
        let report = self
            .read_verdict(process)
            .await
            .ok_or("there is no report")?;
        if is_missing && report.verdict == Verdict::Delivered {
            return Err("the report gives a false all-clear");
        }
        for problem in self
            .read_status(process)
            .await
            .ok_or("there is no status")?
        {
            let step = problem["next_step"].as_str().unwrap();
            if let Some((_, rest)) = step.split_once("`ankusa node rescue ") {
                let id = rest.split([' ', '`']).next();
                process
                    .command("POST", "/v1/fleet/rescues", json!({ "node": id }))
                    .await;
                self.sleep_ms(2_000).await;
            }
        }
        Ok(())
    }

    async fn replace_with_other_id(&self) -> Result<(), &'static str> {
        self.send_to(&self.serve_in(0, Mode::Alone).await?).await;
        self.lose(0);
        self.follow_alarm(&*self.serve_in(1, Mode::Alone).await?)
            .await
    }

    async fn lose_before_heartbeat(&self) -> Result<(), &'static str> {
        let peer = self.serve_in(1, Mode::Drawn).await?;
        let next = self.processes.borrow().len();
        self.freeze(next, |key| {
            key.contains("=heartbeat-") || key.ends_with("owner.json")
        });
        self.send_to(&self.serve_in(0, Mode::Drawn).await?).await;
        self.lose(0);
        self.sleep_ms(super::HEARTBEAT_MS).await;
        self.follow_alarm(&peer).await
    }

    async fn lose_in_disk_mode(&self) -> Result<(), &'static str> {
        self.stop(&*self.serve_in(0, Mode::Drawn).await?).await;
        self.send_to(&self.serve_in(0, Mode::Disk).await?).await;
        self.lose(0);
        self.follow_alarm(&*self.serve_in(0, Mode::Drawn).await?)
            .await
    }

    /// The operator runs no command. Of two nodes, the survivor moves to `dual` mode after its rescue.
    async fn rescue_in_mixed_fleet(&self) -> Result<(), &'static str> {
        let first = self.serve_in(0, Mode::Disk).await?;
        if self.setup.nodes == 3 {
            self.serve_in(2, Mode::Drawn).await?;
        }
        self.send_to(&self.serve_in(1, Mode::Drawn).await?).await;
        self.lose(1);
        self.sleep_ms(2 * super::actions::ABSENCE_MS).await;
        if self.setup.nodes == 2 {
            self.stop(&first).await;
            self.serve_in(0, Mode::Drawn).await?;
        }
        Ok(())
    }

    async fn start_before_mount(&self) -> Result<(), &'static str> {
        self.send_to(&self.serve_in(0, Mode::Alone).await?).await;
        self.lose(0);
        // A write that lands late must reach the store that it was sent to.
        self.sleep_ms(5_000).await;
        let volume = self.objects.take();
        let early = self.serve_in(0, Mode::Alone).await?;
        self.send_to(&early).await;
        self.stop(&early).await;
        self.sleep_ms(5_000).await;
        self.objects.replace(volume);
        self.start_in(0, Mode::Alone);
        self.sleep_ms(1_000).await;
        let refused = self.hosts[0].process().ok_or("the node exits")?;
        let status = refused.command("GET", "/v1/status", Value::Null).await;
        self.stop(&refused).await;
        if status
            .unwrap_or_default()
            .to_string()
            .contains(DRAIN_THEN_RESTORE)
        {
            self.behavior.set(Behavior::Confirm);
            let draining = self.serve_in(0, Mode::Draining).await?;
            self.replay("dlq").await;
            if draining
                .stored()
                .iter()
                .any(|row| row.stage == Stage::Mismatch)
            {
                self.replay_mismatches().await;
            }
            let end_ms = self.now_ms() + TIMEOUT_MS;
            while !self.until(1_000, || draining.stored().is_empty()).await
                && self.now_ms() < end_ms
            {
                self.purge_undecided(&self.stored_events().await).await;
            }
            self.stop(&draining).await;
        }
        self.replace_disk(0);
        self.serve_in(0, Mode::Alone).await.map(drop)
    }
}
