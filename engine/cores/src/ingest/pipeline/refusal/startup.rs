//! Counts the requests that get 503 `starting`, before any core serves.
//!
//! The thread that answers them has no store, and knows only the sources of the configuration file. It adds their
//! *gaps*, the periods in which an event may have been missed, at once, so that a start which never completes still
//! records them. Everything else waits in [`StartupRefusals`] until a core serves and writes it to the metrics, the
//! report and the history.
//!
//! A *marked* request has something that its source expects in a hook, and a *stray* request has not. No request is
//! verified, because its body is not read.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use ankusa_config::Config;
use ankusa_net::server::{Head, Response};
use ankusa_ring::lock;
use ankusa_runtime::gaps::{Cause, Gap, Gaps};
use ankusa_runtime::metrics::{Metric, RefusedReason};
use ankusa_runtime::names::SourceId;
use ankusa_wal::state::tally::{self, Owner};
use ankusa_wal::{Disk, SinkNo};

use crate::ingest::arrivals::Refused;
use crate::ingest::marks::{Origin, is_probe, is_signed};
use crate::ingest::pipeline::counts::{REFUSED, REFUSED_STRAY, Sender};
use crate::ingest::sources::{Route, Source, SourceTable};
use crate::ingest::{Ingest, answers};

/// How many source names outside the configuration file are counted separately. There is a limit because any client
/// can make up such names.
const OTHER_NAMES_MAX: usize = 4096;

/// Some requests to one source.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Requests {
    count: u64,
    first_ms: u64,
    last_ms: u64,
    last_client: IpAddr,
}

impl Requests {
    fn one(at_ms: u64, client: IpAddr) -> Requests {
        Requests {
            count: 1,
            first_ms: at_ms,
            last_ms: at_ms,
            last_client: client,
        }
    }

    fn add_to(self, sum: &mut Option<Requests>) {
        *sum = Some(sum.map_or(self, |earlier| Requests {
            count: earlier.count.saturating_add(self.count),
            first_ms: earlier.first_ms.min(self.first_ms),
            last_ms: earlier.last_ms.max(self.last_ms),
            last_client: self.last_client,
        }));
    }

