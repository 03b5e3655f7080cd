//! Decides when the commit task begins its next group.
//!
//! Normally a group begins as soon as a hook is queued. Each rule here delays a *small* group, so that more hooks
//! or records share its sync. Each rule has its own measure of small, and gathering counts only the hooks, not
//! their bytes. Every delay must have a time limit, or end when a group in flight ends.
//!
//! | Rule | A small group waits | Because |
//! |---|---|---|
//! | Gathering | Up to 5 ms, for requests that the core is holding back | Their hooks are about to be queued. |
//! | Serial | For the group in flight | With a volatile write cache, overlapping syncs end no sooner. |
//! | Spacing | Until 5 ms after the previous group | An intake log in a bucket writes only a few times per second. |
//! | Lingering | For 10 ms, if it has no hook | No request waits for the result of a delivery. |
//! | Deferring | For the next hook, if it only records deliveries that succeeded | Each hook would cost two syncs. |
//!
//! A core holds back requests that it has received while its deliveries are behind.
//!
//! [`next_action`] makes the whole decision, and is pure. [`GroupTiming`] keeps the state of the rules, and the commit
//! task runs their timers. Runs on the shard's core.

use std::task::Context;
use std::time::Duration;

use ankusa_wal::Host;

use super::driver::GroupLimits;
use super::spacing::Spacing;

/// How long records that no request waits for may stay queued, unless [`QUEUED_RECORDS`] of them are.
pub(super) const LINGER: Duration = Duration::from_millis(10);
const QUEUED_RECORDS: usize = 1024;

/// From this size on, a write takes long enough that it should overlap the previous sync on any disk.
const OVERLAP_BYTES: usize = 64 << 10;

/// A group with this many hooks is not small.
const GATHER_HOOKS: usize = 96;
const GATHER_US_MAX: u64 = 5_000;

/// A deferred record waits this long for each other shard of the node. The more shards share the traffic, the
/// longer each waits for its next hook.
const DEFER_US_PER_SHARD: u64 = 25_000;
/// The longest deferral. The record then waits for [`LINGER`], which makes one second in total.
const DEFER_US_MAX: u64 = 990_000;
/// A crash loses the deferred results, and their hooks are delivered again. This limits those duplicates.
const DEFERRED_MAX: usize = 64;

/// What waits for a group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QueuedWork {
    pub(super) hooks: usize,
    pub(super) hook_bytes: usize,
    /// The records in the store's queue, such as the results of deliveries.
    pub(super) records: usize,
    pub(super) internal: Internal,
    pub(super) groups_in_flight: usize,
    /// The watermark and the offset must be written, even alone.
    pub(super) are_marks_due: bool,
    pub(super) is_closing: bool,
}

/// Whether an *internal group* waits, whose records a caller encodes itself, for example during recovery. These
/// alternate with the others, so that neither kind starves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Internal {
    #[default]
    None,
    HasTurn,
    /// The last group was internal too.
    AfterOthers,
}

#[derive(Clone, Copy, Debug)]
struct StartRules {
    limits: GroupLimits,
    is_serial: bool,
    is_spaced: bool,
    /// The queued records have waited for [`LINGER`].
    has_lingered: bool,
    /// For how long the queued hooks have waited for requests that the core is holding back. `None` if it holds none.
    gathered_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupAction {
    /// The core wakes the task when it no longer holds back requests, or when it queues a hook.
    Gather,
    BeginInternal,
    Begin,
    /// Begin once [`GroupTiming::is_within_interval`] is false.
    BeginAfterInterval,
    /// The result of the group in flight wakes the task.
    AwaitPrevious,
    /// Nothing needs a group yet.
    Linger,
}

impl QueuedWork {
    fn has_few_hooks(&self) -> bool {
        (1..GATHER_HOOKS).contains(&self.hooks)
    }
}

fn next_action(work: QueuedWork, rules: StartRules) -> GroupAction {
    let has_many_records = work.records >= QUEUED_RECORDS;
    let is_due = work.hooks > 0
        || work.are_marks_due
        || has_many_records
        || (work.records > 0 && (rules.has_lingered || work.is_closing));
    let is_worth_overlap = || {
        work.hook_bytes >= OVERLAP_BYTES
            || work.hooks >= rules.limits.records_max
            || has_many_records
    };
    // If a full group waited for the interval, the interval would limit the throughput.
    let is_small = || {
        (1..GATHER_HOOKS.min(rules.limits.records_max)).contains(&work.hooks)
            && work.hook_bytes < rules.limits.bytes_max / 4
    };
    let is_gathering =
        work.has_few_hooks() && rules.gathered_us.is_some_and(|us| us < GATHER_US_MAX);
    match work.internal {
        _ if is_gathering => GroupAction::Gather,
        Internal::HasTurn => GroupAction::BeginInternal,
        Internal::AfterOthers if !is_due => GroupAction::BeginInternal,
        _ if !is_due => GroupAction::Linger,
        _ if rules.is_serial && work.groups_in_flight > 0 && !is_worth_overlap() => {
            GroupAction::AwaitPrevious
        }
        _ if rules.is_spaced && is_small() => GroupAction::BeginAfterInterval,
        _ => GroupAction::Begin,
    }
}

/// The timer after which queued records get a group of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Linger {
    #[default]
    Off,
    Running,
    Over,
}

