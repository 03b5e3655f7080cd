//! The thread `fleet-rescue`, which decides when to rescue a node, runs one rescue at a time, and watches those that
//! are complete.
//!
//! In each round, this node has at most one [`Duty`] towards each other node:
//!
//! - It *probes* a silent node for signs of life, and rescues it if there are none within `fleet.rescue_after_ms`.
//! - It *rescues* a node by copying its undelivered hooks. It does so while it holds the *lease*, which is to have
//!   written the newest rescue record.
//! - It *watches* a rescued node. A later backup or log record reopens the rescue, and two days without one retire the
//!   node.
//!
//! The live nodes step in one after another, in the order of their *rank*. A *step* is three heartbeats.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ankusa_host_loss::lost_periods::LostPeriods;
use ankusa_ring::lock;
use ankusa_runtime::states::PeerState;
use ankusa_wal::planted;

use super::record::{OwnBackup, Record, Stage};
use super::signs::{Mark, Sign};
use super::{Lease, RescueError, pass, scratch};
use crate::registry::directory::Directory;
use crate::registry::{Node, View, WATCH_MS};
use crate::{Fleet, peers, retire};

/// The interval of retries and checks, and the delay between one candidate rescuer and the next, in
/// heartbeats.
const STEP_HEARTBEATS: u32 = 3;
/// How often the watched position of a complete rescue is stored, in heartbeats.
const SAVE_HEARTBEATS: u32 = 60;

/// The interval at which a node that has stopped cleanly or is retired is checked for signs of life, in steps.
const STOPPED_STEPS: u32 = 20;

/// What this node does about another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    /// Run or continue the rescue.
    Rescue,
    /// Look for signs of life, and rescue the node if there are none. `is_due` means that `fleet.rescue_after_ms` has
    /// passed.
    Probe { is_due: bool },
    /// Look for anything that reopens the complete rescue.
    Watch,
}

/// This node, as a possible rescuer of one other node.
#[derive(Clone, Copy)]
struct Rescuer<'a> {
    id: &'a str,
    is_shared: bool,
    /// The ids of the live nodes, in order.
    live: &'a [String],
    /// The number of live nodes that should rescue the node before this one.
    rank: usize,
    /// Whether this node can read the node's intake log.
    reads_log: bool,
    /// `fleet.rescue_after_ms`. `None` if automatic rescues are disabled.
    after: Option<Duration>,
    step: Duration,
}

/// The place of `id` among the `live` nodes as a rescuer of `node`. Those with its intake log come first. Pure.
fn rank(id: &str, live: &[String], view: &View, node: &Node) -> usize {
    let lacks_log = |id: &&String| {
        node.intake_log()
            .is_some_and(|log| view.get(*id).and_then(Node::intake_log) != Some(log))
    };
    let mut candidates = Vec::from_iter(live);
    candidates.sort_by_key(lacks_log);
    candidates
        .iter()
        .position(|other| *other == id)
        .unwrap_or(0)
}

/// Decides what to do about a node. Pure.
fn duty(own: Rescuer<'_>, node: &Node) -> Option<Duty> {
    let rank = own.rank;
    let is_free = |record: &Record| {
        record.holder == own.id || (own.is_shared && !own.live.contains(&record.holder))
    };
    let (state, record) = (node.state(), node.current_rescue());
    match record.map(|record| (record.stage, record)) {
        Some((Stage::Running, record)) if record.holder == own.id => return Some(Duty::Rescue),
        _ if node.has_left() => return None,
        _ if state == PeerState::Retired && planted!(RetiredNodeNotWatched) => {
            return None;
        }
        Some((Stage::Requested, _)) => return own.is_shared.then_some(Duty::Rescue),
        Some((Stage::Running, record)) => return is_free(record).then_some(Duty::Rescue),
        Some((Stage::Complete, record))
            if record.lacks_log && own.reads_log && !record.faults.is_empty() =>
        {
            return Some(Duty::Rescue);
        }
        Some((Stage::Complete, record)) => {
            let is_ours = record.holder == own.id || (is_free(record) && rank == 0);
            return is_ours.then_some(Duty::Watch);
        }
        // The rescue was reopened because the intake log had later records. If this node sees no heartbeats of the
        // other one, it keeps watching, because only a new backup can then show that the node is back.
        Some((Stage::LaterRecords, record)) if node.beat == 0 || !own.is_shared => {
            return (record.holder == own.id).then_some(Duty::Watch);
        }
        _ => {}
    }
    let after = own
        .after
        .filter(|_| own.is_shared && state == PeerState::Silent)?;
    // Each rank waits one step longer, so that the next candidate steps in only if those before it are busy or cannot
    // reach the log. Probing begins after half of `fleet.rescue_after_ms`.
    let silent_for = node.silent_for.saturating_sub(own.step * rank as u32);
    (silent_for >= after / 2).then_some(Duty::Probe {
        is_due: silent_for >= after,
    })
}

