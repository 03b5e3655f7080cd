//! A request that is not acknowledged fails the run, unless the run has caused a reason for that.
//!
//! The reasons come from the injected faults, the drawn files, the provider's requests and the stored hooks.
//! The status of a response can only rule a reason out. Stalls, slow backups, commands and rescues are no reasons. A
//! small volume is one only for a mismatch.

use std::rc::Rc;

use ankusa_limits::budget::Amount;
use ankusa_routing::ORDINARY_ELEMENTS_MAX;
use serde_json::Value;

use super::World;
use super::ledger::{Attempt, Request};
use super::process::Process;
use super::setup::{CLAIM_TTL_MS, File, PUBLISH_TIMEOUT_MS};
use super::stored::Stage;

/// How long a node may refuse hooks after the last error of its disk.
const DISK_RECOVERY_MS: u64 = 1_500;
/// The same for the log: a publish times out, the monitor notices the return, and `intake.probe_ms` passes.
pub(super) const LOG_RECOVERY_MS: u64 = PUBLISH_TIMEOUT_MS + 2_000;
/// The same for Redis, which a node checks once a second.
const REDIS_RECOVERY_MS: u64 = 1_500;
/// The same for the settings log, which a replacement must read to know every managed source.
const SETTINGS_RECOVERY_MS: u64 = 5_000;
/// How long `/ready` fails after a failed write.
const DISK_UNREADY_MS: u64 = 5_000;
/// How long a start may take while the backup store and the log are reachable.
const START_MS: u64 = 6_000;
/// How long after a response its key may still be pending in Redis.
const PROMOTION_MS: u64 = 10;
/// How long after the start of a release from quarantine it may have keys pending in Redis.
const RELEASE_MS: u64 = 1_000;
/// An upper bound on what a record adds to the body.
const RECORD_BYTES: u64 = 900;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excuse {
    /// The run has stopped, killed or replaced the node.
    Node,
    Disk,
    Log,
    Redis,
    Settings,
    /// Another attempt of the same request is in progress, or a fault has left it incomplete.
    OtherAttempt,
    /// An earlier attempt was quarantined, and is being released.
    Release,
    WrongSecret,
    Quota,
    /// A mismatch is not kept on a volume that is more than half full.
    MismatchOnSmallVolume,
    RateLimit,
    Queue,
}

impl Excuse {
    fn name(self) -> &'static str {
        match self {
            Excuse::Node => "excused: node",
            Excuse::Disk => "excused: disk",
            Excuse::Log => "excused: log",
            Excuse::Redis => "excused: Redis",
            Excuse::Settings => "excused: settings",
            Excuse::OtherAttempt => "excused: other attempt",
            Excuse::Release => "excused: release",
            Excuse::WrongSecret => "excused: wrong secret",
            Excuse::Quota => "excused: quota",
            Excuse::MismatchOnSmallVolume => "excused: mismatch on a small volume",
            Excuse::RateLimit => "excused: rate limit",
            Excuse::Queue => "excused: queue",
        }
    }
}

/// What can change while a request is in progress.
#[derive(Clone, Copy)]
pub(super) struct Conditions {
    file: File,
    pub(super) may_fail_verification: bool,
    /// Of the request's tenant.
    backlog: Amount,
    mismatches: Amount,
    /// The volume has no room for as many bytes again as a shard holds, and this request.
    is_half_full: bool,
}

impl World {
    pub(super) fn conditions(&self, request: usize, process: &Process) -> Conditions {
        let source = &self.setup.sources[self.ledger.borrow().requests[request].source];
        Conditions {
            file: process.file.get(),
            may_fail_verification: source.on_verify_failure.is_some()
                && !source.is_managed
                && process
                    .settled_file()
                    .is_none_or(|file| file.has_wrong_secret),
            backlog: (process.backlog(source.tenant))
                .plus(self.being_released(process, source.tenant)),
            is_half_full: process.device.capacity.get().is_some()
                && process.shards().iter().any(|shard| {
                    let held_bytes = shard.store.state().live_bytes();
                    !(shard.commit).admits_unverified(
                        held_bytes + self.ledger.borrow().requests[request].body.len() as u64,
                    )
                }),
            mismatches: (process.mismatches(source.tenant))
                .plus(self.being_released(process, source.tenant)),
        }
    }