/// What the caller of [`GroupTiming::defer`] must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deferral {
    /// The record is not deferred, and lingers like any other.
    Refused,
    /// Start a timer for [`GroupTiming::deferred_until_us`].
    NeedsTimer,
    HasTimer,
}

#[derive(Default)]
pub(super) struct GroupTiming {
    is_serial: bool,
    spacing: Option<Spacing>,
    /// The core is holding back requests that it has received.
    expects_more: bool,
    gathering_since_us: Option<u64>,
    linger: Linger,
    /// How many of the store's queued records do not need a group yet. At most [`DEFERRED_MAX`].
    deferred: usize,
    deferred_until_us: u64,
    has_defer_timer: bool,
}

impl GroupTiming {
    pub(super) fn set_serial(&mut self, is_serial: bool) {
        self.is_serial = is_serial;
    }

    pub(super) fn enable_spacing(&mut self) {
        self.spacing = Some(Spacing::default());
    }

    /// Applies [`next_action`] with the current state of the rules. Reads the clock only if hooks may gather.
    pub(super) fn decide(
        &mut self,
        work: QueuedWork,
        limits: GroupLimits,
        now_us: impl FnOnce() -> u64,
    ) -> GroupAction {
        let now_us = (self.expects_more && work.has_few_hooks()).then(now_us);
        self.gathering_since_us = now_us.map(|now_us| self.gathering_since_us.unwrap_or(now_us));
        let rules = StartRules {
            limits,
            is_serial: self.is_serial,
            is_spaced: self.spacing.is_some(),
            has_lingered: self.linger == Linger::Over,
            gathered_us: now_us
                .zip(self.gathering_since_us)
                .map(|(now, since)| now - since),
        };
        next_action(work, rules)
    }

    /// Returns true if a group is gathering, so that the task must look again.
    pub(super) fn expect_more(&mut self, has_more: bool) -> bool {
        self.expects_more = has_more;
        self.gathering_since_us.is_some()
    }

    /// Whether the spacing rule delays the next small group. If so, the task is woken at the end of the interval.
    pub(super) fn is_within_interval(&mut self, host: &dyn Host, cx: &mut Context<'_>) -> bool {
        let spacing = self.spacing.as_mut();
        spacing.is_some_and(|spacing| spacing.must_wait(host, cx))
    }

    /// A group of hooks has begun, and so starts the next interval.
    pub(super) fn hooks_begun(&mut self, now_us: u64) {
        if let Some(spacing) = &mut self.spacing {
            spacing.group_begun(now_us);
        }
    }

    /// A group has begun. The store's queue had `before` records, and the group has `left` some of them there.
    pub(super) fn records_taken(&mut self, before: usize, left: usize) {
        self.deferred = 0;
        // What did not fit has already lingered. Another wait for each group would limit the rate of deliveries.
        let has_rest = 0 < left && left < before;
        if self.linger == Linger::Over && !has_rest {
            self.linger = Linger::Off;
        }
    }

    /// Returns true if the caller must start a timer for [`LINGER`], because one of the `records` is not deferred.
    pub(super) fn start_lingering(&mut self, records: usize) -> bool {
        let starts = records > self.deferred && self.linger == Linger::Off;
        if starts {
            self.linger = Linger::Running;
        }
        starts
    }

    pub(super) fn is_lingering(&self) -> bool {
        self.linger == Linger::Running
    }

    pub(super) fn end_lingering(&mut self) {
        self.linger = Linger::Over;
    }

    /// Lets the record that was just queued wait for the next hook. The node has `shards` shards.
    pub(super) fn defer(&mut self, shards: u32, now_us: impl FnOnce() -> u64) -> Deferral {
        if shards <= 1 || self.deferred >= DEFERRED_MAX {
            return Deferral::Refused;
        }
        if self.deferred == 0 {
            let delay_us = DEFER_US_MAX.min(u64::from(shards - 1) * DEFER_US_PER_SHARD);
            self.deferred_until_us = now_us() + delay_us;
        }
        self.deferred += 1;
        match std::mem::replace(&mut self.has_defer_timer, true) {
            true => Deferral::HasTimer,
            false => Deferral::NeedsTimer,
        }
    }

    /// When the deferred records stop waiting. If a group takes them and others are deferred, this moves to a later
    /// time while the timer runs.
    pub(super) fn deferred_until_us(&self) -> u64 {
        self.deferred_until_us
    }

