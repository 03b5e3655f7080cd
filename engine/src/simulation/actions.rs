//! The history of a run: rounds of requests, each followed by a fault or a command.

use std::rc::Rc;

use serde_json::json;

use super::consumers::BEHAVIORS;
use super::process::Process;
use super::setup::{DISCARD_AFTER_MS, File, PUBLISH_TIMEOUT_MS, REDIS_TIMEOUT_MS};
use super::{RESCUE_AFTER_MS, World};
use crate::node::running::Running;

const ROUNDS: usize = 7;
/// Long enough for a rescue to begin and end.
pub(super) const ABSENCE_MS: u64 = RESCUE_AFTER_MS + 1_500;
/// A step of all wall clocks. It exceeds the margin of a lost period.
const AGING_MS: i64 = 20 * 60 * 1000;
/// The default of `wal.stall_ms`.
const DISK_STALL_MS: u64 = 2_000;
/// The features that are actions, with their weights.
const ACTIONS: [(&str, usize); 22] = [
    ("lose", 3),
    ("kill", 2),
    ("power_cut", 3),
    ("disk_errors", 3),
    ("stop", 2),
    ("retire", 1),
    ("takeover", 1),
    ("two_replacements", 1),
    ("stall", 2),
    ("maintenance", 1),
    ("cut", 3),
    ("redis_reset", 1),
    ("erase", 3),
    ("purge", 1),
    ("cancel", 3),
    ("replay", 1),
    ("resend", 2),
    ("release", 3),
    ("reload", 2),
    ("pause", 1),
    ("backup", 1),
    ("consumers", 2),
];

impl World {
    /// Plays one seed.
    pub(super) async fn play(&self) {
        if self.has_bucket_log() {
            self.note("the log is in the bucket", "");
        }
        self.start_pull_consumers();
        self.start_balancer();
        self.make_mistake().await;
        if self.has_failed() {
            return;
        }
        (0..self.setup.nodes).for_each(|at| self.start(at, self.any_file()));
        let has_backup = |process: &&Rc<Process>| {
            process.cores.borrow()[0]
                .services
                .backups
                .newest()
                .is_some()
        };
        if !self
            .until(10_000, || {
                self.serving().iter().filter(has_backup).count() == self.setup.nodes
            })
            .await
        {
            return self.violate("the nodes do not start".into());
        }
        for source in self.setup.sources.iter().filter(|source| source.is_managed) {
            let path = format!("/v1/tenants/{}/sources", source.tenant);
            self.command("POST", &path, source.settings(&self.setup, File::default()))
                .await
                .unwrap();
            // A node that the others have not listed yet reads the change from the settings log.
            let has_source = |core: &Rc<Running>| {
                core.config()
                    .managed
                    .get(source.tenant, source.name)
                    .is_some()
            };
            let is_applied = || {
                self.serving()
                    .iter()
                    .all(|process| process.cores.borrow().iter().all(has_source))
            };
            if !self.until(5_000, is_applied).await {
                return self.violate("a node does not learn of a new source".into());
            }
        }
        if self.setup.choices.has("small_volume") {
            self.work_on_small_volume().await;
        }
        self.are_backups_slow
            .set(self.setup.choices.has("slow_backups"));
        self.change_consumers();
        let mut aged_ms = 0;
        for _ in 0..ROUNDS {
            self.send_requests().await;
            if self.setup.choices.has("old_hooks") && self.below(3) == 0 {
                aged_ms += AGING_MS;
                self.age(aged_ms).await;
            }
            if self.setup.choices.has("late_requests") {
                self.send_later(self.below(self.setup.nodes as u64) as usize);
            }
            self.act().await;
            self.sleep_ms(self.pick(&[0, 10, 100, 600]).unwrap()).await;
            self.check_stores();
            self.check_node_reports().await;
            if self.setup.has_history && self.below(3) == 0 {
                self.check_search().await;
            }
            if self.has_failed() {
                return;
            }
        }
        if self.setup.sinks().any(|(_, sink)| sink.discards()) {
            self.sleep_ms(DISCARD_AFTER_MS).await;
        }
        self.settle().await;
        for _ in 0..3 {
            self.check_search().await;
        }
    }

    /// Stands for a quiet period, in which the nodes take backups.
    async fn age(&self, total_ms: i64) {
        self.sleep_ms(50).await;
        self.note("clocks advance", format_args!("{AGING_MS} ms"));
        self.sim.shift_wall_ms(total_ms);
        self.back_up().await;
        self.sleep_ms(150).await;
    }

    fn change_consumers(&self) {
        self.behavior.set(self.pick(&BEHAVIORS).unwrap());
        self.note("consumers", format_args!("{:?}", self.behavior.get()));
    }

