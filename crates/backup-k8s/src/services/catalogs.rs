//! Keeps recently searched buckets open, so that a search derives no key and reads only new manifests.

use std::collections::BTreeMap;
use std::sync::Arc;

use ballast_backup::{Error, Repository, Settings};
use ballast_standby::Catalog;
use tokio::sync::Mutex;

use super::recent::Recent;
use super::{Bucket, Identity};

const MAX_BUCKETS: usize = 8;
/// A bucket's other prefixes are forgotten once they hold more backups than this.
const MAX_BACKUPS: usize = 4000;

/// Static because `Network` is a unit struct.
static BUCKETS: Recent<Identity, Mutex<Searched>> = Recent::new(MAX_BUCKETS);

#[derive(Default)]
struct Searched {
    repository: Option<Repository>,
    by_prefix: BTreeMap<String, Catalog>,
}

pub(super) async fn search(bucket: &Bucket, prefix: &str) -> Result<Catalog, Error> {
    let settings = bucket.settings()?;
    let shared: Arc<Mutex<Searched>> = BUCKETS.get(bucket.identity());
    let mut searched = shared.lock().await;
    searched.refresh(&settings, prefix).await
}

impl Searched {
    /// A call that is dropped keeps the manifests that it has read.
    async fn refresh(&mut self, settings: &Settings, prefix: &str) -> Result<Catalog, Error> {
        if let Some(repository) = self.repository.clone() {
            match repository.check_key().await {
                // The repository was removed or replaced.
                Err(error) if error.is_damage() => *self = Self::default(),
                result => result?,
            }
        }
        let repository = match self.repository.clone() {
            Some(repository) => repository,
            None => Repository::open(settings).await?,
        };
        self.repository = Some(repository.clone());
        if self.by_prefix.values().map(|catalog| 1 + catalog.backups().count()).sum::<usize>() > MAX_BACKUPS {
            self.by_prefix.retain(|kept, _| kept == prefix);
        }
        let catalog = self.by_prefix.entry(prefix.to_owned()).or_default();
        catalog.refresh(&repository, &[prefix.to_owned()]).await?;
        Ok(catalog.clone())
    }
}

#[cfg(test)]
mod tests {
    use ballast_backup::Location;

    use super::*;

    #[tokio::test]
    async fn a_repository_that_has_disappeared_is_not_an_empty_catalog() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings::new(Location::parse(directory.path().to_str().unwrap()).unwrap());
        Repository::open_or_init(&settings).await.unwrap();
        let mut searched = Searched::default();
        assert_eq!(searched.refresh(&settings, "k8s.").await.unwrap().backups().count(), 0);
        directory.close().unwrap();
        assert!(matches!(searched.refresh(&settings, "k8s.").await, Err(Error::NoRepository(_))));
    }
}
