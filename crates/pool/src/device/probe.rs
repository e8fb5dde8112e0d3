//! Identifies what a set of devices holds: nothing, a pool, an interrupted creation, or foreign data.
//!
//! Creation writes a superblock of incarnation 0 to every device, then the empty metadata store, then
//! the labels, with a flush after each step. The pool exists once every device has its label. Before
//! that it cannot have been used, so creation may start again. The superblocks, which say that the pool
//! was never opened, distinguish this from damage to a pool in use. A device that was being added and
//! has no label yet counts as blank in the same way.
//!
//! This module writes nothing.

use std::sync::Arc;

use ballast_api::PoolId;

use crate::device::PoolDevice;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{DATA_START, Found, LABEL_OFFSETS, Label, Layout, MirrorLabel, SideLabel};
use crate::format::superblock::{SUPERBLOCK_OFFSETS, Superblock};
use crate::format::tree::{HEAD_OFFSETS, Head};

/// What a set of devices is.
pub(crate) enum Probe {
    /// Free for a new pool.
    Blank,
    /// All that an interrupted creation left of one pool. Its labels must be cleared before another one is made.
    Unfinished,
    /// At least one is labelled as a pool's. Opening it tells whether these are all of its devices.
    Pool {
        /// The first such device.
        device: String,
        /// What its label says.
        label: String,
        /// What is on each device.
        contents: Vec<Contents>,
    },
}

/// What is on one device.
pub(crate) struct Contents {
    pub(crate) label: Found,
    /// Pools that its superblocks name, if none of those was ever opened.
    pub(crate) never_opened: Vec<PoolId>,
    /// Somebody's data, apart from label and superblocks.
    pub(crate) data: Option<String>,
}

/// Looks at devices that the caller has locked. An error: one of them carries data and none is a pool's.
pub(crate) fn probe(devices: &[Arc<PoolDevice>]) -> Result<Probe> {
    let contents = devices.iter().map(|device| look(device)).collect::<Result<Vec<_>>>()?;
    let label_of = |contents: &Contents| match &contents.label {
        Found::Label(label) => Some(format!("a device of pool {} ({})", label.name, label.pool)),
        Found::OtherVersion(version) => Some(format!("a pool device of format version {version}")),
        Found::Nothing => None,
    };
    let labelled = devices.iter().zip(&contents).find_map(|(device, contents)| Some((device, label_of(contents)?)));
    if let Some((device, label)) = labelled {
        let unfinished = is_unfinished(&contents);
        let pool = || Probe::Pool { device: device.name.clone(), label, contents };
        return Ok(if unfinished { Probe::Unfinished } else { pool() });
    }
    for (device, contents) in devices.iter().zip(contents) {
        if let Some(found) = contents.data {
            return Err(PoolError::ForeignDevice { device: device.name.clone(), found });
        }
    }
    Ok(Probe::Blank)
}

/// Some labels of one pool, not all, and every device says that this pool was never opened.
fn is_unfinished(contents: &[Contents]) -> bool {
    let labels =
        || contents.iter().filter_map(|one| if let Found::Label(label) = &one.label { Some(label) } else { None });
    let Some(first) = labels().next() else { return false };
    labels().count() < contents.len()
        && labels()
            .all(|label| label.pool == first.pool && usize::from(label.devices) * label.sides() == contents.len())
        && contents.iter().all(|one| one.data.is_none() && one.never_opened.contains(&first.pool))
}

fn look(device: &PoolDevice) -> Result<Contents> {
    check_length(device)?;
    let mut head = vec![0; DATA_START as usize];
    device.read_at(0, &mut head)?;
    let never_opened = blank_unused_superblocks(&mut head);
    let mut contents = Contents { label: Found::Nothing, never_opened, data: None };
    for at in LABEL_OFFSETS.map(|offset| offset as usize) {
        let block = &mut head[at..at + BLOCK as usize];
        if Label::decode(block) == Found::Nothing && taken_over(at as u64, block).is_some() {
            break;
        }
        match Label::decode(block) {
            // A torn one: a device's first label comes after its first superblock. When a label is changed, the other copy
            // is good.
            Found::Nothing if contents.never_opened.is_empty() || !Label::is_torn(block) => {}
            Found::Nothing => block.fill(0),
            found => {
                if contents.label == Found::Nothing {
                    contents.label = found;
                }
                block.fill(0);
            }
        }
    }
    contents.data = data(&head);
    if contents.data.is_none() && contents.label == Found::Nothing && contents.never_opened.is_empty() {
        contents.data = vmfs(device)?;
    }
    Ok(contents)
}

/// VMFS leaves the first MiB empty.
fn vmfs(device: &PoolDevice) -> Result<Option<String>> {
    let mut block = vec![0; BLOCK as usize];
    for (at, magic) in [(1 << 20, [0x0d, 0xd0, 0x01, 0xc0]), (2 << 20, [0x5e, 0xf1, 0xab, 0x2f])] {
        if at + BLOCK <= device.raw().len() {
            device.read_at(at, &mut block)?;
            if block.starts_with(&magic) {
                return Ok(Some(String::from("a VMFS volume")));
            }
        }
    }
    Ok(None)
}

