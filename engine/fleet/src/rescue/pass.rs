//! One *pass* of a rescue: reads one backup of the other node and the later part of its intake log, and hands their
//! hooks to the [`Writer`]. Runs on the thread `fleet-rescue`, and blocks.
//!
//! 1. [`run`] chooses the backup and the ranges of the log. It records a *fault* for each reason why hooks may be
//!    missing, and a *warning* for other possible losses.
//! 2. The log is *spooled* to scratch files, before its retention can delete more of it.
//! 3. Each shard of the backup is read, followed by the log records that it lacks.
//! 4. The writer stores the copies in the order of their receipt, and waits until a backup of this node has them.
//!
//! A backup is *final* if the node took it at a clean stop, so that it has every hook.

use std::collections::BTreeSet;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_config::fit::HOOK_BYTES;
use ankusa_cores::ingest::quarantine_keys;
use ankusa_cores::log::Intake;
use ankusa_delivery::End;
use ankusa_host_loss::lost_periods::{self, Loss};
use ankusa_intake::{AskError, Bounds, From, IntakeLog, ReplayRequest, Replayed};
use ankusa_limits::budget::HOOKS_MIN;
use ankusa_recovery::apply::{is_present, why_unreadable};
use ankusa_runtime::system::System;
use ankusa_runtime::text::time;
use ankusa_wal::state::{Holds, RowState};
use ankusa_wal::{Envelope, Seq, TableId};

use super::held::Held;
use super::progress::Survey;
use super::record::{self, BackupFacts, LogFacts, Missing, Range, Record, Step};
use super::router::Router;
use super::scratch::{self, BackupShard, Scratch};
use super::store::Copy;
use super::writer::Writer;
use super::{Lease, RescueError};
use crate::counts::RescuedCounts;
use crate::erasures::ErasuresError;
use crate::place::Backup;
use crate::registry::{Heartbeat, Unfinished};

const CHUNK_RECORDS: usize = 500;
const CHUNK_BYTES: usize = 1 << 20;
/// The limit on the shards of a store.
const SHARDS_MAX: u16 = 1024;

