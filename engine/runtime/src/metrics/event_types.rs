//! Counts new hooks by source and event type. Senders choose the types, so their number is limited.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_ring::lock;

use super::render::escaped;
use super::{Block, CoreMetrics, OTHER, Registry, SourceLabel};

const NAME: &str = "ankusa_source_events_total";
const SOURCE_TYPES_MAX: usize = 100;
/// For all sources of the file, and again for all managed sources.
const TYPES_MAX: usize = 1000;

pub(super) struct EventTypes {
    /// The index of a series is that of its cells.
    series: Mutex<Vec<(SourceLabel, String)>>,
    cores: Vec<Block>,
}

/// The series of one source that a core knows. Only a new type takes the lock.
#[derive(Default)]
pub struct KnownTypes {
    cells: HashMap<String, usize, foldhash::fast::RandomState>,
    /// The series of all further types, once a limit is reached.
    overflow: Option<usize>,
}

impl EventTypes {
    pub(super) fn new(cores: usize, sources: usize) -> EventTypes {
        EventTypes {
            series: Mutex::default(),
            cores: (0..cores)
                .map(|_| Block::new(2 * TYPES_MAX + sources))
                .collect(),
        }
    }
}

impl Registry {
    fn event_series(&self, source: SourceLabel, event: &str, known: &mut KnownTypes) -> usize {
        let is_managed = |label: SourceLabel| {
            self.sources
                .get(label.index())
                .is_some_and(|id| id.contains('/'))
        };
        let mut series = lock(&self.event_types.series);
        let own = series
            .iter()
            .enumerate()
            .filter(|(_, (of, _))| *of == source);
        known
            .cells
            .extend(own.map(|(cell, (_, event))| (event.clone(), cell)));
        let is_full = source == SourceLabel::default()
            || known.cells.keys().filter(|event| *event != OTHER).count() >= SOURCE_TYPES_MAX
            || series
                .iter()
                .filter(|(of, event)| is_managed(*of) == is_managed(source) && event != OTHER)
                .count()
                >= TYPES_MAX;
        let overflows = is_full && !known.cells.contains_key(event);
        let event = if overflows { OTHER } else { event };
        let cell = *known.cells.entry(event.into()).or_insert_with(|| {
            series.push((source, event.into()));
            series.len() - 1
        });
        known.overflow = overflows.then_some(cell);
        cell
    }

    /// Writes up to `count` series from `first` on. Returns false if there were none.
    pub(super) fn write_event_types(&self, first: usize, count: usize, out: &mut String) -> bool {
        let series = Vec::from_iter(
            lock(&self.event_types.series)
                .iter()
                .skip(first)
                .take(count)
                .cloned(),
        );
        for (cell, (source, event)) in (first..).zip(&series) {
            if cell == 0 {
                *out += &format!("# HELP {NAME} New hooks by event type.\n# TYPE {NAME} counter\n");
            }
            let source = self
                .sources
                .get(source.index())
                .map_or(OTHER, String::as_str);
            let tenant = source
                .split_once('/')
                .map(|(tenant, _)| format!("tenant=\"{tenant}\","))
                .unwrap_or_default();
            let sum: u64 = self
                .event_types
                .cores
                .iter()
                .map(|core| core.cell(cell).load(Relaxed))
                .sum();
            *out += &format!(
                "{NAME}{{{tenant}source_id=\"{source}\",event_type=\"{}\"}} {sum}\n",
                escaped(event)
            );
        }
        !series.is_empty()
    }
}

impl CoreMetrics {
    pub fn count_event(
        &self,
        known: &mut KnownTypes,
        source: impl FnOnce() -> SourceLabel,
        event: &str,
    ) {
        let cell = known.cells.get(event).copied().or(known.overflow);
        let cell = cell.unwrap_or_else(|| self.registry.event_series(source(), event, known));
        let cell = self.registry.event_types.cores[self.core].cell(cell);
        cell.store(cell.load(Relaxed) + 1, Relaxed);
    }
}
