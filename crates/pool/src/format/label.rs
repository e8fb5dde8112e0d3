//! The label, which identifies a device. It is written when the pool is created, and rewritten when
//! the pool gains a device.
//!
//! ```text
//! 0   8        10       26         42     43      44    52       60          68         76            84          92   name
//! |magic|version|pool id|device id|index|devices|size|meta off|meta len|journal off|journal len|extents off|len+name|roster 4|mirror|annexes|..crc|
//!
//! mirror:  | legs 1 | leg 1 | mirror id 16 | generation 8 | per leg: device id 16, copied 8 |      (legs 0: no mirror)
//! annexes: | count 1 | per annex: devices 1, serial 2, offset 8, length 8 |
//! ```
//! There are two copies, at 0 and 64 KiB, so that a damaged first block does not lose the pool.
//! They are updated one after the other with a flush in between, so one is always valid.
//!
//! A pool grows by one device at a time. To go from `n` to `n + 1` devices, the new device gets its
//! label first (index `n`, `n + 1` devices), and then the old labels get the new count. The counts
//! in a pool's labels therefore differ by at most one, and the largest is authoritative. The new
//! device becomes a required member as soon as one old label counts it.
//!
//! The *roster* is the CRC-32 of the ids of all `devices` devices, in order. It distinguishes the
//! device that was added from one whose addition at the same index was interrupted and abandoned.
//! It is 0 in labels from before rosters were introduced.
//!
//! If device `index` is a *mirror* (`device/mirror`), each leg has its own label with that index.
//! The label lists the legs and how much of each is up to date: all of it (`copied` = 2^64-1), the
//! part below an offset during a resilver, or nothing. The highest `generation` is authoritative. A
//! zero device id marks an abandoned leg. The roster uses the mirror's id, so that a leg can be
//! replaced.

use ballast_api::PoolId;

use super::codec::{Reader, is_crc_only, put_bytes, seal_block, unseal};
use super::{BLOCK, FORMAT_VERSION, is_readable};

const MAGIC: &[u8; 8] = b"BLSTLABL";
/// The byte offsets of the two copies.
pub(crate) const LABEL_OFFSETS: [u64; 2] = [0, 64 << 10];
/// The first byte after the labels and superblocks.
pub(crate) const DATA_START: u64 = 1 << 20;

/// The regions of one device, in bytes.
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

/// Identifies a device and its position in a pool.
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

/// The most legs that a mirror can have.
pub(crate) const MAX_LEGS: usize = 3;

/// The part of a leg's label that describes its mirror.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MirrorLabel {
    pub(crate) id: [u8; 16],
    /// The index of this leg.
    pub(crate) leg: u8,
    /// Incremented with each change to the list of legs.
    pub(crate) generation: u64,
    pub(crate) legs: Vec<LegLabel>,
}

/// One leg of a mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LegLabel {
    /// The id of its device, or [`LegLabel::ABANDONED`].
    pub(crate) id: [u8; 16],
    /// The offset up to which the leg is up to date.
    pub(crate) copied: u64,
}

impl LegLabel {
    pub(crate) const ABANDONED: [u8; 16] = [0; 16];
    /// The value of `copied` for a complete leg.
    pub(crate) const CURRENT: u64 = u64::MAX;

    pub(crate) fn is_current(&self) -> bool {
        self.copied == Self::CURRENT
    }
}

/// The roster of a pool of devices with these ids.
pub(crate) fn roster(ids: &[[u8; 16]]) -> u32 {
    // 0 means that a label has no roster.
    crc32fast::hash(&ids.concat()).max(1)
}

/// The result of decoding a label block.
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
            out.push(mirror.legs.len() as u8);
            out.push(mirror.leg);
            out.extend_from_slice(&mirror.id);
            out.extend_from_slice(&mirror.generation.to_le_bytes());
            for leg in &mirror.legs {
                out.extend_from_slice(&leg.id);
                out.extend_from_slice(&leg.copied.to_le_bytes());
            }
        } else {
            out.push(0);
        }
        l.annexes.put(&mut out);
        seal_block(out)
    }

    /// The id that represents the device in the roster.
    pub(crate) fn member(&self) -> [u8; 16] {
        self.mirror.as_ref().map_or(self.device, |mirror| mirror.id)
    }

    /// The number of legs of each device in this pool.
    pub(crate) fn legs(&self) -> usize {
        self.mirror.as_ref().map_or(1, |mirror| mirror.legs.len())
    }

    /// Whether a block that does not decode may be a label torn at its sectors.
    pub(crate) fn is_torn(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC) || is_crc_only(bytes)
    }

    /// The format version of a valid label block.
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
            legs if (2..=MAX_LEGS as u8).contains(&legs) => Some(MirrorLabel::decode(&mut r, legs)?),
            _ => return None,
        };
        layout.annexes = Annexes::get(&mut r)?;
        let fits = mirror.as_ref().is_none_or(|mirror| mirror.legs[usize::from(mirror.leg)].id == device);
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
    fn decode(r: &mut Reader<'_>, legs: u8) -> Option<Self> {
        let leg = r.u8().filter(|leg| *leg < legs)?;
        let (id, generation) = (r.array()?, r.u64()?);
        let legs = (0..legs).map(|_| Some(LegLabel { id: r.array()?, copied: r.u64()? })).collect::<Option<_>>()?;
        Some(Self { id, leg, generation, legs })
    }
}
