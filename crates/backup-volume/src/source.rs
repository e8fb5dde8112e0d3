//! A snapshot on a volume's pools, as the source of a backup.

use std::fmt;
use std::ops::Range;

use ballast_api::snapshot::{
    BlockRange, ChangesReply, ChangesRequest, ListReply, ListRequest, ReadReply, ReadRequest, Snapshot,
};
use ballast_api::{BLOCK_SIZE, SnapshotId, VolumeId};
use ballast_backup::volume::{BLOCK, Change, Changes, MAX_IO, SnapshotInfo, Source, VolumeError};
use ballast_rpc::Endpoint;
use bytes::Bytes;
use tonic::Status;

use crate::error::{Error, check_range};
use crate::replicas::{Client, Replicas};

/// Identifies one of a volume's snapshots.
#[derive(Clone, Debug)]
pub enum Selector {
    /// By UUID.
    Id(SnapshotId),
    /// By name. A lagging replica may still have a deleted snapshot of the same name, so prefer the UUID.
    Name(String),
}

impl Selector {
    fn matches(&self, snapshot: &Snapshot) -> bool {
        match self {
            Self::Id(id) => snapshot.id == id.as_bytes()[..],
            Self::Name(name) => snapshot.name == *name,
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(f, "{id}"),
            Self::Name(name) => write!(f, "{name:?}"),
        }
    }
}

/// Reads a snapshot from any replica that has it. It verifies every block, and changes replicas after
/// an error.
pub struct PoolSource {
    replicas: Replicas,
    volume: VolumeId,
    snapshot: SnapshotId,
    info: SnapshotInfo,
}

impl PoolSource {
    /// Finds the snapshot, waiting up to 30 s for one of `pools` to apply it. Earlier pools are preferred.
    pub async fn open(volume: VolumeId, snapshot: Selector, pools: Vec<Endpoint>) -> Result<Self, Error> {
        let replicas = Replicas::new(pools)?;
        let (list, at) = list_with(&replicas, volume, &snapshot).await?;
        let found = &list.snapshots[at];
        let invalid = || Error::NoReplica(format!("a pool's description of snapshot {snapshot} is invalid"));
        let id = SnapshotId::from_slice(&found.id).map_err(|_| invalid())?;
        let info = SnapshotInfo {
            volume_id: volume.to_string(),
            volume_name: list.volume_name.clone(),
            snapshot_id: id.to_string(),
            snapshot_name: found.name.clone(),
            taken_ms: found.taken_ms,
            size: found.blocks.checked_mul(BLOCK).ok_or_else(invalid)?,
        };
        Ok(Self { replicas, volume, snapshot: id, info })
    }

    /// Records this name in the backup, instead of the name stored on the pools.
    pub fn with_volume_name(mut self, name: String) -> Self {
        self.info.volume_name = name;
        self
    }

    /// A point of the same volume's rewind history, or a snapshot that follows one. Points may expire at any time,
    /// so its calls fail as soon as every pool has refused. Only its id and size are described correctly.
    pub fn point(&self, id: SnapshotId, size: u64) -> Self {
        let info = SnapshotInfo { snapshot_id: id.to_string(), size, ..self.info.clone() };
        Self { replicas: self.replicas.without_retries(), volume: self.volume, snapshot: id, info }
    }

    /// Whether this snapshot can be the base of `other`, a snapshot of the same volume.
    pub(crate) async fn precedes(&self, other: &Self) -> Result<bool, Error> {
        let (volume, own, other) = (self.volume, self.snapshot, other.snapshot);
        let call = move |mut client: Client| async move {
            let list = client.list(ListRequest { volume: volume.to_bytes() }).await?.into_inner();
            let position = |id: SnapshotId| {
                let at = list.snapshots.iter().position(|snapshot| Selector::Id(id).matches(snapshot));
                at.ok_or_else(|| Status::not_found(format!("the volume has no snapshot {id}")))
            };
            Ok(position(own)? <= position(other)?)
        };
        self.replicas.call(call).await
    }
}

