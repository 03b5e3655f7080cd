//! The recovery driver: queries the log and the node, and carries out the startup steps.
//!
//! Invariants:
//!
//! - No record is applied before the log's identity and any gap have been checked.
//! - The partition is recorded only after all other partitions have been read. Otherwise a crash in
//!   between would leave them unread.
//! - The store's origin becomes `Existing` last of all.
//!
//! A run that is killed at any await can be repeated from the start. It holds at most one chunk and
//! the batches in flight in memory.

mod replay;
mod resume;
mod start;

use std::collections::BTreeMap;

use ankusa_intake::{AskError, Asked, Bounds, From, IntakeLog, ReplayRequest, Replayed, Verified};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{ShardId, mutations, planted};

use super::{
    Gap, History, Identity, LogIdentity, Options, Reach, Refusal, Start, Summary, Truncation,
    identity, log_identity, may_deliver, truncation,
};
use crate::port::{NodePort, NodeState, Progress, ShardEnd, ShardMark, Stamp};
use crate::resume::Ended;

/// Runs steps 1 to 5. On `Ok` the node may serve.
///
/// # Cancel safety
/// Cancelling has the same effect as a crash: run it again.
pub async fn run(
    log: &dyn IntakeLog,
    port: &dyn NodePort,
    options: &Options,
) -> Result<Summary, Refusal> {
    run_with(log, port, options, &History::default()).await
}

/// Like [`run`], with facts about the node id that neither the store nor the log holds.
///
/// # Cancel safety
/// Same as [`run`].
pub async fn run_with(
    log: &dyn IntakeLog,
    port: &dyn NodePort,
    options: &Options,
    history: &History,
) -> Result<Summary, Refusal> {
    let node = port.node().await?;
    // A store that delivers during its recovery has recorded its own ends.
    let resumes = !may_deliver(&node, &options.node) && !options.dry_run;
    let ended = match history.repeats_deliveries && node.origin == StoreOrigin::Restored {
        true => Ended::of_erasures(options.ended_bytes_max),
        false => Ended::new(options.ended_bytes_max),
    };
    let mut run = Run {
        log,
        port,
        options,
        marks: Vec::new(),
        turns: Vec::new(),
        hold: None,
        ended: resumes.then_some(ended),
        incarnation: 0,
        summary: Summary::default(),
        history,
        identity: None,
        node,
        named: 0,
        partitions: 0,
        held_from: BTreeMap::new(),
        without_ours: BTreeMap::new(),
    };
    run.check_node_id().await?;
    mutations::point("recover.identified");
    let (partition, verified) = run.identify_log().await?;
    mutations::point("recover.verified");
    if options.replay {
        run.replay_all(partition, &verified).await?;
    } else {
        run.without_replay(partition, &verified).await?;
    }
    run.republish().await?;
    mutations::point("recover.republished");
    if !options.dry_run && (run.node.origin != StoreOrigin::Existing || run.node.gave_up) {
        port.stamp(Stamp {
            origin: Some(StoreOrigin::Existing),
            healed: true,
            ..Stamp::default()
        })
        .await?;
    }
    mutations::point("recover.done");
    Ok(run.summary)
}

struct Run<'a> {
    log: &'a dyn IntakeLog,
    port: &'a dyn NodePort,
    options: &'a Options,
    node: NodeState,
    history: &'a History,
    /// Node id, partition and log identity, once they are known.
    identity: Option<(String, u32, String)>,
    marks: Vec<ShardMark>,
    /// The sequence number of each shard's next batch.
    turns: Vec<u64>,
    hold: Option<u64>,
    /// The progress records that were read and are not applied yet. `None` if the run ignores them.
    ended: Option<Ended>,
    /// The highest incarnation seen in the log.
    incarnation: u32,
    summary: Summary,
    named: usize,
    /// The number of partitions of the topic.
    partitions: u32,
    /// Each partition's first position at the time of its last gap check.
    held_from: BTreeMap<u32, u64>,
    /// Partitions that hold no record of this node, and the position at which the search ended.
    without_ours: BTreeMap<u32, u64>,
}

impl<'a> Run<'a> {
    async fn check_node_id(&mut self) -> Result<(), Refusal> {
        let ours = &self.options.node;
        match identity(self.node.node.as_deref(), ours) {
            Identity::Mismatch => {
                return Err(Refusal::NodeMismatch {
                    store: self.node.node.clone().unwrap_or_default(),
                    config: ours.clone(),
                });
            }
            Identity::Same => {}
            Identity::Stamp if self.options.dry_run => {}
            Identity::Stamp => {
                let stamp = Stamp {
                    node: Some(ours.clone()),
                    ..Stamp::default()
                };
                self.port.stamp(stamp).await?;
            }
        }
        self.marks = self.port.shards().await?;
        self.turns = vec![0; self.marks.len()];
        Ok(())
    }