/// What the thread remembers about a node.
#[derive(Default)]
struct Memory {
    duty: Option<std::mem::Discriminant<Duty>>,
    /// The number of the record to which `mark` belongs.
    number: u64,
    mark: Option<Mark>,
    next_at: Option<Instant>,
}

/// Performs this node's duties towards the others until the process ends.
pub(crate) fn run(fleet: &Fleet) {
    fleet.wait_until_serving();
    scratch::clear(&fleet.config());
    let restored = super::own_backup(
        fleet,
        LostPeriods::read(&fleet.config().node.data_dir).restored_from,
    );
    let (mut memories, mut is_listed) = (BTreeMap::<String, Memory>::new(), false);
    loop {
        // Without `fleet.shared`, no other thread lists the nodes regularly. This one lists them once to find its own
        // unfinished rescues, and again in each round while it has a duty.
        if !fleet.is_shared && (!is_listed || !memories.is_empty()) {
            let listed = fleet.registry.refresh(fleet, false);
            is_listed = listed.map_or_else(|error| error.is_denied(), |_| true);
        }
        let step = fleet.sharing().heartbeat * STEP_HEARTBEATS;
        if !fleet.is_retiring() && !fleet.is_superseded() {
            if let Some(restored) = restored {
                reopen_undone(fleet, restored);
            }
            round(fleet, &fleet.registry.view(), &mut memories, step);
            crate::counts::retry_unsaved(fleet);
        }
        fleet.rescues.wake.wait(&fleet.system, step);
    }
}

/// Begins again each rescue whose copies this node has lost in its restore. The next round repeats a failure.
fn reopen_undone(fleet: &Fleet, restored: OwnBackup) {
    for (id, node) in fleet.registry.view().iter() {
        let is_undone = |record: &Record| {
            record.stage != Stage::Returned && record.is_undone_by(&fleet.id, restored)
        };
        if node.current_rescue().is_some_and(is_undone) {
            tracing::warn!(
                node = id,
                "the restored backup lacks rescued hooks; repeating the rescue"
            );
            let mut lease = Lease::after(fleet, id, node);
            (lease.record.cursor, lease.record.saved_in) = (Default::default(), None);
            drop(lease.start(lease.record.is_automatic));
            drop(fleet.registry.refresh(fleet, false));
        }
    }
}

fn round(fleet: &Fleet, view: &View, memories: &mut BTreeMap<String, Memory>, step: Duration) {
    let live = fleet.live_nodes();
    let own_log = fleet.intake_log();
    let after = fleet.sharing().rescue_after;
    for (id, node) in view.iter().filter(|(id, _)| **id != fleet.id) {
        let own = Rescuer {
            id: &fleet.id,
            is_shared: fleet.is_shared,
            live: &live,
            rank: rank(&fleet.id, &live, view, node),
            reads_log: own_log.is_some() && own_log.as_ref() == node.intake_log(),
            after,
            step,
        };
        let Some(duty) = duty(own, node) else {
            memories.remove(id);
            lock(&fleet.rescues.activity).remove(id);
            continue;
        };
        let (memory, kind) = (
            memories.entry(id.clone()).or_default(),
            std::mem::discriminant(&duty),
        );
        if memory.duty != Some(kind) || (duty == Duty::Watch && memory.number != node.rescue_number)
        {
            *memory = Memory {
                duty: Some(kind),
                number: node.rescue_number,
                ..Memory::default()
            };
        }
        if memory.next_at.is_some_and(|at| fleet.system.now() < at) {
            continue;
        }
        let mut lease = Lease::after(fleet, id, node);
        let result = match duty {
            Duty::Rescue => rescue(&mut lease, node),
            Duty::Probe { is_due } => probe(fleet, &mut lease, node, memory, is_due),
            Duty::Watch => watch(&mut lease, node, memory),
        };
        if result.is_err() || duty == Duty::Watch {
            // A node that has stopped cleanly or is retired is checked less often. If it returns, it almost always
            // sends a heartbeat, which is noticed without this check.
            let is_stopped = node.heartbeat.as_ref().is_some_and(|beat| beat.is_stopped);
            let steps = if (is_stopped || node.state() == PeerState::Retired) && result.is_ok() {
                STOPPED_STEPS
            } else {
                1
            };
            memory.next_at = Some(fleet.system.now() + step * steps);
        }
        let is_saved = lease.number != node.rescue_number;
        conclude(&mut lease, result);
        if is_saved {
            // The duty has written a new rescue record, so `view` is outdated. List the nodes again, and leave the
            // remaining ones to a new round.
            drop(fleet.registry.refresh(fleet, false));
            return fleet.rescues.wake();
        }
    }
}

