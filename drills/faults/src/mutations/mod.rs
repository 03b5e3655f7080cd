//! The deliberate bugs of a build with the `mutations` feature, and the check that must detect each.
//!
//! Each mutation changes the real code path. The simulation must detect it or, if the simulation reaches the
//! case too rarely, a named test that is run with cargo in the source tree.

#[cfg(feature = "mutations")]
pub mod trial;

pub use ankusa_wal::mutations::Mutation;

use NoticedBy::{DualSim, Sim, Test};

/// The check that must detect a mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoticedBy {
    /// The simulation, within this many seeds.
    Sim(u64),
    /// The simulation in `dual` mode, within this many seeds.
    DualSim(u64),
    /// A test, by its path in its crate.
    Test(&'static str),
}

/// The check that must detect `mutation`.
pub fn noticed_by(mutation: Mutation) -> NoticedBy {
    match mutation {
        Mutation::AckBeforeSync
        | Mutation::UndoAtMark
        | Mutation::SkipSync
        | Mutation::FailureEndsDelivery
        | Mutation::ForgetKeys
        | Mutation::ForgetDelivered => Sim(100),
        Mutation::AckBeforeWrite => Sim(50),
        Mutation::SkipSyncOfTwo
        | Mutation::SkipFrameCrc
        | Mutation::TrustAboveMark
        | Mutation::CheckpointNameWithoutSync
        | Mutation::CheckpointNamedEarly
        | Mutation::MoveBeforeDurable
        | Mutation::RefuseTornTail
        | Mutation::AckBeforeOtherSyncs => Sim(2_000),
        Mutation::RetryFailedSync | Mutation::SkipDsync => Sim(200),
        Mutation::RecycleEarly | Mutation::CheckpointRenameWithoutSync | Mutation::CutDamage => {
            Sim(500)
        }
        Mutation::BucketWritesNoMarker
        | Mutation::BucketTrimsMarkers
        | Mutation::BucketWriterIgnoresFloor
        | Mutation::BucketReaderIgnoresFloor
        | Mutation::BucketTrimWithoutFloor
        | Mutation::BucketObjectsNotUnique
        | Mutation::BucketCollisionConfirms => BUCKET_WRITERS,
        Mutation::BucketTimeoutConfirms
        | Mutation::BucketGapNotReported
        | Mutation::BucketSignatureNotChecked
        | Mutation::BucketNameNotSigned
        | Mutation::BucketWritesNotChecked => BUCKET_FAULTS,
        Mutation::BucketTrimsToNewestBackup
        | Mutation::BucketTrimIgnoresPin
        | Mutation::BucketOtherWriterIgnored => BUCKET_TRIM,
        Mutation::AckBeforeConfirm
        | Mutation::ReleaseOnHalfFailure
        | Mutation::ReplayTrustsOrder
        | Mutation::ReplayIgnoresWantedSinks => DualSim(200),
        Mutation::WatermarkFromUnconfirmed
        | Mutation::PromoteOnOneHalf
        | Mutation::DropPermanent => DualSim(500),
        Mutation::OffsetFromUnconfirmed => {
            Test("dual_tests::marks::the_offset_stays_below_a_record_that_is_only_in_the_log")
        }
        Mutation::AssumeFailedAbsent => Test(
            "ack_tests::ack::both_halves_fail_although_the_record_landed_one_id_and_one_delivery",
        ),
        Mutation::ForgetPublishedEarly => Test(
            "ack_tests::ack::a_hook_published_before_its_groups_turn_is_carried_when_a_fence_overtakes_the_group",
        ),
        Mutation::ReplayFinishedAsNew => DualSim(100),
        Mutation::ReplayIgnoresTruncation => {
            Test("tests::refusals::truncated_log_refuses_a_restored_store_again_and_again")
        }
        Mutation::ReplayTrustsReportedEnd => {
            Test("tests::replay::an_end_that_a_new_leader_names_too_early_leaves_nothing_out")
        }
        Mutation::ReplayIgnoresWriter => {
            Test("tests::copies::hooks_of_a_copy_that_used_the_same_seqs_are_delivered_once")
        }
        Mutation::ProgressBeforeConfirmation
        | Mutation::ProgressFillsGaps
        | Mutation::ProgressCoversDeadLetters => ONLY_WHAT_IS_LEFT,
        Mutation::ProgressCoversSuccessors => Test(
            "simulation::progress::a_superseded_hook_is_repeated_if_its_successor_was_not_delivered",
        ),
        Mutation::ProgressIgnoresWriter => {
            Test("tests::resume::progress_of_another_writer_ends_no_hook_with_the_same_seq")
        }
        Mutation::ProgressIgnoresOrder => {
            Test("simulation::progress::every_hook_after_a_repeated_one_of_its_group_is_repeated")
        }
        Mutation::ProgressJoinsHosts => Test(
            "simulation::second_loss::a_group_ends_on_its_newest_hook_whenever_the_replacement_is_lost",
        ),
        Mutation::BackupOutrunsACopy | Mutation::StopOnlyCopiesAhead => FINAL_BACKUP,
        Mutation::DeferredPruningCountsAsDone => Test(
            "backup::tests::ahead::the_final_backup_copies_only_the_rest_and_the_next_process_prunes",
        ),
        Mutation::BucketReadsAheadOutOfOrder
        | Mutation::BatchIgnoresFailure
        | Mutation::RescueIgnoresWantedSinks
        | Mutation::CountCopyAsAccepted
        | Mutation::EndWithoutCause
        | Mutation::RescueCopiesHeld
        | Mutation::ErasureNotRecorded
        | Mutation::SearchTrustsHistory
        | Mutation::UnindexedObjectsSkipped
        | Mutation::UnlistedPeersIgnored
        | Mutation::RetiredNodeNotWatched
        | Mutation::PollCountsOnOneNode
        | Mutation::ExpiredLeaseForgotten
        | Mutation::FilterReadsWholeBatch
        | Mutation::MismatchIsDiscarded
        | Mutation::ErasureIgnoresReserve
        | Mutation::ErasureIgnoresElements
        | Mutation::CopiedDeadLetterDoesNotBlock
        | Mutation::RescueTrustsOldStop
        | Mutation::VerdictTrustsCounts
        | Mutation::EveryRestoreIsLossy => FLEET_SIM,
        Mutation::StartDropsKeysOfOtherCores => {
            Test("simulation::bucket::tests::a_start_restores_every_key_on_the_core_that_owns_it")
        }
        Mutation::DebounceKeepsOldest | Mutation::OrderIgnored => GROUPS_SIM,
        Mutation::OrderWithinShards
        | Mutation::OrderIgnoresUnread
        | Mutation::OrderBeforeSync
        | Mutation::OrderByCoreIds
        | Mutation::OrderFollowsClock => ORDER_SIM,
        Mutation::OrderIgnoresReloads => {
            Test("simulation::order::groups_keep_their_order_while_reloads_change_their_keys")
        }
        Mutation::OrderIgnoresRemovals => {
            Test("simulation::order::a_removed_sink_gets_no_hook_of_a_blocked_group")
        }
        Mutation::OrderIgnoresBackups => {
            Test("simulation::order::groups_keep_their_order_through_host_losses")
        }
        Mutation::OrderIgnoresReplays | Mutation::ReplayNewestFirst => {
            Test("simulation::order::dead_letters_of_several_shards_are_replayed_in_order")
        }
        Mutation::ReplayIgnoresShards => {
            Test("simulation::sending_again::a_replay_starts_the_oldest_hooks_of_all_shards_first")
        }
        Mutation::RescueShardByShard | Mutation::RescueSpreadsGroups => RESCUE_ORDER_SIM,
        Mutation::RoleFollowsSettings => Test(
            "simulation::decisions::each_decision_runs_once_while_reloads_remove_and_reorder_the_sinks",
        ),
        Mutation::WindowAlwaysWaits => {
            Test("dispatch::tests::catching_up::the_backlog_falls_soon_after_any_fault")
        }
        Mutation::WindowKeepsEarlySteps => {
            Test("dispatch::tests::stalls::a_handler_that_its_load_stalls_gets_one_quick_recovery")
        }
        Mutation::GroupsShareAQueue => {
            Test("simulation::groups::a_quiet_group_overtakes_a_backlog_after_each_fault")
        }
        Mutation::QuarantineAcksOneCopy => Test(
            "simulation::quarantine::an_acknowledged_request_is_in_quarantine_after_a_host_loss",
        ),
        Mutation::ReceiptIgnoresHookId => Test(
            "broker_sinks::leases::a_receipt_deletes_nothing_else_in_a_restored_store_and_keeps_a_group_in_order",
        ),
        Mutation::ReleaseMintsElementIds => Test(
            "simulation::batches::a_batch_that_is_released_again_after_a_restore_gives_its_elements_the_same_ids",
        ),
        Mutation::MismatchIsDelivered | Mutation::ReplaySendsMismatches => KEPT_MISMATCH,
        Mutation::CopyForOtherUrlIsDiscarded => Test(
            "simulation::mismatches::a_copy_for_another_sub_path_is_delivered_and_one_with_another_query_is_kept",
        ),
        Mutation::AcknowledgedQuarantineExpires => Test(
            "simulation::quarantine::only_requests_without_a_signature_or_without_a_2xx_expire_by_default",
        ),
        Mutation::LargeBatchIgnoresRoom => Test(
            "simulation::batches::a_large_batch_beyond_a_limit_stays_whole_whatever_its_origin",
        ),
    }
}

