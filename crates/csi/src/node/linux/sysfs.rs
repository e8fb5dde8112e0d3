//! Sessions and their disks, read from sysfs. This depends on neither udev nor iscsid.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::node::error::{Fault, Result};
use crate::node::host::{Disk, Holder, Session};

const SECTOR_BYTES: u64 = 512;
const VPD_HEADER_BYTES: usize = 4;

pub(super) fn sessions(iqn: Option<&str>) -> Result<Vec<Session>> {
    let entries = match fs::read_dir("/sys/class/iscsi_session") {
        // The iSCSI modules are loaded on first use.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(Fault::io("list iSCSI sessions"))?,
    };
    Ok(entries.flatten().filter_map(|entry| session(&entry.path(), iqn)).collect())
}

/// `None` also for a session that disappears while it is being read.
fn session(path: &Path, wanted: Option<&str>) -> Option<Session> {
    Some(Session {
        iqn: attribute(path, "targetname").filter(|iqn| wanted.is_none_or(|wanted| wanted == iqn))?,
        id: file_name(path)?.strip_prefix("session")?.parse().ok()?,
        user: attribute(path, "username").unwrap_or_default(),
        logged_in: attribute(path, "state")? == "LOGGED_IN",
        disk: children(&path.join("device"), "target")
            .flat_map(|target| children(&target, ""))
            .find_map(|lun| disk(&lun)),
    })
}

fn disk(lun: &Path) -> Option<Disk> {
    let block = children(&lun.join("block"), "").next()?;
    let name = file_name(&block)?;
    let page = fs::read(lun.join("vpd_pg80")).unwrap_or_default();
    Some(Disk {
        serial: String::from_utf8_lossy(page.get(VPD_HEADER_BYTES..).unwrap_or_default()).trim().to_owned(),
        bytes: attribute(&block, "size")?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)?,
        offline: attribute(lun, "state")? == "offline",
        holder: children(&block.join("holders"), "").find_map(|path| holder(&path)),
        view: children(Path::new("/sys/block"), "loop")
            .find(|path| is_view(path, &name))
            .and_then(|path| file_name(&path)),
        name,
    })
}

fn holder(path: &Path) -> Option<Holder> {
    let multipath = attribute(path, "dm/uuid").is_some_and(|uuid| uuid.starts_with("mpath-"));
    Some(Holder { name: attribute(path, "dm/name").or_else(|| file_name(path))?, multipath })
}

/// The backing path loses its `/dev` prefix when the container that opened it exits.
fn is_view(device: &Path, disk: &str) -> bool {
    attribute(device, "loop/backing_file")
        .is_some_and(|file| file == format!("/dev/{disk}") || file == format!("/{disk}"))
        && attribute(device, "ro").is_some_and(|flag| flag == "1")
}

/// The kernel name of the block device `major:minor`, if it still exists.
pub(super) fn device_name(number: &str) -> Option<String> {
    file_name(&Path::new("/sys/dev/block").join(number).read_link().ok()?)
}

pub(super) fn rescan(disk: &str) -> Result<()> {
    fs::write(format!("/sys/block/{disk}/device/rescan"), "1").map_err(Fault::io(format!("rescan {disk}")))
}

fn attribute(directory: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(directory.join(name)).ok()?.trim().to_owned())
}

fn file_name(path: &Path) -> Option<String> {
    Some(path.file_name()?.to_str()?.to_owned())
}

fn children(directory: &Path, prefix: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(move |entry| entry.file_name().to_string_lossy().starts_with(prefix)).map(|entry| entry.path())
}
