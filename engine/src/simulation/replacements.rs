//! Replacements that start while another process has their node ID.

use std::rc::Rc;

use super::World;
use super::process::Process;

/// How long a node may take to notice that another one owns its backups.
const NOTICE_MS: u64 = 6_000;

impl World {
    pub(super) fn start_replacement(&self, old: &Process) -> Rc<Process> {
        self.replace_disk(old.host);
        self.start(old.host, self.any_file());
        let new = self.hosts[old.host].process().unwrap();
        new.has_rival.set(!old.owns_backups.get());
        new
    }

    /// Starts a replacement while the old process still accepts hooks, and then loses the old one.
    pub(super) async fn take_over(&self, old: &Rc<Process>) {
        self.note("takeover", old.id());
        let new = self.start_replacement(old);
        for _ in 0..=self.below(6) {
            self.sleep_ms(self.below(600)).await;
            if old.is_serving() {
                self.send_request(old);
            }
            if new.has_rival.get() {
                self.send_request(&new);
            }
        }
        old.kill();
        self.resolve_race(&new).await;
    }

    /// Loses a host, and starts two replacements, of which either can restore last.
    pub(super) async fn replace_twice(&self, at: usize) {
        self.lose(at);
        let host = &self.hosts[at];
        let until_ms = self.now_ms() + self.pick(&[0, 300]).unwrap();
        self.note(
            "two replacements",
            format_args!("{} without the store until {until_ms} ms", host.id),
        );
        host.store.0.update(|ms| ms.max(until_ms));
        self.start(at, self.any_file());
        let first = host.process().unwrap();
        self.sleep_ms(self.pick(&[0, 20, 300]).unwrap()).await;
        self.take_over(&first).await;
    }

    /// Whether the other of two replacements has taken the node ID.
    pub(super) fn has_lost_race(&self, process: &Process) -> bool {
        process.has_rival.get() && self.hosts[process.host].owner_disk.get() + 1 == process.disk
    }

    /// If the winner of a race is the process that is gone, the other must report that. It is then restored again.
    pub(super) async fn resolve_race(&self, process: &Rc<Process>) {
        let outage_ms = self.hosts[process.host]
            .store
            .0
            .get()
            .saturating_sub(self.now_ms());
        let is_resolved = || !self.has_lost_race(process) || process.is_dead.get();
        if self.until(outage_ms + NOTICE_MS, is_resolved).await {
            return self.resolve_newer_backup(process).await;
        }
        process
            .command("POST", "/v1/backups", serde_json::json!({}))
            .await;
        self.until(NOTICE_MS, is_resolved).await;
        let problems = self.read_status(process).await.unwrap_or_default();
        if is_resolved() {
            return self.resolve_newer_backup(process).await;
        }
        let advice = serde_json::Value::from(problems).to_string();
        self.note("lost race", process.id());
        if !advice.contains("intake_superseded") && !advice.contains("prefix_shared") {
            return self.violate(format!(
                "a node does not report that it has lost its ID: {advice}"
            ));
        }
        self.restore_again(process).await;
    }

    /// The loser of a race can have taken backups first. The winner must not replace them, because only they have
    /// the loser's quarantined hooks. It must report that, and is then restored again.
    async fn resolve_newer_backup(&self, winner: &Rc<Process>) {
        let is_earlier_owner = |other: &Rc<Process>| {
            other.host == winner.host && other.disk + 1 == winner.disk && other.owns_backups.get()
        };
        if !winner.has_rival.get() || !self.processes.borrow().iter().any(is_earlier_owner) {
            return;
        }
        let last_backup = || {
            let (_, ended, last) = winner.cores.borrow().first()?.services.backups.runs();
            (ended > 0).then_some(last)
        };
        self.until(NOTICE_MS, || {
            winner.is_dead.get() || last_backup().is_some()
        })
        .await;
        let error = last_backup().and_then(|last| last.error);
        if !matches!(error, Some(("backup_ahead", _))) {
            return;
        }
        let Some(problems) = self.read_status(winner).await else {
            return;
        };
        self.note("newer backup", winner.id());
        let advice = serde_json::Value::from(problems).to_string();
        if !advice.contains("backup_ahead") {
            return self.violate(format!("a node does not report a newer backup: {advice}"));
        }
        self.restore_again(winner).await;
    }

    async fn restore_again(&self, process: &Rc<Process>) {
        let at = process.host;
        self.stop(process).await;
        // It could not take a final backup.
        process.has_stopped_cleanly.set(false);
        self.replace_disk(at);
        self.start(at, self.any_file());
    }
}
