//! Renders the Prometheus text format (version 0.0.4) in slices of series.
//!
//! Runs on the core that serves the scrape. The caller yields between slices.

use std::fmt::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::families::{Family, Kind, LabelSet, Scale};
use super::histogram::{BUCKETS_COUNT, upper_bound};
use super::{Block, Metric, Registry};

/// The content type of the rendered text.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Series rendered per slice. Each histogram series is a slice of its own.
const SLICE_SERIES: usize = 256;

/// A scrape in progress.
pub struct Renderer {
    registry: Arc<Registry>,
    next: usize,
    /// The number of series of the current family that are already written.
    at: usize,
}

impl Renderer {
    /// Starts a scrape.
    pub fn new(registry: Arc<Registry>) -> Renderer {
        Renderer {
            registry,
            next: 0,
            at: 0,
        }
    }

    /// Appends the next slice of one family. Returns false if nothing was left. Takes less than a
    /// millisecond, regardless of the number of sources.
    pub fn next_slice(&mut self, out: &mut String) -> bool {
        let Some(metric) = Metric::ALL.iter().copied().nth(self.next) else {
            self.at += SLICE_SERIES;
            return self
                .registry
                .write_event_types(self.at - SLICE_SERIES, SLICE_SERIES, out);
        };
        let (registry, family) = (&self.registry, metric.family());
        let series = used_series(registry, family);
        let slice = match family.kind {
            Kind::Histogram(_) => 1,
            _ => SLICE_SERIES,
        };
        let end = (self.at + slice).min(series);
        if let Some(place) = registry.places[metric as usize] {
            // Writing to a string cannot fail.
            _ = write_series(registry, family, place.start, self.at..end, out);
        }
        self.at = end;
        if end == series {
            (self.next, self.at) = (self.next + 1, 0);
        }
        true
    }
}

/// The number of series up to the last one in use. Most slots are usually empty.
fn used_series(registry: &Registry, family: &Family) -> usize {
    let (sources, sinks) = (registry.sources.len(), registry.sinks.len());
    match family.labels.first() {
        Some(LabelSet::Sources) => family.series_count(registry.sources.used(), sinks),
        Some(LabelSet::SourceSinks) => family.series_count(sources, registry.source_sinks.used()),
        _ => family.series_count(sources, sinks),
    }
}

fn write_series(
    registry: &Registry,
    family: &Family,
    start: usize,
    series: Range<usize>,
    out: &mut String,
) -> std::fmt::Result {
    if series.start == 0 {
        let word = match family.kind {
            Kind::Counter | Kind::CounterPerCore => "counter",
            Kind::Histogram(_) => "histogram",
            _ => "gauge",
        };
        writeln!(
            out,
            "# HELP {} {}\n# TYPE {} {word}",
            family.name, family.help, family.name
        )?;
    }
    for at in series {
        let cell = start + at * family.cells_each();
        let Some(labels) = labels_of(registry, family, at) else {
            continue;
        };
        match family.kind {
            Kind::Counter => {
                let sum = merged(registry, cell, u64::wrapping_add);
                write_sample(out, family.name, "", &labels, sum, family.counter_scale())?;
            }
            Kind::GaugeSum(scale) => {
                let sum = merged(registry, cell, u64::wrapping_add);
                write_sample(out, family.name, "", &labels, sum, scale)?;
            }
            Kind::GaugeMax(scale) => {
                let max = merged(registry, cell, u64::max);
                write_sample(out, family.name, "", &labels, max, scale)?;
            }
            Kind::GaugePerCore(scale) => write_per_core(registry, family, cell, scale, out)?,
            Kind::CounterPerCore => {
                write_per_core(registry, family, cell, family.counter_scale(), out)?
            }
            Kind::Histogram(scale) => write_histogram(registry, family, cell, &labels, scale, out)?,
        }
    }
    Ok(())
}

