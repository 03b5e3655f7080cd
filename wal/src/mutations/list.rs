//! The list of all deliberate bugs. `drills/faults/src/mutations` names the check that must detect each.

macro_rules! mutations {
    ($($variant:ident $name:literal $breaks:literal,)+) => {
        /// A deliberate bug. Each variant says what the code does wrong while it is switched on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $(#[doc = $breaks] $variant,)+
        }

        impl Mutation {
            /// Every mutation.
            pub const ALL: &[Mutation] = &[$(Mutation::$variant),+];

            /// Its name in `ANKUSA_MUTATION` and in reports.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Mutation::$variant => $name,)+
                }
            }

            /// What the code does wrong.
            pub const fn breaks(self) -> &'static str {
                match self {
                    $(Mutation::$variant => $breaks,)+
                }
            }
        }
    };
}

impl Mutation {
    /// The mutation with this [`Mutation::name`].
    pub fn named(name: &str) -> Option<Mutation> {
        Mutation::ALL.iter().copied().find(|own| own.name() == name)
    }
}

mutations! {
    AckBeforeSync "ack_before_sync" "acks before the flush has returned",
    AckBeforeWrite "ack_before_write" "acks before the write is handed to the disk",
    UndoAtMark "undo_at_mark" "undoes an acked group when the next one fails",
    SkipSync "skip_sync" "does not flush what it wrote",
    SkipDsync "skip_dsync" "opens the WAL without O_DSYNC, and does not flush it",
    SkipSyncOfTwo "skip_sync_of_two" "counts one flush for two groups in flight",
    RetryFailedSync "retry_failed_sync" "retries a failed flush and trusts the result",
    SkipFrameCrc "skip_frame_crc" "does not verify frame checksums",
    TrustAboveMark "trust_above_mark" "trusts unflushed frames found at startup",
    RecycleEarly "recycle_early" "reuses a slot that the older checkpoint needs",
    CheckpointRenameWithoutSync "checkpoint_rename_without_sync" "renames a checkpoint that was not flushed",
    CheckpointNameWithoutSync "checkpoint_name_without_sync" "does not flush the rename of a checkpoint",
    CheckpointNamedEarly "checkpoint_named_early" "publishes a checkpoint of non-durable state",
    MoveBeforeDurable "move_before_durable" "reads a relocated hook from a non-durable copy",
    RefuseTornTail "refuse_torn_tail" "refuses to open after an ordinary power cut",
    CutDamage "cut_damage" "truncates damaged acked hooks as if never acked",
    AckBeforeOtherSyncs "ack_before_other_syncs" "acks while the failed flush of another shard is not reported yet",
    FailureEndsDelivery "failure_ends_delivery" "finishes a delivery whose attempt has failed",
    BucketWritesNoMarker "bucket_writes_no_marker" "appends to the log without a marker",
    BucketTrimsMarkers "bucket_trims_markers" "deletes markers in a trim",
    BucketWriterIgnoresFloor "bucket_writer_ignores_floor" "writes after a marker below the floor",
    BucketReaderIgnoresFloor "bucket_reader_ignores_floor" "takes a late marker for trimmed hooks",
    BucketTrimWithoutFloor "bucket_trim_without_floor" "deletes objects without raising the floor",
    BucketObjectsNotUnique "bucket_objects_not_unique" "takes another writer's marker for its own",
    BucketCollisionConfirms "bucket_collision_confirms" "confirms hooks whose name was taken",
    BucketTimeoutConfirms "bucket_timeout_confirms" "confirms a write that timed out",
    BucketGapNotReported "bucket_gap_not_reported" "skips a missing object silently",
    BucketSignatureNotChecked "bucket_signature_not_checked" "replays an altered object",
    BucketNameNotSigned "bucket_name_not_signed" "replays an object under another name",
    BucketWritesNotChecked "bucket_writes_not_checked" "uses a store without conditional writes",
    BucketTrimsToNewestBackup "bucket_trims_to_newest_backup" "trims what an older backup needs",
    BucketTrimIgnoresPin "bucket_trim_ignores_pin" "trims what a replacement has not read",
    BucketOtherWriterIgnored "bucket_other_writer_ignored" "trims another writer's hooks unread",
    ForgetKeys "forget_keys" "loses the dedupe keys of acked hooks at startup",
    ForgetDelivered "forget_delivered" "does not record deliveries",
    AckBeforeConfirm "ack_before_confirm" "acks before the intake log has confirmed",
    WatermarkFromUnconfirmed "watermark_from_unconfirmed" "counts an unconfirmed record as confirmed",
    OffsetFromUnconfirmed "offset_from_unconfirmed" "starts replay after records that only the log has",
    PromoteOnOneHalf "promote_on_one_half" "reports a duplicate of a partly committed hook",
    ReleaseOnHalfFailure "release_on_half_failure" "loses the dedupe key of a partly committed hook",
    DropPermanent "drop_permanent" "drops a hook that the log permanently rejects",
    AssumeFailedAbsent "assume_failed_absent" "assumes that a failed publish was not stored",
    ForgetPublishedEarly "forget_published_early" "forgets published hooks of an unwritten group",
    ReplayTrustsOrder "replay_trusts_order" "skips out-of-order records during replay",
    ReplayFinishedAsNew "replay_finished_as_new" "delivers finished hooks again after a replay",
    ReplayIgnoresTruncation "replay_ignores_truncation" "starts although the log no longer reaches back to the backup",
    ReplayTrustsReportedEnd "replay_trusts_reported_end" "ends a replay where a new leader says that the log ends",
    ReplayIgnoresWriter "replay_ignores_writer" "skips a hook because another with its seq is finished",
    ProgressBeforeConfirmation "progress_before_confirmation" "reports a delivery to the intake log before the sink has confirmed it",
    ProgressFillsGaps "progress_fills_gaps" "reports the seqs between those that have ended, such as one that a fence has rolled back",
    ProgressCoversDeadLetters "progress_covers_dead_letters" "reports a dead letter as ended",
    ProgressCoversSuccessors "progress_covers_successors" "reports a delivery as ended although another hook continues it",
    ProgressIgnoresWriter "progress_ignores_writer" "ends a delivery because another writer's hook with its seq was delivered",
    ProgressIgnoresOrder "progress_ignores_order" "repeats a hook of an ordered group without the later ones",
    ProgressJoinsHosts "progress_joins_hosts" "counts a hook as delivered although a later host has repeated an earlier one of its group",
    BackupOutrunsACopy "backup_outruns_a_copy" "ends a backup while a shard is still being copied",
    DeferredPruningCountsAsDone "deferred_pruning_counts_as_done" "reports expired backups as deleted",
    BucketReadsAheadOutOfOrder "bucket_reads_ahead_out_of_order" "replays the objects of a short range at the wrong positions",
    StartDropsKeysOfOtherCores "start_drops_keys_of_other_cores" "does not pass stored dedupe keys to their core",
    StopOnlyCopiesAhead "stop_only_copies_ahead" "takes the preparation of the final backup for that backup",
    BatchIgnoresFailure "batch_ignores_failure" "acknowledges a batch of which an element is not stored",
    DebounceKeepsOldest "debounce_keeps_oldest" "supersedes the newest hook of a burst",
    OrderIgnored "order_ignored" "delivers the hooks of a group at the same time",
    OrderWithinShards "order_within_shards" "ignores the earlier hooks of other shards",
    OrderIgnoresUnread "order_ignores_unread" "ignores the hooks that other shards have not read",
    OrderIgnoresReloads "order_ignores_reloads" "gives turns while the shards have different settings",
    OrderIgnoresRemovals "order_ignores_removals" "withdraws its group heads while other shards deliver to a removed sink",
    OrderBeforeSync "order_before_sync" "lets another shard continue before a result is synced",
    OrderByCoreIds "order_by_core_ids" "orders hooks by the IDs of their cores",
    OrderFollowsClock "order_follows_clock" "mints IDs below the stored ones after the clock is set back",
    OrderIgnoresBackups "order_ignores_backups" "takes the checkpoints of a backup at different times",
    OrderIgnoresReplays "order_ignores_replays" "lets each shard replay its dead letters on its own",
    ReplayNewestFirst "replay_newest_first" "replays dead letters in the order of the store's list",
    ReplayIgnoresShards "replay_ignores_shards" "lets each part of a replay go on without the others",
    RescueShardByShard "rescue_shard_by_shard" "copies the shards of a lost node one after another",
    RescueSpreadsGroups "rescue_spreads_groups" "stores the rescued hooks of one group on several cores",
    RoleFollowsSettings "role_follows_settings" "takes a waiting event for a decision after a reload has changed the sinks",
    WindowAlwaysWaits "window_always_waits" "waits for a timeout before each step of the pacer's window",
    WindowKeepsEarlySteps "window_keeps_early_steps" "grows the pacer's window quickly after every stall",
    GroupsShareAQueue "groups_share_a_queue" "lets one group's backlog delay the others",
    ReplayIgnoresWantedSinks "replay_ignores_wanted_sinks" "recovers a hook only for the sinks in the current file",
    RescueIgnoresWantedSinks "rescue_ignores_wanted_sinks" "rescues a hook only for the sinks in the current file",
    QuarantineAcksOneCopy "quarantine_acks_one_copy" "answers 202 for a quarantined request that the intake log lacks",
    CountCopyAsAccepted "count_copy_as_accepted" "reports a rescued hook as accepted twice",
    EndWithoutCause "end_without_cause" "ends a delivery without recording why",
    RescueCopiesHeld "rescue_copies_held" "copies deliveries that the rescuer has",
    ErasureNotRecorded "erasure_not_recorded" "keeps an erasure out of the backup store",
    SearchTrustsHistory "search_trusts_history" "finds archived hooks only through the history",
    UnindexedObjectsSkipped "unindexed_objects_skipped" "searches only the objects that the index covers",
    UnlistedPeersIgnored "unlisted_peers_ignored" "answers for the fleet without knowing its nodes",
    RetiredNodeNotWatched "retired_node_not_watched" "stops watching the log for a node that a peer has retired",
    PollCountsOnOneNode "poll_counts_on_one_node" "discards from a pull queue that is polled on another node",
    ExpiredLeaseForgotten "expired_lease_forgotten" "never offers a pulled message again after its lease has expired",
    ReceiptIgnoresHookId "receipt_ignores_hook_id" "lets a receipt delete the hook that has its seq in a restored store",
    FilterReadsWholeBatch "filter_reads_whole_batch" "applies a filter to the wrapper of a batch that is stored whole",
    ReleaseMintsElementIds "release_mints_element_ids" "makes a batch that is released again a duplicate of its lost copy",
    MismatchIsDiscarded "mismatch_is_discarded" "takes a different event with a known key for a duplicate",
    MismatchIsDelivered "mismatch_is_delivered" "delivers a request with a known key and another body",
    ReplaySendsMismatches "replay_sends_mismatches" "sends a mismatch in a replay that does not name it",
    CopyForOtherUrlIsDiscarded "copy_for_other_url_is_discarded" "takes the copy for a second URL for a duplicate",
    AcknowledgedQuarantineExpires "acknowledged_quarantine_expires" "deletes a quarantined request that got 202, although no retention is set",
    LargeBatchIgnoresRoom "large_batch_ignores_room" "splits a large batch beyond the store's reserve or its tenant's quota",
    ErasureIgnoresReserve "erasure_ignores_reserve" "fills a small volume during an erasure, so that new hooks are refused",
    ErasureIgnoresElements "erasure_ignores_elements" "delivers the elements of an erased request",
    CopiedDeadLetterDoesNotBlock "copied_dead_letter_does_not_block" "lets a group pass a rescued dead letter",
    RescueTrustsOldStop "rescue_trusts_old_stop" "reports no loss for a node that has run since its clean stop",
    VerdictTrustsCounts "verdict_trusts_counts" "gives the all-clear although uncounted hooks are lost",
    EveryRestoreIsLossy "every_restore_is_lossy" "raises an alarm after a complete restore",
}
