//! Reads backups back, for a verification and before an expiry.

use ballast_backup::{BackupName, Damage, Error, OnProgress, Repository};

/// Returns the backup's damage. It also reads the checkpoints and journals of its volume, which have no object of their
/// own. The repository records their damage, so the location lists them, and the shipper uploads that data again.
pub(super) async fn verify(
    repository: &Repository,
    name: &BackupName,
    progress: OnProgress<'_>,
) -> Result<Vec<Damage>, Error> {
    let mut names = vec![name.clone()];
    for known in repository.known_backups(&repository.describe(name).await?.snapshot.volume_id).await? {
        let is_own = known.is_complete && known.snapshot_id.is_some() && known.name != *name;
        if is_own && repository.describe(&known.name).await.is_ok_and(|backup| backup.journal().is_some()) {
            names.push(known.name);
        }
    }
    let own = repository.verify_existing(&names, progress).await?.into_iter().find(|result| result.name == *name);
    Ok(own.ok_or_else(|| Error::NotFound(name.clone()))?.damage)
}

/// Fails unless one of `successors` restores if `old` does.
pub(super) async fn superseded(repository: &Repository, old: &BackupName, successors: &[String]) -> Result<(), Error> {
    match repository.describe(old).await {
        Err(error) if error.is_damage() || matches!(error, Error::NotFound(_)) => return Ok(()),
        described => _ = described?,
    }
    let damaged = repository.damaged_backups().await?;
    for successor in successors {
        let successor: BackupName = successor.parse()?;
        if damaged.contains(&successor) && !damaged.contains(old) {
            continue;
        }
        match repository.verify_successor(&successor, std::slice::from_ref(old)).await {
            Err(error) if error.is_damage() || matches!(error, Error::NotFound(_)) => {
                tracing::warn!(%successor, %error, "a newer backup cannot be read back");
            }
            result => return result,
        }
    }
    Err(Error::Invalid(format!("backup {old} is kept until a newer one can be read back")))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use ballast_backup::volume::{BLOCK, Change, Changes, SnapshotInfo, Source, VolumeError};
    use ballast_backup::{CreateRequest, Location, Settings};

    use super::*;

    /// One block, which is never incremental.
    struct Block(SnapshotInfo);

    impl Source for Block {
        fn info(&self) -> &SnapshotInfo {
            &self.0
        }

        async fn has_base(&self, _: &str) -> Result<bool, VolumeError> {
            Ok(false)
        }

        async fn changes(&self, _: Option<&str>, _: u64) -> Result<Changes, VolumeError> {
            Ok(Changes { changes: vec![Change::Data(0..BLOCK)], end: BLOCK })
        }

        async fn read(&self, _: &[Range<u64>]) -> Result<bytes::Bytes, VolumeError> {
            Ok(vec![1; BLOCK as usize].into())
        }
    }

    #[tokio::test]
    async fn a_backup_expires_only_for_a_successor_that_can_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings::new(Location::parse(directory.path().to_str().unwrap()).unwrap());
        let repository = Repository::open_or_init(&settings).await.unwrap();
        let create = async |name: &str| {
            let (volume_id, snapshot_id, (volume_name, snapshot_name)) = ("v".into(), name.into(), Default::default());
            let block =
                Block(SnapshotInfo { volume_id, volume_name, snapshot_id, snapshot_name, taken_ms: 0, size: BLOCK });
            repository.create(&CreateRequest::new(name.parse().unwrap()), &block, &|_| {}).await.unwrap().backup.name
        };
        let lost = create("lost").await;
        std::fs::remove_dir_all(directory.path().join("data")).unwrap();
        let (old, _) = (create("old").await, create("new").await);

        let check = async |successors: &[&str]| {
            superseded(&repository, &old, &Vec::from_iter(successors.iter().map(ToString::to_string))).await
        };
        assert!(check(&[]).await.is_err() && check(&["lost", "unknown"]).await.is_err());
        assert_eq!(repository.damaged_backups().await.unwrap(), [lost]);
        check(&["lost", "new"]).await.unwrap();
    }
}
