#![allow(clippy::unwrap_used)]

use super::*;

const START_MS: u64 = 1_000_000_000;

/// What the nodes share. Leases lapse only when a test removes their keys.
#[derive(Default)]
struct Server {
    list: Vec<u8>,
    states: BTreeMap<u32, State>,
    periods: Periods,
    elapsed_ms: u64,
    rounds: u32,
}

struct Process {
    holder: Holder,
    leases: Leases,
}

fn holder(node: &str) -> Holder {
    Holder {
        node: node.into(),
        store: format!("store of {node}"),
        stopped_leases: Vec::new(),
        has_intake_log: false,
        restore_period_end_ms: None,
    }
}

impl Process {
    fn id(&self) -> u32 {
        self.leases.own().unwrap()
    }

    fn lapsed(&self) -> Vec<u32> {
        self.leases.lapsed().map(|period| period.id).collect()
    }
}

impl Server {
    fn start(&mut self, holder: Holder) -> Process {
        let leases = Leases::default();
        let mut process = Process { holder, leases };
        self.round(&mut process);
        process
    }

    fn round(&mut self, process: &mut Process) {
        self.rounds += 1;
        process.leases.merge(&self.list);
        let writes = process.leases.decide(&Round {
            states: &self.states,
            periods: &self.periods,
            holder: Some(&process.holder),
            wall_ms: START_MS + self.elapsed_ms,
            monotonic_ms: self.elapsed_ms,
            random: self.rounds,
        });
        self.states.insert(writes.renew.unwrap(), State::Held);
        process.leases.remove_published(&writes.publish);
        self.periods.merge(writes.publish, START_MS);
        self.list = process.leases.encode();
        let ended = writes.end.into_iter().map(|id| (id, State::Ended));
        self.states.extend(ended);
    }

    fn run(&mut self, process: &mut Process, duration_ms: u64) {
        for _ in 0..duration_ms / 1000 {
            self.elapsed_ms += 1000;
            self.round(process);
        }
    }
}

#[test]
fn a_lapse_counts_at_once_is_reported_soon_and_is_published_after_the_margin() {
    let mut server = Server::default();
    let [a, mut b] = ["a", "b"].map(|node| server.start(holder(node)));
    server.run(&mut b, PUBLISH_AFTER_MS);
    assert!(b.lapsed().is_empty());

    server.states.remove(&a.id());
    server.round(&mut b);
    let period = Period {
        id: a.id(),
        from_ms: 0,
        to_ms: START_MS + MARGIN_MS + EXTENSION_MS,
    };
    assert_eq!(b.leases.lapsed().collect::<Vec<_>>(), [period]);
    assert_eq!(server.start(holder("new")).lapsed(), [a.id()]);
    assert!(b.leases.absent_nodes().is_empty());
    server.run(&mut b, REPORT_AFTER_MS);
    assert_eq!(b.leases.absent_nodes(), ["a"]);

    server.run(&mut b, MARGIN_MS);
    assert!(server.periods.0.is_empty());
    server.run(&mut b, EXTENSION_MS);
    assert_eq!(server.periods.0, [period]);
    assert!(!b.leases.ids().contains(&a.id()) && b.leases.absent_nodes().is_empty());
}

