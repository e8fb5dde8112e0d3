//! The snapshots of a continuous backup. Each is named `shipping/STREAM/JOURNAL/NUMBER/ID`.

use std::time::Duration;

use ballast_api::SnapshotId;
use ballast_api::control::StandbyView;
use ballast_api::rewind::MAX_PAUSE_MS;
use ballast_api::standby::SHIPPING_PREFIX;
use ballast_backup::Position;
use ballast_rpc::group_snapshot::{self, Member};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::error::{Error, Result};
use crate::volume::{Volume, select, snapshots, views};

/// A volume refuses a pause during another one, and for a while after it.
const CONFLICT_TIMEOUT: Duration = Duration::from_millis(4 * MAX_PAUSE_MS as u64);
const CONFLICT_PAUSE: Duration = Duration::from_millis(250);

/// Snapshots of all volumes at one instant.
#[derive(Clone, Debug)]
pub(super) struct Capture {
    pub(super) position: Position,
    pub(super) snapshots: Vec<SnapshotId>,
    /// The longest rewind window of the volumes, in seconds.
    pub(super) window_s: u32,
    /// The sum of their sizes, which only grow.
    pub(super) blocks: u64,
}

/// Starts the names of the snapshots of the continuous backup with this stream.
pub fn prefix(stream: &str) -> String {
    format!("{SHIPPING_PREFIX}{:08x}/", crc32fast::hash(stream.as_bytes()))
}

/// `name` is a snapshot's name without its prefix.
fn position_of(name: &str) -> Option<Position> {
    Position::parse(name.rsplit_once('/')?.0)
}

/// The positions of a stream's snapshots, oldest first, each with whether no rollback or salvage has followed it.
pub(super) fn positions(view: &StandbyView, prefix: &str) -> Vec<(Position, bool)> {
    let first_continuous = view.snapshots.len().saturating_sub(view.continuous_snapshots as usize);
    let all = view.snapshots.iter().enumerate();
    all.filter_map(|(at, it)| Some((position_of(it.name.strip_prefix(prefix)?)?, at >= first_continuous))).collect()
}

/// After an error, some snapshots may exist.
pub(super) async fn take(volumes: &[Volume], prefix: &str, position: Position) -> Result<Capture> {
    let before = views(volumes).await?;
    for (volume, view) in volumes.iter().zip(&before) {
        if view.incomplete {
            return Err(Error::Incomplete(volume.id));
        }
        if view.rebuild_outrun {
            return Err(Error::Rebuilding(volume.id));
        }
    }
    let folder = format!("{prefix}{position}");
    let snapshots = if let [volume] = volumes {
        vec![volume.take(&folder).await?]
    } else {
        take_together(volumes, &folder).await?
    };
    // A revert takes the volume over, so the epoch also shows one that has already ended.
    for ((volume, before), after) in volumes.iter().zip(&before).zip(views(volumes).await?) {
        if after.incomplete || after.epoch != before.epoch {
            return Err(Error::Incomplete(volume.id));
        }
    }
    let window_s = before.iter().map(|view| view.window_s).max().unwrap_or(0);
    Ok(Capture { position, snapshots, window_s, blocks: before.iter().map(|view| view.blocks).sum() })
}

/// It waits for another group snapshot, or for the pause of one whose process was killed. A shipper that is stopping
/// has no later attempt.
async fn take_together(volumes: &[Volume], folder: &str) -> Result<Vec<SnapshotId>> {
    let deadline = Instant::now() + CONFLICT_TIMEOUT;
    loop {
        let name = format!("{folder}/{}", SnapshotId::random());
        let member = |volume: &Volume| Member::new(volume.id, volume.leader(), SnapshotId::random(), name.clone());
        let members: Vec<Member> = volumes.iter().map(member).collect();
        match group_snapshot::take(&members).await {
            Ok(_) => return Ok(members.iter().map(|member| member.snapshot).collect()),
            Err(group_snapshot::Error::Member { status, .. })
                if status.code() == Code::Aborted && Instant::now() < deadline => {}
            Err(error) => return Err(error.into()),
        }
        for (volume, member) in volumes.iter().zip(&members) {
            volume.delete(vec![member.snapshot]).await?;
        }
        sleep(CONFLICT_PAUSE).await;
    }
}

/// The newest capture that is whole and includes one of `wanted`.
pub(super) async fn find(volumes: &[Volume], prefix: &str, wanted: &[SnapshotId]) -> Result<Option<Capture>> {
    let views = views(volumes).await?;
    Ok(snapshots(&views[0], prefix).into_iter().rev().find_map(|(_, name)| {
        let ids = views.iter().map(|view| select(view, prefix, |_, other| other == name).pop());
        let snapshots = ids.collect::<Option<Vec<_>>>().filter(|ids| ids.iter().any(|id| wanted.contains(id)))?;
        Some(Capture { position: position_of(name)?, snapshots, window_s: 0, blocks: 0 })
    }))
}

/// Each volume's newest snapshot among `wanted`.
pub(super) async fn newest(volumes: &[Volume], prefix: &str, wanted: &[SnapshotId]) -> Result<Vec<SnapshotId>> {
    Ok(views(volumes)
        .await?
        .iter()
        .filter_map(|view| select(view, prefix, |id, _| wanted.contains(&id)).pop())
        .collect())
}

/// Deletes all snapshots but `keep`, and those of each volume's journal from its position in `from` on.
pub(super) async fn prune(
    volumes: &[Volume],
    prefix: &str,
    keep: &[SnapshotId],
    from: &[Option<Position>],
) -> Result<()> {
    for (index, (volume, view)) in volumes.iter().zip(views(volumes).await?).enumerate() {
        let from = from.get(index).copied().flatten();
        let is_later = |name: &str| position_of(name).zip(from).is_some_and(|(own, from)| own.includes(from));
        volume.prune(&view, select(&view, prefix, |id, name| !keep.contains(&id) && !is_later(name))).await?;
    }
    Ok(())
}

/// Whether a volume has snapshots of this stream, so that it has been shipped to that repository before.
pub async fn has_shipped(volume: &Volume, stream: &str) -> Result<bool> {
    Ok(!snapshots(&volume.view().await?, &prefix(stream)).is_empty())
}

/// Deletes the snapshots of all of a volume's continuous backups except `streams`. Call it after stopping one for good.
pub async fn retain_streams(volume: &Volume, streams: &[String]) -> Result<()> {
    let (view, kept): (_, Vec<String>) = (volume.view().await?, streams.iter().map(|stream| prefix(stream)).collect());
    let is_ended =
        |name: &str| name.starts_with(SHIPPING_PREFIX) && !kept.iter().any(|prefix| name.starts_with(prefix));
    volume.delete(select(&view, "", |_, name| is_ended(name))).await
}
