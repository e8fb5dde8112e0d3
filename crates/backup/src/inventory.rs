//! Finds a volume's backups without reading the manifests of all others.
//!
//! The listing of the store decides what exists. The catalog only saves reading a record whose version is
//! unchanged, so it may be lost, stale or overwritten by another process at any time.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::{Error, Result};
use crate::format::catalog::{Catalog, Summary};
use crate::format::layout::{self, Id};
use crate::format::records::{Manifest, Pending};
use crate::format::stray;
use crate::name::BackupName;
use crate::report::{BackupInfo, Damage, KnownBackup};
use crate::repository::{Repository, Stored};
use crate::volume::SnapshotInfo;

const READS_IN_FLIGHT: usize = 16;

pub(crate) struct Inventory {
    catalog: Catalog,
    /// Manifests that cannot be read. They may belong to any volume.
    damaged: Vec<Damage>,
    /// A manifest about which the listing and a read disagree.
    disputed: Option<String>,
}

impl Inventory {
    /// The records of a volume in `folder`, oldest snapshot first.
    pub(crate) fn of(&self, volume: Id, folder: &str) -> Vec<(BackupName, &Summary)> {
        let own = self.catalog.records.iter().filter(|(_, summary)| summary.volume == volume);
        let named = own.filter_map(|(path, summary)| Some((layout::parse_record(path)?, summary)));
        let mut found: Vec<_> = named.filter(|((of, _), _)| *of == folder).map(|((_, name), it)| (name, it)).collect();
        found.sort_by_key(|(_, summary)| (summary.taken_ms, summary.written_ms));
        found
    }
}

/// The error of a cleanup that meets an unreadable manifest.
fn blocked(Damage { object, reason }: Damage) -> Error {
    let reason = format!("{reason}; no space is reclaimed until that damaged backup is repaired or deleted");
    Error::Corrupt { object, reason }
}

impl Repository {
    /// Fails if an unreadable manifest keeps deletions from freeing space.
    #[doc(hidden)]
    pub async fn check_manifests(&self) -> Result<()> {
        self.inventory().await?.damaged.into_iter().next().map_or(Ok(()), |damage| Err(blocked(damage)))
    }

    /// All complete and incomplete backups. Unlike [`Self::list`], it normally reads no manifest.
    pub async fn known_backups(&self, volume_id: &str) -> Result<Vec<KnownBackup>> {
        let (volume, records) = (self.codec.volume(volume_id), self.inventory().await?.catalog.records);
        let known = |(path, summary): (&String, &Summary)| {
            let (folder, name) = layout::parse_record(path)?;
            let is_complete = folder == layout::BACKUPS;
            let snapshot_id = (summary.volume == volume).then(|| summary.snapshot_id.clone());
            (is_complete || !records.contains_key(&layout::manifest(&name))).then_some(KnownBackup {
                name,
                is_complete,
                snapshot_id,
                taken_ms: summary.taken_ms,
            })
        };
        Ok(records.iter().filter_map(known).collect())
    }

    /// The newest backup of a volume. The next backup is incremental as long as its snapshot exists.
    pub async fn next_base(&self, volume_id: &str) -> Result<Option<BackupInfo>> {
        let inventory = self.inventory().await?;
        for (name, _) in inventory.of(self.codec.volume(volume_id), layout::BACKUPS).into_iter().rev() {
            if let Stored::Found(manifest) = self.record::<Manifest>(&layout::manifest(&name)).await? {
                return Ok(Some(manifest.backup));
            }
        }
        Ok(None)
    }

