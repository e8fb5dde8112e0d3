//! Tests against a fake host. The Kubernetes scenarios repeat the faults on a real kernel.

mod encryption;
mod fake;
mod faults;
mod freeze;
mod input;
mod lifecycle;
mod nvme;
mod shares;
mod trim;

use std::path::Path;

use ballast_api::Frontend;
use proptest::test_runner::{Config, RngSeed};

use self::fake::Fake;
use super::catalog::Entry;
use super::error::Result;
use super::host::Disk;
use super::mount_options::MountOptions;
use super::request::{Publish, Stage, VolumeId};
use super::volume::{expand, publish, stage, stats, sweep};
use crate::attachment::{Attachment, CHAP_USER_PREFIX};
use crate::capability::FsType;
use crate::content::Content;

const GIB: u64 = 1 << 30;
const EXT4: Option<FsType> = Some(FsType::Ext4);
const XFS: Option<FsType> = Some(FsType::Xfs);
const BLOCK: Option<FsType> = None;

pub(super) fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(1), cases: 128, failure_persistence: None, ..Config::default() }
}

fn user(attachment: u8) -> String {
    format!("{CHAP_USER_PREFIX}{attachment:032x}")
}

struct Rig {
    fake: Fake,
    request: Stage,
}

impl Rig {
    /// A blank, attached volume.
    fn new(file_system: Option<FsType>) -> Self {
        let volume = VolumeId::parse("pvc-1").unwrap();
        let attachment = Attachment {
            portal: ([127, 0, 0, 1], 3260).into(),
            target: volume.iqn(),
            serial: "serial".into(),
            chap_user: user(1),
            chap_secret: "hunter2".into(),
            read_only: false,
            needs_multipath: false,
        };
        let fake = Fake::default();
        fake.world().entry =
            Some(Entry { content: Content::Blank, users: vec![attachment.chap_user.clone()], version: "1".into() });
        fake.world().target = Disk { serial: "serial".into(), bytes: GIB, ..Disk::default() };
        let options = MountOptions::parse(&[]).unwrap();
        let path = "/staging".into();
        Self {
            fake,
            request: Stage { volume, attachment, path, file_system, options, encrypted: false, passphrase: None },
        }
    }

    /// Like [`Self::new`]. The node has open-iscsi only if it needs that.
    fn over(protocol: Frontend, file_system: Option<FsType>) -> Self {
        let mut rig = Self::new(file_system);
        rig.request.attachment.target = protocol.qualify("pvc-1");
        rig.world().lacks_iscsid = protocol == Frontend::Nvme;
        rig
    }

    /// Staged, and published at `/a`.
    fn published(file_system: Option<FsType>) -> Self {
        let rig = Self::new(file_system);
        rig.stage().unwrap();
        rig.publish("/a", false).unwrap();
        rig
    }

    /// A forced detach, then a new attachment to the same node.
    fn reattach(&mut self) {
        self.request.attachment.chap_user = user(2);
        self.world().entry().users = vec![self.request.attachment.chap_user.clone()];
        self.world().session().logged_in = false;
    }

    fn world(&self) -> std::sync::MutexGuard<'_, fake::World> {
        self.fake.world()
    }

    fn stage(&self) -> Result<()> {
        stage::stage(&self.fake, &self.fake, &self.request).map(drop)
    }

    fn unstage(&self) -> Result<()> {
        stage::release(&self.fake, &self.fake, &self.request.volume, &self.request.path)
    }

    fn publish(&self, target: &str, read_only: bool) -> Result<()> {
        let request = Publish { stage: self.request.clone(), target: target.into(), read_only, exclusive: false };
        publish::publish(&self.fake, &self.fake, &request)
    }

    fn unpublish(&self, target: &str) -> Result<()> {
        publish::unpublish(&self.fake, &self.request.volume, Path::new(target))
    }

    fn expand(&self, path: &str, bytes: u64) -> Result<u64> {
        expand::expand(&self.fake, &self.request.volume, Path::new(path), bytes)
    }

    fn stats(&self, path: &str) -> Result<stats::Stats> {
        stats::stats(&self.fake, &self.request.volume, Path::new(path))
    }

    fn sweep(&self) -> Result<()> {
        let with_records = !self.world().lacks_iscsid;
        let (volumes, listed) = sweep::candidates(&self.fake, with_records)?;
        volumes.iter().try_for_each(|volume| sweep::sweep(&self.fake, &self.fake, volume)).and(listed)
    }
}
