//! What is known about one node, and the state that follows from it.
//!
//! A node is *live* while its heartbeats arrive, and *silent* once it has missed several or has stopped. It is
//! *rescued* when another node has copied its undelivered hooks, and *retired* when it has left the fleet. Silence is
//! measured by this node's clock, so the clocks need not agree.
//!
//! An *announcement* is a heartbeat that every listing shows; in a bucket, the others are only found through it. A
//! heartbeat's *digest* is a hash of the members that rarely change, by which a listing shows whether it must be read.
//! This file does no I/O.

use std::time::Duration;

use ankusa_host_loss::recent_losses::RecentLoss;
use ankusa_runtime::states::{PeerState, Presence};
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::directory::hour_of;
use super::profile::{LogName, Profile};
use super::search::Activity;
use super::{Unfinished, View};
use crate::rescue::record::{Record, Stage};
use crate::retire::Retirement;

/// A node is silent after it has missed this many heartbeats.
const MISSED_MAX: u32 = 4;
/// The shortest time after which a node is silent. It allows for the time that a request to the store takes.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// What a node says about itself. Times are by its own clock, and only for display.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    /// The URL at which other nodes reach its admin port.
    pub url: String,
    /// The URL at which other nodes reach its pull port, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull_url: Option<String>,
    /// The nodes whose hooks its consumers could not pull in the last minute.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pull_unreached: Vec<String>,
    /// The release that it runs.
    pub version: String,
    /// The time between its heartbeats, by which the other nodes judge its silence.
    pub interval_ms: u64,
    /// The id of the signing key, and the signature of the sources in the configuration file. It is stored as a pair.
    pub sources: (String, String),
    /// The number of its stored configuration, if it shares that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configuration: Option<u64>,
    /// The node has stopped cleanly.
    pub is_stopped: bool,
    /// The node does not accept hooks. Only a node with a backfill checks and reports this.
    pub(crate) is_unready: bool,
    /// The partition of the intake log, in `dual` mode.
    pub partition: Option<u32>,
    /// When it made this heartbeat, in milliseconds since 1970.
    pub at_ms: u64,
    /// Since when it has run without interruption. `None` up to release 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) running_since_ms: Option<u64>,
    /// The number of its deliveries that wait.
    pub waiting: u64,
    /// The number of its dead letters.
    pub dead: u64,
    /// The number of hooks in its quarantine.
    pub quarantined: u64,
    /// How many of the quarantined hooks no backup has yet.
    pub quarantined_not_backed_up: u64,
    /// Whether the node may quarantine hooks without writing them to an intake log. `None` in release 0.3.0, like `unfinished`.
    pub may_quarantine: Option<bool>,
    /// Its work in progress apart from deliveries, which a rescue does not take over.
    pub unfinished: Option<Unfinished>,
    /// The number of the newest backup in the primary store, and when it began.
    pub backup: Option<(u64, u64)>,
    /// How long its intake log keeps records, if that is known.
    pub log_retention_ms: Option<u64>,
    /// The settings that the nodes compare with each other. `None` up to release 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// The possible losses of hooks that it still reports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<RecentLoss>,
}

/// The newest backup of a node without a heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupSummary {
    pub version: String,
    pub at_ms: u64,
    pub hooks: u64,
    pub is_final: bool,
    pub is_dual: bool,
}

/// What this node has read and observed about one node of the fleet.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The highest heartbeat number that was seen, or 0.
    pub beat: u64,
    pub(super) digest: String,
    /// The number and digest of its newest announcement.
    pub(super) announced: Option<(u64, String)>,
    /// Its last valid heartbeat that was read. `None` if there was none.
    pub heartbeat: Option<Heartbeat>,
    /// The number of the heartbeat that was read last.
    pub(super) read_beat: u64,
    /// How long this node has seen no new heartbeat while it could list them.
    pub silent_for: Duration,
    /// Its newest backup, if the node was found by its backups and not by a heartbeat.
    pub backup: Option<BackupSummary>,
    /// The newest backup in each store, valid or not, if the node has no heartbeat.
    pub(super) backups: Vec<Option<u64>>,
    pub(super) activity: Option<Activity>,
    pub(super) presence: Option<Presence>,
    /// The number of its newest rescue record, or 0. The next record must follow this one.
    pub rescue_number: u64,
    /// Its newest rescue record, which may be outdated. See [`Node::current_rescue`].
    pub rescue: Option<Record>,
    /// The number of its newest retirement, or 0.
    pub retirement_number: u64,
    pub(super) retirement: Option<Retirement>,
    pub(super) invalid: InvalidObjects,
}