/// Takes the superblocks and the head of a creation, which nobody has used, out of what was read; returns their pools.
fn blank_unused_superblocks(head: &mut [u8]) -> Vec<PoolId> {
    let mut pools = Vec::new();
    for at in SUPERBLOCK_OFFSETS.map(|offset| offset as usize) {
        let block = &mut head[at..at + BLOCK as usize];
        let of_creation = match Superblock::decode(block) {
            Some(superblock) if superblock.incarnation == 0 => {
                pools.push(superblock.pool);
                true
            }
            Some(_) => false,
            None => Superblock::is_torn_first(block),
        };
        if of_creation {
            block.fill(0);
        }
    }
    for at in HEAD_OFFSETS.as_flattened() {
        let block = &mut head[*at as usize..][..BLOCK as usize];
        if Head::decode(block).is_some_and(|head| head.generation == Head::FIRST) {
            block.fill(0);
        }
    }
    pools
}

/// What somebody wrote at the start of a device that has no label, apart from what a creation left.
pub(crate) fn foreign(head: &mut [u8]) -> Option<String> {
    blank_unused_superblocks(head);
    data(head)
}

/// Who uses a device since a pool had it, by the block where the pool's first label was. Many a program leaves the second one as it is,
/// and that alone must not make the device a pool's again.
pub(crate) fn taken_over(offset: u64, block: &[u8]) -> Option<String> {
    if offset == LABEL_OFFSETS[0] { signature(block).map(str::to_owned) } else { None }
}

/// What somebody wrote at the start of a device.
fn data(head: &[u8]) -> Option<String> {
    let unknown = || head.iter().any(|byte| *byte != 0).then_some("unknown bytes in its first MiB");
    signature(head).or_else(unknown).map(str::to_owned)
}

fn signature(head: &[u8]) -> Option<&'static str> {
    let signatures: [(usize, &[u8], &'static str); 8] = [
        (0, b"XFSB", "an xfs file system"),
        (0x438, &[0x53, 0xef], "an ext2/3/4 file system"),
        (0x10040, b"_BHRfS_M", "a btrfs file system"),
        (512, b"EFI PART", "a GPT partition table"),
        (512, b"LABELONE", "an LVM physical volume"),
        (0, b"LUKS", "an encrypted device"),
        (4086, b"SWAPSPACE2", "swap space"),
        (510, &[0x55, 0xaa], "a boot sector or partition table"),
    ];
    let is_there = |(at, magic, _): &(usize, &[u8], _)| head.get(*at..).is_some_and(|rest| rest.starts_with(magic));
    signatures.into_iter().find(is_there).map(|(_, _, name)| name)
}

/// Refuses what is too short to be looked at: a device that was cut off, or a file that lost its contents.
pub(crate) fn check_length(device: &PoolDevice) -> Result<()> {
    let len = device.raw().len();
    if len >= DATA_START {
        return Ok(());
    }
    if len == 0 {
        // So the kernel shows a disk that does not answer. A mirror may be able to do without it.
        let source = std::io::Error::other("it has only 0 bytes");
        return Err(PoolError::io(&device.name, "size check", source));
    }
    let why = format!("it has only {len} bytes, fewer than any device of a pool");
    Err(PoolError::BadLabel { device: device.name.clone(), why })
}

/// The error for a device without a label.
pub(crate) fn no_label(device: &PoolDevice) -> PoolError {
    let mut head = vec![0; DATA_START as usize];
    if let Err(error) = device.read_at(0, &mut head) {
        return error;
    }
    let blank = head.iter().all(|byte| *byte == 0);
    let why = match foreign(&mut head) {
        _ if blank => String::from("it has no pool label and is blank"),
        Some(found) => format!("it has no pool label, but carries {found}"),
        None => String::from(
            "it has no pool label, because pool creation was interrupted; \
             `pool serve --create` with all its devices starts again",
        ),
    };
    PoolError::BadLabel { device: device.name.clone(), why }
}

/// Refuses a device that cannot be a side of a mirror with this layout. It must be blank, or a side of that mirror which is
/// on record as out, or knows itself that it is not current: then nothing on it is needed.
pub(crate) fn check_new_side(device: &Arc<PoolDevice>, layout: &Layout, mirror: &MirrorLabel) -> Result<()> {
    if let Probe::Pool { label, contents, .. } = probe(std::slice::from_ref(device))? {
        let former = match &contents[0].label {
            Found::Label(label) => label.mirror.as_ref().is_some_and(|own| {
                let is_out = |side: &SideLabel| side.id == label.device && !side.is_current();
                own.id == mirror.id && own.sides.iter().chain(&mirror.sides).any(is_out)
            }),
            _ => false,
        };
        if !former {
            return Err(PoolError::ForeignDevice { device: device.name.clone(), found: label });
        }
    }
    if device.raw().len() < layout.size {
        let why = format!("it has {} bytes, a leg of this mirror needs {}", device.raw().len(), layout.size);
        return Err(PoolError::BadLabel { device: device.name.clone(), why });
    }
    Ok(())
}
