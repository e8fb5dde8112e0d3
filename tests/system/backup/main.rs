//! `ballast backup` against real pools and a real S3 server, with data written over iSCSI.
//!
//! `BALLAST_BACKUP_ROUNDS` sets how often the S3 server is killed, and `BALLAST_BACKUP_SEED` the seed.

mod gate;
mod import;
mod interrupted;
mod restore;
mod rig;
mod roundtrip;

use std::process::ExitCode;

use rig::with_s3;

fn main() -> ExitCode {
    let code = ballast_tests::runner::main(&[
        // First, because it has work to do while the server warms up.
        ("a_partial_restore_is_never_served", || with_s3(restore::a_partial_restore_is_never_served)),
        ("an_image_is_served_only_when_complete", import::an_image_is_served_only_when_complete),
        ("backups_outlive_their_cluster", || with_s3(roundtrip::backups_outlive_their_cluster)),
        ("an_interrupted_backup_damages_nothing_and_resumes", interrupted::damages_nothing_and_resumes),
        ("a_killed_s3_server_damages_nothing", interrupted::survives_kills_of_the_server),
    ]);
    rig::stop_s3();
    code
}