/// The snapshots of a replica that has `wanted`, and its position among them.
async fn list_with(replicas: &Replicas, volume: VolumeId, wanted: &Selector) -> Result<(ListReply, usize), Error> {
    replicas
        .call(move |mut client| async move {
            let list = client.list(ListRequest { volume: volume.to_bytes() }).await?.into_inner();
            let at = list.snapshots.iter().position(|snapshot| wanted.matches(snapshot));
            Ok((list, at.ok_or_else(|| Status::not_found(format!("the volume has no snapshot {wanted}")))?))
        })
        .await
}

impl Source for PoolSource {
    fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    async fn has_base(&self, base: &str) -> Result<bool, VolumeError> {
        let Ok(base) = base.parse().map(Selector::Id) else { return Ok(false) };
        let (list, at) = list_with(&self.replicas, self.volume, &Selector::Id(self.snapshot)).await?;
        Ok(list.snapshots[..=at].iter().any(|snapshot| base.matches(snapshot)))
    }

    async fn changes(&self, base: Option<&str>, from: u64) -> Result<Changes, VolumeError> {
        let size = self.info.size;
        check_range(from, 0, size)?;
        let request = &ChangesRequest {
            volume: self.volume.to_bytes(),
            snapshot: self.snapshot.to_bytes(),
            base: base.map(str::parse::<SnapshotId>).transpose()?.map(SnapshotId::to_bytes).unwrap_or_default(),
            from: from / BLOCK,
        };
        let page = self.replicas.call(move |mut client| async move {
            let reply = client.changes(request.clone()).await?.into_inner();
            decode_page(&reply, request.from..size / BLOCK).ok_or_else(|| Status::data_loss("invalid list of changes"))
        });
        Ok(page.await?)
    }

    async fn read(&self, ranges: &[Range<u64>]) -> Result<Bytes, VolumeError> {
        let (mut wanted, mut bytes) = (Vec::with_capacity(ranges.len()), 0);
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            let len = range.end - range.start;
            check_range(range.start, len, self.info.size)?;
            if len > MAX_IO - bytes {
                return Err(Error::Invalid(format!("a read is limited to {MAX_IO} bytes")).into());
            }
            bytes += len;
            wanted.push(BlockRange { lba: range.start / BLOCK, blocks: len / BLOCK });
        }
        let request =
            &ReadRequest { volume: self.volume.to_bytes(), snapshot: self.snapshot.to_bytes(), ranges: wanted };
        let data = self.replicas.call(move |mut client| async move {
            verify(client.read(request.clone()).await?.into_inner(), &request.ranges)
        });
        Ok(data.await?)
    }
}

/// Converts a page to bytes. `None` unless it is sorted, lies within the blocks `rest`, and makes progress.
fn decode_page(reply: &ChangesReply, rest: Range<u64>) -> Option<Changes> {
    if reply.next.is_some_and(|next| next <= rest.start || next > rest.end) {
        return None;
    }
    let (mut position, end) = (rest.start, reply.next.unwrap_or(rest.end));
    let mut changes = Vec::with_capacity(reply.changes.len());
    for change in &reply.changes {
        let is_next = change.lba >= position && change.blocks > 0;
        position = change.lba.checked_add(change.blocks).filter(|after| is_next && *after <= end)?;
        let range = change.lba * BLOCK..position * BLOCK;
        changes.push(if change.hole { Change::Hole(range) } else { Change::Data(range) });
    }
    Some(Changes { changes, end: end * BLOCK })
}

/// Checks the blocks against the checksums that were computed when they were written.
fn verify(reply: ReadReply, ranges: &[BlockRange]) -> Result<Bytes, Status> {
    let lbas = ranges.iter().flat_map(|range| range.lba..range.lba + range.blocks);
    let count = lbas.clone().count();
    if reply.crcs.len() != count || reply.payload.len() != count * BLOCK_SIZE {
        return Err(Status::data_loss(format!(
            "{} bytes in response to a read of {count} blocks",
            reply.payload.len()
        )));
    }
    for (lba, (block, crc)) in lbas.zip(reply.payload.as_chunks::<BLOCK_SIZE>().0.iter().zip(&reply.crcs)) {
        if crc32fast::hash(block) != *crc {
            return Err(Status::data_loss(format!("block {lba} was corrupted in transit")));
        }
    }
    Ok(reply.payload)
}

#[cfg(test)]
mod tests;
