//! The label: what a device is. Written when the pool is made, and again whenever the pool grows by a device (`grow`).
//!
//! ```text
//! 0   8        10       26         42     43      44    52       60          68         76            84          92   name
//! |magic|version|pool id|device id|index|devices|size|meta off|meta len|journal off|journal len|extents off|len+name|roster 4|mirror|annexes|..crc|
//!
//! mirror:  | sides 1 | side 1 | mirror id 16 | generation 8 | of each side: device id 16, copied 8 |      (sides 0: no mirror)
//! annexes: | count 1 | of each: devices 1, serial 2, offset 8, length 8 |
//! ```
//! Two copies (at 0 and 64 KiB), so that a damaged first block does not lose the pool. One of them is good at any time: a
//! label is changed copy by copy, with a flush between.
//!
//! A pool grows by one device at a time. From `n` to `n + 1` devices: the new device gets its label (index `n`, `n + 1`
//! devices), then the old ones get theirs with the new number. So the labels of a pool say the same number of devices, or,
//! while it grows, this number and the one before it. The pool has as many devices as the largest number says; the new
//! device belongs to it from the moment when one old device knows it.
//!
//! The *roster* is the crc32 of the ids of all `devices` devices, in their order: it tells the device that the pool grew by
//! from one that it began to grow by before, at the same index, and was then started without. 0 says nothing (labels
//! written before there were rosters).
//!
//! When device `index` of the pool is a *mirror* (`io/mirror`), each of its sides has a label of its own, with that index.
//! It says which sides there are and how much of each is the mirror's present content: all of it (`copied` = 2^64-1), the
//! part before an offset while it is being filled, or nothing. The highest `generation` counts. A device id of zeroes is a
//! side that was given up. For the roster the mirror's id stands for all of them, so that a side can be replaced.

use ballast_api::PoolId;

use super::codec::{Reader, is_crc_only, put_bytes, seal_block, unseal};
use super::{BLOCK, FORMAT_VERSION, is_readable};

const MAGIC: &[u8; 8] = b"BLSTLABL";
/// Where the copies are.
pub(crate) const LABEL_OFFSETS: [u64; 2] = [0, 64 << 10];
/// The first byte behind labels and superblocks.
pub(crate) const DATA_START: u64 = 1 << 20;

/// Where things are on one device, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Layout {
    pub(crate) size: u64,
    pub(crate) meta_offset: u64,
    pub(crate) meta_bytes: u64,
    pub(crate) journal_offset: u64,
    pub(crate) journal_bytes: u64,
    pub(crate) extents_offset: u64,
    pub(crate) annexes: Annexes,
}

/// A further metadata region, which was set aside in the extent area when the device grew.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Annex {
    /// The pool's devices at that time. Its pages follow those of their first regions.
    pub(crate) devices: u8,
    /// The pool's annexes before it.
    pub(crate) serial: u16,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// The annexes of one device.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Annexes {
    count: usize,
    all: [Annex; 24],
}

impl Annexes {
    pub(crate) fn as_slice(&self) -> &[Annex] {
        &self.all[..self.count]
    }

    /// `None` if the label has no space for another.
    pub(crate) fn with(mut self, annex: Annex) -> Option<Self> {
        *self.all.get_mut(self.count)? = annex;
        self.count += 1;
        Some(self)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.as_slice().iter().map(|annex| annex.bytes).sum()
    }

    /// The device's blocks that they occupy.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = u64> {
        self.as_slice().iter().flat_map(|annex| annex.offset / BLOCK..(annex.offset + annex.bytes) / BLOCK)
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.count as u8);
        for annex in self.as_slice() {
            out.push(annex.devices);
            out.extend_from_slice(&annex.serial.to_le_bytes());
            out.extend_from_slice(&annex.offset.to_le_bytes());
            out.extend_from_slice(&annex.bytes.to_le_bytes());
        }
    }

    fn get(r: &mut Reader<'_>) -> Option<Self> {
        (0..r.u8()?).try_fold(Self::default(), |annexes, _| {
            annexes.with(Annex { devices: r.u8()?, serial: r.u16()?, offset: r.u64()?, bytes: r.u64()? })
        })
    }
}