    /// The timer has ended. Returns true if records were still deferred, which now linger like any other.
    pub(super) fn end_deferring(&mut self) -> bool {
        self.has_defer_timer = false;
        std::mem::take(&mut self.deferred) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::GroupAction::{AwaitPrevious, Begin, BeginAfterInterval, BeginInternal, Linger};
    use super::*;

    const PLAIN: StartRules = StartRules {
        limits: GroupLimits {
            bytes_max: 1 << 20,
            records_max: 512,
        },
        is_serial: false,
        is_spaced: false,
        has_lingered: false,
        gathered_us: None,
    };
    const SERIAL: StartRules = StartRules {
        is_serial: true,
        ..PLAIN
    };
    const SPACED: StartRules = StartRules {
        is_spaced: true,
        ..PLAIN
    };
    const LINGERED: StartRules = StartRules {
        has_lingered: true,
        ..PLAIN
    };

    #[test]
    #[rustfmt::skip]
    fn only_a_small_group_waits() {
        let none = Internal::None;
        // The hooks, their KiB, the records, the internal group, the groups in flight, the rules and the action.
        for (hooks, kib, records, internal, groups_in_flight, rules, expected) in [
            (0,   0,   0,    none,                  0, PLAIN,    Linger),
            (1,   1,   0,    none,                  1, PLAIN,    Begin),
            (1,   1,   0,    none,                  0, SERIAL,   Begin),
            (1,   1,   0,    none,                  1, SERIAL,   AwaitPrevious),
            (1,   64,  0,    none,                  1, SERIAL,   Begin),
            (512, 1,   0,    none,                  1, SERIAL,   Begin),
            (1,   1,   1024, none,                  1, SERIAL,   Begin),
            (95,  8,   0,    none,                  0, SPACED,   BeginAfterInterval),
            (96,  8,   0,    none,                  0, SPACED,   Begin),
            (1,   256, 0,    none,                  0, SPACED,   Begin),
            (0,   0,   1024, none,                  0, SPACED,   Begin),
            (0,   0,   1023, none,                  0, PLAIN,    Linger),
            (0,   0,   1,    none,                  0, LINGERED, Begin),
            (0,   0,   0,    none,                  0, LINGERED, Linger),
            (1,   1,   0,    Internal::HasTurn,     1, SERIAL,   BeginInternal),
            (1,   1,   0,    Internal::AfterOthers, 0, PLAIN,    Begin),
            (1,   1,   0,    Internal::AfterOthers, 1, SERIAL,   AwaitPrevious),
            (0,   0,   1,    Internal::AfterOthers, 0, PLAIN,    BeginInternal),
        ] {
            let work = QueuedWork { hooks, hook_bytes: kib << 10, records, internal, groups_in_flight, ..QueuedWork::default() };
            assert_eq!(next_action(work, rules), expected, "{work:?} {rules:?}");
        }
    }

    #[test]
    fn due_marks_and_a_shutdown_end_the_lingering() {
        let marks = QueuedWork {
            are_marks_due: true,
            ..QueuedWork::default()
        };
        let closing = |records| QueuedWork {
            records,
            is_closing: true,
            ..QueuedWork::default()
        };
        let actions = [marks, closing(1), closing(0)].map(|work| next_action(work, PLAIN));
        assert_eq!(actions, [Begin, Begin, Linger]);
    }

    #[test]
    fn records_that_did_not_fit_into_a_group_do_not_linger_again() {
        // A group that took nothing must not be repeated at once.
        for (left, expected) in [(2, Begin), (0, Linger), (3, Linger)] {
            let mut timing = GroupTiming::default();
            timing.end_lingering();
            timing.records_taken(3, left);
            let work = QueuedWork {
                records: left.max(1),
                ..QueuedWork::default()
            };
            assert_eq!(timing.decide(work, PLAIN.limits, || 0), expected, "{left}");
        }
    }

    #[test]
    fn gathering_ends_at_its_time_or_size() {
        let mut timing = GroupTiming::default();
        let mut decide = |expects_more, hooks, now_us| {
            timing.expect_more(expects_more);
            let work = QueuedWork {
                hooks,
                ..QueuedWork::default()
            };
            timing.decide(work, PLAIN.limits, || now_us)
        };
        assert_eq!(decide(false, 1, 0), Begin);
        assert_eq!(decide(true, 1, 100), GroupAction::Gather);
        assert_eq!(decide(true, 95, 5_099), GroupAction::Gather);
        assert_eq!(decide(true, 95, 5_100), Begin);
        assert_eq!(decide(true, 96, 5_200), Begin);
        assert_eq!(decide(true, 1, 5_300), GroupAction::Gather);
    }

    #[test]
    fn at_most_64_results_are_deferred_and_the_next_one_lingers() {
        let mut timing = GroupTiming::default();
        assert_eq!(timing.defer(1, || 0), Deferral::Refused);
        assert_eq!(timing.defer(2, || 0), Deferral::NeedsTimer);
        (1..64).for_each(|_| assert_eq!(timing.defer(2, || 9), Deferral::HasTimer));
        assert_eq!(timing.deferred_until_us(), DEFER_US_PER_SHARD);
        assert!(!timing.start_lingering(64));
        assert_eq!(timing.defer(2, || 9), Deferral::Refused);
        assert!(timing.start_lingering(65));
    }
}
