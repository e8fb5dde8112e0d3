//! Checkpoints: the ordinary backups from which a journal can be replayed.

use std::collections::BTreeMap;

use ballast_api::SnapshotId;
use ballast_backup::volume::Source as _;
use ballast_backup::{BackupInfo, BackupName, CreateRequest, JOURNAL_LABEL, Position, Repository};

use super::capture::{Capture, prefix};
use super::lineage::Lineage;
use super::promoted;
use super::shipment::Shipment;
use crate::ancestry::{ANCESTRY_LABEL, Ancestry, EARLIER_LABEL, EarlierBackups};
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::volume::Volume;

/// The label of a checkpoint that names its stream.
const STREAM_LABEL: &str = "ballast.stream";
/// See [`CreateRequest::labels`].
const MAX_LABELS: usize = 64;

pub(super) struct Checkpoints<'a> {
    pub(super) repository: &'a Repository,
    pub(super) shipments: &'a [Shipment],
    pub(super) stream: &'a str,
}

impl Checkpoints<'_> {
    /// The snapshots of the volumes' complete backups, and those of their unfinished ones.
    pub(super) async fn known(&self) -> Result<(Vec<SnapshotId>, Vec<SnapshotId>)> {
        let (mut complete, mut unfinished) = (Vec::new(), Vec::new());
        for shipment in self.shipments {
            for backup in self.repository.known_backups(&shipment.volume.id.to_string()).await? {
                let list = if backup.is_complete { &mut complete } else { &mut unfinished };
                list.extend(backup.snapshot_id.and_then(|id| id.parse::<SnapshotId>().ok()));
            }
        }
        Ok((complete, unfinished))
    }

    /// Notes the backups that exist now. Call it before the first capture of a journal.
    pub(super) async fn note_earlier_backups(&self, lineages: &mut [Lineage]) -> Result<()> {
        for (shipment, lineage) in self.shipments.iter().zip(lineages) {
            lineage.earlier =
                EarlierBackups::new(self.repository.known_backups(&shipment.volume.id.to_string()).await?);
        }
        Ok(())
    }

    /// Deletes this stream's unfinished checkpoints. Call it when none can be resumed.
    pub(super) async fn delete_abandoned(&self) -> Result<()> {
        for shipment in self.shipments {
            for backup in self.repository.known_backups(&shipment.volume.id.to_string()).await? {
                if !backup.is_complete
                    && backup.snapshot_id.is_some()
                    && self.repository.incomplete(&backup.name).await?.is_some_and(|it| self.is_own(&it.labels))
                {
                    Box::pin(self.repository.delete(&backup.name, &|_| {})).await?;
                }
            }
        }
        Ok(())
    }

    fn is_own(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(STREAM_LABEL).is_some_and(|stream| stream == self.stream)
    }

    async fn catalog(&self) -> Result<Catalog> {
        let prefixes: Vec<String> = self.shipments.iter().map(|shipment| shipment.prefix.clone()).collect();
        let mut catalog = Catalog::default();
        catalog.refresh(self.repository, &prefixes).await?;
        Ok(catalog)
    }

    /// This stream's checkpoints of one volume.
    fn of<'a>(&self, catalog: &'a Catalog, volume: &Volume) -> Vec<&'a BackupInfo> {
        let id = volume.id.to_string();
        catalog.backups().filter(|backup| self.is_own(&backup.labels) && backup.snapshot.volume_id == id).collect()
    }

    /// One for each volume. Fails if another source ships one of them.
    pub(super) async fn lineages(&self) -> Result<Vec<Lineage>> {
        let (catalog, prefix, mut all) = (self.catalog().await?, prefix(self.stream), Vec::new());
        for Shipment { volume, .. } in self.shipments {
            let view = volume.view().await?;
            all.push(Lineage::find(self.repository, (volume, &view), &prefix, &self.of(&catalog, volume)).await?);
        }
        Ok(all)
    }

    /// Creates or resumes the backups of a capture, and returns their instant.
    pub(super) async fn create(&self, capture: &Capture, lineages: &[Lineage]) -> Result<u64> {
        let mut instant_ms = 0;
        for ((shipment, snapshot), lineage) in self.shipments.iter().zip(&capture.snapshots).zip(lineages) {
            let source = shipment.source(*snapshot).await?;
            instant_ms = source.info().taken_ms;
            let mut request = CreateRequest::new(shipment.name(instant_ms, &capture.position.suffix())?);
            request.labels.clone_from(&shipment.labels);
            request.labels.insert(JOURNAL_LABEL.to_owned(), capture.position.to_string());
            request.labels.insert(STREAM_LABEL.to_owned(), self.stream.to_owned());
            if request.labels.len() < MAX_LABELS {
                let ancestry = lineage.ancestry_at(capture.position, instant_ms);
                request.labels.insert(ANCESTRY_LABEL.to_owned(), ancestry.to_string());
            }
            if let Some(misdated) = lineage.earlier.label(instant_ms).filter(|_| request.labels.len() < MAX_LABELS) {
                request.labels.insert(EARLIER_LABEL.to_owned(), misdated);
            }
            Box::pin(self.repository.create(&request, &source, &|_| {})).await?;
        }
        Ok(instant_ms)
    }

    /// The newest date among the checkpoints of other journals, or 0.
    pub(super) async fn newest_before(&self, journal: Position) -> Result<u64> {
        let catalog = self.catalog().await?;
        let own = self.shipments.iter().flat_map(|shipment| self.of(&catalog, &shipment.volume));
        let earlier = own.filter(|backup| !backup.name.as_str().ends_with(&journal.suffix()));
        Ok(earlier.map(|backup| backup.snapshot.taken_ms).max().unwrap_or_default())
    }

    /// Fails if a volume's checkpoints in this journal have all been deleted, so that nothing leads to its segments.
    pub(super) async fn check_any_is_left(&self, journal: Position) -> Result<()> {
        let (names, suffix) = (self.repository.names().await?, journal.suffix());
        for Shipment { prefix, .. } in self.shipments {
            if !names.iter().any(|name| name.as_str().starts_with(prefix) && name.as_str().ends_with(&suffix)) {
                return Err(ballast_backup::Error::Missing { object: format!("backups/{prefix}*{suffix}") }.into());
            }
        }
        Ok(())
    }

    /// Fails if the checkpoint that [`Self::create`] made is gone, or if a verification, a restore or a standby has found
    /// damage in it.
    pub(super) async fn check_recorded_damage(&self, position: Position, instant_ms: u64) -> Result<()> {
        for shipment in self.shipments {
            let name = shipment.name(instant_ms, &position.suffix())?;
            self.repository.check_recorded_damage(&shipment.volume.id.to_string(), &name).await?;
        }
        Ok(())
    }

    /// Keeps the group's last checkpoint before `start_ms`, and deletes the older ones once that has been read back.
    pub(super) async fn expire(&self, start_ms: u64, own: Position) -> Result<()> {
        let catalog = self.catalog().await?;
        let lists = Vec::from_iter(self.shipments.iter().map(|shipment| self.of(&catalog, &shipment.volume)));
        let mut old = Vec::new();
        for (kept, list) in last_whole(&lists, start_ms, own).into_iter().zip(&lists) {
            let older = list.iter().copied().filter(|backup| precedes(backup, kept));
            let older = older.chain(catalog.backups().filter(|backup| promoted::has_expired(backup, kept)));
            let older: Vec<BackupName> = older.map(|backup| backup.name.clone()).collect();
            if !older.is_empty() {
                let verified = Box::pin(self.repository.verify_successor(&kept.name, &older)).await;
                verified.map_err(|source| Error::Unverified { backup: kept.name.clone(), source })?;
            }
            old.extend(older);
        }
        let mut may_be_blocked = !catalog.damaged().is_empty();
        for name in old {
            may_be_blocked |= Box::pin(self.repository.expire(&name)).await?.deferred.is_some();
        }
        if may_be_blocked {
            self.repository.check_manifests().await?;
        }
        Ok(())
    }
}

