//! The registry: a sled database that keeps the records of pools and volumes between runs.
//!
//! It caches what the pools report, and records unfinished work: volumes being created, and
//! tombstones. If it is lost, [`super::reconcile`] rebuilds it from the pools. A damaged registry
//! is moved aside and does not prevent startup. sled's flush alone is not a power-loss barrier, so
//! its file is synced too.
//!
//! A full disk does not count as damage. A file beside the registry reserves space for that case,
//! because volumes can be deleted and trimmed only while the cluster runs.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ballast_api::VolumeId;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::model::{PoolRecord, Table, Volume};

/// The registry cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// A sled operation failed.
    #[error("cannot {action} the registry {}: {source}; check free space and permissions", path.display())]
    Sled {
        /// The operation, as a verb.
        action: &'static str,
        /// The registry's directory.
        path: PathBuf,
        /// The underlying error.
        source: sled::Error,
    },
    /// A file operation failed.
    #[error("cannot {action} {}: {source}; check free space and permissions", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A record could not be encoded.
    #[error("cannot encode a registry record: {0}; please report this")]
    Encode(#[source] serde_json::Error),
}

impl RegistryError {
    /// Whether the error comes from the environment and not from damage: another process holds the
    /// lock (sled has no error type for that), or space, memory, descriptors or permissions are
    /// lacking.
    fn is_transient(&self) -> bool {
        let Self::Sled { source: sled::Error::Io(error), .. } = self else { return false };
        let no_descriptors = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
        error.to_string().contains("acquire lock")
            || error.raw_os_error().is_some_and(|code| no_descriptors.contains(&code))
            || matches!(
                error.kind(),
                ErrorKind::StorageFull
                    | ErrorKind::QuotaExceeded
                    | ErrorKind::PermissionDenied
                    | ErrorKind::ReadOnlyFilesystem
                    | ErrorKind::OutOfMemory
            )
    }
}

/// An open registry. Clones share it.
#[derive(Clone)]
pub(crate) struct Registry {
    path: PathBuf,
    state: Arc<Mutex<State>>,
}

struct State {
    /// `None` after a failed change, because sled repeats its first error until it is opened again.
    store: Option<Store>,
    /// The records as of the last change that succeeded.
    records: Table,
}

/// The sled database.
struct Store {
    path: PathBuf,
    db: sled::Db,
    pools: sled::Tree,
    volumes: sled::Tree,
}

/// Bytes reserved for the registry, which writes half a MiB at a time.
const RESERVE: u64 = 4 << 20;

/// Releases the reserve when the disk is full, and recreates it when there is free space.
fn maintain_reserve(path: &Path) {
    let reserve = path.with_extension("reserve");
    let Some(Ok(file_system)) = path.parent().map(rustix::fs::statvfs) else { return };
    let free = file_system.f_bavail * file_system.f_frsize;
    if free < RESERVE {
        _ = std::fs::remove_file(&reserve);
    } else if free > 4 * RESERVE && !reserve.exists() {
        let create = || Ok(rustix::fs::fallocate(File::create(&reserve)?, FallocateFlags::empty(), 0, RESERVE)?);
        let created: std::io::Result<()> = create();
        if let Err(error) = created {
            tracing::debug!(%error, "cannot reserve space for the registry");
            _ = std::fs::remove_file(&reserve);
        }
    }
}

/// sled keeps its pages here.
const DATA_FILE: &str = "db";

impl Registry {
    /// Opens the registry. A damaged registry is moved to `registry.damaged` and replaced by an
    /// empty one; the second value is then a message for the user.
    pub(crate) fn open(path: &Path) -> Result<(Self, Option<String>), RegistryError> {
        let (store, note) = Store::open(path)?;
        let state = State { records: store.load(), store: Some(store) };
        Ok((Self { path: path.to_owned(), state: Arc::new(Mutex::new(state)) }, note))
    }