    /// The hooks of a tenant that a node is releasing from quarantine. They take room in the quota before the store
    /// shows them. Only an ordinary batch may exceed the quota, so a larger one excuses nothing.
    fn being_released(&self, process: &Process, tenant: &str) -> Amount {
        let is_released = |send: &Attempt| send.ack.is_some_and(|ack| process.is_releasing(ack.id));
        let mut sum = Amount::default();
        for request in &self.ledger.borrow().requests {
            if self.setup.sources[request.source].tenant == tenant
                && request.events.len() <= ORDINARY_ELEMENTS_MAX
                && request.sends.iter().any(is_released)
            {
                let hooks = request.events.len() as u64;
                sum = sum.plus(Amount::new(
                    hooks,
                    request.body.len() as u64 + hooks * RECORD_BYTES,
                ));
            }
        }
        sum
    }

    /// Checks an attempt that has just ended with `status`, which is 0 without a response. `conditions` are
    /// those at its beginning and its end.
    pub(super) fn check_refusal(
        &self,
        number: usize,
        attempt: usize,
        status: u16,
        conditions: [Conditions; 2],
    ) {
        let ledger = self.ledger.borrow();
        let request = &ledger.requests[number];
        let send = &request.sends[attempt];
        let excuses = conditions
            .map(|conditions| self.excuses(request, send, status, conditions))
            .concat();
        let event = request.events.start;
        let is_kept = self.source_of(event).choices.has("keep")
            && request.sends.len() == 1
            && excuses.iter().all(|excuse| *excuse == Excuse::Log)
            && send.is_verified;
        drop(ledger);
        let Some(&excuse) = excuses.first() else {
            return self.violate_for(event, format!("was refused with {status} without a cause"));
        };
        self.count(excuse.name());
        if is_kept {
            self.note_events([event], "kept", "the provider does not retry");
        }
        let send = &mut self.ledger.borrow_mut().requests[number].sends[attempt];
        send.excuse = Some(excuse);
        send.is_kept = is_kept;
    }

    /// The provider avoids a node that does not serve, so a start must not take longer than its faults explain.
    pub(super) fn check_absence(&self, process: &Process) {
        let host = &self.hosts[process.host];
        let since_ms = process
            .started_ms
            .max(host.store.0.get())
            .max(self.log_fault_ms(process));
        if !process.is_serving()
            && !self.is_taken_down(process)
            && self.now_ms() > since_ms + START_MS
        {
            self.violate(format!(
                "node {} does not serve, without a cause",
                process.id()
            ));
        }
    }