/// Why the newest object of each kind cannot be used. `None` if it is valid or does not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct InvalidObjects {
    pub(super) heartbeat: Option<String>,
    pub(super) rescue: Option<String>,
    pub(super) retirement: Option<String>,
    pub(super) backup: Option<String>,
}

impl InvalidObjects {
    /// The first reason that is set, in the order of the fields.
    pub(super) fn first(&self) -> Option<&String> {
        let reasons = [
            &self.heartbeat,
            &self.rescue,
            &self.retirement,
            &self.backup,
        ];
        reasons.into_iter().flatten().next()
    }
}

impl Heartbeat {
    pub(super) fn digest(&self) -> String {
        let (url, version, sources) = (&self.url, &self.version, &self.sources);
        let state = (self.is_stopped, self.is_unready);
        let text = format!("{:?}", (url, version, sources, self.interval_ms, state))
            + self.pull_url.as_deref().unwrap_or_default()
            + &self
                .profile
                .as_ref()
                .map(|own| format!("{own:?}"))
                .unwrap_or_default()
            + &self
                .running_since_ms
                .map(|ms| ms.to_string())
                .unwrap_or_default()
            + &self
                .configuration
                .map(|number| format!(" {number}"))
                .unwrap_or_default()
            + &self.pull_unreached.join(" ");
        hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
    }

    /// Whether this heartbeat's counts were taken after the end of the backup that began at `began_ms`. `number` is
    /// that backup's number in the primary store. The start time alone is not enough: if the backup was still running,
    /// it may contain hooks that the heartbeat counts as not backed up.
    pub(crate) fn follows_backup(&self, began_ms: u64, number: Option<u64>) -> bool {
        began_ms < self.at_ms && number <= self.backup.map(|(number, _)| number)
    }

    /// Whether release 0.3 has sent this heartbeat. Such a node lists only announcements, and starts without the backup
    /// store after any absence.
    pub(crate) fn is_of_release_0_3(&self) -> bool {
        self.unfinished.is_none()
    }

    /// The sum of its waiting deliveries, dead letters and quarantined hooks.
    pub fn hooks(&self) -> u64 {
        self.waiting + self.dead + self.quarantined
    }

    /// Whether the node has stopped cleanly, without hooks or other work.
    pub fn holds_nothing(&self) -> bool {
        let is_idle = self.unfinished.as_ref().is_none_or(Unfinished::is_empty);
        self.is_stopped && self.hooks() == 0 && is_idle
    }

    /// Whether the two nodes have different sources in their configuration files. False if their releases or signing
    /// keys differ, because the signatures cannot be compared then.
    pub fn has_other_sources(&self, other: &Heartbeat) -> bool {
        (&self.version, &self.sources.0) == (&other.version, &other.sources.0)
            && self.sources.1 != other.sources.1
    }
}

impl Node {
    /// The node's state. A retirement or a rescue counts only until the node has a later heartbeat or backup.
    pub fn state(&self) -> PeerState {
        let is_current = |beat: u64, backups: &[Option<u64>]| {
            beat >= self.beat && !has_newer(backups, &self.backups)
        };
        let is_rescued = |record: &Record| {
            record.stage == Stage::Complete
                && (record.faults.is_empty() || record.is_gap_allowed)
                && is_current(record.heartbeat, &record.backups)
        };
        if (self.retirement.as_ref()).is_some_and(|r| is_current(r.heartbeat, &r.backups)) {
            PeerState::Retired
        } else if self.rescue.as_ref().is_some_and(is_rescued) {
            PeerState::Rescued
        } else if self.beat == 0 {
            PeerState::NoHeartbeat
        } else if self.is_silent() {
            PeerState::Silent
        } else {
            PeerState::Live
        }
    }

