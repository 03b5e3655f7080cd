//! The objects in `fleet=shared/nodes/`. One listing shows every node. Blocking.
//!
//! | name | content |
//! |---|---|
//! | `<id>=heartbeat-<number>-<digest>-<tag>` | A [`Heartbeat`]. The tag signs the name, so that a listing is enough to see that a node is live. |
//! | `<id>=rescue-<number>` | A [`Record`]. Creating the next number takes or renews the lease. |
//! | `<id>=retired-<number>` | A [`Retirement`] |
//!
//! In a versioned bucket each deleted heartbeat leaves a marker that slows down listings. There, a node *announces*
//! itself in `nodes/` once an hour, and writes the other heartbeats to `heartbeats/<hour>/`. The number of a heartbeat
//! is its time by the writer's clock. A reader takes the hour from the number of the announcement, so the clocks need
//! not agree.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_runtime::objects::{Objects, StoreError};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::Heartbeat;
use crate::keys::{Invalid, Keys, signer};
use crate::place::{Place, SHARED, is_node_id};
use crate::rescue::record::Record;
use crate::retire::Retirement;

const DIR: &str = "nodes";
const HOUR_MS: u64 = 3_600_000;
const TAG_DIGITS: usize = 32;
/// How many heartbeats and rescue records of a node are kept. With two, a reader can still fetch what it has just
/// listed.
const KEPT: usize = 2;

/// The result of reading an object: `None` if it does not exist, and an inner error if it is invalid.
pub(crate) type Read<T> = Result<Option<Result<T, Invalid>>, StoreError>;

pub(crate) struct Directory<'a> {
    objects: Objects,
    keys: &'a Keys,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Beat {
    pub(super) number: u64,
    /// A hash of the members of the heartbeat that rarely change. It leaves out the counts.
    pub(super) digest: String,
    name: String,
    /// The hour of its directory. `None` for an announcement.
    hour: Option<u64>,
}

pub(super) fn hour_of(number: u64) -> u64 {
    number / HOUR_MS
}

fn dir_of(hour: Option<u64>) -> String {
    hour.map_or_else(|| DIR.into(), |hour| format!("heartbeats/{hour}"))
}

/// The objects of one node, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(super) beats: BTreeSet<Beat>,
    /// The heartbeats whose names do not verify.
    pub(super) unverified: BTreeSet<Beat>,
    pub(crate) rescues: BTreeSet<u64>,
    pub(crate) retirements: BTreeSet<u64>,
}

impl Names {
    pub(crate) fn has_beat_after(&self, number: u64) -> bool {
        self.beats.last().is_some_and(|beat| beat.number > number)
    }

    /// The newest heartbeat in `nodes/`.
    pub(super) fn announcement(&self) -> Option<&Beat> {
        self.beats.iter().rfind(|beat| beat.hour.is_none())
    }
}

