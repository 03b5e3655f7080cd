//! Finds the events that GitHub never delivered, and decides what to do with each. Pure.
//!
//! GitHub lists *deliveries*, each of which is one attempt to send an *event*. A *run* reads that list from the stored
//! [`Position`] on. An event without a successful attempt stays *open* until a redelivery succeeds, or until it is
//! *given up* after `max_attempts` redeliveries.

use std::collections::{BTreeMap, HashMap};

use ankusa_config::backfill::BackfillConfig;
use serde::{Deserialize, Serialize};

/// Each run examines this much of the previous run's period again, because GitHub lists a delivery
/// only after it has ended, and because the clocks differ.
const OVERLAP_MS: u64 = 600_000;
/// The most events that are remembered as given up.
pub const GIVEN_UP_MAX: usize = 1000;
/// The most open events that are stored. Together with `GIVEN_UP_MAX` other events, they fit in one row.
const OPEN_MAX: usize = 500;

/// One attempt to deliver an event.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Delivery {
    pub id: u64,
    /// GitHub's ID of the event, which is the same for all of its attempts.
    pub guid: String,
    pub at_ms: u64,
    pub is_redelivery: bool,
    pub has_succeeded: bool,
}

/// The attempts of one event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    pub guid: String,
    /// The ID of the oldest attempt.
    pub id: u64,
    pub first_ms: u64,
    last_ms: u64,
    redeliveries: u32,
    #[serde(skip)]
    has_original: bool,
    #[serde(skip)]
    has_succeeded: bool,
}

/// The events in a list of deliveries, which must be added newest first.
#[derive(Default)]
pub(super) struct Events {
    /// The events that this run has found, by GUID.
    found: HashMap<String, Event>,
    /// The events that an earlier run left open, by GUID.
    open: HashMap<String, OpenEvent>,
}

struct OpenEvent {
    event: Event,
    /// The earlier run has already counted the attempts up to this time.
    counted_ms: u64,
}

impl Events {
    /// Starts with the events that an earlier run left open. The attempts that it has counted are not counted again.
    pub(super) fn with_open(open: &[Event]) -> Events {
        let entry = |event: &Event| {
            let own = Event {
                has_original: true,
                ..event.clone()
            };
            let open = OpenEvent {
                event: own,
                counted_ms: event.last_ms,
            };
            (event.guid.clone(), open)
        };
        Events {
            found: HashMap::new(),
            open: open.iter().map(entry).collect(),
        }
    }

    pub(super) fn add(&mut self, delivery: Delivery) {
        if let Some(OpenEvent { event, counted_ms }) = self.open.get_mut(&delivery.guid) {
            event.redeliveries += u32::from(delivery.is_redelivery && delivery.at_ms > *counted_ms);
            event.last_ms = event.last_ms.max(delivery.at_ms);
            event.has_succeeded |= delivery.has_succeeded;
            return;
        }
        let event = self.found.entry(delivery.guid.clone()).or_default();
        (event.id, event.first_ms) = (delivery.id, delivery.at_ms);
        event.last_ms = event.last_ms.max(delivery.at_ms);
        event.redeliveries += u32::from(delivery.is_redelivery);
        event.has_original |= !delivery.is_redelivery;
        event.has_succeeded |= delivery.has_succeeded;
        // The list is newest first, so the original attempt is the last one of this event to be added. If any attempt
        // has succeeded by then, the event can be forgotten, which keeps the memory small.
        if event.has_original && event.has_succeeded {
            self.found.remove(&delivery.guid);
        }
    }

    /// The events without a successful attempt, oldest first.
    pub(super) fn into_failed(self) -> Vec<Event> {
        let open = self.open.into_iter().map(|(guid, open)| (guid, open.event));
        let failed = self
            .found
            .into_iter()
            .chain(open)
            .filter(|(_, event)| !event.has_succeeded);
        let mut failed: Vec<_> = failed
            .map(|(guid, event)| Event { guid, ..event })
            .collect();
        failed.sort_unstable_by_key(|event| (event.first_ms, event.id));
        failed
    }
}

