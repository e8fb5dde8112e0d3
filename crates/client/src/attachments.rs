//! The CHAP users that may log in to a device, one for each node that it is attached to.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

/// The list shares one log record with the reservations, which bounds its size.
const MAX_USERS: usize = 32;
const MAX_USER_BYTES: usize = 36;

/// A versioned list of users and their secrets. An empty list refuses all logins.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachments {
    version: u64,
    secrets: BTreeMap<String, [u8; 16]>,
}

/// A failure to build a new list.
#[derive(Debug, thiserror::Error)]
pub enum AttachmentsError {
    /// Too many users, or a malformed name.
    #[error("users must list at most {MAX_USERS} names of 1 to {MAX_USER_BYTES} printable ASCII characters")]
    Users,
    /// The system's random number generator failed.
    #[error("cannot generate a CHAP secret: {0}")]
    Random(#[from] getrandom::Error),
}

impl Attachments {
    /// The number of replacements so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The next version. Users that stay keep their secrets; new users get random ones.
    pub fn replaced_by(&self, users: &[String]) -> Result<Self, AttachmentsError> {
        let valid =
            |user: &String| (1..=MAX_USER_BYTES).contains(&user.len()) && user.bytes().all(|b| b.is_ascii_graphic());
        if users.len() > MAX_USERS || !users.iter().all(valid) {
            return Err(AttachmentsError::Users);
        }
        let mut secrets = BTreeMap::new();
        for user in users {
            let mut fresh = [0; 16];
            getrandom::fill(&mut fresh)?;
            secrets.insert(user.clone(), self.secrets.get(user).copied().unwrap_or(fresh));
        }
        Ok(Self { version: self.version + 1, secrets })
    }

    /// Each user and its secret, in the form used to configure an initiator.
    pub fn credentials(&self) -> impl Iterator<Item = (String, String)> {
        self.secrets.iter().map(|(user, secret)| (user.clone(), HEXLOWER.encode(secret)))
    }

    /// This version without the users that `next` drops.
    pub(crate) fn limited_to(&self, next: &Self) -> Self {
        let mut limited = self.clone();
        limited.secrets.retain(|user, _| next.secrets.contains_key(user));
        limited
    }

    /// Whether `user` is in the list. `None`, a session that logged in without CHAP, never is.
    pub fn admits(&self, user: Option<&str>) -> bool {
        user.is_some_and(|user| self.secrets.contains_key(user))
    }
}
