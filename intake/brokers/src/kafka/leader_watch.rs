//! Makes the librdkafka client of a Kafka sink leave a partition leader that has stopped answering.
//!
//! The client asks for metadata on the connection that it used last, which is the silent one. During a *stall*, when
//! records have had no confirmation for unusually long, it is therefore made to ask another broker. If the cluster has
//! dropped the leader, the client then closes that connection and sends its records to the new leader. A leader that is
//! only slow keeps its connection, so a broker quota or a slow link does not make the client send records twice. A
//! short socket timeout would do that.
//!
//! The state is behind a lock. The threads that send records call `sent`, and the client's polling thread calls
//! `reported` with each result. `refresh` runs on a thread that may block.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_intake::attempts::Key;
use ankusa_ring::lock;
use rdkafka::ClientContext;
use rdkafka::client::Client;
use rdkafka::metadata::Metadata;

use super::ask_broker;
use super::stall::StallClock;

/// The pause between two calls of [`LeaderWatch::due`].
pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// How long a broker may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// While records are sent, the list of brokers is read again after this time.
const LIST_AGE_US_MAX: u64 = 60_000_000;

pub(super) struct LeaderWatch {
    began: Instant,
    state: Mutex<State>,
}

struct State {
    clock: StallClock,
    sent: u64,
    /// The number of records without a result. `open_since_us` is when that number last rose from zero.
    open: u64,
    open_since_us: u64,
    /// The topic of a recent record. It is cleared once no record is open, so that an idle sink requests no metadata.
    topic: Option<Arc<str>>,
    /// The IDs of the brokers. A stall asks the first, which moves to the back if it does not answer.
    brokers: VecDeque<i32>,
    listed_us: u64,
    /// A record has failed since the last refresh. A client without brokers can fail records at once, with no stall.
    has_failed: bool,
}

/// A request for metadata that is due.
pub(super) struct Refresh {
    topic: Arc<str>,
    /// `None` leaves the choice to the client.
    broker: Option<i32>,
}

impl LeaderWatch {
    pub(super) fn new(publish_timeout_ms: u32) -> LeaderWatch {
        LeaderWatch {
            began: Instant::now(),
            state: Mutex::new(State {
                clock: StallClock::new(publish_timeout_ms),
                sent: 0,
                open: 0,
                open_since_us: 0,
                topic: None,
                brokers: VecDeque::new(),
                listed_us: 0,
                has_failed: false,
            }),
        }
    }

    fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// Notes a new record. Pass the result to [`LeaderWatch::reported`] once.
    pub(super) fn sent(&self, topic: &Arc<str>) -> Key {
        let now_us = self.now_us();
        let mut state = lock(&self.state);
        if state.open == 0 {
            state.open_since_us = now_us;
        }
        state.open += 1;
        state.sent += 1;
        state.topic = Some(Arc::clone(topic));
        let record = Key(state.sent);
        state.clock.sent(record, now_us);
        record
    }

    /// The result of the latest call of [`LeaderWatch::sent`].
    pub(super) fn newest(&self) -> Key {
        Key(lock(&self.state).sent)
    }

    pub(super) fn reported(&self, record: Key, is_confirmed: bool) {
        let now_us = self.now_us();
        let mut state = lock(&self.state);
        assert!(state.open > 0, "more reports than records");
        state.open -= 1;
        state.has_failed |= !is_confirmed;
        state.clock.reported(record, is_confirmed, now_us);
    }

    pub(super) fn due(&self) -> Option<Refresh> {
        let now_us = self.now_us();
        let mut state = lock(&self.state);
        let topic = match state.open {
            0 => state.topic.take()?,
            _ => state.topic.clone()?,
        };
        let has_stalled = state.open > 0 && state.clock.has_stalled(state.open_since_us, now_us);
        let is_outdated = state.brokers.is_empty() || now_us >= state.listed_us + LIST_AGE_US_MAX;
        let broker = state.brokers.front().copied().filter(|_| has_stalled);
        let has_failed = std::mem::take(&mut state.has_failed);
        (has_stalled || is_outdated || has_failed).then_some(Refresh { topic, broker })
    }

    /// Requests metadata, through the chosen broker if there is one, and updates the list of brokers. Returns
    /// the response if one came. Blocking.
    pub(super) fn refresh(
        &self,
        client: &Client<impl ClientContext>,
        refresh: Refresh,
    ) -> Option<Metadata> {
        let answers = |broker| ask_broker::answers(client.native_client(), broker, ANSWER_TIMEOUT);
        // This goes to the connection that was used last.
        let fetch = || client.fetch_metadata(Some(&refresh.topic), ANSWER_TIMEOUT);
        let Some(Ok(metadata)) = refresh.broker.is_none_or(answers).then(fetch) else {
            let brokers = &mut lock(&self.state).brokers;
            brokers.rotate_left(brokers.len().min(1));
            return None;
        };
        let mut brokers = Vec::from_iter(metadata.brokers().iter().map(|broker| broker.id()));
        brokers.sort_by_key(|id| Some(*id) != refresh.broker);
        let mut state = lock(&self.state);
        state.brokers = brokers.into();
        state.listed_us = self.now_us();
        Some(metadata)
    }
}
