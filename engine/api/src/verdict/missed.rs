//! Decides for the gaps of a source whether their events will be sent again, and what the operator must do. This file
//! does no I/O.
//!
//! A *gap* is a period in which an event may not have been stored. Gaps that are close together form one *outage*,
//! because the provider's successive retries of an event can have failed in each of them. The provider sends the events
//! again by itself if the outage is shorter than the period in which it retries.
//!
//! A gap is *open* until an operator *settles* it, which records that it has been dealt with. A gap is *covered* if
//! another node was ready throughout, and *isolated* if only single connections broke. Neither kind is joined with
//! other gaps into an outage, because hooks could still arrive.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use ankusa_config::providers::{Facts, Retries};
use ankusa_cores::ingest::MINUTE_MS;
use ankusa_health::gaps::settled::{self, Cover};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::{Cause, Gap, Record, UNNAMED, join, overlap, subtract};
use ankusa_runtime::names::SourceId;
use ankusa_wal::state::tally::HOUR_MS;

use super::advice::{self, own_step};
use crate::{ListedGaps, MissedEvents, MissedPeriod, Resend, Verdict};

const PERIODS_MAX: usize = 10;
/// The sources with gaps that a report lists.
pub const SOURCES_MAX: usize = 200;
/// How long a provider with an unknown timeout is assumed to wait during a restart.
const ASSUMED_TIMEOUT_MS: u64 = 5000;

/// A source, and how its events are sent again.
pub struct Rule {
    /// The tenant and the name of the source.
    pub names: SourceId,
    /// What is known about the provider: how long it waits for a response, and how long it retries.
    pub facts: Facts,
    /// How far back the source's backfill reaches, or 0 if it has none.
    pub backfill_ms: u64,
    /// When the source was created, in milliseconds since 1970. The node's gaps before this time do not affect it.
    pub created_ms: u64,
    /// The settlements of the source. Each selects gaps that an operator has dealt with.
    pub settled: Vec<Cover>,
    /// Whether the source still refuses its hooks.
    pub is_refusing: bool,
    /// The causes that continue on the whole node.
    pub continuing: Vec<Cause>,
    /// For a source that does not exist, the paths of its tenant's sources if they are few.
    pub paths: Vec<String>,
}

/// A gap, with the decision on how its events arrive.
#[derive(Clone)]
pub struct Judged {
    /// The gap, without the part before the source was created.
    pub gap: Gap,
    /// The outage to which the gap belongs, in milliseconds since 1970.
    pub outage: Range<u64>,
    /// How the events of the gap arrive.
    pub resend: Resend,
}

impl Resend {
    pub(super) fn verdict(self) -> Verdict {
        match self {
            Resend::Provider | Resend::Backfill | Resend::Peer => Verdict::Pending,
            Resend::Unknown | Resend::Manual => Verdict::Failed,
        }
    }
}

impl Rule {
    /// Returns the gaps of the source, each with its outage and with how its events arrive. Silences, the periods
    /// without any hook, are left out, because they can only be judged for all nodes together.
    pub fn judge(&self, record: &Record) -> Vec<Judged> {
        let of_node = record
            .of_node()
            .filter(|gap| gap.until_ms > self.created_ms);
        let mut gaps = Vec::from_iter(of_node.map(|gap| Gap {
            from_ms: gap.from_ms.max(self.created_ms),
            ..gap
        }));
        gaps.extend(record.of_source(self.names.as_deref()));
        gaps.retain(|gap| match gap.cause {
            Cause::Silence => false,
            // Requests wait on the socket during a restart, so it is a gap only if it lasted longer than the provider
            // waits.
            Cause::Restart => {
                gap.longest_ms(0) >= self.facts.timeout_ms.unwrap_or(ASSUMED_TIMEOUT_MS)
            }
            _ => true,
        });
        let outages = self.outages(&gaps);
        let judge = |gap: Gap| {
            let ends = gap.ends(self.pause_ms(gap.cause));
            let joined = outages
                .iter()
                .filter(|own| ends.iter().any(|end| own.contains(&end.start)))
                .max_by_key(|own| length_ms(own))
                .filter(|_| !gap.is_covered && !gap.is_isolated);
            let outage = joined.cloned().unwrap_or(gap.own_outage());
            let resend = match self.resend(length_ms(&outage)) {
                _ if own_step(gap.cause).is_some() => Resend::Manual,
                resend if gap.is_covered => resend.min(Resend::Peer),
                resend => resend,
            };
            Judged {
                gap,
                outage,
                resend,
            }
        };
        gaps.into_iter().map(judge).collect()
    }

