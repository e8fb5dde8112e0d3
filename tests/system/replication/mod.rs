//! Lost disks, full pools and the commands that recover from them, under `ballast up`.

mod copies;
mod damage;
mod defrag;
mod delta;
mod full;
mod health;
mod lost_blocks;
mod rebalance;
mod removal;
mod repair;
mod salvage;
mod upgrade;
mod witness;

use ballast_tests::runner::Test;

pub(crate) const TESTS: &[Test] = &[
    ("an_empty_pool_gets_its_share_under_load", rebalance::an_empty_pool_gets_its_share_under_load),
    ("kills_during_defragmentation_lose_nothing", defrag::kills_during_defragmentation_lose_nothing),
    ("a_stalled_rebuild_is_degraded_and_says_why", health::a_stalled_rebuild_is_degraded_and_says_why),
    ("two_pools_tolerate_no_loss", health::two_pools_tolerate_no_loss),
    ("a_volume_over_half_its_pool_is_rebuilt", delta::a_volume_over_half_its_pool_is_rebuilt),
    ("only_changes_are_copied", delta::only_changes_are_copied),
    ("an_interrupted_rebuild_resumes", delta::an_interrupted_rebuild_resumes),
    ("two_replicas_survive_any_one_loss", witness::two_replicas_survive_any_one_loss),
    ("a_stale_replica_does_not_serve", witness::a_stale_replica_does_not_serve),
    ("the_witness_makes_way_for_a_lost_replica", witness::the_witness_makes_way_for_a_lost_replica),
    ("pools_of_format_5_open", upgrade::pools_of_format_5_open),
    ("pools_of_format_6_open", upgrade::pools_of_format_6_open),
    ("pools_of_format_7_open", upgrade::pools_of_format_7_open),
    ("pools_of_format_8_open", upgrade::pools_of_format_8_open),
    (
        "a_clone_lists_the_damaged_map_page_that_a_read_of_its_origin_has_found",
        lost_blocks::a_clone_lists_the_damaged_map_page_that_a_read_of_its_origin_has_found,
    ),
    (
        "a_clone_lists_the_lost_block_that_a_read_of_its_sibling_has_found",
        lost_blocks::a_clone_lists_the_lost_block_that_a_read_of_its_sibling_has_found,
    ),
    (
        "a_damaged_map_page_does_not_prevent_a_revert_to_an_intact_snapshot",
        lost_blocks::a_damaged_map_page_does_not_prevent_a_revert_to_an_intact_snapshot,
    ),
    ("a_disk_with_many_bad_blocks_is_named_in_the_status", damage::a_disk_with_many_bad_blocks_is_named_in_the_status),
    ("a_reverted_disk_is_brought_up_to_date", damage::a_reverted_disk_is_brought_up_to_date),
    ("a_forked_replica_can_be_exported_and_salvaged", copies::a_forked_replica_can_be_exported_and_salvaged),
    ("a_forked_replica_is_discarded_only_on_request", copies::a_forked_replica_is_discarded_only_on_request),
    (
        "a_former_member_does_not_resurrect_a_deleted_volume",
        copies::a_former_member_does_not_resurrect_a_deleted_volume,
    ),
    ("a_backup_repairs_only_the_blocks_that_it_holds", lost_blocks::a_backup_repairs_only_the_blocks_that_it_holds),
    ("a_clone_lists_the_lost_block_that_it_inherits", lost_blocks::a_clone_lists_the_lost_block_that_it_inherits),
    (
        "a_damaged_map_page_is_listed_for_as_long_as_a_view_shows_it",
        lost_blocks::a_damaged_map_page_is_listed_for_as_long_as_a_view_shows_it,
    ),
    ("the_second_before_a_wipe_outlasts_the_window", lost_blocks::the_second_before_a_wipe_outlasts_the_window),
    (
        "a_restored_only_replica_is_noticed_after_a_restart",
        lost_blocks::a_restored_only_replica_is_noticed_after_a_restart,
    ),
    ("a_copied_pool_is_refused", damage::a_copied_pool_is_refused),
    (
        "a_lost_block_is_named_and_survives_a_rebuild_as_lost",
        damage::a_lost_block_is_named_and_survives_a_rebuild_as_lost,
    ),
    ("a_clone_starts_without_a_pool_and_gains_it_later", damage::a_clone_starts_without_a_pool_and_gains_it_later),
    ("a_full_pool_accepts_overwrites", full::a_full_pool_accepts_overwrites),
    (
        "a_full_pool_repairs_a_map_page_and_its_scrub_counts_that",
        full::a_full_pool_repairs_a_map_page_and_its_scrub_counts_that,
    ),
    ("a_replaced_disk_gets_its_replica_back", repair::a_replaced_disk_gets_its_replica_back),
    ("a_replaced_replica_is_deleted_when_it_returns", repair::a_replaced_replica_is_deleted_when_it_returns),
    ("a_removed_pool_hands_over_its_only_copies", removal::a_removed_pool_hands_over_its_only_copies),
    ("scale_and_drain_lose_no_write", repair::scale_and_drain_lose_no_write),
    ("a_corrupt_map_is_repaired_in_place", repair::a_corrupt_map_is_repaired_in_place),
    (
        "a_corrupt_map_of_an_only_replica_costs_its_range_until_that_is_written",
        repair::a_corrupt_map_of_an_only_replica_costs_its_range_until_that_is_written,
    ),
    ("a_volume_is_salvaged_from_its_last_pool", salvage::a_volume_is_salvaged_from_its_last_pool),
    ("a_returning_majority_does_not_undo_a_salvage", salvage::a_returning_majority_does_not_undo_a_salvage),
    ("an_export_has_every_acknowledged_write", salvage::an_export_has_every_acknowledged_write),
    ("an_export_skips_damage_only_on_request", salvage::an_export_skips_damage_only_on_request),
];
