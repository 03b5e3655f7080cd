//! The gaps of a node and of its sources, within fixed limits. Pure. Its JSON form is stored.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Cause;
use super::runs::Runs;
use crate::names::SourceId;

/// Above these limits, two gaps of one cause are merged.
pub(super) const NODE_GAPS_MAX: usize = 200;
pub(super) const SOURCE_GAPS_MAX: usize = 32;
/// Room for the 20,000 sources of a node, and for deleted ones. The gaps of further sources become gaps of the node.
pub(super) const SOURCES_MAX: usize = 50_000;
/// Any client can choose the name of an unknown source. Further ones are recorded as [`UNNAMED`].
pub(super) const UNKNOWN_SOURCES_MAX: usize = 64;
/// A further source counts as having always existed.
const CREATED_MAX: usize = SOURCES_MAX;
/// Refusals that are closer than this are one gap.
pub(super) const REFUSAL_DISTANCE_MS: u64 = 60_000;
/// The daily check covers 24 hours and the rest of the hour in which they begin.
const DAILY_MS: u64 = 25 * 3_600_000;
/// A provider may send this many test events before its source is added.
const TEST_EVENTS_MAX: u64 = 2;

/// Stands for the paths that name no source.
pub const UNNAMED: SourceId<&str> = SourceId {
    tenant: "default",
    source: "*",
};

/// A period in which an event may not have been stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub from_ms: u64,
    pub until_ms: u64,
    pub cause: Cause,
    /// Another node of the fleet was ready throughout.
    #[serde(default)]
    pub is_covered: bool,
    /// At least this many requests were affected.
    #[serde(default)]
    pub requests: u64,
    /// Only connections broke, each time after an accepted hook. Such a gap is part of no outage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_isolated: bool,
    /// Set if a full list has merged distant gaps into this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merged: Option<Runs>,
    #[serde(default)]
    pub stamp: Stamp,
}

/// Orders the gaps of a node by when they were last extended, even if its clock goes back. It is 0 for a gap of
/// release 0.9.0. It is not a part of what happened, so all stamps compare as equal.
#[derive(Clone, Copy, Debug, Default, Eq, Serialize, Deserialize)]
pub struct Stamp(pub u64);

impl PartialEq for Stamp {
    fn eq(&self, _: &Stamp) -> bool {
        true
    }
}

impl Gap {
    /// If the clock went back, the gap is at the end of `period`.
    pub fn new(cause: Cause, period: Range<u64>) -> Gap {
        Gap {
            from_ms: period.start.min(period.end.saturating_sub(1)),
            until_ms: period.end,
            cause,
            is_covered: false,
            requests: 0,
            is_isolated: false,
            merged: None,
            stamp: Stamp::default(),
        }
    }

    pub fn of_request(cause: Cause, at_ms: u64) -> Gap {
        Gap {
            requests: 1,
            ..Gap::new(cause, at_ms..at_ms + 1)
        }
    }

    pub fn period(&self) -> Range<u64> {
        self.from_ms..self.until_ms
    }

    fn length_ms(&self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }

    fn runs(&self) -> Runs {
        self.merged.unwrap_or(Runs::unbroken(self.length_ms()))
    }

    /// The longest real outage in the gap, if pauses of up to `pause_ms` do not end one.
    pub fn longest_ms(&self, pause_ms: u64) -> u64 {
        let longest_ms = self.merged.and_then(|runs| runs.longest_ms(pause_ms));
        longest_ms.unwrap_or(u64::MAX).min(self.length_ms())
    }

    /// The first and the last outage in the gap, each as long as the longest. Unless the gap is merged, both are all of it.
    pub fn ends(&self, pause_ms: u64) -> [Range<u64>; 2] {
        let longest_ms = self.longest_ms(pause_ms);
        [
            self.from_ms..self.from_ms + longest_ms,
            self.until_ms - longest_ms..self.until_ms,
        ]
    }

