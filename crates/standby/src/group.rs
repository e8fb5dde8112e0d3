//! The volumes of a standby, owned by this process.

use ballast_api::control::StandbyView;
use ballast_backup_volume::Overwrite;
use futures_util::future::try_join_all;

use crate::error::{Error, Result};
use crate::state::{HOLDS, Key, RECEIPTS, STEPS, State, WAKES, retained};
use crate::volume::{Volume, select, snapshots, views};

/// After any error, drop it and take the volumes over again.
pub(crate) struct Group {
    pub(crate) volumes: Vec<Volume>,
    pub(crate) writers: Vec<Overwrite>,
    /// As saved, apart from the progress of a download.
    states: Vec<State>,
}

/// Whether a volume may become a standby.
pub(crate) fn is_blank(view: &StandbyView) -> bool {
    !view.incomplete && view.mapped_blocks == 0 && snapshots(view, RECEIPTS).is_empty()
}

fn has_full_pool(views: &[StandbyView]) -> bool {
    views.iter().any(|view| view.has_full_pool)
}

impl Group {
    /// A takeover fences a target too, so the caller first checks that the volumes are standbys or blank.
    pub(crate) async fn take_over(volumes: Vec<Volume>) -> Result<Self> {
        let (writers, states) = try_join_all(volumes.iter().map(Self::open)).await?.into_iter().unzip();
        Ok(Self { volumes, writers, states })
    }

    async fn open(volume: &Volume) -> Result<(Overwrite, State)> {
        let (writer, stored) = Overwrite::take_over(volume.id, volume.pools.clone()).await?;
        match State::decode(volume.id, &stored)? {
            Some(state) => Ok((writer, state)),
            None if stored.is_empty() && is_blank(&volume.view().await?) => Ok((writer, State::default())),
            None => Err(Error::NotStandby(volume.id)),
        }
    }

    pub(crate) fn states(&self) -> &[State] {
        &self.states
    }

    /// Changes and saves the state of each volume. Success also proves that this process still owned them all.
    pub(crate) async fn update(&mut self, change: impl Fn(usize, &mut State)) -> Result<()> {
        let mut saves = Vec::new();
        for (index, (writer, state)) in self.writers.iter().zip(&mut self.states).enumerate() {
            change(index, state);
            saves.push(writer.save(state.encode()));
        }
        Ok(try_join_all(saves).await.map(drop)?)
    }

    /// Deletes the steps that only save downloads, if a pool refuses writes. Those wait for the space meanwhile.
    pub(crate) async fn yield_to_full_pool(&mut self) -> Result<()> {
        let needed = retained(&self.states, false);
        let has_spare = self.states[0].steps.iter().any(|step| !needed.contains(&step.key));
        if has_spare && has_full_pool(&views(&self.volumes).await?) {
            self.prune(false).await?;
        }
        Ok(())
    }

    /// Deletes the steps and snapshots that are no longer needed. A deletion is not fenced, so it covers only
    /// snapshots that were listed before a fenced update: none of them can belong to a later owner.
    pub(crate) async fn prune(&mut self, with_anchors: bool) -> Result<()> {
        let views = views(&self.volumes).await?;
        let mut keys = retained(&self.states, with_anchors && !has_full_pool(&views));
        for view in &views {
            for (_, name) in snapshots(view, HOLDS) {
                keys.extend(name.split_once('/').and_then(|(key, _)| key.parse::<Key>().ok()));
            }
        }
        self.update(|_, state| state.steps.retain(|step| keys.contains(&step.key))).await?;
        let mut deletions = Vec::new();
        for ((volume, view), state) in self.volumes.iter().zip(&views).zip(&self.states) {
            let mut unused = select(view, STEPS, |id, _| state.steps.iter().all(|step| step.snapshot != id));
            unused.extend(select(view, WAKES, |_, _| true));
            deletions.push(volume.prune(view, unused));
        }
        try_join_all(deletions).await.map(drop)
    }
}