    /// Two gaps of this cause belong to one outage if the pause between them is at most this long.
    fn pause_ms(&self, cause: Cause) -> u64 {
        match self.facts.retries {
            // A refusal is recorded only when the provider makes an attempt, so a pause does not show that the fault
            // has ended. The provider's backoff can pause for up to half of its retry period.
            Retries::For { period_ms } if cause.is_refusal() => MINUTE_MS.max(period_ms / 2),
            _ => MINUTE_MS,
        }
    }

    fn outages(&self, gaps: &[Gap]) -> Vec<Range<u64>> {
        let ends = |gap: &Gap| gap.ends(self.pause_ms(gap.cause));
        let gaps = gaps
            .iter()
            .filter(|gap| !gap.is_covered && !gap.is_isolated && own_step(gap.cause).is_none());
        let refusals = gaps.clone().filter(|gap| gap.cause.is_refusal());
        let mut periods = join(
            refusals.flat_map(ends).collect(),
            self.pause_ms(Cause::Refused),
        );
        periods.extend(gaps.flat_map(ends));
        join(periods, MINUTE_MS)
    }

    fn resend(&self, length_ms: u64) -> Resend {
        match self.facts.retries {
            // The provider's retry period is approximate, so only 90 % of it is relied on.
            Retries::For { period_ms } if length_ms < period_ms / 10 * 9 => Resend::Provider,
            _ if length_ms < self.backfill_ms => Resend::Backfill,
            Retries::Unknown => Resend::Unknown,
            Retries::For { .. } | Retries::Never => Resend::Manual,
        }
    }

    /// Returns the open gaps within `period`, and then the settled ones. A settled gap still lengthens the outage to
    /// which an open one belongs.
    pub fn gaps_in(&self, record: &Record, period: &Range<u64>) -> (Vec<Judged>, Vec<Judged>) {
        let mut judged = self.judge(record);
        judged.retain(|own| overlap(&own.gap.period(), period));
        judged.into_iter().partition(|own| {
            is_open(
                own.gap.period(),
                period,
                &settled::periods(&self.settled, &own.gap),
            )
        })
    }

    /// What the source may have missed in these gaps.
    pub fn missed(&self, judged: &[Judged]) -> Option<MissedEvents> {
        let worst = judged.iter().max_by_key(|own| own.resend)?;
        let gaps = Vec::from_iter(judged.iter().map(|own| own.gap));
        let mut missed = describe(&self.names, &gaps, worst.resend);
        let is_of_node = missed
            .causes
            .iter()
            .any(|cause| self.continuing.contains(cause));
        missed.continues = is_of_node || self.is_refusing;
        let resend = own_step(worst.gap.cause)
            .map_or_else(|| advice::resend(self.facts.retries, &missed), String::from);
        let advice = advice::repair(&missed, is_of_node, &self.paths).step(resend);
        Some(missed.with_advice(advice))
    }
}

/// Whether a part of `gap` is in `period` and is not settled.
pub(super) fn is_open(gap: Range<u64>, period: &Range<u64>, settled: &[Range<u64>]) -> bool {
    subtract(gap, settled.into())
        .iter()
        .any(|part| overlap(part, period))
}

impl MissedEvents {
    /// Returns the subject of a sentence about these events: `Source NAME`, or `The node`.
    pub fn subject(&self) -> String {
        match self.source == UNNAMED.source {
            true => "The node".into(),
            false => format!(
                "Source {}",
                SourceId::new(&self.tenant, &self.source).full_name()
            ),
        }
    }

    /// Whether the cause of the gaps may still be present. That is assumed for any refusal, because the node cannot
    /// tell whether the provider's retries are refused too.
    pub(super) fn may_continue(&self) -> bool {
        self.continues || self.causes.iter().any(|cause| cause.is_refusal())
    }

