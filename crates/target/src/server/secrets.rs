//! CHAP accounts as files: a directory with one file a key, as Kubernetes mounts a Secret of the type
//! `kubernetes.io/iscsi-chap`. So secrets stand in no command line, no environment and no configuration.
//!
//! | file | whose | for |
//! |---|---|---|
//! | `node.session.auth.username`, `.password` | the initiator's | sessions with targets |
//! | `node.session.auth.username_in`, `.password_in` | the target's (mutual CHAP) | the same |
//! | `discovery.sendtargets.auth.username`, ... `_in` | both | discovery sessions |
//!
//! The names are those of open-iscsi's configuration. A byte order mark, and blanks around a value, do not count.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ballast_input::{Keys, WarningLog, Warnings, text};

use crate::iscsi::login::{ChapAccount, Credentials, CredentialsError};

const SESSION: &str = "node.session.auth";
const DISCOVERY: &str = "discovery.sendtargets.auth";
const MAX_FILE: usize = 4096;
const FILES: Keys = Keys::new(
    "file",
    &[
        "node.session.auth.username",
        "node.session.auth.password",
        "node.session.auth.username_in",
        "node.session.auth.password_in",
        "discovery.sendtargets.auth.username",
        "discovery.sendtargets.auth.password",
        "discovery.sendtargets.auth.username_in",
        "discovery.sendtargets.auth.password_in",
    ],
)
.safety(&["username", "password"]);

/// The directory is read again every few seconds.
static WARNINGS: WarningLog = WarningLog::new();

/// The accounts of a target process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accounts {
    /// For sessions with targets.
    pub session: Arc<ChapAccount>,
    /// For discovery sessions; without it everybody may ask which targets there are.
    pub discovery: Option<Arc<ChapAccount>>,
}

/// Why a directory gives no accounts.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A name without a secret, the other way round, or no account at all.
    #[error("{}: the file is missing; a CHAP account needs a username and a password", .0.display())]
    Missing(PathBuf),
    /// Names and secrets are text here, because initiators take them so.
    #[error("{}: not valid UTF-8", .0.display())]
    Text(PathBuf),
    /// The account cannot be used.
    #[error("{}: {source}", directory.display())]
    Credentials {
        /// Where.
        directory: PathBuf,
        /// Why.
        source: CredentialsError,
    },
}

/// Reads a directory. It must have the account for sessions, so that a mistake cannot turn CHAP off.
pub fn read_accounts(directory: &Path) -> Result<Accounts, SecretsError> {
    let required = directory.join(format!("{SESSION}.username"));
    let names = text::file_names(directory).map_err(|source| SecretsError::Read { path: required.clone(), source })?;
    let mut warnings = Warnings::default();
    let names = FILES.select(&names.iter().map(String::as_str).collect::<Vec<_>>(), &mut warnings);
    WARNINGS.report(directory, warnings);
    let names = names.map_err(|error| SecretsError::Read {
        path: directory.to_owned(),
        source: io::Error::new(ErrorKind::InvalidInput, error),
    })?;
    let files = Files { directory, names };
    let session = files.account(SESSION)?;
    let session = session.ok_or(SecretsError::Missing(required))?;
    Ok(Accounts { session, discovery: files.account(DISCOVERY)? })
}

struct Files<'a> {
    directory: &'a Path,
    /// The file of each key.
    names: BTreeMap<&'static str, &'a str>,
}

