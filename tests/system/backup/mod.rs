//! `ballast backup` against real pools and a real S3 server, with data written over iSCSI.
//!
//! `BALLAST_BACKUP_ROUNDS` sets how often the S3 server is killed, and `BALLAST_BACKUP_SEED` the seed.

mod export;
mod gate;
mod import;
mod interrupted;
mod restore;
mod rig;
mod roundtrip;
mod standby;
mod unmounted;

use ballast_tests::runner::Test;

pub(crate) use rig::stop_s3;
use rig::with_s3;

pub(crate) const TESTS: &[Test] = &[
    // First, because it has work to do while the server warms up.
    ("a_partial_restore_is_never_served", || with_s3(restore::a_partial_restore_is_never_served)),
    ("an_image_is_served_only_when_complete", import::an_image_is_served_only_when_complete),
    ("an_export_shows_one_instant_and_leaves_no_snapshot", export::an_export_shows_one_instant_and_leaves_no_snapshot),
    ("a_missing_repository_is_replaced_only_on_request", unmounted::a_missing_repository_is_replaced_only_on_request),
    ("a_standby_is_promoted_without_its_repository", standby::is_promoted_without_its_repository),
    ("a_planned_switchover_and_the_way_back_lose_nothing", standby::switches_over_and_back),
    ("a_standby_of_f3a4345_follows_and_is_promoted", standby::of_f3a4345_follows_and_is_promoted),
    ("backups_outlive_their_cluster", || with_s3(roundtrip::backups_outlive_their_cluster)),
    ("an_interrupted_backup_damages_nothing_and_resumes", interrupted::damages_nothing_and_resumes),
    ("a_killed_s3_server_damages_nothing", interrupted::survives_kills_of_the_server),
];