    async fn act(&self) {
        let hosts = Vec::from_iter((0..self.setup.nodes).filter(|at| !self.is_abandoned(*at)));
        let at = self.pick(&hosts).unwrap_or(0);
        let Some(process) = self.hosts[at].process() else {
            return self.act_on_absent(at).await;
        };
        let is_useful = |action| match action {
            "lose" => hosts.len() > 1,
            "resend" => self.setup.has_archive,
            "redis_reset" => self.setup.has_fleet_dedupe,
            "release" => self
                .setup
                .sources
                .iter()
                .any(|source| source.on_verify_failure == Some("quarantine")),
            _ => true,
        };
        let actions = ACTIONS
            .into_iter()
            .filter(|(action, _)| self.setup.choices.has(action) && is_useful(*action));
        let actions = Vec::from_iter(
            actions.flat_map(|(action, weight)| std::iter::repeat_n(action, weight)),
        );
        let Some(action) = self.pick(&actions) else {
            return;
        };
        self.perform(action, &process).await;
        // What a command has just changed is in no backup.
        let fault = self.pick(&["lose", "lose", "kill", "power_cut"]).unwrap();
        if [
            "erase",
            "cancel",
            "replay",
            "release",
            "reload",
            "disk_errors",
        ]
        .contains(&action)
            && self.below(3) == 0
            && actions.contains(&fault)
        {
            self.sleep_ms(self.pick(&[1, 30, 300]).unwrap()).await;
            self.perform(fault, &process).await;
        }
    }

    async fn perform(&self, action: &str, process: &Rc<Process>) {
        let (at, id) = (process.host, process.id());
        match action {
            "lose" if self.below(4) == 0 => self.hosts[at].requests_left.set(Some(self.below(150))),
            "lose" => self.lose(at),
            "kill" => {
                self.note("kill", id);
                process.kill();
                if self.below(3) > 0 {
                    self.restart(at).await;
                }
            }
            "power_cut" => {
                (0..3).for_each(|_| self.send_request(process));
                self.sim.sleep_us(self.below(1_500)).await;
                self.note("power cut", id);
                process.kill();
                process.device.lose_writes(None);
                self.restart(at).await;
            }
            "disk_errors" if process.is_serving() && !process.is_leaving() => {
                let ms = self.pick(&[2, 30, 600]).unwrap();
                self.note("disk errors", format_args!("{id} for {ms} ms"));
                process.device.fails_until_ms.set(self.now_ms() + ms);
                (0..3).for_each(|_| self.send_request(process));
                self.sleep_ms(ms).await;
            }
            "disk_errors" => {}
            "stop" => {
                self.stop(process).await;
                match self.below(5) {
                    0 => {}
                    1 | 2 => self.retire_by_peer(at).await,
                    _ => self.restart(at).await,
                }
            }
            "retire" => {
                self.note("retire", id);
                self.ledger
                    .borrow_mut()
                    .retirements_ms
                    .entry(at)
                    .or_default()
                    .push(self.now_ms());
                if process
                    .command("POST", "/v1/fleet/retire", json!({ "drain_ms": 100 }))
                    .await
                    .is_some()
                {
                    process
                        .retire_ms
                        .set(process.retire_ms.get().or(Some(self.now_ms())));
                }
                self.until(self.below(4_000), || process.is_dead.get())
                    .await;
            }
            "takeover" if self.has_bucket_log() && self.below(2) == 0 => {
                self.take_over_frozen(process).await
            }
            "takeover" => self.take_over(process).await,
            "two_replacements" => self.replace_twice(at).await,
            "stall" => self.stall(process).await,
            "maintenance" => self.maintain().await,
            "cut" => self.cut(at),
            "redis_reset" => {
                self.note("Redis loses its keys", "");
                self.redis.take();
            }
            "erase" => self.erase().await,
            "resend" => self.resend().await,
            "purge" => self.purge().await,
            "cancel" => self.cancel(process).await,
            "replay" => self.replay("dlq").await,
            "release" => self.release(process).await,
            "reload" => self.reload(process, self.any_file()).await,
            "pause" => {
                let (source, sink) = self.pick(&Vec::from_iter(self.setup.sinks())).unwrap();
                self.pause(process, source, sink, self.below(3) > 0).await;
            }
            "backup" => {
                self.note("backup", id);
                process.command("POST", "/v1/backups", json!({})).await;
            }
            "consumers" => self.change_consumers(),
            _ => unreachable!("{action} is not an action"),
        }
    }

