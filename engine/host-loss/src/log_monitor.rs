//! Monitors the intake log of a running node, and makes the node unready while the log cannot protect its hooks.
//!
//! Three tasks run on core 0, so that a request which hangs does not delay the other work:
//!
//! - `poll_status` copies the client's state to the metrics and the breaker every 100 ms. It never waits for the log.
//! - `query_log` reads the log's first position and head every second, and checks the topic every ten seconds.
//! - `probe` publishes a record without a hook when no hook can show that the log works again.
//!
//! The *head* is the position after the log's last record. The *breaker* refuses hooks after repeated failures to
//! publish. A *carried* hook lacks one of its two copies, which the node keeps trying to make.
//!
//! A bad topic setting makes the node unready until a later check passes. A check that gets no answer changes nothing.
//! If the log has another identity, or its head has moved back, it has lost records. The monitor reports that to
//! [`NodeLog`](ankusa_commit::dual::NodeLog), which begins a new *epoch* and has the shards publish their hooks again.
//! A log position, such as the *offset* up to which a shard has the log's records, is valid only within its epoch.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_backup::Backups;
use ankusa_commit::dual::{BreakerState, HeadAsked};
use ankusa_cores::log::{Intake, Phase};
use ankusa_cores::{Core, ask};
use ankusa_intake::verify::{is_known_identity, is_other_log};
use ankusa_intake::{AskError, Bounds, Readiness, Verified};
use ankusa_recovery::Stamp;
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::states::LogState;
use ankusa_wal::host::next_tick;
use ankusa_wal::{Host, IntakeIdentity, TaskClass};
use futures_lite::FutureExt;

use crate::recovery::log_reset::are_offsets_reset;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of probe records while a carried hook fails repeatedly.
const CONFIRM_US: u64 = 5_000_000;
/// The number of rounds of `query_log` between two checks of the topic settings. An unsafe setting goes unnoticed
/// for this long.
const VERIFY_ROUNDS: u32 = 10;
/// How long the throttle gauge keeps a peak, so that a scrape sees it.
const THROTTLE_PEAK_US: u64 = 60_000_000;
/// Timeout of the final head query in a clean shutdown.
const HEAD_TIMEOUT: Duration = Duration::from_secs(1);
/// Warn once a day about a certificate that expires within this time.
const CERTIFICATE_WARNING_S: i64 = 14 * 86_400;

/// Attempts to read the topic id after the log has lost records, before republishing without it.
const IDENTITY_TRIES: u32 = 10;

/// Starts the three tasks of the monitor. Call it once, on core 0.
pub fn keep(core: &Rc<Core>, backups: &Backups, intake: &Arc<Intake>) {
    intake.log.will_ask();
    let (host, polling) = (core.host(), (Rc::clone(core), Arc::clone(intake)));
    let backups = backups.clone();
    host.start(TaskClass::Dispatch, async move {
        poll_status(&polling.0, &backups, &polling.1).await
    });
    let probing = (Rc::clone(core), Arc::clone(intake));
    host.start(TaskClass::Dispatch, async move {
        probe(&probing.1, probing.0.host()).await
    });
    let querying = (Rc::clone(core), Arc::clone(intake));
    host.start(TaskClass::Dispatch, async move {
        query_log(&querying.0, &querying.1).await
    });
}

/// Publishes a probe record when no hook can show that the log works again. There are two cases:
///
/// - The breaker is half open, which means that it waits for a successful publish, and no hook is carried. A load
///   balancer sends no hooks to an unready node, so the breaker would never close.
/// - One carried hook fails repeatedly. Without a probe, its failures would keep the breaker open, or keep the startup
///   waiting, although the log may accept other records.
async fn probe(intake: &Intake, host: &dyn Host) {
    let log = &intake.log;
    let (mut next_idle_us, mut next_doubt_us) = (0, host.mono_us() + CONFIRM_US);
    loop {
        next_tick(host, POLL_INTERVAL).await;
        let Some(partition) = intake.status.partition() else {
            continue;
        };
        let now_us = host.mono_us();
        let is_idle = now_us >= next_idle_us
            && intake.status.phase() == Phase::Serving
            && log.breaker() == BreakerState::HalfOpen
            && !log.has_probes();
        let is_doubtful = now_us >= next_doubt_us && log.pending().doubtful > 0;
        if now_us >= next_doubt_us {
            next_doubt_us = now_us + CONFIRM_US;
        }
        if !is_idle && !is_doubtful {
            continue;
        }
        let asked = log.ask_head();
        match intake.adapter.log().confirmed_head(partition).await {
            Ok(head) => log.note_confirmed(head, asked),
            Err(error) => tracing::debug!(%error, "the probe record was not confirmed"),
        }
        next_idle_us = host.mono_us() + log.settings().probe_us;
        next_doubt_us = host.mono_us() + CONFIRM_US;
    }
}

