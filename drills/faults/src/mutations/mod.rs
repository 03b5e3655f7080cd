//! The deliberate bugs of a build with the `mutations` feature, and the check that must detect each.
//!
//! Each mutation changes the real code path. The simulation must detect it or, if the simulation reaches the
//! case too rarely, a named test that is run with cargo in the source tree.

#[cfg(feature = "mutations")]
pub mod trial;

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

/// One deliberate bug.
#[derive(Clone, Copy, Debug)]
pub struct Mutation {
    /// The mutation's name in the code.
    pub name: &'static str,
    /// A description of the bug.
    pub breaks: &'static str,
    /// The check that must detect it.
    pub noticed_by: NoticedBy,
}

const fn of(name: &'static str, noticed_by: NoticedBy, breaks: &'static str) -> Mutation {
    Mutation {
        name,
        breaks,
        noticed_by,
    }
}

/// Every mutation.
pub fn all() -> impl Iterator<Item = &'static Mutation> {
    MUTATIONS.iter().chain(&BUCKET_LOG)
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

const BUCKET_LOG: [Mutation; 15] = [
    of(
        "bucket_writes_no_marker",
        BUCKET_WRITERS,
        "appends to the log without a marker",
    ),
    of(
        "bucket_trims_markers",
        BUCKET_WRITERS,
        "deletes markers in a trim",
    ),
    of(
        "bucket_writer_ignores_floor",
        BUCKET_WRITERS,
        "writes after a marker below the floor",
    ),
    of(
        "bucket_reader_ignores_floor",
        BUCKET_WRITERS,
        "takes a late marker for trimmed hooks",
    ),
    of(
        "bucket_trim_without_floor",
        BUCKET_WRITERS,
        "deletes objects without raising the floor",
    ),
    of(
        "bucket_objects_not_unique",
        BUCKET_WRITERS,
        "takes another writer's marker for its own",
    ),
    of(
        "bucket_collision_confirms",
        BUCKET_WRITERS,
        "confirms hooks whose name was taken",
    ),
    of(
        "bucket_timeout_confirms",
        BUCKET_FAULTS,
        "confirms a write that timed out",
    ),
    of(
        "bucket_gap_not_reported",
        BUCKET_FAULTS,
        "skips a missing object silently",
    ),
    of(
        "bucket_signature_not_checked",
        BUCKET_FAULTS,
        "replays an altered object",
    ),
    of(
        "bucket_name_not_signed",
        BUCKET_FAULTS,
        "replays an object under another name",
    ),
    of(
        "bucket_writes_not_checked",
        BUCKET_FAULTS,
        "uses a store without conditional writes",
    ),
    of(
        "bucket_trims_to_newest_backup",
        BUCKET_TRIM,
        "trims what an older backup needs",
    ),
    of(
        "bucket_trim_ignores_pin",
        BUCKET_TRIM,
        "trims what a replacement has not read",
    ),
    of(
        "bucket_other_writer_ignored",
        BUCKET_TRIM,
        "trims another writer's hooks unread",
    ),
];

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

