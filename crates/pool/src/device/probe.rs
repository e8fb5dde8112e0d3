//! Identifies what a set of devices holds: nothing, a pool, an interrupted creation, or foreign data.
//!
//! Creation writes a superblock of incarnation 0 to every device, then the empty metadata store, then
//! the labels, with a flush after each step. The pool exists once every device has its label. Before
//! that it cannot have been used, so creation may start again. The superblocks, which record that
//! the pool was never opened, distinguish this from damage to a pool in use. A device that was
//! being added and has no label yet counts as blank in the same way.
//!
//! This module writes nothing.

use std::sync::Arc;

use ballast_api::PoolId;

use crate::device::PoolDevice;
use crate::error::{PoolError, Result};
use crate::format::BLOCK;
use crate::format::label::{DATA_START, Found, LABEL_OFFSETS, Label, Layout, LegLabel, MirrorLabel};
use crate::format::superblock::{SUPERBLOCK_OFFSETS, Superblock};
use crate::format::tree::{HEAD_OFFSETS, Head};

/// What a set of devices holds.
pub(crate) enum Probe {
    /// Free for a new pool.
    Blank,
    /// The remains of an interrupted creation. Their labels must be cleared before a new pool is
    /// created.
    Unfinished,
    /// At least one device has a pool label. Only opening the pool shows whether the set is
    /// complete.
    Pool {
        /// The first such device.
        device: String,
        /// A description of its label.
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
    /// A description of any data other than labels and superblocks.
    pub(crate) data: Option<String>,
}

/// Probes devices that the caller has locked. Fails if one holds foreign data and none has a pool
/// label.
pub(crate) fn probe(devices: &[Arc<PoolDevice>]) -> Result<Probe> {
    let contents = devices.iter().map(|device| probe_device(device)).collect::<Result<Vec<_>>>()?;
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

/// Whether only some devices have a label, all of one pool, and every superblock shows that this
/// pool was never opened.
fn is_unfinished(contents: &[Contents]) -> bool {
    let labels = || {
        contents.iter().filter_map(|device| if let Found::Label(label) = &device.label { Some(label) } else { None })
    };
    let Some(first) = labels().next() else { return false };
    labels().count() < contents.len()
        && labels().all(|label| label.pool == first.pool && usize::from(label.devices) * label.legs() == contents.len())
        && contents.iter().all(|device| device.data.is_none() && device.never_opened.contains(&first.pool))
}

fn probe_device(device: &PoolDevice) -> Result<Contents> {
    check_length(device)?;
    let mut head = vec![0; DATA_START as usize];
    device.read_at(0, &mut head)?;
    let never_opened = blank_unused_superblocks(&mut head);
    let mut contents = Contents { label: Found::Nothing, never_opened, data: None };
    for at in LABEL_OFFSETS.map(|offset| offset as usize) {
        let block = &mut head[at..at + BLOCK as usize];
        if Label::decode(block) == Found::Nothing && foreign_signature(at as u64, block).is_some() {
            break;
        }
        match Label::decode(block) {
            // A torn first label counts as blank only beside the first superblock, which precedes
            // it. A torn update always leaves the other copy valid.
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
    contents.data = describe_data(&head);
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

/// Zeroes the superblocks and metadata heads of never-opened pools in `head`, and returns the ids
/// of those pools.
fn blank_unused_superblocks(head: &mut [u8]) -> Vec<PoolId> {
    let mut pools = Vec::new();
    for at in SUPERBLOCK_OFFSETS.map(|offset| offset as usize) {
        let block = &mut head[at..at + BLOCK as usize];
        let is_unused = match Superblock::decode(block) {
            Some(superblock) if superblock.incarnation == 0 => {
                pools.push(superblock.pool);
                true
            }
            Some(_) => false,
            None => Superblock::is_torn_first(block),
        };
        if is_unused {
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

/// Describes the data at the start of an unlabelled device, ignoring the remains of an interrupted
/// creation.
pub(crate) fn foreign(head: &mut [u8]) -> Option<String> {
    blank_unused_superblocks(head);
    describe_data(head)
}

/// Describes a foreign signature in place of the first label. Many programs leave the second label
/// intact, and it alone must not return the device to the pool.
pub(crate) fn foreign_signature(offset: u64, block: &[u8]) -> Option<String> {
    if offset == LABEL_OFFSETS[0] { signature(block).map(str::to_owned) } else { None }
}

/// Describes the data at the start of a device; `None` if it is blank.
fn describe_data(head: &[u8]) -> Option<String> {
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
    let is_present = |(at, magic, _): &(usize, &[u8], _)| head.get(*at..).is_some_and(|rest| rest.starts_with(magic));
    signatures.into_iter().find(is_present).map(|(_, _, name)| name)
}

/// Rejects a device that is too short for labels, such as a truncated file.
pub(crate) fn check_length(device: &PoolDevice) -> Result<()> {
    let len = device.raw().len();
    if len >= DATA_START {
        return Ok(());
    }
    if len == 0 {
        // The kernel reports size 0 for an unresponsive disk. It may be a mirror leg that the pool
        // does not need.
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

/// Rejects a device that cannot become a leg of this mirror. It must be large enough, and hold no
/// needed data: it is either blank, or a former leg that the mirror's label or its own lists as not
/// current.
pub(crate) fn check_new_leg(device: &Arc<PoolDevice>, layout: &Layout, mirror: &MirrorLabel) -> Result<()> {
    if let Probe::Pool { label, contents, .. } = probe(std::slice::from_ref(device))? {
        let former = match &contents[0].label {
            Found::Label(label) => label.mirror.as_ref().is_some_and(|own| {
                let is_out = |leg: &LegLabel| leg.id == label.device && !leg.is_current();
                own.id == mirror.id && own.legs.iter().chain(&mirror.legs).any(is_out)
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