    /// Steps 2 and 3. Returns the node's existing or newly assigned partition, and the log's
    /// metadata.
    async fn identify_log(&mut self) -> Result<(u32, Verified), Refusal> {
        let verified = self.verified().await?;
        let existing = verified.existing_partition(self.node.partition);
        let is_partition_gone = existing != self.node.partition;
        let partition = match existing {
            Some(partition) => partition,
            None => self.ask(|log, node| log.assign_partition(node)).await?,
        };
        let bounds = self.bounds(partition).await?;
        self.identity = Some((
            self.options.node.clone(),
            partition,
            verified.identity.clone(),
        ));
        if self.history.is_new_node
            && self.node.partition.is_none()
            && self.node.origin != StoreOrigin::Restored
        {
            self.join_at(partition, bounds.head).await?;
        }
        self.partitions = verified.partitions;
        self.held_from.insert(partition, bounds.earliest);
        let offset = self.marks.iter().filter_map(|m| m.offset.offset).max();
        let offset = offset.map(|at| at.0);
        let known = self.node.log.clone();
        let options = self.options;
        let found = log_identity(
            known.as_deref(),
            &verified.identity,
            // No position of a partition that is gone is in this log.
            is_partition_gone.then_some(u64::MAX).or(offset),
            bounds.head,
            self.node.origin,
            options.allow_gap,
        );
        let found = match found {
            LogIdentity::Refuse | LogIdentity::AllowedGap if self.history.is_retired => {
                LogIdentity::Republish
            }
            found => found,
        };
        match found {
            LogIdentity::First | LogIdentity::Same => {
                self.check_retention(partition, bounds).await?;
            }
            LogIdentity::Republish => {
                if known.as_ref() != Some(&verified.identity) && self.backup_has_read(0) {
                    // A later copy of this store has already used the new log.
                    self.check_gap(partition, None, bounds.earliest).await?;
                }
                self.warn(format!(
                    "the intake log was recreated or lost records (was `{}` up to position {}, is now \
                     `{}` and ends at {}): republishing every stored hook",
                    known.unwrap_or_default(),
                    offset.unwrap_or_default(),
                    verified.identity,
                    bounds.head
                ));
                self.forget_log(partition, &verified).await?;
            }
            LogIdentity::Refuse => {
                return Err(Refusal::Recreated {
                    known: known.unwrap_or_default(),
                    found: verified.identity,
                    offset: offset.unwrap_or_default(),
                    head: bounds.head,
                });
            }
            LogIdentity::AllowedGap => {
                self.pass_gap(Gap {
                    node: options.node.clone(),
                    wanted: offset.map_or(0, |at| at + 1),
                    earliest: bounds.earliest,
                    lost: None,
                    why: "the intake log was recreated",
                })
                .await?;
                self.forget_log(partition, &verified).await?;
            }
        }
        if !options.dry_run {
            let (origin, incarnation) = (self.node.origin, self.node.incarnation);
            self.port.number_incarnations(origin, incarnation).await?;
        }
        Ok((partition, verified))
    }

    async fn check_retention(&mut self, partition: u32, bounds: Bounds) -> Result<(), Refusal> {
        if self.node.partition.is_none() && bounds.earliest > 0 {
            tracing::info!(
                "searching the whole intake log for records of this node id. If the id was never \
                 used, set intake.new_node to skip the search"
            );
        }
        self.check_gap(partition, self.wanted(), bounds.earliest)
            .await?;
        if self.node.partition.is_none() {
            // The topic may have had another partition count when this node last ran.
            for other in (0..self.partitions).filter(|other| *other != partition) {
                let earliest = self.held(other).await?.earliest;
                self.held_from.insert(other, earliest);
                self.check_gap(other, None, earliest).await?;
            }
        }
        Ok(())
    }

    /// Checks for a gap between `wanted` and the partition's first position, `earliest`.
    async fn check_gap(
        &mut self,
        partition: u32,
        wanted: Option<u64>,
        earliest: u64,
    ) -> Result<(), Refusal> {
        if earliest <= wanted.unwrap_or(0) || self.is_taken_over(partition, earliest) {
            return Ok(());
        }
        let first = self.first_own_record(partition).await?;
        let beyond = first.as_ref().is_some_and(|first| {
            let mark = self.marks.get(usize::from(first.shard));
            mark.is_none_or(|mark| first.seq >= mark.next_seq.0)
        });
        let check_gap = Reach {
            wanted,
            earliest,
            origin: self.node.origin,
            is_known: self.node.log.is_some() || self.node.partition.is_some(),
            holds_ours: first.is_some(),
            first_is_beyond: beyond || self.backup_has_read(wanted.unwrap_or(0)),
            allow_gap: self.options.allow_gap,
        };
        let wanted = wanted.unwrap_or(0);
        match truncation(&check_gap) {
            Truncation::Whole => Ok(()),
            Truncation::Warn => {
                self.warn(format!(
                    "this store has read the intake log up to position {wanted}, but the log now starts \
                     at {earliest}. Continuing, because the store has every hook that it acked itself"
                ));
                Ok(())
            }
            Truncation::Refuse => Err(Refusal::Truncated { wanted, earliest }),
            Truncation::AllowedGap => {
                self.pass_gap(Gap {
                    node: self.options.node.clone(),
                    wanted,
                    earliest,
                    lost: Some(earliest.saturating_sub(wanted)),
                    why: "retention removed records from the intake log",
                })
                .await
            }
        }
    }