/// Reports how a duty has ended.
fn conclude(lease: &mut Lease<'_>, result: Result<(), RescueError>) {
    let (fleet, node) = (lease.fleet, lease.id.clone());
    let old = lock(&fleet.rescues.activity).remove(&node);
    match result {
        Ok(()) => {}
        Err(error @ RescueError::LeaseLost) => tracing::info!(node, "{error}"),
        Err(error @ RescueError::Returned) => {
            tracing::info!(node, "the rescue has stopped: {error}");
            lease.record.stage = Stage::Returned;
            drop(lease.save());
        }
        Err(error) => {
            let paused = Some(error.to_string());
            if old.is_none_or(|old| old.paused != paused) {
                tracing::warn!(node, "the rescue will be tried again: {error}");
            }
            fleet
                .rescues
                .report(&node, lease.record.copied, paused.clone());
            if lease.record.stage == Stage::Running && lease.record.paused != paused {
                lease.record.paused = paused;
                drop(lease.save());
            }
        }
    }
}

fn rescue(lease: &mut Lease<'_>, node: &Node) -> Result<(), RescueError> {
    let fleet = lease.fleet;
    let is_ours = |record: &Record| record.stage == Stage::Running && record.holder == fleet.id;
    // The settings log must have been read, because a record of the intake log gets the sinks that its source has now.
    if (fleet.settings.as_ref()).is_some_and(|settings| !settings.report().was_read) {
        return Err(RescueError::Settings);
    }
    if !node.rescue.as_ref().is_some_and(is_ours) {
        lease.start(lease.record.is_automatic)?;
        fleet.registry.wake();
    }
    if lease.record.paused.is_none() {
        tracing::warn!(
            node = lease.id,
            "copying the undelivered hooks of another node"
        );
    }
    pass::run(lease)?;
    let (node, record) = (&lease.id, &lease.record);
    match record.faults.as_slice() {
        [] => tracing::info!(node, hooks = record.copied, "the rescue is complete"),
        faults => {
            tracing::error!(
                node,
                hooks = record.copied,
                "the rescue is incomplete: {}",
                faults.join("; ")
            );
        }
    }
    Ok(())
}

fn probe(
    fleet: &Fleet,
    lease: &mut Lease<'_>,
    node: &Node,
    memory: &mut Memory,
    is_due: bool,
) -> Result<(), RescueError> {
    let (id, heartbeat) = (lease.id.clone(), node.heartbeat.clone().unwrap_or_default());
    let Some(mark) = &mut memory.mark else {
        memory.mark = Some(Mark::now(fleet, &id, heartbeat.partition)?);
        return Ok(());
    };
    let window = fleet.sharing().rescue_after.unwrap_or_default() / 2;
    if !is_due || fleet.system.now() - mark.at < window {
        return Ok(());
    }
    let peer = id.clone();
    let membership = fleet.membership();
    let answers = fleet.on_core(Duration::MAX, move |core| {
        Box::pin(async move { peers::answers(&core, &membership, &peer, &heartbeat.url).await })
    })?;
    if answers || mark.advance(fleet, &id)?.is_some() {
        let wait = Duration::from_secs(60);
        ankusa_limits::log_limited!(
            info,
            wait,
            node = id,
            "a silent node still runs and is not rescued"
        );
        memory.mark = None;
        return Ok(());
    }
    lease.record.is_automatic = true;
    rescue(lease, node)
}

/// Whether the watch of a node has lasted long enough to end with its retirement. Pure.
fn is_watch_over(node: &Node, record: &Record, now_ms: u64) -> bool {
    let has_nothing_to_report = match node.state() {
        PeerState::Retired => true,
        PeerState::Rescued => {
            (record.warnings.is_empty() || record.is_gap_allowed)
                && (node.heartbeat.as_ref()).is_some_and(|beat| !beat.is_of_release_0_3())
        }
        _ => false,
    };
    has_nothing_to_report
        && (record.completed_at_ms).is_some_and(|at_ms| now_ms.saturating_sub(at_ms) > WATCH_MS)
}

