//! The requests without Basic credentials that their sender may still repeat with them. Pure.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;

/// Identifies a request apart from its credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestKey {
    client: IpAddr,
    /// Of the target, and of the headers that name the event.
    head_hash: u64,
    body_hash: u64,
}

fn hash(value: impl Hash) -> u64 {
    foldhash::quality::FixedState::default().hash_one(value)
}

impl RequestKey {
    pub fn new(client: IpAddr, target: &[u8], event_headers: &[&[u8]], body: &[u8]) -> RequestKey {
        RequestKey {
            client,
            head_hash: hash((target, event_headers)),
            body_hash: hash(body),
        }
    }
}

#[derive(Default)]
struct Counts {
    open: u32,
    answered: u32,
}

/// The repeated request can arrive on another core. Each core limits the entries that it adds.
#[derive(Default)]
pub struct Challenges(BTreeMap<RequestKey, Counts>);

impl Challenges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, key: RequestKey) {
        self.0.entry(key).or_default().open += 1;
    }

    /// Notes a verified request, which answers at most one challenge.
    pub fn answer(&mut self, key: RequestKey) {
        if let Some(counts) = self.0.get_mut(&key).filter(|own| own.answered < own.open) {
            counts.answered += 1;
        }
    }

    /// Removes a challenge, and returns whether it was answered.
    pub fn end(&mut self, key: RequestKey) -> bool {
        let Some(counts) = self.0.get_mut(&key) else {
            return false;
        };
        let is_answered = counts.answered > 0;
        counts.answered -= u32::from(is_answered);
        counts.open -= 1;
        if counts.open == 0 {
            self.0.remove(&key);
        }
        is_answered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(client: u8, body: &[u8]) -> RequestKey {
        RequestKey::new([127, 0, 0, client].into(), b"/s", &[], body)
    }

    #[test]
    fn another_event_does_not_answer_a_challenge() {
        let key = |id: &[u8]| RequestKey::new([127, 0, 0, 1].into(), b"/s", &[id], b"");
        let mut challenges = Challenges::default();
        challenges.add(key(b"1"));
        challenges.answer(key(b"2"));
        assert!(!challenges.end(key(b"1")));
    }

    #[test]
    fn a_verified_request_answers_one_challenge_of_the_same_request() {
        let refused = [key(1, b"a"), key(1, b"a"), key(1, b"b"), key(2, b"c")];
        let mut challenges = Challenges::default();
        refused.into_iter().for_each(|own| challenges.add(own));
        for body in ["a", "c"] {
            challenges.answer(key(1, body.as_bytes()));
        }
        assert_eq!(
            refused.map(|own| challenges.end(own)),
            [true, false, false, false]
        );
        assert!(challenges.is_empty());
    }
}
