//! The snapshot and clone fields of a replica's record. `blockmap/lineage.rs` explains their
//! meaning.
//!
//! ```text
//! | base v | generation v | pieces v | held v | inherited v
//! | 0, or 1 and origin: slot v, generation v
//! | snapshots v | n x (id 16, generation v, birth v, index v, tag 16, blocks v, mapped v, inherited v, hidden 1)
//! | dropped v | n x generation v | revived v | n x (from v, to v, birth v) | aside: from v, to v |
//! ```
//! Generation ranges that a rollback set *aside* are stored as *revived* ranges with birth 0. No
//! block is that old, so they revive nothing. The `aside` field is one range that covers all of
//! them, for earlier versions, which read only that field.

use ballast_api::SnapshotId;

use super::codec::{Reader, put_varint};
use crate::types::LogMark;

/// The snapshot from which a clone was created.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Origin {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

/// Why a snapshot is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Visibility {
    /// Users can see it.
    Visible,
    /// It was deleted, but clones may still need it.
    Hidden,
    /// A reader in this process holds it. This state is never stored.
    Held,
}

/// The map of a volume as it was at an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Snapshot {
    pub(crate) id: SnapshotId,
    /// The generation that the snapshot ended. It sees the newest version of each leaf up to this
    /// one.
    pub(crate) generation: u32,
    /// No block in the snapshot has a later birth.
    pub(crate) birth: u64,
    pub(crate) mark: LogMark,
    /// The volume's size.
    pub(crate) blocks: u64,
    pub(crate) mapped: u64,
    pub(crate) inherited: u64,
    pub(crate) visibility: Visibility,
}

/// Blocks that a rollback restored to the head: those that died in generations `from+1..=to` and
/// were born no later than `birth`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Revived {
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) birth: u64,
}

impl Revived {
    pub(crate) fn covers(&self, death: u32, birth: u64) -> bool {
        self.from < death && death <= self.to && birth <= self.birth
    }
}

/// The stored form of a lineage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LineageRecord {
    pub(crate) base: u64,
    pub(crate) generation: u32,
    pub(crate) pieces: u64,
    pub(crate) held: u64,
    pub(crate) inherited: u64,
    pub(crate) origin: Option<Origin>,
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) dropped: Vec<u32>,
    pub(crate) revived: Vec<Revived>,
    pub(crate) aside: (u32, u32),
}

fn list<T>(r: &mut Reader<'_>, mut get: impl FnMut(&mut Reader<'_>) -> Option<T>) -> Option<Vec<T>> {
    let count = r.varint()?;
    (0..count).map(|_| get(r)).collect()
}

fn generation(r: &mut Reader<'_>) -> Option<u32> {
    u32::try_from(r.varint()?).ok()
}

impl LineageRecord {
    /// Adds the ranges `from+1..=to` of generations whose snapshots are not ancestors of the head.
    pub(crate) fn with_aside(mut self, ranges: &[(u32, u32)]) -> Self {
        self.revived.extend(ranges.iter().map(|(from, to)| Revived { from: *from, to: *to, birth: 0 }));
        let (from, to) = (ranges.iter().map(|range| range.0).min(), ranges.iter().map(|range| range.1).max());
        self.aside = from.zip(to).unwrap_or_default();
        self
    }

    /// Separates the ranges that were set aside from those that were revived.
    pub(crate) fn split_revived(&self) -> (Vec<(u32, u32)>, Vec<Revived>) {
        let (aside, revived): (Vec<Revived>, Vec<_>) = self.revived.iter().partition(|revived| revived.birth == 0);
        let aside: Vec<_> = aside.iter().map(|range| (range.from, range.to)).collect();
        let is_legacy = aside.is_empty() && self.aside != (0, 0);
        (if is_legacy { vec![self.aside] } else { aside }, revived)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for field in [self.base, u64::from(self.generation), self.pieces, self.held, self.inherited] {
            put_varint(out, field);
        }
        out.push(u8::from(self.origin.is_some()));
        if let Some(origin) = self.origin {
            put_varint(out, u64::from(origin.slot));
            put_varint(out, u64::from(origin.generation));
        }
        put_varint(out, self.snapshots.len() as u64);
        for s in &self.snapshots {
            out.extend_from_slice(s.id.as_bytes());
            put_varint(out, u64::from(s.generation));
            put_varint(out, s.birth);
            put_varint(out, s.mark.index);
            out.extend_from_slice(&s.mark.tag);
            [s.blocks, s.mapped, s.inherited].iter().for_each(|field| put_varint(out, *field));
            out.push(u8::from(s.visibility != Visibility::Visible));
        }
        put_varint(out, self.dropped.len() as u64);
        self.dropped.iter().for_each(|generation| put_varint(out, u64::from(*generation)));
        put_varint(out, self.revived.len() as u64);
        for revived in &self.revived {
            put_varint(out, u64::from(revived.from));
            put_varint(out, u64::from(revived.to));
            put_varint(out, revived.birth);
        }
        put_varint(out, u64::from(self.aside.0));
        put_varint(out, u64::from(self.aside.1));
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            base: r.varint()?,
            generation: generation(r)?,
            pieces: r.varint()?,
            held: r.varint()?,
            inherited: r.varint()?,
            origin: match r.u8()? {
                0 => None,
                1 => Some(Origin { slot: generation(r)?, generation: generation(r)? }),
                _ => return None,
            },
            snapshots: list(r, |r| {
                Some(Snapshot {
                    id: SnapshotId::from_bytes(r.array()?),
                    generation: generation(r)?,
                    birth: r.varint()?,
                    mark: LogMark { index: r.varint()?, tag: r.array()? },
                    blocks: r.varint()?,
                    mapped: r.varint()?,
                    inherited: r.varint()?,
                    visibility: match r.u8()? {
                        0 => Visibility::Visible,
                        1 => Visibility::Hidden,
                        _ => return None,
                    },
                })
            })?,
            dropped: list(r, generation)?,
            revived: list(r, |r| Some(Revived { from: generation(r)?, to: generation(r)?, birth: r.varint()? }))?,
            aside: (generation(r)?, generation(r)?),
        })
    }
}