    /// All records.
    pub(crate) fn load(&self) -> Table {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).records.clone()
    }

    /// Replaces all pool records with those of `table`.
    pub(crate) async fn save_pools(&self, table: &Table) -> Result<(), RegistryError> {
        let pools = table.pools.clone();
        self.change(move |records| records.pools = pools).await
    }

    /// Saves a volume's record. Durable on return.
    pub(crate) async fn save_volume(&self, volume: &Volume) -> Result<(), RegistryError> {
        let volume = volume.clone();
        self.change(move |records| _ = records.volumes.insert(volume.id, volume)).await
    }

    /// Removes a volume's record.
    pub(crate) async fn remove_volume(&self, id: VolumeId) -> Result<(), RegistryError> {
        self.change(move |records| _ = records.volumes.remove(&id)).await
    }

    /// Stores a change on a blocking thread, so that a busy disk does not delay the restart of a child.
    async fn change(&self, change: impl FnOnce(&mut Table) + Send + 'static) -> Result<(), RegistryError> {
        let Self { path, state } = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let mut records = state.records.clone();
            change(&mut records);
            maintain_reserve(&path);
            let (store, reopened) = match state.store.take() {
                Some(store) => (store, None),
                None => {
                    let store = Store::open(&path)?.0;
                    let found = store.load();
                    (store, Some(found))
                }
            };
            store.replace(reopened.as_ref().unwrap_or(&state.records), &records)?;
            *state = State { store: Some(store), records };
            Ok(())
        });
        // The runtime is shutting down or sled panicked, so the change may not be durable.
        let lost = |error| RegistryError::Io {
            action: "write",
            path: self.path.clone(),
            source: std::io::Error::other(error),
        };
        done.await.map_err(lost)?
    }
}

impl Store {
    fn open(path: &Path) -> Result<(Self, Option<String>), RegistryError> {
        maintain_reserve(path);
        let first = match Self::try_open(path) {
            Ok(registry) => return Ok((registry, None)),
            // The registry is intact, so it must not be moved aside.
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => error,
        };
        let aside = path.with_extension("damaged");
        let io = |action| {
            let path = path.to_owned();
            move |source| RegistryError::Io { action, path, source }
        };
        match std::fs::remove_dir_all(&aside) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(io("replace")(error)),
            _ => {}
        }
        std::fs::rename(path, &aside).map_err(io("move aside"))?;
        let note = format!(
            "the registry was damaged ({first}); moved it to {} and rebuilding it from the pools",
            aside.display()
        );
        Ok((Self::try_open(path)?, Some(note)))
    }

    fn try_open(path: &Path) -> Result<Self, RegistryError> {
        let failed = |source| RegistryError::Sled { action: "open", path: path.to_owned(), source };
        // No flush timer: each change is flushed explicitly, and an idle supervisor must not wake
        // up.
        let config = sled::Config::new().path(path).flush_every_ms(None).cache_capacity(4 << 20);
        let db = config.open().map_err(failed)?;
        let pools = db.open_tree("pools").map_err(failed)?;
        let volumes = db.open_tree("volumes").map_err(failed)?;
        Ok(Self { path: path.to_owned(), db, pools, volumes })
    }

    /// Loads all records. Records that cannot be decoded are skipped, since the pools are
    /// authoritative.
    fn load(&self) -> Table {
        let mut table = Table::default();
        for pool in records::<PoolRecord>(&self.pools) {
            table.pools.insert(pool.id, pool);
        }
        for volume in records::<Volume>(&self.volumes) {
            table.volumes.insert(volume.id, volume);
        }
        table
    }

    /// Changes the stored records from `old` to `new`, durably.
    fn replace(&self, old: &Table, new: &Table) -> Result<(), RegistryError> {
        for id in old.pools.keys().filter(|id| !new.pools.contains_key(id)) {
            self.pools.remove(id.as_bytes()).map_err(self.failed("write"))?;
        }
        for id in old.volumes.keys().filter(|id| !new.volumes.contains_key(id)) {
            self.volumes.remove(id.as_bytes()).map_err(self.failed("write"))?;
        }
        for pool in new.pools.values().filter(|pool| old.pools.get(&pool.id) != Some(pool)) {
            self.put(&self.pools, pool.id.as_bytes(), pool)?;
        }
        for volume in new.volumes.values().filter(|volume| old.volumes.get(&volume.id) != Some(volume)) {
            self.put(&self.volumes, volume.id.as_bytes(), volume)?;
        }
        self.flush()
    }

    fn put(&self, tree: &sled::Tree, key: &[u8], record: &impl Serialize) -> Result<(), RegistryError> {
        let value = serde_json::to_vec(record).map_err(RegistryError::Encode)?;
        tree.insert(key, value).map_err(self.failed("write"))?;
        Ok(())
    }

    fn flush(&self) -> Result<(), RegistryError> {
        self.db.flush().map_err(self.failed("flush"))?;
        let file = self.path.join(DATA_FILE);
        let synced = File::open(&file).and_then(|data| data.sync_data());
        synced.map_err(|source| RegistryError::Io { action: "sync", path: file, source })
    }

    fn failed(&self, action: &'static str) -> impl Fn(sled::Error) -> RegistryError + '_ {
        move |source| RegistryError::Sled { action, path: self.path.clone(), source }
    }
}