/// Runs the pass to its end. If a backup turns out to be damaged, the one before it is used.
pub(super) fn run(lease: &mut Lease<'_>) -> Result<(), RescueError> {
    let (fleet, mut rejected, mut faults) = (lease.fleet, Vec::new(), Vec::new());
    match fleet.load_erasures_of(&lease.id) {
        Err(ErasuresError::Store(error)) => return Err(error.into()),
        Err(error) => tracing::warn!(node = lease.id, "the rescue may copy erased hooks: {error}"),
        Ok(()) => {}
    }
    loop {
        let (place, view) = (fleet.place(), fleet.registry.refresh(fleet, false)?);
        let node = view.get(&lease.id).cloned().unwrap_or_default();
        let found = (place.backups(&lease.id, &rejected)).map_err(RescueError::Backups)?;
        let (backup, record) = (found.newest, &mut lease.record);
        let mut facts = backup.as_ref().map(BackupFacts::of);
        // The intake log is read if either the heartbeat or the backup says that the node has one. If the node has just
        // moved to `dual` mode, only the heartbeat shows that.
        let may_have_log =
            node.intake_log().is_some() || facts.as_ref().is_none_or(|facts| facts.is_dual);
        record.lacks_log = match node.intake_log() {
            Some(log) => fleet.intake_log().as_ref() != Some(log),
            None if fleet.node.intake.is_some() => false,
            None => facts.as_ref().map_or(node.beat == 0, |facts| facts.is_dual),
        };
        // If the node has started again since its clean stop, it may have accepted hooks that no backup has. Unless an
        // intake log supplies those, the backup no longer counts as final.
        if let Some(facts) = facts
            .as_mut()
            .filter(|facts| !facts.is_dual || record.lacks_log)
        {
            facts.is_final &= !node.heartbeat.as_ref().is_some_and(was_running);
        }
        let unusable = Vec::from_iter(found.invalid.iter().chain(&faults));
        if let Some(facts) = facts.as_mut().filter(|facts| facts.is_dual) {
            facts.is_final &= unusable.is_empty();
        }
        let intake = fleet.node.intake.as_deref().filter(|_| may_have_log);
        let log = intake.map(|intake| log_facts(&fleet.system, intake, &lease.id, facts.as_ref()));
        let is_continued = record.cursor.next.is_some() && record.backups == found.numbers;
        record.plan(facts.as_ref(), log.transpose()?.as_ref());
        if !is_continued {
            (record.heartbeat, record.backups) = (node.beat, found.numbers);
        }
        let heartbeat = node.heartbeat.unwrap_or_default();
        // An unusable newer backup is no fault if the intake log has its hooks. The log lacks the hooks of a run in
        // `disk` mode, and may lack quarantined ones.
        let is_in_log = record.faults.is_empty()
            && !record.lacks_log
            && facts.as_ref().is_some_and(|facts| facts.is_dual)
            && match heartbeat.at_ms {
                0 => !fleet.config().may_quarantine(),
                _ => heartbeat.partition.is_some() && heartbeat.quarantined == 0,
            };
        for why in unusable {
            let fault = format!("a newer backup cannot be used: {why}");
            match is_in_log {
                true => tracing::warn!(node = lease.id, "{fault}; the intake log has its hooks"),
                false => record.add_fault(Missing::SinceBackup, fault),
            }
        }
        let if_restarted =
            add_quarantine_loss(record, &heartbeat, backup.as_ref(), &fleet.config());
        let is_later = (backup.as_ref()).is_none_or(|b| b.manifest.began_at_ms < heartbeat.at_ms);
        let unfinished = heartbeat.unfinished.filter(|_| is_later);
        match (
            copy_all(lease, backup.as_ref(), intake, unfinished, if_restarted),
            &backup,
        ) {
            (Err(RescueError::Unusable(why)), Some(backup)) => {
                let (store, number) = (backup.store, backup.manifest.number);
                // The backup may be unreadable only because the node has deleted it after making a newer one. It counts
                // as damaged only if there is no newer backup. In both cases the loop chooses a backup again.
                let numbers = (place.backup_numbers(&lease.id)).map_err(RescueError::Backups)?;
                if numbers == lease.record.backups {
                    rejected.push((store, number));
                    faults.push(format!("backup {number}: {why}"));
                }
            }
            (result, _) => return result,
        }
    }
}

fn was_running(heartbeat: &Heartbeat) -> bool {
    heartbeat.at_ms > 0 && !heartbeat.is_stopped
}

/// Adds a fault or a warning to `record` if quarantined hooks may be lost. In `disk` mode and before 0.13.0, they are
/// in no intake log, so those after the backup are lost. The heartbeat says whether that can apply, and counts those
/// that were quarantined before it was sent.
///
/// The backup of a clean stop has them all, unless the node has run again, which release 0.3.0 can do without a
/// heartbeat. For such a backup, the warning is returned instead, to be added if the log shows a later hook.
fn add_quarantine_loss(
    record: &mut Record,
    heartbeat: &Heartbeat,
    backup: Option<&Backup>,
    config: &Config,
) -> Option<String> {
    let backup_ms = backup.map(|backup| backup.manifest.began_at_ms);
    let since = backup_ms.map_or_else(|| "at any time".into(), |ms| format!("since {}", time(ms)));
    let is_in_log = backup.is_some_and(|backup| backup.manifest.logs_quarantine());
    let may_quarantine = heartbeat
        .may_quarantine
        .unwrap_or_else(|| !is_in_log && config.may_quarantine());
    let count = heartbeat.quarantined_not_backed_up;
    record.quarantined_at_ms = record
        .quarantined_at_ms
        .max((count > 0).then_some(heartbeat.at_ms));
    let warning = (may_quarantine || count > 0).then(|| {
        format!("if any hooks were quarantined {since}, they are lost, and their provider must resend the genuine ones")
    });
    if backup.is_some_and(Backup::is_final) && !was_running(heartbeat) {
        return warning;
    }
    let was_counted = |b: &Backup| {
        heartbeat.follows_backup(
            b.manifest.began_at_ms,
            (b.store == 0).then_some(b.manifest.number),
        )
    };
    if count > 0 && backup.is_none_or(was_counted) {
        record.add_fault(
            Missing::QuarantinedSinceBackup,
            format!("at least {count} hooks that were quarantined {since} were in no backup"),
        );
    } else if let Some(warning) = warning {
        record.add_warning(Some(Missing::QuarantinedSinceBackup), warning);
    }
    None
}