/// The redeliveries that this node has requested for an event. They count even if GitHub never lists an attempt for
/// them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Requests {
    pub count: u32,
    pub last_ms: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Redeliver,
    Wait,
    GiveUp,
    /// The event began before the examined period, so an earlier run has dealt with it.
    Ignore,
}

/// What an automatic run does with a failed event. The delay doubles with each redelivery.
pub(super) fn next_step(
    config: &BackfillConfig,
    event: &Event,
    own: Requests,
    now_ms: u64,
) -> Step {
    let age_ms = now_ms.saturating_sub(event.last_ms.max(own.last_ms));
    match event.redeliveries.max(own.count) {
        _ if !event.has_original => Step::Ignore,
        0 => Step::Redeliver,
        _ if age_ms < config.interval_ms => Step::Wait,
        tries if tries >= config.max_attempts => Step::GiveUp,
        tries if age_ms < config.interval_ms << (tries - 1) => Step::Wait,
        _ => Step::Redeliver,
    }
}

/// What is stored for a source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// The host and path of the webhook. The position of another webhook is not used.
    pub(crate) webhook: String,
    /// Every event before this time has been delivered or given up, or is in `open`.
    pub since_ms: Option<u64>,
    /// The events that are still being requested.
    pub open: Vec<Event>,
    /// The time of each event that was given up, by GUID.
    pub given_up: BTreeMap<String, u64>,
    /// The last period that a run could not examine, as three times: when that run began, and the start and the end of
    /// the period.
    pub gap_ms: Option<[u64; 3]>,
}

impl Position {
    /// The start of the period that a run at `now_ms` examines.
    pub(super) fn start(&mut self, window_ms: u64, now_ms: u64) -> u64 {
        let earliest_ms = now_ms.saturating_sub(window_ms);
        self.given_up.retain(|_, at_ms| *at_ms >= earliest_ms);
        let since_ms = self.since_ms.unwrap_or(earliest_ms).min(now_ms);
        let oldest_ms = (self.open.first()).map_or(since_ms, |event| event.first_ms.min(since_ms));
        if oldest_ms < earliest_ms {
            self.gap_ms = Some([now_ms, oldest_ms, earliest_ms]);
        }
        self.open.retain(|event| event.first_ms >= earliest_ms);
        since_ms.max(earliest_ms)
    }

    /// Advances the position after a complete run that began at `began_ms`. `open` has the undelivered events, oldest
    /// first. Only `OPEN_MAX` of them are stored, so the position stays at or before the first of the others, and the
    /// next run finds them again.
    pub(super) fn advance(&mut self, began_ms: u64, mut open: Vec<Event>) {
        let unlisted_ms = open.get(OPEN_MAX).map_or(u64::MAX, |event| event.first_ms);
        open.truncate(OPEN_MAX);
        (self.since_ms, self.open) = (
            Some(began_ms.saturating_sub(OVERLAP_MS).min(unlisted_ms)),
            open,
        );
    }

