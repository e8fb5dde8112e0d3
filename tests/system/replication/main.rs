//! Lost disks, full pools and the commands that recover from them, under `ballast up`.

mod full;
mod health;
mod repair;
mod salvage;
mod support;

use std::process::ExitCode;

fn main() -> ExitCode {
    ballast_tests::runner::main(&[
        ("a_stalled_rebuild_is_degraded_and_says_why", health::a_stalled_rebuild_is_degraded_and_says_why),
        ("two_replicas_tolerate_no_loss", health::two_replicas_tolerate_no_loss),
        ("a_full_pool_accepts_overwrites", full::a_full_pool_accepts_overwrites),
        ("a_replaced_disk_gets_its_replica_back", repair::a_replaced_disk_gets_its_replica_back),
        ("a_replaced_replica_is_deleted_when_it_returns", repair::a_replaced_replica_is_deleted_when_it_returns),
        ("scale_and_drain_lose_no_write", repair::scale_and_drain_lose_no_write),
        ("a_corrupt_map_is_rebuilt_in_the_same_pool", repair::a_corrupt_map_is_rebuilt_in_the_same_pool),
        ("a_volume_is_salvaged_from_its_last_pool", salvage::a_volume_is_salvaged_from_its_last_pool),
        ("a_returning_majority_does_not_undo_a_salvage", salvage::a_returning_majority_does_not_undo_a_salvage),
        ("an_export_has_every_acknowledged_write", salvage::an_export_has_every_acknowledged_write),
        ("an_export_skips_damage_only_on_request", salvage::an_export_skips_damage_only_on_request),
    ])
}
