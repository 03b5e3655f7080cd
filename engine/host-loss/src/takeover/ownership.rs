//! Checks that this process still owns its backup prefix, and stops acknowledging hooks when it does not.
//!
//! The *prefix* is the node's folder in the backup store, and its owner file names the one process that may use the
//! node ID. The owner is read every two seconds. When a replacement starts while this process still runs:
//!
//! 1. The replacement takes the prefix, and becomes the *survivor*.
//! 2. This process finds that it is *superseded*. It refuses new hooks, and leaves a *note* in the prefix with the
//!    position in the intake log from which the survivor may lack its hooks.
//! 3. The survivor finds the note, reads the log from there, and deletes the note once a backup has the result.
//!
//! This file has both roles. An unavailable store alone never stops acknowledgements. Runs on core 0.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_backup::{Backups, Conflict};
use ankusa_cores::Core;
use ankusa_cores::log::{Intake, Obstacle, Phase};
use ankusa_runtime::FlagFile;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::Host;

use super::prefix::{Note, PrefixClient, PrefixError, Survey};
use super::verdict::{Superseded, judge};
use super::watch::Watch;
use super::{OVERLAP_US, adopt};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between listings of the prefix, which cost more than reads in an object store.
const NOTE_INTERVAL_US: u64 = 10_000_000;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

struct Ownership {
    watch: Rc<Watch>,
    prefix: PrefixClient,
    /// Whether this process has owned the prefix at some time. If so, a different owner has taken it away.
    was_owner: bool,
    /// Whether the new owner of the prefix reads the same intake log as this process.
    shares_log: bool,
    /// Two *heads*, or end positions, of the log that were seen while this process was the owner, oldest first. A
    /// survivor may lack the hooks from the first one on. The older head is used because two processes can claim
    /// the prefix at nearly the same time, and both then believe for a moment that they own it.
    heads: [u64; 2],
    /// The log's *epoch* when `heads` were seen. It changes when the log loses records, which makes them invalid.
    epoch: u64,
    heads_due_us: u64,
    notes_due_us: u64,
    /// The name of a note that was acted on, and the number of the backup run after which it can be deleted.
    handled: Option<(String, u64)>,
}

/// Refuses new hooks, makes the node unready, and logs the reason every minute. Never returns.
pub async fn stop_acking(
    core: &Core,
    backups: &Backups,
    intake: &Intake,
    reason: Superseded,
    shares_log: bool,
) {
    let store = match backups.secondary() {
        Some(secondary) if reason == Superseded::InSecondary => secondary,
        _ => backups,
    };
    let message = reason.message(&intake.node, store.place(), shares_log);
    let message = core.config().in_commands(&message);
    intake.log.overlap.set_superseded();
    intake.log.overlap.limit_offset(Some(0));
    core.registry().node_set(Metric::IntakeSuperseded, 1);
    intake
        .status
        .set_obstacle(Some(Obstacle::Other), Some(message.clone()));
    intake.status.set_phase(Phase::Refused);
    loop {
        tracing::error!("not ready: {message}");
        core.host().sleep(LOG_INTERVAL).await;
    }
}

/// Checks the owner until this process is superseded, and then refuses hooks and leaves a note. Never returns. The
/// first hook of this process is at or above `position`. `is_takeover` is true if another process may have used the
/// prefix.
pub(super) async fn run(watch: Rc<Watch>, prefix: PrefixClient, position: u64, is_takeover: bool) {
    let (core, intake) = (Rc::clone(&watch.core), Arc::clone(&watch.intake));
    let mut ownership = Ownership {
        watch,
        prefix,
        was_owner: false,
        shares_log: false,
        heads: [position; 2],
        epoch: intake.log.epoch(),
        heads_due_us: 0,
        notes_due_us: 0,
        handled: None,
    };
    let reason = loop {
        if is_takeover && !ownership.was_owner {
            // The previous owner does not stop before this process has taken the prefix.
            ownership.watch.extend();
        }
        match ownership.check().await {
            Ok(Some(reason)) => break reason,
            Ok(None) => {}
            Err(_) if has_lost_secondary(&ownership.watch.backups) => {
                break Superseded::InSecondary;
            }
            // The backup worker reports an unavailable store.
            Err(error) => tracing::debug!(%error, "cannot check the owner of the backup prefix"),
        }
        core.host().sleep(CHECK_INTERVAL).await;
    };
    // Lower the log position that the shards have stored. If this data directory is started again, its recovery
    // must read the survivor's hooks, which may be below that position.
    let rewind = adopt::rewind(&core, ownership.heads[0]);
    let hand_over = futures_lite::future::zip(rewind, ownership.leave_note());
    futures_lite::future::zip(
        stop_acking(
            &core,
            &ownership.watch.backups,
            &intake,
            reason,
            ownership.shares_log,
        ),
        hand_over,
    )
    .await;
}

