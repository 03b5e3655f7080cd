//! Applies steps to three nodes, and judges the result at the consumer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use ankusa_harness::http;
use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use serde_json::{Value, json};

use super::consumer::{Consumer, REJECTED};
use super::copies::{Event, repeats_max};
use super::steps::{Script, Step};
use crate::fleet::brokers::{Brokers, is_bucket};
use crate::fleet::host::Host;
use crate::fleet::refusals::{LOG_RECOVERY, Refusals};
use crate::fleet::servers::minio::Minio;
use crate::fleet::servers::valkey::Single;
use crate::fleet::{TIMEOUT, Wal, until};
use crate::relay::Relay;

const SECRET: &str = "secret-of-the-shared-drill";
const SOURCES: &str = "/v1/tenants/acme/sources";
const RETRY_DELAY: Duration = Duration::from_millis(500);

struct Member {
    host: Host,
    /// The ways to the store and to the admin port.
    relays: [Relay; 2],
    is_up: bool,
    /// Until then, an outage of its log excuses a refusal.
    log_recovers_at: Option<Instant>,
}

/// Dropping it ends the nodes first.
pub(super) struct Team {
    members: Vec<Member>,
    brokers: Option<Box<dyn Brokers>>,
    consumer: Consumer,
    _servers: (Minio, Single),
    refusals: Refusals,
    hooks: u64,
    is_automatic: bool,
    serial: u64,
    /// The id of each acknowledged genuine hook, by body.
    acked: BTreeMap<String, String>,
    forged: BTreeSet<String>,
    events: Vec<Event>,
    /// The number of hooks that were rescued in each [`Step::Lose`].
    rescued: Vec<u64>,
    /// A node was killed, so requests to it would have failed.
    had_outage: bool,
}

impl Team {
    pub(super) fn start(
        binary: &Path,
        dir: &Path,
        brokers: Option<Box<dyn Brokers>>,
        script: &Script,
        refusals: &Refusals,
    ) -> Result<Team> {
        let (minio, valkey, consumer) =
            (Minio::start(dir)?, Single::start(dir)?, Consumer::start()?);
        let mut members = Vec::new();
        for id in ["a", "b", "c"] {
            let mut host = Host::new(binary, dir, id, consumer.address())?;
            let relays = [
                Relay::start(minio.server.address)?,
                Relay::start(host.admin)?,
            ];
            match &brokers {
                Some(brokers) => brokers.configure(&mut host),
                None => host.set_wal(Wal::Disk),
            }
            valkey.configure(&mut host);
            host.set_cores(if id == "b" { 1 } else { 2 });
            let config = &mut host.config;
            config["node"]["name"] = id.into();
            config["backup"]["store"] = minio.store("primary");
            config["backup"]["store"]["s3"]["endpoint"] =
                format!("http://{}", relays[0].address).into();
            config["source_store"]["type"] = "persistent".into();
            // All servers share one machine.
            config["intake"]["publish_timeout_ms"] = 14_000.into();
            config["wal"]["stall_ms"] = 30_000.into();
            let fleet = &mut config["fleet"];
            fleet["shared"] = true.into();
            fleet["advertise_url"] = format!("http://{}", relays[1].address).into();
            fleet["heartbeat_ms"] = 250.into();
            fleet["rescue_after_ms"] = if script.is_automatic { 3000 } else { 0 }.into();
            fleet["rescue_per_second"] = script.rescue_per_second.into();
            members.push(Member {
                host,
                relays,
                is_up: false,
                log_recovers_at: None,
            });
        }
        let mut team = Team {
            members,
            brokers,
            consumer,
            _servers: (minio, valkey),
            refusals: refusals.clone(),
            hooks: script.hooks,
            is_automatic: script.is_automatic,
            serial: 0,
            acked: BTreeMap::new(),
            forged: BTreeSet::new(),
            events: Vec::new(),
            rescued: Vec::new(),
            had_outage: false,
        };
        (0..3).try_for_each(|index| team.apply(Step::Start(index)))?;
        team.write_source(0, "POST", SOURCES)?;
        team.host(0).check_strict_report(true)?;
        Ok(team)
    }

