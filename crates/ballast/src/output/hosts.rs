//! The hosts below a volume's row.

use ballast_local::internal::{HostReport, HostState};

pub(super) fn note(host: &HostReport) -> String {
    let HostReport { name, address, state } = host;
    let host = address.map_or_else(|| name.clone(), |address| format!("{name} at {address}"));
    match state {
        HostState::Connected => format!("connected: {host}"),
        HostState::Absent => format!("absent: {host} left without logging out"),
        HostState::Refused => {
            format!("refused: {host} was absent when the contents changed, and must attach afresh or be readmitted")
        }
    }
}
