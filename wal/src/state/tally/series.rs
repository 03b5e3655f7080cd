//! The counts of one source or sink by hour, and their encoding.

use std::ops::Range;
use std::sync::Arc;

use crate::format::FormatError;
use crate::format::bytes::{Take, len32};

/// Counts by hour and counter. It holds no zeros.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hourly(Vec<(u32, u64)>);

/// The counts under one name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// `tenant/source/sink`. A source has an empty sink, and the shard itself has three empty parts.
    pub name: Arc<[u8]>,
    /// The counts.
    pub counts: Hourly,
}

pub(super) fn key(hour: u32, counter: u8) -> u32 {
    hour << 8 | u32::from(counter)
}

impl Hourly {
    /// The hour, counter and value of each count in `hours`, in that order.
    pub fn range(&self, hours: Range<u32>) -> impl DoubleEndedIterator<Item = (u32, u8, u64)> + '_ {
        let entries = &self.0[..self.count_before(hours.end)];
        let entries = entries
            .get(self.count_before(hours.start)..)
            .unwrap_or_default();
        entries
            .iter()
            .map(|&(key, value)| (key >> 8, key as u8, value))
    }

    pub(super) fn entries(&self) -> &[(u32, u64)] {
        &self.0
    }

    pub(super) fn get(&self, key: u32) -> u64 {
        self.find(key).map_or(0, |at| self.0[at].1)
    }

    /// Changes a count, and returns the change in the number of entries.
    #[inline]
    pub(super) fn update(&mut self, key: u32, change: impl FnOnce(u64) -> u64) -> isize {
        let found = self.find(key);
        match (found, change(found.map_or(0, |at| self.0[at].1))) {
            (Err(_), 0) => 0,
            (Ok(at), 0) => {
                self.0.remove(at);
                -1
            }
            (Ok(at), value) => {
                self.0[at].1 = value;
                0
            }
            (Err(at), value) => {
                self.0.insert(at, (key, value));
                1
            }
        }
    }

    pub(super) fn count_before(&self, hour: u32) -> usize {
        self.0.partition_point(|(key, _)| key >> 8 < hour)
    }

    pub(super) fn remove_first(&mut self, entries: usize) {
        self.0.drain(..entries);
        self.0.shrink_to(self.0.len() * 2);
    }

    /// Most changes are in the last hour, so this searches from the end first.
    #[inline]
    fn find(&self, key: u32) -> Result<usize, usize> {
        let mut at = self.0.len();
        for &(own, _) in self.0.iter().rev().take(8) {
            if own <= key {
                return if own == key { Ok(at - 1) } else { Err(at) };
            }
            at -= 1;
        }
        self.0[..at].binary_search_by_key(&key, |(key, _)| *key)
    }
}

impl Series {
    /// The tenant, the source and the sink.
    pub fn names(&self) -> [&[u8]; 3] {
        let mut parts = self.name.splitn(3, |byte| *byte == b'/');
        [(); 3].map(|()| parts.next().unwrap_or_default())
    }

    /// Appends the stored form.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        encode(&self.name, &self.counts.0, out);
    }

    /// Reads consecutive series in their stored form.
    pub(super) fn decode_all(bytes: &[u8]) -> Result<Vec<Series>, FormatError> {
        let (mut take, mut all) = (Take::new(bytes), Vec::new());
        while take.end().is_err() {
            let (name, mut counts) = (take.long()?.into(), Hourly::default());
            for _ in 0..take.u32()? {
                let (key, value) = (take.u32()?, take.u64()?);
                counts.update(key, |_| value);
            }
            all.push(Series { name, counts });
        }
        Ok(all)
    }
}

/// The name's length (4), the name, the number of entries (4), and each key (4) and value (8).
pub(super) fn encode(name: &[u8], entries: &[(u32, u64)], out: &mut Vec<u8>) {
    out.extend(len32(name.len()).to_le_bytes());
    out.extend(name);
    out.extend(len32(entries.len()).to_le_bytes());
    for (key, value) in entries {
        out.extend(key.to_le_bytes());
        out.extend(value.to_le_bytes());
    }
}
