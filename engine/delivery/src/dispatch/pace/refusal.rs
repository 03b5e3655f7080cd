//! Describes *refusals*, the failures that may mean overload, and tells bad hooks from unlucky
//! ones.
//!
//! An overloaded consumer refuses hooks at random. A bad hook can cause the same response, such as
//! 503, every time. A *streak* is a series of refusals with no success between them. A hook that is
//! refused in many different streaks, while others succeed between them, is probably bad itself. It
//! must then neither slow down the sink nor be retried forever.
//!
//! There is no I/O and no clock. Each shard keeps the records of its own hooks, and uses them on its
//! core.

use crate::dispatch::outcome::Load;

/// A hook that was refused in more streaks than this is *suspect*: its refusals no longer slow down
/// the sink.
const STREAKS_SUSPECT: u8 = 3;
/// A refusal for overload normally uses none of the hook's attempts. After more streaks than this,
/// it does. A consumer for which the node has slowed down refuses well under a third of the
/// attempts, so a good hook is unlikely to get this far.
const STREAKS_EXCUSED: u8 = 10;

/// A response that may mean overload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The response names a rate limit: a 429, or a broker's quota error.
    pub(super) is_rate_limit: bool,
    pub(super) is_timeout: bool,
    /// The `Retry-After` in milliseconds, or 0.
    pub(super) pause_ms: u64,
}

impl Refusal {
    /// `None` if the failure says nothing about the load.
    pub fn of(load: Load, pause_ms: Option<u64>) -> Option<Refusal> {
        (load != Load::Unknown).then_some(Refusal {
            is_rate_limit: load == Load::Limited,
            is_timeout: load == Load::Late,
            pause_ms: pause_ms.unwrap_or(0),
        })
    }
}

/// The refusals of one hook. The default stands for a hook that has had none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Record {
    pub refusals: u32,
    /// The number of streaks with a refusal of this hook. The consumer accepted another hook
    /// between any two of them.
    streaks: u8,
    last_streak: u32,
}

impl Record {
    /// Counts a refusal. Returns whether it is the hook's first in this streak. The caller numbers
    /// the streaks.
    pub(super) fn count(&mut self, streak: u32) -> bool {
        let is_first = self.refusals == 0 || self.last_streak != streak;
        self.refusals = self.refusals.saturating_add(1);
        self.streaks = self.streaks.saturating_add(is_first.into());
        self.last_streak = streak;
        is_first
    }

    pub(super) fn is_repeat(self) -> bool {
        self.refusals > 1
    }

    pub(super) fn is_suspect(self) -> bool {
        self.streaks > STREAKS_SUSPECT
    }

    /// Whether the load may still be the reason for the refusals.
    pub(crate) fn is_excused(self) -> bool {
        self.streaks <= STREAKS_EXCUSED
    }
}
