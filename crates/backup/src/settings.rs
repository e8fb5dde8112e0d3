//! Where a repository is, and how to reach it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ballast_input::text;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::role::CloudRole;
use crate::traffic::{Meter, Traffic};

/// Leaves room for the repository's own paths in S3's limit of 1024 bytes.
const MAX_PREFIX: usize = 700;

/// A bucket and prefix, or a directory.
#[derive(Clone, Debug, Eq)]
pub struct Location {
    pub(crate) place: Place,
    /// The place with the blanks around its text, if that is another one. Earlier releases kept them.
    pub(crate) literal: Option<Place>,
}

impl PartialEq for Location {
    fn eq(&self, other: &Self) -> bool {
        self.place == other.place
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Bucket { provider: Provider, bucket: String, prefix: String },
    Directory(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

impl Provider {
    pub(crate) fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }

    fn of(scheme: &str) -> Option<Self> {
        [Self::S3, Self::Google, Self::Azure]
            .into_iter()
            .find(|provider| scheme.eq_ignore_ascii_case(provider.scheme()))
    }
}

impl Location {
    /// Parses `s3://BUCKET[/PREFIX]`, the same with `gs://` or `az://`, `file:///DIRECTORY`, or a path, which is made absolute.
    /// Nothing is percent-decoded. Blanks around the text count only if a repository exists under the name
    /// with them. A new one whose name ends with a space needs a slash after it.
    pub fn parse(url: &str) -> Result<Self> {
        let place = Place::parse(text::trim(url))?;
        Ok(Self { literal: Place::parse(url).ok().filter(|literal| *literal != place), place })
    }

    /// The directory, unless this is a bucket.
    pub fn path(&self) -> Option<&Path> {
        match &self.place {
            Place::Directory(path) => Some(path),
            Place::Bucket { .. } => None,
        }
    }

    /// Whether this is a directory rather than a bucket.
    pub fn is_directory(&self) -> bool {
        matches!(self.place, Place::Directory(_))
    }
}

impl Place {
    fn parse(url: &str) -> Result<Self> {
        // The URL is not repeated, because a mistaken one may contain a key.
        let invalid = |why: &str| Err(Error::Invalid(format!("invalid repository: {why}")));
        if url.is_empty() || url.len() > 4096 || url.contains(char::is_control) {
            return invalid("it must have 1 to 4096 bytes and no control characters");
        }
        match url.split_once(':') {
            Some((scheme, rest)) if let Some(provider) = Provider::of(scheme).filter(|_| rest.starts_with("//")) => {
                let (bucket, prefix) = rest[2..].split_once('/').unwrap_or((&rest[2..], ""));
                let prefix = prefix.trim_end_matches('/');
                if !is_word(bucket, 255) {
                    return invalid("a bucket name consists of letters, digits, '.', '_' and '-'");
                }
                if prefix.len() > MAX_PREFIX
                    || prefix.starts_with('/')
                    || object_store::path::Path::parse(prefix).is_err()
                {
                    return invalid("a prefix has at most 700 bytes and no empty, '.' or '..' parts");
                }
                Ok(Self::Bucket { provider, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
            }
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("file") && rest.starts_with("///") => {
                Ok(Self::directory(Path::new(&rest[2..])))
            }
            Some((scheme, _)) if scheme.eq_ignore_ascii_case("pvc") => {
                invalid("pvc:// works only in a VolumeBackupLocation")
            }
            // A mistyped URL must not become a local directory.
            Some((scheme, _)) if !scheme.contains('/') => {
                invalid("expected s3://BUCKET[/PREFIX], the same with gs:// or az://, file:///DIRECTORY or a path")
            }
            _ => match std::path::absolute(url) {
                Ok(path) => Ok(Self::directory(&path)),
                Err(error) => invalid(&format!("cannot resolve the path: {error}")),
            },
        }
    }

    /// Without repeated and trailing slashes, so that one directory has one spelling.
    fn directory(path: &Path) -> Self {
        Self::Directory(path.components().collect())
    }
}

/// Whether `text` can stand in a host name or URL path as it is.
pub(crate) fn is_word(text: &str, max_len: usize) -> bool {
    text.len() <= max_len
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = match &self.place {
            Place::Bucket { provider, bucket, prefix } if prefix.is_empty() => {
                format!("{}://{bucket}", provider.scheme())
            }
            Place::Bucket { provider, bucket, prefix } => format!("{}://{bucket}/{prefix}", provider.scheme()),
            Place::Directory(path) => path.display().to_string(),
        };
        write!(f, "{url}{}", if url.ends_with(text::is_blank) { "/" } else { "" })
    }
}

/// Where the bucket's name goes in a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Addressing {
    /// `https://HOST/BUCKET/KEY`
    #[default]
    Path,
    /// `https://BUCKET.HOST/KEY`
    VirtualHost,
}

impl std::str::FromStr for Addressing {
    type Err = Error;

    fn from_str(style: &str) -> Result<Self> {
        match ballast_input::fold(style).as_str() {
            "path" => Ok(Self::Path),
            "virtual" | "virtualhost" | "virtualhosted" => Ok(Self::VirtualHost),
            _ => Err(Error::Invalid("the addressing style must be path or virtual-host".to_owned())),
        }
    }
}

/// Fixed keys. For Azure, they are the account's name and its key. For Google, the secret is a service account's key.
#[derive(Clone)]
pub struct Credentials {
    /// As in `AWS_ACCESS_KEY_ID`.
    pub access_key_id: String,
    /// As in `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: String,
    /// As in `AWS_SESSION_TOKEN`, for temporary keys.
    pub session_token: Option<String>,
}

impl Credentials {
    /// Reads the three variables. Returns `None` unless both keys are set.
    pub fn from_env() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Some(Self {
            access_key_id: variable("AWS_ACCESS_KEY_ID")?,
            secret_access_key: variable("AWS_SECRET_ACCESS_KEY")?,
            session_token: variable("AWS_SESSION_TOKEN"),
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// Everything that is needed to open a repository. A directory ignores the S3 settings.
#[derive(Clone)]
#[non_exhaustive]
pub struct Settings {
    /// The bucket or directory.
    pub location: Location,
    /// The server's URL, with `https://` or `http://`. The default is that of AWS, Google or Azure.
    pub endpoint: Option<String>,
    /// The S3 region. The default is `us-east-1`.
    pub region: Option<String>,
    /// Required for a bucket, unless there is a `role`.
    pub credentials: Option<Credentials>,
    /// Used instead of `credentials`. Without it, no metadata service is ever contacted.
    pub role: Option<CloudRole>,
    /// CA certificates in PEM format, or the server's own. They are trusted instead of the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// Required for an encrypted repository, and refused for a plaintext one. Line breaks at its end
    /// are ignored, so that a file, a variable and a Kubernetes Secret all give the same passphrase.
    pub passphrase: Option<String>,
    /// How long to wait for another process's lock.
    pub lock_wait: Duration,
    /// Where the bucket's name goes in a request.
    pub addressing: Addressing,
    /// The URL of an HTTP proxy. The default comes from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
    pub proxy: Option<String>,
    /// How long to retry while the S3 server is unavailable. The default is ten minutes, or 20 s as long
    /// as no connection to it has been made.
    pub retry_for: Option<Duration>,
    pub(crate) meter: Arc<Meter>,
}

impl Settings {
    /// Settings without credentials or a passphrase, which wait two minutes for a lock.
    pub fn new(location: Location) -> Self {
        Self {
            location,
            endpoint: None,
            region: None,
            credentials: None,
            role: None,
            ca_pem: None,
            passphrase: None,
            lock_wait: Duration::from_secs(120),
            addressing: Addressing::Path,
            proxy: None,
            retry_for: None,
            meter: Arc::default(),
        }
    }

    /// The traffic of all repositories that were opened with these settings or a clone of them.
    pub fn traffic(&self) -> Traffic {
        self.meter.read()
    }

    /// The passphrase of a new repository. Nobody would repeat the blanks around it, so they are not part of it.
    pub(crate) fn new_passphrase(&self) -> Option<String> {
        let written = self.passphrases().into_iter().next()?;
        Some(Some(text::trim(&written)).filter(|trimmed| !trimmed.is_empty()).unwrap_or(&written).to_owned())
    }

    /// The spellings that an existing repository may have been created with. It is empty without a passphrase.
    pub(crate) fn passphrases(&self) -> Vec<String> {
        let Some(written) = &self.passphrase else { return Vec::new() };
        let clean = written.trim_start_matches(text::BOM).trim_end_matches(['\r', '\n']);
        let mut all = vec![clean.to_owned(), text::trim(clean).to_owned(), format!("{}{clean}", text::BOM)];
        all.dedup();
        all
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("location", &self.location).finish_non_exhaustive()
    }
}

/// Constants that tests scale down.
#[derive(Clone, Debug)]
pub(crate) struct Tuning {
    /// A pack is closed before it exceeds this size.
    pub(crate) pack_bytes: usize,
    /// Runs up to this size are rewritten for any amount of garbage.
    pub(crate) cheap_rewrite_bytes: u64,
    /// A lock that was not renewed for this long is void. All clients must agree on it.
    pub(crate) lock_expiry: Duration,
    pub(crate) kdf_iterations: u32,
    /// An S3 request is repeated after this time without progress.
    pub(crate) stall_timeout: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            pack_bytes: 16 << 20,
            cheap_rewrite_bytes: 64 << 20,
            lock_expiry: Duration::from_secs(60),
            kdf_iterations: 600_000,
            stall_timeout: Duration::from_secs(60),
        }
    }
}