/// Copies the adapter's state to the breaker and the gauges, and logs changes. Never waits for a broker.
async fn poll_status(core: &Rc<Core>, backups: &Backups, intake: &Arc<Intake>) {
    let registry = Arc::clone(core.registry());
    let mut last = None;
    let mut was_ready = true;
    let (mut logged_days, mut logged_unknown) = (None, 0);
    let mut logged_errors = Vec::new();
    let (mut peak_ms, mut peak_until_us) = (0, 0);
    loop {
        if let Some(log) = intake.adapter.bucket() {
            log.set_config(&core.config());
        }
        let readiness = intake.adapter.log().ready();
        // Report the client's status only when it changes. Otherwise an old failure would be reported again after a
        // publish has shown that the log works.
        if last != Some(readiness) {
            if last.is_some() || readiness != Readiness::Unknown {
                tracing::info!("intake log status: {}", intake.readiness_text(readiness));
            }
            intake.log.set_readiness(readiness);
            last = Some(readiness);
        }
        match intake.log.last_error() {
            Some(error) if !logged_errors.contains(&error) => {
                logged_errors.push(error);
                tracing::warn!("publishing to the intake log fails with {error}");
            }
            Some(_) => {}
            None => logged_errors.clear(),
        }
        let (throttle_ms, now_us) = (intake.adapter.take_throttle_ms(), core.host().mono_us());
        if throttle_ms > peak_ms || now_us >= peak_until_us {
            if peak_ms == 0 && throttle_ms > 0 {
                tracing::warn!(
                    throttle_ms,
                    "a Kafka quota delays publishes; raise the quota"
                );
            }
            (peak_ms, peak_until_us) = (throttle_ms, now_us + THROTTLE_PEAK_US);
            registry.node_set(Metric::IntakeThrottle, peak_ms.into());
        }
        let unknown = intake.adapter.unknown_codes();
        if unknown > logged_unknown {
            logged_unknown = unknown;
            tracing::warn!(
                count = unknown,
                "the brokers returned an unknown error code; treating it as `unavailable`"
            );
        }
        let sums = intake.log.pending();
        let is_ready = intake.state() == LogState::Up && intake.log.is_up();
        // If the log is in a bucket, the backups are in the same one. When the log works again, a failed backup can
        // therefore be repeated at once.
        if is_ready
            && !was_ready
            && intake.adapter.bucket().is_some()
            && backups.runs().2.error.is_some()
        {
            backups.now();
        }
        was_ready = is_ready;
        registry.node_set(Metric::IntakeReady, u64::from(is_ready));
        registry.node_set(Metric::IntakePendingRecords, sums.records);
        registry.node_set(Metric::IntakePendingBytes, sums.bytes);
        registry.node_set(Metric::IntakeReconcileStuck, sums.stuck);
        registry.node_set(Metric::IntakeReconcileOldestAge, sums.oldest_ms);
        if let Some(ends_s) = intake.adapter.certificate_ends_s() {
            let end = u64::try_from(ends_s).unwrap_or(1);
            registry.node_set(Metric::IntakeCertificateEnd, end);
            let left_s = ends_s - (core.host().wall_ms() / 1000) as i64;
            let days = left_s.div_euclid(86_400);
            if left_s < CERTIFICATE_WARNING_S && logged_days != Some(days) {
                logged_days = Some(days);
                match days < 0 {
                    true => tracing::error!(
                        "a TLS certificate of the intake client has expired; replace it"
                    ),
                    false => tracing::warn!(
                        days,
                        "a TLS certificate of the intake client expires soon; renew it"
                    ),
                }
            }
        }
        next_tick(core.host(), POLL_INTERVAL).await;
    }
}

