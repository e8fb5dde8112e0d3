//! `ballast volume verify`.

use anyhow::bail;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::verify_volume;

use crate::cli::VolumeReportArgs;

pub(super) async fn run(args: VolumeReportArgs) -> anyhow::Result<()> {
    let VolumeReportArgs { name, read } = args;
    let report = verify_volume(&DataDir::new(&read.dir.data_dir)?, name.clone()).await?;
    read.output.message(&format!("Volume {name} at log entry {}:", report.index));
    for (pools, result) in
        [(&report.agreeing, "agrees"), (&report.differing, "DIFFERS"), (&report.unchecked, "not checked")]
    {
        pools.iter().for_each(|pool| read.output.message(&format!("  {pool}: {result}")));
    }
    read.output.result(&report)?;
    match (report.differing.is_empty(), report.agreeing.is_empty()) {
        (false, true) => bail!("the replicas differ, and no majority decides; see \"Replicas differ\" in the runbook"),
        (false, false) => {
            bail!("a replica differs and is being rebuilt; run `ballast volume repair {name}` to wait for it")
        }
        _ if !report.unchecked.is_empty() => bail!("not every replica was checked; retry when the volume is Healthy"),
        _ => Ok(()),
    }
}