impl Layout {
    /// Bytes of all its metadata regions.
    pub(crate) fn all_meta_bytes(&self) -> u64 {
        self.meta_bytes + self.annexes.bytes()
    }

    /// Blocks in the extent area.
    pub(crate) fn extent_blocks(&self) -> u64 {
        self.size.saturating_sub(self.extents_offset) / BLOCK
    }

    /// The device's blocks that are in the extent area.
    pub(crate) fn extent_range(&self) -> std::ops::Range<u64> {
        self.extents_offset / BLOCK..self.size / BLOCK
    }

    fn valid(&self) -> bool {
        let parts = [self.meta_offset, self.meta_bytes, self.journal_offset, self.journal_bytes, self.extents_offset];
        parts.iter().all(|part| part % BLOCK == 0)
            && self.meta_offset >= DATA_START
            && self.meta_offset.checked_add(self.meta_bytes).is_some_and(|end| end <= self.journal_offset)
            && self.journal_bytes >= BLOCK
            && self.journal_offset.checked_add(self.journal_bytes).is_some_and(|end| end <= self.extents_offset)
            && self.extents_offset <= self.size
            && self.annexes.as_slice().iter().all(|annex| {
                let fits = annex.offset.checked_add(annex.bytes).is_some_and(|end| end <= self.size);
                fits && annex.offset >= self.extents_offset && (annex.offset | annex.bytes) % BLOCK == 0
            })
            && self.size / BLOCK < 1 << 40
    }
}

/// What a device is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Label {
    pub(crate) pool: PoolId,
    pub(crate) device: [u8; 16],
    pub(crate) index: u8,
    pub(crate) devices: u8,
    pub(crate) layout: Layout,
    pub(crate) name: String,
    pub(crate) roster: u32,
    pub(crate) mirror: Option<MirrorLabel>,
}

/// The most sides of a mirror.
pub(crate) const MAX_SIDES: usize = 3;

/// What a label says of the mirror that its device is a side of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MirrorLabel {
    pub(crate) id: [u8; 16],
    /// Which side this is.
    pub(crate) side: u8,
    /// Counts changes of what follows.
    pub(crate) generation: u64,
    pub(crate) sides: Vec<SideLabel>,
}

/// One side of a mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SideLabel {
    /// The id of its device; [`SideLabel::GIVEN_UP`] when there is none any more.
    pub(crate) id: [u8; 16],
    /// Up to which byte it has what the mirror has.
    pub(crate) copied: u64,
}

impl SideLabel {
    pub(crate) const GIVEN_UP: [u8; 16] = [0; 16];
    /// All of it.
    pub(crate) const CURRENT: u64 = u64::MAX;

    pub(crate) fn is_current(&self) -> bool {
        self.copied == Self::CURRENT
    }
}

/// The roster of a pool of devices with these ids.
pub(crate) fn roster(ids: &[[u8; 16]]) -> u32 {
    // 0 is no roster.
    crc32fast::hash(&ids.concat()).max(1)
}

/// What was found where a label may be.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is matched at once, and never stored")]
pub(crate) enum Found {
    Label(Label),
    OtherVersion(u16),
    Nothing,
}

