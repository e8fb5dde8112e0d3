//! Reverts, rewinds and group snapshots in local mode, with data written over iSCSI.
//!
//! `BALLAST_GROUPS` sets the number of group snapshots that are checked.

mod find;
mod group;
mod revert;
mod rig;

use ballast_tests::runner::Test;

use rig::with_qemu;

pub(crate) const TESTS: &[Test] = &[
    ("a_rewind_and_its_undo_survive_the_leader", || with_qemu(revert::rewind_and_undo)),
    ("a_killed_revert_is_never_served_and_can_be_finished", || with_qemu(revert::killed)),
    ("a_cancelled_revert_spares_a_newer_snapshot", || with_qemu(revert::cancelled_after_a_newer_snapshot)),
    ("a_revert_that_does_not_fit_changes_nothing", || with_qemu(revert::full_pool)),
    ("a_revert_to_a_backup_checks_it_first", || with_qemu(revert::to_backup)),
    ("a_search_finds_the_second_before_a_discard", || with_qemu(find::discard)),
    ("a_stopped_search_deletes_only_its_own_clone", || with_qemu(find::cleanup)),
    ("group_snapshots_show_no_gap_and_separate_ones_do", || with_qemu(group::no_gap)),
];
