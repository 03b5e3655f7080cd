//! Maps sink numbers to names and back.
//!
//! A shard has at most 65,536 names. Numbers are assigned in ascending order. When they run out, those of
//! freed names are reused.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::State;
use crate::ids::SinkNo;
use crate::record::SinkName;

/// The error when every sink number of the shard is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("all 65,536 sink numbers of the shard are in use")]
pub struct NamesFull;

type Key = (Box<[u8]>, Box<[u8]>, Box<[u8]>);

/// Names by number and numbers by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkNames {
    by_no: BTreeMap<SinkNo, SinkName>,
    by_name: BTreeMap<Key, SinkNo>,
    /// The numbers of freed names that a retained checkpoint may still contain.
    withheld: BTreeSet<SinkNo>,
    /// Where the search for a reusable number continues.
    reuse_from: u16,
}

impl SinkNames {
    /// The tenant, source and name of `sink`.
    pub fn get(&self, sink: SinkNo) -> Option<&SinkName> {
        self.by_no.get(&sink)
    }

    /// The number of a name, if it has one.
    pub fn find(&self, tenant: &[u8], source: &[u8], name: &[u8]) -> Option<SinkNo> {
        self.by_name
            .get(&(tenant.into(), source.into(), name.into()))
            .copied()
    }

    /// All sinks, in order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = &SinkName> {
        self.by_no.values()
    }

    /// The number of named sinks.
    pub fn len(&self) -> usize {
        self.by_no.len()
    }

    /// Whether no sink has a name.
    pub fn is_empty(&self) -> bool {
        self.by_no.is_empty()
    }

    pub(super) fn at_or_after(&self, from: u32) -> Option<&SinkName> {
        let from = SinkNo(u16::try_from(from).ok()?);
        self.by_no.range(from..).next().map(|(_, name)| name)
    }

    /// Replaces the number's earlier name and the name's earlier number. Freeing a name writes no record,
    /// so an open can find both.
    pub(super) fn put(&mut self, name: &SinkName) {
        self.remove(name.sink);
        let key = (name.tenant.clone(), name.source.clone(), name.name.clone());
        if let Some(old) = self.by_name.insert(key, name.sink) {
            self.by_no.remove(&old);
        }
        self.by_no.insert(name.sink, name.clone());
    }

    fn remove(&mut self, sink: SinkNo) {
        if let Some(old) = self.by_no.remove(&sink) {
            self.by_name.remove(&(old.tenant, old.source, old.name));
        }
    }

    fn reusable(&mut self, has_rows: impl Fn(SinkNo) -> bool) -> Result<SinkNo, NamesFull> {
        let mut numbers = (0..=u16::MAX).map(|n| SinkNo(self.reuse_from.wrapping_add(n)));
        let is_free = |no: &SinkNo| {
            !self.by_no.contains_key(no) && !self.withheld.contains(no) && !has_rows(*no)
        };
        let sink = numbers.find(is_free).ok_or(NamesFull)?;
        self.reuse_from = sink.0;
        Ok(sink)
    }

    /// Returns the number of a name, assigning one if necessary. A new number is above every named one and at
    /// least `free_from`, or else one without a name and without rows. A repair may have discarded a name's
    /// record while hooks still use its number, and reassigning that number would deliver them to the wrong
    /// sink.
    pub(super) fn assign(
        &mut self,
        tenant: &[u8],
        source: &[u8],
        name: &[u8],
        free_from: u32,
        has_rows: impl Fn(SinkNo) -> bool,
    ) -> Result<(SinkNo, Option<SinkName>), NamesFull> {
        if let Some(sink) = self.find(tenant, source, name) {
            return Ok((sink, None));
        }
        let last = self.by_no.last_key_value();
        let next = last.map_or(0, |(last, _)| u32::from(last.0) + 1);
        let sink = match u16::try_from(next.max(free_from)) {
            Ok(next) => SinkNo(next),
            Err(_) => self.reusable(has_rows)?,
        };
        let new = SinkName {
            sink,
            tenant: tenant.into(),
            source: source.into(),
            name: name.into(),
        };
        self.put(&new);
        Ok((sink, Some(new)))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let one = |n: &SinkName| {
            2 * (n.tenant.len() + n.source.len() + n.name.len()) + 2 * size_of::<SinkName>() + 64
        };
        self.by_no.values().map(one).sum()
    }
}

impl State {
    /// Whether a live hook has a delivery to `sink`, finished or not.
    pub fn has_rows(&self, sink: SinkNo) -> bool {
        self.by_sink
            .get(usize::from(sink.0))
            .is_some_and(|sink| sink.rows > 0)
    }

    /// Removes the name of `sink` unless it has rows, and withholds its number from reuse. The name's record must be
    /// durable. The caller must not use the number for this sink again, because another sink may get it later.
    pub fn free_name(&mut self, sink: SinkNo) {
        if !self.has_rows(sink) {
            self.names.remove(sink);
            self.names.withheld.insert(sink);
            self.sinks_end = self.sinks_end.max(u32::from(sink.0) + 1);
        }
    }

    /// The numbers of freed names that may not be reused yet.
    pub(crate) fn withheld(&self) -> Vec<SinkNo> {
        self.names.withheld.iter().copied().collect()
    }

    /// Allows withheld numbers to be assigned again.
    pub(crate) fn allow_reuse(&mut self, sinks: &[SinkNo]) {
        for sink in sinks {
            self.names.withheld.remove(sink);
        }
    }
}