    /// Lists all records, and brings the catalog up to date if the store is writable.
    pub(crate) async fn inventory(&self) -> Result<Inventory> {
        let cached = match self.record::<Catalog>(layout::CATALOG).await? {
            Stored::Found(catalog) => catalog,
            Stored::Absent | Stored::Damaged(_) => Catalog::default(),
        };
        // In this order, a backup that completes meanwhile is seen at least once.
        let mut listed = self.versions(layout::PENDING).await?;
        listed.append(&mut self.versions(layout::BACKUPS).await?);
        let mut inventory = Inventory { catalog: Catalog::default(), damaged: Vec::new(), disputed: None };
        let mut unknown: Vec<(String, Option<String>)> =
            cached.records.keys().filter(|path| !listed.contains_key(*path)).map(|path| (path.clone(), None)).collect();
        for (path, version) in listed {
            match cached.records.get(&path).filter(|summary| summary.version == version) {
                Some(summary) => _ = inventory.catalog.records.insert(path, summary.clone()),
                None => unknown.push((path, Some(version))),
            }
        }

        let mut vanished = Vec::new();
        let reads = stream::iter(unknown).map(|(path, version)| async move {
            let summary = self.summary(&path, version.clone().unwrap_or_default()).await?;
            Ok::<_, Error>((path, version.is_some(), summary))
        });
        let mut reads = reads.buffered(READS_IN_FLIGHT).boxed();
        while let Some((path, is_listed, summary)) = reads.try_next().await? {
            let is_manifest = path.starts_with(layout::BACKUPS);
            match summary {
                Stored::Found(summary) => {
                    if is_manifest && !is_listed {
                        inventory.disputed = Some(path.clone());
                    }
                    inventory.catalog.records.insert(path, summary);
                }
                Stored::Damaged(damage) if is_manifest => {
                    // Only its entry in the catalog may tell this backup from a stray file.
                    if path.rsplit('/').next().is_some_and(stray::is_candidate)
                        && let Some(known) = cached.records.get(&path)
                    {
                        inventory.catalog.records.insert(path, known.clone());
                    }
                    inventory.damaged.push(damage);
                }
                Stored::Absent if is_manifest && is_listed => vanished.push(path),
                Stored::Damaged(_) | Stored::Absent => {}
            }
        }
        if !vanished.is_empty() {
            let listed = self.versions(layout::BACKUPS).await?;
            inventory.disputed = inventory.disputed.or(vanished.into_iter().find(|path| listed.contains_key(path)));
        }
        if inventory.catalog != cached {
            self.save_catalog(&inventory.catalog).await;
        }
        Ok(inventory)
    }

    /// Every manifest of a volume, oldest first. It fails if there may be one more, because then nothing
    /// of the volume is known to be garbage.
    pub(crate) async fn all_manifests(&self, inventory: &Inventory, volume: Id) -> Result<Vec<Manifest>> {
        let inconsistent = |path: &str| Error::Store {
            action: "list",
            object: layout::BACKUPS.to_owned(),
            reason: format!("the listing and a read disagree about {path}"),
        };
        if let Some(damage) = inventory.damaged.first() {
            return Err(blocked(damage.clone()));
        }
        if let Some(path) = &inventory.disputed {
            return Err(inconsistent(path));
        }
        let paths: Vec<String> =
            inventory.of(volume, layout::BACKUPS).iter().map(|(name, _)| layout::manifest(name)).collect();
        let reads = stream::iter(paths).map(|path| async move {
            match self.record::<Manifest>(&path).await? {
                Stored::Found(manifest) => Ok(manifest),
                Stored::Damaged(damage) => Err(blocked(damage)),
                Stored::Absent => Err(inconsistent(&path)),
            }
        });
        reads.buffered(READS_IN_FLIGHT).boxed().try_collect().await
    }

    async fn versions(&self, folder: &str) -> Result<BTreeMap<String, String>> {
        let records = self.list_records(folder).await?.into_iter();
        Ok(records.map(|(name, version)| (format!("{folder}/{name}"), version)).collect())
    }

    async fn summary(&self, path: &str, version: String) -> Result<Stored<Summary>> {
        let described: Stored<(SnapshotInfo, u64)> = match path.starts_with(layout::BACKUPS) {
            true => self.record::<Manifest>(path).await?.map(|it| (it.backup.snapshot, it.backup.created_ms)),
            false => self.record::<Pending>(path).await?.map(|it| (it.backup.snapshot, it.backup.started_ms)),
        };
        Ok(described.map(|(SnapshotInfo { volume_id, snapshot_id, size, taken_ms, .. }, written_ms)| Summary {
            version,
            volume: self.codec.volume(&volume_id),
            snapshot_id,
            size,
            taken_ms,
            written_ms,
        }))
    }

    async fn save_catalog(&self, catalog: &Catalog) {
        let saved = match catalog.records.is_empty() {
            true => self.store.delete(layout::CATALOG).await,
            false => self.put_record(layout::CATALOG, catalog).await,
        };
        if let Err(error) = saved {
            tracing::debug!(%error, "cannot update the catalog");
        }
    }
}