    /// Whether the node can send a heartbeat without an announcement. See [`must_announce`].
    pub(super) fn may_run(&self) -> bool {
        matches!(self.state(), PeerState::Live | PeerState::Silent)
            && !self.heartbeat.as_ref().is_some_and(|beat| beat.is_stopped)
    }

    /// Whether a balancer can probably use the node.
    pub fn seems_to_serve(&self) -> bool {
        match self.presence() {
            Some(presence) => presence != Presence::Absent,
            None => self.state() == PeerState::Live && self.may_run(),
        }
    }

    /// Whether the node is retired and no longer watched by its rescuer. Such a node deletes its retirement before it
    /// acknowledges a hook again, so nobody has to check its intake log.
    pub fn has_left(&self) -> bool {
        self.state() == PeerState::Retired
            && self.retirement.as_ref().is_some_and(|r| !r.is_watched)
    }

    /// Whether the node has been gone for longer than a restart takes, and no operator has retired it.
    pub fn is_missed(&self) -> bool {
        let Some(heartbeat) = &self.heartbeat else {
            return false;
        };
        match self.state() {
            PeerState::Silent => {
                self.silent_for
                    > Duration::from_millis(heartbeat.interval_ms).saturating_mul(2 * MISSED_MAX)
            }
            PeerState::Rescued => true,
            PeerState::Retired => self
                .retirement
                .as_ref()
                .is_some_and(|retirement| retirement.is_automatic),
            PeerState::Live | PeerState::NoHeartbeat => false,
        }
    }

    /// The intake log that its heartbeat names.
    pub fn intake_log(&self) -> Option<&LogName> {
        self.heartbeat
            .as_ref()?
            .profile
            .as_ref()?
            .intake_log
            .as_ref()
    }

    /// Whether the node can be the leader.
    pub(crate) fn can_lead(&self) -> bool {
        self.state() == PeerState::Live && self.heartbeat.as_ref().is_some_and(|h| !h.is_unready)
    }

    /// Why an object of the node cannot be used. `None` for a rescued or retired node without a valid heartbeat,
    /// because its objects keep the signature of a key that may have been removed since.
    pub fn error(&self) -> Option<&String> {
        let has_left = matches!(self.state(), PeerState::Rescued | PeerState::Retired);
        let first = self.invalid.first();
        first.filter(|_| !has_left || self.beat > 0)
    }

    pub(super) fn is_silent(&self) -> bool {
        self.heartbeat.as_ref().is_none_or(|heartbeat| {
            let interval = Duration::from_millis(heartbeat.interval_ms);
            let limit = interval.saturating_mul(MISSED_MAX).max(SILENCE_MIN);
            heartbeat.is_stopped || self.silent_for > limit
        })
    }

    /// The rescue, unless the node has sent a heartbeat since it ended.
    pub fn current_rescue(&self) -> Option<&Record> {
        let is_open = |record: &Record| matches!(record.stage, Stage::Requested | Stage::Running);
        (self.rescue.as_ref()).filter(|record| is_open(record) || record.heartbeat >= self.beat)
    }

    /// Records a listing that shows `beat` as the newest heartbeat, `elapsed` after the previous one.
    /// An old heartbeat that appears again is no sign of life.
    pub(super) fn observe(&mut self, beat: u64, elapsed: Duration) {
        match beat > self.beat {
            true => (self.beat, self.silent_for) = (beat, Duration::ZERO),
            false => self.silent_for += elapsed,
        }
    }
}