impl Files<'_> {
    fn account(&self, prefix: &str) -> Result<Option<Arc<ChapAccount>>, SecretsError> {
        let (initiator, target) = (self.pair(prefix, "")?, self.pair(prefix, "_in")?);
        let Some([name, secret]) = initiator else {
            let missing = SecretsError::Missing(self.directory.join(format!("{prefix}.username")));
            return if target.is_some() { Err(missing) } else { Ok(None) };
        };
        // A secret that is long enough only with its spaces has them on purpose.
        let clean = |name: &str, secret: &str| {
            Credentials::new(text::trim(name), text::trim(secret)).or_else(|_| Credentials::new(name, secret))
        };
        let account = || {
            let target = target.map(|[name, secret]| clean(&name, &secret)).transpose()?;
            let account = ChapAccount::new(clean(&name, &secret)?, target)?;
            // An initiator that reads the same Secret may keep the spaces.
            Ok(account.also(Credentials::new(name, secret).ok()))
        };
        let unusable = |source| SecretsError::Credentials { directory: self.directory.to_owned(), source };
        account().map(|account| Some(Arc::new(account))).map_err(unusable)
    }

    /// A name and its secret.
    fn pair(&self, prefix: &str, side: &str) -> Result<Option<[String; 2]>, SecretsError> {
        let [name_key, secret_key] = ["username", "password"].map(|key| format!("{prefix}.{key}{side}"));
        match (self.text(&name_key)?, self.text(&secret_key)?) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(SecretsError::Missing(self.directory.join(name_key))),
            (Some(_), None) => Err(SecretsError::Missing(self.directory.join(secret_key))),
            (Some(name), Some(secret)) => Ok(Some([name, secret])),
        }
    }

    fn text(&self, key: &str) -> Result<Option<String>, SecretsError> {
        let Some(path) = self.names.get(key).map(|name| self.directory.join(name)) else { return Ok(None) };
        match text::read(&path, MAX_FILE) {
            Ok(text) => Ok(Some(text.trim_end_matches(['\n', '\r']).to_owned())),
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(SecretsError::Text(path)),
            Err(source) => Err(SecretsError::Read { path, source }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        directory
    }

    #[test]
    fn what_a_secret_says() {
        let files = [
            ("node.session.auth.username", "user\n"),
            ("node.session.auth.password", "initiator-secret\n"),
            ("node.session.auth.username_in", "me"),
            ("node.session.auth.password_in", "the-target-secret"),
        ];
        let accounts = read_accounts(directory(&files).path()).unwrap();
        let account = |name: &str, secret: &str| Credentials::new(name, secret).unwrap();
        let wanted = ChapAccount::new(account("user", "initiator-secret"), Some(account("me", "the-target-secret")));
        assert_eq!(accounts, Accounts { session: Arc::new(wanted.unwrap()), discovery: None });

        let discovery = [
            ("discovery.sendtargets.auth.username", "finder"),
            ("discovery.sendtargets.auth.password", "discovery-secret"),
        ];
        let accounts = read_accounts(directory(&[&files[..2], &discovery[..]].concat()).path()).unwrap();
        let wanted = ChapAccount::new(account("finder", "discovery-secret"), None).unwrap();
        assert_eq!(accounts.discovery, Some(Arc::new(wanted)));
    }

    #[test]
    fn a_byte_order_mark_and_stray_spaces_give_the_clean_account() {
        let read = |name, secret| {
            let files = [("Node.Session.Auth.Username", name), ("node.session.auth.password", secret)];
            ChapAccount::clone(&read_accounts(directory(&files).path()).unwrap().session)
        };
        let credentials = |name: &str, secret: &str| Credentials::new(name, secret).unwrap();
        let clean = ChapAccount::new(credentials("user", "initiator-secret"), None).unwrap();
        assert_eq!(read("\u{feff}user\r\n", "\u{feff}initiator-secret\r\n"), clean);
        let as_written = credentials("user ", "initiator-secret  ");
        assert_eq!(read("user \n", "initiator-secret  \n"), clean.also(Some(as_written)));
    }

    #[test]
    fn a_misspelt_file_does_not_leave_discovery_open() {
        let files = [
            ("node.session.auth.username", "user"),
            ("node.session.auth.password", "initiator-secret"),
            ("discovery.sendtarget.auth.username", "finder"),
            ("discovery.sendtarget.auth.password", "discovery-secret"),
        ];
        let error = read_accounts(directory(&files).path()).unwrap_err().to_string();
        assert!(error.contains("nearest known name is discovery.sendtargets.auth.password"), "{error}");
    }

    #[test]
    fn what_is_missing_or_wrong_is_told_without_the_secret() {
        let error = |files: &[(&str, &str)]| read_accounts(directory(files).path()).unwrap_err().to_string();
        let (name, secret) = ("node.session.auth.username", "node.session.auth.password");
        assert!(error(&[]).contains(name));
        assert!(error(&[(name, "user")]).contains(secret));
        assert!(error(&[(secret, "initiator-secret")]).contains(name));
        let short = error(&[(name, "user"), (secret, "short")]);
        assert!(short.contains("5 bytes") && !short.contains("short\""), "{short}");
        let same = [("node.session.auth.username_in", "me"), ("node.session.auth.password_in", "initiator-secret")];
        let same = error(&[&[(name, "user"), (secret, "initiator-secret")], &same[..]].concat());
        assert!(same.contains("the same") && !same.contains("initiator-secret"), "{same}");
    }
}