/// Asks the log for its bounds in every round, and for its identity and settings when those are due.
async fn query_log(core: &Rc<Core>, intake: &Arc<Intake>) {
    let (mut round, mut lag) = (0, Lag::default());
    let mut unsure_rounds = 0;
    loop {
        core.host().sleep(QUERY_INTERVAL).await;
        // Until the node is serving, startup recovery queries the log.
        if intake.status.phase() != Phase::Serving {
            continue;
        }
        let Some(partition) = intake.status.partition() else {
            continue;
        };
        let epoch = intake.log.epoch();
        let asked = intake.log.ask_head();
        match bounds(intake, partition, asked).await {
            Ok(bounds) => {
                intake.status.set_earliest(bounds.earliest);
                intake.log.note_head(bounds.head, asked);
                lag.note_head(bounds.head, epoch, core.host().mono_us() / 1000);
            }
            Err(error) => tracing::debug!(%error, "cannot read the offsets of the intake log"),
        }
        if let Some(below) = read_below(core).await {
            let lag_ms = lag.of(below, core.host().mono_us() / 1000);
            let registry = core.registry();
            registry.node_set(Metric::IntakeOffsetLag, lag_ms);
        }
        round += 1;
        if intake.log.is_unsure() {
            unsure_rounds += 1;
            check_identity(core, intake, unsure_rounds == IDENTITY_TRIES).await;
        } else {
            unsure_rounds = 0;
        }
        stamp_identity(core, intake).await;
        // While the log is unhealthy, check the topic every round, to report the cause and the recovery
        // promptly.
        let is_bad = !intake.log.is_verified() || is_refusing(intake.adapter.log().ready());
        if round % VERIFY_ROUNDS == 0 || is_bad {
            let epoch = intake.log.epoch();
            let answer = intake.adapter.log().verify(intake.topic.expected).await;
            let identity = answer
                .as_ref()
                .ok()
                .map(|verified| verified.identity.clone());
            let needed = answer.as_ref().ok().map(|verified| verified.min_insync);
            apply_topic_check(core, intake, answer, epoch);
            adopt_identity(core, identity).await;
            if let Some(needed) = needed
                && let Some(in_sync) = intake.adapter.in_sync_replicas().await
            {
                intake.status.set_lacks_replicas(in_sync < needed);
            }
        }
    }
}

/// Reads the log's first position and head. A head below the known one is rechecked with a confirmed write,
/// because a broker that has just gained or lost leadership can report a head that is too low.
async fn bounds(intake: &Intake, partition: u32, asked: HeadAsked) -> Result<Bounds, AskError> {
    let log = intake.adapter.log();
    let bounds = log.bounds(partition).await?;
    match asked.is_below_known(bounds.head) {
        true => {
            let head = log.confirmed_head(partition).await?;
            Ok(Bounds { head, ..bounds })
        }
        false => Ok(bounds),
    }
}

/// After the log has lost records, checks whether the topic was re-created, and then lets the shards republish. If
/// the log does not answer, the shards keep waiting, unless `is_last` says that this is the final attempt.
async fn check_identity(core: &Rc<Core>, intake: &Arc<Intake>, is_last: bool) {
    let epoch = intake.log.epoch();
    match intake.adapter.log().verify(intake.topic.expected).await {
        Ok(verified) => handle_recreated_topic(core, intake, &verified.identity, epoch),
        Err(error) if !is_last => {
            tracing::debug!(%error, "cannot read the id of the intake log; will retry");
            return;
        }
        // Republish anyway. If the topic was re-created, the next successful check detects that.
        Err(error) => {
            tracing::warn!(%error, "cannot read the id of the intake log; republishing anyway")
        }
    }
    if intake.log.epoch() == epoch {
        intake.log.is_sure();
    }
}

