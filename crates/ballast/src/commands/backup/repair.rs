//! `ballast backup repair`
//!
//! A backup provably holds a lost block if the backup's snapshot still exists and shows that block. The pools check that.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use ballast_api::control::RepairBlocksRequest;
use ballast_api::{SnapshotId, VolumeId};
use ballast_backup::volume::BLOCK;
use ballast_backup::{BackupInfo, Repository};
use ballast_local::datadir::DataDir;
use ballast_local::rpc::Rpc;

use super::local::LocalVolume;
use crate::cli::backup::RepairArgs;

/// The most that a pool accepts in one call.
const BLOCKS_PER_CALL: usize = 256;
/// A replica reviews its lost blocks every ten seconds, and only then reports them as repaired or lists further ones.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(15);
const REVIEW_POLL: Duration = Duration::from_millis(250);

/// The replicas of one volume, in the pools that respond.
struct Replicas {
    volume: VolumeId,
    pools: Vec<Rpc>,
}

pub(super) async fn run(args: RepairArgs) -> anyhow::Result<()> {
    let volume = LocalVolume::lock(DataDir::new(&args.dir.data_dir)?, args.volume.clone()).await?;
    let report = volume.report()?;
    let mut replicas = Replicas { volume: report.id.parse()?, pools: Vec::new() };
    for replica in &report.replicas {
        let pool = Rpc::at(&replica.pool, &volume.endpoint(&replica.pool));
        if pool.pool_status().await.is_ok() {
            replicas.pools.push(pool);
        }
    }
    ensure!(!replicas.pools.is_empty(), "no pool of volume {} responds", volume.name);
    let repository = Repository::open(&args.repository.settings()?).await?;
    let mut backups = repository.list().await?.backups;
    backups.retain(|backup| backup.snapshot.volume_id == report.id && backup.content().is_none());
    ensure!(!backups.is_empty(), "the repository has no backup of volume {}", volume.name);
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.snapshot.taken_ms));

    let (mut repaired, mut deadline) = (BTreeSet::new(), Instant::now());
    let lost = loop {
        let before = repaired.len();
        for backup in &backups {
            match replicas.repair(&repository, backup, &mut repaired).await {
                Err(error) if error.downcast_ref::<ballast_backup::Error>().is_some_and(|error| error.is_damage()) => {
                    tracing::warn!("backup {} is damaged: {error}", backup.name);
                }
                result => result?,
            }
        }
        if repaired.len() > before {
            deadline = Instant::now() + REVIEW_TIMEOUT;
        }
        match replicas.lost_blocks().await? {
            lost if lost == 0 || Instant::now() >= deadline => break lost,
            _ => tokio::time::sleep(REVIEW_POLL).await,
        }
    };
    writeln!(std::io::stdout(), "blocks repaired: {}", repaired.len())?;
    if lost > 0 {
        bail!(
            "blocks that stay lost: {lost}; no backup whose snapshot still exists has them; see `{}`",
            volume.command("status")
        );
    }
    Ok(())
}

impl Replicas {
    /// The most that any of them reports.
    async fn lost_blocks(&self) -> anyhow::Result<u64> {
        let mut lost = 0;
        for pool in &self.pools {
            let replicas = pool.pool_status().await?.replicas.into_iter();
            let own = replicas.filter(|replica| replica.volume == self.volume.to_bytes());
            lost = own.map(|replica| replica.damaged_blocks).fold(lost, u64::max);
        }
        Ok(lost)
    }

    /// Repairs the lost blocks that the backup's snapshot shows, and adds them to `repaired`.
    async fn repair(
        &self,
        repository: &Repository,
        backup: &BackupInfo,
        repaired: &mut BTreeSet<(SnapshotId, u64)>,
    ) -> anyhow::Result<()> {
        let Ok(snapshot) = backup.snapshot.snapshot_id.parse::<SnapshotId>() else { return Ok(()) };
        let mut query = RepairBlocksRequest::default();
        (query.volume, query.snapshot) = (self.volume.to_bytes(), snapshot.to_bytes());
        for pool in &self.pools {
            let lost = pool.repair_blocks(query.clone()).await?.unwrap_or_default().lost;
            for lbas in lost.chunks(BLOCKS_PER_CALL) {
                let mut request = query.clone();
                request.lbas = lbas.to_vec();
                request.payload = read(repository, backup, lbas).await?.into();
                let matched = pool.repair_blocks(request).await?.unwrap_or_default().repaired;
                ensure!(matched == lbas.len() as u64, "backup {} differs from its snapshot", backup.name);
                repaired.extend(lbas.iter().map(|lba| (snapshot, *lba)));
            }
        }
        Ok(())
    }
}

/// These blocks of a backup, in ascending order.
async fn read(repository: &Repository, backup: &BackupInfo, lbas: &[u64]) -> Result<Vec<u8>, ballast_backup::Error> {
    let mut blocks = BTreeMap::from_iter(lbas.iter().map(|lba| (lba * BLOCK, vec![0; BLOCK as usize])));
    let mut reader = repository.reader(backup).await?.only(blocks.keys().copied().collect());
    while let Some((start, data)) = reader.next().await? {
        for (offset, block) in blocks.range_mut(start..start + data.len() as u64) {
            block.copy_from_slice(&data[(offset - start) as usize..][..BLOCK as usize]);
        }
    }
    Ok(blocks.into_values().flatten().collect())
}