    fn excuses(
        &self,
        request: &Request,
        send: &Attempt,
        status: u16,
        conditions: Conditions,
    ) -> Vec<Excuse> {
        let process = &*send.process;
        let host = &self.hosts[process.host];
        let source = &self.setup.sources[request.source];
        let file = self.setup.file(process.host, conditions.file);
        let exceeds = |used: u64, limit: &Value| limit.as_u64().is_some_and(|limit| used > limit);
        let follows =
            |fault_ms, recovery_ms| fault_ms > 0 && send.began_ms <= fault_ms + recovery_ms;
        let in_progress = self.in_progress(send);
        let ledger = self.ledger.borrow();
        let shares_id = |request: &Request| ledger.events[request.events.start].shares_id;
        let may_be_mismatch = || ledger.may_be_mismatch(request.events.start);
        let is_possible = |excuse: &Excuse| match excuse {
            Excuse::Node => self.is_taken_down(process),
            Excuse::Disk => follows(process.device.fails_until_ms.get(), DISK_RECOVERY_MS),
            Excuse::Log => {
                follows(self.log_fault_ms(process), LOG_RECOVERY_MS)
                    || follows(self.republish_ms(request, send), PUBLISH_TIMEOUT_MS)
            }
            Excuse::Redis => {
                source.settings(&self.setup, conditions.file)["dedupe"]["on_fleet_down"] == "refuse"
                    && follows(host.redis.0.get(), REDIS_RECOVERY_MS)
            }
            Excuse::Settings => {
                source.is_managed
                    && process.disk > 0
                    && host.store.0.get() > process.started_ms
                    && follows(host.store.0.get(), SETTINGS_RECOVERY_MS)
            }
            Excuse::OtherAttempt => {
                let has_same_key = |other: &&Request| {
                    std::ptr::eq(*other, request)
                        || (other.source == request.source
                            && shares_id(other)
                            && shares_id(request))
                };
                let mut sends = ledger
                    .requests
                    .iter()
                    .filter(has_same_key)
                    .flat_map(|own| &own.sends);
                self.setup.has_fleet_dedupe && sends.any(|other| self.may_hold_key(other, send))
            }
            Excuse::Release => {
                let may_be_quarantined =
                    |other: &Attempt| !std::ptr::eq(other, send) && !other.is_verified;
                self.setup.has_fleet_dedupe
                    && source.on_verify_failure == Some("quarantine")
                    && request.sends.iter().any(may_be_quarantined)
                    && follows(self.release_ms.get(), RELEASE_MS)
            }
            Excuse::WrongSecret => {
                let rows = process.stored().into_iter();
                let held = rows.filter(|row| row.stage == Stage::Quarantined).count() as u64;
                // A tenant may use half of the quarantine.
                let is_full = exceeds(
                    2 * (held + in_progress.count),
                    &file["quarantine"]["max_hooks"],
                );
                // The quarantine opens with the first heartbeat.
                let is_closed =
                    !process.is_announced.get() && host.store.0.get() > process.started_ms;
                conditions.may_fail_verification
                    && match source.on_verify_failure {
                        Some("reject") => status == 401,
                        Some("quarantine") => status == 503 && (is_full || is_closed),
                        _ => false,
                    }
            }
            Excuse::Quota => {
                let quota = &file["rate_limits"]["default"];
                // Mismatches are counted apart, and get 503 at half of the quota.
                let (stored, factor) = match status {
                    503 => (conditions.mismatches, 2 * u64::from(may_be_mismatch())),
                    _ => (conditions.backlog, 1),
                };
                let backlog = stored.plus(in_progress);
                exceeds(factor * backlog.count, &quota["max_queue"])
                    || exceeds(factor * backlog.bytes, &quota["max_queue_bytes"])
            }
            Excuse::MismatchOnSmallVolume => may_be_mismatch() && conditions.is_half_full,
            Excuse::RateLimit => self.exceeds_rate(send, &file["rate_limits"]["node"]),
            Excuse::Queue => exceeds(in_progress.count, &file["queue"]["max_records"]),
        };
        let candidates: &[Excuse] = match status {
            0 => &[Excuse::Node],
            401 => &[Excuse::WrongSecret],
            409 => &[Excuse::OtherAttempt, Excuse::Release],
            429 => &[Excuse::Quota, Excuse::RateLimit],
            503 => &[
                Excuse::Node,
                Excuse::Disk,
                Excuse::Log,
                Excuse::Redis,
                Excuse::Settings,
                Excuse::WrongSecret,
                Excuse::Queue,
                Excuse::Quota,
                Excuse::MismatchOnSmallVolume,
            ],
            507 if self.setup.sources[request.source].choices.has("keep") => {
                &[Excuse::Node, Excuse::Disk, Excuse::Log]
            }
            _ => &[],
        };
        candidates.iter().copied().filter(is_possible).collect()
    }

    /// When the faults of a process's disk, log and Redis stop excusing refusals.
    pub(super) fn recovered_ms(&self, process: &Process) -> u64 {
        let faults = [
            (process.device.fails_until_ms.get(), DISK_RECOVERY_MS),
            (self.log_fault_ms(process), LOG_RECOVERY_MS),
            (self.hosts[process.host].redis.0.get(), REDIS_RECOVERY_MS),
        ];
        let past = faults.into_iter().filter(|(end_ms, _)| *end_ms > 0);
        past.map(|(end_ms, recovery_ms)| end_ms + recovery_ms)
            .max()
            .unwrap_or(0)
    }