const KEPT_MISMATCH: NoticedBy =
    Test("simulation::mismatches::no_restart_restore_rescue_or_ordinary_replay_sends_a_mismatch");
const ONLY_WHAT_IS_LEFT: NoticedBy =
    Test("simulation::progress::only_unconfirmed_deliveries_and_dead_letters_are_repeated");
const BUCKET_WRITERS: NoticedBy =
    Test("simulation::bucket::tests::two_writers_and_a_trim_lose_no_confirmed_record");
const BUCKET_FAULTS: NoticedBy =
    Test("simulation::bucket::tests::faults_of_the_store_are_never_taken_for_records");
const BUCKET_TRIM: NoticedBy =
    Test("simulation::bucket::tests::a_trim_spares_what_a_backup_or_a_replacement_needs");

const GROUPS_SIM: NoticedBy =
    Test("simulation::groups::batches_and_groups_survive_a_fault_at_any_step");

const RESCUE_ORDER_SIM: NoticedBy = Test(
    "simulation::sending_again::a_rescue_keeps_the_order_of_each_group_beside_the_hooks_of_the_rescuer",
);
const ORDER_SIM: NoticedBy =
    Test("simulation::order::groups_keep_their_order_through_power_cuts_and_clock_steps");

const FINAL_BACKUP: NoticedBy = Test(
    "simulation::bucket::tests::the_final_backup_has_the_hooks_that_arrive_during_its_preparation",
);