#[test]
fn a_new_process_ends_an_earlier_lease_only_if_it_accounts_for_its_hooks() {
    use State::{Held, Lapsed, Stopped};
    type Change = fn(&mut Holder, u32);
    let unchanged: Change = |_, _| {};
    let recorded: Change = |holder, id| holder.stopped_leases = vec![id];
    let older_record: Change = |holder, id| holder.stopped_leases = vec![!id];
    let dual: Change = |holder, _| holder.has_intake_log = true;
    let restored: Change = |holder, _| holder.restore_period_end_ms = Some(START_MS + MARGIN_MS);
    let restored_before: Change = |holder, _| holder.restore_period_end_ms = Some(START_MS);
    let other_store: Change = |holder, id| {
        holder.store = "another".into();
        holder.stopped_leases = vec![id];
        holder.has_intake_log = true;
    };
    let other_name: Change = |holder, _| holder.node = "another".into();
    for (case, state, change, is_ended) in [
        ("a quick restart after a crash", Held, unchanged, true),
        ("a late restart after a crash", Lapsed, unchanged, false),
        ("a quick restart after a stop", Stopped, recorded, true),
        ("a late restart after a stop", Lapsed, recorded, true),
        ("a rollback", Stopped, older_record, false),
        ("dual mode", Lapsed, dual, true),
        ("a restore", Lapsed, restored, true),
        ("an earlier restore", Lapsed, restored_before, false),
        ("another store", Held, other_store, false),
        ("a copy with another name", Held, other_name, false),
    ] {
        let mut server = Server::default();
        let earlier = server.start(holder("a")).id();
        server.states.insert(earlier, state);
        let mut next = holder("a");
        change(&mut next, earlier);
        let mut next = server.start(next);
        server.run(&mut next, 2 * REPORT_AFTER_MS);
        assert_eq!(next.leases.ids().contains(&earlier), !is_ended, "{case}");
        assert!(next.leases.absent_nodes().is_empty(), "{case}");
    }
}

#[test]
fn a_long_outage_or_a_flush_of_redis_publishes_nothing() {
    for is_flushed in [false, true] {
        let mut server = Server::default();
        let [mut a, mut b] = ["a", "b"].map(|node| server.start(holder(node)));
        let first = a.id();
        server.states.clear();
        if is_flushed {
            server.list.clear();
        }
        // The node that reconnects first loses Redis once more.
        for _ in 0..2 {
            server.elapsed_ms += 2 * MARGIN_MS;
            server.run(&mut b, 2000);
            assert_eq!(b.lapsed(), [first]);
            assert!(b.leases.absent_nodes().is_empty());
        }
        server.round(&mut a);
        server.run(&mut b, 2 * PUBLISH_AFTER_MS);
        assert_ne!(a.id(), first);
        assert!(b.lapsed().is_empty() && server.periods.0.is_empty());
        assert_eq!(b.leases.ids().len(), 2);
    }
}

#[test]
fn a_new_lease_reaches_as_far_as_the_one_that_it_replaces() {
    let mut server = Server {
        elapsed_ms: 10 * MARGIN_MS,
        ..Server::default()
    };
    let earlier = server.start(holder("a"));
    server.elapsed_ms = 0;
    let next = server.start(holder("a"));
    let end_ms = |process: &Process| process.leases.listed[&process.id()].to_ms;
    assert_eq!(end_ms(&next), end_ms(&earlier));
}

#[test]
fn leases_above_the_limit_are_published_and_their_nodes_take_new_ones() {
    let mut server = Server::default();
    let mut oldest = server.start(holder("oldest"));
    let first = oldest.id();
    let others = (1..LEASES_MAX as u32).map(|id| Lease {
        id,
        node: "other".into(),
        store: "other".into(),
        to_ms: u64::MAX,
    });
    let all: Vec<Lease> = others
        .chain(oldest.leases.listed.values().cloned())
        .collect();
    server.list = serde_json::to_vec(&all).unwrap();
    assert_eq!(server.start(holder("b")).leases.ids().len(), LEASES_MAX);
    assert!(server.periods.has(first) && server.periods.0.len() == 1);
    server.round(&mut oldest);
    assert_ne!(oldest.id(), first);
}

#[test]
fn the_stored_format_stays_readable_and_an_unknown_state_is_a_lapse() {
    let mut leases = Leases::default();
    leases.merge(b"junk");
    assert!(leases.encode().is_empty());
    leases.merge(br#"[{"id":7,"node":"a","store":"00ff","to_ms":900,"later":true}]"#);
    leases.merge(br#"[{"id":7,"node":"a","store":"00ff","to_ms":800}]"#);
    assert_eq!(leases.listed[&7].to_ms, 900);
    let states = ["held", "stopped", "ended", "", "junk"].map(|word| State::parse(word.as_bytes()));
    use State::{Ended, Held, Lapsed, Stopped};
    assert_eq!(states, [Held, Stopped, Ended, Lapsed, Lapsed]);
}