    pub(crate) fn needs_no_action(&self) -> bool {
        self.resend <= Resend::Backfill && !self.may_continue()
    }

    pub(super) fn with_advice(self, advice: Advice) -> MissedEvents {
        MissedEvents {
            next_step: advice.to_string(),
            advice,
            ..self
        }
    }

    /// The form for the list of settled gaps, which has no advice and nothing left to settle.
    pub fn into_settled(self) -> MissedEvents {
        MissedEvents {
            continues: false,
            listed: Vec::new(),
            ..self.with_advice(Advice::new())
        }
    }
}

fn length_ms(period: &Range<u64>) -> u64 {
    period.end.saturating_sub(period.start)
}

pub(super) fn describe(names: &SourceId, gaps: &[Gap], resend: Resend) -> MissedEvents {
    let last_ms = gaps.iter().map(|gap| gap.until_ms).max().unwrap_or(0);
    MissedEvents {
        name: format!("{}/{}", names.tenant, names.source),
        tenant: names.tenant.clone(),
        source: names.source.clone(),
        refused: 0,
        continues: false,
        periods: shorten(gaps.iter().map(Gap::period).collect()),
        resend,
        next_step: String::new(),
        advice: Advice::new(),
        causes: Vec::from_iter(BTreeSet::from_iter(gaps.iter().map(|gap| gap.cause))),
        listed: listed(gaps),
        // `daily_until` is when the gaps leave the report on the last 24 hours. It is rounded up, because the period of
        // a report starts at a whole hour.
        daily_until: (last_ms.div_ceil(HOUR_MS) + 24).saturating_mul(HOUR_MS),
    }
}

/// Merges the gaps into one entry for each cause, with the highest of their *stamps*. A stamp orders the gaps of one
/// node by when they last grew. A settlement stores it, so that it does not hide later gaps. Each silence keeps an
/// entry of its own, without a stamp, because it is derived from several nodes.
fn listed(gaps: &[Gap]) -> Vec<ListedGaps> {
    let mut all = Vec::<ListedGaps>::new();
    for gap in gaps {
        let stamp = (gap.cause != Cause::Silence).then_some(gap.stamp.0);
        match all
            .iter_mut()
            .find(|own| own.cause == gap.cause && stamp.is_some())
        {
            Some(own) => {
                own.from = own.from.min(gap.from_ms);
                own.until = own.until.max(gap.until_ms);
                own.stamp = own.stamp.max(stamp);
            }
            None => all.push(ListedGaps {
                node: None,
                cause: gap.cause,
                from: gap.from_ms,
                until: gap.until_ms,
                stamp,
            }),
        }
    }
    all
}

fn shorten(periods: Vec<Range<u64>>) -> Vec<MissedPeriod> {
    let mut periods = join(periods, 0);
    let rest = periods.split_off(periods.len().min(PERIODS_MAX - 1));
    periods.extend(join(rest, u64::MAX));
    periods.into_iter().map(MissedPeriod::from).collect()
}

/// Sorts the sources that most need an operator first, and keeps [`SOURCES_MAX`] of them.
pub fn keep_most_serious(all: &mut Vec<MissedEvents>) {
    all.sort_by_key(|own| Reverse((own.resend, own.refused)));
    all.truncate(SOURCES_MAX);
}

/// Merges `others`, the list of another node, into `all`, with one entry for each source.
pub fn merge(all: &mut Vec<MissedEvents>, others: Vec<MissedEvents>) {
    for other in others {
        let Some(own) = all.iter_mut().find(|own| own.name == other.name) else {
            all.push(other);
            continue;
        };
        let periods = own.periods.iter().chain(&other.periods);
        own.periods = shorten(periods.map(MissedPeriod::range).collect());
        own.refused = own.refused.saturating_add(other.refused);
        own.daily_until = own.daily_until.max(other.daily_until);
        own.listed.extend(other.listed);
        own.causes.extend(other.causes);
        own.causes.sort();
        own.causes.dedup();
        if (other.continues, other.resend) > (own.continues, own.resend) {
            own.next_step = other.next_step;
            own.advice = other.advice;
        }
        own.resend = own.resend.max(other.resend);
        own.continues |= other.continues;
    }
    keep_most_serious(all);
}
