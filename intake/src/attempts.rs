//! Tracks a publisher's outstanding attempts, with their tokens, floors, deadlines and payloads.
//!
//! Invariants:
//!
//! - Each attempt gets exactly one result by its deadline: the client's, or a timeout. Only a late
//!   confirmation can follow a timeout.
//! - A payload is kept until the client is done with it, even after a timeout.
//! - A key includes a generation, so it never matches a later attempt in the same slot.
//!
//! No I/O. Used on a core, or on the background thread that closes a client.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::log::{Answer, Class, Confirm, Failure};

/// The failure of an attempt whose deadline has passed.
pub const DEADLINE: Failure = Failure {
    class: Class::Unavailable,
    reason: "a timeout (intake.publish_timeout_ms)",
};

/// Identifies an attempt: the slot in the low 32 bits and the generation in the high 32. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key(pub u64);

impl Key {
    fn slot(self) -> usize {
        (self.0 & u64::from(u32::MAX)) as usize
    }

    fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

struct Attempt {
    generation: u32,
    live: bool,
    expired: bool,
    /// See [`Attempts::lend`].
    is_lent: bool,
    token: u64,
    floor: u64,
    handed_us: u64,
    value: Bytes,
}

/// The outstanding attempts of one publisher.
#[derive(Default)]
pub struct Attempts {
    slots: Vec<Attempt>,
    free: Vec<u32>,
    /// Sorted by deadline. Settled attempts are removed when they reach the front.
    deadlines: VecDeque<(u64, Key)>,
    live: usize,
    bytes: usize,
    open: usize,
}

impl Attempts {
    /// Records an attempt; its bytes are kept until [`Attempts::settle`].
    pub fn add(
        &mut self,
        token: u64,
        floor: u64,
        handed_us: u64,
        deadline_us: u64,
        value: Bytes,
    ) -> Key {
        let slot = match self.free.pop() {
            Some(slot) => slot as usize,
            None => {
                self.slots.push(Attempt {
                    generation: 0,
                    live: false,
                    expired: false,
                    is_lent: false,
                    token: 0,
                    floor: 0,
                    handed_us: 0,
                    value: Bytes::new(),
                });
                self.slots.len() - 1
            }
        };
        self.live += 1;
        self.open += 1;
        self.bytes += value.len();
        let attempt = &mut self.slots[slot];
        attempt.generation = attempt.generation.wrapping_add(1).max(1);
        attempt.live = true;
        attempt.expired = false;
        attempt.is_lent = false;
        attempt.token = token;
        attempt.floor = floor;
        attempt.handed_us = handed_us;
        attempt.value = value;
        let key = Key(u64::from(attempt.generation) << 32 | slot as u64);
        let at = match self.deadlines.back() {
            Some((last, _)) if *last > deadline_us => {
                self.deadlines.partition_point(|(d, _)| *d <= deadline_us)
            }
            _ => self.deadlines.len(),
        };
        self.deadlines.insert(at, (deadline_us, key));
        key
    }

    fn get(&mut self, key: Key) -> Option<&mut Attempt> {
        self.slots
            .get_mut(key.slot())
            .filter(|a| a.live && a.generation == key.generation())
    }

    /// The payload of an attempt, for a client that does not copy it. `None` if it is freed, or was lent
    /// before: the report on the first use would free it during the second.
    pub fn lend(&mut self, key: Key) -> Option<&[u8]> {
        let attempt = self.get(key).filter(|attempt| !attempt.is_lent)?;
        attempt.is_lent = true;
        Some(&attempt.value)
    }

    /// Records that the client is done with an attempt, and frees its payload. Returns the result
    /// to report, or `None` for an unknown key or a failure after the timeout.
    pub fn settle(&mut self, key: Key, outcome: Result<Option<u64>, Failure>) -> Option<Answer> {
        let attempt = self.get(key)?;
        attempt.live = false;
        let (token, floor, expired) = (attempt.token, attempt.floor, attempt.expired);
        let value = std::mem::take(&mut attempt.value);
        self.bytes -= value.len();
        self.live -= 1;
        self.open -= usize::from(!expired);
        self.free.push(key.slot() as u32);
        while let Some((_, head)) = self.deadlines.front().copied() {
            if self.get(head).is_some() {
                break;
            }
            self.deadlines.pop_front();
        }
        match outcome {
            Ok(position) => Some(Answer::Confirmed {
                token,
                confirm: Confirm { position, floor },
                late: expired,
            }),
            Err(failure) => (!expired).then_some(Answer::Failed { token, failure }),
        }
    }

    /// Reports a timeout for every attempt whose deadline has passed. Their payloads are kept,
    /// because the client may still read them.
    pub fn expire(&mut self, now_us: u64, out: &mut Vec<Answer>) {
        while let Some((deadline, key)) = self.deadlines.front().copied() {
            if deadline > now_us {
                break;
            }
            self.deadlines.pop_front();
            let Some(attempt) = self.get(key) else {
                continue;
            };
            attempt.expired = true;
            let token = attempt.token;
            self.open -= 1;
            out.push(Answer::Failed {
                token,
                failure: DEADLINE,
            });
        }
    }

    /// Fails every attempt that has no result yet, because its client is being closed. The payloads
    /// are kept.
    pub fn give_up(&mut self, failure: Failure, out: &mut Vec<Answer>) {
        for attempt in self.slots.iter_mut().filter(|a| a.live && !a.expired) {
            attempt.expired = true;
            out.push(Answer::Failed {
                token: attempt.token,
                failure,
            });
        }
        self.open = 0;
        self.deadlines.clear();
    }

    /// When the oldest attempt without a result was started.
    pub fn oldest_open_us(&self) -> Option<u64> {
        // Deadline order equals start order if all attempts have the same timeout, which is close
        // enough.
        self.deadlines.iter().find_map(|(_, key)| {
            let attempt = self.slots.get(key.slot())?;
            (attempt.live && attempt.generation == key.generation()).then_some(attempt.handed_us)
        })
    }

    /// The number and total size of the attempts that the client still holds.
    pub fn held(&self) -> (usize, usize) {
        (self.live, self.bytes)
    }
}

#[cfg(test)]
mod tests;