/// Persists the new log identity after the topic was re-created while the node was serving. Otherwise the
/// next startup would detect the change again and republish everything a second time.
async fn stamp_identity(core: &Rc<Core>, intake: &Arc<Intake>) {
    let Some(identity) = intake.log.identity() else {
        return;
    };
    let log = String::from_utf8_lossy(&identity.log).into_owned();
    if core.store().facts().intake_log.as_ref() == Some(&log) {
        return;
    }
    let epoch = intake.log.epoch();
    // IMPORTANT: the shards must reset their offsets first. Once the new identity is stored, an offset of the
    // old log would be mistaken for one of the new log.
    if !are_offsets_reset(core, epoch).await {
        return;
    }
    let stamp = Stamp {
        log: Some(log),
        ..Stamp::default()
    };
    if let Err(error) = core.store().stamp(stamp).await {
        tracing::warn!(%error, "cannot store the new id of the intake log; will retry");
    }
}

/// Stores `found` as the log's identity if none is stored yet. Some brokers report no topic ID when the node
/// starts, and one later.
async fn adopt_identity(core: &Core, found: Option<String>) {
    let is_known = |id: &Option<String>| id.as_deref().is_some_and(is_known_identity);
    if !is_known(&found) || is_known(&core.store().facts().intake_log) {
        return;
    }
    let stamp = Stamp {
        log: found,
        ..Stamp::default()
    };
    if let Err(error) = core.store().stamp(stamp).await {
        tracing::warn!(%error, "cannot store the id of the intake log; will retry");
    }
}

/// The log position below which every shard has all its records. `None` if a core does not respond.
async fn read_below(core: &Rc<Core>) -> Option<u64> {
    let asked = ask::every_core(core, ask::TIMEOUT, |core| {
        Box::pin(async move {
            let shards = core.shards();
            let below = shards.iter().map(|shard| {
                let offset = shard.store.state().meta().offset.offset;
                offset.map_or(0, |offset| offset.0 + 1)
            });
            below.min()
        })
    });
    let mut least = None;
    for below in asked.await {
        least = least.into_iter().chain(below.ok()?).min();
    }
    least
}

/// Recent log heads with the times at which they were first seen, oldest first. They give the *lag*, the age of the
/// oldest record beyond the position that the shards have stored, accurate to one polling interval.
#[derive(Default)]
struct Lag {
    heads: VecDeque<(u64, u64)>,
    /// The log epoch of the samples. A new epoch clears them, because heads of the old log do not apply.
    epoch: u64,
}

/// Limit on stored samples, enough for over an hour. Beyond that, the reported lag is a lower bound.
const HEADS_MAX: usize = 4_096;

impl Lag {
    fn note_head(&mut self, head: u64, epoch: u64, now_ms: u64) {
        if self.epoch != epoch {
            self.heads.clear();
            self.epoch = epoch;
        }
        if self.heads.back().is_none_or(|(last, _)| *last < head) && self.heads.len() < HEADS_MAX {
            self.heads.push_back((head, now_ms));
        }
    }

    /// The lag in milliseconds, given that the store has every record below position `below`.
    fn of(&mut self, below: u64, now_ms: u64) -> u64 {
        while self.heads.front().is_some_and(|(head, _)| *head <= below) {
            // Keep the last sample, so that an unchanged head is not recorded again as new.
            if self.heads.len() == 1 {
                return 0;
            }
            self.heads.pop_front();
        }
        let oldest = self.heads.front();
        oldest.map_or(0, |(_, at_ms)| now_ms.saturating_sub(*at_ms))
    }
}

/// Reads the head once more during a clean shutdown, so that the shards can store it as their offset. No publish of
/// this node is in flight by then, so the shards have all its records below that head.
pub async fn ask_head(intake: &Arc<Intake>, host: &dyn Host) {
    let Some(partition) = intake.status.partition() else {
        return;
    };
    let asked = intake.log.ask_head();
    let answer = async { bounds(intake, partition, asked).await.ok() };
    let late = async {
        host.sleep(HEAD_TIMEOUT).await;
        None
    };
    if let Some(bounds) = answer.or(late).await {
        intake.log.note_head(bounds.head, asked);
    }
}

/// Whether the log is reachable but reports a missing topic or denied access.
fn is_refusing(readiness: Readiness) -> bool {
    matches!(readiness, Readiness::Denied | Readiness::NotFound)
}

