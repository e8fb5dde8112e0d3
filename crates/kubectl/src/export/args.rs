//! The arguments of `export` and `restore`. Doc comments on fields are the `--help` text.

use ballast_api::k8s::quantity;
use clap::Args;

use crate::args::Options;
use crate::error::Error;
use crate::mover::cluster::Cluster;
use crate::mover::pod::PodArgs;
use crate::values::{mapping, object_name};

// A doc comment here would replace the command's own in `--help`.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Export {
    /// PVCs to export [default: those that depend on cStor]
    #[arg(value_name = "PVC", value_parser = object_name, conflicts_with_all = ["all", "classes"])]
    pub(super) claims: Vec<String>,
    /// Export the PVCs of this StorageClass; repeatable
    #[arg(long = "from-class", value_name = "NAME", value_parser = object_name, conflicts_with = "all")]
    pub(super) classes: Vec<String>,
    /// Export every bound PVC, whatever its driver
    #[arg(long)]
    pub(super) all: bool,
    /// Only list what would be exported and what would be left behind; start no pod
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Export nothing: read each PVC and its export again, and fail unless cStor can be removed
    #[arg(long, conflicts_with = "dry_run")]
    pub(super) check: bool,
    /// Allow cStor's removal although the data would not fit on its disks without compression
    #[arg(long)]
    pub(super) ignore_space: bool,
    /// Allow cStor's removal although Ballast cannot be installed on this version of Kubernetes
    #[arg(long)]
    pub(super) ignore_version: bool,
    #[command(flatten)]
    pub(super) pods: Pods,
}

#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// PVCs to restore [default: all that were exported from the namespace]
    #[arg(value_name = "PVC", value_parser = object_name)]
    pub(super) claims: Vec<String>,
    /// StorageClass of the new PVCs [default: the one with the old class's name]
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub(super) class: Option<String>,
    /// StorageClass for the PVCs that had class OLD; repeatable, and overrides --class
    #[arg(long, value_name = "OLD=NEW", value_parser = mapping)]
    pub(super) class_map: Vec<(String, String)>,
    /// Make each volume at least this large, such as 20Gi
    #[arg(long, value_name = "SIZE", value_parser = quantity::parse_bytes)]
    pub(super) min_size: Option<u64>,
    /// Accept a volume that could not store some owners, modes, times or extended attributes
    #[arg(long)]
    pub(super) ignore_attributes: bool,
    /// Only list what would be restored
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) pods: Pods,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Pods {
    #[command(flatten)]
    pub(super) common: PodArgs,
    /// S3 server as the pods reach it, if that differs from --endpoint
    #[arg(long, value_name = "URL")]
    pub(super) pod_endpoint: Option<String>,
    /// HTTP proxy through which the pods reach the S3 server
    #[arg(long, value_name = "URL")]
    pub(super) pod_proxy: Option<String>,
}

impl Pods {
    pub(super) async fn image(&self, cluster: &Cluster, options: &Options) -> Result<String, Error> {
        let found = self.common.find_image(cluster, options.ballast_namespace.as_deref()).await?;
        found
            .ok_or_else(|| Error::Export(String::from("Ballast's operator was not found; name its image with --image")))
    }
}
