//! The commands that conflict with a reservation (SPC-4 table 64, SBC-3 table 13).

use super::state::State;
use crate::scsi::command::Command;
use crate::scsi::port::InitiatorPort;

/// The kind of access that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Always allowed, even during another initiator's RESERVE.
    Unrestricted,
    /// Allowed under every persistent reservation, but not during another initiator's RESERVE.
    Status,
    /// Conflicts with the Exclusive Access types.
    Read,
    /// Conflicts with every reservation that the initiator has no access to.
    Write,
    /// Reservation commands, which have their own rules.
    Reservation,
}

/// Classifies a command.
pub(super) fn required_access(command: &Command) -> Access {
    match command {
        Command::Inquiry { .. } | Command::ReportLuns { .. } | Command::RequestSense { .. } => Access::Unrestricted,
        Command::TestUnitReady
        | Command::ReadCapacity10
        | Command::ReadCapacity16 { .. }
        | Command::ReportPortGroups { .. }
        | Command::CopyParameters { .. }
        | Command::CopyStatus { .. }
        | Command::LogSense { .. } => Access::Status,
        // SBC-3 table 13 allows only START=1 without a power condition, and PREVENT=0. Both
        // commands are no-ops here, so every form is allowed.
        Command::StartStop | Command::PreventAllow => Access::Status,
        Command::PersistentReserveIn { .. }
        | Command::PersistentReserveOut { .. }
        | Command::Reserve
        | Command::Release => Access::Reservation,
        Command::Read { .. }
        | Command::Verify { .. }
        | Command::Prefetch { .. }
        | Command::LbaStatus { .. }
        | Command::ModeSense { .. }
        | Command::ReadDefects { .. }
        | Command::ReportOpcodes { .. } => Access::Read,
        Command::Write { .. }
        | Command::WriteAtomic { .. }
        | Command::ExtendedCopy { .. }
        | Command::CompareAndWrite { .. }
        | Command::OrWrite { .. }
        | Command::WriteVerify { .. }
        | Command::WriteSame { .. }
        | Command::Unmap { .. }
        | Command::SynchronizeCache { .. }
        | Command::ModeSelect { .. } => Access::Write,
    }
}

/// Whether the persistent reservation forbids this access through `port`.
pub(super) fn conflicts(state: &State, port: &InitiatorPort, access: Access) -> bool {
    let Some(reservation) = &state.reservation else { return false };
    let kind = reservation.kind;
    let has_access = state.holds(port) || (kind.is_open_to_registrants() && state.key_of(port).is_some());
    match access {
        Access::Unrestricted | Access::Status | Access::Reservation => false,
        Access::Read => !has_access && !kind.is_write_exclusive(),
        Access::Write => !has_access,
    }
}
