//! Stores settings in shard 0 and puts them into effect. Runs on core 0.
//!
//! A *setting* is a managed source, a rate limit override or the pause of a sink. The prefix of its key selects its
//! table. A change takes effect only after it is durable, and the numbers of its new sinks are durable before that.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_config::Config;
use ankusa_config::managed::ManagedSource;
use ankusa_config::rate_limits::RateLimit;
use ankusa_cores::Core;
use ankusa_wal::{Host, State, TableId};
use serde_json::Value;

use super::replica::{HEAD, Row};
use super::{LIMIT, PAUSE, PENDING_PAUSE, SOURCE, SettingsError, pauses};
use crate::managed::{self, Change};
use crate::source_cipher::SourceCipher;

/// The limits on the rows that are committed together.
const GROUP_BYTES: usize = 64 << 10;
const GROUP_ROWS: usize = 128;

/// The tables by key prefix. A row is stored without the prefix. The last entry matches every key.
const TABLES: [(&str, TableId); 3] = [
    (SOURCE, table::SOURCES),
    (LIMIT, table::LIMITS),
    ("", table::SETTINGS),
];

/// What a row changes in the running node.
enum Effect {
    Source(Change),
    Limit(String, Option<RateLimit>),
    Pause(String, Option<bool>),
    PendingPause(String, bool),
}

/// Returns all rows of this node's copy of the settings, with the sources decrypted. Leaves out pending pauses.
pub(super) fn read(config: &Config, state: &State) -> BTreeMap<String, Vec<u8>> {
    let mut rows = BTreeMap::new();
    for (prefix, table) in TABLES {
        let text = |key| format!("{prefix}{}", String::from_utf8_lossy(key));
        let stored = state.table(table).iter();
        rows.extend(stored.map(|(key, value)| (text(key), value.to_vec())));
    }
    rows.retain(|key, _| !key.starts_with(PENDING_PAUSE));
    let (cipher, count) = (SourceCipher::of(config), rows.len());
    rows.retain(|key, row| {
        let Some(key) = key.strip_prefix(SOURCE) else {
            return true;
        };
        let json = cipher.decode(key.as_bytes(), row).map(Cow::into_owned);
        json.map(|json| *row = json).is_ok()
    });
    if rows.len() < count {
        // Some sources could not be decrypted. Without the `head` row, the node reads the whole settings log again,
        // which has them.
        rows.remove(HEAD);
    }
    rows
}

/// Writes `rows` in order, in one or more groups, and applies them on every core. `last` is written in
/// the last group.
///
/// # Cancel safety
/// Must not be dropped: the store would have a change that is not in effect.
pub(super) async fn write(
    core: &Rc<Core>,
    mut rows: Vec<Row>,
    mut last: Batch,
) -> Result<(), SettingsError> {
    loop {
        let mut bytes = 0;
        let is_full = |(_, value): &Row| {
            bytes += value.as_ref().map_or(0, Vec::len);
            bytes > GROUP_BYTES
        };
        let end = rows.iter().take(GROUP_ROWS).position(is_full);
        let end = end.map_or(GROUP_ROWS, |at| at + 1);
        // Up to two rows beyond the limit go into the last group too, so that the rows of a single change are committed
        // together with `last`, which has its audit record.
        if rows.len() <= end + 2 {
            return write_group(core, rows, std::mem::take(&mut last)).await;
        }
        write_group(core, rows.drain(..end).collect(), Batch::default()).await?;
    }
}

async fn write_group(
    core: &Rc<Core>,
    rows: Vec<Row>,
    mut batch: Batch,
) -> Result<(), SettingsError> {
    let mut effects = Vec::new();
    let cipher = SourceCipher::of(&core.config());
    for (key, value) in rows {
        effects.extend(effect(core, &key, value.as_deref())?);
        let mut tables = TABLES.iter();
        let found = tables.find_map(|(prefix, table)| Some((*table, key.strip_prefix(prefix)?)));
        match (found, value) {
            (Some((table, key)), Some(json)) if table == table::SOURCES => {
                batch.put(table, key, cipher.encode(key.as_bytes(), &json))
            }
            (Some((table, key)), Some(value)) => batch.put(table, key, value),
            (Some((table, key)), None) => batch.delete(table, key),
            (None, _) => {}
        }
        if core.host().must_yield() {
            core.host().yield_now().await;
        }
    }
    let new_sources = effects.iter().filter_map(|effect| match effect {
        Effect::Source(change) => change.new.clone(),
        _ => None,
    });
    managed::number_everywhere(core, new_sources.collect()).await?;
    let home = core.home().map_err(|_| RowError::Unavailable)?;
    home.commit.write_rows(batch).await?;
    let config = core.config();
    let (mut sources, mut sinks) = (Vec::new(), Vec::new());
    for effect in effects {
        match effect {
            Effect::Source(change) => sources.push(change),
            Effect::Limit(tenant, limit) => core.rate_limits().set_override(&tenant, limit),
            Effect::Pause(sink, paused) => {
                config.managed.pauses().set(&sink, paused);
                sinks.push(sink);
            }
            Effect::PendingPause(sink, is_pending) => {
                config.managed.pauses().set_pending(&sink, is_pending);
                sinks.push(sink);
            }
        }
    }
    let activated = managed::activate(core, sources).await;
    Ok(pauses::refresh(core, sinks).await.and(activated)?)
}

fn effect(core: &Core, key: &str, row: Option<&[u8]>) -> Result<Option<Effect>, SettingsError> {
    let value = || row.map(|row| serde_json::from_slice::<Value>(row).unwrap_or_default());
    let unusable = |why: String| SettingsError::Unusable(key.into(), why);
    Ok(Some(if let Some(path) = key.strip_prefix(SOURCE) {
        let (tenant, name) = path.split_once('/').unwrap_or_default();
        let read = |row: Value| {
            let revision = row["revision"].as_u64().unwrap_or_default();
            let read = ManagedSource::read(tenant, name, revision, &row["settings"]);
            read.map(|(source, _)| Arc::new(source))
        };
        Effect::Source(Change {
            tenant: tenant.into(),
            name: name.into(),
            old: core.config().managed.get(tenant, name),
            new: (value().map(read).transpose()).map_err(|error| unusable(error.to_string()))?,
        })
    } else if let Some(tenant) = key.strip_prefix(LIMIT) {
        let read = |row: Value| RateLimit::from_json(&row.as_object().cloned().unwrap_or_default());
        let limit = value().map(read).transpose();
        Effect::Limit(
            tenant.into(),
            limit.map_err(|error| unusable(error.to_string()))?,
        )
    } else if let Some(sink) = key.strip_prefix(PAUSE) {
        Effect::Pause(sink.into(), value().and_then(|row| row.as_bool()))
    } else if let Some(sink) = key.strip_prefix(PENDING_PAUSE) {
        Effect::PendingPause(sink.into(), row.is_some())
    } else {
        return Ok(None);
    }))
}
