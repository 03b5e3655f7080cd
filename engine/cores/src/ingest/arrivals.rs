//! Reports accepted, quarantined and refused requests to the history, and counts hooks by event type.
//!
//! Anyone can cause a refusal, so only a sample is reported. Runs on a shard core.
//!
//! The *history* is the shard's record of what has happened to each hook. The sample is limited for each minute, in
//! total and for each source and reason, so that a flood of one kind does not hide the other refusals.

use std::cell::RefCell;
use std::net::IpAddr;

use ankusa_config::routing::TypePart;
use ankusa_delivery::history::{Arrival, Fate};
use ankusa_net::server::Head;
use ankusa_routing::EventType;
use ankusa_syntax::same_name;
use ankusa_wal::hook::Headers;
use ankusa_wal::{Disk, HookId, Verification};
use futures_util::FutureExt;

use super::Ingest;
use super::item::IngestItem;
use super::sources::Source;

const SAMPLE_PERIOD_US: u64 = 60_000_000;
/// The refusals that a core reports in one period, in total and for one source and reason.
const SAMPLE_MAX: u32 = 60;
const SAMPLE_OF_KIND_MAX: u32 = 10;
/// The event type of a body up to this size is read without yielding.
const SMALL_BODY_BYTES: usize = 32 << 10;

/// A refused request.
pub(super) struct Refused<'a> {
    pub(super) source: Option<&'a Source>,
    pub(super) reason: &'static str,
    pub(super) client: Option<IpAddr>,
    pub(super) body_bytes: Option<u64>,
    /// The request's path if no source has it, and otherwise empty.
    pub(super) path: &'a [u8],
}

/// Where a core reports its requests.
pub struct Arrivals {
    report: Box<dyn Fn(&Arrival<'_>)>,
    sample: RefCell<Sample>,
}

/// The refusals that were reported in the current period, by source and reason.
#[derive(Default)]
struct Sample {
    period: u64,
    total: u32,
    counts: Vec<(Option<usize>, &'static str, u32)>,
}

/// The headers of a request, without the source's credential.
struct WithoutCredential<'a>(Head<'a>, Option<&'a str>);

impl Sample {
    fn admit(&mut self, now_us: u64, source: Option<usize>, reason: &'static str) -> bool {
        let period = now_us / SAMPLE_PERIOD_US;
        if period != self.period {
            *self = Sample {
                period,
                ..Sample::default()
            };
        }
        if self.total == SAMPLE_MAX {
            return false;
        }
        let mut counts = self.counts.iter_mut();
        match counts.find(|own| (own.0, own.1) == (source, reason)) {
            Some((.., SAMPLE_OF_KIND_MAX)) => return false,
            Some((.., count)) => *count += 1,
            None => self.counts.push((source, reason, 1)),
        }
        self.total += 1;
        true
    }
}

impl Arrivals {
    pub fn new(report: Box<dyn Fn(&Arrival<'_>)>) -> Arrivals {
        Arrivals {
            report,
            sample: RefCell::default(),
        }
    }

    pub(super) fn quarantined(
        &self,
        id: HookId,
        source: &Source,
        body: &[u8],
        reason: &'static str,
    ) {
        (self.report)(&Arrival {
            id,
            fate: Fate::Quarantined(reason),
            tenant: &source.tenant,
            source: &source.name,
            body_bytes: Some(body.len() as u64),
            details: [&[], &[]],
            tags: [&[]; 3],
        });
    }
}

impl<D: Disk> Ingest<D> {
    /// Reports a committed hook. Returns false, and reports nothing, if reading its event type may
    /// take long. The caller must then use [`Ingest::accepted`]. `known` is the event type, if a
    /// filter has read it.
    pub(super) fn try_accepted(
        &self,
        item: &IngestItem,
        known: Option<&str>,
        commit_us: u64,
    ) -> bool {
        let (parts, body) = (type_parts(&item.source), &item.request.body);
        if known.is_some() || parts.is_empty() {
            self.report_accepted(item, known.unwrap_or_default(), commit_us);
            return true;
        }
        // A gzip body is never small, because it can expand. That check reads the body, which has left the CPU cache
        // during the commit, so it is made only if the headers alone do not give the event type.
        let is_small = || body.len() <= SMALL_BODY_BYTES && !body.starts_with(b"\x1f\x8b");
        (parts.iter().all(|part| matches!(part, TypePart::Header(_))) || is_small())
            && self
                .read_and_report(item, commit_us, ankusa_routing::never_yield)
                .now_or_never()
                .is_some()
    }

    /// Reports a committed hook, and yields while it reads the event type.
    pub(super) async fn accepted(&self, item: &IngestItem, commit_us: u64) {
        self.read_and_report(item, commit_us, || {
            ankusa_routing::yield_if_due(&*self.host)
        })
        .await;
    }