    async fn pass_gap(&mut self, gap: Gap) -> Result<(), Refusal> {
        self.warn(format!(
            "--allow-gap: continuing although {}. Needed position {}, the log starts at {}, \
             positions skipped: {}",
            gap.why,
            gap.wanted,
            gap.earliest,
            gap.extent()
        ));
        if !self.options.dry_run {
            self.port.audit_gap(gap.clone()).await?;
        }
        self.summary.gap = Some(gap);
        Ok(())
    }

    async fn forget_log(&mut self, partition: u32, verified: &Verified) -> Result<(), Refusal> {
        self.summary.log_went_back = true;
        for mark in &mut self.marks {
            mark.offset = ankusa_wal::IntakeOffset::default();
        }
        if self.options.dry_run {
            return Ok(());
        }
        // IMPORTANT: reset the shards before recording the new identity. Otherwise a crash in
        // between would leave offsets of the old log that appear to belong to the new one.
        self.port.forget_log().await?;
        let stamp = Stamp {
            partition: Some(partition),
            log: Some(verified.identity.clone()),
            ..Stamp::default()
        };
        self.port.stamp(stamp).await?;
        self.node.partition = Some(partition);
        Ok(())
    }

    /// Skips step 4. The offset does not move, so `ankusa recover` can read the records later.
    async fn without_replay(&mut self, partition: u32, verified: &Verified) -> Result<(), Refusal> {
        if self.node.origin != StoreOrigin::Existing || self.node.gave_up {
            return Err(Refusal::NotRecovered);
        }
        let stamp = Stamp {
            partition: Some(partition),
            log: (!verified.identity.is_empty()).then(|| verified.identity.clone()),
            ..Stamp::default()
        };
        self.port.stamp(stamp).await?;
        Ok(())
    }

    /// Step 4: replays the node's partition, after all others if the store has no partition yet.
    async fn replay_all(&mut self, partition: u32, verified: &Verified) -> Result<(), Refusal> {
        if self.node.origin != StoreOrigin::Fresh {
            self.start_blank_shards(self.wanted()).await?;
        }
        if self.node.partition.is_none() {
            for other in (0..verified.partitions).filter(|other| *other != partition) {
                self.replay(other, None, false).await?;
            }
        }
        if !self.options.dry_run {
            let stamp = Stamp {
                partition: Some(partition),
                log: (!verified.identity.is_empty()).then(|| verified.identity.clone()),
                ..Stamp::default()
            };
            self.port.stamp(stamp).await?;
            mutations::point("recover.stamped");
        }
        // Hooks that a repair dropped may be anywhere below the offset.
        let wanted = self.wanted().filter(|_| !self.node.gave_up);
        let from = match (self.options.start, wanted) {
            (Start::Stored, wanted) => wanted,
            (Start::Earliest, _) => None,
            (Start::Position(from), Some(wanted)) if from > wanted => {
                return Err(Refusal::StartAbove { from, wanted });
            }
            (Start::Position(from), None) if from > self.held(partition).await?.earliest => {
                return Err(Refusal::StartAbove { from, wanted: 0 });
            }
            (Start::Position(from), _) => Some(from),
        };
        self.replay(partition, from, true).await?;
        self.warn_of_unknown();
        mutations::point("recover.replayed");
        self.resume().await?;
        self.end().await?;
        mutations::point("recover.ended");
        Ok(())
    }

    /// Records the final offset and the incarnation in every shard, after the last record.
    async fn end(&mut self) -> Result<(), Refusal> {
        if self.options.dry_run {
            return Ok(());
        }
        let is_new = self.node.origin != StoreOrigin::Existing;
        if is_new && self.incarnation >= self.node.incarnation {
            // Another store has assigned seqs under this incarnation, so take a higher one.
            let incarnation = self.incarnation.saturating_add(1);
            let stamp = Stamp {
                incarnation: Some(incarnation),
                ..Stamp::default()
            };
            self.port.stamp(stamp).await?;
            self.node.incarnation = incarnation;
        }
        for number in 0..self.marks.len() {
            let end = ShardEnd {
                offset: Some(self.summary.read_below).filter(|below| *below > 0),
                hold: self.hold,
                incarnation: Some(self.node.incarnation),
                identity: self.identity.clone(),
            };
            self.port.end(ShardId(number as u16), end).await?;
        }
        Ok(())
    }

