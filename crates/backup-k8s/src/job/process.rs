//! The program in a Job's pod.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use ballast_api::PoolId;
use ballast_backup::{BackupName, CreateRequest, Error, Progress, Repository};
use ballast_backup_volume::{PoolSource, Selector, VolumeSink};
use ballast_rpc::Endpoint;

use super::{PROGRESS, Replicas, Task, Work};
use crate::services::{Bucket, SECRET_KEYS};

/// A task that did not complete.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The cause, without credentials.
    pub message: String,
    /// Whether another attempt would fail in the same way.
    pub is_permanent: bool,
}

/// Carries out a task. `secret` is the directory in which the location's Secret is mounted.
pub async fn run(task: Task, secret: &Path) -> Result<(), Failure> {
    let bucket = Bucket::new(task.address.clone(), read_secret(secret)?);
    Box::pin(work(task, &bucket))
        .await
        .map_err(|error| Failure { message: bucket.redact(&error), is_permanent: !error.is_transient() })
}

fn read_secret(directory: &Path) -> Result<BTreeMap<String, Vec<u8>>, Failure> {
    let mut secret = BTreeMap::new();
    for key in SECRET_KEYS {
        match std::fs::read(directory.join(key)) {
            Ok(value) => _ = secret.insert(key.to_owned(), value),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                let message = format!("cannot read key {key} of the location's Secret: {error}");
                return Err(Failure { message, is_permanent: false });
            }
        }
    }
    Ok(secret)
}

fn endpoints(volume: &Replicas) -> Result<Vec<(PoolId, Endpoint)>, Error> {
    let parse = |(pool, endpoint): &(PoolId, String)| match endpoint.parse() {
        Ok(endpoint) => Ok((*pool, endpoint)),
        Err(error) => Err(Error::Invalid(format!("endpoint of pool {pool}: {error}"))),
    };
    volume.pools.iter().map(parse).collect()
}

async fn work(task: Task, bucket: &Bucket) -> Result<(), Error> {
    let (settings, name): (_, BackupName) = (bucket.settings()?, task.name.parse()?);
    let reported = AtomicU64::new(0);
    let progress = |progress: Progress| {
        let percent = progress.done.saturating_mul(100).checked_div(progress.total).unwrap_or(0);
        if reported.fetch_max(percent, Ordering::Relaxed) < percent {
            _ = writeln!(std::io::stdout(), "{PROGRESS}{percent}%");
        }
    };
    let of_volume = |error: ballast_backup_volume::Error| Error::Volume(error.into());
    match task.work {
        Work::Backup { volume, snapshot, labels } => {
            let repository = Repository::open_or_init(&settings).await?;
            let pools = endpoints(&volume)?.into_iter().map(|(_, endpoint)| endpoint).collect();
            let source = PoolSource::open(volume.id, Selector::Id(snapshot), pools).await.map_err(of_volume)?;
            let mut request = CreateRequest::new(name);
            request.labels = labels;
            let backup = repository.create(&request, &source, &progress).await?.backup;
            let incremental = backup.base_snapshot_id.is_some();
            tracing::info!(name = task.name, incremental, uploaded_bytes = backup.uploaded_bytes, "backup completed");
        }
        Work::Restore { volume } => {
            let repository = Repository::open(&settings).await?;
            let backup = repository.describe(&name).await?;
            let sink =
                VolumeSink::open(volume.id, backup.snapshot.size, endpoints(&volume)?).await.map_err(of_volume)?;
            let restored = repository.restore(&backup, &sink, &progress).await?;
            tracing::info!(name = task.name, written_bytes = restored.written_bytes, "restore completed");
        }
        Work::Purge => {
            let deleted = match Repository::open(&settings).await {
                // The first backup failed before it wrote anything.
                Err(Error::NoRepository(_)) => return Ok(()),
                repository => repository?.delete(&name, &progress).await?,
            };
            if let Some(reason) = deleted.deferred {
                tracing::warn!(reason = bucket.redact(&reason), "a later deletion will reclaim the space");
            }
            tracing::info!(name = task.name, freed_bytes = deleted.freed_bytes, "backup deleted");
        }
    }
    Ok(())
}
