//! The routes for dead letters and quarantined hooks under `compat: reference`. Runs on the admin core.
//!
//! They return the data of the default, *native* API in the form of the *reference*, the Elixir Ankusa.

use std::collections::{BTreeMap, VecDeque};

use ankusa_api::{DeadLetterPurge, DeadLetters, QuarantinePurge};
use serde_json::{Value, json};

use super::bodies::{Deleted, Entries};
use super::{Call, PAGE_MAX, limit, period, rename};
use crate::input::{Query, invalid};
use crate::reply::{self, Refused, Reply};

/// The most native pages that one request reads.
const PAGES_MAX: usize = 100;

impl Call<'_> {
    /// Visits the selected dead letters, newest first, while `visit` returns true. Returns whether all were
    /// visited. As in the reference, `since` and `until` apply to the time at which a delivery became a dead
    /// letter.
    async fn scan_dead_letters(
        &self,
        query: &Query<'_>,
        mut visit: impl FnMut(Value) -> bool,
    ) -> Result<bool, Refused> {
        let (period, mut filter) = (period(query)?, self.source_filter(query, PAGE_MAX)?);
        for _ in 0..PAGES_MAX {
            let items = self.next_page(&mut filter).await?;
            let died_at = |item: &Value| item["died_at"].as_u64().unwrap_or(0);
            // The list is sorted only by whole seconds, so the scan may stop only once a page begins in an earlier
            // second than the period.
            let is_past = items
                .first()
                .is_some_and(|item| died_at(item) / 1000 < period.start() / 1000);
            if !items
                .into_iter()
                .filter(|item| period.contains(&died_at(item)))
                .all(&mut visit)
            {
                return Ok(false);
            }
            if is_past || filter["cursor"].is_null() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn source_filter(&self, query: &Query<'_>, limit: usize) -> Result<Value, Refused> {
        let mut filter = json!({ "tenant": query.get("tenant"), "limit": limit });
        self.select_source(query.get("source_id"), &mut filter)?;
        Ok(filter)
    }

    /// The native view of a dead letter's hook; null if the hook is gone or cannot be read.
    async fn hook_of(&self, item: &Value) -> Value {
        let path = format!("/v1/hooks/{}", item["id"].as_str().unwrap_or_default());
        self.native("GET", &path, &Value::Null)
            .await
            .unwrap_or_default()
    }

    fn translate_item(&self, item: &mut Value) {
        item["source"] = json!(self.source_id(item["tenant"].as_str(), item["source"].as_str()));
        rename(
            item,
            &[
                ("source", "source_id"),
                ("tenant", "tenant_id"),
                ("died_at", "dead_lettered_at"),
            ],
        );
    }

    pub(super) async fn list_dead_letters(&self) -> Result<Reply, Refused> {
        let query = self.query(&["source_id", "tenant", "since", "until", "limit"])?;
        let limit = limit(&query, 100, PAGE_MAX)?;
        let must_count = query.get("since").or(query.get("until")).is_some();
        let (mut entries, mut count) = (Vec::new(), 0);
        self.scan_dead_letters(&query, |item| {
            count += 1;
            entries.extend((count <= limit).then_some(item));
            must_count || count < limit
        })
        .await?;
        let total = match must_count {
            true => Some(count as u64),
            false => {
                let filter = self.source_filter(&query, 1)?;
                self.native::<DeadLetters>("GET", self.path(), &filter)
                    .await?
                    .total
            }
        };
        for entry in &mut entries {
            let hook = self.hook_of(entry).await;
            // The hook may have been delivered since it was listed. Typed clients require a number.
            entry["size"] = json!(hook["size"].as_u64().unwrap_or(0));
            entry["content_type"] = hook["content_type"].clone();
            self.translate_item(entry);
        }
        Ok(reply::ok(&Entries {
            tenant: None,
            total,
            entries,
        }))
    }

    /// Purges the oldest of the selected dead letters. Like any purge by a filter, it leaves out the mismatches.
    pub(super) async fn delete_dead_letters(&self) -> Result<Reply, Refused> {
        const KEYS: [&str; 6] = ["source_id", "tenant", "since", "until", "limit", "all"];
        let query = self.query(&KEYS)?;
        // A purge cannot be undone, so a forgotten filter must not select everything.
        if query.flag("all")? == KEYS[..4].iter().any(|key| query.get(key).is_some()) {
            return Err(invalid("all"));
        }
        let limit = limit(&query, PAGE_MAX, PAGE_MAX)?;
        let (mut oldest, mut has_more) = (VecDeque::new(), false);
        let is_complete = self
            .scan_dead_letters(&query, |item| {
                if item["reason"] != "mismatch" {
                    oldest.push_front(item);
                }
                has_more |= oldest.len() > limit;
                oldest.truncate(limit);
                true
            })
            .await?;
        let (mut by_sink, mut deleted, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), 0, 0);
        for item in &oldest {
            bytes += self.hook_of(item).await["size"].as_u64().unwrap_or(0);
            by_sink
                .entry(["tenant", "sink"].map(|key| item[key].as_str()))
                .or_default()
                .push(&item["id"]);
        }
        for (names, ids) in by_sink {
            let mut purge = json!({ "ids": ids });
            for (key, name) in ["tenant", "sink"].into_iter().zip(names) {
                if let Some(name) = name {
                    purge[key] = json!(name);
                }
            }
            let done: DeadLetterPurge = self.native("POST", "/v1/dlq/purge", &purge).await?;
            deleted += done.purged;
            has_more |= done.next.is_some();
        }
        Ok(reply::ok(&Deleted {
            deleted,
            bytes,
            unarchived: (),
            more: has_more || !is_complete,
        }))
    }

    /// Lists or deletes quarantined hooks.
    pub(super) async fn quarantine(&self, method: &str) -> Result<Reply, Refused> {
        let query = self.query(&[
            "source_id",
            "tenant",
            "id",
            "since",
            "until",
            "limit",
            "all",
        ])?;
        let limit = match method {
            "GET" => limit(&query, 100, PAGE_MAX)?,
            _ => limit(&query, 1000, 10_000)?,
        };
        let mut filter = self.source_filter(&query, limit)?;
        for key in ["id", "since", "until", "all"] {
            filter[key] = json!(query.get(key));
        }
        if method == "DELETE" {
            let done: QuarantinePurge = self.native(method, self.path(), &filter).await?;
            return Ok(reply::ok(&done));
        }
        // A native page can have fewer than `limit` items although more follow, so further pages are read.
        let mut entries = self.next_page(&mut filter).await?;
        while entries.len() < limit && !filter["cursor"].is_null() {
            entries.extend(self.next_page(&mut filter).await?);
        }
        entries.truncate(limit);
        entries
            .iter_mut()
            .for_each(|entry| self.translate_item(entry));
        Ok(reply::ok(&Entries {
            entries,
            ..Entries::default()
        }))
    }
}
