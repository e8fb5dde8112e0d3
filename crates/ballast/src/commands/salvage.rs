//! `ballast volume salvage` and `ballast volume discard-replica`.

use anyhow::bail;
use ballast_local::datadir::DataDir;
use ballast_local::protocol::{Request, Response, ask, discard_replica};
use serde_json::json;

use crate::cli::{DiscardReplicaArgs, VolumeSalvageArgs};
use crate::output::progress;

pub(super) async fn run(args: VolumeSalvageArgs) -> anyhow::Result<()> {
    let VolumeSalvageArgs { name, from, yes, dir, output } = args;
    let request = Request::Salvage { name: name.clone(), pool: from.clone(), confirmed: yes };
    let Response::Salvage(report) = ask(&DataDir::new(&dir.data_dir)?, &request).await? else {
        bail!("unexpected response from `ballast up`; use the same version for both");
    };
    output.message(&format!("{from} holds volume {name} up to log entry {}.", report.last_index));
    output.message("Any later write is lost, even if it was acknowledged.");
    output.message("The other replicas are excluded, and kept until you discard them:");
    for (pool, last_index) in &report.others {
        output.message(&match last_index {
            Some(index) if *index > report.last_index => format!("  {pool}: NEWER, up to entry {index}"),
            Some(index) => format!("  {pool}: up to entry {index}"),
            None => format!("  {pool}: unavailable, may hold later writes"),
        });
    }
    output.message("If a disk was restored from a snapshot, the histories differ, and a higher entry may lack writes.");
    let others: Vec<_> =
        report.others.iter().map(|(pool, index)| json!({ "pool": pool, "last_index": index })).collect();
    output.result(&json!({ "name": name, "salvaged": yes, "last_index": report.last_index, "others": others }))?;
    if !yes {
        bail!("nothing was changed; add --yes to salvage volume {name}");
    }
    output.message(&format!("Volume {name} is salvaged. Check its file system before you mount it."));
    output.message(&format!(
        "Then free the other pools with `ballast volume discard-replica {name} --pool POOL`, and wait for the rebuilds \
         with `ballast volume repair {name}`."
    ));
    Ok(())
}

pub(super) async fn discard(args: DiscardReplicaArgs) -> anyhow::Result<()> {
    let DiscardReplicaArgs { name, pool, yes, dir } = args;
    if !yes {
        bail!("data that only this replica holds would be lost; save it with `ballast pool export`, and add --yes");
    }
    discard_replica(&DataDir::new(&dir.data_dir)?, name.clone(), pool.clone()).await?;
    progress(&format!("The replica in {pool} is deleted; run `ballast volume repair {name}` to wait for any rebuild."));
    Ok(())
}
