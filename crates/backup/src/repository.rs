//! Opens a repository, and reads its records.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use crate::error::{Error, Result};
use crate::format::catalog::Catalog;
use crate::format::codec::{Codec, max_blob};
use crate::format::config::{self, MAX_CONFIG};
use crate::format::layout::{self, Id};
use crate::format::records::{Manifest, Pending, Record};
use crate::format::stray;
use crate::name::BackupName;
use crate::report::{BackupInfo, Damage, Incomplete, Listing, OnProgress};
use crate::run::Packs;
use crate::settings::{Place, Settings, Tuning};
use crate::store::lock::{Kind, Lease, put_once};
use crate::store::{Store, blocking, connect};

/// An open repository. Any number of processes may use one at the same time.
#[derive(Clone)]
pub struct Repository {
    pub(crate) store: Store,
    pub(crate) codec: Codec,
    /// `repository.json` as it was when the key was read from it.
    config: Bytes,
    pub(crate) tuning: Tuning,
    pub(crate) lock_wait: Duration,
}

/// The state of a record.
pub(crate) enum Stored<T> {
    Absent,
    Damaged(Damage),
    Found(T),
}

impl<T> Stored<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Stored<U> {
        match self {
            Self::Absent => Stored::Absent,
            Self::Damaged(damage) => Stored::Damaged(damage),
            Self::Found(record) => Stored::Found(convert(record)),
        }
    }
}

impl Repository {
    /// Opens an existing repository.
    pub async fn open(settings: &Settings) -> Result<Self> {
        Self::connect(settings, Tuning::default(), false).await
    }

    /// Opens a repository, or creates it if the location has none. A new one is encrypted if the
    /// settings have a passphrase. A bucket must exist already.
    pub async fn open_or_init(settings: &Settings) -> Result<Self> {
        Self::connect(settings, Tuning::default(), true).await
    }

    pub(crate) async fn connect(settings: &Settings, tuning: Tuning, init: bool) -> Result<Self> {
        if settings.passphrases().first().is_some_and(|passphrase| !(1..=1024).contains(&passphrase.len())) {
            return Err(Error::Invalid("a passphrase has 1 to 1024 bytes".to_owned()));
        }
        let store_at = |place: &Place, create| {
            let (mut settings, tuning) = (settings.clone(), tuning.clone());
            settings.location.place = place.clone();
            blocking(move || connect(&settings, &tuning, create))
        };
        if let Some(literal) = &settings.location.literal {
            match async { Self::on(store_at(literal, false).await?, settings, tuning.clone(), false).await }.await {
                // The keys may be valid only for the prefix without the blanks.
                Err(Error::NoRepository(_) | Error::Denied { .. }) => {}
                result => return result,
            }
        }
        Self::on(store_at(&settings.location.place, init).await?, settings, tuning, init).await
    }

    pub(crate) async fn on(store: Store, settings: &Settings, tuning: Tuning, init: bool) -> Result<Self> {
        let file = match store.get(layout::CONFIG, MAX_CONFIG).await {
            Err(Error::Missing { .. }) => {
                // If there are backups, the file is lost or has just been created. A new key must not
                // take its place.
                if !may_have_backups(&store).await? {
                    if !init {
                        return Err(Error::NoRepository(settings.location.to_string()));
                    }
                    let (passphrase, iterations) = (settings.new_passphrase(), tuning.kdf_iterations);
                    let file = blocking(move || config::create(passphrase.as_deref(), iterations)).await?;
                    put_once(&store, layout::CONFIG, file.into(), tuning.lock_expiry).await?;
                }
                store.get(layout::CONFIG, MAX_CONFIG).await?
            }
            result => result?,
        };
        let (config, passphrases) = (file.clone(), settings.passphrases());
        let codec = blocking(move || unlock(&file, &passphrases)).await?;
        Ok(Self { store, codec, config, tuning, lock_wait: settings.lock_wait })
    }