fn watch(lease: &mut Lease<'_>, node: &Node, memory: &mut Memory) -> Result<(), RescueError> {
    let (fleet, record) = (lease.fleet, &mut lease.record);
    let mark = memory.mark.get_or_insert_with(|| Mark {
        at: fleet.system.now(),
        backups: record.backups.clone(),
        ranges: record.cursor.ranges.clone(),
    });
    let stage = match mark.advance(fleet, &lease.id)? {
        Some(Sign::Backup) => Stage::Returned,
        Some(Sign::Record) => Stage::LaterRecords,
        None => record.stage,
    };
    if stage == Stage::Complete {
        super::absent_logs::trim(fleet, &lease.id, node);
    }
    let is_due = fleet.system.now() - mark.at > fleet.sharing().heartbeat * SAVE_HEARTBEATS;
    let is_new_holder = (node.rescue.as_ref()).is_some_and(|old| old.holder != fleet.id);
    let now_ms = fleet.system.wall_ms();
    if stage != record.stage {
        tracing::warn!(
            node = lease.id,
            "the node has run since its rescue, which is open again"
        );
        if node.state() == PeerState::Retired {
            Directory::of(&fleet.place()).remove_retirements(&lease.id)?;
        }
    } else if fleet.is_shared && is_watch_over(node, record, now_ms) {
        let kind = if node.is_missed() {
            retire::Kind::Automatic
        } else {
            retire::Kind::Final
        };
        retire::write(fleet, &lease.id, node, record.backups.clone(), kind)?;
        tracing::info!(
            node = lease.id,
            "retired a node that has been absent for two days"
        );
        return Ok(());
    } else if record.completed_at_ms.is_none() {
        record.completed_at_ms = Some(now_ms);
    } else if !is_new_holder && (!is_due || mark.ranges == record.cursor.ranges) {
        return Ok(());
    }
    (record.stage, record.cursor.ranges) = (stage, mark.ranges.clone());
    lease.save()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Heartbeat;

    const MINUTE: Duration = Duration::from_secs(60);

    fn node(minutes: u32, rescue: Option<(Stage, &str)>) -> Node {
        let mut node = Node::default();
        (node.beat, node.silent_for) = (7, MINUTE * minutes);
        node.heartbeat = Some(Heartbeat::default());
        node.rescue = rescue.map(|(stage, holder)| Record {
            stage,
            holder: holder.into(),
            heartbeat: 7,
            ..Record::default()
        });
        node
    }

    #[test]
    fn a_rescued_node_is_retired_after_two_days_unless_a_warning_is_unread() {
        let mut node = node(60, Some((Stage::Complete, "a")));
        let mut record = node.rescue.clone().unwrap_or_default();
        record.completed_at_ms = Some(1);
        assert!(
            !is_watch_over(&node, &record, WATCH_MS + 2),
            "release 0.3.0"
        );
        (node.heartbeat.get_or_insert_default()).unfinished = Some(Default::default());
        assert!(is_watch_over(&node, &record, WATCH_MS + 2));
        assert!(!is_watch_over(&node, &record, WATCH_MS));
        record.warnings.push("quarantined hooks are lost".into());
        assert!(!is_watch_over(&node, &record, WATCH_MS + 2));
    }

    #[test]
    fn one_live_node_at_a_time_takes_each_duty() {
        let live = ["a".to_owned(), "b".to_owned()];
        let a = Rescuer {
            id: "a",
            is_shared: true,
            live: &live,
            rank: 0,
            reads_log: false,
            after: Some(MINUTE * 10),
            step: MINUTE,
        };
        let b = Rescuer {
            id: "b",
            rank: 1,
            ..a
        };
        let probe = |is_due| Some(Duty::Probe { is_due });
        let (rescue, watch) = (Some(Duty::Rescue), Some(Duty::Watch));
        for (node, duties) in [
            (node(4, None), [None, None]),
            (node(5, None), [probe(false), None]),
            (node(10, None), [probe(true), probe(false)]),
            (node(11, Some((Stage::LaterRecords, "b"))), [probe(true); 2]),
            (node(0, Some((Stage::Requested, ""))), [rescue; 2]),
            (node(11, Some((Stage::Running, "b"))), [None, rescue]),
            (node(11, Some((Stage::Running, "gone"))), [rescue; 2]),
            (node(11, Some((Stage::Complete, "b"))), [None, watch]),
            (node(11, Some((Stage::Complete, "gone"))), [watch, None]),
        ] {
            assert_eq!([duty(a, &node), duty(b, &node)], duties, "{node:?}");
        }
        let mut without_heartbeat = node(60, None);
        without_heartbeat.beat = 0;
        assert_eq!(duty(a, &without_heartbeat), None);
        assert_eq!(duty(Rescuer { after: None, ..a }, &node(60, None)), None);
        let alone = Rescuer {
            is_shared: false,
            ..a
        };
        assert_eq!(duty(alone, &node(60, Some((Stage::Running, "gone")))), None);
    }
}