/// The last checkpoints before `start_ms` that show one instant, one from each list. Empty if there are none.
///
/// Only the ages in the `own` journal were measured. Another checkpoint's date is not trusted if an earlier one contradicts it.
/// A date beyond the `own` journal's contradicts nothing, or one run with a fast clock would stop the expiry of later short runs.
fn last_whole<'a>(lists: &[Vec<&'a BackupInfo>], start_ms: u64, own: Position) -> Vec<&'a BackupInfo> {
    let partners = |one: &BackupInfo| {
        let partner = |list: &Vec<&'a BackupInfo>| list.iter().copied().find(|other| other.journal() == one.journal());
        lists.iter().map(partner).collect::<Option<Vec<_>>>()
    };
    let all = || lists.iter().take(1).flatten().copied();
    let is_own = |one: &BackupInfo| one.journal().is_some_and(|at| at.suffix() == own.suffix());
    let own_ms = all().filter(|one| is_own(one)).map(|one| one.snapshot.taken_ms).max().unwrap_or(u64::MAX);
    let (early, mut late): (Vec<_>, Vec<_>) = all().partition(|backup| backup.snapshot.taken_ms < start_ms);
    late.retain(|backup| backup.snapshot.taken_ms <= own_ms);
    let is_trusted = |one: &&BackupInfo| is_own(one) || !late.iter().any(|other| precedes(other, one));
    let early = early.into_iter().filter(is_trusted);
    early.filter_map(partners).max_by_key(|set| set[0].snapshot.taken_ms).unwrap_or_default()
}

