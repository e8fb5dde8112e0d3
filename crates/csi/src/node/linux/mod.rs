//! The real [`Host`].

mod container;
mod cryptsetup;
mod file_system;
mod freeze;
mod iscsiadm;
mod iscsid;
mod mapping_name;
mod mount;
mod mountinfo;
mod node_records;
mod nvme;
mod program;
mod sysfs;

use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_api::Frontend;
use rustix::io::Errno;

use self::iscsiadm::Iscsiadm;
use self::nvme::Nvme;
use self::program::Program;
use super::error::{Fault, Result};
use super::host::{Ciphertext, Disk, Frozen, Host, Link, Mount, Session, Usage};
use super::mount_options::MountOptions;
use super::request::{Passphrase, VolumeId};
use super::superblock::Probe;
use crate::attachment::Attachment;
use crate::capability::FsType;
use crate::identity::DRIVER;

pub(super) struct Linux {
    iscsiadm: Iscsiadm,
    nvme: Nvme,
    kubelet_dir: PathBuf,
    cgroups: PathBuf,
    /// Records the file systems that may be frozen.
    frozen: PathBuf,
    is_container: bool,
}

impl Linux {
    pub(super) fn new(host_root: PathBuf, kubelet_dir: PathBuf) -> Self {
        let (cgroups, frozen) =
            (host_root.join("sys/fs/cgroup"), kubelet_dir.join("plugins").join(DRIVER).join("frozen"));
        let nvme = Nvme::new(PathBuf::from("/"), host_root.clone());
        let is_container = container::is_container(Path::new("/proc"), &host_root);
        Self { iscsiadm: Iscsiadm::new(host_root), nvme, kubelet_dir, cgroups, frozen, is_container }
    }

    fn refuse_container(&self) -> Result<()> {
        if self.is_container { Err(Fault::InContainer) } else { Ok(()) }
    }
}

fn device(name: &str) -> String {
    format!("/dev/{name}")
}

impl Host for Linux {
    fn check_initiator(&self, protocol: Frontend) -> Result<()> {
        self.refuse_container()?;
        if protocol == Frontend::Nvme { self.nvme.check() } else { self.iscsiadm.check() }
    }

    fn sessions(&self, volume: Option<&VolumeId>) -> Result<Vec<Session>> {
        Ok([sysfs::iscsi_sessions(volume)?, self.nvme.sessions(volume)?].concat())
    }

    fn login(&self, attachment: &Attachment) -> Result<()> {
        let is_nvme = attachment.protocol() == Frontend::Nvme;
        let login = if is_nvme { self.nvme.login(attachment) } else { self.iscsiadm.login(attachment) };
        // It is tried anyway, because some set-ups lend a container the host's iscsid.
        login.or_else(|fault| self.refuse_container().and(Err(fault)))
    }

    fn restore_paths(&self, session: &Session) -> Result<()> {
        self.nvme.restore_paths(session)
    }

    fn logout(&self, session: &Session) -> Result<()> {
        match session.link {
            Link::Iscsi { id } => self.iscsiadm.logout(id),
            Link::Nvme { .. } => self.nvme.logout(session),
        }
    }

    fn node_records(&self) -> Result<Vec<String>> {
        self.iscsiadm.own_records()
    }

    fn delete_node_record(&self, iqn: &str) -> Result<()> {
        self.iscsiadm.delete_record(iqn)
    }

    fn can_open(&self, disk: &Disk) -> bool {
        File::open(device(&disk.name)).is_ok()
    }

    fn probe(&self, disk: &Disk) -> Result<Probe> {
        file_system::probe(&device(&disk.name)).map_err(Fault::io(format!("read {}", disk.name)))
    }

    fn rescan(&self, session: &Session, disk: &Disk) -> Result<()> {
        match session.link {
            Link::Iscsi { .. } => sysfs::rescan(disk.ciphertext.as_ref().map_or(&disk.name, |below| &below.name)),
            Link::Nvme { .. } => self.nvme.rescan(session),
        }
    }

    fn flush(&self, disk: &Disk) -> Result<()> {
        File::open(device(&disk.name))
            .and_then(|file| file.sync_all())
            .map_err(Fault::io(format!("flush {}", disk.name)))
    }

    fn create_view(&self, disk: &Disk) -> Result<String> {
        let args = ["--find", "--show", "--read-only", "--direct-io=on", &device(&disk.name)];
        Ok(Program::new("losetup").run(&args)?.trim().trim_start_matches("/dev/").to_owned())
    }

    fn resize_view(&self, view: &str) -> Result<()> {
        Program::new("losetup").run(&["--set-capacity", &device(view)]).map(drop)
    }

    fn delete_view(&self, view: &str) -> Result<()> {
        Program::new("losetup").run(&["--detach", &device(view)]).map(drop)
    }

