//! `ballast provisioner`: volumes for PersistentVolumeClaims, while this process holds the Lease.

use ballast_csi::provisioner::{Options, run as provision};
use ballast_kubeutil::lease::LeaseOptions;

use super::run_as_leader;
use crate::cli::ProvisionerArgs;

pub(super) async fn run(args: ProvisionerArgs) -> anyhow::Result<()> {
    let leadership =
        crate::commands::exporter::start("provisioner", args.metrics).map(|exporter| exporter.leadership());
    let lease = LeaseOptions::new(&args.namespace, "ballast-provisioner", &args.identity);
    let options = Options { provisioner: args.provisioner, ..Options::new(&args.namespace, &args.identity) };
    run_as_leader(&lease, async |client, stop| {
        if let Some(leadership) = leadership {
            leadership.acquired();
        }
        provision(client, options, stop).await;
        Ok(())
    })
    .await
}