    /// The outage of a gap that is judged alone. It omits the time that the limits have added.
    pub fn own_outage(&self) -> Range<u64> {
        // Release 0.9.0 did not mark a merged gap.
        let isolated_ms = match self.is_isolated {
            true => self.requests.saturating_mul(REFUSAL_DISTANCE_MS),
            false => u64::MAX,
        };
        self.until_ms - self.longest_ms(0).min(isolated_ms)..self.until_ms
    }

    fn is_like(&self, other: &Gap) -> bool {
        self.cause == other.cause && self.is_isolated == other.is_isolated
    }

    fn is_near(&self, other: &Gap) -> bool {
        let distance_ms = if self.cause.is_of_requests() {
            REFUSAL_DISTANCE_MS
        } else {
            0
        };
        self.is_like(other)
            && self.from_ms < other.until_ms.saturating_add(distance_ms)
            && other.from_ms < self.until_ms.saturating_add(distance_ms)
    }

    fn joined(self, other: Gap, count: Count) -> Gap {
        assert!(self.is_like(&other));
        let period = self.from_ms.min(other.from_ms)..self.until_ms.max(other.until_ms);
        let is_copy = [self, other].iter().any(|own| own.period() == period);
        let runs = match is_copy {
            true => self.runs().max(other.runs()),
            false => {
                let pause = Runs::unbroken(self.pause_ms(&other));
                self.runs()
                    .followed_by(0, pause)
                    .followed_by(0, other.runs())
            }
        };
        Gap {
            merged: self.merged.or(other.merged).map(|_| runs),
            is_covered: [self, other]
                .iter()
                .any(|own| own.is_covered && own.period() == period),
            requests: count(self.requests, other.requests),
            is_isolated: self.is_isolated,
            stamp: Stamp(self.stamp.0.max(other.stamp.0)),
            ..Gap::new(self.cause, period)
        }
    }

    /// The time between two gaps.
    fn pause_ms(&self, other: &Gap) -> u64 {
        let later_ms = self.from_ms.max(other.from_ms);
        later_ms.saturating_sub(self.until_ms.min(other.until_ms))
    }

    /// One gap in place of two distant ones.
    fn merged_with(self, later: Gap) -> Gap {
        Gap {
            merged: Some(self.runs().followed_by(self.pause_ms(&later), later.runs())),
            is_covered: self.is_covered && later.is_covered,
            ..self.joined(later, u64::saturating_add)
        }
    }
}

/// Combines the numbers of requests of two gaps.
type Count = fn(u64, u64) -> u64;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Earlier gaps are unknown.
    pub kept_since_ms: u64,
    /// The gaps that affect every source, by their start.
    node: Vec<Gap>,
    /// The present period of unreadiness. Further requests can still show that it is no gap.
    pub unready: Option<Gap>,
    /// By `TENANT/SOURCE`.
    sources: BTreeMap<String, Vec<Gap>>,
    /// Since when a source exists: by its name if it is in the file, and by `TENANT/SOURCE` if it is managed.
    created_ms: BTreeMap<String, u64>,
    /// When the sources of the file were last compared with `created_ms`.
    #[serde(skip)]
    pub sources_seen_ms: Option<u64>,
    /// The highest stamp of any gap.
    #[serde(skip)]
    last_stamp: u64,
    /// Whether a gap has begun or a source was added since the last save.
    #[serde(skip)]
    pub has_news: bool,
}

fn key(id: SourceId<&str>) -> String {
    format!("{}/{}", id.tenant, id.source)
}

impl Record {
    /// Adds a gap of one source, or else of the node.
    pub fn add(&mut self, source: Option<SourceId<&str>>, gap: Gap) {
        let gap = self.stamped(gap);
        self.insert(source.map(key), gap, u64::saturating_add);
    }

    /// Starts from the gap's time, so that a restored record does not use the stamps of its lost part again.
    fn stamped(&mut self, gap: Gap) -> Gap {
        self.last_stamp = gap.until_ms.max(self.last_stamp.saturating_add(1));
        Gap {
            stamp: Stamp(self.last_stamp),
            ..gap
        }
    }

