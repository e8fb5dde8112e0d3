//! Backup names.

use std::fmt;

use serde::{Deserialize, Serialize};

const MAX_LEN: usize = 200;

/// The text is not a [`BackupName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a backup name has 1 to {MAX_LEN} letters, digits, '.', '_' and '-', and starts with a letter or digit")]
pub struct InvalidName;

/// The name of a backup, unique in its repository: 1 to 200 letters, digits, `.`, `_` and `-`,
/// starting with a letter or digit. It is part of an object's path, so it is never encrypted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BackupName(String);

impl BackupName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for BackupName {
    type Error = InvalidName;

    fn try_from(name: String) -> Result<Self, InvalidName> {
        let valid = name.len() <= MAX_LEN
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if valid { Ok(Self(name)) } else { Err(InvalidName) }
    }
}

impl From<BackupName> for String {
    fn from(name: BackupName) -> Self {
        name.0
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