fn write_per_core(
    registry: &Registry,
    family: &Family,
    cell: usize,
    scale: Scale,
    out: &mut String,
) -> std::fmt::Result {
    for (core, block) in registry.cores.iter().enumerate() {
        let labels = format!("core=\"{core}\"");
        write_sample(out, family.name, "", &labels, read(block, cell), scale)?;
    }
    Ok(())
}

fn write_histogram(
    registry: &Registry,
    family: &Family,
    cell: usize,
    labels: &str,
    scale: Scale,
    out: &mut String,
) -> std::fmt::Result {
    let mut count = 0u64;
    let comma = if labels.is_empty() { "" } else { "," };
    for bucket in 0..BUCKETS_COUNT {
        count = count.wrapping_add(merged(registry, cell + bucket, u64::wrapping_add));
        write!(out, "{}_bucket{{{labels}{comma}le=\"", family.name)?;
        match upper_bound(bucket) {
            Some(bound) => write_scaled(out, bound, scale)?,
            None => out.push_str("+Inf"),
        }
        writeln!(out, "\"}} {count}")?;
    }
    let sum = merged(registry, cell + BUCKETS_COUNT, u64::wrapping_add);
    write_sample(out, family.name, "_sum", labels, sum, scale)?;
    // Use the sum of the buckets just read, so that `_count` always agrees with them.
    write_sample(out, family.name, "_count", labels, count, Scale::Whole)
}

fn write_sample(
    out: &mut String,
    name: &str,
    suffix: &str,
    labels: &str,
    value: u64,
    scale: Scale,
) -> std::fmt::Result {
    out.push_str(name);
    out.push_str(suffix);
    if !labels.is_empty() {
        write!(out, "{{{labels}}}")?;
    }
    out.push(' ');
    write_scaled(out, value, scale)?;
    out.push('\n');
    Ok(())
}

/// Writes a scaled integer as an exact decimal without trailing zeros.
fn write_scaled(out: &mut String, value: u64, scale: Scale) -> std::fmt::Result {
    let (one, width) = match scale {
        Scale::Whole => return write!(out, "{value}"),
        Scale::Milli => (1_000, 3),
        Scale::Micro => (1_000_000, 6),
    };
    write!(out, "{}", value / one)?;
    let rest = value % one;
    if rest > 0 {
        let digits = format!("{rest:0width$}");
        write!(out, ".{}", digits.trim_end_matches('0'))?;
    }
    Ok(())
}

/// The labels of a series; `None` if it belongs to an unused slot.
fn labels_of(registry: &Registry, family: &Family, series: usize) -> Option<String> {
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    let mut rest = series;
    for label in family.labels.iter().rev() {
        let count = label.count(registry.sources.len(), registry.sinks.len());
        let (name, slot) = (label.name(), rest % count);
        rest /= count;
        match label {
            LabelSet::Words(_, words) => pairs.push((name, words[slot])),
            LabelSet::Sources => pairs.push((name, registry.sources.get(slot)?.as_str())),
            LabelSet::Sinks => pairs.push((name, registry.sinks.get(slot)?.as_str())),
            LabelSet::SourceSinks => {
                let [source, sink] = registry.source_sinks.get(slot)?;
                pairs.push((name, sink.as_str()));
                pairs.push((LabelSet::Sources.name(), source.as_str()));
            }
        }
    }
    let source = pairs
        .iter()
        .find(|(name, _)| *name == LabelSet::Sources.name());
    if let Some((tenant, _)) = source.and_then(|(_, id)| id.split_once('/')) {
        pairs.push(("tenant", tenant));
    }
    let pairs = pairs.iter().rev();
    let parts = pairs.map(|(name, value)| format!("{name}=\"{}\"", escaped(value)));
    Some(parts.collect::<Vec<_>>().join(","))
}

pub(super) fn escaped(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

fn merged(registry: &Registry, cell: usize, merge: fn(u64, u64) -> u64) -> u64 {
    registry
        .cores
        .iter()
        .fold(read(&registry.node, cell), |sum, block| {
            merge(sum, read(block, cell))
        })
}

fn read(block: &Block, cell: usize) -> u64 {
    block.cell(cell).load(Ordering::Relaxed)
}