    /// Replaces the present period of unreadiness.
    pub fn set_unready(&mut self, gap: Option<Gap>) {
        self.unready = gap.map(|gap| self.stamped(gap));
    }

    /// Keeps the present period of unreadiness as a gap.
    pub fn end_unready(&mut self) {
        if let Some(gap) = self.unready.take() {
            self.insert(None, gap, u64::saturating_add);
        }
    }

    /// Adds gaps that this record does not have yet.
    pub fn add_all(&mut self, mut other: Record) {
        for gap in other.sources.values_mut().flatten().chain(&mut other.node) {
            *gap = self.stamped(*gap);
        }
        self.insert_all(other, u64::saturating_add);
    }

    /// Adds a stored record, which this one may already include.
    pub fn load(&mut self, stored: Record) {
        self.insert_all(stored, u64::max);
    }

    fn insert_all(&mut self, other: Record, count: Count) {
        self.kept_since_ms = self.kept_since_ms.max(other.kept_since_ms);
        for gap in other.of_node() {
            self.insert(None, gap, count);
        }
        for (name, gaps) in other.sources {
            for gap in gaps {
                self.insert(Some(name.clone()), gap, count);
            }
        }
        for (name, at_ms) in other.created_ms {
            self.note_existence(name, at_ms);
        }
    }

    fn insert(&mut self, name: Option<String>, mut gap: Gap, count: Count) {
        self.last_stamp = self.last_stamp.max(gap.stamp.0);
        let (gaps, limit) = match name.and_then(|name| self.place_of(name, gap.cause)) {
            Some(name) => (self.sources.entry(name).or_default(), SOURCE_GAPS_MAX),
            None => (&mut self.node, NODE_GAPS_MAX),
        };
        let before = gaps.len();
        while let Some(at) = gaps.iter().position(|own| own.is_near(&gap)) {
            gap = gap.joined(gaps.remove(at), count);
        }
        gaps.insert(gaps.partition_point(|own| own.from_ms <= gap.from_ms), gap);
        self.has_news |= gaps.len() > before;
        if gaps.len() > limit {
            merge_two(gaps);
        }
        assert!(gaps.len() <= limit, "there are fewer causes than gaps");
    }

    /// The name under which the limits allow a gap of this source, or `None` for the node.
    fn place_of(&self, name: String, cause: Cause) -> Option<String> {
        if self.sources.contains_key(&name) {
            return Some(name);
        }
        let has_room = self.sources.len() < SOURCES_MAX;
        if cause != Cause::UnknownSource {
            return has_room.then_some(name);
        }
        let is_unknown = |gaps: &&Vec<Gap>| gaps.iter().any(|gap| gap.cause == cause);
        match has_room && self.sources.values().filter(is_unknown).count() < UNKNOWN_SOURCES_MAX {
            true => Some(name),
            false => Some(key(UNNAMED)),
        }
    }

    /// Notes that a source existed at this time, here or on another node. Returns whether it is new.
    pub fn note_existence(&mut self, name: String, at_ms: u64) -> bool {
        if let Some(created_ms) = self.created_ms.get_mut(&name) {
            *created_ms = at_ms.min(*created_ms);
            return false;
        }
        if self.created_ms.len() < CREATED_MAX {
            self.created_ms.insert(name, at_ms);
            self.has_news = true;
        }
        true
    }

    /// Removes the gaps of a new source that only a provider's test events have caused.
    pub fn forget_test_events(&mut self, id: SourceId<&str>) {
        if let Some(gaps) = self.sources.get_mut(&key(id))
            && gaps.iter().map(|gap| gap.requests).sum::<u64>() <= TEST_EVENTS_MAX
        {
            gaps.retain(|gap| gap.cause != Cause::UnknownSource);
        }
    }

    pub fn knows_sources(&self) -> bool {
        !self.created_ms.is_empty()
    }

    /// 0 if it is not known.
    pub fn created_ms(&self, id: SourceId<&str>, is_managed: bool) -> u64 {
        let found = match is_managed {
            true => self.created_ms.get(&key(id)),
            false => self.created_ms.get(id.source),
        };
        found.copied().unwrap_or(0)
    }