fn log_facts(
    system: &System,
    intake: &Intake,
    node: &str,
    backup: Option<&BackupFacts>,
) -> Result<LogFacts, AskError> {
    let adapter = intake.adapter.of_node(node);
    let log = adapter.log();
    let verified = system.wait_for(log.verify(intake.topic.expected))?;
    let bounds = |partition| {
        let earliest = system.wait_for(log.bounds(partition))?.earliest;
        // The end of the range is the confirmed head, because the head in a broker's ordinary answer can be below
        // records that it has already confirmed.
        let head = system.wait_for(log.confirmed_head(partition))?;
        Ok((partition, Bounds { earliest, head }))
    };
    let partitions = record::partitions(backup, &verified.identity, verified.partitions);
    Ok(LogFacts {
        bounds: (partitions.into_iter().map(bounds)).collect::<Result<_, AskError>>()?,
        identity: verified.identity,
    })
}

/// Reads the backup and the log, and copies their hooks (steps 2 to 4 of a pass). `unfinished` is the node's other
/// work, from a heartbeat that is newer than the backup. `if_restarted` is the warning to add if the log has a hook
/// that the backup lacks.
fn copy_all(
    lease: &mut Lease<'_>,
    backup: Option<&Backup>,
    intake: Option<&Intake>,
    mut unfinished: Option<Unfinished>,
    mut if_restarted: Option<String>,
) -> Result<(), RescueError> {
    let (fleet, cursor) = (lease.fleet, lease.record.cursor.clone());
    let (config, from) = (fleet.config(), cursor.next.unwrap_or_default());
    let reserve = config.hook_reserve_bytes(fleet.node.keeper.facts().shards.into());
    let mut scratch = Scratch::create(&config, reserve)?;
    scratch.headroom = Arc::clone(&fleet.node.headroom);
    let mut loss = Loss {
        backup_ms: backup.map(|backup| backup.manifest.began_at_ms),
        oldest_quarantined: None,
    };
    let backup = backup.filter(|_| !cursor.skips_backup);
    scratch.take(backup.map_or(0, |backup| scratch::bytes_needed(&backup.manifest)))?;
    // The index of one shard of the backup is in memory at a time.
    let shards = backup.iter().flat_map(|backup| &backup.manifest.shards);
    if let Some(hooks @ HOOKS_MIN..) = shards.map(|shard| shard.hooks).max() {
        fleet
            .node
            .headroom
            .check_memory(hooks.saturating_mul(HOOK_BYTES))?;
    }
    // The log is read first, because its retention continues while the copying is paced or paused.
    let mut survey = Survey::new(fleet.config());
    let mut total = backup.map_or(lease.record.copied, |backup| backup.manifest.hooks());
    for (intake, range) in intake
        .iter()
        .flat_map(|i| cursor.ranges.iter().map(move |r| (i, r)))
    {
        let adapter = intake.adapter.of_node(&lease.id);
        total += spool(
            lease,
            adapter.log(),
            *range,
            from,
            &mut scratch,
            &mut survey,
        )?;
    }
    lease.record.total = total.max(lease.record.copied);
    lease.save()?;
    let entries = backup.iter().flat_map(|backup| &backup.manifest.shards);
    let shards = entries.clone().map(|entry| entry.shard);
    let shards: BTreeSet<u16> = shards.chain(scratch.shards()).collect();
    let id = lease.id.clone();
    // The hooks of one ordering group can be in several shards, so all shards must be read before the first is copied.
    if let Some(backup) = backup.filter(|_| survey.needs_backup()) {
        let folder = fleet.place().folder(backup.store, &id);
        for entry in entries.clone().filter(|entry| entry.hooks > 0) {
            let mut loaded = scratch.load(&config, &*folder, &backup.manifest, entry)?;
            survey.add_backup(entry.shard, &mut loaded)?;
        }
    }
    let mut progress = survey.finish(fleet);
    // `cursor.merged` is set once an earlier pass has begun step 4. That pass has already added the finished deliveries
    // to the history, so this one must not add them again.
    let is_first_reading = cursor.merged.is_none();
    let keys = quarantine_keys(&config);
    let mut writer = Writer::new(lease, scratch, Held::read(fleet)?);
    for shard in shards.into_iter().filter(|shard| *shard >= from.shard) {
        let mut stored = None;
        let mut counts = RescuedCounts::new(fleet, &id, shard, &cursor.ranges, cursor.skips_backup);
        if let Some((backup, entry)) = backup.zip(entries.clone().find(|e| e.shard == shard)) {
            let folder = fleet.place().folder(backup.store, &id);
            let mut loaded = writer
                .scratch
                .load(&config, &*folder, &backup.manifest, entry)?;
            let new_from = match is_first_reading {
                true => first_new_seq(shard, from),
                false => Seq(u64::MAX),
            };
            progress.apply_to_backup(shard, &mut loaded, new_from)?;
            writer.note_losses(shard, &loaded.state);
            if shard == 0 {
                unfinished.get_or_insert_with(|| Unfinished::of(&config, &loaded.state));
            }
            counts.set_backup(backup, &loaded.state);
            loss.add_quarantine(&loaded.state);
            stored = Some(loaded);
        }
        let damaged = match &mut stored {
            Some(stored) => copy_backup(&mut writer, stored, shard, from)?,
            None => Vec::new(),
        };
        let mut router = Router::of(fleet.config());
        for read in writer
            .scratch
            .records(shard)
            .map_err(RescueError::Scratch)?
        {
            let (partition, mut record) = read.map_err(RescueError::Scratch)?;
            keys.open(&mut record);
            if (stored.as_ref()).is_some_and(|s| is_present(&s.state, &record, &damaged)) {
                continue;
            }
            writer.note_later_hook();
            if let Some(warning) = if_restarted.take() {
                writer.add_warning(Some(Missing::QuarantinedSinceBackup), warning);
            }
            if !Arc::ptr_eq(&router.config, &fleet.config()) {
                router = Router::of(fleet.config());
            }
            if let Some(mut copy) = router.copy(&record) {
                let is_new = step(partition, &record) >= from;
                let ended =
                    progress.apply_to_record(&record, &mut copy, is_new && is_first_reading)?;
                let ended = ended.iter().map(|(sink, end)| (&**sink, end.number));
                let copied = copy.deliveries.iter();
                let copied = copied.map(|(sink, ..)| (&**sink, End::HandedOver as u8));
                counts.add_record(&record, copied.chain(ended));
                if is_new {
                    writer.add(step(partition, &record), copy)?;
                }
            }
        }
        counts.save();
    }
    progress.flush()?;
    for warning in unfinished.iter().flat_map(Unfinished::warnings) {
        writer.add_warning(None, warning);
    }
    writer.copy_in_order()?;
    let published = match writer.has_faults() {
        // Hooks may be missing, so their dedupe keys are declared lost. Otherwise all nodes would drop the events that
        // the providers send again as duplicates.
        true => lost_periods::publish_of_peer(&fleet.system, &config, &id, loss),
        false => Ok(()),
    };
    // The copies are saved before an error of Redis is returned, so that they are delivered anyway. The next pass
    // continues after them.
    writer.save_copies()?;
    published?;
    writer.finish()
}

