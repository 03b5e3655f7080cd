//! Writes all records of a refusal: the metrics, the counts of `status` and of the report, the gap, the history
//! and the log.
//!
//! A *stray* request has nothing that its source expects in a hook: no signature or credential, no dedupe key and no
//! event type. It is probably not from the provider, so it adds no *gap*, a period in which an event may have been
//! missed. A request that has a signature, a credential, a key or a type, but is not verified, is *marked*.
//!
//! Runs on the core that received the request.

use std::net::IpAddr;

use ankusa_config::counts::NearMiss;
use ankusa_net::server::{Head, Refusal as HttpError, Response, Unserved};
use ankusa_runtime::gaps::{Cause, Gap};
use ankusa_runtime::metrics::{self, SourceRefusal, UnservedReason};
use ankusa_runtime::names::SourceId;
use ankusa_wal::Disk;
use ankusa_wal::state::tally::{self, Owner};

use super::{Kind, Labels, Metric, Refusal, Unrouted, failure_label};
use crate::ingest::arrivals::Refused;
use crate::ingest::marks::{Origin, is_probe};
use crate::ingest::pipeline::counts::{REFUSED, REFUSED_KEPT, REFUSED_STRAY, Sender, Unverified};
use crate::ingest::sources::{Route, Source};
use crate::ingest::verify::Reason;
use crate::ingest::{Ingest, refusals as log};

impl<D: Disk> Ingest<D> {
    /// Records a refused request to a source, and returns its response.
    #[cold]
    pub(in crate::ingest::pipeline) fn refuse(&self, refusal: Refusal<'_>) -> Response {
        let source = refusal.source;
        let labels = refusal.labels();
        match labels.metric {
            Metric::Requests(outcome) => self.observer.ended(source.index, outcome, refusal.micros),
            Metric::Refused => self.observer.refused(labels.reason),
            Metric::None => {}
        }
        if let (Kind::WrongMethod, Some(head)) = (&refusal.kind, &refusal.head) {
            self.note_near_miss(source, head, NearMiss::Method);
        }
        // A client without Basic credentials may repeat its request with them. The module `challenge` therefore delays
        // the gap and the count for `status`, and adds them only if the request is not repeated.
        let is_deferred = self.defer_challenge(&refusal);
        match labels.counted_as {
            Some(_) if is_deferred => self.count_refusal(&refusal),
            Some(counted_as) => {
                self.count_for_status(&refusal, counted_as);
                self.count_refusal(&refusal);
            }
            None if refusal.origin == Origin::Stray => return refusal.into_response(),
            None => {}
        }
        if !is_deferred {
            self.add_gap(&refusal, labels.gap);
        }
        self.log_refusal(&refusal, &labels);
        self.sample_refusal(Refused {
            source: Some(source),
            reason: labels.reason,
            client: refusal.client,
            body_bytes: refusal.body_bytes,
            path: &[],
        });
        refusal.into_response()
    }

    /// Records a refused request whose source is not known, and returns its response.
    #[cold]
    pub(in crate::ingest::pipeline) fn refuse_unrouted(&self, refusal: Unrouted) -> Response {
        self.observer.refused(refusal.reason());
        match refusal {
            Unrouted::HeadTooLarge(limit) => log::head_too_large(limit),
            Unrouted::Http(HttpError::Malformed(doubt)) => self.observer.malformed(doubt),
            Unrouted::Http(HttpError::Timeout) => log::timeout(),
            _ => {}
        }
        refusal.response()
    }

    /// Records a refused request whose path no source has, and returns its response. If the request is marked, this
    /// also adds a gap.
    #[cold]
    pub(in crate::ingest::pipeline) fn refuse_path(
        &self,
        refusal: Unrouted,
        head: &Head<'_>,
        route: &Route,
    ) -> Response {
        let sources = self.sources();
        if let Some(source) = sources.without_sub_paths(head.path()) {
            let cause = match source.endpoint.accepts(head.method()) {
                true => NearMiss::SubPath,
                false => NearMiss::MethodAndSubPath,
            };
            self.note_near_miss(&source, head, cause);
        }
        let origin = sources.origin_of_misdirected(head, route);
        match refusal {
            Unrouted::UnreadSource => log::unread_source(head),
            _ => log::not_found(head, origin.is_some()),
        }
        if origin.is_some() {
            self.traffic.not_found(head.path());
            self.sample_refusal(Refused {
                source: None,
                reason: Unrouted::UnknownSource.reason(),
                client: Some(head.peer().ip()),
                body_bytes: head.content_length(),
                path: head.path(),
            });
        }
        if origin == Some(Origin::Marked) {
            let gap = Gap::of_request(Cause::UnknownSource, self.host.wall_ms());
            self.services.gaps.add(&sources.intended(head.path()), gap);
        }
        self.refuse_unrouted(refusal)
    }

    /// Counts a *near miss*: a request that would have been accepted but for the source's `methods` or `sub_paths`. It
    /// is counted only if the source has no verification. With verification, the signature or credential already shows
    /// whether a refused request is the provider's.
    fn note_near_miss(&self, source: &Source, head: &Head<'_>, cause: NearMiss) {
        if !is_probe(head) && source.trusts(head.peer().ip()) {
            source.counts.near_misses.note(self.host.wall_ms(), cause);
        }
    }

