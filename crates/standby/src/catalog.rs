//! Finds the backups of volumes by their names.

use std::collections::BTreeMap;

use ballast_backup::{BackupInfo, BackupName, Position, Repository};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::ancestry::{Ancestry, drop_misdated};
use crate::error::{Error, Result};
use crate::time::is_in_future;

const READS_IN_FLIGHT: usize = 16;

/// Selects the backups of one volume. A backup must meet all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Origin {
    /// What messages call the volume.
    pub title: String,
    /// The start of the backups' names. No other manifest is read.
    pub prefix: String,
    /// Labels that the backups have.
    pub labels: BTreeMap<String, String>,
    /// The name that the backups record for the volume.
    pub volume_name: Option<String>,
    /// The volume's UUID. The default is that of the newest backup.
    pub volume_id: Option<String>,
}

impl Origin {
    /// How the default names of its backups begin. The names of one series sort by their time.
    fn series(&self) -> Vec<String> {
        match &self.volume_name {
            // Local mode has one series for backups, and one for checkpoints.
            Some(name) => vec![format!("{name}-2"), format!("{name}.ship.2")],
            None => vec![self.prefix.clone()],
        }
    }

    /// Whether `name` is a default name of the series that begins with `prefix`.
    fn is_in_series(&self, prefix: &str, name: &BackupName) -> bool {
        // The rest of a local date follows. The names of a volume `db-2` begin like those of `db`.
        let is_dated =
            |rest: &str| rest.split_once('-').is_some_and(|(day, _)| day.len() == 7 && day.parse::<u32>().is_ok());
        name.as_str().strip_prefix(prefix).is_some_and(|rest| self.volume_name.is_none() || is_dated(rest))
    }

    /// Whether a backup of this volume could get this name by default.
    pub(crate) fn has_default_name(&self, name: &BackupName) -> bool {
        self.series().iter().any(|prefix| self.is_in_series(prefix, name))
    }

    /// Whether the backup is of any volume that has had this name.
    fn names(&self, backup: &BackupInfo) -> bool {
        backup.name.as_str().starts_with(&self.prefix)
            && backup.content().is_none()
            && self.labels.iter().all(|(key, value)| backup.labels.get(key) == Some(value))
            && self.volume_name.as_ref().is_none_or(|name| *name == backup.snapshot.volume_name)
    }
}

/// The complete backups with certain prefixes.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    backups: BTreeMap<BackupName, BackupInfo>,
    damaged: Vec<BackupName>,
    /// As of the last listing. A name can be deleted and used again between two listings.
    versions: BTreeMap<BackupName, String>,
    /// The latest date of the backups that [`Self::ignore`] has left out.
    ignored_ms: Option<u64>,
}

impl FromIterator<BackupInfo> for Catalog {
    fn from_iter<T: IntoIterator<Item = BackupInfo>>(backups: T) -> Self {
        Self { backups: backups.into_iter().map(|backup| (backup.name.clone(), backup)).collect(), ..Self::default() }
    }
}

