//! The arguments of `restore-namespace`. Doc comments are the `--help` text.

use clap::Args;

use crate::values::{duration, mapping, namespace, object_name};

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct RestoreNamespace {
    /// Namespaces to restore; missing ones are created
    #[arg(value_name = "NAMESPACE", required_unless_present = "all", value_parser = namespace)]
    pub(super) namespaces: Vec<String>,
    /// Restore every namespace that has backups in the location
    #[arg(long, conflicts_with = "namespaces")]
    pub(super) all: bool,
    /// VolumeBackupLocation that holds the backups
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub(super) location: String,
    /// Create standbys, which follow the backups until they are promoted
    #[arg(long)]
    pub(super) follow: bool,
    /// Only show the plan
    #[arg(long)]
    pub(super) dry_run: bool,
    /// StorageClass for the PVCs that had class OLD; repeatable
    #[arg(long, alias = "class-map", value_name = "OLD=NEW", value_parser = mapping)]
    pub(super) storage_class: Vec<(String, String)>,
    /// Return once the restores are requested
    #[arg(long)]
    pub(super) no_wait: bool,
    /// Stop waiting after this long; the restores continue
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = duration)]
    pub(super) timeout: u64,
}

impl RestoreNamespace {
    /// The replacement of a backup's class, if it has one.
    pub(super) fn new_class(&self, old: &str) -> Option<String> {
        self.storage_class.iter().rfind(|(from, _)| from == old).map(|(_, new)| new.clone())
    }

    pub(super) fn kind(&self) -> &'static str {
        if self.follow { "VolumeStandby" } else { "VolumeRestore" }
    }
}
