//! The arguments of `import`. Doc comments are the `--help` text.

use ballast_api::k8s::quantity::parse_bytes;
use clap::Args;

use crate::mover::pod::PodArgs;
use crate::values::{duration, object_name};

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Import {
    /// Name of the PVC
    #[arg(value_name = "PVC", value_parser = object_name)]
    pub(super) claim: String,
    /// A StorageClass of Ballast's CSI driver
    #[arg(long, value_name = "NAME", value_parser = object_name, required_unless_present_any = ["abort", "delete_old"])]
    pub(super) class: Option<String>,
    /// Size of the new volume, such as 20Gi [default: that of the old one]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub(super) size: Option<u64>,
    /// Run the checks and show the plan; change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Cancel an unfinished import, and return the PVC to its old volume
    #[arg(long, visible_alias = "cancel", conflicts_with_all = ["dry_run", "delete_old"])]
    pub(super) abort: bool,
    /// Delete the old PersistentVolume of a finished import
    #[arg(long, conflicts_with_all = ["dry_run", "class"])]
    pub(super) delete_old: bool,
    /// Stop waiting after this long without progress; repeat the command to continue
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = duration)]
    pub(super) timeout: u64,
    #[command(flatten)]
    pub(super) pod: PodArgs,
}
