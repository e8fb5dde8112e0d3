//! `ballast volume verify`.

use anyhow::bail;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::verify_volume;

use crate::cli::VolumeRepairArgs;
use crate::output::progress;

pub(super) async fn run(args: VolumeRepairArgs) -> anyhow::Result<()> {
    let VolumeRepairArgs { name, dir } = args;
    let report = verify_volume(&DataDir::new(&dir.data_dir)?, name.clone()).await?;
    progress(&format!("Volume {name} at log entry {}:", report.index));
    for (pools, result) in
        [(&report.agreeing, "agrees"), (&report.differing, "DIFFERS"), (&report.unchecked, "not checked")]
    {
        pools.iter().for_each(|pool| progress(&format!("  {pool}: {result}")));
    }
    match (report.differing.is_empty(), report.agreeing.is_empty()) {
        (false, true) => bail!("the replicas differ, and no majority decides; see \"Replicas differ\" in the runbook"),
        (false, false) => {
            bail!("a replica differs and is being rebuilt; run `ballast volume repair {name}` to wait for it")
        }
        _ if !report.unchecked.is_empty() => bail!("not every replica was checked; retry when the volume is Healthy"),
        _ => Ok(()),
    }
}
