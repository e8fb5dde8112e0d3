//! iSCSI sessions and block devices, read from sysfs. This depends on neither udev nor iscsid.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::node::error::{Fault, Result};
use crate::node::host::{Ciphertext, Disk, Holder, Link, Session};
use crate::node::request::VolumeId;

const SECTOR_BYTES: u64 = 512;
const VPD_HEADER_BYTES: usize = 4;

pub(super) fn iscsi_sessions(volume: Option<&VolumeId>) -> Result<Vec<Session>> {
    let entries = match fs::read_dir("/sys/class/iscsi_session") {
        // The iSCSI modules are loaded on first use.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(Fault::io("list iSCSI sessions"))?,
    };
    Ok(entries.flatten().filter_map(|entry| session(&entry.path(), volume)).collect())
}

/// `None` also for a session that disappears while it is being read.
fn session(path: &Path, wanted: Option<&VolumeId>) -> Option<Session> {
    Some(Session {
        volume: volume(path, "targetname", wanted)?,
        link: Link::Iscsi { id: file_name(path)?.strip_prefix("session")?.parse().ok()? },
        user: attribute(path, "username").unwrap_or_default(),
        logged_in: attribute(path, "state")? == "LOGGED_IN",
        disk: children(&path.join("device"), "target")
            .flat_map(|target| children(&target, ""))
            .find_map(|lun| scsi_disk(&lun)),
    })
}

/// The volume whose IQN or NQN is in an attribute, unless another is wanted.
pub(super) fn volume(directory: &Path, name: &str, wanted: Option<&VolumeId>) -> Option<VolumeId> {
    VolumeId::from_target(&attribute(directory, name)?).filter(|found| wanted.is_none_or(|wanted| wanted == found))
}

fn scsi_disk(lun: &Path) -> Option<Disk> {
    let block = children(&lun.join("block"), "").next()?;
    let page = fs::read(lun.join("vpd_pg80")).unwrap_or_default();
    let serial = String::from_utf8_lossy(page.get(VPD_HEADER_BYTES..).unwrap_or_default()).trim().to_owned();
    Some(Disk { offline: attribute(lun, "state")? == "offline", ..disk(block, serial)? })
}

/// The block device with the directory `raw`, or the volume's dm-crypt device on top of it.
pub(super) fn disk(raw: PathBuf, serial: String) -> Option<Disk> {
    let decrypted = children(&raw.join("holders"), "dm-").find(|holder| is_own_mapping(holder));
    let ciphertext = decrypted.as_ref().and_then(|_| Some(Ciphertext { name: file_name(&raw)?, bytes: bytes(&raw)? }));
    let block = decrypted.filter(|_| ciphertext.is_some()).unwrap_or(raw);
    let name = file_name(&block)?;
    Some(Disk {
        serial,
        bytes: bytes(&block)?,
        offline: false,
        holder: children(&block.join("holders"), "").find_map(|path| holder(&path)),
        view: children(Path::new("/sys/block"), "loop")
            .find(|path| is_view(path, &name))
            .and_then(|path| file_name(&path)),
        name,
        ciphertext,
    })
}

fn bytes(block: &Path) -> Option<u64> {
    attribute(block, "size")?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)
}

fn is_own_mapping(block: &Path) -> bool {
    attribute(block, "dm/name").is_some_and(|name| super::mapping_name::is_mapping(&name))
}

/// The names of all device-mapper devices.
pub(super) fn mappings() -> impl Iterator<Item = String> {
    children(Path::new("/sys/block"), "dm-").filter_map(|block| attribute(&block, "dm/name"))
}

/// Whether this is a volume's dm-crypt device whose disk has been removed.
pub(super) fn is_orphaned_mapping(name: &str) -> bool {
    let block = Path::new("/sys/block").join(name);
    is_own_mapping(&block) && !children(&block.join("slaves"), "").any(|disk| disk.exists())
}

fn holder(path: &Path) -> Option<Holder> {
    let multipath = attribute(path, "dm/uuid").is_some_and(|uuid| uuid.starts_with("mpath-"));
    Some(Holder { name: attribute(path, "dm/name").or_else(|| file_name(path))?, multipath })
}

/// losetup opens a dm-crypt device by its path in `/dev/mapper`. The backing path loses its `/dev` prefix
/// when the container that opened it exits.
fn is_view(device: &Path, disk: &str) -> bool {
    let is_own = |path: &str| match path.strip_prefix("/mapper/") {
        Some(name) => attribute(&Path::new("/sys/block").join(disk), "dm/name").as_deref() == Some(name),
        None => path.strip_prefix('/') == Some(disk),
    };
    attribute(device, "loop/backing_file").is_some_and(|file| is_own(file.strip_prefix("/dev").unwrap_or(&file)))
        && attribute(device, "ro").is_some_and(|flag| flag == "1")
}

/// The kernel name of the block device `major:minor`, if it still exists.
pub(super) fn device_name(number: &str) -> Option<String> {
    file_name(&Path::new("/sys/dev/block").join(number).read_link().ok()?).filter(|name| !is_orphaned_mapping(name))
}

pub(super) fn rescan(disk: &str) -> Result<()> {
    fs::write(format!("/sys/block/{disk}/device/rescan"), "1").map_err(Fault::io(format!("rescan {disk}")))
}

pub(super) fn attribute(directory: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(directory.join(name)).ok()?.trim().to_owned())
}

pub(super) fn file_name(path: &Path) -> Option<String> {
    Some(path.file_name()?.to_str()?.to_owned())
}

pub(super) fn children(directory: &Path, prefix: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(move |entry| entry.file_name().to_string_lossy().starts_with(prefix)).map(|entry| entry.path())
}