impl Label {
    /// Identifies the pool in journal batches.
    pub(crate) fn pool_hash(&self) -> u64 {
        let bytes = self.pool.as_bytes();
        let half = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
        half(0) ^ half(8).rotate_left(29)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(BLOCK as usize);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        out.extend_from_slice(self.pool.as_bytes());
        out.extend_from_slice(&self.device);
        out.push(self.index);
        out.push(self.devices);
        let l = &self.layout;
        for field in [l.size, l.meta_offset, l.meta_bytes, l.journal_offset, l.journal_bytes, l.extents_offset] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        let mut end = self.name.len().min(255);
        while !self.name.is_char_boundary(end) {
            end -= 1;
        }
        put_bytes(&mut out, &self.name.as_bytes()[..end]);
        out.extend_from_slice(&self.roster.to_le_bytes());
        if let Some(mirror) = &self.mirror {
            out.push(mirror.sides.len() as u8);
            out.push(mirror.side);
            out.extend_from_slice(&mirror.id);
            out.extend_from_slice(&mirror.generation.to_le_bytes());
            for side in &mirror.sides {
                out.extend_from_slice(&side.id);
                out.extend_from_slice(&side.copied.to_le_bytes());
            }
        } else {
            out.push(0);
        }
        l.annexes.put(&mut out);
        seal_block(out)
    }

    /// What stands for the device in the roster.
    pub(crate) fn member(&self) -> [u8; 16] {
        self.mirror.as_ref().map_or(self.device, |mirror| mirror.id)
    }

    /// How many sides each device of this pool has.
    pub(crate) fn sides(&self) -> usize {
        self.mirror.as_ref().map_or(1, |mirror| mirror.sides.len())
    }

    /// Whether a block that does not decode may be a label torn at its sectors.
    pub(crate) fn is_torn(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC) || is_crc_only(bytes)
    }

    /// The version that a block with a label says.
    pub(crate) fn version_of(bytes: &[u8]) -> Option<u16> {
        let body = unseal(bytes).filter(|body| body.starts_with(MAGIC))?;
        Reader::new(&body[MAGIC.len()..]).u16()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Found {
        if bytes.len() != BLOCK as usize || !bytes.starts_with(MAGIC) {
            return Found::Nothing;
        }
        let Some(body) = unseal(bytes) else { return Found::Nothing };
        Self::decode_body(body).unwrap_or(Found::Nothing)
    }

    fn decode_body(body: &[u8]) -> Option<Found> {
        let mut r = Reader::new(body);
        r.take(MAGIC.len())?;
        let version = r.u16()?;
        if !is_readable(version) {
            return Some(Found::OtherVersion(version));
        }
        let pool = PoolId::from_bytes(r.array()?);
        let device = r.array()?;
        let (index, devices) = (r.u8()?, r.u8()?);
        let mut layout = Layout {
            annexes: Annexes::default(),
            size: r.u64()?,
            meta_offset: r.u64()?,
            meta_bytes: r.u64()?,
            journal_offset: r.u64()?,
            journal_bytes: r.u64()?,
            extents_offset: r.u64()?,
        };
        let name = String::from_utf8(r.bytes().filter(|name| name.len() <= 255)?.to_vec()).ok()?;
        let roster = r.u32()?;
        let mirror = match r.u8()? {
            0 => None,
            sides if (2..=MAX_SIDES as u8).contains(&sides) => Some(MirrorLabel::decode(&mut r, sides)?),
            _ => return None,
        };
        layout.annexes = Annexes::get(&mut r)?;
        let fits = mirror.as_ref().is_none_or(|mirror| mirror.sides[usize::from(mirror.side)].id == device);
        (index < devices && layout.valid() && fits).then_some(Found::Label(Label {
            pool,
            device,
            index,
            devices,
            layout,
            name,
            roster,
            mirror,
        }))
    }
}

impl MirrorLabel {
    fn decode(r: &mut Reader<'_>, sides: u8) -> Option<Self> {
        let side = r.u8().filter(|side| *side < sides)?;
        let (id, generation) = (r.array()?, r.u64()?);
        let sides = (0..sides).map(|_| Some(SideLabel { id: r.array()?, copied: r.u64()? })).collect::<Option<_>>()?;
        Some(Self { id, side, generation, sides })
    }
}
