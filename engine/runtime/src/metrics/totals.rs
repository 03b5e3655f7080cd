//! Reads node-wide values from the registry without rendering it.

use std::sync::atomic::Ordering;

use super::families::Kind;
use super::words::SourceRefusal;
use super::{DeliveryResult, IngestOutcome, Metric, Registry};

impl Registry {
    /// The value of one series of a counter or gauge, in the unit of its cells.
    pub fn total(&self, metric: Metric, label: usize) -> u64 {
        let Some(at) = self.at(metric, label) else {
            return 0;
        };
        let blocks = self.cores.iter().chain([&self.node]);
        let values = blocks.map(|block| block.cell(at).load(Ordering::Relaxed));
        match metric.family().kind {
            Kind::GaugeMax(_) => values.max().unwrap_or(0),
            _ => values.sum(),
        }
    }

    /// Requests with this outcome, over all sources.
    pub fn total_requests(&self, outcome: IngestOutcome) -> u64 {
        let label = |source| source * IngestOutcome::WORDS.len() + outcome as usize;
        (0..self.sources.used())
            .map(|source| self.total(Metric::IngestRequests, label(source)))
            .sum()
    }

    /// Requests with this refusal, over all sources.
    pub fn total_refusals(&self, refusal: SourceRefusal) -> u64 {
        let label = |source| source * SourceRefusal::WORDS.len() + refusal as usize;
        (0..self.sources.used())
            .map(|source| self.total(Metric::SourceRefusals, label(source)))
            .sum()
    }

    /// Delivery attempts with this result, over all sinks.
    pub fn total_attempts(&self, result: DeliveryResult) -> u64 {
        let first = result as usize * self.sinks.len();
        (0..self.sinks.used())
            .map(|sink| self.total(Metric::DispatchDeliveries, first + sink))
            .sum()
    }
}
