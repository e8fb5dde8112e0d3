//! Arguments that select a backup repository, and the commands that need nothing else.

use std::env::{self, VarError};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use ballast_backup::{BackupName, Credentials, Location, Settings};
use clap::Args;

use crate::output::Format;

const PASSPHRASE_VARIABLE: &str = "BALLAST_BACKUP_PASSPHRASE";

/// Selects a repository. Secrets come from files and the environment, never from the command line.
#[derive(Clone, Debug, Args)]
pub(crate) struct RepositoryArgs {
    /// Backup repository: s3://BUCKET[/PREFIX] or a directory. S3 keys are read from AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN
    #[arg(long, short = 'r', env = "BALLAST_BACKUP_REPOSITORY", hide_env_values = true, value_name = "URL")]
    pub(crate) repository: String,
    /// S3 server, with https:// or http:// [default: AWS]
    #[arg(long, env = "AWS_ENDPOINT_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// S3 region [default: us-east-1]
    #[arg(long, env = "AWS_REGION")]
    pub(crate) region: Option<String>,
    /// CA certificates (PEM) to trust for the S3 server, instead of the system's
    #[arg(long, env = "AWS_CA_BUNDLE", value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// File with the passphrase of an encrypted repository; without it, BALLAST_BACKUP_PASSPHRASE is used if set
    #[arg(long, env = "BALLAST_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
    /// How long to wait for another command that has locked the volume's backups
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    pub(crate) lock_wait: u32,
}

impl RepositoryArgs {
    /// Reads the files and variables that hold the secrets.
    pub(crate) fn settings(&self) -> anyhow::Result<Settings> {
        let mut settings = Settings::new(Location::parse(&self.repository)?);
        settings.lock_wait = Duration::from_secs(self.lock_wait.into());
        if !settings.location.is_directory() {
            settings.endpoint = self.endpoint.clone();
            settings.region = self.region.clone();
            settings.credentials = Credentials::from_env();
            settings.ca_pem = self.ca_file.as_deref().map(|path| read(path, 4 << 20)).transpose()?;
        }
        // An empty passphrase is passed on and refused: it must not mean "no encryption".
        settings.passphrase = match (&self.passphrase_file, env::var(PASSPHRASE_VARIABLE)) {
            (Some(path), _) => {
                let text = String::from_utf8(read(path, 4096)?).ok();
                Some(text.with_context(|| format!("{} is not UTF-8 text", path.display()))?)
            }
            (None, Ok(passphrase)) => Some(passphrase),
            (None, Err(VarError::NotPresent)) => None,
            (None, Err(VarError::NotUnicode(_))) => bail!("{PASSPHRASE_VARIABLE} is not UTF-8 text"),
        };
        Ok(settings)
    }
}

fn read(path: &Path, limit: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(limit as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| anyhow!("cannot read {}: {error}", path.display()))?;
    ensure!(bytes.len() <= limit, "{} is larger than {limit} bytes", path.display());
    Ok(bytes)
}

/// `ballast backup list`
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    /// Show only the backups of the volume with this name or UUID
    #[arg(long)]
    pub(crate) volume: Option<String>,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

/// `ballast backup verify`
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Backups to verify [default: all]
    #[arg(value_name = "BACKUP")]
    pub(crate) names: Vec<BackupName>,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}

/// `ballast backup delete`
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Backups to delete; they may be incomplete or damaged
    #[arg(value_name = "BACKUP", required = true)]
    pub(crate) names: Vec<BackupName>,
    #[command(flatten)]
    pub(crate) repository: RepositoryArgs,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub(crate) output: Format,
}