    async fn read_and_report<F: Future<Output = ()>>(
        &self,
        item: &IngestItem,
        commit_us: u64,
        pause: impl Fn() -> F,
    ) {
        let head = item.request.head();
        let headers = WithoutCredential(
            item.request.head(),
            item.source.verifier.credential_header(),
        );
        let content_type = head.header("content-type").unwrap_or_default();
        let request =
            ankusa_routing::Request::incoming(&headers, content_type, &[], &item.request.body)
                .awaited(&self.request_turns);
        let event = EventType::read(type_parts(&item.source), &request, &pause).await;
        self.report_accepted(
            item,
            event.as_ref().map_or("", EventType::as_str),
            commit_us,
        );
    }

    fn count_event(&self, item: &IngestItem, event: &str) {
        let source = &item.source;
        let Some(metrics) = self
            .services
            .metrics
            .as_ref()
            .filter(|_| !type_parts(source).is_empty())
        else {
            return;
        };
        let label = || {
            let is_in_file = self
                .sources()
                .all
                .iter()
                .any(|own| own.name == source.name && own.tenant == source.tenant);
            let (tenant, name) = (source.tenant.escape_ascii(), source.name.escape_ascii());
            metrics.registry().source(&if is_in_file {
                name.to_string()
            } else {
                format!("{tenant}/{name}")
            })
        };
        // A flagged hook has failed verification. Its event type counts as `OTHER`, so that forged requests cannot
        // use up the limited number of metric series.
        let is_known = !event.is_empty() && item.verification != Verification::Flagged;
        let event = if is_known {
            event
        } else {
            ankusa_runtime::metrics::OTHER
        };
        metrics.count_event(&mut source.event_types.borrow_mut(), label, event);
    }

    fn report_accepted(&self, item: &IngestItem, event: &str, commit_us: u64) {
        self.count_event(item, event);
        let Some(arrivals) = &self.services.arrivals else {
            return;
        };
        let sinks = item.skipped.keep(&item.source.sinks).count();
        let key = item
            .dedupe
            .as_ref()
            .map_or(&[][..], |dedupe| dedupe.key.as_bytes());
        (arrivals.report)(&Arrival {
            id: item.id,
            fate: Fate::Accepted {
                seq: item.seq.get(),
                sinks: sinks as u16,
                commit_us: commit_us as u32,
            },
            tenant: &item.source.tenant,
            source: &item.source.name,
            body_bytes: Some(item.request.body.len() as u64),
            details: [key, event.as_bytes()],
            tags: item.tags.as_ref().map_or([&[]; 3], |tags| {
                let batch = tags
                    .element
                    .as_ref()
                    .map_or(&[][..], |element| &element.batch);
                let decider = item.deciding_sink().unwrap_or_default();
                [tags.group.as_str().as_bytes(), batch, decider.as_bytes()]
            }),
        });
    }

    /// Reports a refused request, if the sample has room.
    pub(super) fn sample_refusal(&self, refused: Refused<'_>) {
        let Some(arrivals) = &self.services.arrivals else {
            return;
        };
        let (host, source) = (&self.host, refused.source);
        let index = source.map(|source| source.index);
        if !(arrivals.sample.borrow_mut()).admit(host.mono_us(), index, refused.reason) {
            return;
        }
        let client = refused.client.map(|ip| ip.to_string()).unwrap_or_default();
        (arrivals.report)(&Arrival {
            id: self.minter.mint(host.wall_ms(), host.random()),
            fate: Fate::Refused(refused.reason),
            tenant: source.map_or(&[], |source| &source.tenant),
            source: source.map_or(&[], |source| &source.name),
            body_bytes: refused.body_bytes,
            details: [client.as_bytes(), refused.path],
            tags: [&[]; 3],
        });
    }
}

impl Headers for WithoutCredential<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        for (name, value) in self.0.headers() {
            if !self
                .1
                .is_some_and(|credential| same_name(name, credential.as_bytes()))
            {
                each(name, value);
            }
        }
    }
}

fn type_parts(source: &Source) -> &[TypePart] {
    let routing = source.endpoint.config.routing.as_ref();
    routing.map_or(&[], |routing| &routing.event_type)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_kind_leaves_room_for_other_refusals() {
        let mut sample = Sample::default();
        let mut admitted = |now_us, source| {
            (0..1000)
                .filter(|_| sample.admit(now_us, source, "no_match"))
                .count()
        };
        assert_eq!(admitted(0, None), 10);
        assert_eq!(
            (0..100)
                .map(|source| admitted(1, Some(source)))
                .sum::<usize>(),
            50
        );
        assert_eq!(admitted(SAMPLE_PERIOD_US, None), 10);
    }
}
