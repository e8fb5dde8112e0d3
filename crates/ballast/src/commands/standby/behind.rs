//! Compares a standby with the repository that it followed.

use std::time::Duration;

use anyhow::Context as _;
use ballast_local::backups;
use ballast_local::datadir::DataDir;
use ballast_local::standby::Placement;
use ballast_standby::internal::newer_state;

use super::sources;
use crate::cli::repository::RepositoryArgs;
use crate::commands::continuous::connect;

/// The repository may have been lost with the source, and a promotion must not wait for it.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn remember(dir: &DataDir, group: &[Placement], repository: &RepositoryArgs) -> anyhow::Result<()> {
    let options = serde_json::to_vec(repository)?;
    Ok(group.iter().try_for_each(|volume| backups::set_followed(dir, volume.id, Some(&options)))?)
}

pub(super) fn forget(dir: &DataDir, group: &[Placement]) {
    // A file that stays does no harm.
    group.iter().for_each(|volume| _ = backups::set_followed(dir, volume.id, None));
}

/// The instant of a newer state in the repository.
pub(super) async fn newer_ms(dir: &DataDir, group: &[Placement]) -> anyhow::Result<Option<u64>> {
    let options = backups::followed(dir, group[0].id).context("no follower has recorded its address")?;
    let settings = serde_json::from_slice::<RepositoryArgs>(&options)?.settings()?;
    let origins = group.iter().map(|volume| volume.standby.as_ref().map(sources::pinned));
    let origins = origins.collect::<Option<Vec<_>>>().context("the standby's source is unknown")?;
    let volumes = connect(dir, group);
    let compare = tokio::time::timeout(TIMEOUT, Box::pin(newer_state(&settings, &volumes, &origins)));
    Ok(compare.await.context("it does not respond")??)
}
