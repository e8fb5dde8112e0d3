//! What a command counts against a volume's I/O limits.

use ballast_client::LOGICAL_BLOCK;

use super::command::Command;
use super::copy;

/// The bytes that `command` reads or writes, given its Data-Out. `None` for a command that touches
/// no blocks: path checks and reservations must work while I/O is throttled.
pub(crate) fn io_bytes(command: &Command, data: &[u8]) -> Option<u64> {
    let blocks = match *command {
        Command::Read { blocks, .. }
        | Command::Write { blocks, .. }
        | Command::WriteAtomic { blocks, .. }
        | Command::CompareAndWrite { blocks, .. }
        | Command::OrWrite { blocks, .. }
        | Command::WriteVerify { blocks, .. }
        | Command::Verify { blocks, .. } => blocks.into(),
        Command::WriteSame { blocks, .. } if data.iter().any(|byte| *byte != 0) => blocks,
        Command::ExtendedCopy { .. } => copy::blocks(data),
        // Zeroing and unmapping move no data.
        Command::WriteSame { .. } | Command::Unmap { .. } | Command::LbaStatus { .. } => 0,
        _ => return None,
    };
    Some(blocks.saturating_mul(LOGICAL_BLOCK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_cost_the_data_that_they_move() {
        let same = Command::WriteSame { lba: 0, blocks: 8, no_data: false, unmap: false };
        // A header, one CSCD descriptor, and two segments of 3 and 5 blocks.
        let mut list = [0; 16 + 32 + 2 * 28];
        (list[3], list[11], list[48 + 11], list[76 + 11]) = (32, 56, 3, 5);
        for (command, data, bytes) in [
            (Command::Read { lba: 0, blocks: 8 }, &[][..], Some(4096)),
            (same, &[1; 512][..], Some(4096)),
            (same, &[0; 512][..], Some(0)),
            (Command::Unmap { length: 24 }, &[1; 24][..], Some(0)),
            (Command::ExtendedCopy { length: 104 }, &list[..], Some(4096)),
            (Command::ExtendedCopy { length: 20 }, &list[..20], Some(0)),
            (Command::TestUnitReady, &[][..], None),
            (Command::PersistentReserveOut { action: 5, scope_and_type: 1, length: 24 }, &[0; 24][..], None),
        ] {
            assert_eq!(io_bytes(&command, data), bytes, "{command:?}");
        }
    }
}
