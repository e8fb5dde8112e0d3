//! Mount system calls and mount points.

use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount};
use rustix::thread::UnshareFlags;

use crate::capability::FsType;
use crate::node::mount_options::MountOptions;

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(path)
}

pub(super) fn mount(device: &str, file_system: FsType, path: &Path, options: &MountOptions) -> io::Result<()> {
    create_directory(path)?;
    let data = CString::new(options.data(file_system))?;
    Ok(rustix::mount::mount(device, path, file_system.name(), options.flags, data.as_c_str())?)
}

/// The kernel takes the address from the options, so the node needs no mount helper.
pub(super) fn mount_nfs(name: &str, server: IpAddr, path: &Path, options: &MountOptions) -> io::Result<()> {
    create_directory(path)?;
    let data = CString::new(options.nfs_data(server))?;
    Ok(rustix::mount::mount(format!("{name}:/"), path, "nfs4", options.flags, data.as_c_str())?)
}

/// A forced unmount ends the waiting requests first, and then fails because of the open descriptor.
pub(super) fn abort_nfs(path: &Path) -> io::Result<()> {
    let _busy = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    match rustix::mount::unmount(path, UnmountFlags::FORCE | UnmountFlags::NOFOLLOW) {
        Err(Errno::BUSY) => Ok(()),
        result => Ok(result?),
    }
}

/// A bind mount inherits the flags of its source, and a later remount does not propagate to the
/// host. So the flags are set in a temporary mount namespace, on its copy of the source. The bind
/// then propagates with its final flags, and no crash can leave a read-only publication writable.
pub(super) fn bind_directory(source: &Path, target: &Path, options: &MountOptions) -> io::Result<()> {
    create_directory(target)?;
    let bind = || {
        #[expect(deprecated, reason = "only unsharing file descriptors is unsound; this unshares the mounts")]
        rustix::thread::unshare(UnshareFlags::NEWNS)?;
        mount_remount(source, MountFlags::BIND | options.flags, "")?;
        mount_bind(source, target)
    };
    Ok(std::thread::scope(|scope| scope.spawn(bind).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
}

pub(super) fn bind_device(device: &str, target: &Path) -> io::Result<()> {
    target.parent().map_or(Ok(()), create_directory)?;
    File::options().create(true).append(true).open(target)?;
    Ok(mount_bind(device, target)?)
}

/// Never lazy: a busy mount must fail the call.
pub(super) fn unmount(path: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(path, UnmountFlags::NOFOLLOW)?)
}

pub(super) fn remove_mount_point(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_file() && metadata.len() == 0 => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        _ => fs::remove_dir(path),
    }
}
