//! Applies steps as an operator would: with the obvious command, and then with what the node advises.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::consumer::{SINKS, endpoint};
use super::events::{self, Event, Source};
use super::fleet::{Fleet, Node};
use super::ledger::{Ledger, Verdict};
use super::steps::Step;
use crate::fleet::host::{Host, Store};
use crate::fleet::operator::OperatorOptions;
use crate::fleet::refusals::Refusals;
use crate::fleet::{Wal, until};

/// A replay can make new dead letters if its target was renamed meanwhile, so a repair is repeated.
const REPAIR_ROUNDS: usize = 4;
/// How long after an ack the event's key may be pending in Redis.
const PROMOTION: Duration = Duration::from_secs(2);
/// The same if the node is killed first: `fleet.pending_ttl_ms`.
const CLAIM_TTL: Duration = Duration::from_secs(30);

pub(super) struct Operator {
    fleet: Fleet,
    wal: Wal,
    ledger: Ledger,
    /// Counts batches of events and backup stores, to name them.
    serial: u64,
    /// The number of the last backup that the operator took.
    backup: u64,
    /// The events that the main node acked since that backup, each with the status of the ack.
    since_backup: Vec<(Event, u16)>,
    refusals: Refusals,
    /// By body: until when a repeat of an acknowledged event may find its key pending.
    pending_until: HashMap<String, Instant>,
    /// The main node was stopped or killed.
    was_down: bool,
}

impl Operator {
    pub(super) fn start(
        options: &OperatorOptions,
        dir: &Path,
        wal: Wal,
        refusals: &Refusals,
    ) -> Result<Operator> {
        let mut operator = Operator {
            fleet: Fleet::start(options, dir, wal)?,
            wal,
            ledger: Ledger::default(),
            serial: 0,
            backup: 0,
            since_backup: Vec::new(),
            refusals: refusals.clone(),
            pending_until: HashMap::new(),
            was_down: false,
        };
        operator.back_up()?;
        operator.fleet.main.check_strict_report(true)?;
        Ok(operator)
    }

    pub(super) fn apply(&mut self, step: Step) -> Result<()> {
        self.serial += 1;
        match step {
            Step::Send => self.send()?,
            Step::SendSameKey => self.send_same_key()?,
            Step::SendRejected => {
                let before = self.fleet.consumer.answer(422);
                self.send()?;
                self.fleet.main.until_nothing_waits()?;
                self.fleet.consumer.answer(before);
            }
            Step::ConsumerUp => _ = self.fleet.consumer.answer(200),
            Step::ConsumerDown => _ = self.fleet.consumer.answer(503),
            Step::Backup => self.back_up()?,
            Step::BreakSecrets => self.set_secrets(true)?,
            Step::Release => self.release()?,
            Step::RenameSink => {
                self.fleet.settings.sink_renames += 1;
                self.fleet.reload()?;
            }
            Step::RenameSource => {
                self.fleet.settings.source_renames += 1;
                self.fleet.reload()?;
            }
            Step::ChangeManaged => {
                self.fleet.consumer.move_managed();
                self.update_managed()?;
            }
            Step::MoveBackups => self.move_backups()?,
            Step::Purge => self.purge()?,
            Step::Replay => self.replay(Node::Main)?,
            Step::Restart => self.restart()?,
            Step::Crash => {
                self.kill()?;
                self.fleet.main.serve()?;
            }
            Step::LoseHost(cores) => {
                self.fleet.main.set_cores(cores);
                self.replace_host(step)?;
            }
            Step::Gap | Step::GapWithOldBackup => self.replace_host(step)?,
        }
        Ok(())
    }