    /// Step 5: republishes each shard's hooks that may be missing from the log.
    async fn republish(&mut self) -> Result<(), Refusal> {
        for number in 0..self.marks.len() {
            let shard = ShardId(number as u16);
            self.port.progress(Progress::Republishing(shard));
            let republished = self.port.republish(shard).await?;
            self.summary.republished += republished.published;
            self.summary.stuck += republished.stuck;
        }
        Ok(())
    }

    /// The first record of this node in the partition. If there is none, this reads the whole
    /// partition, once per run.
    async fn first_own_record(&mut self, partition: u32) -> Result<Option<Replayed>, Refusal> {
        if !self.without_ours.contains_key(&partition) {
            'again: loop {
                let below = self.bounds(partition).await?.head;
                let mut replay = self.log.replay(ReplayRequest {
                    node: self.options.node.clone(),
                    partition,
                    from: From::Earliest,
                    below: (!self.options.dry_run).then_some(below),
                    chunk_records: 1,
                    chunk_bytes: 1,
                    is_urgent: false,
                });
                let mut read_below = 0;
                while let Some(chunk) = replay.next().await {
                    match chunk {
                        Ok(mut chunk) if !chunk.records.is_empty() => {
                            return Ok(Some(chunk.records.swap_remove(0)));
                        }
                        Ok(chunk) => read_below = chunk.read_below,
                        Err(error) => {
                            self.wait_if_retryable(error).await?;
                            continue 'again;
                        }
                    }
                }
                if read_below >= below {
                    self.without_ours.insert(partition, below);
                    break;
                }
                self.wait_if_retryable(ended_early(read_below, below))
                    .await?;
            }
        }
        Ok(None)
    }

    /// The log's metadata, once its settings pass the check. Waits or fails while they do not.
    async fn verified(&self) -> Result<Verified, Refusal> {
        loop {
            match self.log.verify(self.options.expected).await {
                Ok(verified) if verified.findings.is_empty() || !self.options.verify => {
                    return Ok(verified);
                }
                Ok(verified) => {
                    let refusal = Refusal::Findings(verified.findings);
                    if !self.options.wait {
                        return Err(refusal);
                    }
                    self.wait(refusal).await?;
                }
                Err(error) => self.wait_if_retryable(error).await?,
            }
        }
    }

    async fn held(&self, partition: u32) -> Result<Bounds, Refusal> {
        self.ask(|log, _| log.bounds(partition)).await
    }

    /// The first position and the head of a partition.
    ///
    /// IMPORTANT: the head comes from a confirmed probe record. A broker may report a head below
    /// records that it has confirmed. A replay up to that head would miss hooks, and the offset
    /// would pass them.
    async fn bounds(&self, partition: u32) -> Result<Bounds, Refusal> {
        let held = self.held(partition).await?;
        if self.options.dry_run || planted!(ReplayTrustsReportedEnd) {
            return Ok(held);
        }
        let head = self.ask(|log, _| log.confirmed_head(partition)).await?;
        Ok(Bounds { head, ..held })
    }

    async fn ask<T>(
        &self,
        question: impl Fn(&dyn IntakeLog, &str) -> Asked<T>,
    ) -> Result<T, Refusal> {
        loop {
            match question(self.log, &self.options.node).await {
                Ok(answer) => return Ok(answer),
                Err(error) => self.wait_if_retryable(error).await?,
            }
        }
    }

    /// Waits after a transient error. Fails if the error is permanent or the run does not wait.
    async fn wait_if_retryable(&self, error: AskError) -> Result<(), Refusal> {
        let may_pass = match error {
            AskError::Unreachable(_)
            | AskError::NotFound(_)
            | AskError::Denied(_)
            | AskError::Truncated { .. }
            | AskError::Busy => self.options.wait,
            AskError::AboveHead { .. } | AskError::Damaged(_) | AskError::Closed => false,
        };
        if !may_pass {
            return Err(Refusal::Log(error));
        }
        self.wait(Refusal::Log(error)).await
    }

    async fn wait(&self, why: Refusal) -> Result<(), Refusal> {
        self.port.progress(Progress::Waiting(why));
        self.port.sleep(self.options.probe).await?;
        Ok(())
    }

    fn warn(&self, what: String) {
        tracing::warn!("{what}");
        self.port.progress(Progress::Warning(what));
    }
}

/// The error for a replay that ends before the head, which happens if its reader dies.
fn ended_early(read_below: u64, head: u64) -> AskError {
    AskError::Unreachable(format!(
        "the replay ended at position {read_below} of {head}"
    ))
}