impl Catalog {
    /// Lists the repository, and reads the manifests that are new or replaced since the last call.
    pub async fn refresh(&mut self, repository: &Repository, prefixes: &[String]) -> Result<(), ballast_backup::Error> {
        let mut versions = repository.names_with_versions().await?;
        versions.retain(|name, _| prefixes.iter().any(|prefix| name.as_str().starts_with(prefix)));
        // Merges rewrite the manifests of checkpoints often, and their names are never used again.
        self.backups.retain(|name, backup| {
            versions.get(name).is_some_and(|now| backup.journal().is_some() || self.versions.get(name) == Some(now))
        });
        let names = Vec::from_iter(versions.keys().filter(|name| !self.backups.contains_key(name)).cloned());
        self.versions = versions;
        self.damaged.clear();
        self.ignored_ms = None;
        for names in names.chunks(READS_IN_FLIGHT) {
            let reads: Vec<_> = names.iter().map(|name| repository.describe(name)).collect();
            for (name, result) in names.iter().zip(join_all(reads).await) {
                match result {
                    Ok(backup) => _ = self.backups.insert(name.clone(), backup),
                    Err(ballast_backup::Error::NotFound(_)) => {}
                    Err(error) if error.is_damage() => self.damaged.push(name.clone()),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Sets [`Self::damaged`], for a catalog that was collected from another process's listing.
    #[must_use]
    pub fn with_damaged(self, damaged: Vec<BackupName>) -> Self {
        Self { damaged, ..self }
    }

    /// All readable backups, by name.
    pub fn backups(&self) -> impl Iterator<Item = &BackupInfo> {
        self.backups.values()
    }

    /// The backups whose manifests cannot be read. The other methods ignore them.
    pub fn damaged(&self) -> &[BackupName] {
        &self.damaged
    }

    /// The unreadable manifests that may show the volume between these instants, as far as their names tell.
    pub(crate) fn damaged_between(&self, origin: &Origin, after_ms: u64, until_ms: Option<u64>) -> Vec<&BackupName> {
        origin.series().iter().flat_map(|it| self.damaged_with_prefix(origin, it, after_ms, until_ms)).collect()
    }

    fn damaged_with_prefix(
        &self,
        origin: &Origin,
        prefix: &str,
        after_ms: u64,
        until_ms: Option<u64>,
    ) -> Vec<&BackupName> {
        let mut named = self.named(origin);
        named.retain(|backup| backup.name.as_str().starts_with(prefix));
        let before = named.iter().rfind(|backup| backup.snapshot.taken_ms <= after_ms);
        let after = named.iter().find(|backup| until_ms.is_some_and(|until| backup.snapshot.taken_ms > until));
        let is_between = |name: &&BackupName| {
            origin.is_in_series(prefix, name)
                && before.is_none_or(|backup| backup.name < **name)
                && after.is_none_or(|backup| **name < backup.name)
        };
        self.damaged.iter().filter(is_between).collect()
    }

    /// Whether this is a default name of a local volume that has a readable backup.
    pub(crate) fn is_default_name(&self, name: &BackupName) -> bool {
        let origin = |backup: &BackupInfo| Origin {
            volume_name: Some(backup.snapshot.volume_name.clone()),
            ..Origin::default()
        };
        self.backups().any(|backup| origin(backup).has_default_name(name))
    }

    /// Whether the journal of `other` came before that of `own`.
    pub(crate) fn is_ancestor(&self, other: Position, own: Position) -> bool {
        let mut checkpoints = self.backups().filter(|it| it.journal().is_some_and(|at| at.suffix() == own.suffix()));
        checkpoints.any(|checkpoint| Ancestry::of(checkpoint).has(other))
    }

    /// Leaves out the backups of these snapshots, until the next refresh.
    pub(crate) fn ignore(&mut self, snapshot_ids: &[String]) {
        let ignored = self.backups.extract_if(.., |_, backup| snapshot_ids.contains(&backup.snapshot.snapshot_id));
        self.ignored_ms = ignored.map(|(_, backup)| backup.snapshot.taken_ms).max().max(self.ignored_ms);
    }

    /// The date of an ignored backup that is dated after this instant.
    pub(crate) fn ignored_after(&self, instant_ms: u64) -> Option<u64> {
        self.ignored_ms.filter(|ignored_ms| *ignored_ms > instant_ms)
    }

    /// Oldest first, whatever their volume's id.
    pub(crate) fn named(&self, origin: &Origin) -> Vec<&BackupInfo> {
        let mut named: Vec<_> = self.backups().filter(|backup| origin.names(backup)).collect();
        named.sort_by_key(|backup| backup.snapshot.taken_ms);
        named
    }

    /// The backups of one volume, oldest first, except those dated in the future. There is at least one.
    fn of(&self, origin: &Origin) -> Result<Vec<&BackupInfo>> {
        let mut backups = self.named(origin);
        backups.retain(|backup| origin.volume_id.as_ref().is_none_or(|id| *id == backup.snapshot.volume_id));
        let oldest = *backups.first().ok_or_else(|| Error::NoBackup(origin.title.clone()))?;
        backups.retain(|backup| !is_in_future(backup.snapshot.taken_ms));
        let id = &backups.last().copied().ok_or(Error::Clock(oldest.snapshot.taken_ms))?.snapshot.volume_id;
        // A site that returns after a failover goes on with backups of its outdated volume.
        let (own, others): (Vec<&BackupInfo>, Vec<_>) = backups.iter().partition(|it| it.snapshot.volume_id == *id);
        let since_ms = own.iter().map(|backup| Ancestry::of(backup).since_ms).min();
        if let Some(rival) = others.iter().find(|other| Some(other.snapshot.taken_ms) > since_ms) {
            let rival = &rival.snapshot.volume_id;
            return Err(Error::Ambiguous { name: origin.title.clone(), volumes: [id.clone(), rival.clone()] });
        }
        // A volume that was deleted by accident returns empty, and its schedule backs it up.
        let is_empty = |backups: &[&BackupInfo]| {
            backups.iter().all(|it| it.data_bytes == 0) && backups.iter().any(|it| it.base_snapshot_id.is_none())
        };
        if let Some(earlier) = others.last().filter(|_| is_empty(&own) && !is_empty(&others)) {
            let volumes = [id.clone(), earlier.snapshot.volume_id.clone()];
            return Err(Error::EmptySuccessor { name: origin.title.clone(), volumes });
        }
        Ok(own)
    }

    /// For each instant that all volumes have a backup of, those backups. Oldest first, and never empty.
    pub(crate) fn sets(&self, origins: &[Origin]) -> Result<Vec<Vec<&BackupInfo>>> {
        let lists = origins.iter().map(|origin| self.of(origin)).collect::<Result<Vec<_>>>()?;
        let (first, others) = lists.split_first().ok_or(Error::Members)?;
        let mut sets = Vec::new();
        for one in first {
            let is_partner = |other: &&BackupInfo| {
                other.snapshot.taken_ms == one.snapshot.taken_ms && other.journal() == one.journal()
            };
            let partners = others.iter().map(|list| list.iter().copied().find(is_partner));
            sets.extend([Some(*one)].into_iter().chain(partners).collect::<Option<Vec<_>>>());
        }
        if sets.is_empty() { Err(Error::NotAGroup) } else { Ok(sets) }
    }

    /// The newest backups that show one instant, one for each origin.
    pub fn latest(&self, origins: &[Origin]) -> Result<Vec<&BackupInfo>> {
        let mut sets = self.sets(origins)?;
        drop_misdated(&mut sets);
        sets.pop().ok_or(Error::NotAGroup)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_manifest_is_found_under_both_kinds_of_local_names() {
        let origin = Origin { volume_name: Some(String::from("v")), ..Origin::default() };
        let is_found = |name: &str| {
            !Catalog::default().with_damaged(vec![name.parse().unwrap()]).damaged_between(&origin, 0, None).is_empty()
        };
        let names = [
            "v-20270105-090000",
            "v.ship.20270105-090000.j4384ad060d1f",
            "v2.ship.20270105-090000.j4384ad060d1f",
            "v-2-20270105-090000",
        ];
        assert_eq!(names.map(is_found), [true, true, false, false]);
    }
}