    /// Repairs the consumer and the secrets, and follows `status` until no hook is left on a node.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.fleet.consumer.answer(200);
        for _ in 0..REPAIR_ROUNDS {
            self.release()?;
            let mut is_done = true;
            for node in [Node::Main, Node::Peer] {
                self.replay(node)?;
                let (host, _) = self.fleet.node(node);
                until_jobs_end(host)?;
                host.until_nothing_waits()?;
                let status = host.status()?;
                let is_open = |code| problem(&status, code).is_some();
                is_done &= ![
                    "dead_letters",
                    "dedupe_mismatch",
                    "quarantined",
                    "replay_restored",
                ]
                .into_iter()
                .any(is_open);
            }
            if is_done {
                if self.was_down {
                    self.fleet.main.check_strict_report(false)?;
                }
                return Ok(());
            }
        }
        let problems = &self.fleet.main.status()?["problems"];
        bail!("following the next steps does not end the problems: {problems}")
    }

    pub(super) fn verdict(&self) -> Verdict {
        self.ledger.judge(&self.fleet.consumer.arrivals())
    }

    /// Kills the main node, whose pending keys then stay until they expire.
    fn kill(&mut self) -> Result<()> {
        for end in self
            .pending_until
            .values_mut()
            .filter(|end| Instant::now() < **end)
        {
            *end += CLAIM_TTL;
        }
        self.was_down = true;
        self.fleet.main.kill()
    }

    fn post(&mut self, node: Node, event: &Event) -> Result<u16> {
        let mut status = 0;
        until("a hook to be accepted", || {
            let may_be_pending = self
                .pending_until
                .get(&event.body)
                .is_some_and(|end| Instant::now() < *end);
            let answer;
            (status, answer) = self.fleet.post(node, event)?;
            self.refusals
                .check(status, &answer, may_be_pending && status == 409)
        })?;
        self.pending_until
            .insert(event.body.clone(), Instant::now() + PROMOTION);
        self.ledger.ack(event);
        if node == Node::Main {
            self.since_backup.push((event.clone(), status));
        }
        Ok(status)
    }

    /// Sends a batch. Every third event is repeated at the peer, unless the peer could deliver it
    /// and so hide its loss.
    fn send(&mut self) -> Result<()> {
        let settings = self.fleet.settings;
        for (event, index) in events::batch(self.serial).iter().zip(self.serial..) {
            let status = self.post(Node::Main, event)?;
            let has_same_key = event.source != Source::Orders || settings.source_renames == 0;
            if index.is_multiple_of(3)
                && status != 202
                && has_same_key
                && self.fleet.services.has_valkey()
            {
                self.post(Node::Peer, event)?;
            }
        }
        Ok(())
    }

    fn send_same_key(&mut self) -> Result<()> {
        let events =
            ["paid", "refunded"].map(|state| events::order(&self.serial.to_string(), state));
        for event in &events {
            self.post(Node::Main, event)?;
        }
        Ok(())
    }

    fn back_up(&mut self) -> Result<()> {
        self.backup = self.fleet.main.backup_now(Store::Primary)?.number;
        self.since_backup.clear();
        Ok(())
    }

    fn restart(&mut self) -> Result<()> {
        self.was_down = true;
        self.fleet.main.stop()?;
        self.fleet.main.serve()
    }

    fn set_secrets(&mut self, are_wrong: bool) -> Result<()> {
        if self.fleet.settings.has_wrong_secrets != are_wrong {
            self.fleet.settings.has_wrong_secrets = are_wrong;
            self.fleet.reload()?;
            self.update_managed()?;
        }
        Ok(())
    }

    /// In `disk` mode, a change of a managed source survives the host only in a backup.
    fn update_managed(&mut self) -> Result<()> {
        self.fleet.update_managed()?;
        match self.wal {
            Wal::Disk => self.back_up(),
            Wal::Dual => Ok(()),
        }
    }

    fn release(&mut self) -> Result<()> {
        self.set_secrets(false)?;
        let main = &self.fleet.main;
        resume_restored(main)?;
        until_jobs_end(main)?;
        for tenant in ["default", "acme"] {
            if !items(&main.get(&format!("/v1/quarantine?tenant={tenant}"))?).is_empty() {
                main.command(&format!(
                    "quarantine release --tenant {tenant} --source pay --wait"
                ))?;
            }
        }
        Ok(())
    }

    fn move_backups(&mut self) -> Result<()> {
        let store = self
            .fleet
            .services
            .store(&format!("backups-{}", self.serial));
        self.fleet.main.config["backup"]["store"] = store;
        self.fleet.reload()?;
        if problem(&self.fleet.main.status()?, "restart_needed").is_some() {
            self.restart()?;
            self.back_up()?;
        }
        Ok(())
    }

    fn purge(&mut self) -> Result<()> {
        let main = &self.fleet.main;
        // No delivery may become a dead letter between the list and the purge.
        until_jobs_end(main)?;
        until(
            "the backlog of renamed sinks to become dead letters",
            || {
                let status = main.status()?;
                let mut sinks = status["sinks"].as_array().into_iter().flatten();
                Ok(sinks.all(|sink| !sink["type"].is_null() || sink["waiting"] == 0))
            },
        )?;
        let list = main.get("/v1/dlq?tenant=default&source=pay&limit=1000")?;
        if items(&list).is_empty() {
            return Ok(());
        }
        for dead in items(&list) {
            let id = dead["id"].as_str().context("a dead letter has no id")?;
            let body = main.command(&format!("hook show {id} --raw"))?;
            for sink in SINKS {
                self.ledger
                    .purge((endpoint(Source::Pay, sink), body.clone()));
            }
        }
        let words = "dlq purge --source pay --yes";
        match main.command(words) {
            Err(refusal) if refusal.to_string().contains("acme") => {
                main.command(&format!("{words} --tenant default")).map(drop)
            }
            other => other.map(drop),
        }
    }

    /// Replays the dead letters that `status` shows, each to the current name of its source and sink.
    fn replay(&self, node: Node) -> Result<()> {
        let (host, settings) = self.fleet.node(node);
        resume_restored(host)?;
        let status = host.status()?;
        let sinks = status["sinks"].as_array().into_iter().flatten();
        let mut replayed_whole = Vec::new();
        for dead in sinks.filter(|sink| sink["dead"].as_u64() > Some(0)) {
            let [tenant, source, sink] =
                ["tenant", "source", "sink"].map(|key| dead[key].as_str().unwrap_or_default());
            if replayed_whole.contains(&(tenant, source)) {
                continue;
            }
            let mut words = format!("replay start --tenant {tenant} --source {source}");
            let orders = settings.source_name(Source::Orders);
            if source.starts_with("orders") && source != orders {
                words += &format!(" --to-source {orders}");
            }
            // A recovered hook of an unknown source has no sink yet. Without `--sink`, the replay also
            // takes the dead letters of the source's sinks, so their lines of `status` are out of date.
            match sink {
                "(no source)" => replayed_whole.push((tenant, source)),
                _ => words += &format!(" --sink {sink}"),
            }
            let second = settings.sink_name(Source::Pay, SINKS[1]);
            if tenant == "default" && sink.starts_with(SINKS[1]) && sink != second {
                words += &format!(" --to-sink {second}");
            }
            until_jobs_end(host)?;
            host.command(&words)?;
            if dead["mismatches"].as_u64() > Some(0) {
                until_jobs_end(host)?;
                host.command(&format!("{words} --status mismatch"))?;
            }
        }
        Ok(())
    }

    /// Loses the main host and starts its replacement. If the node names a loss of recent hooks, the
    /// providers resend them, and they must then arrive.
    fn replace_host(&mut self, step: Step) -> Result<()> {
        let status = self.fleet.main.status()?;
        let at_risk = status["at_risk"].as_str().unwrap_or_default();
        // In `dual` mode, the intake log has the quarantined hooks too, so none may be lost.
        let exposed = status["queue"]["quarantined_not_backed_up"]
            .as_u64()
            .filter(|_| self.wal == Wal::Disk)
            .unwrap_or(0);
        ensure!(
            exposed == 0 || !at_risk.starts_with("Nothing"),
            "{exposed} quarantined hooks are in no backup, but status says: {at_risk}"
        );
        let mut is_named = self.wal == Wal::Disk && at_risk.contains("since the last backup");
        let has_gap = self.wal == Wal::Dual && !matches!(step, Step::LoseHost(_));
        self.kill()?;
        self.fleet.main.lose()?;
        if has_gap {
            self.fleet.services.expire_log()?;
        }
        if step == Step::GapWithOldBackup {
            // The operator gives up the newer backups knowingly.
            is_named = true;
            self.fleet
                .main
                .command(&format!("restore --manifest {}", self.backup))?;
        }
        if let Some(refusal) = self.fleet.main.try_serve()? {
            ensure!(
                has_gap && refusal.contains("intake_truncated"),
                "the replacement refuses to serve without cause: {refusal}"
            );
            is_named = true;
            self.fleet.main.kill()?;
            self.fleet.main.command("recover --allow-gap")?;
            self.fleet.main.serve()?;
        }
        let recent = std::mem::take(&mut self.since_backup);
        self.back_up()?;
        if !is_named {
            let quarantined = recent.iter().filter(|(_, status)| *status == 202);
            self.ledger
                .name_loss(quarantined.map(|(event, _)| event), exposed as usize);
            return Ok(());
        }
        for ((event, _), node) in recent
            .iter()
            .zip([Node::Main, Node::Peer, Node::Main].into_iter().cycle())
        {
            self.post(node, event)?;
        }
        Ok(())
    }
}

/// The message of the first problem with this code.
fn problem<'a>(status: &'a Value, code: &str) -> Option<&'a str> {
    let mut problems = status["problems"].as_array()?.iter();
    problems.find(|problem| problem["code"] == code)?["message"].as_str()
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Resumes the jobs that a restore paused, if `status` reports any.
fn resume_restored(host: &Host) -> Result<()> {
    if problem(&host.status()?, "replay_restored").is_some() {
        for job in items(&host.get("/v1/replays")?) {
            if let (Some(id), true) = (job["id"].as_str(), job["state"] == "paused") {
                host.command(&format!("replay resume {id}"))?;
            }
        }
    }
    Ok(())
}

fn until_jobs_end(host: &Host) -> Result<()> {
    until(&format!("the replays of node {} to end", host.id), || {
        let jobs = host.get("/v1/replays")?;
        Ok(jobs["items"].is_array() && items(&jobs).iter().all(|job| job["state"] != "running"))
    })
}
