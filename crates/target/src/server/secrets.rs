//! Reads CHAP accounts from a directory with one file per key, as Kubernetes mounts a Secret of type
//! `kubernetes.io/iscsi-chap`. This keeps secrets out of command lines, environments and configuration.
//!
//! | file | credentials of | used for |
//! |---|---|---|
//! | `node.session.auth.username`, `.password` | the initiator | normal sessions |
//! | `node.session.auth.username_in`, `.password_in` | the target (mutual CHAP) | normal sessions |
//! | `discovery.sendtargets.auth.username`, ... `_in` | both | discovery sessions |
//!
//! The names follow open-iscsi's configuration. A byte order mark and surrounding blanks are ignored.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ballast_api::nvme::Key;
use ballast_input::{Keys, WarningLog, Warnings, text};

use crate::iscsi::login::{ChapAccount, Credentials, CredentialsError};

const SESSION: &str = "node.session.auth";
const DISCOVERY: &str = "discovery.sendtargets.auth";
const MAX_FILE_BYTES: usize = 4096;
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

/// Suppresses repeated warnings, because the directory is reloaded every few seconds.
static WARNINGS: WarningLog = WarningLog::new();

/// The accounts of a target process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accounts {
    /// The account for normal sessions.
    pub session: Arc<ChapAccount>,
    /// The account for discovery sessions. `None` allows unauthenticated discovery.
    pub discovery: Option<Arc<ChapAccount>>,
}

/// A failure to read the accounts from a directory.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error, or the invalid file name.
        source: io::Error,
    },
    /// A username lacks its password, a password lacks its username, or the required account is absent.
    #[error("{}: the file is missing; a CHAP account needs a username and a password", .0.display())]
    Missing(PathBuf),
    /// A file is not valid UTF-8. Initiators accept usernames and secrets only as text.
    #[error("{}: not valid UTF-8", .0.display())]
    Text(PathBuf),
    /// The account cannot be used.
    #[error("{}: {source}", directory.display())]
    Credentials {
        /// The directory of the account's files.
        directory: PathBuf,
        /// The rule that the credentials violate.
        source: CredentialsError,
    },
}

/// Reads the accounts in a directory. The session account is required, so that a mistake cannot
/// disable CHAP.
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
        // If a secret reaches the minimum length only with its spaces, the spaces are intentional.
        let clean = |name: &str, secret: &str| {
            Credentials::new(text::trim(name), text::trim(secret)).or_else(|_| Credentials::new(name, secret))
        };
        let account = || {
            let target = target.map(|[name, secret]| clean(&name, &secret)).transpose()?;
            let account = ChapAccount::new(clean(&name, &secret)?, target)?;
            // An initiator that reads the same Secret may keep the spaces.
            Ok(account.with_alternative(Credentials::new(name, secret).ok()))
        };
        let unusable = |source| SecretsError::Credentials { directory: self.directory.to_owned(), source };
        account().map(|account| Some(Arc::new(account))).map_err(unusable)
    }

    /// Reads a username and its secret. `suffix` is `_in` for the target's credentials.
    fn pair(&self, prefix: &str, suffix: &str) -> Result<Option<[String; 2]>, SecretsError> {
        let [name_key, secret_key] = ["username", "password"].map(|key| format!("{prefix}.{key}{suffix}"));
        match (self.text(&name_key)?, self.text(&secret_key)?) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(SecretsError::Missing(self.directory.join(name_key))),
            (Some(_), None) => Err(SecretsError::Missing(self.directory.join(secret_key))),
            (Some(name), Some(secret)) => {
                // A malformed key would lock out every NVMe host.
                Key::of_secret(text::trim(&secret).as_bytes()).map_err(|error| SecretsError::Read {
                    path: self.directory.join(secret_key),
                    source: io::Error::new(ErrorKind::InvalidData, error),
                })?;
                Ok(Some([name, secret]))
            }
        }
    }

    fn text(&self, key: &str) -> Result<Option<String>, SecretsError> {
        let Some(path) = self.names.get(key).map(|name| self.directory.join(name)) else { return Ok(None) };
        match text::read(&path, MAX_FILE_BYTES) {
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
    fn session_and_discovery_accounts_are_read_from_files() {
        let files = [
            ("node.session.auth.username", "user\n"),
            ("node.session.auth.password", "initiator-secret\n"),
            ("node.session.auth.username_in", "me"),
            ("node.session.auth.password_in", "the-target-secret"),
        ];
        let accounts = read_accounts(directory(&files).path()).unwrap();
        let account = |name: &str, secret: &str| Credentials::new(name, secret).unwrap();
        let expected = ChapAccount::new(account("user", "initiator-secret"), Some(account("me", "the-target-secret")));
        assert_eq!(accounts, Accounts { session: Arc::new(expected.unwrap()), discovery: None });

        let discovery = [
            ("discovery.sendtargets.auth.username", "finder"),
            ("discovery.sendtargets.auth.password", "discovery-secret"),
        ];
        let accounts = read_accounts(directory(&[&files[..2], &discovery[..]].concat()).path()).unwrap();
        let expected = ChapAccount::new(account("finder", "discovery-secret"), None).unwrap();
        assert_eq!(accounts.discovery, Some(Arc::new(expected)));
    }

    #[test]
    fn a_truncated_nvme_key_is_refused() {
        let key = Key::of_secret(b"initiator-secret").unwrap().to_text();
        let read = |secret: &str| {
            let files = [("node.session.auth.username", "user"), ("node.session.auth.password", secret)];
            read_accounts(directory(&files).path())
        };
        read(&format!("{key}\n")).unwrap();
        assert!(matches!(read(&key[..key.len() - 1]), Err(SecretsError::Read { .. })));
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
        assert_eq!(read("user \n", "initiator-secret  \n"), clean.with_alternative(Some(as_written)));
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
    fn errors_name_the_problem_without_revealing_the_secret() {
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
