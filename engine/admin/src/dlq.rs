//! `GET /v1/dlq`: lists the dead letters of all shards, newest first, without their bodies.
//!
//! A page is merged from each shard's candidates. The cursor holds a position in every shard's list, and is
//! valid until the node restarts. During a concurrent replay, paging may repeat a dead letter but skips none.
//! A shard examines a limited number of entries per page, so a short page may still have a next page.
//!
//! Runs on the admin core. Each shard is scanned on its own core.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_api::{DeadLetter, DeadLetters, Names};
use ankusa_cores::Core;
use ankusa_delivery::dispatch::retry::dead_code::StatusFilter;
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::scan::dead_letters::{DeadFilter, Offer, count, offer, received_ms};
use ankusa_wal::State;
use ankusa_wal::state::{DeadCursor, Hook, Row};

use super::gather::every_shard;
use super::hooks::dead_delivery;
use super::input::{Query, invalid};
use super::invalid::check_period;
use super::replays::check_known;
use super::reply::{self, Refused, Reply};
use crate::Services;

/// A page cursor: the position in each shard's list, by shard number. Positions count down from `u64::MAX`, which
/// is the start and the default, to 0 at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursors(BTreeMap<u16, u64>);

impl Cursors {
    pub(super) fn parse(text: &str) -> Option<Cursors> {
        let place = |part: &str| {
            let (shard, at) = part.split_once('_')?;
            let shard = u16::from_str_radix(shard, 16).ok()?;
            Some((shard, u64::from_str_radix(at, 16).ok()?))
        };
        text.split('-')
            .map(place)
            .collect::<Option<_>>()
            .map(Cursors)
    }

    pub(super) fn of(&self, shard: u16) -> DeadCursor {
        DeadCursor(self.0.get(&shard).copied().unwrap_or(u64::MAX))
    }
}

impl FromIterator<(u16, u64)> for Cursors {
    fn from_iter<I: IntoIterator<Item = (u16, u64)>>(cursors: I) -> Cursors {
        Cursors(cursors.into_iter().collect())
    }
}

impl std::fmt::Display for Cursors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (i, (shard, at)) in self.0.iter().enumerate() {
            let dash = if i > 0 { "-" } else { "" };
            write!(f, "{dash}{shard:x}_{at:x}")?;
        }
        Ok(())
    }
}

/// Reads the `since`, `until`, `died_until` and `status` of a request; `get` returns a parameter as text.
pub(super) fn filter(
    wanted: Wanted,
    get: impl Fn(&str) -> Option<String>,
) -> Result<DeadFilter, Refused> {
    let time = |key| {
        let parse = |text: String| {
            let rfc3339 =
                || u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok();
            text.parse()
                .ok()
                .or_else(rfc3339)
                .ok_or_else(|| invalid(key))
        };
        get(key).map(parse).transpose()
    };
    let (since, until) = (time("since")?, time("until")?);
    check_period(("since", since), ("until", until))?;
    let status =
        get("status").map(|text| StatusFilter::parse(&text).ok_or_else(|| invalid("status")));
    Ok(DeadFilter {
        wanted,
        since,
        until,
        died_until: time("died_until")?,
        status: status.transpose()?,
    })
}

/// Returns one page. Sink responses are included only if `is_admin`.
pub(crate) async fn list(
    core: &Rc<Core>,
    services: &Services,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let limit = query.limit()?;
    let filter = filter(query.wanted()?, |key| query.get(key).map(str::to_owned))?;
    let cursors = match query.get("cursor") {
        None => Cursors::default(),
        Some(text) => Cursors::parse(text).ok_or_else(|| invalid("cursor"))?,
    };
    let shards = every_shard(
        core,
        (filter.clone(), cursors, limit),
        |core, shard, (filter, cursors, limit)| async move {
            let total = count(&shard.store.state(), &filter.wanted);
            let view = |state: &State, hook: &Hook, row: &Row| view(shard.id.0, state, hook, row);
            let from = cursors.of(shard.id.0);
            (
                total,
                offer(core.host(), &shard, &filter, from, limit, view).await,
            )
        },
    );
    let (totals, offers): (Vec<u64>, _) = shards.await?.into_iter().unzip();
    let (mut items, next) = merge(offers, limit);
    if query.flag("details")? {
        let page = items.iter().map(|item| (&item.id, &item.names));
        for (index, details, last) in
            super::details::of_page(core, services, page, is_admin).await?
        {
            items[index].details = Some(details);
            if items[index].last.last_failure.is_none() {
                items[index].last = last;
            }
        }
    }
    let is_unknown = items.is_empty()
        && filter.wanted.source.is_some()
        && check_known(core, &filter.wanted)
            .await
            .is_err_and(|refused| refused.code == "unknown_source");
    let page = DeadLetters {
        items: Vec::new(),
        next: next.map(|cursors| cursors.to_string()),
        total: filter.is_by_name().then(|| totals.iter().sum()),
        warning: is_unknown.then(|| "unknown_source".into()),
    };
    Ok(reply::page(core.host(), &page, items).await)
}

