//! The operator cancels waiting deliveries.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{Value, json};

use super::World;
use super::process::Process;
use super::stored::{Stage, Stored};

fn is_waiting(row: &Stored) -> bool {
    matches!(row.stage, Stage::Due | Stage::Blocked) && row.is_durable()
}

impl World {
    /// Cancels some deliveries of one sink on all nodes, wherever the dispatchers have them.
    pub(super) async fn cancel(&self, process: &Rc<Process>) {
        let Some(jobs) = process.command("GET", "/v1/replays", Value::Null).await else {
            return;
        };
        (0..3).for_each(|_| self.send_request(process));
        self.sleep_ms(self.pick(&[2, 5, 20, 100]).unwrap()).await;
        let mut rows = self.stored_events().await;
        rows.retain(|(_, row)| is_waiting(row));
        let Some((_, first)) = self.pick(&rows) else {
            return;
        };
        let sink = &first.sink;
        rows.retain(|(_, row)| row.sink == *sink && (row.id == first.id || self.below(4) > 0));
        let ids = BTreeSet::from_iter(rows.iter().map(|(_, row)| row.id));
        for id in &ids {
            let events = self.ledger.borrow().contents[id].clone();
            self.note_events(
                events.iter().copied(),
                "cancel",
                format_args!("{id} for {sink}"),
            );
            for event in events {
                self.ledger.borrow_mut().events[event]
                    .cancelled
                    .push(sink.clone());
            }
        }
        let ids = Value::from_iter(ids.iter().map(ToString::to_string));
        let request = json!({ "ids": ids, "sink": sink });
        let Some(done) = process.command("POST", "/v1/hooks/cancel", request).await else {
            return;
        };
        for (member, kind) in [
            ("cancelled", "cancelled"),
            ("running", "cancelled while running"),
        ] {
            if done[member] != 0 {
                self.count(kind);
            }
        }
        // A replay makes dead letters due again, and so does a duplicate if one has died by itself meanwhile.
        let may_replay = jobs["items"]
            .as_array()
            .unwrap()
            .iter()
            .any(|job| job["state"] == "running");
        rows.retain(|(event, _)| !self.source_of(*event).choices.has("on_duplicate"));
        if !may_replay && done["next"].is_null() && done["scope"]["unanswered"] == json!([]) {
            self.check_cancelled(process, &rows, done["running"].as_u64().unwrap());
        }
    }

    /// Of the selected deliveries, only those with a running attempt may still wait.
    fn check_cancelled(&self, process: &Process, selected: &[(usize, Rc<Stored>)], running: u64) {
        let key = |row: &Stored| (row.host, row.id, row.seq, row.sink.clone());
        let mut left = process.stored();
        left.retain(|row| is_waiting(row) && selected.iter().any(|(_, own)| key(own) == key(row)));
        if left.len() as u64 > running {
            self.violate(format!(
                "{} cancelled deliveries still wait on {}, but only {running} were running",
                left.len(),
                process.id()
            ));
        }
    }
}
