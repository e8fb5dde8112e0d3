//! The contents of a location on a PVC, which a Job prints for the operator.
//!
//! Every backup is named. Descriptions are included as far as they fit, starting with those that were asked for.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;

use ballast_backup::{BackupInfo, BackupName, Error, Repository, Settings};
use ballast_standby::Catalog;
use serde::{Deserialize, Serialize};

use super::CallError;

/// By default, the kubelet rotates a log at 10 MiB.
pub(crate) const MAX_BYTES: usize = 8 << 20;
/// The container runtime adds a timestamp to each line.
const LINE_OVERHEAD: usize = 80;
const DESCRIPTION_BYTES: usize = 3 << 20;
const MARK: &str = "listing: ";

/// What a caller needs from a listing.
#[derive(Clone, Copy)]
pub(crate) enum Query<'a> {
    Names,
    Backup(&'a BackupName),
    Prefix(&'a str),
}

/// Lists one location.
#[tonic::async_trait]
pub(crate) trait Lister: Send + Sync {
    /// A listing that is recent and detailed enough for the query.
    async fn listing(&self, query: Query<'_>) -> Result<Arc<Listing>, CallError>;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    Described(Box<BackupInfo>),
    Unreadable,
    Omitted,
}

#[derive(Serialize, Deserialize)]
enum Line {
    Backup(BackupName, Entry),
    Damaged(BackupName),
    End { lines: usize, has_repository: bool },
}

#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) has_repository: bool,
    pub(crate) backups: BTreeMap<BackupName, Entry>,
    /// Backups with recorded damage in their data.
    pub(crate) damaged: Vec<BackupName>,
}

/// The work of the Job. It describes at least the backups whose names start with `prefix`.
pub(crate) async fn print(settings: &Settings, prefix: Option<&str>) -> Result<(), Error> {
    let text = Listing::read(settings, prefix, DESCRIPTION_BYTES).await?.encode()?;
    std::io::stdout().write_all(text.as_bytes()).map_err(internal)
}

fn internal(error: impl ToString) -> Error {
    Error::Internal(error.to_string())
}

impl Listing {
    async fn read(settings: &Settings, prefix: Option<&str>, mut budget: usize) -> Result<Self, Error> {
        let repository = match Repository::open(settings).await {
            Err(Error::NoRepository(_)) => return Ok(Self::default()),
            repository => repository?,
        };
        let is_wanted = |name: &BackupName| prefix.is_some_and(|prefix| name.as_str().starts_with(prefix));
        let mut names = repository.names().await?;
        names.sort_by_key(|name| !is_wanted(name));
        let mut backups = BTreeMap::new();
        for name in names {
            let entry = if budget == 0 && !is_wanted(&name) {
                Entry::Omitted
            } else {
                match repository.describe(&name).await {
                    Ok(backup) => Entry::Described(Box::new(backup)),
                    Err(Error::NotFound(_)) => continue,
                    Err(error) if error.is_damage() => Entry::Unreadable,
                    Err(error) => return Err(error),
                }
            };
            budget = budget.saturating_sub(serde_json::to_vec(&entry).map_err(internal)?.len());
            backups.insert(name, entry);
        }
        Ok(Self { has_repository: true, backups, damaged: repository.damaged_backups().await? })
    }

    pub(crate) fn encode(self) -> Result<String, Error> {
        let lines = self.backups.len() + self.damaged.len();
        let end = Line::End { lines, has_repository: self.has_repository };
        let backups = self.backups.into_iter().map(|(name, entry)| Line::Backup(name, entry));
        let mut text = String::new();
        for line in backups.chain(self.damaged.into_iter().map(Line::Damaged)).chain([end]) {
            text.extend([MARK, serde_json::to_string(&line).map_err(internal)?.as_str(), "\n"]);
        }
        if text.len() + lines * LINE_OVERHEAD > MAX_BYTES {
            return Err(Error::Invalid(String::from(
                "the listing exceeds 8 MiB; delete backups or use more locations",
            )));
        }
        Ok(text)
    }

    /// `None` unless the log holds every line.
    pub(crate) fn decode(log: &str) -> Option<Self> {
        let mut listing = Self::default();
        for line in log.lines().filter_map(|line| line.strip_prefix(MARK)) {
            match serde_json::from_str::<Line>(line).ok()? {
                Line::Backup(name, entry) => _ = listing.backups.insert(name, entry),
                Line::Damaged(name) => listing.damaged.push(name),
                Line::End { lines, has_repository } => {
                    listing.has_repository = has_repository;
                    return (lines == listing.backups.len() + listing.damaged.len()).then_some(listing);
                }
            }
        }
        None
    }

    /// Whether no description with this prefix was omitted.
    pub(crate) fn covers(&self, prefix: &str) -> bool {
        !self.backups.iter().any(|(name, entry)| matches!(entry, Entry::Omitted) && name.as_str().starts_with(prefix))
    }

    pub(super) fn describe(&self, url: &str, name: &BackupName) -> Result<BackupInfo, Error> {
        self.check(url, name.as_str())?;
        match self.backups.get(name) {
            Some(Entry::Described(backup)) => Ok(BackupInfo::clone(backup)),
            Some(_) => Err(Error::Corrupt { object: format!("backups/{name}"), reason: String::from("unreadable") }),
            None => Err(Error::NotFound(name.clone())),
        }
    }

    pub(super) fn catalog(&self, url: &str, prefix: &str) -> Result<Catalog, Error> {
        self.check(url, prefix)?;
        let (mut readable, mut unreadable) = (Vec::new(), Vec::new());
        for (name, entry) in self.backups.iter().filter(|(name, _)| name.as_str().starts_with(prefix)) {
            match entry {
                Entry::Described(backup) => readable.push(BackupInfo::clone(backup)),
                _ => unreadable.push(name.clone()),
            }
        }
        Ok(Catalog::from_iter(readable).with_damaged(unreadable))
    }

    fn check(&self, url: &str, prefix: &str) -> Result<(), Error> {
        if !self.has_repository {
            return Err(Error::NoRepository(url.to_owned()));
        }
        if self.covers(prefix) { Ok(()) } else { Err(internal("the listing omits a requested backup")) }
    }
}

#[cfg(test)]
mod tests {
    use ballast_backup::Location;

    use super::*;

    #[tokio::test]
    async fn a_listing_describes_what_was_asked_for_and_is_never_read_in_part() {
        let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../backup/fixtures/format-1/plain");
        let settings = Settings::new(Location::parse(fixture).unwrap());
        let log = Listing::read(&settings, Some("fixture-3"), 1).await.unwrap().encode().unwrap();
        let listing = Listing::decode(&format!("WARN slow\n{log}")).unwrap();
        assert_eq!(listing.backups.len(), 2);
        assert_eq!(listing.catalog("pvc://a", "fixture-3").unwrap().backups().count(), 1);
        assert!(listing.catalog("pvc://a", "fixture").is_err());
        assert!(Listing::decode(log.split_once('\n').unwrap().1).is_none());
        assert!(Listing::decode(log.trim_end().rsplit_once('\n').unwrap().0).is_none());
        assert!(matches!(Listing::default().catalog("pvc://a", ""), Err(Error::NoRepository(_))));
    }
}
