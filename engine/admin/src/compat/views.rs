//! The routes for health, metrics, the audit trail and sources under `compat: reference`. Runs on the admin core.
//!
//! They return the data of the default, *native* API in the form of the *reference*, the Elixir Ankusa.

use ankusa_api::Ready;
use ankusa_config::compat::{RENAMED_IN_SINK, sink_secret, source_entry};
use ankusa_config::placeholder;
use ankusa_net::types::StatusCode;
use ankusa_runtime::metrics::CONTENT_TYPE;
use serde_json::{Value, json};

use super::bodies::{AuditPage, Entries};
use super::{Call, PAGE_MAX, bytes_of, json_of, limit, period, rename};
use crate::reply::{self, Refused, Reply};
use crate::{managed, views};

/// Gauges that are also exported under the reference's name.
const METRIC_ALIASES: [(&str, &str); 3] = [
    (
        "ankusa_dispatch_oldest_due_age_seconds",
        "ankusa_queue_oldest_due_age_seconds",
    ),
    ("ankusa_store_free_bytes", "ankusa_disk_free_bytes"),
    ("ankusa_quarantine_hooks", "ankusa_quarantine_entries"),
];

/// Members that a native audit row can lack, and that typed clients require to be strings.
const AUDIT_STRINGS: [&str; 4] = ["remote_ip", "before_hash", "after_hash", "request_id"];

impl Call<'_> {
    pub(super) async fn health(&self) -> Result<Reply, Refused> {
        let mut health = views::health(&self.admin.core);
        health.roles = ["dispatch", "edge", "storage"].map(String::from).into();
        Ok(reply::ok(&health))
    }

    /// `/health` or `/ready` for a caller without the token, who does not get error texts.
    pub(super) async fn open_probe(&self, probe: &str) -> Result<Reply, Refused> {
        if probe == "health" {
            return self.health().await;
        }
        let ready = views::ready(&self.admin.core, &self.admin.services).await;
        Ok(reply::json_with(
            ready.status(),
            &json!({ "store": json_of::<Ready>(ready).await.store }),
        ))
    }

    pub(super) async fn metrics(&self) -> Result<Reply, Refused> {
        let native = bytes_of(self.unchanged().await?).await;
        let native = String::from_utf8_lossy(&native);
        let mut text = native.to_string();
        for (name, alias) in METRIC_ALIASES {
            let is_of_family =
                |line: &&str| line.split([' ', '{']).take(3).any(|word| word == name);
            text.extend(
                native
                    .split_inclusive('\n')
                    .filter(is_of_family)
                    .map(|line| line.replacen(name, alias, 1)),
            );
        }
        Ok(reply::text(StatusCode::OK, CONTENT_TYPE, text))
    }

    pub(super) async fn audit(&self) -> Result<Reply, Refused> {
        let query = self.query(&[
            "since", "until", "actor", "action", "tenant", "limit", "cursor",
        ])?;
        let (limit, period) = (limit(&query, 100, PAGE_MAX)?, period(&query)?);
        let mut page = json!({ "limit": 200, "cursor": query.get("cursor") });
        let mut entries = Vec::new();
        while entries.len() <= limit {
            for mut row in self.next_page(&mut page).await? {
                let at_ms = row["at"].as_u64().unwrap_or(0);
                row["at"] = json!(
                    jiff::Timestamp::from_millisecond(at_ms as i64)
                        .unwrap_or_default()
                        .to_string()
                );
                if row["action"] == "replay.start" {
                    row["action"] = json!("replay.create");
                }
                for key in AUDIT_STRINGS {
                    if row[key].is_null() {
                        row[key] = json!("");
                    }
                }
                let matches = |key: &str| query.get(key).is_none_or(|wanted| row[key] == wanted);
                if period.contains(&at_ms) && ["actor", "action", "tenant"].into_iter().all(matches)
                {
                    entries.push(row);
                }
            }
            if page["cursor"].is_null() {
                break;
            }
        }
        let next_cursor = (entries.len() > limit).then(|| entries[limit - 1]["seq"].to_string());
        entries.truncate(limit);
        Ok(reply::ok(&AuditPage {
            entries,
            next_cursor,
        }))
    }

    /// Lists all sources of the tenant in one response, because the reference does not page this list.
    pub(super) async fn list_sources(&self, tenant: &str) -> Result<Reply, Refused> {
        self.query(&[])?;
        let (mut page, mut entries) = (json!({ "limit": 200 }), Vec::new());
        loop {
            let views = self.next_page(&mut page).await?;
            entries.extend(views.iter().map(source_entry));
            if page["cursor"].is_null() {
                let list = reply::encode(&Entries {
                    tenant: Some(tenant),
                    ..Entries::default()
                });
                let list = reply::fill(self.admin.core.host(), list, "entries", entries).await;
                return Ok(reply::json_text(StatusCode::OK, list));
            }
        }
    }

    /// Shows, creates or replaces a source.
    pub(super) async fn source(&self, method: &str) -> Result<Reply, Refused> {
        let view: Value = match method {
            "GET" => json_of(self.unchanged().await?).await,
            _ => self
                .native(method, self.path(), &self.source_settings()?)
                .await
                .map_err(|refused| self.with_written_key(refused))?,
        };
        let status = if method == "POST" {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        };
        let mut entry = source_entry(&view);
        if !view["warnings"][0].is_null() {
            entry["warnings"] = view["warnings"].clone();
        }
        Ok(reply::json_with(status, &entry))
    }

    /// The reference has other names for some keys of a sink. If the request used such a name, this puts it back into
    /// the error text, in place of the native name.
    fn with_written_key(&self, mut refused: Refused) -> Refused {
        let body = String::from_utf8_lossy(self.request.body());
        for (written, native) in RENAMED_IN_SINK.iter().filter(|(key, _)| body.contains(key)) {
            for (_, text) in &mut refused.members {
                *text = text.replace(&format!("].{native}"), &format!("].{written}"));
            }
        }
        refused
    }

    fn source_settings(&self) -> Result<Value, Refused> {
        let mut body = self.body(&[&managed::MEMBERS[..], &["tenant"]].concat())?;
        // A `tenant` in the body is ignored, because the path names the tenant.
        body.shift_remove("tenant");
        if !body.contains_key("provider") {
            body.entry("verify")
                .or_insert_with(|| json!({ "type": "none" }));
        }
        for sink in body
            .get_mut("sinks")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            rename(sink, RENAMED_IN_SINK);
            if let Some(sink) = sink.as_object_mut() {
                sink.shift_remove("inline_max_bytes");
                sink.get_mut("secret")
                    .into_iter()
                    .for_each(translate_secret);
            }
        }
        Ok(Value::Object(body))
    }
}

fn translate_secret(secret: &mut Value) {
    match secret {
        // A placeholder is an example value in place of a real secret. It is not converted, so that the native route
        // can still recognize and refuse it.
        Value::String(text) if placeholder::in_secret(text).is_some() => {}
        Value::String(text) => *text = sink_secret(text),
        Value::Number(number) => *secret = json!(sink_secret(&number.to_string())),
        Value::Array(secrets) => secrets.iter_mut().for_each(translate_secret),
        _ => {}
    }
}