    pub(super) fn wal(&self) -> Wal {
        if self.brokers.is_some() {
            Wal::Dual
        } else {
            Wal::Disk
        }
    }

    fn host(&self, index: usize) -> &Host {
        &self.members[index].host
    }

    fn indexes(&self, is_up: bool) -> Vec<usize> {
        (0..3)
            .filter(|index| self.members[*index].is_up == is_up)
            .collect()
    }

    /// The row of node `index` in the list of a running node other than it.
    fn row(&self, index: usize) -> Result<Value> {
        let asked = self.indexes(true).into_iter().find(|other| *other != index);
        let nodes = self
            .host(asked.context("no other node runs")?)
            .get("/v1/fleet/nodes")?;
        let mut rows = nodes["items"].as_array().into_iter().flatten();
        Ok(rows
            .find(|row| row["id"] == self.host(index).id)
            .cloned()
            .unwrap_or_default())
    }

    fn until_row(&self, index: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut row = Value::Null;
        let waited = until(&format!("node {} {what}", self.host(index).id), || {
            row = self.row(index)?;
            Ok(holds(&row))
        });
        waited.with_context(|| row.to_string()).map(|()| row)
    }

    pub(super) fn apply(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Send => {
                for index in self.indexes(true) {
                    self.send(index, "event", self.hooks)?;
                }
            }
            Step::Forge => self
                .indexes(true)
                .into_iter()
                .try_for_each(|index| self.forge(index))?,
            Step::Reject(index) => {
                let ids = self.send(index, REJECTED, 2)?;
                until("the dead letters", || {
                    let dead = self.host(index).get("/v1/dlq?limit=1000")?.to_string();
                    Ok(ids.iter().all(|id| dead.contains(id)))
                })?;
            }
            Step::Change(index) => {
                self.consumer.state().version += 1;
                self.write_source(index, "PUT", &format!("{SOURCES}/pay"))?;
            }
            Step::Destroy(index) | Step::Crash(index) => {
                self.prepare_loss(index)?;
                self.had_outage = true;
                self.set_down(index);
                let member = &mut self.members[index];
                member.host.kill()?;
                if step == Step::Destroy(index) {
                    member.host.lose()?;
                }
            }
            Step::Lose(index) => self.lose(index)?,
            Step::Stop(index) => {
                self.set_down(index);
                self.members[index].host.stop()?;
            }
            Step::Start(index) => {
                let member = &mut self.members[index];
                member.host.serve()?;
                member.host.command("backup now")?;
                member.is_up = true;
                self.until_connected()?;
            }
            Step::KillRescuerOf(index) => {
                let is_midway = |row: &Value| row["rescue"]["copied"].as_u64() > Some(0);
                let row = self.until_row(index, "to be partly rescued", is_midway)?;
                ensure!(
                    row["rescue"]["state"] == "running",
                    "the rescue ended too early: {row}"
                );
                let rescuer = (0..3).find(|other| row["rescue"]["by"] == self.host(*other).id);
                let rescuer = rescuer.context("the rescuer is unknown")?;
                self.members[rescuer].host.kill()?;
                self.set_down(rescuer);
                self.set_rescue_rate(self.hooks)?;
                self.settle()?;
                self.apply(Step::Start(rescuer))?;
            }
            Step::Cut(index) => self.cut(index)?,
            Step::Retire(index) => {
                let member = &mut self.members[index];
                member.host.command("node retire --drain 0s")?;
                member.host.until_exited()?;
                self.set_down(index);
            }
            Step::Settle => self.settle()?,
            Step::Trim => self.trim()?,
        }
        Ok(())
    }

    fn set_rescue_rate(&mut self, per_second: u64) -> Result<()> {
        for member in &mut self.members {
            member.host.config["fleet"]["rescue_per_second"] = per_second.into();
            if member.is_up {
                member.host.reload()?;
            }
        }
        Ok(())
    }

    fn set_down(&mut self, index: usize) {
        self.members[index].is_up = false;
        if self.is_automatic {
            self.events.push(Event::Absent(index));
        }
    }

    fn lose(&mut self, index: usize) -> Result<()> {
        let queue = self.host(index).status()?["queue"].take();
        let count = |name: &str| queue[name].as_u64().unwrap_or(0);
        let undelivered = count("waiting") + count("dead");
        ensure!(
            count("waiting") > 0,
            "the node has no waiting hook to lose: {queue}"
        );
        self.apply(Step::Destroy(index))?;
        let row = self.until_rescued(index)?;
        let copied = row["rescue"]["copied"].as_u64().unwrap_or(0);
        ensure!(
            copied >= undelivered,
            "the node had {undelivered} undelivered hooks, but fewer were rescued: {row}"
        );
        self.rescued.push(copied);
        Ok(())
    }

    /// Waits until every running node has every other in its view.
    fn until_connected(&self) -> Result<()> {
        until("the nodes to see each other", || {
            for index in self.indexes(true) {
                let status = self.host(index).get("/v1/status?scope=fleet")?;
                let answered = status["scope"]["answered"].as_array().map_or(0, Vec::len);
                let settings = &self.host(index).get("/v1/fleet/nodes")?["settings"];
                if answered < self.indexes(true).len() || settings["state"] != "current" {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Writes the source with its current URL. Every running node must then have it.
    fn write_source(&self, index: usize, method: &str, path: &str) -> Result<()> {
        let url = format!(
            "http://{}/{}",
            self.consumer.address(),
            self.consumer.state().version
        );
        let source = json!({
            "name": "pay", "provider": "github", "secret": SECRET, "on_verify_failure": "quarantine",
            "sinks": [{ "name": "app", "type": "http", "url": url, "allow_unsigned": true }],
        });
        let (status, body) = http::request(
            self.host(index).admin,
            method,
            path,
            &source.to_string(),
            TIMEOUT,
        )?;
        ensure!(status < 300, "{method} {path} answered {status}: {body}");
        let revision = serde_json::from_str::<Value>(&body)?["revision"].clone();
        until("every node to apply the change", || {
            let revisions = self
                .indexes(true)
                .into_iter()
                .map(|index| self.host(index).get(&format!("{SOURCES}/pay")));
            Ok((revisions.collect::<Result<Vec<_>>>()?.iter())
                .all(|own| own["revision"] == revision))
        })
    }

    /// Sends a hook, and again after an excused refusal. Returns the status and the hook's id.
    fn post(&self, index: usize, body: &str, secret: &str) -> Result<(u16, String)> {
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
            body.as_bytes(),
        );
        let request = format!(
            "POST /webhooks/acme/pay HTTP/1.1\r\nhost: drill\r\ncontent-length: {}\r\nx-github-event: push\r\n\
             x-github-delivery: {body}\r\nx-hub-signature-256: sha256={}\r\n\r\n{body}",
            body.len(),
            hex::encode(tag)
        );
        let (status, answer) = self.host(index).send(&request)?;
        let is_recovering = self.members[index]
            .log_recovers_at
            .is_some_and(|end| Instant::now() < end);
        if !self.refusals.check(status, &answer, is_recovering)? {
            std::thread::sleep(RETRY_DELAY);
            return self.post(index, body, secret);
        }
        let answer: Value = serde_json::from_str(&answer)?;
        Ok((status, answer["id"].as_str().unwrap_or_default().into()))
    }

    fn send(&mut self, index: usize, kind: &str, count: u64) -> Result<Vec<String>> {
        self.events.push(Event::Acked(index, count as usize));
        let send = |_| {
            self.serial += 1;
            let body = format!("{kind}-{}", self.serial);
            let (status, id) = self.post(index, &body, SECRET)?;
            ensure!(status != 202, "a genuine hook was quarantined");
            self.acked.insert(body, id.clone());
            Ok(id)
        };
        (0..count).map(send).collect()
    }

    fn forge(&mut self, index: usize) -> Result<()> {
        self.serial += 1;
        let (status, id) =
            self.post(index, &format!("forged-{}", self.serial), "another-secret")?;
        ensure!(status == 202, "a forged hook got {status}");
        self.forged.insert(id);
        // Only a backup protects a quarantined hook.
        let host = self.host(index);
        host.command("backup now")?;
        until("the quarantine's backup", || {
            Ok(host.status()?["queue"]["quarantined_not_backed_up"] == 0)
        })?;
        host.command("backup now").map(drop)
    }

    /// `disk` mode loses what no backup has, so the drill takes one.
    fn prepare_loss(&self, index: usize) -> Result<()> {
        if !self.is_automatic {
            let own = self.host(index).status()?["queue"]["waiting"].clone();
            self.until_row(index, "to report its backlog", |row| row["waiting"] == own)?;
        }
        match self.wal() {
            Wal::Dual => Ok(()),
            Wal::Disk => self.host(index).command("backup now").map(drop),
        }
    }

    /// In `disk` mode, the rescue of a node that has not stopped cleanly must report a possible loss.
    fn until_rescued(&mut self, index: usize) -> Result<Value> {
        let is_over = |row: &Value| {
            matches!(row["state"].as_str(), Some("rescued" | "retired"))
                || row["rescue"]["state"] == "incomplete"
        };
        let row = self.until_row(index, "to be rescued", is_over)?;
        let faults = row["rescue"]["faults"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let is_expected =
            |fault: &Value| self.wal() == Wal::Disk && fault.to_string().contains("disk mode");
        ensure!(
            faults.iter().all(is_expected),
            "the rescue is incomplete: {row}"
        );
        let may_have_lost =
            self.wal() == Wal::Disk && row["stopped"] == false && row["state"] != "retired";
        ensure!(
            !may_have_lost || !faults.is_empty(),
            "the possible loss is not reported: {row}"
        );
        self.events.push(Event::Rescued(index));
        Ok(row)
    }

    fn settle(&mut self) -> Result<()> {
        self.indexes(false)
            .into_iter()
            .try_for_each(|index| self.until_rescued(index).map(drop))
    }

    fn cut(&mut self, index: usize) -> Result<()> {
        // A node that is cut off from a log in the store accepts no hooks.
        let (before, during) = if is_bucket(&self.brokers) {
            (self.hooks, 0)
        } else {
            (0, self.hooks)
        };
        self.send(index, "event", before)?;
        self.members[index]
            .relays
            .iter()
            .for_each(|relay| relay.set_cut(true));
        self.send(index, "event", during)?;
        self.events.push(Event::Absent(index));
        let copied = self.until_rescued(index)?["rescue"]["copied"].as_u64();
        self.send(index, "event", during)?;
        self.events.push(Event::Absent(index));
        if self.wal() == Wal::Dual && during > 0 {
            let has_more = |row: &Value| {
                row["state"] == "rescued" && row["rescue"]["copied"].as_u64() > copied
            };
            self.until_row(index, "to be rescued again", has_more)?;
        }
        self.members[index]
            .relays
            .iter()
            .for_each(|relay| relay.set_cut(false));
        self.members[index].log_recovers_at =
            is_bucket(&self.brokers).then(|| Instant::now() + LOG_RECOVERY);
        self.until_row(index, "to be live", |row| row["state"] == "live")?;
        self.until_connected()
    }

    fn trim(&mut self) -> Result<()> {
        self.settle()?;
        for index in self.indexes(false) {
            let (id, host) = (&self.host(index).id, self.host(self.indexes(true)[0]));
            if self.row(index)?["rescue"]["state"] == "incomplete" {
                host.command(&format!("node rescue {id} --allow-gap"))?;
            }
            host.command(&format!("node retire {id}"))?;
            self.members[index].host.lose()?;
        }
        self.back_up_to_head()?;
        self.brokers
            .iter_mut()
            .try_for_each(|brokers| brokers.trim_all())?;
        self.back_up_to_head()
    }

    /// Retention must leave the records after each running node's newest backup.
    fn back_up_to_head(&self) -> Result<()> {
        for index in self
            .indexes(true)
            .into_iter()
            .filter(|_| self.wal() == Wal::Dual)
        {
            let (host, mut head) = (self.host(index), None);
            until("the node's offset to reach the head", || {
                let view = host.get("/v1/wal")?;
                head = head.or(view["intake"]["head"].as_u64());
                let next = view["intake"]["offset"].as_u64().map_or(0, |at| at + 1);
                Ok(head.is_some_and(|head| next >= head))
            })?;
            host.command("backup now")?;
        }
        Ok(())
    }

    /// Repairs the consumer and resends the dead letters through one node. Returns a summary and
    /// whether the script has passed.
    pub(super) fn finish(&mut self) -> Result<(String, bool)> {
        if self.is_automatic {
            self.settle()?;
        }
        let (up, mut reported) = (self.indexes(true), 0);
        for index in self
            .indexes(false)
            .into_iter()
            .filter(|_| !self.is_automatic)
        {
            let row = self.until_row(index, "to be silent", |row| row["state"] == "silent")?;
            let (status, hooks) = (
                self.host(up[0]).status()?,
                row["undelivered"].as_u64().unwrap_or(0),
            );
            let is_named = status["problems"]
                .to_string()
                .contains(&format!("{hooks} undelivered hooks"));
            ensure!(
                is_named && status["healthy"] == false,
                "status hides the node: {status}"
            );
            reported += hooks as usize;
        }
        self.until_connected()?;
        self.consumer.state().is_up = true;
        let host = self.host(up[0]);
        let is_empty = |queues: &[&str]| {
            let status = host.get("/v1/status?scope=fleet")?;
            let answered = status["scope"]["answered"].as_array();
            Ok(answered.is_some_and(|all| all.len() == up.len())
                && queues.iter().all(|queue| status["queue"][queue] == 0))
        };
        until("the nodes to deliver their hooks", || {
            is_empty(&["waiting"])
        })?;
        let body = json!({ "kind": "dlq", "per_second": 1000 }).to_string();
        let path = "/v1/replays?scope=fleet";
        let (status, response) = http::request(host.admin, "POST", path, &body, TIMEOUT)?;
        ensure!(status < 300, "the replay got {status}: {response}");
        until("one replay to deliver all dead letters", || {
            is_empty(&["waiting", "dead"])
        })?;
        if self.had_outage {
            host.check_strict_report(false)?;
        }
        let quarantine = host
            .get("/v1/quarantine?scope=fleet&limit=1000")?
            .to_string();
        let unquarantined = self
            .forged
            .iter()
            .filter(|id| !quarantine.contains(*id))
            .count();
        let state = self.consumer.state();
        let missing = self
            .acked
            .keys()
            .filter(|body| !state.arrivals.contains_key(*body))
            .count();
        let forged = state
            .arrivals
            .keys()
            .filter(|body| !self.acked.contains_key(*body))
            .count();
        let is_changed = |(body, id): &(&String, &String)| {
            (state.arrivals.get(*body)).is_some_and(|ids| ids.iter().any(|other| other != *id))
        };
        let changed_ids = self.acked.iter().filter(is_changed).count();
        let repeats = state.deliveries - state.arrivals.len();
        let repeats_max = repeats_max(&self.events, [0, 1, 2].map(|index| up.contains(&index)));
        let mut summary = format!(
            "acked={} missing={missing} at_old_url={} forged_delivered={forged} \
             quarantined_missing={unquarantined} changed_ids={changed_ids} \
             repeats={repeats} (at most {repeats_max})",
            self.acked.len(),
            state.at_old_url,
        );
        for copied in &self.rescued {
            summary += &format!(" rescued_from_lost_host={copied}");
        }
        if !self.is_automatic {
            summary += &format!(" reported_by_status={reported}");
        }
        let excess = repeats.saturating_sub(repeats_max);
        let faults = state.at_old_url + forged + unquarantined + changed_ids + excess;
        Ok((
            summary,
            faults == 0 && missing == reported && (self.is_automatic || missing > 0),
        ))
    }
}