    /// Whether the run has recently made the process's disk or log fail, so that `/ready` may fail now.
    pub(super) fn may_be_unready(&self, process: &Process) -> bool {
        let faults = [
            (
                process.device.fails_until_ms.get(),
                DISK_RECOVERY_MS + DISK_UNREADY_MS,
            ),
            (self.log_fault_ms(process), LOG_RECOVERY_MS),
            (
                self.hosts[process.host].failed_write_ms.get(),
                LOG_RECOVERY_MS,
            ),
        ];
        faults
            .into_iter()
            .any(|(end_ms, recovery_ms)| end_ms > 0 && self.now_ms() <= end_ms + recovery_ms)
    }

    fn is_taken_down(&self, process: &Process) -> bool {
        process.is_dead.get()
            || (process.is_leaving() && !process.is_serving())
            || process.has_lost_disk()
            || self.has_lost_race(process)
    }

    /// The end of the last fault of the process's intake log, or 0.
    fn log_fault_ms(&self, process: &Process) -> u64 {
        let host = &self.hosts[process.host];
        match self.has_log(process) {
            true if self.has_bucket_log() => host.store.0.get().max(host.write_outage_ms.get()),
            true => host.log.0.get(),
            false => 0,
        }
    }

    /// When the node could begin to repeat its last failed write to the log, or 0. A hook of that write is published
    /// again after its local half has ended, which a stalled disk delays. Until then its retry cannot be acknowledged.
    fn republish_ms(&self, request: &Request, own: &Attempt) -> u64 {
        let failed_ms = self.hosts[own.process.host].failed_write_ms.get();
        let interrupted = request.sends.iter().find(|send| {
            Rc::ptr_eq(&send.process, &own.process)
                && send.excuse == Some(Excuse::Log)
                && (send.began_ms..=send.ended_ms).contains(&failed_ms)
        });
        interrupted.map_or(failed_ms, |send| send.ended_ms)
    }

    /// The hooks of the requests that overlap `own` on its node. The first hook of `own` decides for its batch.
    fn in_progress(&self, own: &Attempt) -> Amount {
        let mut sum = Amount::default();
        for request in &self.ledger.borrow().requests {
            for send in &request.sends {
                let was_queued = !matches!(
                    send.excuse,
                    Some(Excuse::Quota | Excuse::RateLimit | Excuse::WrongSecret)
                );
                if was_queued
                    && Rc::ptr_eq(&send.process, &own.process)
                    && send.ended_ms >= own.began_ms
                {
                    let hooks = if std::ptr::eq(send, own) {
                        1
                    } else {
                        request.events.len() as u64
                    };
                    sum = sum.plus(Amount::new(
                        hooks,
                        request.body.len() as u64 + hooks * RECORD_BYTES,
                    ));
                }
            }
        }
        sum
    }

    /// Whether a period that ends with `own` has more requests than `limit` allows.
    fn exceeds_rate(&self, own: &Attempt, limit: &Value) -> bool {
        let Some((rate, burst)) = limit["rate"].as_u64().zip(limit["burst"].as_u64()) else {
            return false;
        };
        let ledger = self.ledger.borrow();
        let counted = || {
            let sends = ledger
                .sends()
                .filter(|send| Rc::ptr_eq(&send.process, &own.process));
            sends.filter(|send| send.excuse != Some(Excuse::RateLimit))
        };
        counted().any(|first| {
            let requests = counted()
                .filter(|send| send.began_ms >= first.began_ms)
                .count() as u64;
            let period_ms = own.began_ms.saturating_sub(first.began_ms + 1);
            requests * 1000 > burst * 1000 + rate * period_ms
        })
    }

    /// Whether an attempt at another process may have had the request's key pending in Redis during `own`.
    fn may_hold_key(&self, other: &Attempt, own: &Attempt) -> bool {
        let process = &other.process;
        let host = &self.hosts[process.host];
        let promoted_ms = other
            .ended_ms
            .max(host.redis_stall.until_ms.get())
            .saturating_add(PROMOTION_MS);
        let is_interrupted = other.ack.is_none()
            || host.redis.0.get() >= other.began_ms
            || process.ended_ms.get().is_some_and(|ms| ms <= promoted_ms);
        // A claim is renewed until its hook is stuck, and then expires.
        let expiry_ms = if is_interrupted { 2 * CLAIM_TTL_MS } else { 0 };
        !Rc::ptr_eq(process, &own.process) && own.began_ms <= promoted_ms.saturating_add(expiry_ms)
    }
}