/// Whether the last backup found another copy of this data directory writing to the secondary backup store. A
/// replacement that was restored while the primary backup store is unavailable can be detected only there.
fn has_lost_secondary(backups: &Backups) -> bool {
    backups
        .secondary()
        .is_some_and(|store| store.runs().2.conflict == Some(Conflict::Shared))
}

impl Ownership {
    async fn check(&mut self) -> Result<Option<Superseded>, PrefixError> {
        let (core, log) = (&self.watch.core, &self.watch.intake.log);
        if std::mem::replace(&mut self.epoch, log.epoch()) != self.epoch {
            self.heads = [0; 2];
        }
        let Some(writer) = self.watch.backups.shared.writer.get() else {
            return Ok(None);
        };
        // IMPORTANT: read the head and the result of the last backup before the owner file. Otherwise this process
        // could take the prefix in between, and would then mistake the previous owner for one that has superseded it.
        let (head, (.., last)) = (log.head(), self.watch.backups.runs());
        self.was_owner |= last.number.is_some() || last.conflict == Some(Conflict::Shared);
        let (config, own) = (core.config(), writer.clone());
        let dir = config.node.data_dir.clone();
        let is_first = self.notes_due_us == 0;
        let survey = self.prefix.call(core.host(), &config, move |folder, key| {
            // A data directory that serves is no longer superseded: it has been restored, or moved to another
            // prefix.
            if is_first {
                FlagFile::Superseded.take(&dir);
            }
            Survey::read(folder, key, Some(&own))
        });
        let survey = survey.await?;
        if !survey.is_owned_by(writer) {
            let store = core.store().facts();
            self.shares_log = survey.shares_log(&store);
            return Ok(survey
                .owner
                .and_then(|owner| judge(&store, &owner, survey.has_backups, self.was_owner)));
        }
        self.was_owner = true;
        let now_us = core.host().mono_us();
        if let Some(head) = head.filter(|_| now_us >= self.heads_due_us) {
            self.heads = [self.heads[1], head.0];
            self.heads_due_us = now_us + OVERLAP_US;
        }
        self.handle_note().await?;
        Ok(None)
    }

    /// Looks for a note, and has the log read again from its position. The note is deleted once a backup holds the
    /// result.
    async fn handle_note(&mut self) -> Result<(), PrefixError> {
        let core = &self.watch.core;
        let (host, config) = (core.host(), core.config());
        let (.., last) = self.watch.backups.runs();
        if let Some((name, _)) = self
            .handled
            .take_if(|(_, run)| last.run >= *run && last.number.is_some())
        {
            self.prefix
                .call(host, &config, move |folder, _| Ok(folder.remove(&name)?))
                .await?;
        }
        if self.handled.is_some() || host.mono_us() < self.notes_due_us {
            return Ok(());
        }
        self.notes_due_us = host.mono_us() + NOTE_INTERVAL_US;
        if let Some(note) = self
            .prefix
            .call(host, &config, |folder, _| Note::first(folder))
            .await?
        {
            match note.is_of_join() {
                true => tracing::info!(
                    position = note.position,
                    "checking this node's partition for hooks from before it joined"
                ),
                false => tracing::warn!(
                    position = note.position,
                    "another node with this intake.node_id has stopped acking; reading the intake log for its hooks"
                ),
            }
            self.watch.read_again_from(note.position).await;
            self.handled = self.watch.backups.now().map(|run| (note.name, run));
        }
        Ok(())
    }

    async fn leave_note(&self) {
        let core = &self.watch.core;
        let (position, random) = (self.heads[0], core.host().random());
        loop {
            let config = core.config();
            let flagged_dir = config
                .waits_for_owner()
                .then(|| config.node.data_dir.clone());
            let written = self.prefix.call(core.host(), &config, move |folder, _| {
                if let Some(Err(error)) = flagged_dir.map(|dir| FlagFile::Superseded.set(&dir)) {
                    tracing::warn!(%error, "cannot mark the data directory as superseded");
                }
                Note::write(folder, position, random)
            });
            let Err(error) = written.await else {
                tracing::info!(
                    position,
                    "asked the other node to recover this node's hooks"
                );
                return;
            };
            tracing::error!(
                "cannot ask the other node to recover this node's hooks: {error}. Retrying. If this \
                 persists, stop the other node and run `ankusa recover --from earliest` there"
            );
            core.host()
                .sleep(Duration::from_micros(NOTE_INTERVAL_US))
                .await;
        }
    }
}