/// Dates count only if neither positions nor ancestries give the order.
fn precedes(one: &BackupInfo, other: &BackupInfo) -> bool {
    match one.journal().zip(other.journal()) {
        Some((own, theirs)) if own.includes(theirs) || Ancestry::of(one).has(theirs) => false,
        Some((own, theirs)) if theirs.includes(own) || Ancestry::of(other).has(own) => true,
        _ => one.snapshot.taken_ms < other.snapshot.taken_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(position: Position, taken_ms: u64, ancestry: &Ancestry) -> BackupInfo {
        let snapshot = serde_json::json!({
            "volume_id": "v", "volume_name": "", "snapshot_id": "s", "snapshot_name": "", "taken_ms": taken_ms, "size": 0,
        });
        let backup = serde_json::json!({
            "name": format!("c{taken_ms}"), "snapshot": snapshot, "created_ms": 0, "data_bytes": 0, "uploaded_bytes": 0,
            "labels": {JOURNAL_LABEL: position.to_string(), ANCESTRY_LABEL: ancestry.to_string()},
        });
        serde_json::from_value(backup).unwrap()
    }

    fn journal(start: Position, dates: &[u64], ancestry: &Ancestry) -> Vec<BackupInfo> {
        let positions = std::iter::successors(Some(start), |position| Some(position.next()));
        positions.zip(dates).map(|(position, taken_ms)| checkpoint(position, *taken_ms, ancestry)).collect()
    }

    /// The dates of the first list's checkpoints that expire. Its last one is the running shipper's.
    fn expired(lists: &[&[BackupInfo]], start_ms: u64) -> Vec<u64> {
        let lists = Vec::from_iter(lists.iter().map(|list| Vec::from_iter(*list)));
        let kept = last_whole(&lists, start_ms, lists[0].last().unwrap().journal().unwrap());
        let old = lists[0].iter().filter(|backup| kept.first().is_some_and(|kept| precedes(backup, kept)));
        old.map(|backup| backup.snapshot.taken_ms).collect()
    }

    #[test]
    fn a_wrong_date_neither_pins_a_journal_nor_expires_a_newer_checkpoint() {
        let (start, first) = (Position::start(), Ancestry::since(0));
        assert_eq!(expired(&[&journal(start, &[10, 9000, 30, 40, 1], &first)], 35), [10, 9000]);
        let second = journal(Position::start(), &[20, 40], &first.clone().after(start));
        assert_eq!(expired(&[&[journal(start, &[9000], &first), second.clone()].concat()], 35), [9000]);
        assert_eq!(expired(&[&[journal(start, &[30], &first), second].concat()], 35), [0; 0]);
    }

    #[test]
    fn a_run_with_a_slow_clock_does_not_expire_the_runs_before_it() {
        let ([first, slow, own], mut ancestry) = ([(); 3].map(|()| Position::start()), Ancestry::since(0));
        let mut all = Vec::new();
        for (start, dates) in [(first, &[5, 8, 100, 110][..]), (slow, &[20]), (own, &[120])] {
            all.extend(journal(start, dates, &ancestry));
            ancestry = ancestry.after(start);
        }
        assert_eq!(expired(&[&all], 50), [5]);
        assert_eq!(expired(&[&all], 121), [5, 8, 100, 110, 20]);
    }

    #[test]
    fn a_run_with_a_fast_clock_expires_also_if_all_later_runs_are_short() {
        let (mut all, mut ancestry) = (Vec::new(), Ancestry::since(0));
        for taken_ms in [9000, 110, 120] {
            let start = Position::start();
            all.extend(journal(start, &[taken_ms], &ancestry));
            ancestry = ancestry.after(start);
        }
        assert_eq!(expired(&[&all], 115), [9000]);
    }

    #[test]
    fn a_group_keeps_its_last_common_instant() {
        let all = journal(Position::start(), &[10, 20, 30, 40], &Ancestry::since(0));
        assert_eq!(expired(&[&all, &all[..2]], 35), [10]);
        assert_eq!(expired(&[&all, &all[3..]], 35), [0; 0]);
    }
}
