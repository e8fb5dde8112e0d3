//! What each long command leaves behind when it is stopped, and how to go on. Those that clean up say so themselves.

use crate::cli::backup::BackupCommand;
use crate::cli::standby::StandbyCommand;
use crate::cli::{Command, PoolCommand, SnapshotCommand, VolumeCommand};

const UNCHANGED: &str = "nothing was changed; run the command again to start over";
const REVERT: &str = "if the revert had begun, the volume is not served until you run the command again, or cancel the \
                      revert with `ballast volume revert NAME --cancel`";

pub(super) fn consequence(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Backup(args) => match *args.command {
            BackupCommand::Create(_) => "the backup is incomplete; run the command again to resume it",
            BackupCommand::Verify(_) => "the remaining backups were not verified; run the command again to start over",
            BackupCommand::Repair(_) => "the blocks repaired so far stay repaired; run the command again for the rest",
            BackupCommand::Delete(_) => "the other backups still restore; run the command again to finish the deletion",
            _ => return None,
        },
        Command::Volume(VolumeCommand::Revert(_)) => REVERT,
        Command::Volume(VolumeCommand::Rewind(args)) if args.to.is_some() => REVERT,
        Command::Volume(VolumeCommand::Snapshot(SnapshotCommand::Rollback(_))) => {
            "a rollback that had begun continues, and the volume is served again when it has finished"
        }
        Command::Volume(VolumeCommand::Repair(_) | VolumeCommand::Scale(_)) => {
            "a change that had begun continues in the background; `ballast status` shows its progress"
        }
        Command::Volume(VolumeCommand::Verify(_)) => {
            "the comparison continues in the background; run the command again to see a result"
        }
        Command::Pool(PoolCommand::Drain(_) | PoolCommand::Remove(_)) => {
            "a drain that had begun continues; run the command again to wait for it, or end it with `ballast pool drain \
             POOL --cancel`"
        }
        Command::Pool(PoolCommand::Export(_)) => "the image is incomplete; delete it, and run the command again",
        Command::Pool(PoolCommand::Inspect(_)) => UNCHANGED,
        Command::Standby(StandbyCommand::Promote(_)) => "the promotion may be unfinished; run the command again",
        _ => return None,
    })
}
