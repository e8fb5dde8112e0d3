//! An in-memory node and API server for one volume. It panics on any action that would lose data.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ballast_api::Frontend;

use crate::attachment::Attachment;
use crate::capability::FsType;
use crate::content::Content;
use crate::node::catalog::{Catalog, Entry};
use crate::node::error::{Fault, Result};
use crate::node::host::{Ciphertext, Disk, Frozen, Host, Link, Mount, Session, Source, Usage};
use crate::node::mount_options::MountOptions;
use crate::node::request::{Passphrase, VolumeId};
use crate::node::superblock::Probe;

pub(super) const LUKS_HEADER: u64 = 2 << 20;
pub(super) const BOTH_PATHS: Link = Link::Nvme { lacks_path: false, only_standby: false };

#[derive(Default)]
pub(super) struct World {
    pub entry: Option<Entry>,
    /// What the target serves. A session sees changes after a rescan.
    pub target: Disk,
    pub data: Probe,
    /// If set, `data` is readable only through the unlocked disk.
    pub luks: Option<Passphrase>,
    pub half_formatted: bool,
    pub shut_down: bool,
    pub session: Option<Session>,
    pub record: Option<String>,
    pub lacks_iscsid: bool,
    pub slept: Duration,
    pub mounts: Vec<Mount>,
    /// The size of the file system, if it matters.
    pub file_system_bytes: Option<u64>,
    /// The start and length of each trim.
    pub trims: Vec<(u64, Option<u64>)>,
    /// Each freeze holds a copy.
    pub freezes: Arc<()>,
    pub mount_data: String,
    pub mount_points: Vec<PathBuf>,
    /// Replaces `entry` just before the next update, which then conflicts.
    pub concurrent_update: Option<Entry>,
    /// The action with this name fails.
    pub failing: &'static str,
    /// After this many actions, all fail: the process is dead.
    pub crash_after: Option<usize>,
    pub actions: Vec<&'static str>,
}

impl World {
    pub(super) fn session(&mut self) -> &mut Session {
        self.session.as_mut().unwrap()
    }

    pub(super) fn disk(&mut self) -> &mut Disk {
        self.session().disk.as_mut().unwrap()
    }

    pub(super) fn entry(&mut self) -> &mut Entry {
        self.entry.as_mut().unwrap()
    }

    pub(super) fn count(&self, action: &str) -> usize {
        self.actions.iter().filter(|done| **done == action).count()
    }

    pub(super) fn is_clean(&self) -> bool {
        self.session.is_none() && self.record.is_none() && self.mounts.is_empty() && self.mount_points.is_empty()
    }

    pub(super) fn remove_session(&mut self) {
        let name = self.session.take().unwrap().disk.unwrap().name;
        for mount in &mut self.mounts {
            mount.source = mount.file_system.map_or(Source::RemovedNode, |_| Source::RemovedDisk(name.clone()));
        }
        self.shut_down = false;
    }

    fn add_mount(&mut self, path: &Path, source: Source, file_system: Option<FsType>, read_only: bool) {
        assert_eq!(self.entry().content, Content::Used, "mounted a volume that may still be formatted");
        assert!(!self.half_formatted, "mounted an incomplete file system");
        self.mounts.push(Mount { path: path.into(), source, file_system, read_only, aborted: false });
    }
}

struct Freeze {
    _held: Arc<()>,
    lapses: bool,
}

impl Frozen for Freeze {
    fn thaw(self: Box<Self>) -> Result<()> {
        if self.lapses { Err(Fault::Freeze("lapsed".into())) } else { Ok(()) }
    }
}

#[derive(Default)]
pub(super) struct Fake(Mutex<World>);

impl Fake {
    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.0.try_lock().unwrap()
    }

    fn act<T>(&self, name: &'static str, action: impl FnOnce(&mut World) -> T) -> Result<T> {
        let mut world = self.world();
        if world.failing == name || world.crash_after == Some(world.actions.len()) {
            return Err(Fault::io(name)(rustix::io::Errno::IO));
        }
        world.actions.push(name);
        Ok(action(&mut world))
    }
}

impl Catalog for Fake {
    fn get(&self, _: &VolumeId) -> Result<Option<Entry>> {
        self.act("get", |world| world.entry.clone())
    }

    fn set_content(&self, _: &VolumeId, seen: &Entry, content: Content) -> Result<Option<Entry>> {
        self.act("set_content", |world| {
            world.entry = world.concurrent_update.take().or(world.entry.take());
            (world.entry() == seen).then(|| world.entry.insert(Entry { content, ..seen.clone() }).clone())
        })
    }
}