/// The lowest seq in a shard of the backup that an earlier pass, which has reached `from`, has not handled.
fn first_new_seq(shard: u16, from: Step) -> Seq {
    match (shard > from.shard, from.partition) {
        (true, _) => Seq(0),
        (false, None) => Seq(from.at),
        (false, Some(_)) => Seq(u64::MAX),
    }
}

fn step(partition: u32, record: &Replayed) -> Step {
    Step {
        shard: record.shard,
        partition: Some(partition),
        at: record.position,
    }
}

/// Calls `each` with the chunks of a range, until it returns false.
pub(super) fn read_range(
    system: &System,
    log: &dyn IntakeLog,
    node: &str,
    range: Range,
    mut each: impl FnMut(ankusa_intake::Chunk) -> Result<bool, RescueError>,
) -> Result<(), RescueError> {
    if range.from >= range.below {
        return Ok(());
    }
    let mut replay = log.replay(ReplayRequest {
        node: node.into(),
        partition: range.partition,
        from: From::Position(range.from),
        below: Some(range.below),
        chunk_records: CHUNK_RECORDS,
        chunk_bytes: CHUNK_BYTES,
        is_urgent: true,
    });
    let mut read_below = range.from;
    while let Some(chunk) = system.wait_for(replay.next()).transpose()? {
        read_below = read_below.max(chunk.read_below);
        if !each(chunk)? {
            return Ok(());
        }
    }
    if read_below < range.below {
        let why = format!("the read ended at position {read_below} of {}", range.below);
        return Err(AskError::Unreachable(why).into());
    }
    Ok(())
}

