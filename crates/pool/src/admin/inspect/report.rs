//! The result of an inspection, in the order of the structures on the devices (docs/internals/format.md).

use std::fmt;

use ballast_api::{SnapshotId, VolumeId};

use crate::background::scrub::ScrubResult;
use crate::types::SideState;

/// One device, or all legs of a mirror together.
#[derive(Clone, Debug)]
pub struct DeviceReport {
    /// The device's name.
    pub name: String,
    /// The device's position in the pool.
    pub index: u8,
    /// The size in bytes, according to the label.
    pub size: u64,
    /// Byte offset and length of the metadata region. Device 0 has one, and devices that were added
    /// later may.
    pub metadata: (u64, u64),
    /// Byte offset and length of the journal ring.
    pub journal: (u64, u64),
    /// Byte offset and length of the extent area.
    pub extents: (u64, u64),
    /// Bytes of the extent area that are preallocated.
    pub prepared: u64,
    /// Whether the pool was closed cleanly.
    pub clean: bool,
    /// How often the pool was opened.
    pub incarnation: u64,
    /// The process that last opened the pool.
    pub owner: String,
    /// The name and state of each leg, if the device is a mirror.
    pub sides: Vec<(String, SideState)>,
}

/// Values of one kind in the metadata store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KindReport {
    /// The first byte of their keys; `s` is the scrub's record.
    pub key: char,
    /// A description of the values.
    pub what: &'static str,
    /// The number of values.
    pub count: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
}

/// A snapshot that a replica holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotReport {
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The log index that took it.
    pub index: u64,
    /// The map generation that the snapshot ended.
    pub epoch: u32,
    /// Blocks that it shows.
    pub mapped: u64,
    /// Deleted, and kept for a clone.
    pub hidden: bool,
}

/// One replica in a pool.
#[derive(Clone, Debug)]
pub struct ReplicaReport {
    /// The volume.
    pub volume: VolumeId,
    /// Whether this is a replica, a deleted one being reclaimed, or an unfinished full rebuild.
    pub kind: &'static str,
    /// The replica's number in metadata keys and journal records.
    pub slot: u32,
    /// Size of the volume in blocks.
    pub blocks: u64,
    /// Mapped blocks.
    pub mapped: u64,
    /// Mapped blocks that belong to a clone's origin.
    pub inherited: u64,
    /// Blocks that only snapshots hold.
    pub held: u64,
    /// Blocks that only the log holds.
    pub log_only: u64,
    /// First and last log index.
    pub log: Option<(u64, u64)>,
    /// Last applied index.
    pub applied: Option<u64>,
    /// Last committed index that is known.
    pub committed: Option<u64>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotReport>,
    /// For a clone, the slot of its origin and the generation of the cloned snapshot.
    pub origin: Option<(u32, u32)>,
}

/// The result of inspecting a pool.
#[derive(Clone, Debug)]
pub struct InspectReport {
    /// Name and id.
    pub pool: String,
    /// The format version in the pool's labels.
    pub version: u16,
    /// The devices, in pool order.
    pub devices: Vec<DeviceReport>,
    /// The contents of the metadata store, by kind.
    pub metadata: Vec<KindReport>,
    /// The last batch in the checkpoint, and the last one in the journal.
    pub journal: (u64, u64),
    /// The replicas, ordered by volume.
    pub replicas: Vec<ReplicaReport>,
    /// The last complete scrub.
    pub scrub: Option<ScrubResult>,
    /// Blocks marked as used.
    pub used_blocks: u64,
    /// Blocks whose payload was verified.
    pub verified_blocks: u64,
    /// A description of each inconsistency.
    pub problems: Vec<String>,
}

impl fmt::Display for DeviceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.clean { "closed properly" } else { "in use, or crashed" };
        writeln!(f, "device {}: {}, {} bytes", self.index, self.name, self.size)?;
        writeln!(f, "  superblock    opening {}, {state}, last by {}", self.incarnation, self.owner)?;
        let area = |f: &mut fmt::Formatter<'_>, name: &str, (offset, len): (u64, u64), what: &str| {
            if len == 0 { Ok(()) } else { writeln!(f, "  {name:<13} at {offset}, {len} bytes{what}") }
        };
        area(f, "metadata", self.metadata, ": maps, log index, used blocks")?;
        area(f, "journal", self.journal, ": changes since the last checkpoint")?;
        area(f, "extents", self.extents, &format!(": payload; {} bytes are preallocated", self.prepared))?;
        for (at, (name, state)) in self.sides.iter().enumerate() {
            let state = match state {
                SideState::Online => String::from("has everything"),
                SideState::Out { reason } => format!("is out: {reason}"),
                SideState::Resilvering { done, total, .. } => format!("is resilvered up to byte {done} of {total}"),
            };
            writeln!(f, "  leg {at}         {name} {state}")?;
        }
        Ok(())
    }
}

impl fmt::Display for ReplicaReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = |index: Option<u64>| index.map_or(String::from("none"), |index| index.to_string());
        writeln!(f, "{} of volume {} (slot {})", self.kind, self.volume, self.slot)?;
        writeln!(f, "  map           {} of {} blocks", self.mapped, self.blocks)?;
        let log = self.log.map_or(String::from("empty"), |(first, last)| format!("entries {first} to {last}"));
        writeln!(
            f,
            "  log           {log}; {} blocks only in the log; applied up to {}, committed up to {}",
            self.log_only,
            index(self.applied),
            index(self.committed)
        )?;
        if let Some((slot, generation)) = self.origin {
            writeln!(
                f,
                "  clone         of slot {slot} at generation {generation}; {} blocks are its origin's",
                self.inherited
            )?;
        }
        if self.held > 0 {
            writeln!(f, "  snapshots     hold {} blocks that the map does not show", self.held)?;
        }
        for snapshot in &self.snapshots {
            let hidden = if snapshot.hidden { ", deleted and kept for a clone" } else { "" };
            writeln!(
                f,
                "  snapshot      {} at entry {}, generation {}: {} blocks{hidden}",
                snapshot.id, snapshot.index, snapshot.epoch, snapshot.mapped
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for InspectReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "pool {}, format version {}", self.pool, self.version)?;
        self.devices.iter().try_for_each(|device| write!(f, "{device}"))?;
        writeln!(f, "metadata store, by the first byte of the keys")?;
        for kind in &self.metadata {
            writeln!(f, "  {} {:>9} values, {:>12} bytes: {}", kind.key, kind.count, kind.bytes, kind.what)?;
        }
        let (checkpoint, last) = self.journal;
        writeln!(f, "journal: the checkpoint has everything up to batch {checkpoint}, the last batch is {last}")?;
        self.replicas.iter().try_for_each(|replica| write!(f, "{replica}"))?;
        if let Some(scrub) = &self.scrub {
            writeln!(
                f,
                "last scrub: {} blocks checked, {} damaged, {} of them not repaired",
                scrub.checked, scrub.damaged, scrub.unrepaired
            )?;
        }
        writeln!(f, "blocks: {} used, {} verified", self.used_blocks, self.verified_blocks)?;
        for problem in &self.problems {
            writeln!(f, "PROBLEM: {problem}")?;
        }
        write!(f, "{}", if self.problems.is_empty() { "no problems" } else { "the pool is damaged" })
    }
}