impl Host for Fake {
    fn check_initiator(&self, _: Frontend) -> Result<()> {
        self.act("check_initiator", |_| ())
    }

    fn sessions(&self, volume: Option<&VolumeId>) -> Result<Vec<Session>> {
        Ok(self
            .world()
            .session
            .iter()
            .filter(|session| volume.is_none_or(|id| *id == session.volume))
            .cloned()
            .collect())
    }

    fn login(&self, attachment: &Attachment) -> Result<()> {
        let is_nvme = attachment.protocol() == Frontend::Nvme;
        self.act("store_credentials", |world| {
            assert!(world.session.is_none(), "gave new credentials to an old session");
            if !is_nvme {
                world.record = Some(attachment.target.clone());
            }
        })?;
        self.act("login", |world| {
            let id = world.count("login") as u32;
            let disk = Some(Disk { name: format!("sd{id}"), ..world.target.clone() });
            let volume = VolumeId::from_target(&attachment.target).unwrap();
            let link = if is_nvme { BOTH_PATHS } else { Link::Iscsi { id } };
            world.session = Some(Session { volume, link, user: attachment.chap_user.clone(), logged_in: true, disk });
        })
    }

    fn restore_paths(&self, _: &Session) -> Result<()> {
        self.act("restore_paths", |world| world.session().link = BOTH_PATHS)
    }

    fn logout(&self, _: &Session) -> Result<()> {
        self.act("logout", |world| {
            assert!(world.disk().view.is_none(), "leaked a loop device");
            assert!(world.disk().ciphertext.is_none(), "leaked a dm-crypt device");
            world.remove_session();
        })
    }

    fn node_records(&self) -> Result<Vec<String>> {
        self.act("node_records", |world| world.record.iter().cloned().collect())
    }

    fn delete_node_record(&self, iqn: &str) -> Result<()> {
        if self.world().lacks_iscsid {
            return Err(Fault::NoIscsid);
        }
        self.act("delete_node_record", |world| _ = world.record.take_if(|record| record == iqn))
    }

    fn can_open(&self, _: &Disk) -> bool {
        true
    }

    fn probe(&self, disk: &Disk) -> Result<Probe> {
        self.act(
            "probe",
            |world| if world.luks.is_some() && disk.ciphertext.is_none() { Probe::Unknown } else { world.data },
        )
    }

    fn rescan(&self, _: &Session, _: &Disk) -> Result<()> {
        self.act("rescan", |world| {
            let bytes = world.target.bytes;
            let disk = world.disk();
            *disk.ciphertext.as_mut().map_or(&mut disk.bytes, |below| &mut below.bytes) = bytes;
        })
    }

    fn encrypt(&self, _: &Disk, passphrase: &Passphrase) -> Result<()> {
        self.act("encrypt", |world| {
            assert_eq!(world.entry().content, Content::Formatting);
            (world.luks, world.data) = (Some(passphrase.clone()), Probe::Unknown);
        })
    }

    fn unlock(&self, _: &VolumeId, disk: &Disk, passphrase: &Passphrase) -> Result<()> {
        self.act("unlock", |world| {
            world.luks.as_ref().filter(|right| *right == passphrase).ok_or(Fault::WrongPassphrase)?;
            let ciphertext = Some(Ciphertext { name: disk.name.clone(), bytes: disk.bytes });
            *world.disk() = Disk { name: "dm-0".into(), bytes: disk.bytes - LUKS_HEADER, ciphertext, ..disk.clone() };
            Ok(())
        })?
    }

    fn resize_unlocked(&self, _: &VolumeId, below: &Ciphertext) -> Result<()> {
        self.act("resize_unlocked", |world| world.disk().bytes = below.bytes - LUKS_HEADER)
    }

    fn lock(&self, _: &VolumeId) -> Result<()> {
        if self.world().session.as_ref().and_then(|session| session.disk.as_ref()?.ciphertext.as_ref()).is_none() {
            return Ok(());
        }
        self.act("lock", |world| {
            let disk = world.disk();
            Ciphertext { name: disk.name, bytes: disk.bytes } = disk.ciphertext.take().unwrap();
        })
    }

    fn flush(&self, _: &Disk) -> Result<()> {
        self.act("flush", |_| ())
    }

    fn create_view(&self, _: &Disk) -> Result<String> {
        self.act("create_view", |world| {
            assert!(world.disk().view.is_none(), "leaked a loop device");
            world.disk().view.insert("loop0".into()).clone()
        })
    }