    /// Counts and logs a failed verification, also of a request that is then stored. Returns its label.
    pub(in crate::ingest::pipeline) fn report_failure(
        &self,
        source: &Source,
        client: IpAddr,
        reason: Reason,
    ) -> &'static str {
        match source.endpoint.allows(client) {
            true => self.observer.verify_failed(source.index, reason),
            false => self.observer.address_refused(source.index, client),
        }
        failure_label(source, client, reason)
    }

    /// Records a request that the server has closed to make room for others, or a TLS handshake or PROXY protocol
    /// header that has failed. A client is verified if one of its requests has recently passed verification.
    pub(in crate::ingest::pipeline) fn record_unserved(
        &self,
        cause: Unserved,
        client: IpAddr,
        is_client_verified: bool,
    ) {
        let reason = log::unserved(cause, client);
        self.traffic.unserved(reason);
        let is_dropped = reason.is_limit() || cause == Unserved::HandshakeExpired;
        self.count_unserved(reason, is_dropped, is_client_verified);
        if is_dropped {
            self.services
                .gaps
                .dropped(client, is_client_verified, self.host.wall_ms());
        }
        if let Some(metrics) = &self.services.metrics {
            metrics.add_at(metrics::Metric::IngestUnserved, reason as usize, 1);
        }
    }

    fn count_unserved(&self, reason: UnservedReason, is_dropped: bool, is_client_verified: bool) {
        let Some(commit) = self.commit.wal() else {
            return;
        };
        let kinds = [
            (Unverified::Dropped, is_dropped),
            (
                Unverified::DroppedOfVerifiedClient,
                is_dropped && is_client_verified,
            ),
            (Unverified::FailedHandshake, !reason.is_limit()),
        ];
        let hour = tally::hour_at(self.host.wall_ms());
        for (kind, _) in kinds.into_iter().filter(|(_, applies)| *applies) {
            tally::add(
                &mut commit.store().state_mut(),
                Owner::Shard,
                hour,
                kind as u8,
            );
        }
    }

    fn count_for_status(&self, refusal: &Refusal<'_>, counted_as: SourceRefusal) {
        let source = refusal.source;
        let is_stray = refusal.origin == Origin::Stray;
        // Tell `status` whether the request may be the provider's. A request that exceeds the limit of the body size or
        // of the quarantine, but also fails verification, is no reason to raise that limit.
        let is_disproved = match (&refusal.kind, &refusal.head) {
            (Kind::TooLarge { .. }, Some(head)) => source.rejects_head(head, &*self.host).is_some(),
            _ => counted_as == SourceRefusal::QuarantineLimit,
        };
        self.traffic
            .refused(source, counted_as, !is_stray && !is_disproved);
    }

    fn count_refusal(&self, refusal: &Refusal<'_>) {
        let source = refusal.source;
        let is_stray = refusal.origin == Origin::Stray;
        let sender = refusal.sender();
        let counters = [
            Some(REFUSED),
            (sender != Sender::Unchecked).then_some(sender as u8),
            is_stray.then_some(REFUSED_STRAY),
            was_kept(refusal).then_some(REFUSED_KEPT),
        ];
        let hour = tally::hour_at(self.host.wall_ms());
        for counter in counters.into_iter().flatten() {
            self.count_for_report(source, hour, counter);
        }
    }

    fn add_gap(&self, refusal: &Refusal<'_>, cause: Cause) {
        let source = refusal.source;
        // No event is missed if the request is stray, if `on_intake_down: keep` has stored it, or if it is a test hook.
        if refusal.origin == Origin::Stray || was_kept(refusal) || source.test.is_some() {
            return;
        }
        let names = SourceId::lossy(&source.tenant, &source.name);
        let mut gap = Gap::of_request(cause, self.host.wall_ms());
        if cause == Cause::InvalidRequest {
            // `is_new` is true if the source has accepted a hook since its last invalid request. A broken connection is
            // then an *isolated* failure, and its gap does not count as a part of an outage.
            let is_new = self.services.gaps.node.invalid().add(&names, gap.from_ms);
            let is_broken = matches!(
                refusal.kind,
                Kind::Unreadable(HttpError::BodyCut | HttpError::Timeout)
            );
            gap.is_isolated = is_broken && is_new;
        }
        self.services.gaps.add(&names, gap);
    }

    fn log_refusal(&self, refusal: &Refusal<'_>, labels: &Labels) {
        let source = refusal.source;
        match refusal.kind {
            Kind::TooLarge { limit } | Kind::Unreadable(HttpError::BodyTooLarge { limit }) => {
                log::too_large(
                    source,
                    refusal.body_bytes,
                    limit,
                    self.limits.get().body_bytes_max,
                );
            }
            Kind::TooManyValues => log::too_many_values(source),
            Kind::WrongMethod | Kind::Unreadable(_) => log::invalid(source, labels.reason),
            Kind::Unverified(reason) => {
                if let Some(client) = refusal.client {
                    self.report_failure(source, client, reason);
                }
            }
            // These are logged where they arise: by the limiter, the download of the provider's keys, the
            // configuration, the sink or the store.
            Kind::AddressLimit(_)
            | Kind::ProviderUnavailable
            | Kind::Closed
            | Kind::DeliveryLoop
            | Kind::NotStored { .. } => {}
        }
    }
}

fn was_kept(refusal: &Refusal<'_>) -> bool {
    matches!(refusal.kind, Kind::NotStored { was_kept: true, .. })
}