/// Applies the result of a check of the topic settings. Any wrong setting makes the node unready. If the setting is
/// unsafe, the node also stops acknowledging hooks. `epoch` is the log's epoch from before the check.
fn apply_topic_check(
    core: &Rc<Core>,
    intake: &Arc<Intake>,
    answer: Result<Verified, AskError>,
    epoch: u64,
) {
    match answer {
        Ok(verified) => {
            handle_recreated_topic(core, intake, &verified.identity, epoch);
            if !intake.is_verifying {
                return;
            }
            let mut findings: Vec<_> = verified.findings.iter().map(ToString::to_string).collect();
            let partition = intake.status.partition();
            if verified.existing_partition(partition) != partition {
                findings
                    .push("it was recreated without this node's partition. Restart the node to choose another".into());
            }
            let is_healthy = findings.is_empty();
            if let Some(is_unsafe) = verified.is_unsafe() {
                intake.log.set_unsafe(is_unsafe);
            }
            let problem = match intake.log.is_unsafe() {
                true => "the intake topic is unsafe, so hooks get 503",
                false => "the intake topic is misconfigured",
            };
            let why = (!is_healthy).then(|| format!("{problem}: {}", findings.join("; ")));
            intake.log.set_verified(is_healthy);
            if intake.status.set_topic_reason(why.clone()) {
                match why {
                    Some(why) => tracing::error!("not ready: {why}"),
                    None => tracing::info!("the intake log passes its checks again"),
                }
            }
        }
        Err(error) if !intake.is_verifying => {
            tracing::debug!(%error, "the intake log is not verified");
        }
        // The topic is missing or access is denied, so its settings are unknown.
        Err(error @ (AskError::NotFound(_) | AskError::Denied(_))) => {
            intake.log.set_verified(false);
            let why = format!("intake log unverified: {}", intake.topic.what_to_do(&error));
            if intake.status.set_topic_reason(Some(why.clone())) {
                tracing::error!("not ready: {why}");
            }
        }
        Err(error) => tracing::warn!(%error, "cannot check the intake log"),
    }
}

/// Starts a republish if `identity` shows that the topic was re-created.
fn handle_recreated_topic(core: &Rc<Core>, intake: &Arc<Intake>, identity: &str, epoch: u64) {
    let Ok(home) = core.home() else { return };
    let known = home.store.state().meta().intake.clone();
    let Some(known) = known else { return };
    let current = intake.log.identity().unwrap_or(known);
    let mut known = String::from_utf8_lossy(&current.log).into_owned();
    if !is_known_identity(&known) {
        // `adopt_identity` writes the ID only to the node's metadata. The shards get it at the next start.
        known = core.store().facts().intake_log.clone().unwrap_or_default();
    }
    if !is_other_log(&known, identity) {
        return;
    }
    tracing::error!(
        known,
        found = identity,
        "the intake log was deleted and re-created"
    );
    let identity = IntakeIdentity {
        log: identity.as_bytes().into(),
        ..current
    };
    intake.log.log_went_back(Some(identity), epoch);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_head_above_the_offset_and_zero_when_idle() {
        let mut lag = Lag::default();
        assert_eq!(lag.of(0, 0), 0);
        lag.note_head(10, 0, 1_000);
        lag.note_head(10, 0, 2_000);
        assert_eq!(lag.of(10, 2_000), 0, "idle");
        lag.note_head(20, 0, 3_000);
        lag.note_head(30, 0, 4_000);
        assert_eq!(lag.of(10, 5_000), 2_000);
        assert_eq!(lag.of(20, 5_000), 1_000);
        assert_eq!(lag.of(30, 9_000), 0);
        lag.note_head(30, 0, 10_000);
        assert_eq!(lag.of(30, 99_000), 0, "the same head is not news");
    }
    #[test]
    fn lag_forgets_the_heads_of_a_log_that_lost_what_it_held() {
        let mut lag = Lag::default();
        lag.note_head(1_000, 0, 1_000);
        lag.note_head(10, 1, 2_000);
        assert_eq!(lag.of(10, 9_000), 0);
        lag.note_head(20, 1, 10_000);
        assert_eq!(lag.of(10, 12_000), 2_000);
    }
}
