//! The node-wide facts: `store.json`, its checksum, and its copy.
//!
//! Each file is replaced atomically, the copy first, so that a crash leaves either the old facts or the
//! new ones in each, and the copy lacks nothing. Blocking.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{GaveUp, HomeError, io_error, sync_dir};
use crate::disk::flush;
use crate::mutations;

/// The newest format in `store.json` that this release reads. Format 2 adds keyed rows and
/// quarantined hooks, and must be recorded before the first of them is written.
pub const STORE_FORMAT: u32 = 2;

/// The format of a new store, which release 0.1.0 can open.
const INITIAL_FORMAT: u32 = 1;

/// Where the facts are.
pub(super) const STORE_FILE: &str = "store.json";
/// Where they are once more, for an operator to put back.
pub(super) const COPY_FILE: &str = "store.json.copy";
/// The member that holds the checksum of all others.
const SUM: &str = "crc32";

/// Where the store's content came from; `Fresh` and `Restored` stay until a boot has come
/// through replay and republish once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreOrigin {
    /// Created empty.
    Fresh,
    /// Written by a restore.
    Restored,
    /// Has been through a whole boot.
    Existing,
}

/// The node-wide facts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreFacts {
    /// Format version.
    pub format: u32,
    /// The store's identity, in every segment.
    pub uuid: HexBytes,
    /// Key of the dedupe hashes.
    pub hash_key: HexBytes,
    /// Shards of the store.
    pub shards: u16,
    /// How often the store was restored.
    pub incarnation: u32,
    /// Where its content came from.
    pub origin: StoreOrigin,
    /// The intake node id, once stamped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intake_node: Option<String>,
    /// The intake partition, once stamped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intake_partition: Option<u32>,
    /// The intake log's identity, once stamped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intake_log: Option<String>,
    /// Where its last backup went.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backed_up_to: Option<String>,
    /// What shards gave up, until the intake log was read for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gave_up: Vec<GaveUp>,
}

impl StoreFacts {
    /// Of a store that is not there yet; its identity and hash key are drawn when it is made.
    pub fn fresh(shards: u16) -> StoreFacts {
        StoreFacts {
            format: INITIAL_FORMAT,
            uuid: HexBytes([0; 16]),
            hash_key: HexBytes([0; 16]),
            shards: shards.max(1),
            incarnation: 1,
            origin: StoreOrigin::Fresh,
            intake_node: None,
            intake_partition: None,
            intake_log: None,
            backed_up_to: None,
            gave_up: Vec::new(),
        }
    }
}

/// Sixteen bytes, written as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HexBytes(pub [u8; 16]);

impl Serialize for HexBytes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(self.0))
    }
}

impl<'de> Deserialize<'de> for HexBytes {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        match crate::HookId::parse(&text) {
            Some(id) if text.len() == 32 => Ok(HexBytes(id.0)),
            _ => Err(serde::de::Error::custom("not 32 hexadecimal digits")),
        }
    }
}

/// Reads the facts; `None` where there is no file.
pub(super) fn read(dir: &Path) -> Result<Option<StoreFacts>, HomeError> {
    let file = dir.join(STORE_FILE);
    match fs::read(&file) {
        Ok(bytes) => parse(&bytes).map(Some).map_err(|fault| match fault {
            Fault::Newer(got) => HomeError::Newer { file, got },
            Fault::Damaged(why) => HomeError::Unreadable {
                remedy: remedy(dir),
                file,
                why,
            },
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(io_error("reading", &file, source)),
    }
}

/// What to do when `store.json` is damaged or gone.
pub(super) fn remedy(dir: &Path) -> String {
    let copy = dir.join(COPY_FILE);
    let is_whole = fs::read(&copy).is_ok_and(|bytes| parse(&bytes).is_ok());
    match is_whole {
        true => format!(
            "restore it from its copy: cp {} {}",
            copy.display(),
            dir.join(STORE_FILE).display()
        ),
        false => "put it back from a backup of the directory, or restore the node".into(),
    }
}

enum Fault {
    Newer(u32),
    Damaged(String),
}

fn parse(bytes: &[u8]) -> Result<StoreFacts, Fault> {
    let damaged = |e: serde_json::Error| Fault::Damaged(e.to_string());
    let mut value: Value = serde_json::from_slice(bytes).map_err(damaged)?;
    let format = value.get("format").and_then(Value::as_u64);
    if let Some(format) = format.filter(|format| *format > u64::from(STORE_FORMAT)) {
        return Err(Fault::Newer(u32::try_from(format).unwrap_or(u32::MAX)));
    }
    let sum = value.as_object_mut().and_then(|all| all.shift_remove(SUM));
    let facts: StoreFacts = serde_json::from_value(value).map_err(damaged)?;
    // Files of the first builds have none.
    if sum.is_some_and(|sum| sum != checksum(&facts)) {
        return Err(Fault::Damaged("checksum mismatch".into()));
    }
    if facts.shards == 0 {
        return Err(Fault::Damaged("shards is 0".into()));
    }
    Ok(facts)
}

/// Of the facts, not of the text: white space and the order of members do not count.
fn checksum(facts: &StoreFacts) -> Value {
    let text = serde_json::to_vec(facts).unwrap_or_default();
    format!("{:08x}", crc32fast::hash(&text)).into()
}

/// Makes up for a copy that is absent, damaged or older, as a crash or the first builds leave it.
pub(super) fn keep_copy(dir: &Path, facts: &StoreFacts) {
    let [file, copy] = [STORE_FILE, COPY_FILE].map(|name| fs::read(dir.join(name)).ok());
    let has_sum = file
        .as_ref()
        .and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok());
    if file == copy && has_sum.is_some_and(|value| value.get(SUM).is_some()) {
        return;
    }
    if let Err(error) = write(dir, facts) {
        tracing::warn!(%error, "cannot update {COPY_FILE}");
    }
}

/// Replaces the facts, durably.
pub(super) fn write(dir: &Path, facts: &StoreFacts) -> Result<(), HomeError> {
    let file = dir.join(STORE_FILE);
    let failed = |e: serde_json::Error| io_error("writing", &file, e.into());
    let mut value = serde_json::to_value(facts).map_err(failed)?;
    value[SUM] = checksum(facts);
    let text = format!("{value:#}\n");
    replace(dir, COPY_FILE, &text)?;
    replace(dir, STORE_FILE, &text)
}

fn replace(dir: &Path, name: &str, text: &str) -> Result<(), HomeError> {
    let file = dir.join(name);
    let temporary = dir.join(format!("{name}.new"));
    // IMPORTANT: file, fsync, rename, fsync of the directory, in this order.
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut out = options
        .open(&temporary)
        .map_err(|e| io_error("creating", &temporary, e))?;
    out.write_all(text.as_bytes())
        .and_then(|()| flush::sync_all(&out))
        .map_err(|e| io_error("writing", &temporary, e))?;
    mutations::point("home.written");
    fs::rename(&temporary, &file).map_err(|e| io_error("renaming to", &file, e))?;
    mutations::point("home.renamed");
    sync_dir(dir)
}
