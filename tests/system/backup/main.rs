//! `ballast backup` against real pools and a real S3 server, with data written over iSCSI.
//!
//! `BALLAST_BACKUP_ROUNDS` sets the number of interrupted backups, and `BALLAST_BACKUP_SEED` the seed.

mod gate;
mod interrupted;
mod restore;
mod rig;
mod roundtrip;

use std::process::ExitCode;

fn main() -> ExitCode {
    ballast_tests::runner::main(&[
        ("backups_outlive_their_cluster", roundtrip::backups_outlive_their_cluster),
        ("an_interrupted_backup_damages_nothing_and_resumes", interrupted::damages_nothing_and_resumes),
        ("a_partial_restore_is_never_served", restore::a_partial_restore_is_never_served),
    ])
}