const MUTATIONS: &[Mutation] = &[
    of(
        "ack_before_write",
        Sim(50),
        "acks before the write is handed to the disk",
    ),
    of(
        "ack_before_sync",
        Sim(100),
        "acks before the flush has returned",
    ),
    of("skip_sync", Sim(100), "does not flush what it wrote"),
    of(
        "skip_sync_of_two",
        Sim(2_000),
        "counts one flush for two groups in flight",
    ),
    of(
        "retry_failed_sync",
        Sim(200),
        "retries a failed flush and trusts the result",
    ),
    of(
        "undo_at_mark",
        Sim(100),
        "undoes an acked group when the next one fails",
    ),
    of(
        "skip_frame_crc",
        Sim(2_000),
        "does not verify frame checksums",
    ),
    of(
        "trust_above_mark",
        Sim(2_000),
        "trusts unflushed frames found at startup",
    ),
    of(
        "recycle_early",
        Sim(500),
        "reuses a slot that the older checkpoint needs",
    ),
    of(
        "checkpoint_named_early",
        Sim(2_000),
        "publishes a checkpoint of non-durable state",
    ),
    of(
        "checkpoint_rename_without_sync",
        Sim(500),
        "renames a checkpoint that was not flushed",
    ),
    of(
        "checkpoint_name_without_sync",
        Sim(2_000),
        "does not flush the rename of a checkpoint",
    ),
    of(
        "move_before_durable",
        Sim(2_000),
        "reads a relocated hook from a non-durable copy",
    ),
    of(
        "refuse_torn_tail",
        Sim(2_000),
        "refuses to open after an ordinary power cut",
    ),
    of(
        "cut_damage",
        Sim(500),
        "truncates damaged acked hooks as if never acked",
    ),
    of(
        "forget_keys",
        Sim(100),
        "loses the dedupe keys of acked hooks at startup",
    ),
    of("forget_delivered", Sim(100), "does not record deliveries"),
    of(
        "ack_before_confirm",
        DualSim(200),
        "acks before the intake log has confirmed",
    ),
    of(
        "watermark_from_unconfirmed",
        DualSim(500),
        "counts an unconfirmed record as confirmed",
    ),
    of(
        "offset_from_unconfirmed",
        Test("ack_tests::marks::the_offset_stays_below_a_record_that_is_only_in_the_log"),
        "starts replay after records that only the log has",
    ),
    of(
        "promote_on_one_half",
        DualSim(500),
        "reports a duplicate of a partly committed hook",
    ),
    of(
        "release_on_half_failure",
        DualSim(200),
        "loses the dedupe key of a partly committed hook",
    ),
    of(
        "drop_permanent",
        DualSim(500),
        "drops a hook that the log permanently rejects",
    ),
    of(
        "assume_failed_absent",
        Test("ack_tests::ack::both_halves_fail_although_the_record_landed_one_id_and_one_delivery"),
        "assumes that a failed publish was not stored",
    ),
    of(
        "forget_published_early",
        Test(
            "ack_tests::ack::a_hook_published_before_its_groups_turn_is_carried_when_a_fence_overtakes_the_group",
        ),
        "forgets published hooks of an unwritten group",
    ),
    of(
        "replay_trusts_order",
        DualSim(200),
        "skips out-of-order records during replay",
    ),
    of(
        "replay_finished_as_new",
        DualSim(100),
        "delivers finished hooks again after a replay",
    ),
    of(
        "failure_ends_delivery",
        Sim(100),
        "finishes a delivery whose attempt has failed",
    ),
    of(
        "replay_ignores_truncation",
        Test("tests::refusals::truncated_log_refuses_a_restored_store_again_and_again"),
        "starts although the log no longer reaches back to the backup",
    ),
    of(
        "replay_trusts_reported_end",
        Test("tests::replay::an_end_that_a_new_leader_names_too_early_leaves_nothing_out"),
        "ends a replay where a new leader says that the log ends",
    ),
    of(
        "replay_ignores_writer",
        Test("tests::copies::hooks_of_a_copy_that_used_the_same_seqs_are_delivered_once"),
        "skips a hook because another with its seq is finished",
    ),
    of(
        "progress_before_confirmation",
        ONLY_WHAT_IS_LEFT,
        "reports a delivery to the intake log before the sink has confirmed it",
    ),
    of(
        "progress_fills_gaps",
        ONLY_WHAT_IS_LEFT,
        "reports the seqs between those that have ended, such as one that a fence has rolled back",
    ),
    of(
        "progress_covers_dead_letters",
        ONLY_WHAT_IS_LEFT,
        "reports a dead letter as ended",
    ),
    of(
        "progress_covers_successors",
        Test(
            "simulation::progress::a_superseded_hook_is_repeated_if_its_successor_was_not_delivered",
        ),
        "reports a delivery as ended although another hook continues it",
    ),
    of(
        "progress_ignores_writer",
        Test("tests::resume::progress_of_another_writer_ends_no_hook_with_the_same_seq"),
        "ends a delivery because another writer's hook with its seq was delivered",
    ),
    of(
        "progress_ignores_order",
        Test("simulation::progress::every_hook_after_a_repeated_one_of_its_group_is_repeated"),
        "repeats a hook of an ordered group without the later ones",
    ),
    of(
        "progress_joins_hosts",
        Test(
            "simulation::second_loss::a_group_ends_on_its_newest_hook_whenever_the_replacement_is_lost",
        ),
        "counts a hook as delivered although a later host has repeated an earlier one of its group",
    ),
    of(
        "backup_outruns_a_copy",
        FINAL_BACKUP,
        "ends a backup while a shard is still being copied",
    ),
    of(
        "deferred_pruning_counts_as_done",
        Test(
            "backup::tests::ahead::the_final_backup_copies_only_the_rest_and_the_next_process_prunes",
        ),
        "reports expired backups as deleted",
    ),
    of(
        "bucket_reads_ahead_out_of_order",
        FLEET_SIM,
        "replays the objects of a short range at the wrong positions",
    ),
    of(
        "start_drops_keys_of_other_cores",
        Test("simulation::bucket::tests::a_start_restores_every_key_on_the_core_that_owns_it"),
        "does not pass stored dedupe keys to their core",
    ),
    of(
        "stop_only_copies_ahead",
        FINAL_BACKUP,
        "takes the preparation of the final backup for that backup",
    ),
    of(
        "ack_before_other_syncs",
        Sim(2_000),
        "acks while the failed flush of another shard is not reported yet",
    ),
    of(
        "batch_ignores_failure",
        FLEET_SIM,
        "acknowledges a batch of which an element is not stored",
    ),
    of(
        "debounce_keeps_oldest",
        GROUPS_SIM,
        "supersedes the newest hook of a burst",
    ),
    of(
        "order_ignored",
        GROUPS_SIM,
        "delivers the hooks of a group at the same time",
    ),
    of(
        "order_within_shards",
        ORDER_SIM,
        "ignores the earlier hooks of other shards",
    ),
    of(
        "order_ignores_unread",
        ORDER_SIM,
        "ignores the hooks that other shards have not read",
    ),
    of(
        "order_ignores_reloads",
        Test("simulation::order::groups_keep_their_order_while_reloads_change_their_keys"),
        "gives turns while the shards have different settings",
    ),
    of(
        "order_ignores_removals",
        Test("simulation::order::a_removed_sink_gets_no_hook_of_a_blocked_group"),
        "withdraws its group heads while other shards deliver to a removed sink",
    ),
    of(
        "order_before_sync",
        ORDER_SIM,
        "lets another shard continue before a result is synced",
    ),
    of(
        "order_by_core_ids",
        ORDER_SIM,
        "orders hooks by the IDs of their cores",
    ),
    of(
        "order_follows_clock",
        ORDER_SIM,
        "mints IDs below the stored ones after the clock is set back",
    ),
    of(
        "order_ignores_backups",
        Test("simulation::order::groups_keep_their_order_through_host_losses"),
        "takes the checkpoints of a backup at different times",
    ),
    of(
        "order_ignores_replays",
        Test("simulation::order::dead_letters_of_several_shards_are_replayed_in_order"),
        "lets each shard replay its dead letters on its own",
    ),
    of(
        "replay_newest_first",
        Test("simulation::order::dead_letters_of_several_shards_are_replayed_in_order"),
        "replays dead letters in the order of the store's list",
    ),
    of(
        "replay_ignores_shards",
        Test("simulation::sending_again::a_replay_starts_the_oldest_hooks_of_all_shards_first"),
        "lets each part of a replay go on without the others",
    ),
    of(
        "rescue_shard_by_shard",
        RESCUE_ORDER_SIM,
        "copies the shards of a lost node one after another",
    ),
    of(
        "rescue_spreads_groups",
        RESCUE_ORDER_SIM,
        "stores the rescued hooks of one group on several cores",
    ),
    of(
        "role_follows_settings",
        Test(
            "simulation::decisions::each_decision_runs_once_while_reloads_remove_and_reorder_the_sinks",
        ),
        "takes a waiting event for a decision after a reload has changed the sinks",
    ),
    of(
        "window_always_waits",
        Test("dispatch::tests::catching_up::the_backlog_falls_soon_after_any_fault"),
        "waits for a timeout before each step of the pacer's window",
    ),
    of(
        "window_keeps_early_steps",
        Test("dispatch::tests::stalls::a_handler_that_its_load_stalls_gets_one_quick_recovery"),
        "grows the pacer's window quickly after every stall",
    ),
    of(
        "groups_share_a_queue",
        Test("simulation::groups::a_quiet_group_overtakes_a_backlog_after_each_fault"),
        "lets one group's backlog delay the others",
    ),
    of(
        "replay_ignores_wanted_sinks",
        DualSim(200),
        "recovers a hook only for the sinks in the current file",
    ),
    of(
        "rescue_ignores_wanted_sinks",
        FLEET_SIM,
        "rescues a hook only for the sinks in the current file",
    ),
    of(
        "quarantine_acks_one_copy",
        Test("simulation::quarantine::an_acknowledged_request_is_in_quarantine_after_a_host_loss"),
        "answers 202 for a quarantined request that the intake log lacks",
    ),
    of(
        "count_copy_as_accepted",
        FLEET_SIM,
        "reports a rescued hook as accepted twice",
    ),
    of(
        "end_without_cause",
        FLEET_SIM,
        "ends a delivery without recording why",
    ),
    of(
        "rescue_copies_held",
        FLEET_SIM,
        "copies deliveries that the rescuer has",
    ),
    of(
        "erasure_not_recorded",
        FLEET_SIM,
        "keeps an erasure out of the backup store",
    ),
    of(
        "search_trusts_history",
        FLEET_SIM,
        "finds archived hooks only through the history",
    ),
    of(
        "unindexed_objects_skipped",
        FLEET_SIM,
        "searches only the objects that the index covers",
    ),
    of(
        "unlisted_peers_ignored",
        FLEET_SIM,
        "answers for the fleet without knowing its nodes",
    ),
    of(
        "retired_node_not_watched",
        FLEET_SIM,
        "stops watching the log for a node that a peer has retired",
    ),
    of(
        "poll_counts_on_one_node",
        FLEET_SIM,
        "discards from a pull queue that is polled on another node",
    ),
    of(
        "expired_lease_forgotten",
        FLEET_SIM,
        "never offers a pulled message again after its lease has expired",
    ),
    of(
        "receipt_ignores_hook_id",
        Test(
            "broker_sinks::leases::a_receipt_deletes_nothing_else_in_a_restored_store_and_keeps_a_group_in_order",
        ),
        "lets a receipt delete the hook that has its seq in a restored store",
    ),
    of(
        "filter_reads_whole_batch",
        FLEET_SIM,
        "applies a filter to the wrapper of a batch that is stored whole",
    ),
    of(
        "release_mints_element_ids",
        Test(
            "simulation::batches::a_batch_that_is_released_again_after_a_restore_gives_its_elements_the_same_ids",
        ),
        "makes a batch that is released again a duplicate of its lost copy",
    ),
    of(
        "mismatch_is_discarded",
        FLEET_SIM,
        "takes a different event with a known key for a duplicate",
    ),
    of(
        "mismatch_is_delivered",
        KEPT_MISMATCH,
        "delivers a request with a known key and another body",
    ),
    of(
        "replay_sends_mismatches",
        KEPT_MISMATCH,
        "sends a mismatch in a replay that does not name it",
    ),
    of(
        "copy_for_other_url_is_discarded",
        Test(
            "simulation::mismatches::a_copy_for_another_sub_path_is_delivered_and_one_with_another_query_is_kept",
        ),
        "takes the copy for a second URL for a duplicate",
    ),
    of(
        "acknowledged_quarantine_expires",
        Test(
            "simulation::quarantine::only_requests_without_a_signature_or_without_a_2xx_expire_by_default",
        ),
        "deletes a quarantined request that got 202, although no retention is set",
    ),
    of(
        "large_batch_ignores_room",
        Test("simulation::batches::a_large_batch_beyond_a_limit_stays_whole_whatever_its_origin"),
        "splits a large batch beyond the store's reserve or its tenant's quota",
    ),
    of(
        "erasure_ignores_reserve",
        FLEET_SIM,
        "fills a small volume during an erasure, so that new hooks are refused",
    ),
    of(
        "erasure_ignores_elements",
        FLEET_SIM,
        "delivers the elements of an erased request",
    ),
    of(
        "copied_dead_letter_does_not_block",
        FLEET_SIM,
        "lets a group pass a rescued dead letter",
    ),
    of(
        "rescue_trusts_old_stop",
        FLEET_SIM,
        "reports no loss for a node that has run since its clean stop",
    ),
    of(
        "verdict_trusts_counts",
        FLEET_SIM,
        "gives the all-clear although uncounted hooks are lost",
    ),
    of(
        "every_restore_is_lossy",
        FLEET_SIM,
        "raises an alarm after a complete restore",
    ),
];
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

    use std::collections::BTreeSet;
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

    /// The mutation names that the source of these crates uses.
    fn asked_in(crates: &[&str]) -> BTreeSet<String> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut all = String::new();
        for part in crates {
            sources(&root.join(part), &mut all);
        }
        let asked = all.split("mutations::is(\"").skip(1);
        let asked = asked.filter_map(|rest| rest.split('"').next());
        asked.map(str::to_owned).collect()
    }

    #[test]
    fn every_mutation_of_the_code_is_in_the_table() {
        let known: BTreeSet<String> = all().map(|m| m.name.to_owned()).collect();
        assert_eq!(asked_in(&["wal", "intake", "recovery", "engine"]), known);
        assert_eq!(known.len(), all().count(), "each once");
    }

    /// The store's own simulation tries only the mutations in its list.
    #[test]
    fn every_mutation_of_the_store_is_in_its_own_list() {
        let listed = ankusa_wal::mutations::NAMES.into_iter().map(str::to_owned);
        assert_eq!(asked_in(&["wal"]), listed.collect());
    }
}
