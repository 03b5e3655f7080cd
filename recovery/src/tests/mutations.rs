//! Enables deliberate bugs in the replay, and checks that the tests detect each one.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ankusa_wal::mutations::{self, Mutation};

fn is_noticed(mutation: Mutation, test: fn()) -> bool {
    mutations::set(Some(mutation));
    let noticed = catch_unwind(AssertUnwindSafe(test)).is_err();
    mutations::set(None);
    noticed
}

#[test]
fn replay_that_trusts_order_is_noticed() {
    let test = super::replay::applies_a_record_once_whatever_the_order_and_however_often_it_comes;
    assert!(is_noticed(Mutation::ReplayTrustsOrder, test));
    let test = super::replay::fenced_hook_that_only_the_log_has_is_applied;
    assert!(is_noticed(Mutation::ReplayTrustsOrder, test));
}

#[test]
fn finished_seq_replayed_as_new_is_noticed() {
    let test = super::replay::finished_hook_does_not_come_back_as_new;
    assert!(is_noticed(Mutation::ReplayFinishedAsNew, test));
}

#[test]
fn replay_that_leaves_records_out_is_noticed() {
    let test = super::refusals::truncated_log_refuses_a_restored_store_again_and_again;
    assert!(is_noticed(Mutation::ReplayIgnoresTruncation, test));
    let test = super::replay::an_end_that_a_new_leader_names_too_early_leaves_nothing_out;
    assert!(is_noticed(Mutation::ReplayTrustsReportedEnd, test));
    let test = super::copies::hooks_of_a_copy_that_used_the_same_seqs_are_delivered_once;
    assert!(is_noticed(Mutation::ReplayIgnoresWriter, test));
}

#[test]
fn progress_of_another_writer_is_noticed() {
    let test = super::resume::progress_of_another_writer_ends_no_hook_with_the_same_seq;
    assert!(is_noticed(Mutation::ProgressIgnoresWriter, test));
}