const FLEET_SIM: NoticedBy = Test("simulation::tests::the_fleet_keeps_its_invariants");

impl NoticedBy {
    /// The check's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Sim(_) => "simulation",
            DualSim(_) => "simulation, dual",
            Test(test) => test.rsplit("::").next().unwrap_or(test),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;
    use std::path::Path;

    use super::*;

    fn sources(dir: &Path, all: &mut String) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                sources(&path, all);
            } else if path.extension().is_some_and(|e| e == "rs") {
                all.push_str(&fs::read_to_string(&path).unwrap());
            }
        }
    }

    #[test]
    fn every_mutation_is_planted_in_the_code() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut all = String::new();
        for part in ["wal", "intake", "recovery", "engine"] {
            sources(&root.join(part), &mut all);
        }
        for mutation in Mutation::ALL {
            assert!(
                all.contains(&format!("planted!({mutation:?})")),
                "{mutation:?}"
            );
            assert_eq!(Mutation::named(mutation.name()), Some(*mutation));
        }
    }

    /// The tests of the store try only the mutations in their own list.
    #[test]
    fn every_mutation_of_the_store_is_in_its_own_list() {
        let wal = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../wal/src");
        let list = fs::read_to_string(wal.join("store/tests/mutations.rs")).unwrap();
        let mut all = String::new();
        sources(&wal, &mut all);
        for mutation in Mutation::ALL {
            let is_planted = all.contains(&format!("planted!({mutation:?})"));
            assert_eq!(
                is_planted,
                list.contains(&format!("Mutation::{mutation:?},")),
                "{mutation:?}"
            );
        }
    }
}