/// Writes the records of a range to scratch files, except those of the shards before `from`. Returns the number of all
/// records in the range. `survey` gets the records of every shard.
fn spool(
    lease: &mut Lease<'_>,
    log: &dyn IntakeLog,
    range: Range,
    from: Step,
    scratch: &mut Scratch,
    survey: &mut Survey,
) -> Result<u64, RescueError> {
    let keys = quarantine_keys(&lease.fleet.config());
    let (mut count, partition, record) = (0, range.partition, &mut lease.record);
    read_range(&lease.fleet.system, log, &lease.id, range, |chunk| {
        let mut unreadable = chunk.malformed;
        let newer = chunk.newer.iter();
        unreadable.extend(newer.map(|newer| (newer.position, "it needs a newer release")));
        for sealed in &chunk.records {
            let hook = &mut sealed.clone();
            keys.open(hook);
            let shard = (hook.shard >= SHARDS_MAX).then_some("shard");
            match why_unreadable(hook).or(shard) {
                Some(why) => unreadable.push((hook.position, why)),
                None => {
                    survey.add_record(hook);
                    if hook.shard >= from.shard {
                        scratch.add(partition, sealed)?;
                    }
                }
            }
        }
        (chunk.progress.iter()).for_each(|progress| survey.ended.add(progress));
        for (position, why) in unreadable {
            record.add_fault(Missing::SinceBackup, format!(
                "the record at position {position} of partition {partition} cannot be read ({why})"
            ));
        }
        count += chunk.records.len() as u64;
        Ok(true)
    })?;
    Ok(count)
}

/// Copies the live hooks of a shard. Returns the seqs of those that are damaged.
fn copy_backup(
    writer: &mut Writer<'_, '_>,
    stored: &mut BackupShard,
    shard: u16,
    from: Step,
) -> Result<Vec<Seq>, RescueError> {
    let step = |seq: Seq| Step {
        shard,
        partition: None,
        at: seq.0,
    };
    let mut seqs = stored.live_seqs();
    seqs.retain(|seq| step(*seq) >= from);
    let mut damaged = Vec::new();
    for seq in seqs {
        let envelope = stored.read(seq).map_err(RescueError::Scratch)?;
        match envelope.and_then(|envelope| from_backup(&stored.state, seq, envelope)) {
            Some(copy) => writer.add(step(seq), copy)?,
            None => {
                writer.add_fault(
                    Missing::AnyAge,
                    format!("seq {seq} of shard {shard} is damaged in the backup"),
                );
                damaged.push(seq);
            }
        }
    }
    Ok(damaged)
}

pub(super) fn from_backup(state: &ankusa_wal::State, seq: Seq, envelope: Vec<u8>) -> Option<Copy> {
    let (slot, id) = (state.slot_of_seq(seq)?, Envelope::parse(&envelope).ok()?.id);
    let (holds, mut deliveries) = (state.hook(slot)?.holds, Vec::new());
    for row in state.rows(slot).map(|row| state.row(row)) {
        if row.state != RowState::Finished {
            deliveries.push((
                state.names().get(row.sink)?.name.clone(),
                row.attempts,
                row.state,
            ));
        }
    }
    let entry = state.table(TableId::QUARANTINE).get(&id.0);
    Some(Copy {
        envelope,
        deliveries,
        needs_archive: holds.has(Holds::ARCHIVE),
        quarantine: entry
            .filter(|_| holds.has(Holds::QUARANTINE))
            .map(Vec::from),
        group: None,
    })
}
