//! `ballast standby drill`.

use ballast_local::datadir::DataDir;
use ballast_local::names::VolumeName;
use ballast_local::protocol::clone_standby;
use ballast_standby::{hold, release};

use super::group::{announce, find, refuse_promoted};
use crate::cli::standby::DrillArgs;
use crate::commands::continuous::{connect, lock, names};

pub(super) async fn run(args: DrillArgs) -> anyhow::Result<()> {
    let dir = DataDir::new(&args.report.read.dir.data_dir)?;
    let group = find(&dir, &args.name).await?;
    refuse_promoted(&group, &args.name)?;
    let (volumes, sources) = (connect(&dir, &group), names(&group));
    let clones = sources.iter().map(|name| format!("{name}-{}", args.suffix).parse::<VolumeName>());
    let clones = clones.collect::<Result<Vec<_>, _>>()?;
    // A second hold would end the first.
    let _locks = lock(&dir, &sources, "drill", "is already being cloned for a drill; wait for that to end").await?;

    let held = hold(&volumes).await?;
    let requests = sources.into_iter().zip(&held.snapshots).zip(&clones);
    let requests = requests.map(|((source, snapshot), clone)| (source, *snapshot, clone.clone())).collect();
    let cloned = clone_standby(&dir, requests).await;
    if let Err(error) = release(&volumes).await {
        tracing::warn!(%error, "the standby keeps this state until the next drill or the promotion");
    }
    cloned?;
    announce(&dir, &clones, "created", held.instant_ms, args.report.format()).await
}