fn view(shard: u16, state: &State, hook: &Hook, row: &Row) -> Option<DeadLetter> {
    let letter = row.state.dead_letter()?;
    let (dead, last) = dead_delivery(hook.id, letter.at_s, letter.reason);
    Some(DeadLetter {
        id: hook.id.to_string(),
        names: Names::of(state.names().get(row.sink)),
        reason: dead.reason,
        last,
        attempts: row.attempts,
        received_at: received_ms(&hook.id.0),
        died_at: dead.died_at,
        shard,
        seq: hook.seq.0,
        details: None,
    })
}

/// Builds a page from the `limit` newest dead letters that the shards have offered. Also returns the cursor of the next
/// page, or `None` if there is no next page.
///
/// If the page has all of a shard's candidates, that shard continues at `Offer::to`, where its scan stopped. Otherwise
/// it continues after its last dead letter on the page, or at `Offer::from`, where its scan began, if it has none
/// there. The candidates that did not fit are thus offered again.
fn merge<T>(offers: Vec<Offer<T>>, limit: usize) -> (Vec<T>, Option<Cursors>) {
    let mut cursors = Cursors::default();
    let mut has_more = false;
    // For each candidate: the time of its final failure, its shard, the shard's position after it, and the item.
    let mut all: Vec<(u32, u16, u64, T)> = Vec::new();
    // For each shard: the number of its candidates that are not on the page, and the position where its scan stopped.
    let mut ends = BTreeMap::new();
    for offer in offers {
        cursors.0.insert(offer.shard, offer.from);
        ends.insert(offer.shard, (offer.letters.len(), offer.to));
        let letters = offer.letters.into_iter();
        all.extend(letters.map(|(at, place, letter)| (at, offer.shard, place, letter)));
    }
    // The stable sort keeps each shard's dead letters in order.
    all.sort_by_key(|(died_at_s, ..)| std::cmp::Reverse(*died_at_s));
    let mut items = Vec::new();
    for (_, shard, place, letter) in all.into_iter().take(limit) {
        cursors.0.insert(shard, place);
        if let Some((left, _)) = ends.get_mut(&shard) {
            *left -= 1;
        }
        items.push(letter);
    }
    for (shard, (left, to)) in ends {
        if left == 0 {
            cursors.0.insert(shard, to);
        }
        has_more |= left > 0 || to > 0;
    }
    (items, has_more.then_some(cursors))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ankusa_jobs::scan::dead_letters::died_ms;

    fn offered(shard: u16, died: &[u32], to: u64) -> Offer<(u16, u32)> {
        let letter = |(i, at): (usize, &u32)| (*at, 100 - i as u64, (shard, *at));
        Offer {
            shard,
            from: u64::MAX,
            letters: died.iter().enumerate().map(letter).collect(),
            to,
        }
    }

    #[test]
    fn page_has_the_newest_of_all_shards_and_a_cursor_for_each() {
        let (items, next) = merge(vec![offered(0, &[9, 5, 1], 0), offered(1, &[7, 6], 0)], 3);
        assert_eq!(items, [(0, 9), (1, 7), (1, 6)]);
        // Shard 0 continues after its first dead letter, and shard 1 is exhausted.
        let next = next.unwrap();
        assert_eq!((next.of(0).0, next.of(1).0), (100, 0));
        assert_eq!(Cursors::parse(&next.to_string()), Some(next));
    }

    #[test]
    fn shard_without_an_item_keeps_its_cursor() {
        let (_, next) = merge(vec![offered(0, &[9, 8], 0), offered(1, &[1], 0)], 2);
        assert_eq!(next.unwrap().of(1), DeadCursor::NEWEST);
    }

    #[test]
    fn only_a_finished_scan_has_no_next_page() {
        assert_eq!(merge(vec![offered(0, &[9], 0)], 5).1, None);
        assert_eq!(merge(vec![offered(0, &[], 77)], 5).1.unwrap().of(0).0, 77);
    }

    #[test]
    fn died_at_is_never_before_received_at() {
        let mut id = [0xff; 16];
        id[..6].copy_from_slice(&1_700_000_000_900u64.to_be_bytes()[2..]);
        assert_eq!(received_ms(&id), 1_700_000_000_900);
        assert_eq!(died_ms(1_700_000_000, &id), 1_700_000_000_900);
        assert_eq!(died_ms(1_700_000_001, &id), 1_700_000_001_000);
    }

    #[test]
    fn invalid_cursor_is_refused() {
        for text in ["", "-", "0", "0_", "x_1", "0_1-", "10000_1", "0_1_2"] {
            assert_eq!(Cursors::parse(text), None, "{text}");
        }
    }
}