fn records<T: DeserializeOwned>(tree: &sled::Tree) -> Vec<T> {
    let values = tree.iter().values().filter_map(Result::ok);
    values.filter_map(|value| serde_json::from_slice(&value).ok()).collect()
}

#[cfg(test)]
mod tests {
    use ballast_api::{PoolId, ReplicaId};

    use super::super::model::{Member, Phase};
    use super::*;

    fn table() -> Table {
        let pool = PoolRecord {
            id: PoolId::random(),
            name: "pool-0".into(),
            devices: vec!["/d/disk-0.img".into()],
            draining: true,
        };
        let volume = Volume {
            id: VolumeId::random(),
            name: "demo".parse().unwrap(),
            blocks: 5,
            members: vec![Member { replica: ReplicaId(1), pool: pool.id }],
            phase: Phase::Deleting,
            origin: None,
            repair: Default::default(),
        };
        let mut table = Table::default();
        table.pools.insert(pool.id, pool);
        table.volumes.insert(volume.id, volume);
        table
    }

    /// The thread of the last write may still hold the registry briefly after the write has
    /// returned.
    async fn reopen(path: &Path) -> Registry {
        for _ in 0..1000 {
            match Registry::open(path) {
                Err(error) if error.is_transient() => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
                opened => return opened.unwrap().0,
            }
        }
        panic!("the registry was never released");
    }

    #[tokio::test]
    async fn records_survive_reopening_the_registry() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("registry");
        let table = table();
        let volume = table.volumes.values().next().unwrap().clone();
        {
            let (registry, note) = Registry::open(&path).unwrap();
            assert_eq!(note, None);
            registry.save_pools(&table).await.unwrap();
            registry.save_volume(&volume).await.unwrap();
        }
        let registry = reopen(&path).await;
        assert_eq!(registry.load(), table);
        registry.remove_volume(volume.id).await.unwrap();
        registry.save_pools(&Table::default()).await.unwrap();
        drop(registry);
        assert_eq!(reopen(&path).await.load(), Table::default());
    }

    #[tokio::test]
    async fn the_change_after_a_failed_one_restores_the_other_records() {
        let temp = tempfile::tempdir().unwrap();
        let (path, table) = (temp.path().join("registry"), table());
        let (registry, volume) = (Registry::open(&path).unwrap().0, table.volumes.values().next().unwrap());
        registry.save_volume(volume).await.unwrap();
        std::fs::remove_dir_all(&path).unwrap();
        registry.remove_volume(volume.id).await.unwrap_err();
        registry.save_pools(&table).await.unwrap();
        drop(registry);
        assert_eq!(reopen(&path).await.load(), table);
    }

    #[test]
    fn a_registry_in_use_is_left_alone() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("registry");
        let (_held, _) = Registry::open(&path).unwrap();
        assert!(Registry::open(&path).is_err());
        assert!(!temp.path().join("registry.damaged").exists());
    }

    #[test]
    fn a_damaged_registry_is_moved_aside() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("registry");
        std::fs::write(&path, "a file where a directory should be").unwrap();
        let (registry, note) = Registry::open(&path).unwrap();
        assert!(note.unwrap().contains("registry.damaged"));
        assert_eq!(registry.load(), Table::default());
        assert!(temp.path().join("registry.damaged").exists());
    }
}
