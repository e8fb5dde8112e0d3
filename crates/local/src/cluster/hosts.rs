//! The hosts of each volume. The targets record their attachments, and [`ballast_target`] has the rules for them.

use std::collections::BTreeMap;
use std::io;

use ballast_api::Cause;
use ballast_planner::internal::verdict::Hold;
use ballast_target::internal::{HostRecords, RecordedHost};

use super::Cluster;
use super::error::{SnapshotError, VolumeError};
use super::model::Volume;
use crate::names::VolumeName;
use crate::report::hosts::{HostReport, HostState};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadmitError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("volume {volume} has no refused or absent host of that name; see `ballast volume show {volume}`")]
    NotRefused { volume: VolumeName },
    #[error("cannot change the records of the volume's hosts: {0}")]
    Records(#[from] io::Error),
}

impl Cluster {
    pub(super) fn host_records(&self, name: &VolumeName) -> HostRecords {
        HostRecords::new(&self.dir.hosts(), name.as_str())
    }

    /// Prepares a change of a volume's contents: fails if it has sessions, and shuts out the hosts that are absent.
    /// The caller has closed the volume.
    pub(super) async fn shut_out_hosts(&self, volume: &Volume) -> Result<(), VolumeError> {
        self.ensure_unused(volume).await?;
        self.outdate_hosts(volume).await
    }

    /// Shuts out the absent hosts of a volume that has no sessions, and gets none meanwhile.
    pub(super) async fn outdate_hosts(&self, volume: &Volume) -> Result<(), VolumeError> {
        let records = self.host_records(&volume.name);
        let outdated = async { tokio::task::spawn_blocking(move || records.outdate()).await? };
        Ok(outdated.await.map_err(SnapshotError::Intent)?)
    }

    /// Lets a host resume an attachment from before the volume's contents changed, and forgets one that is absent.
    pub(crate) async fn readmit(&self, name: &VolumeName, host: String) -> Result<(), ReadmitError> {
        let _change = self.changes.lock().await;
        let (id, records) = (self.ready_volume(name)?.id, self.host_records(name));
        let status = self.detailed_status().await;
        // Without the target's response, a connected host is listed as absent too.
        let is_known = status.report.volumes.iter().any(|it| it.name == name.as_str() && it.sessions.is_some());
        let mut hosts = status.hosts.get(name.as_str()).into_iter().flatten();
        let is_absent =
            is_known && hosts.any(|it| it.state == HostState::Absent && it.name.eq_ignore_ascii_case(&host));
        let change = move || if is_absent { records.forget(id, &host) } else { records.readmit(id, &host) };
        match tokio::task::spawn_blocking(change).await.map_err(io::Error::from)?? {
            0 => Err(ReadmitError::NotRefused { volume: name.clone() }),
            _ => Ok(()),
        }
    }

    /// Explains that the targets refuse every login, as they do while they cannot read the records.
    pub(super) fn hosts_hold(&self, volume: &Volume) -> Option<Hold> {
        let error = self.host_records(&volume.name).hosts(volume.id).err()?;
        let text = format!("no host can log in, because {} cannot be read: {error}", self.dir.hosts().display());
        Some(Hold { cause: Cause::TargetNotServing, text })
    }

    /// `connected` has the hosts that the serving target reports.
    pub(super) fn hosts(&self, volume: &Volume, connected: &[String]) -> Vec<HostReport> {
        describe(self.host_records(&volume.name).hosts(volume.id).unwrap_or_default(), connected)
    }
}

/// One entry for each host and state. A host can be connected while an older attachment of its own is refused.
fn describe(recorded: Vec<RecordedHost>, connected: &[String]) -> Vec<HostReport> {
    let mut hosts: BTreeMap<_, _> = connected.iter().map(|name| ((HostState::Connected, name.clone()), None)).collect();
    for RecordedHost { name, address, is_outdated } in recorded {
        let state = match (is_outdated, connected.contains(&name)) {
            (true, _) => HostState::Refused,
            (false, true) => HostState::Connected,
            (false, false) => HostState::Absent,
        };
        hosts.insert((state, name), Some(address));
    }
    hosts.into_iter().map(|((state, name), address)| HostReport { name, address, state }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_listed_once_for_each_state() {
        let host =
            |name: &str, is_outdated| RecordedHost { name: name.into(), address: [10, 0, 0, 1].into(), is_outdated };
        let recorded = vec![host("a", true), host("a", false), host("b", false), host("b", false)];
        let hosts = describe(recorded, &["a".into(), "c".into()]);
        let listed: Vec<_> =
            hosts.iter().map(|host| (host.name.as_str(), host.state, host.address.is_some())).collect();
        let (connected, absent, refused) = (HostState::Connected, HostState::Absent, HostState::Refused);
        assert_eq!(
            listed,
            [("a", connected, true), ("c", connected, false), ("b", absent, true), ("a", refused, true)]
        );
    }
}
