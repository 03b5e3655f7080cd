//! The operator's commands.

use ankusa_wal::{HookId, Host};
use serde_json::{Value, json};

use super::World;
use super::ledger::{Answer, Erasure};
use super::process::Process;
use super::setup::{File, Sink, Source};

impl World {
    /// Sends a request to any node that serves.
    pub(super) async fn command(&self, method: &str, path: &str, body: Value) -> Option<Value> {
        self.pick(&self.serving())?
            .command(method, path, body)
            .await
    }

    /// Returns the problems, and records the losses that they name.
    pub(super) async fn read_status(&self, process: &Process) -> Option<Vec<Value>> {
        self.read_verdict(process).await;
        let began_ms = self.now_ms();
        let mut status = process.command("GET", "/v1/status", Value::Null).await?;
        self.check_status(process, began_ms, &status);
        let problems = std::mem::take(status["problems"].as_array_mut().unwrap());
        // A discard or an expiry is about a sink or a source, and excuses no loss of a host.
        let of_hosts = problems
            .iter()
            .filter(|problem| problem["subject"]["source"].is_null());
        for loss in of_hosts
            .map(|problem| &problem["loss"])
            .filter(|loss| !loss.is_null())
        {
            if self
                .ledger
                .borrow_mut()
                .losses
                .insert(serde_json::from_value(loss.clone()).unwrap())
            {
                self.note("loss named", loss);
            }
        }
        Some(problems)
    }

    /// Edits the file of a running node, and reloads it.
    pub(super) async fn reload(&self, process: &Process, file: File) {
        let file = File {
            cores: process.file.get().cores,
            ..file
        };
        if process.settled_file() == Some(file) {
            return;
        }
        self.note("reload", format_args!("{} {file:?}", process.id()));
        std::fs::write(
            self.file_path(process.host),
            self.file_text(process.host, file),
        )
        .unwrap();
        process.is_reloading.set(true);
        if process
            .command("POST", "/v1/config/reload", json!({}))
            .await
            .is_some()
        {
            process.file.set(file);
            process.is_reloading.set(false);
        }
    }

    pub(super) async fn back_up(&self) {
        for process in self.serving() {
            process.command("POST", "/v1/backups", json!({})).await;
        }
    }

    fn replay_rate(&self) -> serde_json::Value {
        if self.setup.choices.has("pacing") {
            json!("auto")
        } else {
            json!(200)
        }
    }

    pub(super) async fn replay(&self, kind: &str) {
        self.note("replay", kind);
        if kind == "quarantine" {
            self.release_ms.set(self.now_ms());
        }
        self.command(
            "POST",
            "/v1/replays",
            json!({ "kind": kind, "per_second": self.replay_rate() }),
        )
        .await;
    }

    pub(super) async fn replay_mismatches(&self) {
        self.note("replay", "mismatches");
        let job = json!({ "kind": "dlq", "reason": "mismatch" });
        self.command("POST", "/v1/replays", job).await;
    }

    /// Sends the finished hooks of a source again.
    pub(super) async fn resend(&self) {
        let kind = if self.setup.has_history && self.below(2) == 0 {
            "events"
        } else {
            "archive"
        };
        self.note("resend", kind);
        let since = self.processes.borrow()[0].wall_ms() - 8 * 3_600_000;
        self.command(
            "POST",
            "/v1/replays",
            json!({ "kind": kind, "source": "app", "since": since, "per_second": self.replay_rate() }),
        )
        .await;
    }

    /// Corrects the secret of one node, and releases the quarantine of all.
    pub(super) async fn release(&self, process: &Process) {
        self.reload(
            process,
            File {
                has_wrong_secret: false,
                ..process.file.get()
            },
        )
        .await;
        self.replay("quarantine").await;
    }

    pub(super) async fn pause(
        &self,
        process: &Process,
        source: &Source,
        sink: &Sink,
        paused: bool,
    ) {
        let path = format!("{}/sinks/{}", source.admin_path(), sink.name);
        self.note("pause", format_args!("{path} {paused}"));
        process
            .command("PATCH", &path, json!({ "paused": paused }))
            .await;
    }

    /// Erases some requests by the IDs in their responses, and some hooks by the IDs that consumers got.
    pub(super) async fn erase(&self) {
        let mut chosen: Vec<(HookId, Vec<usize>)> =
            self.ledger.borrow().contents.clone().into_iter().collect();
        for request in &self.ledger.borrow().requests {
            chosen.extend(
                request
                    .acks()
                    .map(|ack| (ack.request_id(), request.events.clone().collect())),
            );
        }
        chosen.retain(|_| self.below(6) == 0);
        self.erase_hooks(chosen).await;
    }

    /// Each ID comes with its events.
    pub(super) async fn erase_hooks(&self, chosen: Vec<(HookId, Vec<usize>)>) {
        if chosen.is_empty() {
            return;
        }
        for (id, events) in &chosen {
            self.note_events(events.iter().copied(), "erase", id);
            for event in events {
                self.ledger.borrow_mut().events[*event].is_unwanted = true;
            }
        }
        let ids = Value::from_iter(chosen.iter().map(|(id, _)| id.to_string()));
        let response = self
            .command("POST", "/v1/erasures", json!({ "ids": ids }))
            .await
            .unwrap_or_default();
        self.record_erasure(&response, chosen.into_iter().map(|(id, _)| id));
    }

    pub(super) fn record_erasure(&self, response: &Value, ids: impl Iterator<Item = HookId>) {
        if response["scope"]["unanswered"] == json!([]) {
            let erasure = Erasure {
                at_ms: self.now_ms(),
                answered: response["scope"]["answered"].clone(),
            };
            self.note("erased", &erasure.answered);
            for id in ids {
                self.ledger
                    .borrow_mut()
                    .erased
                    .entry(id)
                    .or_insert_with(|| erasure.clone());
            }
        }
    }

    /// Purges one delivery that a consumer has rejected.
    pub(super) async fn purge(&self) {
        let rejected: Vec<_> = (self
            .ledger
            .borrow()
            .events
            .iter()
            .flat_map(|event| &event.receipts))
        .filter(|receipt| receipt.answer == Answer::Rejected)
        .map(|receipt| (receipt.id, receipt.sink))
        .collect();
        let Some((id, sink)) = self.pick(&rejected) else {
            return;
        };
        self.purge_letter(id, sink).await;
    }

    pub(super) async fn purge_letter(&self, id: HookId, sink: &'static str) {
        let events = self.ledger.borrow().contents[&id].clone();
        self.note_events(
            events.iter().copied(),
            "purge",
            format_args!("{id} for {sink}"),
        );
        for event in events {
            self.ledger.borrow_mut().events[event].purged.push(sink);
        }
        self.command(
            "POST",
            "/v1/dlq/purge",
            json!({ "ids": [id.to_string()], "sink": sink }),
        )
        .await;
    }
}