    async fn act_on_absent(&self, at: usize) {
        match self.below(6) {
            0 => self.sleep_ms(ABSENCE_MS).await,
            1 => self.retire_by_peer(at).await,
            2 if self.setup.choices.has("erase") => self.erase().await,
            _ => self.restart(at).await,
        }
    }

    async fn retire_by_peer(&self, at: usize) {
        let node = json!({ "node": self.hosts[at].id });
        self.note("rescue", &node);
        self.command("POST", "/v1/fleet/rescues", node.clone())
            .await;
        self.sleep_ms(self.pick(&[100, 1_200, 2_000]).unwrap())
            .await;
        if self
            .command("POST", "/v1/fleet/retire", node.clone())
            .await
            .is_some()
        {
            self.note("retired by a peer", node);
            if self.below(2) == 0 {
                self.return_unseen(at).await;
            }
        }
    }

    /// Starts a host without the store, and loses it once it has accepted hooks.
    async fn return_unseen(&self, at: usize) {
        let host = &self.hosts[at];
        host.store
            .0
            .set(host.store.0.get().max(self.now_ms() + 8_000));
        self.start(at, self.any_file());
        let is_serving = || host.process().is_some_and(|process| process.is_serving());
        if self.until(7_000, is_serving).await {
            self.note("unseen return", host.id);
            self.send_request(&host.process().unwrap());
            self.sleep_ms(100).await;
            self.lose(at);
        }
    }

    /// Starts a host that has no process, sometimes during an outage.
    async fn restart(&self, at: usize) {
        if self.below(3) == 0 && self.setup.choices.has("cut") {
            self.cut(at);
        }
        self.start(at, self.any_file());
        let is_serving = || {
            self.hosts[at]
                .process()
                .is_some_and(|process| process.is_serving())
        };
        if self.until(1_500, is_serving).await {
            let process = self.hosts[at].process().unwrap();
            self.read_status(&process).await;
            // Before its first backup is complete.
            if self.below(4) == 0 && self.setup.choices.has("lose") {
                self.send_request(&process);
                self.sleep_ms(5).await;
                self.lose(at);
            }
        }
    }

    fn cut(&self, at: usize) {
        let (host, until_ms) = (&self.hosts[at], self.now_ms() + 200 + self.below(4_000));
        let (what, links) = match self.below(6) {
            0 | 1 => ("from the store", vec![&host.store]),
            2 => (
                "with all others from the store",
                self.hosts.iter().map(|host| &host.store).collect(),
            ),
            3 => self
                .pick(&[
                    ("from the log", vec![&host.log]),
                    ("from Redis", vec![&host.redis]),
                ])
                .unwrap(),
            4 => ("from its peers", vec![&host.peers]),
            _ => ("from everything", host.links().into()),
        };
        self.note(
            "cut",
            format_args!("{} {what} until {until_ms} ms", host.id),
        );
        links
            .into_iter()
            .for_each(|link| link.0.set(link.0.get().max(until_ms)));
        if self.setup.is_dual {
            (0..2).for_each(|_| self.send_later(at));
        }
    }

    /// Pauses the disk, the log or Redis for less than its timeout.
    async fn stall(&self, process: &Rc<Process>) {
        let host = &self.hosts[process.host];
        // It would prolong the recovery from an earlier fault.
        self.sleep_ms(self.recovered_ms(process).saturating_sub(self.now_ms()))
            .await;
        let mut stalls = vec![("disk", &process.device.stall, DISK_STALL_MS)];
        if self.setup.is_dual {
            stalls.push(("log", &host.log_stall, PUBLISH_TIMEOUT_MS));
        }
        if self.setup.has_fleet_dedupe {
            stalls.push(("Redis", &host.redis_stall, REDIS_TIMEOUT_MS));
        }
        let (what, stall, timeout_ms) = self.pick(&stalls).unwrap();
        // The rest of the timeout is for the request itself.
        let ms = timeout_ms * 7 / 10;
        self.note("stall", format_args!("{what} of {} for {ms} ms", host.id));
        stall.until_ms.set(self.now_ms() + ms);
        for _ in 0..3 {
            self.send_request(process);
            self.sleep_ms(timeout_ms / 3).await;
        }
    }

    /// Stops each node in turn for longer than the others wait before they rescue it.
    async fn maintain(&self) {
        self.note("maintenance", "");
        for process in self.serving() {
            self.stop(&process).await;
            self.sleep_ms(ABSENCE_MS).await;
            self.start(process.host, process.file.get());
            self.until(2_000, || {
                self.hosts[process.host]
                    .process()
                    .is_some_and(|new| new.is_serving())
            })
            .await;
            self.check_stores();
        }
    }
}