    fn encrypt(&self, disk: &Disk, passphrase: &Passphrase) -> Result<()> {
        cryptsetup::format(&device(&disk.name), passphrase)
    }

    fn unlock(&self, volume: &VolumeId, disk: &Disk, passphrase: &Passphrase) -> Result<()> {
        cryptsetup::open(volume, &disk.name, passphrase)
    }

    fn resize_unlocked(&self, volume: &VolumeId, below: &Ciphertext) -> Result<()> {
        cryptsetup::resize(volume, &below.name)
    }

    fn lock(&self, volume: &VolumeId) -> Result<()> {
        cryptsetup::close(volume)
    }

    fn format(&self, disk: &Disk, file_system: FsType, zeroed: bool) -> Result<()> {
        file_system::format(&device(&disk.name), file_system, zeroed)
    }

    fn fsck(&self, disk: &Disk, file_system: FsType) -> Result<()> {
        file_system::fsck(&device(&disk.name), file_system)
    }

    fn grow(&self, disk: &Disk, file_system: FsType, path: &Path) -> Result<()> {
        file_system::grow(path, file_system, disk.bytes)
    }

    fn trim(&self, disk: &Disk, path: &Path, start: u64, length: Option<u64>) -> Result<()> {
        file_system::trim(&device(&disk.name), path, start, length)
    }

    fn freeze(&self, disk: &Disk, path: &Path) -> Result<Box<dyn Frozen>> {
        freeze::freeze(&self.frozen, &self.cgroups, &disk.name, path)
    }

    fn thaw_abandoned(&self) {
        freeze::thaw_abandoned(&self.frozen);
    }

    fn mounts(&self) -> Result<Vec<Mount>> {
        mountinfo::below(&self.kubelet_dir)
    }

    fn mount(&self, disk: &Disk, file_system: FsType, path: &Path, options: &MountOptions) -> Result<()> {
        let action = format!("mount {} as {} (check mountOptions and the kernel log)", disk.name, file_system.name());
        mount::mount(&device(&disk.name), file_system, path, options).map_err(Fault::io(action))
    }

    fn mount_nfs(&self, volume: &VolumeId, server: IpAddr, path: &Path, options: &MountOptions) -> Result<()> {
        let action = "mount the NFS export (check mountOptions, and that the node has the nfsv4 module)";
        mount::mount_nfs(volume.as_str(), server, path, options).map_err(Fault::io(action))
    }

    fn abort_nfs(&self, path: &Path) -> Result<()> {
        mount::abort_nfs(path).map_err(Fault::io(format!("abort the requests of {}", path.display())))
    }

    fn bind_directory(&self, source: &Path, target: &Path, options: &MountOptions) -> Result<()> {
        mount::bind_directory(source, target, options).map_err(Fault::io(format!("bind {}", target.display())))
    }

    fn bind_device(&self, name: &str, target: &Path) -> Result<()> {
        mount::bind_device(&device(name), target).map_err(Fault::io(format!("bind {}", target.display())))
    }

    fn sync(&self, path: &Path) -> Result<()> {
        let synced = File::open(path).and_then(|root| Ok(rustix::fs::syncfs(root)?));
        synced.map_err(Fault::io(format!("sync {}", path.display())))
    }

    fn unmount(&self, path: &Path) -> Result<()> {
        mount::unmount(path).map_err(Fault::io(format!("unmount {}", path.display())))
    }

    fn remove_mount_point(&self, path: &Path) -> Result<()> {
        mount::remove_mount_point(path).map_err(Fault::io(format!("remove {}", path.display())))
    }

    fn is_shut_down(&self, mount: &Mount) -> bool {
        const ABSENT: &str = "trusted.ballast.absent";
        if mount.file_system == Some(FsType::Ext4) && !mount.read_only {
            // Some kernels still list ext4 as writable after its journal has aborted. Removing an
            // attribute that does not exist changes nothing, but needs a working journal.
            return matches!(rustix::fs::removexattr(&mount.path, ABSENT), Err(Errno::ROFS | Errno::IO));
        }
        // ext4 and XFS both check for a shutdown here; stat still succeeds on ext4.
        rustix::fs::getxattr(&mount.path, ABSENT, &mut [0u8; 1]) == Err(Errno::IO)
    }

    fn usage(&self, path: &Path) -> Result<(Usage, Usage)> {
        let stat = rustix::fs::statvfs(path).map_err(Fault::io(format!("read the usage of {}", path.display())))?;
        let usage = |total: u64, free: u64, available: u64, unit: u64| Usage {
            total: total.saturating_mul(unit),
            used: total.saturating_sub(free).saturating_mul(unit),
            available: available.saturating_mul(unit),
        };
        Ok((
            usage(stat.f_blocks, stat.f_bfree, stat.f_bavail, stat.f_frsize),
            usage(stat.f_files, stat.f_ffree, stat.f_ffree, 1),
        ))
    }

    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }
}
