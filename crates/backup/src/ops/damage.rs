//! Records damaged packs in the repository, so that no later backup depends on them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::TryStreamExt;

use crate::error::{Error, Result};
use crate::format::layout::{self, Id, PackId};
use crate::format::records::Manifest;
use crate::name::BackupName;
use crate::report::Damage;
use crate::repository::{Repository, Stored};
use crate::run::Packs;

fn is_affected(manifest: &Manifest, recorded: &BTreeSet<PackId>) -> bool {
    recorded.iter().any(|pack| manifest.needs(*pack) || *pack == manifest.backup.journal_marker())
}

impl Repository {
    /// The complete backups that depend on a pack which an earlier operation found damaged, and the checkpoints whose
    /// journal a verification found damaged. It reads no pack.
    pub async fn damaged_backups(&self) -> Result<Vec<BackupName>> {
        let volumes: Vec<Id> =
            self.store.folders(layout::DAMAGE).await?.iter().filter_map(|name| Id::parse(name)).collect();
        let mut damaged = Vec::new();
        if volumes.is_empty() {
            return Ok(damaged);
        }
        let inventory = self.inventory().await?;
        for volume in volumes {
            let recorded = self.recorded_damage(volume).await?;
            for (name, _) in inventory.of(volume, layout::BACKUPS) {
                if let Stored::Found(manifest) = self.record::<Manifest>(&layout::manifest(&name)).await?
                    && is_affected(&manifest, &recorded)
                {
                    damaged.push(name);
                }
            }
        }
        Ok(damaged)
    }

    /// Fails if [`Self::damaged_backups`] would list this backup of this volume, or if its manifest is damaged or gone.
    #[doc(hidden)]
    pub async fn check_recorded_damage(&self, volume_id: &str, name: &BackupName) -> Result<()> {
        let recorded = self.recorded_damage(self.codec.volume(volume_id)).await?;
        let manifest = match self.manifest(name).await {
            Err(Error::NotFound(_)) => return Err(Error::Missing { object: layout::manifest(name) }),
            result => result?,
        };
        if is_affected(&manifest, &recorded) {
            let reason = String::from("an earlier read found damage in its data or its journal");
            return Err(Error::Corrupt { object: layout::manifest(name), reason });
        }
        Ok(())
    }

    pub(super) async fn recorded_damage(&self, volume: Id) -> Result<BTreeSet<PackId>> {
        let entries = self.store.list(&layout::damaged_packs(volume));
        let packs = entries.try_filter_map(|entry| std::future::ready(Ok(layout::parse_pack(&entry.name))));
        packs.map_ok(|(run, number)| PackId { run, number }).try_collect().await
    }

    /// The packs that a manifest needs and that are missing or recorded as damaged.
    pub(super) async fn known_damage(&self, packs: &Packs, manifest: &Manifest) -> Result<BTreeMap<PackId, Damage>> {
        let mut damage = packs.skipping(&manifest.skipped).find_missing(&manifest.runs).await?;
        for pack in self.recorded_damage(packs.volume).await?.into_iter().filter(|pack| manifest.needs(*pack)) {
            let (object, reason) = (packs.path(pack.run, pack.number), "an earlier read found damage".to_owned());
            damage.entry(pack).or_insert(Damage { object, reason });
        }
        Ok(damage)
    }

    /// Records those of the objects that are packs. The markers are empty, so they fit in a full repository.
    pub(super) async fn record_damage(&self, damage: &[Damage]) {
        self.put_markers(damage.iter().filter_map(|damage| layout::damage_marker(&damage.object)).collect()).await;
    }

    pub(super) async fn put_markers(&self, markers: BTreeSet<String>) {
        for marker in markers {
            if let Err(error) = self.store.put(&marker, Bytes::new()).await {
                tracing::warn!(%error, "cannot record the damage in the repository; the next backup must be a full one");
                return;
            }
        }
    }

    /// Fails if a deletion has changed a backup since `manifest` was read. A reader without a lock then
    /// misses packs although nothing is damaged.
    pub(super) async fn check_unchanged(&self, manifest: &Manifest) -> Result<()> {
        if self.manifest(&manifest.backup.name).await? == *manifest {
            return Ok(());
        }
        let (object, reason) = (layout::manifest(&manifest.backup.name), "a deletion has rewritten it; try again");
        Err(Error::Store { action: "read", object, reason: reason.to_owned() })
    }
}