    pub fn of_node(&self) -> impl Iterator<Item = Gap> {
        self.node.iter().copied().chain(self.unready)
    }

    pub fn of_source(&self, id: SourceId<&str>) -> &[Gap] {
        self.sources.get(&key(id)).map_or(&[], Vec::as_slice)
    }

    /// Whether a source has a gap of this cause after `since_ms`.
    pub fn has_since(&self, cause: Cause, since_ms: u64) -> bool {
        self.sources
            .values()
            .flatten()
            .any(|gap| gap.cause == cause && gap.until_ms > since_ms)
    }

    /// The sources that have gaps of their own.
    pub fn sources(&self) -> impl Iterator<Item = SourceId> {
        let names = self.sources.keys().filter_map(|name| name.split_once('/'));
        names.map(|(tenant, source)| SourceId::owned(tenant, source))
    }

    /// Notes that another node was ready for all of `period`.
    pub fn cover(&mut self, period: Range<u64>) {
        for gap in self.node.iter_mut().filter(|gap| gap.cause.is_absence()) {
            gap.is_covered |= period.start <= gap.from_ms && gap.until_ms <= period.end;
        }
    }

    /// Replaces every time, to correct those of a wrong clock.
    pub fn correct_times(&mut self, correct: impl Fn(u64) -> u64) {
        for gap in self.sources.values_mut().flatten().chain(&mut self.node) {
            gap.until_ms = correct(gap.until_ms);
            gap.from_ms = gap.from_ms.min(gap.until_ms.saturating_sub(1));
        }
        for at_ms in self.created_ms.values_mut() {
            // A late creation would hide gaps.
            if correct(*at_ms) != *at_ms {
                *at_ms = 0;
            }
        }
        self.kept_since_ms = correct(self.kept_since_ms);
    }

    /// Frees the places of old gaps, once the report has no counts for the time before `cutoff_ms`.
    pub fn expire(&mut self, cutoff_ms: u64) {
        self.node.retain(|gap| gap.until_ms >= cutoff_ms);
        self.sources.retain(|_, gaps| {
            gaps.retain(|gap| gap.until_ms >= cutoff_ms);
            !gaps.is_empty()
        });
        // A source of the file would count as new again.
        self.created_ms
            .retain(|name, at_ms| *at_ms >= cutoff_ms || !name.contains('/'));
    }

    /// Splits the record into small ones with distinct names. The last has the gaps of the node.
    pub fn into_parts(mut self) -> impl Iterator<Item = (String, Record)> {
        let gaps = std::mem::take(&mut self.sources).into_iter().map(|entry| {
            let name = format!("gaps/{}", entry.0);
            (
                name,
                Record {
                    sources: [entry].into(),
                    ..Record::default()
                },
            )
        });
        let created = std::mem::take(&mut self.created_ms)
            .into_iter()
            .map(|entry| {
                let name = format!("created/{}", entry.0);
                (
                    name,
                    Record {
                        created_ms: [entry].into(),
                        ..Record::default()
                    },
                )
            });
        gaps.chain(created).chain([("node".into(), self)])
    }
}

/// Merges the two gaps of one cause that have the least time between them. It takes those of the daily check's
/// period only if there are no others.
fn merge_two(gaps: &mut Vec<Gap>) {
    let newest_ms = gaps.iter().map(|gap| gap.until_ms).max().unwrap_or(0);
    let is_daily = |gap: &Gap| gap.until_ms.saturating_add(DAILY_MS) > newest_ms;
    let pairs = (1..gaps.len()).filter_map(|second| {
        let first = (0..second).rfind(|first| gaps[*first].is_like(&gaps[second]))?;
        Some((first, second))
    });
    let closest = pairs.min_by_key(|&(first, second)| {
        (is_daily(&gaps[second]), gaps[first].pause_ms(&gaps[second]))
    });
    if let Some((first, second)) = closest {
        let later = gaps.remove(second);
        gaps[first] = gaps[first].merged_with(later);
    }
}