    fn gap(self, cause: Cause) -> Gap {
        Gap {
            requests: self.count,
            ..Gap::new(cause, self.first_ms..self.last_ms + 1)
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ByMark {
    marked: Option<Requests>,
    unmarked: Option<Requests>,
}

impl ByMark {
    fn add(&mut self, requests: Requests, is_marked: bool) {
        requests.add_to(match is_marked {
            true => &mut self.marked,
            false => &mut self.unmarked,
        });
    }
}

/// The refusals that no core has recorded yet.
#[derive(Default)]
struct Unrecorded {
    /// The number of all refused requests, including those for paths that no source can have.
    total: u64,
    in_file: BTreeMap<SourceId, ByMark>,
    /// The names that may belong to managed sources. Without the source's settings, only a signature counts as a mark.
    others: BTreeMap<SourceId, ByMark>,
    /// The requests for which `others` had no room.
    overflow: Option<Requests>,
}

impl Unrecorded {
    fn add_other(&mut self, names: SourceId, requests: Requests, is_signed: bool) {
        if self.others.len() < OTHER_NAMES_MAX || self.others.contains_key(&names) {
            let counts = self.others.entry(names).or_default();
            counts.add(requests, is_signed);
        } else {
            requests.add_to(&mut self.overflow);
        }
    }
}

/// The refusals of a node's start, which the thread that makes them shares with the cores.
#[derive(Default)]
pub struct StartupRefusals(Mutex<Unrecorded>);

/// Refuses requests while the node starts.
pub struct StartupIngest {
    /// `None` if the sources are invalid. The start then fails.
    sources: Option<SourceTable>,
    refusals: Arc<StartupRefusals>,
    gaps: Arc<Gaps>,
}

impl StartupIngest {
    /// Prepares the sources of the configuration file. Requests are counted in `refusals`, and gaps added to `gaps`.
    pub fn new(config: &Config, refusals: Arc<StartupRefusals>, gaps: Arc<Gaps>) -> StartupIngest {
        StartupIngest {
            // No hook is stored, so the sinks need no numbers.
            sources: SourceTable::build(config, |_, _, _| Ok(SinkNo(0))).ok(),
            refusals,
            gaps,
        }
    }

    /// Counts a request, and returns its response.
    pub fn refuse(&self, head: &Head<'_>, now_ms: u64) -> Response {
        lock(&self.refusals.0).total += 1;
        if let Some(sources) = &self.sources {
            self.count(sources, head, Requests::one(now_ms, head.peer().ip()));
        }
        answers::starting()
    }

    fn count(&self, sources: &SourceTable, head: &Head<'_>, request: Requests) {
        match sources.route(head.path()) {
            Route::Source(source) if source.endpoint.accepts(head.method()) => {
                let names = SourceId::lossy(&source.tenant, &source.name);
                let is_marked = source.origin_of_head(head) == Origin::Marked;
                if is_marked {
                    let gap = request.gap(Cause::Starting);
                    self.gaps.record().add(Some(names.as_deref()), gap);
                }
                let mut unrecorded = lock(&self.refusals.0);
                let counts = unrecorded.in_file.entry(names).or_default();
                counts.add(request, is_marked);
            }
            Route::UnknownSource | Route::NotFound if !is_probe(head) => {
                if let Some(names) = sources.managed_names(head.path()) {
                    lock(&self.refusals.0).add_other(names, request, is_signed(head));
                }
            }
            // A serving node would not have accepted it either.
            _ => {}
        }
    }
}

impl<D: Disk> Ingest<D> {
    /// Records the refusals of one source, or else the totals. Returns whether more may remain.
    pub fn record_startup_refusals(&self, refusals: &StartupRefusals) -> bool {
        let mut unrecorded = lock(&refusals.0);
        if let Some((names, counts)) = unrecorded.in_file.pop_first() {
            drop(unrecorded);
            if let Some(source) = self.find_source(&names) {
                self.count_startup_refusals(&source, counts);
            }
            return true;
        }
        if let Some((names, counts)) = unrecorded.others.pop_first() {
            drop(unrecorded);
            self.record_other_name(&names, counts);
            return true;
        }
        let Unrecorded {
            total, overflow, ..
        } = std::mem::take(&mut *unrecorded);
        drop(unrecorded);
        // These requests can have been for any managed source, so the gap is one of the whole node.
        if let Some(requests) = overflow.filter(|_| self.sources().may_have_managed()) {
            let gap = requests.gap(Cause::Starting);
            self.services.gaps.node.record().add(None, gap);
        }
        if total > 0 {
            tracing::info!(requests = total, "requests got 503 while the node started");
            if let Some(metrics) = &self.services.metrics {
                let reason = RefusedReason::Starting as usize;
                metrics.add_at(Metric::IngestRefused, reason, total);
            }
        }
        false
    }

    fn find_source(&self, names: &SourceId) -> Option<Rc<Source>> {
        let SourceId { tenant, source } = names;
        self.sources().find(tenant.as_bytes(), source.as_bytes())
    }

    fn record_other_name(&self, names: &SourceId, mut counts: ByMark) {
        let add_gap = |requests: Option<Requests>, cause| {
            if let Some(requests) = requests {
                let mut record = self.services.gaps.node.record();
                record.add(Some(names.as_deref()), requests.gap(cause));
            }
        };
        let Some(source) = self.find_source(names) else {
            // No such source exists. Record the gap that a serving node records for a signed request to an unknown
            // source.
            return add_gap(counts.marked, Cause::UnknownSource);
        };
        // Only signatures were checked when these requests arrived, and their headers were not kept. Unless the
        // provider always signs, an unsigned request may have had another mark, so count it as marked.
        if let Some(unsigned) = counts.unmarked.take_if(|_| !source.signs_in_headers()) {
            counts.add(unsigned, true);
        }
        add_gap(counts.marked, Cause::Starting);
        self.count_startup_refusals(&source, counts);
    }

    /// Adds the refusals of one source to the report's counts, in the hour of the last request. The history gets
    /// one entry for the marked ones.
    fn count_startup_refusals(&self, source: &Source, counts: ByMark) {
        let add = |requests: Option<Requests>, counters: &[u8]| {
            let Some((requests, commit)) = requests.zip(self.commit.wal()) else {
                return;
            };
            let hour = tally::hour_at(requests.last_ms);
            for counter in counters {
                let owner = Owner::Source(&source.tenant, &source.name);
                let mut state = commit.store().state_mut();
                tally::add_count(&mut state, owner, hour, *counter, requests.count);
            }
        };
        add(counts.marked, &[REFUSED, Sender::Unverified as u8]);
        add(
            counts.unmarked,
            &[REFUSED, Sender::Unsigned as u8, REFUSED_STRAY],
        );
        if let Some(marked) = counts.marked {
            self.sample_refusal(Refused {
                source: Some(source),
                reason: RefusedReason::Starting.word(),
                client: Some(marked.last_client),
                body_bytes: None,
                path: &[],
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_names_is_counted_together_and_displaces_no_earlier_name() {
        let request = |at_ms| Requests::one(at_ms, IpAddr::from([192, 0, 2, 1]));
        let names = |number: u64| SourceId::owned("acme", &format!("s{number}"));
        let limit = OTHER_NAMES_MAX as u64;
        let mut unrecorded = Unrecorded::default();
        for number in 0..limit + 100 {
            unrecorded.add_other(names(number), request(number), true);
        }
        unrecorded.add_other(names(0), request(9999), true);

        let gap = |requests: Option<Requests>| {
            let gap = requests?.gap(Cause::Starting);
            Some((gap.requests, gap.period()))
        };
        assert_eq!(unrecorded.others.len(), OTHER_NAMES_MAX);
        assert_eq!(gap(unrecorded.overflow), Some((100, limit..limit + 100)));
        assert_eq!(
            gap(unrecorded.others[&names(0)].marked),
            Some((2, 0..10_000))
        );
    }
}
