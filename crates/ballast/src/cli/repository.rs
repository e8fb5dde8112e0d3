//! Arguments that select a backup repository, and the commands that need nothing else.

use std::env::{self, VarError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use ballast_backup::{Addressing, BackupName, CloudRole, Credentials, Location, Settings};
use ballast_input::text;
use clap::Args;
use serde::{Deserialize, Serialize};

use super::values;
use crate::output::Format;

pub(crate) const PASSPHRASE_VARIABLE: &str = "BALLAST_BACKUP_PASSPHRASE";

/// `None` for an empty value.
type Seconds = Option<u32>;

/// Selects a repository. Secrets come from files and the environment, never from the command line.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub(crate) struct RepositoryArgs {
    /// Backup repository: s3://BUCKET[/PREFIX], the same with gs:// or az://, or a directory. Keys are read from
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN; from GOOGLE_APPLICATION_CREDENTIALS; or from
    /// AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY
    #[arg(long, short = 'r', env = "BALLAST_BACKUP_REPOSITORY", hide_env_values = true, value_name = "URL")]
    pub(crate) repository: String,
    /// Server, with https:// or http:// [env for S3: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL] [default: the cloud's]
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// S3 region [env: AWS_REGION, AWS_DEFAULT_REGION] [default: us-east-1]
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Get temporary keys from a cloud role: a workload identity, container credentials or the machine's role
    #[arg(long)]
    pub(crate) cloud_role: bool,
    /// Where requests name the bucket: path or virtual-host
    #[arg(long, env = "BALLAST_BACKUP_ADDRESSING", value_name = "STYLE", default_value = "path", value_parser = addressing)]
    pub(crate) addressing: Addressing,
    /// Certificates (PEM) to trust for the S3 server instead of the system's: its CA's, or its own [env: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// How long to retry while the S3 server is unavailable [default: 600, or 20 until it has been reached]
    #[arg(long, env = "BALLAST_BACKUP_RETRY_FOR", value_name = "SECONDS", value_parser = seconds)]
    pub(crate) retry_for: Option<Seconds>,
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
        self.settings_with(|name| env::var(name).ok().filter(|value| !text::trim(value).is_empty()))
    }

    /// The same options, for a command that runs in another directory or without this one's variables.
    pub(crate) fn resolved(&self, settings: &Settings) -> Self {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Self {
            repository: settings
                .location
                .path()
                .map_or(self.repository.clone(), |it| absolute(it).display().to_string()),
            endpoint: settings.endpoint.clone(),
            region: settings.region.clone(),
            ca_file: self.ca_file.as_deref().map(absolute),
            passphrase_file: self.passphrase_file.as_deref().map(absolute),
            ..self.clone()
        }
    }

    fn settings_with(&self, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<Settings> {
        let mut settings = Settings::new(Location::parse(&self.repository)?);
        settings.lock_wait = Duration::from_secs(self.lock_wait.into());
        settings.retry_for = self.retry_for.flatten().map(|seconds| Duration::from_secs(seconds.into()));
        let given = |option: &Option<String>, names: [&str; 2]| {
            option.clone().or_else(|| names.into_iter().find_map(&variable))
        };
        let endpoint = given(&self.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let mut ca_file = self.ca_file.clone();
        if let Some(directory) = settings.location.path() {
            self.check_directory(directory, endpoint.is_some())?;
            ca_file = None;
        } else if settings.set_cloud_access(self.cloud_role, &variable)? {
            settings.endpoint = self.endpoint.clone().or(settings.endpoint);
        } else {
            settings.endpoint = endpoint;
            settings.region = given(&self.region, ["AWS_REGION", "AWS_DEFAULT_REGION"]);
            settings.addressing = self.addressing;
            if self.cloud_role {
                settings.role = Some(CloudRole::from_variables(&variable)?);
            } else {
                settings.credentials = Credentials::from_env();
            }
            ca_file = ca_file.or_else(|| variable("AWS_CA_BUNDLE").map(PathBuf::from));
        }
        settings.ca_pem =
            ca_file.map(|path| text::read_bytes(&path, 4 << 20).map_err(unreadable(&path))).transpose()?;
        // An empty passphrase is passed on and refused: it must not mean "no encryption".
        settings.passphrase = match (&self.passphrase_file, env::var(PASSPHRASE_VARIABLE)) {
            (Some(path), _) => Some(text::read(path, 4096).map_err(unreadable(path))?),
            (None, Ok(passphrase)) => Some(passphrase),
            (None, Err(VarError::NotPresent)) => None,
            (None, Err(VarError::NotUnicode(_))) => bail!("{PASSPHRASE_VARIABLE} is not UTF-8 text"),
        };
        Ok(settings)
    }

    /// A bucket without `s3://` must not become a new directory on this machine.
    fn check_directory(&self, directory: &Path, has_endpoint: bool) -> anyhow::Result<()> {
        let written = text::trim(&self.repository).to_lowercase();
        let has_options = self.endpoint.is_some() || self.region.is_some() || self.ca_file.is_some() || self.cloud_role;
        // The environment may be meant for other programs, so it counts only against a name like `bucket/prefix`.
        let is_suspect = has_options || (has_endpoint && !written.starts_with(['/', '.']));
        let is_deliberate = written.starts_with("file:") || directory.join("repository.json").exists();
        ensure!(
            !is_suspect || is_deliberate,
            "S3 settings are given, but the repository is the directory {0}; write s3://BUCKET/PREFIX, or file://{0}",
            directory.display()
        );
        if has_options {
            tracing::warn!("--cloud-role, --endpoint, --region and --ca-file have no effect on a directory");
        }
        Ok(())
    }
}

/// Templates leave a variable empty to mean its default.
fn addressing(written: &str) -> ballast_backup::Result<Addressing> {
    if text::trim(written).is_empty() { Ok(Addressing::default()) } else { written.parse() }
}

fn seconds(written: &str) -> Result<Seconds, String> {
    if text::trim(written).is_empty() {
        return Ok(None);
    }
    u32::try_from(values::seconds(written)?).map(Some).map_err(|_| format!("the limit is {} seconds", u32::MAX))
}

fn unreadable(path: &Path) -> impl FnOnce(std::io::Error) -> anyhow::Error {
    move |error| anyhow!("cannot read {}: {error}", path.display())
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn settings(line: &str, variables: &[(&str, &str)]) -> anyhow::Result<Settings> {
        #[derive(Parser)]
        struct Command {
            #[command(flatten)]
            args: RepositoryArgs,
        }
        let variable =
            |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned());
        Command::parse_from(format!("test {line}").split(' ')).args.settings_with(variable)
    }

    #[test]
    fn a_bucket_without_its_scheme_is_not_taken_for_a_directory() {
        let endpoint = [("AWS_ENDPOINT_URL", "http://127.0.0.1:1")];
        for line in ["-r bucket/p", "-r /bucket/p --endpoint http://127.0.0.1:1", "-r ./p --region eu"] {
            assert!(settings(line, &endpoint).unwrap_err().to_string().contains("s3://BUCKET"), "{line}");
        }
        for line in ["-r /srv/backups", "-r ./backups", "-r file:///srv/backups --region eu"] {
            assert!(settings(line, &endpoint).unwrap().location.is_directory(), "{line}");
        }
        assert!(settings("-r backups", &[]).unwrap().location.is_directory());
    }

    #[test]
    fn only_the_flag_selects_a_cloud_role() {
        let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1")];
        assert!(settings("-r s3://bucket", &variables).unwrap().role.is_none());
        assert!(settings("-r s3://bucket --cloud-role", &variables).unwrap().role.is_some());
        assert!(settings("-r bucket --cloud-role", &variables).is_err());
        assert!(settings("-r pvc://nfs", &[]).unwrap_err().to_string().contains("VolumeBackupLocation"));
    }

    #[test]
    fn aws_variables_do_not_apply_to_other_clouds() {
        let variables = [
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
            ("AZURE_STORAGE_ACCOUNT_NAME", "shop"),
            ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
        ];
        assert_eq!(settings("-r az://c", &variables).unwrap().endpoint.unwrap(), "https://shop.blob.core.windows.net");
        assert_eq!(settings("-r gs://b --cloud-role", &variables).unwrap().endpoint, None);
        assert!(settings("-r gs://b", &variables).unwrap_err().to_string().contains("GOOGLE_APPLICATION_CREDENTIALS"));
    }

    #[test]
    fn an_empty_value_means_the_default() {
        let read = |line| settings(line, &[]).map(|it| (it.addressing, it.retry_for)).unwrap();
        assert_eq!(read("-r s3://bucket --addressing= --retry-for="), (Addressing::Path, None));
        let given = (Addressing::VirtualHost, Some(Duration::ZERO));
        assert_eq!(read("-r s3://bucket --addressing=virtual-host --retry-for=0"), given);
    }

    #[test]
    fn aws_variables_apply_unless_options_override_them() {
        let variables = [("AWS_DEFAULT_REGION", "a"), ("AWS_ENDPOINT_URL", "b"), ("AWS_ENDPOINT_URL_S3", "c")];
        let read = |line| settings(line, &variables).map(|it| [it.region.unwrap(), it.endpoint.unwrap()]).unwrap();
        assert_eq!(read("-r s3://bucket"), ["a", "c"]);
        assert_eq!(read("-r s3://bucket --region d --endpoint e"), ["d", "e"]);
    }
}
