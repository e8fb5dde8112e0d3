//! The paths of objects, relative to the repository.

use std::fmt;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::Malformed;
use crate::name::BackupName;

pub(crate) const CONFIG: &str = "repository.json";
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const PENDING: &str = "pending";
pub(crate) const DATA: &str = "data";
pub(crate) const CLEANUP: &str = "cleanup";
pub(crate) const CATALOG: &str = "catalog";
pub(crate) const DAMAGE: &str = "damage";
pub(crate) const JOURNALS: &str = "journal";
pub(crate) const LOCKS: &str = "locks";

/// Identifies a volume, a run or a lock, in 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Id(pub(crate) [u8; 16]);

impl Id {
    pub(crate) fn random() -> Self {
        Self(uuid::Uuid::new_v4().into_bytes())
    }

    /// The first 16 bytes of a SHA-256 digest or HMAC.
    pub(crate) fn from_digest(digest: &[u8]) -> Self {
        Self(std::array::from_fn(|index| digest[index]))
    }

    /// The start of the SHA-256 digest of `bytes`.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self::from_digest(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl TryFrom<String> for Id {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        Self::parse(&text).ok_or(Malformed("invalid id"))
    }
}

impl From<Id> for String {
    fn from(id: Id) -> Self {
        id.to_string()
    }
}

/// One pack of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct PackId {
    pub(crate) run: Id,
    pub(crate) number: u32,
}

pub(crate) fn manifest(name: &BackupName) -> String {
    format!("{BACKUPS}/{name}")
}

pub(crate) fn pending(name: &BackupName) -> String {
    format!("{PENDING}/{name}")
}

/// The folder and name in the path of a manifest or pending record.
pub(crate) fn parse_record(path: &str) -> Option<(&str, BackupName)> {
    let (folder, name) = path.split_once('/').filter(|(folder, _)| [BACKUPS, PENDING].contains(folder))?;
    Some((folder, BackupName::try_from(name.to_owned()).ok()?))
}

pub(crate) fn cleanup(volume: Id) -> String {
    format!("{CLEANUP}/{volume}")
}

pub(crate) fn packs(volume: Id) -> String {
    format!("{DATA}/{volume}")
}

pub(crate) fn pack(volume: Id, run: Id, number: u32) -> String {
    format!("{DATA}/{volume}/{run}-{number:08}")
}

pub(crate) fn segments(journal: Id) -> String {
    format!("{JOURNALS}/{journal}")
}

pub(crate) fn journal_packs(journal: Id) -> String {
    format!("journal-data/{journal}")
}

pub(crate) fn journal_pack(journal: Id, run: Id, number: u32) -> String {
    format!("{}/{run}-{number:08}", journal_packs(journal))
}

pub(crate) fn damaged_packs(volume: Id) -> String {
    format!("{DAMAGE}/{volume}")
}

pub(crate) fn damaged_pack(volume: Id, PackId { run, number }: PackId) -> String {
    format!("{DAMAGE}/{volume}/{run}-{number:08}")
}

/// The path that marks `object` as damaged, if that is a pack.
pub(crate) fn damage_marker(object: &str) -> Option<String> {
    Some(format!("{DAMAGE}/{}", object.strip_prefix(DATA)?.strip_prefix('/')?))
}

/// The run and number in the last part of a pack's path.
pub(crate) fn parse_pack(file: &str) -> Option<(Id, u32)> {
    let (run, digits) = file.split_once('-')?;
    let number: u32 = digits.parse().ok()?;
    (format!("{number:08}") == digits).then_some((Id::parse(run)?, number))
}