    fn resize_view(&self, _: &str) -> Result<()> {
        self.act("resize_view", |_| ())
    }

    fn delete_view(&self, _: &str) -> Result<()> {
        self.act("delete_view", |world| world.disk().view = None)
    }

    fn format(&self, disk: &Disk, file_system: FsType, zeroed: bool) -> Result<()> {
        self.act("format", |world| {
            assert_eq!(world.entry().content, Content::Formatting);
            assert!(!zeroed || world.data == Probe::Zeroes);
            world.data = Probe::Formatted { file_system, bytes: disk.bytes };
            world.half_formatted = true;
        })?;
        self.act("finish_format", |world| world.half_formatted = false)
    }

    fn fsck(&self, disk: &Disk, _: FsType) -> Result<()> {
        self.act("fsck", |world| assert!(!world.mounts.iter().any(|mount| disk.backs(mount))))
    }

    fn grow(&self, disk: &Disk, file_system: FsType, path: &Path) -> Result<()> {
        self.act("grow", |world| {
            assert!(world.mounts.iter().any(|mount| mount.path == path && !mount.read_only));
            world.data = Probe::Formatted { file_system, bytes: disk.bytes };
        })
    }

    fn trim(&self, disk: &Disk, path: &Path, start: u64, length: Option<u64>) -> Result<()> {
        self.act("trim", |world| {
            assert!(world.mounts.iter().any(|mount| mount.path == path && disk.backs(mount) && !mount.read_only));
            world.trims.push((start, length));
        })
    }

    fn freeze(&self, disk: &Disk, path: &Path) -> Result<Box<dyn Frozen>> {
        self.act("freeze", |world| -> Box<dyn Frozen> {
            assert!(world.mounts.iter().any(|mount| mount.path == path && disk.backs(mount)));
            Box::new(Freeze { _held: world.freezes.clone(), lapses: world.failing == "thaw" })
        })
    }

    fn thaw_abandoned(&self) {}

    fn mounts(&self) -> Result<Vec<Mount>> {
        Ok(self.world().mounts.clone())
    }

    fn mount(&self, disk: &Disk, file_system: FsType, path: &Path, options: &MountOptions) -> Result<()> {
        self.act("mount", |world| {
            world.mount_data = options.data(file_system);
            world.add_mount(path, Source::Device(disk.name.clone()), Some(file_system), options.is_read_only());
        })
    }

    fn mount_nfs(&self, volume: &VolumeId, _: std::net::IpAddr, path: &Path, options: &MountOptions) -> Result<()> {
        let source = Source::Nfs(volume.as_str().into());
        self.act("mount_nfs", |world| world.add_mount(path, source, None, options.is_read_only()))
    }

    fn abort_nfs(&self, _: &Path) -> Result<()> {
        self.act("abort_nfs", |_| ())
    }

    fn bind_directory(&self, source: &Path, target: &Path, options: &MountOptions) -> Result<()> {
        self.act("create_mount_point", |world| world.mount_points.push(target.into()))?;
        self.act("bind", |world| {
            let staged = world.mounts.iter().rfind(|mount| mount.path == source).expect("bound the root disk").clone();
            world.add_mount(target, staged.source, staged.file_system, options.is_read_only());
        })
    }

    fn bind_device(&self, name: &str, target: &Path) -> Result<()> {
        self.act("create_mount_point", |world| world.mount_points.push(target.into()))?;
        self.act("bind", |world| world.add_mount(target, Source::Device(name.into()), None, false))
    }

    fn sync(&self, _: &Path) -> Result<()> {
        self.act("sync", |_| ())
    }

    fn unmount(&self, path: &Path) -> Result<()> {
        self.act("unmount", |world| {
            world.mounts.remove(world.mounts.iter().rposition(|mount| mount.path == path).unwrap());
        })
    }

    fn remove_mount_point(&self, path: &Path) -> Result<()> {
        self.act("remove_mount_point", |world| world.mount_points.retain(|point| point != path))
    }

    fn is_shut_down(&self, _: &Mount) -> bool {
        self.world().shut_down
    }

    fn usage(&self, _: &Path) -> Result<(Usage, Usage)> {
        let total = self.world().file_system_bytes.unwrap_or(9);
        Ok((Usage { total, used: 4, available: 5 }, Usage { total: 3, used: 1, available: 2 }))
    }

    fn sleep(&self, duration: Duration) {
        self.world().slept += duration;
    }
}