    /// Records the event as given up. Returns false if it is already recorded, or if the list is full.
    pub(super) fn give_up(&mut self, event: &Event) -> bool {
        self.given_up.len() < GIVEN_UP_MAX
            && self
                .given_up
                .insert(event.guid.clone(), event.first_ms)
                .is_none()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_delay_doubles_until_the_event_is_given_up() {
        let config = ankusa_config::testing::for_test(
            "sources: { a: { provider: github, secret: s, sinks: [{ type: log }],
               backfill: { organization: o, hook_id: 1, token: t, interval_ms: 1s, max_attempts: 3 } } }",
        );
        let config = config.sources[0].backfill.clone().unwrap();
        for (redeliveries, count, age_ms, step) in [
            (0, 0, 0, Step::Redeliver),
            (1, 0, 999, Step::Wait),
            (0, 1, 1000, Step::Redeliver),
            (2, 1, 1999, Step::Wait),
            (2, 2, 2000, Step::Redeliver),
            (2, 3, 999, Step::Wait),
            (3, 0, 1000, Step::GiveUp),
            (99, 0, 1000, Step::GiveUp),
        ] {
            let mut event = Event {
                redeliveries,
                has_original: true,
                ..Event::default()
            };
            let own = Requests { count, last_ms: 0 };
            assert_eq!(
                next_step(&config, &event, own, age_ms),
                step,
                "{redeliveries} {count} {age_ms}"
            );
            event.has_original = false;
            assert_eq!(next_step(&config, &event, own, age_ms), Step::Ignore);
        }
    }

    #[test]
    fn an_event_has_failed_only_if_no_attempt_succeeded() {
        let mut events = Events::default();
        let attempts = [
            ("a", true, true),
            ("b", true, false),
            ("c", true, false),
            ("d", true, true),
            ("e", false, false),
            ("c", false, true),
            ("b", false, false),
            ("a", false, false),
        ];
        for (id, (guid, is_redelivery, has_succeeded)) in (0..8).rev().zip(attempts) {
            events.add(Delivery {
                id,
                guid: guid.into(),
                at_ms: id,
                is_redelivery,
                has_succeeded,
            });
        }
        let failed = events.into_failed();
        let found: Vec<_> = failed
            .iter()
            .map(|e| (&*e.guid, e.id, e.last_ms, e.redeliveries))
            .collect();
        assert_eq!(found, [("b", 1, 6, 1), ("e", 3, 3, 0)]);
    }

    #[test]
    fn an_open_event_counts_each_later_attempt_once() {
        let open = Event {
            guid: "a".into(),
            last_ms: 5,
            redeliveries: 1,
            ..Event::default()
        };
        let attempt = |at_ms, has_succeeded| Delivery {
            id: 1,
            guid: "a".into(),
            at_ms,
            is_redelivery: true,
            has_succeeded,
        };
        let after = |attempts: Vec<Delivery>| {
            let mut events = Events::with_open(std::slice::from_ref(&open));
            attempts.into_iter().for_each(|attempt| events.add(attempt));
            Vec::from_iter(
                events
                    .into_failed()
                    .iter()
                    .map(|e| (e.redeliveries, e.has_original)),
            )
        };
        assert_eq!(after(vec![]), [(1, true)]);
        assert_eq!(
            after(vec![attempt(9, false), attempt(5, false)]),
            [(2, true)]
        );
        assert_eq!(after(vec![attempt(9, true)]), []);
    }

    #[test]
    fn the_position_stays_only_at_too_many_open_events_and_a_period_beyond_the_window_is_reported()
    {
        const HOUR: u64 = 3_600_000;
        let mut position = Position::default();
        assert_eq!(
            (position.start(5 * HOUR, 10 * HOUR), position.gap_ms),
            (5 * HOUR, None)
        );
        let event = Event {
            first_ms: 7 * HOUR,
            ..Event::default()
        };
        position.advance(10 * HOUR, vec![event.clone()]);
        assert_eq!(position.start(5 * HOUR, 11 * HOUR), 10 * HOUR - OVERLAP_MS);
        position.start(5 * HOUR, 13 * HOUR);
        assert_eq!(position.gap_ms.take(), Some([13, 7, 8].map(|n| n * HOUR)));
        assert_eq!(position.open, []);
        position.advance(10 * HOUR, vec![event; OPEN_MAX + 1]);
        assert_eq!(position.start(5 * HOUR, 11 * HOUR), 7 * HOUR);
        position.advance(11 * HOUR, Vec::new());
        assert_eq!(
            (position.start(5 * HOUR, 12 * HOUR), position.gap_ms),
            (11 * HOUR - OVERLAP_MS, None)
        );
        assert_eq!(position.start(5 * HOUR, 20 * HOUR), 15 * HOUR);
        assert_eq!(
            position.gap_ms,
            Some([20 * HOUR, 11 * HOUR - OVERLAP_MS, 15 * HOUR])
        );
    }
}