impl<'a> Directory<'a> {
    pub(crate) fn of(place: &'a Place) -> Directory<'a> {
        Directory {
            objects: place.objects(SHARED),
            keys: &place.keys,
        }
    }

    /// Lists the objects of each node, by its ID. Of the heartbeats, it lists only the announcements.
    pub(crate) fn list(&self) -> Result<BTreeMap<String, Names>, StoreError> {
        self.list_dir(None)
    }

    fn list_dir(&self, hour: Option<u64>) -> Result<BTreeMap<String, Names>, StoreError> {
        Ok(parse(self.keys, self.objects.list(&dir_of(hour))?, hour))
    }

    /// Adds the heartbeats since their announcement to the nodes that `is_wanted` selects, with one
    /// request for each hour.
    pub(super) fn add_recent(
        &self,
        nodes: &mut BTreeMap<String, Names>,
        is_wanted: impl Fn(&str, &Beat) -> bool,
    ) -> Result<(), StoreError> {
        let hour = |(id, names): (&String, &Names)| {
            let beat = names.announcement()?;
            (self.objects.is_bucket() && is_wanted(id, beat)).then(|| hour_of(beat.number))
        };
        for hour in BTreeSet::from_iter(nodes.iter().filter_map(hour)) {
            for (id, recent) in self.list_dir(Some(hour))? {
                if let Some(names) = nodes.get_mut(&id) {
                    names.beats.extend(recent.beats);
                    names.unverified.extend(recent.unverified);
                }
            }
        }
        Ok(())
    }

    fn read_in<T: DeserializeOwned>(&self, hour: Option<u64>, name: &str) -> Read<T> {
        let bytes = self.objects.get(&format!("{}/{name}", dir_of(hour)))?;
        Ok(bytes.map(|bytes| self.keys.open(name, &bytes)))
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Read<T> {
        self.read_in(None, name)
    }

    fn create_in(
        &self,
        hour: Option<u64>,
        name: &str,
        body: &impl serde::Serialize,
    ) -> Result<bool, StoreError> {
        self.objects.check_mounted(None)?;
        let path = format!("{}/{name}", dir_of(hour));
        self.objects.create(&path, &self.keys.sign(name, body))
    }

    fn create(&self, name: &str, body: &impl serde::Serialize) -> Result<bool, StoreError> {
        self.create_in(None, name, body)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.objects.remove(&format!("{DIR}/{name}"))
    }

    fn remove_beat(&self, beat: &Beat) -> Result<(), StoreError> {
        (self.objects).remove(&format!("{}/{}", dir_of(beat.hour), beat.name))
    }

    pub(super) fn heartbeat(&self, beat: &Beat) -> Read<Heartbeat> {
        self.read_in(beat.hour, &beat.name)
    }

    /// Writes a heartbeat. If the store is a directory, every heartbeat is an announcement.
    pub(super) fn add_heartbeat(
        &self,
        id: &str,
        number: u64,
        heartbeat: &Heartbeat,
        is_announcement: bool,
    ) -> Result<(), StoreError> {
        let name = beat_name(self.keys, id, number, &heartbeat.digest());
        let hour = (self.objects.is_bucket() && !is_announcement).then(|| hour_of(number));
        self.create_in(hour, &name, heartbeat).map(drop)
    }

    /// Deletes the old heartbeats of this node.
    pub(super) fn prune(&self, id: &str, names: &Names) -> Result<(), StoreError> {
        let (announcements, recent): (Vec<_>, Vec<_>) =
            names.beats.iter().rev().partition(|b| b.hour.is_none());
        let current = announcements.first().map(|beat| hour_of(beat.number));
        let old = [announcements, recent].map(|beats| beats.into_iter().skip(KEPT));
        for beat in old.into_iter().flatten().chain(&names.unverified) {
            let hour = Some(hour_of(beat.number));
            // Readers find the heartbeats of an hour only through its announcement, so they are deleted before it.
            if self.objects.is_bucket() && beat.hour.is_none() && hour != current {
                let left = self.list_dir(hour)?.remove(id).unwrap_or_default();
                (left.beats.union(&left.unverified)).try_for_each(|beat| self.remove_beat(beat))?;
            }
            self.remove_beat(beat)?;
        }
        Ok(())
    }

    pub(crate) fn rescue(&self, id: &str, number: u64) -> Read<Record> {
        self.read(&format!("{id}=rescue-{number}"))
    }

    /// Writes the record after `number`. Returns false if another node has done so first.
    pub(crate) fn append_rescue(
        &self,
        id: &str,
        number: u64,
        record: &Record,
    ) -> Result<bool, StoreError> {
        let next = number.saturating_add(1);
        let is_created = self.create(&format!("{id}=rescue-{next}"), record)?;
        if let Some(old) = next.checked_sub(KEPT as u64).filter(|_| is_created) {
            // If the deletion fails, the old record remains and has no effect.
            let _ = self.remove(&format!("{id}=rescue-{old}"));
        }
        Ok(is_created)
    }

    /// The kinds of a node's newest objects that are invalid.
    pub(crate) fn verify(
        &self,
        id: &str,
        names: &Names,
    ) -> Result<Vec<(&'static str, Invalid)>, StoreError> {
        let beat = names.beats.last().max(names.unverified.last());
        let newest = [
            ("heartbeat", beat.map(|beat| beat.name.clone())),
            (
                "rescue record",
                names.rescues.last().map(|n| format!("{id}=rescue-{n}")),
            ),
            (
                "retirement",
                names
                    .retirements
                    .last()
                    .map(|n| format!("{id}=retired-{n}")),
            ),
        ];
        let mut invalid = Vec::new();
        // The heartbeat of a retired node is skipped. It is not signed again after a key rotation, so it would be
        // reported as invalid.
        for (what, name) in newest
            .into_iter()
            .skip(usize::from(!names.retirements.is_empty()))
        {
            if let Some(name) = name
                && let Some(Err(why)) = self.read::<IgnoredAny>(&name)?
            {
                invalid.push((what, why));
            }
        }
        Ok(invalid)
    }

    /// Whether a rescue record or a retirement is signed with the key that this node signs with.
    pub(super) fn has_current_key(
        &self,
        id: &str,
        kind: &str,
        number: u64,
    ) -> Result<bool, StoreError> {
        let bytes = self.objects.get(&format!("{DIR}/{id}={kind}-{number}"))?;
        Ok(bytes.is_none_or(|bytes| signer(&bytes) == Some(self.keys.id())))
    }

    pub(crate) fn retirement(&self, id: &str, number: u64) -> Read<Retirement> {
        self.read(&format!("{id}=retired-{number}"))
    }

    pub(crate) fn add_retirement(
        &self,
        id: &str,
        number: u64,
        retirement: &Retirement,
    ) -> Result<(), StoreError> {
        self.create(&format!("{id}=retired-{number}"), retirement)
            .map(drop)
    }

    pub(crate) fn remove_retirements(&self, id: &str) -> Result<(), StoreError> {
        let numbers = self.list()?.remove(id).unwrap_or_default().retirements;
        (numbers.iter()).try_for_each(|number| self.remove(&format!("{id}=retired-{number}")))
    }
}

fn beat_name(keys: &Keys, id: &str, number: u64, digest: &str) -> String {
    let name = format!("{id}=heartbeat-{number}-{digest}");
    let tag = keys.tag(&[b"name", name.as_bytes()]);
    format!("{name}-{}", &tag[..TAG_DIGITS])
}

/// Groups the names of a listing by node. Ignores names of other forms, which a later release may use.
fn parse(keys: &Keys, names: Vec<String>, hour: Option<u64>) -> BTreeMap<String, Names> {
    let mut nodes: BTreeMap<String, Names> = BTreeMap::new();
    for name in names {
        let Some((id, rest)) = name.split_once('=').filter(|(id, _)| is_node_id(id)) else {
            continue;
        };
        let parts: Vec<&str> = rest.split('-').collect();
        // An object with a huge number is ignored, so that the numbers after it cannot overflow.
        let number = parts.get(1).and_then(|text| text.parse::<u64>().ok());
        let Some(number) = number.filter(|number| *number < 1 << 62) else {
            continue;
        };
        let node = nodes.entry(id.into()).or_default();
        match parts[..] {
            ["heartbeat", _, digest, tag] => {
                let signed = &name.as_bytes()[..name.len() - tag.len() - 1];
                let beats = match keys.verifies(&[b"name", signed], tag, TAG_DIGITS) {
                    true => &mut node.beats,
                    false => &mut node.unverified,
                };
                beats.insert(Beat {
                    number,
                    digest: digest.into(),
                    name: name.clone(),
                    hour,
                })
            }
            ["rescue", _] => node.rescues.insert(number),
            ["retired", _] => node.retirements.insert(number),
            _ => false,
        };
    }
    nodes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::keys::for_test;

    #[test]
    fn a_heartbeat_counts_only_under_its_own_name_and_key() {
        let (keys, other) = (for_test(&["a"]), for_test(&["b"]));
        let name = beat_name(&keys, "n-1", 7, "ab");
        let names = vec![
            name.replace("-7-", "-8-"),
            name.replace("n-1", "n-2"),
            beat_name(&other, "n-1", 9, "ab"),
            name,
            "n-1=rescue-10".into(),
            "n-1=rescue-9".into(),
            format!("n-1=rescue-{}", u64::MAX),
            "../x=rescue-1".into(),
        ];
        let nodes = parse(&keys, names, None);
        let numbers = |beats: &BTreeSet<Beat>| beats.iter().map(|b| b.number).collect::<Vec<_>>();
        assert_eq!(nodes.keys().collect::<Vec<_>>(), ["n-1", "n-2"]);
        assert_eq!(numbers(&nodes["n-1"].beats), [7]);
        assert_eq!(numbers(&nodes["n-1"].unverified), [8, 9]);
        assert_eq!(nodes["n-1"].rescues.last(), Some(&10));
        assert!(nodes["n-2"].beats.is_empty());
    }

    /// Asserts that `read` has every member of `stored`, with the same value.
    fn assert_keeps(read: &Value, stored: &Value, path: &str) {
        let members: Vec<_> = match stored {
            Value::Object(map) => (map.iter())
                .map(|(name, value)| (name.clone(), read.get(name), value))
                .collect(),
            Value::Array(items) if !items.is_empty() => (items.iter().enumerate())
                .map(|(index, value)| (index.to_string(), read.get(index), value))
                .collect(),
            _ => return assert_eq!(read, stored, "{path}"),
        };
        for (name, read, stored) in members {
            let path = format!("{path}/{name}");
            let read = read.unwrap_or_else(|| panic!("{path} is not read"));
            assert_keeps(read, stored, &path);
        }
    }

    /// Readers ignore unknown members, so a renamed field would silently get its default.
    #[test]
    fn every_member_of_the_objects_of_release_0_3_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let archive = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/fixtures/fleet-0.3.0.tar.gz"
        );
        let nodes = "backup/fleet=shared/nodes";
        let mut tar = std::process::Command::new("tar");
        tar.args(["-xmzf", archive, nodes]).current_dir(&dir);
        assert!(tar.status().unwrap().success());

        let keys = for_test(&["a-key-of-some-length", "an-old-key-of-some-length"]);
        let mut kinds = BTreeSet::new();
        for file in std::fs::read_dir(dir.path().join(nodes)).unwrap() {
            let file = file.unwrap();
            let name = file.file_name().into_string().unwrap();
            let bytes = std::fs::read(file.path()).unwrap();
            let kind = name.split(['=', '-']).nth(1).unwrap();
            let read = match kind {
                "heartbeat" => json!(keys.open::<Heartbeat>(&name, &bytes).unwrap()),
                "rescue" => json!(keys.open::<Record>(&name, &bytes).unwrap()),
                _ => json!(keys.open::<Retirement>(&name, &bytes).unwrap()),
            };
            assert_keeps(&read, &keys.open(&name, &bytes).unwrap(), &name);
            kinds.insert(kind.to_owned());
        }
        assert_eq!(Vec::from_iter(kinds), ["heartbeat", "rescue", "retired"]);
    }
}