    /// Whether data and metadata are encrypted.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.codec, Codec::Encrypted(_))
    }

    /// Whether a deletion has shown that the bucket keeps deleted objects as older versions.
    pub fn keeps_versions(&self) -> bool {
        self.store.keeps_versions()
    }

    /// The sorted names of the complete backups, including damaged ones. It normally reads no manifest.
    pub async fn names(&self) -> Result<Vec<BackupName>> {
        self.names_in(layout::BACKUPS).await
    }

    /// [`Self::names`], each with a text that changes if its manifest is replaced.
    #[doc(hidden)]
    pub async fn names_with_versions(&self) -> Result<BTreeMap<BackupName, String>> {
        self.list_records(layout::BACKUPS).await
    }

    /// Reads every manifest.
    pub async fn list(&self) -> Result<Listing> {
        let mut listing = Listing::default();
        // In this order, a backup that completes meanwhile is seen at least once.
        let mut records = self.records::<Pending>(layout::PENDING).await?;
        while let Some(record) = records.try_next().await? {
            match record {
                Stored::Found(pending) => listing.incomplete.push(pending.backup),
                Stored::Damaged(damage) => listing.damaged.push(damage),
                Stored::Absent => {}
            }
        }
        let mut records = self.records::<Manifest>(layout::BACKUPS).await?;
        while let Some(record) = records.try_next().await? {
            match record {
                Stored::Found(manifest) => listing.backups.push(manifest.backup),
                Stored::Damaged(damage) => listing.damaged.push(damage),
                Stored::Absent => {}
            }
        }
        listing.backups.sort_by_key(age);
        listing.incomplete.retain(|pending| listing.backups.iter().all(|backup| backup.name != pending.name));
        Ok(listing)
    }

    /// Describes a complete backup.
    pub async fn describe(&self, name: &BackupName) -> Result<BackupInfo> {
        Ok(self.manifest(name).await?.backup)
    }

    /// Describes a backup that is in progress or can be resumed.
    pub async fn incomplete(&self, name: &BackupName) -> Result<Option<Incomplete>> {
        let Stored::Found(pending) = self.record::<Pending>(&layout::pending(name)).await? else { return Ok(None) };
        let manifest = self.record::<Manifest>(&layout::manifest(name)).await?;
        Ok(matches!(manifest, Stored::Absent).then_some(pending.backup))
    }

    pub(crate) async fn manifest(&self, name: &BackupName) -> Result<Manifest> {
        match self.record(&layout::manifest(name)).await? {
            Stored::Found(manifest) => Ok(manifest),
            Stored::Damaged(Damage { object, reason }) => Err(Error::Corrupt { object, reason }),
            Stored::Absent => Err(Error::NotFound(name.clone())),
        }
    }

    /// Fails if the repository's key has been lost or replaced since it was opened.
    pub async fn check_key(&self) -> Result<()> {
        match self.store.get(layout::CONFIG, MAX_CONFIG).await? == self.config {
            true => Ok(()),
            false => Err(Error::corrupt(layout::CONFIG, "another process has replaced it; run the command again")),
        }
    }

    /// Like [`Self::check_key`], but only for a directory. Writes succeed there even while its file system is unmounted.
    #[doc(hidden)]
    pub async fn check_mounted(&self) -> Result<()> {
        if self.store.may_be_unmounted() { self.check_key().await } else { Ok(()) }
    }

    pub(crate) async fn record<T: Record>(&self, path: &str) -> Result<Stored<T>> {
        let blob = self.store.get(path, max_blob(T::MAX_JSON)).await;
        match blob.and_then(|blob| T::decode(&self.codec, path, &blob).map_err(|why| Error::corrupt(path, why))) {
            Ok(record) => Ok(Stored::Found(record)),
            Err(Error::Missing { .. }) => Ok(Stored::Absent),
            Err(error) => Damage::from_error(error).map(Stored::Damaged),
        }
    }

    pub(crate) async fn put_record(&self, path: &str, record: &(impl Record + Sync)) -> Result<()> {
        self.store.put(path, record.encode(&self.codec, path)?).await
    }

    /// The records in a folder, in the order of their names.
    async fn records<T: Record>(&self, folder: &'static str) -> Result<BoxStream<'_, Result<Stored<T>>>> {
        let names = stream::iter(self.names_in(folder).await?);
        Ok(names.map(move |name| async move { self.record(&format!("{folder}/{name}")).await }).buffered(16).boxed())
    }

    async fn names_in(&self, folder: &str) -> Result<Vec<BackupName>> {
        Ok(self.list_records(folder).await?.into_keys().collect())
    }

    /// The names and versions in a folder, without the objects that Ballast has not written.
    pub(crate) async fn list_records(&self, folder: &str) -> Result<BTreeMap<BackupName, String>> {
        let mut records = BTreeMap::new();
        let mut entries = self.store.list(folder);
        while let Some(entry) = entries.try_next().await? {
            let Ok(name) = entry.name.parse::<BackupName>() else { continue };
            match self.is_stray(folder, name.as_str()).await {
                Ok(true) => {}
                Err(error) if !error.is_damage() => return Err(error),
                Ok(false) | Err(_) => _ = records.insert(name, entry.version()),
            }
        }
        Ok(records)
    }

    async fn is_stray(&self, folder: &str, name: &str) -> Result<bool> {
        if !stray::is_candidate(name) {
            return Ok(false);
        }
        let limit = max_blob(Manifest::MAX_JSON);
        let belongs_at = |path: &str, blob: &[u8]| self.codec.decode(path, blob, Manifest::MAX_JSON).is_ok();
        let path = format!("{folder}/{name}");
        let (blob, _) = self.store.get_range(&path, 0..limit as u64).await?;
        if belongs_at(&path, &blob) {
            return Ok(false);
        }
        if stray::is_system_file(name) || stray::is_document(name, &blob) {
            // A backup may have such a name, and have been damaged.
            let catalog = self.record::<Catalog>(layout::CATALOG).await?;
            return Ok(!matches!(catalog, Stored::Found(known) if known.records.contains_key(&path)));
        }
        // Without an intact original, a copy may be the only way to its data.
        let Some(original) = stray::original(name).map(|name| format!("{folder}/{name}")) else { return Ok(false) };
        Ok(belongs_at(&original, &blob) && belongs_at(&original, &self.store.get(&original, limit).await?))
    }

    pub(crate) fn packs(&self, volume: Id) -> Packs {
        Packs::new(self.store.clone(), self.codec.clone(), volume)
    }

    pub(crate) async fn lock(&self, volume: Id, kind: Kind, wait: Duration, progress: OnProgress<'_>) -> Result<Lease> {
        Lease::acquire(&self.store, volume, kind, self.tuning.lock_expiry, wait, progress).await
    }

    /// Keeps deletions away if the store is writable. Readers go on without a lock, so that read-only
    /// keys and full disks do not prevent a restore: a deletion can then fail them, but not mislead them.
    pub(crate) async fn lock_for_reading(&self, volume: Id, progress: OnProgress<'_>) -> Result<Option<Lease>> {
        match self.lock(volume, Kind::Use, self.lock_wait, progress).await {
            Ok(lease) => Ok(Some(lease)),
            Err(error @ Error::Locked(_)) => Err(error),
            Err(error) => {
                tracing::info!(%error, "reading the repository without a lock");
                Ok(None)
            }
        }
    }
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repository").field("encrypted", &self.is_encrypted()).finish_non_exhaustive()
    }
}

async fn may_have_backups(store: &Store) -> Result<bool> {
    let mut entries = store.list(layout::BACKUPS);
    while let Some(entry) = entries.try_next().await? {
        if !entry.name.starts_with('.') && !stray::is_system_file(&entry.name) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn unlock(file: &[u8], passphrases: &[String]) -> Result<Codec> {
    let mut attempts = passphrases.iter().map(|passphrase| config::open(file, Some(passphrase)));
    match attempts.find(|result| !matches!(result, Err(Error::WrongPassphrase))) {
        Some(result) => result,
        None if passphrases.is_empty() => config::open(file, None),
        None => Err(Error::WrongPassphrase),
    }
}

fn age(backup: &BackupInfo) -> (u64, u64) {
    (backup.snapshot.taken_ms, backup.created_ms)
}