/// Whether the next heartbeat of `id` must be an announcement, because some node would otherwise miss it. That is so
/// for the first heartbeat, in a new hour, after a change of the digest, and after a rescue of the node has begun.
pub(super) fn must_announce(view: &View, id: &str, number: u64, digest: &str) -> bool {
    let Some((own, (last, last_digest))) =
        view.get(id).and_then(|n| Some((n, n.announced.as_ref()?)))
    else {
        return true;
    };
    hour_of(*last) != hour_of(number)
        || last_digest != digest
        || (own.rescue.as_ref()).is_some_and(|record| record.heartbeat >= *last)
}

/// Whether any store has a backup after those in `known`.
pub(crate) fn has_newer(known: &[Option<u64>], now: &[Option<u64>]) -> bool {
    let is_newer = |(known, now): (&Option<u64>, &Option<u64>)| known.is_some() && now > known;
    known.iter().zip(now).any(is_newer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_does_not_follow_a_backup_that_was_still_running() {
        let heartbeat = Heartbeat {
            at_ms: 100,
            backup: Some((4, 50)),
            ..Heartbeat::default()
        };
        let backups = [
            (10, Some(3)),
            (50, Some(4)),
            (90, Some(5)),
            (90, None),
            (110, None),
        ];
        let follows = backups.map(|(began_ms, number)| heartbeat.follows_backup(began_ms, number));
        assert_eq!(follows, [true, true, false, true, false]);
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_heartbeat_is_announced_only_if_a_node_would_miss_it() {
        let node = |unfinished| Node {
            beat: 10,
            announced: Some((5, "same".into())),
            heartbeat: Some(Heartbeat {
                unfinished,
                ..Heartbeat::default()
            }),
            ..Node::default()
        };
        let own = node(Some(Unfinished::default()));
        let alone = View::from([("a".into(), own.clone())]);
        assert!(!must_announce(&alone, "a", 11, "same"));
        assert!(must_announce(&alone, "a", 11, "stopped"));
        assert!(must_announce(&alone, "a", 3_600_000, "same"));
        assert!(must_announce(&alone, "new", 11, "same"));

        let rescue = Some(Record {
            heartbeat: 10,
            ..Record::default()
        });
        let rescued = View::from([("a".into(), Node { rescue, ..own })]);
        assert!(must_announce(&rescued, "a", 11, "same"));
    }

    #[test]
    fn state_follows_heartbeats_rescues_and_retirements() {
        let mut node = Node::default();
        assert_eq!(node.state(), PeerState::NoHeartbeat);
        node.heartbeat = Some(Heartbeat {
            interval_ms: 1000,
            // A wrong clock has no effect.
            at_ms: u64::MAX,
            ..Heartbeat::default()
        });
        node.observe(5, SECOND * 100);
        assert_eq!(node.state(), PeerState::Live);
        node.observe(5, SECOND * 4);
        assert_eq!(node.state(), PeerState::Live);
        node.observe(4, SECOND);
        assert_eq!(node.state(), PeerState::Silent);
        let mut record = Record {
            stage: Stage::Complete,
            heartbeat: 5,
            faults: vec!["gap".into()],
            ..Record::default()
        };
        node.rescue = Some(record.clone());
        assert_eq!(node.state(), PeerState::Silent);
        record.is_gap_allowed = true;
        node.rescue = Some(record);
        assert_eq!(node.state(), PeerState::Rescued);
        assert!(node.is_missed());
        node.retirement = Some(Retirement {
            heartbeat: 5,
            backups: vec![Some(3)],
            is_watched: false,
            is_automatic: false,
        });
        assert_eq!(node.state(), PeerState::Retired);
        assert!(!node.is_missed());
        node.retirement
            .iter_mut()
            .for_each(|retirement| retirement.is_automatic = true);
        assert!(node.is_missed());
        node.observe(6, SECOND);
        assert_eq!(node.state(), PeerState::Live);
        node.observe(6, SECOND * 5);
        assert_eq!(node.state(), PeerState::Silent);
        assert!(node.current_rescue().is_none());
    }
}
